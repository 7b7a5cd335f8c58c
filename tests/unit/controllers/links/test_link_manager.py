"""The link manager programs a fake datapath from gossip, on a mock clock."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio
from trio.testing import MockClock

from tests.unit.controllers.links.wan_topology import topology
from weave.api.report import MODE_NONE, MODE_SLEEVE, MODE_VXLAN
from weave.config.settings import parse_settings
from weave.controllers.containers.gossip.endpoints import encode_endpoint
from weave.controllers.links.adopted_entries import ANNOUNCE_S, EXPIRY_S
from weave.controllers.links.link_manager import DRIFT_RESYNC_S, MAX_BACKOFF_S, LinkManager
from weave.controllers.links.link_modes import STARTING_S
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.links.multicast import MulticastController
from weave.controllers.links.proof_store import ProvedInterfaceStore, VerifiedAddressStore
from weave.controllers.links.sleeve_sessions import SLEEVE_UNUSED_S
from weave.controllers.links.underlay import LocalLinkCapabilities
from weave.errors import EnvironmentFailure
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.keys.identity import Identity
from weave.mesh.views import PeerView
from weave.model.addresses import ip_address, mac_bytes, parse_ip_interface
from weave.model.names import PeerName
from weave.net.limits import MTU_RAISE_S
from weave.net.model import Endpoint, Remote
from weave.net.sleeve.control.client import RunningSleeveConfig
from weave.net.sleeve.model import PeerStatus

ME = PeerName("02:00:00:00:00:01")
IDENTITY = Identity.from_seed(bytes(32)).public
H2 = IDENTITY.name
H2_ADDRESS = ip_address("192.0.2.2")
H2_SECOND_ADDRESS = ip_address("192.0.2.102")
WEB = Endpoint("02:00:00:00:01:01", (parse_ip_interface("10.32.0.2/12"),), "web", "ethwe", H2)
ANNOUNCEMENT = ChannelChange(H2, *encode_endpoint(WEB))
SETTLE_S = 0.5


@pytest.fixture(autouse=True)
def private_runtime_directory(tmp_path, monkeypatch):
    """Keep the address proofs out of this machine's /run/weave."""
    store = VerifiedAddressStore(tmp_path / "weave.sock")
    monkeypatch.setattr("weave.controllers.links.link_manager.VerifiedAddressStore", lambda _socket: store)
    monkeypatch.setattr(
        "weave.controllers.links.link_manager.ProvedInterfaceStore",
        lambda _socket, find_route: ProvedInterfaceStore(tmp_path / "weave.sock", find_route),
    )


class FakeMesh:
    """A mesh service and its core."""

    inter_cluster_mesh = None

    def __init__(self) -> None:
        self.core = self
        self.views: list[PeerView] = []
        self.advertised: tuple[str, ...] = ()
        self.wan_neighbours: frozenset[PeerName] = frozenset()

    def set_wan_neighbours(self, peers: frozenset[PeerName]) -> None:
        self.wan_neighbours = peers

    def peers(self) -> list[PeerView]:
        return self.views

    def reachable_peers(self) -> frozenset[PeerName]:
        return frozenset({ME, *(view.name for view in self.views if view.reachable)})

    def is_reachable(self, peer: PeerName) -> bool:
        return peer in self.reachable_peers()

    def connections(self) -> list[object]:
        return []

    def identity_of(self, peer: PeerName) -> bytes:
        return IDENTITY.encode()

    def underlay_addresses(self) -> tuple[str, ...]:
        return self.advertised

    def advertise_underlay_addresses(self, addresses: Sequence[str]) -> None:
        self.advertised = tuple(addresses)


class FakeDatapath:
    carries = 1450
    least_mtu = 1280
    device_error = None

    def __init__(self) -> None:
        self.mtu = 1450
        self.underlay = (ip_address("192.0.2.1"),)
        self.inherited: dict[object, list[Endpoint]] = {}
        self.remotes: list[Remote] = []
        self.endpoints: list[Endpoint] = []
        self.accepted: frozenset[object] = frozenset()
        self.error: str | None = None
        self.needs_sleeve = False
        self.passes = 0
        self.sleeve_removals = 0

    def adopted(self) -> dict[object, list[Endpoint]]:
        return self.inherited

    def adopted_vxlan_sources(self) -> frozenset[object]:
        return self.accepted

    def find_underlay_route(self, address: object, source: object) -> None:
        pass

    def set_proved_interfaces(self, interfaces: object) -> None:
        pass

    async def remove_sleeve(self) -> None:
        self.sleeve_removals += 1

    def adopted_endpoints_via_sleeve(self) -> list[Endpoint]:
        return []

    def underlay_addresses(self, seen: object) -> tuple[object, ...]:
        return self.underlay

    async def set_remotes(self, remotes: Sequence[Remote], accepted: frozenset[object], *, needs_sleeve: bool) -> None:
        if self.error is not None:
            raise EnvironmentFailure(self.error)
        self.remotes = list(remotes)
        self.accepted = accepted
        self.needs_sleeve = needs_sleeve

    async def set_endpoints(self, endpoints: Sequence[Endpoint]) -> None:
        self.endpoints = list(endpoints)
        self.passes += 1

    async def set_mtu(self, mtu: int) -> None:
        self.mtu = mtu

    async def set_receivers(self, receivers: object) -> None:
        pass

    async def reconcile(self, *, listing: bool, entries: bool) -> None:
        pass

    async def wait_for_drift(self) -> None:
        await trio.sleep_forever()

    wait_for_membership_change = wait_for_drift


class FakeSleeve:
    def __init__(self) -> None:
        self.statuses: dict[str, object] = {}
        self.peers: list = []
        self.macs: dict[bytes, str] = {}

    async def find(self) -> RunningSleeveConfig:
        return RunningSleeveConfig()

    async def stop(self) -> bool:
        return True

    async def take_over(self) -> None:
        pass

    def configure(self, peers: list, macs: dict[bytes, str]) -> None:
        self.peers = peers
        self.macs = macs


class FakeProber:
    def __init__(self) -> None:
        self.failures: dict[PeerName, str] = {}
        self.probed: set[PeerName] = set()

    def broken(self) -> dict[PeerName, str]:
        return self.failures

    def mark_broken(self, peers: object) -> None:
        pass

    def set_paths(self, paths: dict[PeerName, object], mtu: int) -> None:
        self.probed = set(paths)


class Host:
    def __init__(self, *options: str) -> None:
        self.mesh = FakeMesh()
        self.datapath = FakeDatapath()
        self.sleeve = FakeSleeve()
        self.prober = FakeProber()
        self.manager = LinkManager(
            parse_settings(options, {}),
            MultiClusterMeshView(self.mesh),
            self.datapath,
            self.sleeve,
            LocalLinkCapabilities(supports_sleeve=True),
            MulticastController(ME, self.mesh, self.datapath, lambda: None),
            self.prober,
            on_links_updated=lambda: None,
        )

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Host]:
        async with trio.open_nursery() as nursery:
            for task in self.manager.component.tasks:
                await nursery.start(task)
            await trio.sleep(SETTLE_S)
            yield self
            nursery.cancel_scope.cancel()

    async def set_peers(self, *views: PeerView) -> None:
        self.mesh.views = list(views)
        self.manager.schedule_reconcile()
        await trio.sleep(SETTLE_S)

    async def receive(self, *changes: ChannelChange) -> None:
        self.manager.apply_endpoint_gossip(changes)
        await trio.sleep(SETTLE_S)

    @property
    def modes(self) -> list[str]:
        return [link.mode for link in self.manager.links_with_direct_routing_state()]


def h2(**features: object) -> PeerView:
    capabilities = {"sleeve": True, **features}
    return PeerView(H2, "h2", 2, "3.0", False, True, 6783, 1, 1, (str(H2_ADDRESS),), (), capabilities, ())


async def test_an_endpoint_is_programmed_until_it_is_withdrawn(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        await host.set_peers(h2())
        await host.receive(ANNOUNCEMENT)
        assert (host.datapath.remotes, host.datapath.endpoints) == ([Remote(H2, H2_ADDRESS)], [WEB])
        await host.receive(replace(ANNOUNCEMENT, value=None))
        assert host.datapath.endpoints == []


async def test_a_burst_of_gossip_is_one_pass(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        before = host.datapath.passes
        for _ in range(10):
            host.manager.apply_endpoint_gossip([ANNOUNCEMENT])
            await trio.sleep(0.001)
        await trio.sleep(SETTLE_S)
        assert host.datapath.passes == before + 1


async def test_an_endpoint_does_not_reselect_the_links(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        await host.set_peers(h2())
        host.prober.probed.clear()
        await host.receive(ANNOUNCEMENT)
        assert (host.datapath.endpoints, host.prober.probed) == ([WEB], set())


async def test_a_peer_and_its_endpoint_are_programmed_in_one_pass(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        host.manager.apply_endpoint_gossip([ANNOUNCEMENT])
        await host.set_peers(h2())
        assert (host.datapath.remotes, host.datapath.endpoints) == ([Remote(H2, H2_ADDRESS)], [WEB])


async def test_malformed_gossip_is_refused_and_the_link_stays(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        await host.set_peers(replace(h2(pp="not a port"), addresses=("not an address", str(H2_ADDRESS))))
        await host.receive(ANNOUNCEMENT, replace(ANNOUNCEMENT, value=b"\xc1"))
        assert host.manager.rejected_endpoint_counts["bad endpoint"] == 1
        assert (host.datapath.remotes, host.datapath.endpoints) == ([Remote(H2, H2_ADDRESS)], [WEB])


async def test_an_unreachable_peer_keeps_its_entries_but_has_no_reachable_endpoints(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        await host.receive(ANNOUNCEMENT)
        await host.set_peers(replace(h2(), reachable=False))
        assert (host.datapath.endpoints, host.manager.reachable_endpoints()) == ([WEB], [])


@pytest.mark.parametrize(
    ("has_sleeve", "mode", "remotes"), [(True, MODE_SLEEVE, [Remote(H2, None)]), (False, MODE_NONE, [])]
)
async def test_an_untrusted_peer_gets_no_plain_vxlan(
    autojump_clock: MockClock, has_sleeve: bool, mode: str, remotes: list[Remote]
) -> None:
    async with Host("--password=secret").running() as host:
        await host.set_peers(h2(encrypted=True, sleeve=has_sleeve))
        await host.receive(ANNOUNCEMENT)
        assert (host.modes, host.datapath.remotes) == ([mode], remotes)
        assert host.sleeve.macs == ({mac_bytes(WEB.mac): H2} if has_sleeve else {})


async def test_a_link_uses_the_sleeve_while_its_vxlan_probes_fail(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        host.prober.failures[H2] = "no answer"
        await host.set_peers(h2())
        assert (host.modes, host.prober.probed, host.datapath.accepted) == ([MODE_SLEEVE], {H2}, {H2_ADDRESS})
        host.prober.failures.clear()
        await host.set_peers(h2())
        assert (host.modes, host.sleeve.peers) == ([MODE_VXLAN], [])


async def test_probes_from_all_ips_of_a_peer_are_accepted_during_a_fallback(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        host.prober.failures[H2] = "no answer"
        await host.set_peers(replace(h2(), addresses=(str(H2_ADDRESS), str(H2_SECOND_ADDRESS))))
        assert host.datapath.accepted == {H2_ADDRESS, H2_SECOND_ADDRESS}
        await host.set_peers()
        assert not host.datapath.accepted


@pytest.mark.parametrize(
    ("options", "kept"), [((), {H2_SECOND_ADDRESS}), (("--password=secret", "--trusted-subnets=192.0.2.0/24"), set())]
)
async def test_alternate_sources_survive_a_restart_only_without_a_password(autojump_clock, options, kept) -> None:
    host = Host(*options)
    local_peer = replace(h2(), name=ME, is_self=True, addresses=())
    host.mesh.views = [local_peer]
    host.datapath.inherited = {H2_ADDRESS: [WEB]}
    host.datapath.accepted = frozenset({H2_ADDRESS, H2_SECOND_ADDRESS})
    async with host.running():
        assert host.datapath.accepted == kept
        await host.set_peers(local_peer, h2())
        await trio.sleep(ANNOUNCE_S)
        assert not host.datapath.accepted


async def test_traffic_leaves_vxlan_only_for_a_sleeve_with_a_session(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        await host.set_peers(h2())
        host.prober.failures[H2] = "no answer"
        for view in (h2(), replace(h2(), reachable=False), h2()):
            await host.set_peers(view)
            assert (host.datapath.remotes, host.datapath.needs_sleeve) == ([Remote(H2, H2_ADDRESS)], True)
            assert [(peer.name, peer.standby) for peer in host.sleeve.peers] == [(H2, True)]
        for is_established in (True, False):
            host.sleeve.statuses[H2] = PeerStatus(H2, is_established, None, None, 0.0, 1232, 0, 0)
            await host.set_peers(h2())
            assert (host.datapath.remotes, host.sleeve.peers[0].standby) == ([Remote(H2, None)], False)


@pytest.mark.parametrize("failures", [{}, {H2: "no answer"}])
async def test_a_link_that_needs_encryption_leaves_plain_vxlan_at_once(
    autojump_clock: MockClock, failures: dict[PeerName, str]
) -> None:
    async with Host().running() as host:
        await host.set_peers(h2())
        host.prober.failures = failures
        await host.set_peers(h2())
        await host.set_peers(h2(encrypted=True))
        assert (host.datapath.remotes, host.datapath.accepted) == ([Remote(H2, None)], frozenset())


async def test_the_sleeve_is_removed_only_after_a_time_without_peers(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        host.prober.failures[H2] = "no answer"
        await host.set_peers(h2())
        await trio.sleep(2 * SLEEVE_UNUSED_S)
        host.prober.failures.clear()
        await host.set_peers(h2())
        await trio.sleep(SLEEVE_UNUSED_S / 2)
        assert host.datapath.sleeve_removals == 0
        await trio.sleep(3 * SLEEVE_UNUSED_S)
        assert host.datapath.sleeve_removals == 1


async def test_a_new_link_is_starting_for_a_few_seconds(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        await host.set_peers(h2())
        assert host.manager.peers_with_recent_mode_change() == {H2}
        await trio.sleep(STARTING_S)
        assert host.manager.peers_with_recent_mode_change() == frozenset()


async def test_a_relay_request_opens_a_standby_session(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        host.manager.accept_relay_request(H2)
        await host.set_peers(h2())
        assert [(peer.name, peer.standby) for peer in host.sleeve.peers] == [(H2, True)]
        assert host.datapath.needs_sleeve


async def test_a_link_between_sites_is_on_demand_and_is_no_standby_relay(autojump_clock: MockClock) -> None:
    vps, home, office = (f"02:00:00:00:01:0{number}" for number in (1, 2, 3))
    connections = ((home, vps, "198.51.100.101"), (office, vps, "198.51.100.102"))
    views = topology(office, connections, {vps: "192.0.2.9", home: "192.168.1.2", office: "192.168.1.2"})
    async with Host().running() as host:
        requested = []
        host.mesh.send = lambda peer, _kind, _payload: requested.append(peer)
        await host.set_peers(*(replace(view, features={"sleeve": True, "vxlan": view.name == vps}) for view in views))
        assert (host.mesh.wan_neighbours, requested) == ({vps}, [vps])
        roles = [(peer.name, peer.on_demand, peer.rendezvous) for peer in host.sleeve.peers]
        assert roles == [(vps, False, True), (home, True, False)]


async def test_an_active_relay_keeps_its_session_while_its_router_is_down(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        await host.set_peers(h2())
        host.sleeve.statuses["h3"] = PeerStatus("h3", True, None, None, 0.0, 1232, 0, 0, helper=H2)
        await host.set_peers(replace(h2(), reachable=False))
        assert [(peer.name, peer.standby) for peer in host.sleeve.peers] == [(H2, True)]


async def test_a_standby_peer_may_be_revoked_during_a_pass(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def revoke(_endpoints: object) -> None:
        if host.mesh.views:
            host.mesh.views = []
            nursery.start_soon(host.manager.remove_links_to_unknown_peers)
            await trio.testing.wait_all_tasks_blocked()

    async with Host().running() as host, trio.open_nursery() as nursery:
        host.manager.accept_relay_request(H2)
        await host.set_peers(h2())
        monkeypatch.setattr(host.datapath, "set_endpoints", revoke)
        await host.set_peers(h2())
        assert host.sleeve.peers == []


async def test_the_mtu_is_lowered_at_once_and_raised_after_a_delay(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        await host.set_peers(h2(mtu=1300))
        await host.set_peers()
        assert host.datapath.mtu == 1300
        await trio.sleep(MTU_RAISE_S + 1)
        assert host.datapath.mtu == 1450


async def test_a_failed_pass_is_reported_and_retried(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        host.datapath.error = "the kernel is short of memory"
        await host.set_peers(h2())
        await trio.sleep(60)
        assert host.manager.datapath_error == "the kernel is short of memory"
        host.datapath.error = None
        await trio.sleep(MAX_BACKOFF_S + 1)
        assert (host.manager.datapath_error, host.datapath.remotes) == (None, [Remote(H2, H2_ADDRESS)])


async def test_a_changed_underlay_address_is_advertised_after_the_resync(autojump_clock: MockClock) -> None:
    async with Host().running() as host:
        assert host.mesh.advertised == ("192.0.2.1",)
        host.datapath.underlay = (ip_address("192.0.2.9"),)
        await trio.sleep(DRIFT_RESYNC_S + 2)
        assert host.mesh.advertised == ("192.0.2.9",)


def restarted(*options: str) -> Host:
    host = Host(*options)
    host.datapath.inherited = {H2_ADDRESS: [WEB]}
    return host


@pytest.mark.parametrize(("peers", "kept_s"), [([], EXPIRY_S), ([h2()], ANNOUNCE_S)], ids=["peer down", "peer up"])
async def test_inherited_entries_stay_until_they_expire(
    autojump_clock: MockClock, peers: list[PeerView], kept_s: float
) -> None:
    async with restarted().running() as host:
        await host.set_peers(*peers)
        await trio.sleep(kept_s - 2)
        assert [endpoint.mac for endpoint in host.datapath.endpoints] == [WEB.mac]
        await trio.sleep(4)
        assert host.datapath.endpoints == []


async def test_inherited_plain_vxlan_is_removed_after_a_restart_with_a_password(autojump_clock: MockClock) -> None:
    async with restarted("--password=secret").running() as host:
        await host.set_peers()
        assert host.datapath.passes
        assert (host.datapath.remotes, host.datapath.endpoints) == ([], [])


async def test_remove_unknown_drops_inherited_entries_at_once(autojump_clock: MockClock) -> None:
    async with restarted().running() as host:
        await host.set_peers()
        assert host.datapath.remotes
        await host.manager.remove_links_to_unknown_peers()
        assert (host.datapath.remotes, host.datapath.endpoints) == ([], [])
