"""Two services get the same port of an external IP, because another host added its service concurrently."""

from dataclasses import replace

import pytest
import trio
from trio.testing import MockClock

from tests.unit.codes.assertions import assert_replayed
from tests.unit.traffic.services.host import PEER, Host
from weave.api import codes
from weave.api.diagnosis.severity import BROKEN
from weave.api.errors import Conflict
from weave.api.traffic.services import parse_service_label
from weave.controllers.lww import VersionedValue
from weave.mesh.gossip.entries import ChannelChange
from weave.model.address_ranges import parse_ranges
from weave.model.addresses import parse_address, parse_ip_interface
from weave.traffic.services.definitions.port_conflicts import lost_port_conflicts
from weave.traffic.services.gossip import DEFINITIONS, Service
from weave.traffic.vip.controller import VipController

FIRST, SECOND = parse_address("192.0.2.70"), parse_address("192.0.2.71")
SHOP = parse_service_label("shop 80 external-ip=any")


def service(label: str) -> Service:
    return Service(parse_service_label(f"{label} external-ip=any"), (parse_ip_interface("10.32.2.1/12"),), (FIRST,))


def receive(host: Host, label: str) -> None:
    remote = service(label)
    key, value = DEFINITIONS.encode_key(remote.spec.name), DEFINITIONS.encode(VersionedValue(1, remote))
    host.services.component.gossip_handlers[DEFINITIONS.channel]([ChannelChange(PEER, key, value)])


def external_ip_of_shop(host: Host) -> object:
    return host.services.state.services()["shop"].external_ips[0]


def faults(host: Host) -> list[str]:
    return [finding.text for finding in host.services.status._warnings() if finding.has_code(codes.SERVICE_FAULT)]


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Host:
    """Return a host on which the conflict probe takes 1 s, and the election of an owner takes 2 s."""

    async def probe(*_args: object) -> str:
        await trio.sleep(1)
        return ""

    async def elect(*_args: object) -> None:
        await trio.sleep(2)

    monkeypatch.setattr(VipController, "find_address_conflict", probe)
    monkeypatch.setattr(VipController, "check_address_available", probe)
    monkeypatch.setattr(VipController, "wait_for_owners", elect)
    host = Host(monkeypatch)
    host.services.tables.external_ips._external_range = parse_ranges(f"{FIRST}-{SECOND}")
    return host


@pytest.mark.parametrize("delay_s", [0.5, 2], ids=["during the probe", "during the election"])
async def test_a_concurrent_command_allocates_another_ip(host: Host, delay_s: float, autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(host.services.commands.add, SHOP)
        await trio.sleep(delay_s)
        receive(host, "blog 80")
    assert (external_ip_of_shop(host), faults(host)) == (SECOND, [])


@pytest.mark.parametrize("delay_s", [0.5, 2], ids=["during the probe", "during the election"])
async def test_a_concurrent_command_with_an_explicit_ip_fails(
    host: Host, delay_s: float, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    async def add_blog() -> None:
        await trio.sleep(delay_s)
        receive(host, "blog 80")

    nursery.start_soon(add_blog)
    with pytest.raises(Conflict, match="is used by the service blog"):
        await host.services.commands.add(replace(SHOP, external_ips=(str(FIRST),)))


async def test_a_conflict_after_a_partition_is_reported_until_the_command_is_repeated(
    host: Host, autojump_clock: MockClock
) -> None:
    await host.services.commands.add(SHOP)
    receive(host, "blog 80")
    assert len(faults(host)) == 1
    assert_replayed("service-fault", BROKEN, host.services.status.component.warnings())
    await host.services.commands.add(SHOP)
    assert (external_ip_of_shop(host), faults(host)) == (SECOND, [])


async def test_the_service_with_the_lowest_name_keeps_its_ip(host: Host, autojump_clock: MockClock) -> None:
    await host.services.commands.add(SHOP)
    receive(host, "wiki 80")
    await host.services.commands.add(SHOP)
    assert (external_ip_of_shop(host), len(faults(host))) == (FIRST, 1)


async def test_a_service_cannot_add_a_used_port_to_its_allocated_ip(host: Host, autojump_clock: MockClock) -> None:
    await host.services.commands.add(SHOP)
    receive(host, "blog 81")
    with pytest.raises(Conflict, match="port 81/tcp"):
        await host.services.commands.add(parse_service_label("shop 80 81 external-ip=any"))


def test_only_overlapping_ports_of_one_protocol_conflict() -> None:
    conflicts = lost_port_conflicts(map(service, ("d 85", "c 85/udp", "b 79", "a 80-90")))
    assert [(conflict.service, conflict.other_service, conflict.port) for conflict in conflicts] == [("d", "a", 85)]
