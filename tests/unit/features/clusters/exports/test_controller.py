"""ClusterSet IPs, weave services of other clusters, limits and restarts."""

import json
from ipaddress import ip_address, ip_interface

import pytest

from tests.unit.codes.assertions import assert_replayed
from tests.unit.component_warnings import warning_texts
from tests.unit.dns.support import intercept, make_query, rcode, read
from tests.unit.features.clusters.cluster_hosts import EAST, WEST
from tests.unit.features.clusters.exports.sites import NAME, Router, running
from tests.unit.mesh.loopback import address_of, until
from weave.api.diagnosis.severity import BROKEN
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.api.exports import render_service_imports
from weave.api.traffic.services import HealthCheck, ServicePort, ServiceSpec
from weave.controllers import synced
from weave.features.clusters.exports import addresses, controller
from weave.features.clusters.exports.cleanup import build_cleanup_component
from weave.features.clusters.exports.publisher import TABLE
from weave.traffic.balancing.pools import BackendAddress, Frontend, Pool
from weave.traffic.services.gossip import Service

pytestmark = pytest.mark.slow
BACKEND = ip_address("10.40.0.1")


async def sync(router, *names):
    """Send a full sync of exports, each with one backend."""
    router.attached.add(BACKEND)
    return await router.exports.publisher.apply_agent_update(
        json.dumps(
            {
                "begins": True,
                "ends": True,
                "changed": [
                    {
                        "service": f"shop/{name}",
                        "created": 1,
                        "headless": False,
                        "families": [4],
                        "ports": [["", "tcp", 80, 0, ""]],
                        "backends": [[str(BACKEND), "", [8080]]],
                    }
                    for name in names
                ],
            }
        ).encode()
    )


def weave_service(address, *ports):
    return Service(ServiceSpec("db", ports, "db", HealthCheck("none"), is_sticky=True), (ip_interface(address),))


async def test_a_weave_service_resolves_to_a_local_ip_in_other_clusters_and_hides_its_containers():
    west = Router("w1", WEST)
    east = Router("e1", EAST, west)
    east.services = {
        "db": (weave_service("10.40.0.9/13", ServicePort(5432, 6432), ServicePort(70, 70, "udp", 3)), [BACKEND]),
        "isolated": (weave_service("10.2.0.9/24", ServicePort(80, 80)), [ip_address("10.2.0.1")]),
    }
    async with running(west, east):
        east.run_container("db", str(BACKEND))
        await until(lambda: west.backends("db.east", 5432) and west.containers())
        [ip] = (item.ip for item in west.ipam.owned()["weave:import/db.east"])
        assert west.resolve("db.east.weave.local") == west.resolve("db.weave.local") == {str(ip)}
        assert west.pools == {
            "db.east": {
                Frontend(ip, "tcp", 5432): Pool((BackendAddress(BACKEND, 6432),), True),
                Frontend(ip, "udp", 70, 72): Pool((BackendAddress(BACKEND, 70),), True),
            }
        }
        assert render_service_imports(west.exports.import_reports()).splitlines()[1].split()[:3] == [
            "db.east",
            str(ip),
            "tcp/5432,udp/70-72",
        ]
        assert east.exports.import_reports() == []
        assert west.components.find_imported_service(ip) == VirtualServer(
            "db.east",
            ip,
            {("tcp", 5432): 6432, ("udp", 70): 70},
            (("udp", range(70, 73)),),
            (BACKEND,),
            has_client_affinity=True,
            is_clusterset_ip=True,
        )
        assert west.components.explain_unreachable(None, ip) == []
        east.services = {}
        east.exports.publisher.reconciler.trigger()
        await until(lambda: west.resolve("db.east.weave.local") == {str(BACKEND)})


async def test_the_hosts_of_a_cluster_share_one_ip_which_outlives_its_host_and_is_released_after_the_export(
    monkeypatch,
):
    monkeypatch.setattr(addresses, "RELEASE_DELAY_S", 0.0)
    east = Router("e1", EAST)
    leader, other = sorted((Router("w1", WEST, east), Router("w2", WEST, east, index=2)), key=lambda each: each.me)
    async with running(east, leader, other):
        other.mesh.connect([address_of(leader.mesh)])
        await until(
            lambda: leader.me in other.mesh.core.reachable_peers() and len(other.clusters.clusters_by_peer()) == 3
        )
        await sync(east, "web", "db")
        await until(lambda: other.resolve() and other.resolve() == leader.resolve() and len(leader.ipam.owned()) == 2)
        assert not other.ipam.owned()
        ips = other.resolve()
        await sync(east, "web")
        await until(lambda: list(leader.ipam.owned()) == ["weave:import/shop/web"])
        leader.scope.cancel()
        await sync(east, "web", "new")
        await until(lambda: other.backends("shop/new"))
        assert other.resolve() == ips


async def test_docker_containers_resolve_exported_services_unless_their_network_is_isolated():
    west = Router("w1", WEST)
    east = Router("e1", EAST, west)
    async with running(west, east):
        await sync(east, "web")
        await until(west.resolve)
        store, query, missing = west.record_store, make_query(NAME, "A"), make_query(f"x.{NAME}", "A")
        assert {item.address for item in read(intercept(store, query.to_wire(), ""), query).answer[0]} == west.resolve()
        assert rcode(read(intercept(store, missing.to_wire(), ""), missing)) == "NXDOMAIN"
        assert intercept(store, query.to_wire(), "shop_back") is None


async def test_dns_waits_for_the_initial_sync_only_if_a_cluster_has_joined(monkeypatch):
    monkeypatch.setattr(synced, "CATCH_UP_S", 60)
    west = Router("w1", WEST)
    async with running(west):
        assert not west.record_store.is_syncing.first_result()
        async with running(Router("e1", EAST, west)):
            await until(west.record_store.is_syncing.first_result)
            west.exports._initial_sync._sync_finished.set()
            assert not west.record_store.is_syncing.first_result()


async def test_the_names_of_a_cluster_outlive_a_short_outage(monkeypatch):
    west = Router("w1", WEST)
    east = Router("e1", EAST, west)
    async with running(west, east):
        east.run_container("db", str(BACKEND))
        await until(lambda: west.resolve("db.east.weave.local"))
        east.scope.cancel()
        await until(lambda: east.me in west.exports._cluster_set.backend_hosts.last_resort)
        assert west.resolve("db.east.weave.local") == {str(BACKEND)}
        monkeypatch.setattr("weave.controllers.presence.limits.HOLD_S", 0.0)
        west.presence.refresh()
        await until(lambda: not west.resolve("db.east.weave.local"))


async def test_imports_over_the_limit_are_reported_and_take_the_place_of_removed_imports(monkeypatch):
    monkeypatch.setattr(controller, "MAX_SERVICES", 1)
    west = Router("w1", WEST)
    east = Router("e1", EAST, west)
    async with running(west, east):
        await sync(east, "web")
        await until(west.backends)
        await sync(east, "db", "web")
        await until(
            lambda: "shop/db does not work on this host (1 over" in "".join(warning_texts(west.exports.component))
        )
        assert west.backends()
        assert_replayed("too-many-imports", BROKEN, west.exports.component.warnings())
        await sync(east, "db")
        await until(lambda: west.backends("shop/db") and not warning_texts(west.exports.component))


async def test_a_restarted_router_exports_without_the_agent_and_cleans_up_without_a_cluster_name():
    west = Router("w1", WEST)
    before, east = Router("e1", EAST), Router("e1", EAST, west)
    await sync(before, "web")
    east.exports.publisher._store, east.attached = before.store, before.attached
    async with running(west, east):
        await until(lambda: west.backends() == east.backends() == {"10.40.0.1:8080"})
        assert await east.exports.publisher.apply_agent_update(b"{}") == {"complete": False, "refused": {}}
        east.addresses._is_leader = lambda: False  # a router without a name allocates nothing
        [task] = build_cleanup_component(east.addresses, before.store).tasks
        await task.__self__.reconcile_now()
        assert not any((east.ipam.owned(), east.addresses.gossiped_ips.all_keys(), await before.store.read(TABLE)))
