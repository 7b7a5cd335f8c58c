"""Which conntrack entries belong to orphans, and what replaces them."""

from ipaddress import ip_address

import pytest
import trio
from trio.testing import MockClock

from weave.errors import EnvironmentFailure
from weave.model.protocols import IPPROTO_TCP, IPPROTO_UDP
from weave.netlink.netfilter.conntrack import NatEntry
from weave.nft.conntrack import StaleEntryFilter
from weave.nft.hooks import TRANSIT_ZONE
from weave.traffic.balancing.pools import BackendAddress, Frontend
from weave.traffic.external_ips.orphans import OrphanEntryConverter, build_orphan_filter
from weave.traffic.vip.connections.nat_entries import with_swapped_directions

CLIENT, VIP, OTHER_VIP, BACKEND = map(ip_address, ("198.51.100.250", "198.51.100.201", "198.51.100.202", "10.32.0.2"))
BACKENDS = {
    Frontend(VIP, "tcp", 81): [BackendAddress(BACKEND, 8081)],
    Frontend(VIP, "tcp", 5000, 5010): [BackendAddress(BACKEND, 5000)],
    Frontend(OTHER_VIP, "tcp", 81): [BackendAddress(BACKEND, 81)],
}
ORPHAN = NatEntry(IPPROTO_TCP, BACKEND, 8081, CLIENT, 40160, CLIENT, 40160, VIP, 81, False, tcp_state=3)
DNAT = NatEntry(IPPROTO_TCP, CLIENT, 40160, VIP, 81, BACKEND, 8081, CLIENT, 40160, True, tcp_state=3)


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        pytest.param(ORPHAN, True, id="port"),
        pytest.param(ORPHAN._replace(client_port=5005, snat_port=5005), True, id="port range"),
        pytest.param(DNAT, False, id="DNAT"),
        pytest.param(ORPHAN._replace(client_port=50000, snat_port=50000), False, id="egress of a backend"),
        pytest.param(ORPHAN._replace(client_address=BACKEND + 1), False, id="egress of another container"),
        pytest.param(ORPHAN._replace(snat_address=OTHER_VIP), False, id="VIP of another host"),
        pytest.param(ORPHAN._replace(protocol=IPPROTO_UDP), False, id="UDP"),
        pytest.param(ORPHAN._replace(zone=TRANSIT_ZONE), False, id="bridged frame"),
    ],
)
def test_only_the_snat_of_a_backend_to_its_frontend_is_an_orphan(entry: NatEntry, expected: bool) -> None:
    assert build_orphan_filter(BACKENDS, frozenset({VIP})).is_stale(entry) is expected


def test_an_orphan_becomes_the_dnat_entry_of_its_connection() -> None:
    assert with_swapped_directions(ORPHAN) == DNAT


async def test_a_failed_scan_is_repeated(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    scanned = []

    async def fail_once(_function: object, test: StaleEntryFilter, **_options: bool) -> None:
        scanned.append(test.involved_addresses)
        if len(scanned) == 1:
            raise EnvironmentFailure("cannot list conntrack entries")

    monkeypatch.setattr(trio.to_thread, "run_sync", fail_once)
    converter = OrphanEntryConverter(BACKENDS.copy)
    await nursery.start(converter.reconciler.run)
    converter.request_scan([VIP])
    await trio.sleep(60)
    assert scanned == [{VIP}, {VIP}]
