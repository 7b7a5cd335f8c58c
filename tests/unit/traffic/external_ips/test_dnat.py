"""The DNAT tables follow failed hosts, and survive a restart of the router."""

from ipaddress import ip_address, ip_interface, ip_network
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from tests.unit.controllers.presence.fakes import ScriptedPresence
from tests.unit.mesh.loopback import make_service
from tests.unit.nft.fake_kernel import FakeKernel
from weave.controllers.hosts.directory import HostDirectory
from weave.controllers.synced import InitialGossipSync
from weave.hooks import Hook
from weave.mesh.gossip.entries import ChannelChange
from weave.model.names import PeerName
from weave.net.model import Endpoint
from weave.nft import conntrack as nft_conntrack
from weave.nft import managed
from weave.nft.conntrack import StaleEntryFilter
from weave.nft.hooks import VIP_DNAT
from weave.nft.table import TableSchema, table_deletion_script
from weave.system.concurrency import poll_until
from weave.system.linux.tcp_sockets import parse_tcp_sockets
from weave.traffic.balancing.connections import BackendPoolSnapshot
from weave.traffic.balancing.pools import BackendAddress, Frontend, Pool
from weave.traffic.external_ips import dnat, orphans
from weave.traffic.external_ips.dnat import DnatController
from weave.traffic.external_ips.former_backends import local_ports_of_connections
from weave.traffic.vip.controller import VipController
from weave.traffic.vip.core.election import VipClaim
from weave.traffic.vip.gossip import CHANNEL, encode_claim

OWNER, FORMER = PeerName("02:00:00:00:00:02"), PeerName("02:00:00:00:00:03")
VIP = ip_address("192.0.2.1")
POOLS = {Frontend(VIP, "tcp", 80): Pool((BackendAddress(ip_address("10.32.0.1"), 8080),))}


class Host:
    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.kernel, mesh = FakeKernel(), make_service("me")
        monkeypatch.setattr(managed, "host_nftables", lambda: self.kernel)
        monkeypatch.setattr(dnat, "_end_stale_connections", lambda _destinations: None)
        monkeypatch.setattr(nft_conntrack, "delete_stale_on_host", lambda _is_stale: None)
        self.orphan_scans: list[StaleEntryFilter] = []
        monkeypatch.setattr(orphans, "swap_entry_directions", self.orphan_scans.append)
        (self.me,) = mesh.core.reachable_peers()
        self.presence = ScriptedPresence(self.me)
        self.vips = VipController(
            SimpleNamespace(bridge="weave", container_ranges=()),
            mesh,
            self.presence,
            SimpleNamespace(on_bridge_addresses_published=Hook()),
            InitialGossipSync(self.me, expects_peers=False),
            HostDirectory({}),
        )
        self.endpoints: list[Endpoint] = []
        self.dnat = DnatController(
            [ip_network("10.32.0.0/12")],
            "weave",
            self.presence,
            self.vips,
            self.endpoints.copy,
            on_vips_changed=lambda _vips: None,
        )

    async def start(self, nursery: trio.Nursery) -> None:
        for task in self.dnat.component.tasks:
            await nursery.start(task)

    def reach(self, *peers: PeerName) -> None:
        self.presence.reach(*peers)

    async def transactions(self) -> list[str]:
        await trio.sleep(1)
        found, self.kernel.log = self.kernel.log, []
        return found


async def test_a_failed_host_changes_only_one_set(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    host = Host(monkeypatch)
    await host.start(nursery)
    host.vips.component.gossip_handlers[CHANNEL](
        [ChannelChange(OWNER, VIP.packed, encode_claim(VipClaim(term=1, is_owner=True)))]
    )
    host.reach(OWNER, FORMER)
    host.dnat.set_pools("test", POOLS)
    return_path, balancer = await host.transactions()
    assert "next_hops4" in return_path
    assert f"{VIP} . tcp . 80" in balancer
    assert host.dnat.are_rules_up_to_date()
    host.reach(OWNER)
    assert await host.transactions() == [f"add element bridge weave_outside dead_hosts {{ {FORMER} }}\n"]


async def test_bgp_gets_a_vip_only_after_the_kernel_has_its_dnat_rules(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    host = Host(monkeypatch)
    await host.start(nursery)
    host.dnat.set_pools("test", POOLS)
    for _ in range(200):
        await trio.sleep(0.001)
        expected = {VIP} if any(f"{VIP} . tcp . 80" in text for text in host.kernel.log) else set()
        assert host.dnat.loaded_vips <= expected
        assert host.dnat.vips_with_backend([ip_address("10.32.0.1")]) <= expected
    assert host.dnat.loaded_vips == host.dnat.vips_with_backend([ip_address("10.32.0.1")]) == {VIP}


async def test_orphan_entries_are_converted_only_on_the_host_to_which_a_vip_moves(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    async def run_inline(function, *args, **_options):
        return function(*args)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)  # the mock clock does not wait for a thread
    host = Host(monkeypatch)
    await host.start(nursery)
    for port, (owner, scan_count) in enumerate([(OWNER, 0), (host.me, 1), (host.me, 1), (OWNER, 1)], 80):
        monkeypatch.setattr(host.vips, "last_owner", {VIP: owner}.get)
        host.dnat.set_pools("test", {Frontend(VIP, "tcp", port): Pool(())})
        await trio.sleep(1)
        assert len(host.orphan_scans) == scan_count
    host.vips.handover.on_inbound_handover([VIP, ip_address("192.0.2.99")])  # with BGP, a VIP has no owner
    await trio.sleep(1)
    assert [scan.involved_addresses for scan in host.orphan_scans] == [{VIP}, {VIP}]


async def test_a_protected_address_has_no_rules_until_it_is_free(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    host = Host(monkeypatch)
    host.vips.set_protected_addresses({VIP: "this host"})
    await host.start(nursery)
    host.dnat.set_pools("test", POOLS)
    assert str(VIP) not in "".join(await host.transactions())
    assert await host.vips.find_address_conflict(VIP) == "this host"
    host.vips.set_protected_addresses({})
    assert f"{VIP} . tcp . 80" in "".join(await host.transactions())
    host.kernel.actual = TableSchema()
    host.vips.set_protected_addresses({VIP: "the host h2"})
    assert table_deletion_script(VIP_DNAT) in "".join(await host.transactions())


async def test_existing_tables_stay_until_every_source_has_reported(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    host = Host(monkeypatch)
    host.kernel.actual = TableSchema()
    host.dnat.mark_backend_pools_incomplete("services")
    await host.start(nursery)
    host.dnat.set_pools("kubernetes", {})
    assert await host.transactions() == []
    host.dnat.mark_backend_pools_complete("services")
    assert "delete table inet weave_outside\n" in "".join(await host.transactions())


async def test_a_former_backend_leaves_the_return_path_with_its_last_connection(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    former = ip_address("10.32.0.1")
    connected = {former}

    async def connected_backends(*_args: object) -> set[object]:
        return set(connected)

    monkeypatch.setattr(dnat, "find_connected_backends", connected_backends)
    host = Host(monkeypatch)
    host.endpoints.append(Endpoint("02:00:00:00:01:01", (ip_interface(f"{former}/12"),), "web", "ethwe", None))
    await host.start(nursery)
    host.dnat.set_pools("test", POOLS)
    await host.transactions()
    host.dnat.set_pools("test", dict.fromkeys(POOLS, Pool(())))
    await host.transactions()
    await trio.sleep(5 * dnat.FORMER_CHECK_S)
    assert not await host.transactions()
    connected.clear()
    await trio.sleep(2 * dnat.FORMER_CHECK_S)
    assert await host.transactions()


async def test_conntrack_is_scanned_only_after_the_last_dnat_rule_is_gone(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    host = Host(monkeypatch)
    await host.start(nursery)
    host.dnat.set_pools("test", POOLS)
    await host.dnat.reconciler.reconcile_now()
    host.kernel.actual = TableSchema()
    events: list[str] = []

    async def load(text: str, _purpose: str, _advice: str) -> None:
        await trio.sleep(0.01)
        if text == table_deletion_script(VIP_DNAT):
            await trio.sleep(0.1)
            events.append("table deleted")

    def scan(snapshot: BackendPoolSnapshot) -> None:
        if VIP in snapshot.removed_frontends:
            events.append("scanned")

    monkeypatch.setattr(host.kernel, "load", load)
    monkeypatch.setattr(dnat, "_end_stale_connections", scan)
    host.dnat.set_pools("test", {})
    with trio.fail_after(10):
        await poll_until(lambda: len(events) == 2)
    assert events == ["table deleted", "scanned"]


def test_listening_and_closed_sockets_are_no_connections() -> None:
    rows = [
        f"0: 0100200A:{port:04X} 0200200A:9C40 {state} 0:0 00:0 0 0 0 7"
        for port, state in ((80, "01"), (81, "0A"), (82, "06"))
    ]
    assert local_ports_of_connections(parse_tcp_sockets("\n".join(["sl local_address rem_address st", *rows]))) == {80}
