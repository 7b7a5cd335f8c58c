"""The agent's LoadBalancer services become VIP requests and backend pools."""

import json
from collections.abc import Callable, Mapping
from ipaddress import ip_address

import pytest
import trio
from trio.testing import MockClock

from store import MemoryStore
from tests.unit.controllers.presence.fakes import ScriptedPresence
from weave.api.traffic.vip import VipReport
from weave.controllers.presence.limits import FAIL_AFTER_S, HOLD_S
from weave.errors import LocalError
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.traffic.balancing.pools import Frontend, Pool, PoolRegistry
from weave.traffic.load_balancers.controller import LoadBalancerServiceTracker
from weave.traffic.vip.core.election import VipRequest
from weave.traffic.vip.core.reasons import NO_CLAIM

H1, H2 = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")
VIP = ip_address("192.168.1.50")
WEB = {
    "service": "shop/web",
    "addresses": [str(VIP)],
    "nodes": ["n1", "n2"],
    "ports": [
        {
            "port": 80,
            "protocol": "tcp",
            "backends": [
                {"node": "n1", "port": 8080, "addresses": ["10.32.0.5", "10.32.0.6"]},
                {"node": "n2", "port": 8081, "addresses": ["10.40.0.1"]},
            ],
        }
    ],
}


class FakeVips:
    """Stands for `VipController` and `DnatController`, which need a mesh and a kernel."""

    def __init__(self) -> None:
        self.requests: Mapping[IPAddress, VipRequest] = {}
        self.registry = PoolRegistry()
        self.pools = self.registry.pools
        self.loaded_vips: frozenset[IPAddress] = frozenset()
        self.replaced: frozenset[PeerName] = frozenset()
        self.notify: Callable[[], None] = lambda: None

    def request_vips(self, user: str, requests: Mapping[IPAddress, VipRequest]) -> None:
        self.requests = requests

    def owned_vips(self) -> frozenset[IPAddress]:
        return frozenset(self.requests)

    def vip_reports(self) -> list[VipReport]:
        return [
            {
                "Address": address,
                "For": [],
                "Holder": "",
                "Hosts": [
                    {"NickName": "n1", "State": state, "Reason": reason, "Code": code},
                    {"NickName": "n2", "State": "unreachable", "Reason": "", "Code": ""},
                ],
            }
            for address, state, reason, code in (
                ("192.168.1.50", "holds", "", ""),
                ("192.168.1.51", "cannot", "used by aa:bb", "address-conflict"),
                ("192.168.1.52", "cannot", NO_CLAIM.message, NO_CLAIM.code),
            )
        ]

    def recently_failed_owners(self) -> frozenset[PeerName]:
        return self.replaced

    def subscribe(self, changed: Callable[[], None]) -> None:
        self.notify = changed

    def set_pools(self, service: str, pools: Mapping[Frontend, Pool]) -> None:
        self.registry.set_pools(service, pools)


class Host:
    def __init__(self, store: MemoryStore | None = None, peers: tuple[PeerName, ...] = (H1, H2)) -> None:
        self.store, self.vips, self.nodes = store or MemoryStore(), FakeVips(), {H1: "n1", H2: "n2"}
        self.presence = ScriptedPresence(H1)
        self.balancers = LoadBalancerServiceTracker(
            self.store, self.vips, self.vips, self.presence, "n1", lambda: self.nodes
        )
        self.reach(*peers)

    def reach(self, *peers: PeerName) -> None:
        self.presence.reach(*peers)
        handle = self.balancers.component.on_peers_changed
        assert handle is not None
        handle(frozenset(peers))

    async def send(self, *changed: object, **more: object) -> Mapping[str, object]:
        return await self.balancers.update_services(json.dumps({"changed": changed, **more}).encode())

    def backends(self) -> dict[int, list[str]]:
        """Return where connections to each port go."""
        return {
            front.port: [f"{address}:{port}" for address, port in pool.active_backends]
            for front, pool in self.vips.pools.items()
        }

    def sticky_standby_backends(self) -> list[str]:
        return [str(backend.address) for pool in self.vips.pools.values() for backend in pool.sticky_standby_backends]


async def test_the_vip_is_requested_and_the_pool_has_the_pods_of_all_nodes() -> None:
    host = Host()
    assert await host.send(WEB, begins=True, ends=True) == {
        "complete": True,
        "held": ["192.168.1.50"],
        "vacant": {"192.168.1.51": "n1: used by aa:bb; n2: unreachable"},
    }
    [request] = host.vips.requests.values()
    assert host.vips.requests == {VIP: VipRequest("service shop/web", backend_hosts=request.backend_hosts)}
    assert len(request.backend_hosts) == 2
    assert host.backends() == {80: ["10.32.0.5:8080", "10.32.0.6:8080", "10.40.0.1:8081"]}
    assert not host.balancers.vips_with_local_pod, "the DNAT rules are not loaded yet"
    host.vips.loaded_vips = frozenset({VIP})
    assert host.balancers.vips_with_local_pod == {VIP}
    await host.send({**WEB, "nodes": ["n2"]})
    assert not host.balancers.vips_with_local_pod, "no pod is ready here"
    await host.send(gone=["shop/web", "shop/unknown"])
    assert not host.vips.requests
    assert not host.vips.pools


async def test_local_traffic_goes_to_pods_of_the_own_node_and_others_only_without_any() -> None:
    host = Host()
    await host.send({**WEB, "local": True, "nodes": ["n1"]})
    assert host.vips.requests[VIP].preferred_owners == {H1}
    assert host.backends() == {80: ["10.32.0.5:8080", "10.32.0.6:8080"]}
    elsewhere = {**WEB["ports"][0], "backends": WEB["ports"][0]["backends"][1:]}  # type: ignore[index,dict-item]
    await host.send({**WEB, "local": True, "nodes": ["n2"], "ports": [elsewhere]})
    assert host.vips.requests[VIP].preferred_owners == {H2}
    assert host.backends() == {80: ["10.40.0.1:8081"]}
    host.nodes = {H1: "n1"}
    host.reach(H1)
    assert host.vips.requests[VIP].preferred_owners == frozenset()


async def test_pods_of_a_host_that_cannot_be_reached_get_connections_only_without_others(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    host = Host()
    await nursery.start(host.presence.run)
    there = {**WEB["ports"][0], "port": 81, "backends": WEB["ports"][0]["backends"][1:]}  # type: ignore[index,dict-item]
    await host.send({**WEB, "ports": [*WEB["ports"], there]})  # type: ignore[misc]
    host.reach(H1)
    await trio.sleep(FAIL_AFTER_S)
    assert host.backends() == {80: ["10.32.0.5:8080", "10.32.0.6:8080"], 81: ["10.40.0.1:8081"]}
    assert {front.port: len(pool.replaceable_backends) for front, pool in host.vips.pools.items()} == {80: 1, 81: 0}
    host.reach(H1, H2)
    assert len(host.backends()[80]) == 3
    host.vips.replaced = frozenset({H2})
    host.vips.notify()
    assert len(host.backends()[80]) == 2


async def test_a_router_restart_changes_no_pool(nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    host = Host()
    await nursery.start(host.presence.run)
    await host.send({**WEB, "sticky": True})
    before = dict(host.vips.pools)
    host.presence.prober.live_tunnels.add(H2)
    host.presence.receive("services-restart", H2)
    host.reach(H1)
    await trio.sleep(HOLD_S)
    assert host.vips.pools == before


async def test_a_restarted_router_keeps_the_sticky_clients_of_nodes_that_it_has_not_reached_yet(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    before = Host()
    await before.send({**WEB, "sticky": True})
    after = Host(before.store, peers=(H1,))
    await after.balancers.load_stored_services()
    assert after.sticky_standby_backends() == ["10.40.0.1"]
    await nursery.start(after.presence.run)
    await trio.sleep(HOLD_S + 1)
    assert not after.sticky_standby_backends()


async def test_source_ranges_and_host_network_pods_take_the_same_path_as_other_services() -> None:
    host = Host()
    port = {
        "port": 80,
        "protocol": "tcp",
        "backends": [{"node": "n2", "port": 80, "addresses": ["192.168.1.12"], "host": True}],
    }
    await host.send({**WEB, "ports": [], "extended_ports": [port], "sources": ["192.0.2.0/24", "2001:db8::/32"]})
    [pool] = host.vips.pools.values()
    assert ([*map(str, pool.source_ranges)], [*map(str, pool.masqueraded_backends)]) == (
        ["192.0.2.0/24"],
        ["192.168.1.12"],
    )


async def test_services_that_share_an_address_are_both_named() -> None:
    host = Host()
    await host.send(WEB, {**WEB, "service": "shop/api", "ports": [{"port": 81, "protocol": "tcp"}]})
    assert host.vips.requests[VIP].display_name == "service shop/api, shop/web"
    assert host.backends()[81] == []


async def test_restarted_router_keeps_serving_and_requests_a_resync() -> None:
    before = Host()
    await before.send(WEB, {**WEB, "service": "shop/old", "addresses": ["192.168.1.51"]}, begins=True, ends=True)
    after = Host(before.store)
    await after.balancers.load_stored_services()
    assert (after.vips.requests, after.backends()) == (before.vips.requests, before.backends())
    assert (await after.send())["complete"] is False
    assert (await after.send(WEB, begins=True, ends=True))["complete"] is True
    assert list(after.vips.requests) == [VIP]


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"addresses": ["lan"]}, "'lan' is not an IP address"),
        ({"ports": [{"port": 0, "protocol": "tcp"}]}, "a port"),
        ({"ports": [{"port": 80, "protocol": "icmp"}]}, "one of tcp, udp"),
        ({"ports": "all"}, "should be a list"),
    ],
)
async def test_invalid_document_is_refused_and_changes_nothing(change: dict[str, object], why: str) -> None:
    host = Host()
    with pytest.raises(LocalError, match=why):
        await host.send({**WEB, **change})
    assert not host.vips.requests
    assert not await host.store.read("router.load_balancers")
