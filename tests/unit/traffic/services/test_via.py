"""A service with `--via`: its IPs, its health checks, its findings, and its protection from container labels."""

from dataclasses import replace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.unit.codes.assertions import assert_replayed
from tests.unit.dns.support import replicate
from tests.unit.dns.test_dns_service_names import found, record_store
from tests.unit.traffic.services.definitions.test_definitions import VIA
from tests.unit.traffic.services.host import Host
from tests.unit.traffic.services.test_exhaustion import SHOP, WEB
from weave.api.address_request import DynamicIpRequest
from weave.api.diagnosis.severity import BROKEN
from weave.api.errors import Conflict
from weave.api.traffic.services import parse_service_label, service_add_command
from weave.api.traffic.via import FORWARDER_LABEL
from weave.controllers.containers.runtime_labels import labels_for_policy_selectors
from weave.errors import LocalError
from weave.model.addresses import ip_network, parse_address, parse_ip_interface, parse_network
from weave.model.networks import NetworkMap
from weave.traffic.services.backends import local_backends
from weave.traffic.services.definitions import commands
from weave.traffic.services.definitions.ownership import Declarer
from weave.traffic.services.findings import START_S
from weave.traffic.services.gossip import BackendState


@pytest.fixture
async def host(monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock) -> Host:
    monkeypatch.setattr(commands, "require_capable_hosts", lambda *_: None)
    started = Host(monkeypatch)
    await started.start(nursery)
    return started


async def test_a_service_without_a_forwarder_is_reported_with_its_hosts(host: Host, autojump_clock: MockClock) -> None:
    report = await host.services.commands.add(VIA)
    assert service_add_command(report) == "weave service add nas 445/tcp --check tcp:445 --to nas.lan --via home1"
    await trio.sleep(START_S + 1)
    [finding] = host.services.status.component.check.findings()
    assert_replayed("service-without-forwarder", BROKEN, [finding])
    assert "home1" in finding.text


async def test_address_replaces_the_networks_and_its_omission_is_reported(
    host: Host, autojump_clock: MockClock
) -> None:
    await host.services.commands.add(VIA)
    limited = await host.services.commands.add(VIA, [DynamicIpRequest(parse_network("10.40.0.0/22"))])
    assert [address.startswith("10.40.0.") for address in limited["Addresses"]] == [True]
    assert service_add_command(limited).endswith("--address net:10.40.0.0/22")
    assert (await host.services.commands.add(VIA))["Changes"] == [
        "networks of the forwarders changed from 10.40.0.0/22 to all; to restore the old value, repeat the command "
        "with --address net:10.40.0.0/22"
    ]


async def test_a_projects_own_container_keeps_its_name(host: Host, autojump_clock: MockClock) -> None:
    [address] = (await host.services.commands.add(VIA))["Addresses"]
    assert host.name_registrar.record_store.fallback_service_ips == {parse_address(address)}
    common, project, container = map(parse_address, ("10.32.0.9", "10.40.1.9", "10.40.1.1"))
    names = record_store()
    names.set_service_ips("web", [common, project], is_fallback=True)
    for store in (names, replicate(names, NetworkMap({ip_network("10.40.1.0/24"): "back"}))):
        assert (found(store, ""), found(store, "back")) == ([str(common)], [str(container)])


async def test_a_label_can_neither_replace_the_service_nor_join_it(host: Host, autojump_clock: MockClock) -> None:
    await host.services.commands.add(VIA)
    with pytest.raises(Conflict, match="only `weave service add` can change it"):
        await host.services.commands.add(parse_service_label("nas 445"), declarer=Declarer("c1", "shop/web"))
    assert labels_for_policy_selectors({FORWARDER_LABEL: "nas"}) == {}


@pytest.mark.parametrize(("target", "error"), [("10.32.0.7", "container range"), ("2001:db8::1", "needs IPv6")])
async def test_an_unusable_target_leaves_no_service(
    host: Host, autojump_clock: MockClock, target: str, error: str
) -> None:
    with pytest.raises(LocalError, match=error):
        await host.services.commands.add(replace(VIA, targets=(target,)))
    assert (host.services.status.reports(), host.addresses.allocated) == ([], {})


async def test_a_forwarder_in_several_networks_checks_its_target_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async def check(*arguments: Any) -> str:
        checks.append(arguments)
        return ""

    checks: list[object] = []
    monkeypatch.setattr(local_backends, "run_health_check", check)
    nas = replace(SHOP, spec=VIA, addresses=(*SHOP.addresses, parse_ip_interface("10.32.0.1/22")))
    forwarder = replace(WEB, labels={FORWARDER_LABEL: "nas"})
    backends = local_backends.LocalBackendTracker()
    for addresses in (WEB.addresses, (parse_ip_interface("10.32.0.200/22"), *WEB.addresses)):
        backends.select_backends(["nas"], {"nas": nas}, [replace(forwarder, addresses=addresses)], lambda _: [])
        await backends.run_due_health_checks(None, lambda: None)
    assert len(checks) == 1
    assert [row.state for row in backends.take_changed_backends(lambda *_: False, {})["nas"]] == [BackendState.UP] * 2
