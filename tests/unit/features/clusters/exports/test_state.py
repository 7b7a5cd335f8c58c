"""The merge of exports, the choice of backends, and the wire format."""

from dataclasses import replace
from ipaddress import ip_address

import pytest

from weave.features.clusters.exports import state
from weave.features.clusters.exports.gossip import EXPORTS, Export, ExportedBackend, ExportedPort, parse_export
from weave.features.clusters.exports.state import (
    ClusterSet,
    build_clusterset_dns_data,
    build_import_pools,
    merge_exports,
)
from weave.features.clusters.gossip import decode_cluster
from weave.traffic.balancing.hosts import UsableBackendHosts
from weave.wire import WireError, unpack

WEST, EAST = decode_cluster("west 10.32.0.0/13"), decode_cluster("east 10.40.0.0/13")
ADDRESSES = {"w1": "10.32.0.1", "w2": "10.32.0.2", "e1": "10.40.0.1", "e2": "10.40.0.2"}
CLUSTERS = {"w1": WEST, "w2": WEST, "e1": EAST, "e2": EAST}
HOSTS = ClusterSet(CLUSTERS, UsableBackendHosts("w1", frozenset(ADDRESSES)))
CUT_OFF = ClusterSet(CLUSTERS, UsableBackendHosts("w1", frozenset({"w1", "w2"})), frozenset({EAST}))
E1 = frozenset({"e1"})
JUST_CUT_OFF = replace(CUT_OFF, backend_hosts=replace(CUT_OFF.backend_hosts, last_resort=E1, silent=E1))
HTTP, VIP = ExportedPort("http", "tcp", 80), ip_address("10.32.9.9")


def export(host, ports=(HTTP,), **fields):
    return Export(ports, backends=(ExportedBackend(ip_address(ADDRESSES[host]), "", (8080,) * len(ports)),), **fields)


def serving(entries, hosts=HOSTS):
    """Return the hosts whose backends get new connections, by port."""
    names = {ip_address(address): host for host, address in ADDRESSES.items()}
    return {
        frontend.port: " ".join(names[target.address] for target in pool.active_backends)
        for frontend, pool in build_import_pools(merge_exports("shop/web", entries, hosts), [VIP], hosts).items()
    }


def test_a_backend_serves_only_the_ports_that_its_cluster_exports():
    newer = (
        ExportedPort("http", "tcp", 81),
        ExportedPort("web", "tcp", 80),
        ExportedPort("tls", "tcp", 443),
        ExportedPort("s", "sctp", 9),
    )
    entries = {"w1": export("w1", created_at=1), "e1": export("e1", newer, created_at=2)}
    assert merge_exports("shop/web", entries, HOSTS).merged_export.ports == (HTTP, *newer[2:])
    assert serving(entries) == {80: "w1 e1", 443: "e1"}


def test_the_cluster_name_decides_between_exports_of_the_same_age():
    assert merge_exports(
        "shop/web", {"w1": export("w1"), "e1": export("e1", is_headless=True)}, HOSTS
    ).merged_export.is_headless


@pytest.mark.parametrize(
    ("properties", "hosts", "expected"),
    [
        ({}, "w1 w2 e1", "w1 w2 e1"),
        ({"TrafficDistribution": "PreferClose"}, "w1 w2 e1", "w1 w2"),
        ({"TrafficDistribution": "PreferClose"}, "e1", "e1"),
        ({"TrafficDistribution": "PreferSameNode"}, "w1 w2 e1", "w1"),
        ({"TrafficDistribution": "PreferSameNode"}, "w2 e1", "w2"),
        ({"InternalTrafficPolicy": "Local"}, "w1 w2", "w1"),
        ({"InternalTrafficPolicy": "Local"}, "w2 e1", ""),
    ],
)
def test_traffic_settings_select_the_backends(properties, hosts, expected):
    assert serving({host: export(host, service_spec_fields=properties) for host in hosts.split()}) == {80: expected}


def test_backends_of_a_host_that_has_just_become_unreachable_are_used_only_without_other_backends():
    hosts = JUST_CUT_OFF
    assert serving({"w2": export("w2"), "e1": export("e1")}, hosts) == {80: "w2"}
    assert serving({"e1": export("e1")}, hosts) == {80: "e1"}
    assert serving({"e1": export("e1")}, CUT_OFF) == {80: ""}


def test_a_headless_name_omits_the_pods_of_an_unreachable_cluster_whose_export_still_decides_the_type():
    hosts = JUST_CUT_OFF
    service = merge_exports("shop/web", {"w1": export("w1", created_at=2), "e1": export("e1", is_headless=True)}, hosts)
    assert [each.hostname for each in build_clusterset_dns_data("shop/web", service, [], hosts).endpoints] == [
        "10-32-0-1.west"
    ]


def test_the_export_of_a_dead_host_does_not_outlive_an_unexport():
    assert (
        merge_exports(
            "shop/web", {"e2": export("e2")}, ClusterSet(CLUSTERS, UsableBackendHosts("w1", frozenset({"w1", "e1"})))
        )
        is None
    )


def test_a_cluster_cannot_export_addresses_or_weave_services_of_another_cluster():
    assert serving({"e1": export("w1")}) == {80: ""}
    assert merge_exports("db.south", {"e1": export("e1")}, HOSTS) is None
    assert merge_exports("shop/web", {"unjoined": export("e1")}, HOSTS) is None


def test_the_ports_and_backends_of_an_import_are_bounded(monkeypatch):
    monkeypatch.setattr(state, "MAX_IMPORTED_BACKENDS", 1)
    service = merge_exports(
        "shop/web",
        {
            host: export(host, tuple(ExportedPort("", "tcp", first + n) for n in range(32)))
            for host, first in (("w1", 100), ("e1", 200))
        },
        HOSTS,
    )
    assert (len(service.merged_export.ports), len(service.backends)) == (32, 1)


VALID = export("e1", service_spec_fields={"SessionAffinity": "None"}, labels={"a": "b"})


def test_an_export_survives_the_wire():
    assert EXPORTS.decode("shop/web", EXPORTS.encode(VALID)) == VALID


@pytest.mark.parametrize(
    "change",
    [
        {"created": -1},
        {"families": [5]},
        {"families": []},
        {"ports": [["http", "icmp", 80, 0, ""]]},
        {"ports": [["a.b", "tcp", 80, 0, ""]]},
        {"ports": [["", "tcp", 80, 79, ""]]},
        {"labels": {"a": "b" * 2000}},
        {"annotations": dict.fromkeys(map(str, range(33)), "")},
        {"backends": [["224.0.0.1", "", [80]]]},
        {"backends": [["10.40.0.1", "a.b", [80]]]},
        {"backends": [["10.40.0.1", "", []]]},
        {"backends": [["10.40.0.1", "", [80]]] * 513},
    ],
    ids=lambda change: next(iter(change)),
)
def test_an_invalid_export_is_refused(change):
    with pytest.raises(WireError):
        parse_export({**unpack(EXPORTS.encode(VALID)), **change})


@pytest.mark.parametrize("key", [b"web", b"a/b/c", b"Shop/web", b"shop/", b"a.b.c"])
def test_an_invalid_key_is_refused(key):
    with pytest.raises(WireError):
        EXPORTS.decode_key(key)
