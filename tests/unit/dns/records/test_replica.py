"""The replica in the DNS process gives containers the answers of the router's record store."""

from ipaddress import ip_address, ip_network
from itertools import product

import dns.rcode
import pytest

from tests.unit.dns.support import GONE, ME, OTHER, intercept, make_query, read, records, register, small_catalogue
from weave.dns import rtypes
from weave.dns.answer import ContainerView, answer_query
from weave.dns.cluster.services import ClusterService
from weave.dns.cluster.zone import ClusterZone
from weave.dns.message import parse_query
from weave.dns.records.entry import NameEntry
from weave.dns.records.record_store import RecordStore
from weave.dns.records.replica import StoreReplica, export_rows, export_settings
from weave.model.names import PeerName
from weave.model.networks import NetworkMap

RESTARTING, EAST = PeerName("7a:00:00:00:00:04"), PeerName("7a:00:00:00:00:05")
NETWORKS = NetworkMap({ip_network("10.40.1.0/24"): "shop"})
NAMES = [
    *("c1", "many", "tasks.many", "replicas.many", "gone", "restarting", "db", "db.shop", "db.prod", "app", "nope"),
    *("ns", "joined", "joined.east", "imported", "v4", "v4.west", "v4.east"),
]
FOREIGN_NAMES = [
    *("nas.home.arpa", "x.apps.example.org", "site.example.org", "idle.example.org", "example.org"),
    *("1.0.32.10.in-addr.arpa", "1.0.48.10.in-addr.arpa", "9.0.96.10.in-addr.arpa"),
    *("api.shop.svc.clusterset.local", "nope.shop.svc.clusterset.local"),
]


def build_store() -> RecordStore:
    store = small_catalogue(
        cluster_name="west",
        cluster_zone=ClusterZone("cluster.local", ()),
        network_of=NETWORKS.name_of,
        unhealthy_ips=lambda: {ip_address("10.33.0.2")},
    )
    register(store, RESTARTING, "restarting.weave.local.", "10.33.0.9")
    register(store, RESTARTING, "many.weave.local.", "10.33.0.9")
    register(store, OTHER, "db.weave.local.", "10.40.1.3")
    register(store, ME, "app.weave.local.", "10.40.1.4")
    store.reachable(frozenset({OTHER}), frozenset({RESTARTING}))
    store.set_service_ips("app", [ip_address("10.40.1.9"), ip_address("10.32.0.99")], is_fallback=True)
    store.set_nameserver_ips([ip_address("10.32.0.200")])
    store.set_own_names({"nas.home.arpa.": [ip_address("192.0.2.8")], "*.apps.example.org.": ["db"]})
    sites = {"site.example.org": frozenset({ip_address("192.0.2.9")}), "idle.example.org": frozenset()}
    store.set_site_names(sites, {ip_address("10.40.1.3"): frozenset({ip_address("192.0.2.10")})})
    for name in ("joined", "gone"):
        store.joined.put(EAST, name.encode(), "east", NameEntry(f"{name}.weave.local.", ip_address("10.48.0.1"), "c"))
    store.joined.put(GONE, b"v4", "east", NameEntry("v4.weave.local.", ip_address("10.48.0.2"), "c"))
    store.joined.put_service(ME, "imported", "east", [ip_address("10.32.0.98")])
    store.joined.set_local_names(["v4.weave.local."])
    store.set_joined_cluster_hosts(frozenset({ME, EAST}), frozenset())
    for zone in (store.cluster, store.clusterset):
        zone.set_service_records("shop/api", ClusterService("shop", "api", (ip_address("10.96.0.9"),)))
    return store


def list_answers(store: RecordStore) -> dict:
    names = [*NAMES, *(f"{name}.weave.local" for name in NAMES), *FOREIGN_NAMES]
    return {
        (name, qtype, network): answer_query(
            store, parse_query(make_query(name, qtype).to_wire()), ContainerView(frozenset({network}))
        )
        for name, qtype, network in product(names, ("A", "PTR"), ("", "shop"))
    }


def test_a_replica_gives_the_answers_of_the_store() -> None:
    store = build_store()
    replica = StoreReplica(export_settings(store))
    replica.update_rows(export_rows(store, NETWORKS, is_synced=True), ())
    expected = list_answers(store)
    assert list_answers(replica.store) == expected
    assert sum(result.rtype == rtypes.A for result in expected.values()) > 30


def test_a_full_sync_removes_the_rows_of_the_previous_router() -> None:
    store, empty = build_store(), small_catalogue((), cluster_name="west")
    replica = StoreReplica(export_settings(store))
    replica.update_rows(export_rows(store, NETWORKS, is_synced=True), ())
    replica.replace_rows(export_rows(empty, NetworkMap(), is_synced=True))
    assert list_answers(replica.store) == list_answers(empty)


def ask(replica: StoreReplica, name: str, qtype: str = "A") -> str:
    query = make_query(name, qtype)
    reply = intercept(replica.store, query.to_wire(), "")
    return "passed on" if reply is None else " ".join(records(read(reply, query))) or dns.rcode.to_text(reply[3] & 15)


def test_an_unsynced_router_adds_its_names_to_those_of_the_previous_router() -> None:
    store = build_store()
    replica = StoreReplica(export_settings(store))
    replica.update_rows(export_rows(store, NETWORKS, is_synced=True), ())
    restarted = small_catalogue([(ME, "new.weave.local.", "10.32.0.7")])
    replica.update_rows(export_rows(restarted, NetworkMap(), is_synced=False), ())
    assert [ask(replica, name) for name in ("new", "restarting", "x")] == ["A 10.32.0.7", "A 10.33.0.9", "passed on"]


@pytest.mark.parametrize(
    ("name", "qtype", "expected"),
    [
        ("v4", "A", "A 10.32.0.4"),
        ("db", "A", "SERVFAIL"),
        ("db.weave.local", "A", "SERVFAIL"),
        ("org", "NS", "passed on"),
        ("example.org", "A", "passed on"),
    ],
)
def test_without_the_peers_state_an_unknown_name_gets_no_nxdomain(name: str, qtype: str, expected: str) -> None:
    store = small_catalogue()
    replica = StoreReplica(export_settings(store))
    replica.update_rows(export_rows(store, NetworkMap(), is_synced=False), ())
    assert ask(replica, name, qtype) == expected
