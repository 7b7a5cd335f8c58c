"""Routers of several clusters on loopback ports, with real handshakes, gossip, names and endpoints, but no kernel."""

import socket
from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest
import trio

from tests.unit.api.fake import report
from tests.unit.codes.assertions import assert_replayed
from tests.unit.features.clusters.cluster_hosts import EAST, WEST, Host, started
from tests.unit.mesh.loopback import address_of, connected_to, make_service, running, until
from weave.api.diagnosis.severity import BROKEN, severity_of
from weave.api.errors import Conflict, NotFound
from weave.config.settings import parse_settings
from weave.controllers.component import ComponentRegistry
from weave.controllers.presence import limits as presence_limits
from weave.diagnosis.paths.name_check import status_with_resolved_name
from weave.diagnosis.status import parse_status
from weave.diagnosis.trace.endpoints import find_endpoint_pairs
from weave.errors import LocalError
from weave.features.clusters import controller
from weave.features.clusters.gossip import ClusterRegistration, decode_cluster, derive_cluster_id
from weave.features.clusters.known_hosts import HOSTS as HOSTS_TABLE
from weave.install.joining import _request_settings
from weave.mesh.keys.invitations import JoinSettings, make_token
from weave.mesh.limits import FORGET_AFTER_S
from weave.model.clusters import CLUSTER, CLUSTER_ID, JOIN_VERSION
from weave.net.model import ForeignRoute
from weave.router.report import inter_cluster_connection_rows

pytestmark = pytest.mark.slow
TOKEN = make_token(b"t" * 20)


async def join(inviter: Host, cluster: str, version: int = 0) -> JoinSettings:
    return await _request_settings(address_of(inviter.mesh), TOKEN, {CLUSTER: cluster, JOIN_VERSION: version})


async def test_clusters_share_endpoints_and_names_but_a_router_without_a_name_receives_nothing() -> None:
    w1, w2, old = Host("w1", WEST), Host("w2", WEST), make_service("old")
    e1, received = Host("e1", EAST, w1), []
    old.on_channel_changed.subscribe(
        lambda channel, changes: received.extend((channel, change.owner) for change in changes)
    )
    async with started(w1, w2, e1), running(old):
        w2.mesh.connect([address_of(w1.mesh)])
        old.connect([address_of(w1.mesh)])
        for host in (e1, w1):
            host.mesh.publish("ipam", b"free4", b"ring")
        e1.run_container("db", "10.40.0.1")
        w2.run_container("web", "10.32.0.1")
        await until(
            lambda: (
                w2.containers() == {"db"}
                and e1.containers() == {"web"}
                and w2.record_store.addresses("db.east") == [ip_address("10.40.0.1")]
                and ("dns", w2.me) in received
                and ("ipam", w1.me) in received
                and w2.routes.ranges == {"10.40.0.0/13"}
            )
        )
        assert {owner for _, owner in received} == {w1.me, w2.me}
        assert {peer.nickname for peer in old.core.peers()} == {"w1", "w2", "old"}
        assert {peer.nickname for peer in w1.linked.peers()} == {"w1", "w2", "old", "e1"}
        assert {entry.owner for entry in e1.mesh.core.gossip_entries("ipam")} == {e1.me}
        assert not old.core.message_rejection_counts
        assert w2.clusters.joined_cluster_endpoints() == [
            {
                "cluster": "east",
                "addresses": ["10.40.0.1"],
                "labels": {},
                "host": False,
                "kubernetes_labels": {},
                "mac": "02:00:0a:28:00:01",
            }
        ]


async def test_the_cluster_peer_is_the_rendezvous_relay_and_sends_no_tcp_keepalives() -> None:
    def keepalive_idle_s(host: Host) -> list[object]:
        return [
            link.stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)
            for link in host.inter._transports_by_connection_id.values()
        ]

    w1 = Host("w1", WEST)
    e1 = Host("e1", EAST, w1)
    async with started(w1, e1):
        await until(lambda: e1.linked.rendezvous_relays == {w1.me} and not e1.linked.on_demand_link_peers)
        await until(lambda: (keepalive_idle_s(e1), keepalive_idle_s(w1)) == ([4], [60]))


async def test_addresses_outside_the_clusters_range_and_names_of_isolated_networks_are_not_shared() -> None:
    w1 = Host("w1", WEST)
    e1 = Host("e1", EAST, w1)
    async with started(w1, e1):
        for name, address in (("static", "10.32.0.9"), ("hidden", "10.40.9.1"), ("db", "10.40.0.1")):
            e1.run_container(name, address)
        await until(lambda: w1.record_store.addresses("db") and w1.containers())
        assert w1.containers() == {"db", "hidden"}
        assert w1.record_store.addresses("static") == w1.record_store.addresses("hidden") == []


async def test_weave_check_resolves_qualified_names_and_reports_an_unreachable_cluster_at_once() -> None:
    w1 = Host("w1", WEST)
    e1, components = Host("e1", EAST, w1), ComponentRegistry([w1.clusters.component])

    def destinations(name: str) -> list[str]:
        return [
            str(end.address)
            for _, end in find_endpoint_pairs(
                status_with_resolved_name(parse_status(report()), name, components.resolve_name), "c1", name, ()
            )
        ]

    async with started(w1):
        async with started(e1):
            e1.run_container("db", "10.40.0.7")
            e1.run_container("c2", "10.40.0.8")
            w1.record_store.entries_changed([(w1.me, *w1.record_store.add("web", "web", ip_address("10.32.0.9")))])
            await until(lambda: w1.record_store.addresses("db") and w1.record_store.addresses("c2"))
            assert [destinations(name) for name in ("db.east", "DB.east.weave.local.", "db", "web.west", "c2")] == [
                ["10.40.0.7"],
                ["10.40.0.7"],
                ["10.40.0.7"],
                ["10.32.0.9"],
                ["10.40.0.1"],
            ]
            await until(lambda: components.find_endpoint(ip_address("10.40.0.7")))
            assert [
                row and (row["ContainerID"], row["Peer"], row["NickName"], row["Local"])
                for row in (
                    components.find_endpoint(ip_address("10.40.0.7")),
                    components.find_endpoint(ip_address("10.40.0.99")),
                )
            ] == [("db", e1.me, "e1", False), None]
        await until(lambda: w1.states()["east"] == "unreachable")
        assert components.check_only_findings()[0].cause.startswith("no host of the cluster east is reachable")
        assert destinations("db.east") == ["10.40.0.7"]
        assert components.explain_unreachable(report()["Endpoints"][0], ip_address("10.40.0.7"))[0].text.startswith(
            "no host of"
        )
        for name in ("db.north", "bad name..east"):
            with pytest.raises(NotFound):
                destinations(name)


async def test_a_failed_cluster_peer_is_listed_and_is_an_error_only_if_a_cluster_is_unreachable() -> None:
    w1, down = Host("w1", WEST), Host("w2", WEST)
    e1, e2 = Host("e1", EAST, w1, down), Host("e2", EAST)
    settings = replace(
        parse_settings(["--cluster-name=east", "--ipalloc-range=10.40.0.0/13", "--network-range=10.32.0.0/11"], {}),
        cluster_peer=(address_of(w1.mesh), address_of(down.mesh)),
    )

    def findings() -> list[str]:
        return [severity_of(item) for item in e1.clusters.component.check.findings() if "--cluster-peer" in item.cause]

    async with started(e1, e2):
        e1.mesh.connect([address_of(e2.mesh)])
        await until(lambda: e1.warnings().count("cannot connect to --cluster-peer") == 2)
        assert findings() == []
        async with started(w1):
            await until(
                lambda: (
                    e1.states().get("west") == "connected"
                    and len(e1.inter.core.connections()) == 2
                    and len(findings()) == 1
                )
            )
            assert (e1.warnings(), findings()) == ("", ["doubt"])
            assert [
                (row["NickName"], row["Attrs"].get("cluster"), "refused" in row["Info"])
                for row in inter_cluster_connection_rows(settings, e1.mesh, (), 1400, trio.current_time())
            ] == [("w1", "west", False), (None, None, True)]


async def test_an_overlapping_cluster_is_refused_and_reports_a_free_range() -> None:
    w1 = Host("w1", WEST)
    twin = Host("t1", "twin 10.32.0.0/13", w1)
    async with started(w1, twin):
        await until(lambda: "overlaps cluster west; use --ipalloc-range 10.40.0.0/13" in twin.warnings())
        assert (w1.states(), twin.states()) == ({"west": "local"}, {"twin": "local"})
        await until(lambda: w1.mesh.handshake_failure_counts["cluster_conflict"])
        assert w1.warnings() == ""
        assert not w1.mesh.inbound_refusals, "`weave check` would report the refusing cluster as broken"


async def test_a_host_of_another_cluster_is_no_ordinary_peer_and_an_unnamed_host_no_cluster_peer() -> None:
    w1, e1, unnamed = Host("w1", WEST), Host("e1", EAST), make_service("unnamed")
    async with started(w1, e1), running(unnamed):
        e1.mesh.connect([address_of(w1.mesh)])
        await until(lambda: "different clusters" in e1.mesh.core.dial_targets()[0].state_reason)
        e1.inter.connect([address_of(unnamed)])
        await until(lambda: unnamed.handshake_failure_counts["no_cluster"])
        assert connected_to(w1.mesh) == connected_to(unnamed) == set()


@pytest.mark.parametrize("by_itself", [True, False])
async def test_leaving_removes_routes_names_and_endpoints_until_a_new_invitation(
    by_itself: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(controller, "DISCONNECT_DELAY_S", 0.5)
    w1 = Host("w1", WEST)
    e1 = Host("e1", EAST, w1)
    async with started(w1, e1):
        e1.run_container("db", "10.40.0.1")
        w1.run_container("web", "10.32.0.1")
        await until(lambda: all(host.containers() and host.routes.ranges for host in (w1, e1)))
        await until(lambda: w1.states()["east"] == e1.states()["west"] == "connected")  # links are gossiped later
        assert await (e1.clusters.remove_cluster(None) if by_itself else w1.clusters.remove_cluster("east")) == []
        await until(lambda: not w1.inter.core.connections() and not w1.routes.ranges and not e1.routes.ranges)
        assert not any(
            (
                w1.containers(),
                e1.containers(),
                w1.record_store.addresses("db"),
                e1.record_store.addresses("web"),
                w1.linked.joined_cluster_peers,
                e1.linked.joined_cluster_peers,
            )
        )
        assert (w1.states(), e1.states()) == ({"west": "local", "east": "left"}, {"east": "left"})
        assert_replayed("cluster-left", BROKEN, e1.clusters.component.warnings())
        w1.mesh.invitations.add_token(TOKEN, trio.current_time())
        await join(w1, EAST)
        e1.inter.connect([address_of(w1.mesh)])
        await until(lambda: w1.containers() == {"db"} and e1.containers() == {"web"})


async def test_a_cluster_peer_whose_cluster_has_left_must_be_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(controller, "DISCONNECT_DELAY_S", 0.0)
    w1 = Host("w1", WEST)
    e1 = Host("e1", EAST, w1)
    async with started(w1, e1):
        await until(lambda: e1.states().get("west") == "connected")
        await e1.clusters.remove_cluster("west")
        await until(lambda: "remove its hosts from --cluster-peer" in e1.warnings())
        assert_replayed("cluster-peer-failed", BROKEN, e1.clusters.component.warnings())


async def test_a_refused_join_keeps_the_token_and_an_accepted_join_reserves_the_range() -> None:
    w1 = Host("w1", WEST)
    async with started(w1):
        w1.mesh.invitations.add_token(TOKEN, trio.current_time())
        with pytest.raises(LocalError, match=r"overlaps cluster west; use --ipalloc-range 10\.48\.0\.0/12"):
            await join(w1, "east 10.32.0.0/12")
        await join(w1, f"{EAST} fd00:40::/64", version=6)
        assert [(row["Ranges"], row["Version"]) for row in w1.clusters.reports()[1:]] == [(["10.40.0.0/13"], 7)]
        w1.mesh.invitations.add_token(TOKEN, trio.current_time())
        with pytest.raises(LocalError, match="overlaps cluster east"):
            await join(w1, "north 10.40.0.0/16")


async def test_leaving_needs_a_joined_cluster() -> None:
    w1 = Host("w1", WEST)
    async with started(w1):
        with pytest.raises(NotFound, match="no cluster east has joined"):
            await w1.clusters.remove_cluster("east")
        with pytest.raises(Conflict, match="has not joined any other cluster"):
            await w1.clusters.remove_cluster(None)


async def test_a_range_that_overlaps_a_network_of_the_host_gets_no_route() -> None:
    w1 = Host("w1", WEST)
    w1.host_routes.append(ForeignRoute(ip_network("10.40.3.0/24"), "tun0", ()))
    async with started(w1, Host("e1", EAST, w1)):
        await until(lambda: "this host has no route to the cluster east" in w1.warnings())
        assert_replayed("cluster-unrouted", BROKEN, w1.clusters.component.warnings())
        assert not w1.routes.ranges


async def test_a_second_cluster_with_the_same_options_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(controller, "WARNING_DELAY_S", 0.0)
    w1 = Host("w1", WEST)
    async with started(w1, Host("copy", WEST, w1)):
        await until(lambda: "copy has this cluster's name and range, but is not connected" in w1.warnings())
        assert_replayed("cluster-split", BROKEN, w1.clusters.component.warnings())


async def test_the_hosts_of_an_unreachable_cluster_are_known_after_the_mesh_has_forgotten_them() -> None:
    w1 = Host("w1", WEST)
    e1 = Host("e1", EAST, w1)
    async with started(w1):
        async with started(e1):
            await until(lambda: w1.states().get("east") == "connected")
        w1.inter.evict_non_members(lambda _peer, _identity: False, "forgotten")
        assert (w1.clusters.hosts_of("east"), w1.clusters.joined_cluster_hosts[e1.me].nickname) == ([e1.me], "e1")
        known = w1.clusters.joined_cluster_hosts[e1.me]
        assert HOSTS_TABLE.decode(HOSTS_TABLE.encode(known)) == known
        await w1.clusters.remove_cluster("east")
        assert w1.clusters.joined_cluster_hosts == {}


async def test_the_names_of_an_unreachable_cluster_resolve_while_its_tunnel_answers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(presence_limits, "HOLD_S", 0.0)
    monkeypatch.setattr(presence_limits, "PROBE_SLOT_S", 0.01)
    monkeypatch.setattr(presence_limits, "TUNNEL_PROBE_INTERVAL_S", 0.02)
    w1 = Host("w1", WEST)
    e1 = Host("e1", EAST, w1)
    w1.prober.live_tunnels.add(e1.me)
    async with started(w1), trio.open_nursery() as nursery:
        await nursery.start(w1.presence.run)
        async with started(e1):
            e1.run_container("db", "10.40.0.1")
            await until(lambda: w1.record_store.addresses("db.east"))
        await until(lambda: w1.states()["east"] == "unreachable" and not w1.presence.all_clusters.unverified)
        w1.inter.core._membership.forget_unreachable(trio.current_time() + 2 * FORGET_AFTER_S)
        assert e1.me in w1.inter.core.nicknames()
        assert w1.record_store.addresses("db.east") == [ip_address("10.40.0.1")]
        assert w1.presence.current.states.keys() == {w1.me}
        w1.prober.live_tunnels.clear()
        await until(lambda: not w1.record_store.addresses("db.east"))
        nursery.cancel_scope.cancel()


async def test_a_renamed_cluster_keeps_its_id_when_it_joins_a_rebuilt_relay() -> None:
    former = decode_cluster(EAST.replace("east", "office"))
    rebuilt, e1 = Host("r2", "hub"), Host("e1", EAST)
    async with started(e1, rebuilt):
        await e1.clusters._cluster_registry.put(former, ClusterRegistration(is_current_member=True))
        await e1.clusters._cluster_registry.put(
            decode_cluster(EAST), ClusterRegistration(True, derive_cluster_id(former), generation=1)
        )
        rebuilt.mesh.invitations.add_token(TOKEN, trio.current_time())
        hello = {
            CLUSTER: EAST,
            JOIN_VERSION: e1.clusters.reports()[0]["Version"],
            CLUSTER_ID: derive_cluster_id(former),
        }
        await _request_settings(address_of(rebuilt.mesh), TOKEN, hello)
        e1.inter.connect([address_of(rebuilt.mesh)])
        await until(lambda: rebuilt.clusters.state.registry.get(former) and "hub" in e1.states())
        assert e1.states().keys() == rebuilt.states().keys() == {"east", "hub"}


async def test_a_rebuilt_relay_with_the_name_of_a_removed_relay_connects_once_it_is_readmitted() -> None:
    relay, rebuilt = Host("r1", "hub"), Host("r2", "hub")
    e1 = Host("e1", EAST, relay)
    async with started(e1, rebuilt):
        async with started(relay):
            await until(lambda: e1.states().get("hub") == "connected")
        await e1.clusters.remove_cluster("hub")
        await e1.clusters.readmit_cluster(decode_cluster("hub"))
        e1.inter.connect([address_of(rebuilt.mesh)])
        await until(lambda: e1.states()["hub"] == rebuilt.states().get("east") == "connected")
        assert rebuilt.states()["hub"] == "local"


async def test_the_segments_of_both_ends_of_a_control_connection_fit_a_small_path_mtu() -> None:
    w1 = Host("w1", WEST)
    async with started(w1, e1 := Host("e1", EAST, w1)):
        await until(lambda: w1.inter._transports_by_connection_id and e1.inter._transports_by_connection_id)
        links = [*w1.inter._transports_by_connection_id.values(), *e1.inter._transports_by_connection_id.values()]
        assert max(link.stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) for link in links) <= 1200
