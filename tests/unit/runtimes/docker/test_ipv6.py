"""The IPv6 of Docker networks when the host changes, or cannot be read."""

import errno
from ipaddress import ip_interface
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.unit.controllers.host import FakeHost, fake_host
from tests.unit.controllers.networks.host import build_networks
from tests.unit.runtimes.docker.connectivity_inputs import DUAL_STACK, MAC, port
from weave.api.control import ContainerAttachment
from weave.errors import EnvironmentFailure
from weave.hooks import AsyncHook
from weave.net.host import sysctl
from weave.netlink.connection import NetlinkFailure
from weave.runtimes.docker.connectivity import forwarding, input_rules, ipv6
from weave.runtimes.docker.connectivity.records import ConnectivityRecords
from weave.runtimes.docker.connectivity.state import EndpointRecord, ProxyReason

HTTPS = port(443, "::")
WEB = ContainerAttachment("web", "ethwe0", MAC, (ip_interface("fd00::2/64"),), 1376, network="docker:e")


def fail_to_read(*_args: object) -> None:
    raise NetlinkFailure("read", errno.ENOENT)


def build_controller(home: FakeHost, **endpoints: EndpointRecord) -> ipv6.Ipv6Controller:
    records = ConnectivityRecords(home.store)
    records.endpoints.update(endpoints)
    return ipv6.Ipv6Controller(
        Path("/nonexistent/weave.sock"),
        "weave",
        records=records,
        attachments=lambda: [WEB],
        exposure=home.exposure,
        isolation=build_networks(home).isolation,
        load_dnat=AsyncHook(),
    )


async def test_unreadable_input_rules_end_the_dnat(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(input_rules, "read_ruleset", fail_to_read)
    async with fake_host() as home:
        controller = build_controller(home, e=EndpointRecord(DUAL_STACK, MAC, dnat_ports=(HTTPS,)))
        controller._ports_by_endpoint["e"] = {HTTPS: None}
        assert controller.list_dnat_targets()
        with pytest.raises(EnvironmentFailure):
            await controller._sync_dnat()
        assert not controller.list_dnat_targets()


@pytest.mark.parametrize("reason", [None, ProxyReason.IPV4_SERVER, ProxyReason.NO_IPV6])
async def test_a_starting_container_is_held_until_its_dnat_is_decided(
    reason: ProxyReason | None, autojump_clock: MockClock
) -> None:
    async with fake_host() as home:
        controller = build_controller(home, e=EndpointRecord(DUAL_STACK, MAC, (HTTPS,)))
        controller.hold_ports("e")
        await controller._apply_dnat({}, ())
        assert controller.is_held("e")
        await controller._apply_dnat({"e": {HTTPS: reason}}, ())
        assert controller.is_held("e") == (reason is ProxyReason.NO_IPV6)
        await trio.sleep(ipv6.HOLD_S)
        assert not controller.is_held("e")


def test_without_sock_diag_the_ports_stay_with_docker_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ipv6, "read_listeners", fail_to_read)
    monkeypatch.setattr(ipv6, "_find_route_ifindex", lambda _destination: None)
    assert ipv6._inspect_ports(2, WEB, [HTTPS]) == {HTTPS: ProxyReason.UNKNOWN_SERVER}


async def test_the_unused_gateway_of_a_previous_router_is_removed() -> None:
    async with fake_host() as home:
        home.exposure._snat_gateways.add(ip_interface("fd00::1/64"))
        await build_controller(home)._reconcile()
        assert not home.exposure.snat_gateway_subnets


async def test_a_later_interface_is_blocked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "ipv6/conf/all").mkdir(parents=True)
    (tmp_path / "ipv6/conf/all/forwarding").write_text("0")
    interfaces = {"eth0"}
    monkeypatch.setattr(sysctl, "_NET", tmp_path)
    monkeypatch.setattr(forwarding, "list_uplinks", lambda _bridge: frozenset(interfaces))
    monkeypatch.setattr(forwarding, "list_ipv6_interfaces", lambda: frozenset(interfaces))
    host = forwarding.Ipv6Forwarding(tmp_path / "weave.sock", "weave", AsyncHook())
    await host.enable()
    assert host.unforwarded_interfaces == {"eth0"}
    interfaces.add("wg0")
    await host.reconciler.reconcile_now()
    for _ in range(2):
        await host.release()
    assert caplog.text.count("IPv6 forwarding stays on") == 1
    assert host.unforwarded_interfaces == {"eth0", "wg0"}
