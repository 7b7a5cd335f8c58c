import json

import pytest

from tests.unit.dns.cluster.zone_examples import answer
from weave.dns import rtypes
from weave.dns.cluster.services import parse_service, parse_service_changes
from weave.dns.cluster.zone import ClusterZone
from weave.dns.labels import labels_of
from weave.kube import limits
from weave.kube.delta import build_router_sync_messages
from weave.kube.names.controller import ClusterDnsSync
from weave.kube.names.services import service_dns_json
from weave.kube.reflector import InitialListDone, ObjectDeleted, ObjectUpserted

PORTS = [{"name": "http", "protocol": "TCP", "port": 80}, {"port": 81}]


def service(name="web", **spec):
    return {"metadata": {"name": name, "namespace": "shop"}, "spec": {"clusterIP": "10.96.0.9", "ports": PORTS, **spec}}


def part(name="web-1", address="10.32.0.5", service="web", **endpoint):
    return {
        "metadata": {"name": name, "namespace": "shop", "labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4",
        "ports": [{"name": "http", "protocol": "TCP", "port": 8080}],
        "endpoints": [{"addresses": [address], "conditions": {"ready": True}, **endpoint}],
    }


async def cluster(*slices, **spec):
    made = ClusterDnsSync(router=None)
    await made.services.apply([ObjectUpserted("shop/web", service(**spec)), InitialListDone()])
    await made.slices.apply(
        [*(ObjectUpserted(f"shop/{each['metadata']['name']}", each) for each in slices), InitialListDone()]
    )
    return made


async def test_a_service_with_a_cluster_address_has_no_endpoints():
    assert (await cluster(part())).desired_dns_json() == {
        "shop/web": {
            "namespace": "shop",
            "name": "web",
            "addresses": ["10.96.0.9"],
            "ports": [["http", "tcp", 80]],
            "endpoints": [],
        }
    }


async def test_endpoints_with_a_hostname_are_sent_for_every_service():
    document = (await cluster(part(hostname="web-0"))).desired_dns_json()["shop/web"]
    assert document["endpoints"] == [{"hostname": "web-0", "addresses": ["10.32.0.5"], "ports": []}]


async def test_endpoints_of_a_headless_service_come_from_all_its_slices():
    made = await cluster(
        part(), part("web-2", "10.32.0.6"), part("web-3", "10.32.0.7", conditions={"ready": False}), clusterIP="None"
    )
    zone = ClusterZone("cluster.local", [])
    zone.set_service_records("shop/web", parse_service(made.desired_dns_json()["shop/web"]))
    assert answer(zone, "web.shop.svc") == ["A 10.32.0.5", "A 10.32.0.6"]
    assert answer(zone, "10-32-0-5.web.shop.svc") == ["A 10.32.0.5"]


async def test_only_changed_services_are_sent():
    made = await cluster(part(), clusterIP="None")
    sent = made.desired_dns_json()
    assert list(build_router_sync_messages(made.desired_dns_json(), sent)) == []
    await made.slices.apply([ObjectDeleted("shop/web-1")])
    [message] = build_router_sync_messages(made.desired_dns_json(), sent)
    assert message["changed"][0]["endpoints"] == []
    await made.services.apply([ObjectDeleted("shop/web")])
    assert list(build_router_sync_messages(made.desired_dns_json(), sent)) == [{"gone": ["shop/web"]}]


def test_other_types_of_services():
    assert service_dns_json(service(type="ExternalName", externalName="a.example"), ()) == {
        "namespace": "shop",
        "name": "web",
        "external_name": "a.example",
    }
    assert service_dns_json(service(clusterIPs=["10.96.0.9", "fd00::9"]), ())["addresses"] == ["10.96.0.9", "fd00::9"]


async def headless(count, ports, **endpoint):
    """Return a cluster with one service of many endpoints, in slices of a hundred as Kubernetes makes them."""
    slices = []
    for start in range(0, count, 100):
        value = part(f"web-{start:05}")
        value["ports"] = [
            {"name": f"port-{number}", "protocol": "TCP", "port": 8000 + number} for number in range(ports)
        ]
        value["endpoints"] = [
            {"addresses": [f"10.32.{number >> 8}.{number & 255}"], **endpoint}
            for number in range(start, min(start + 100, count))
        ]
        slices.append(value)
    return await cluster(*slices, clusterIP="None")


def sync(zone, desired, sent=None):
    """Send changes by messages, and have the zone read them as the router does."""
    for message in build_router_sync_messages(desired, sent or {}):
        octets = json.dumps(message).encode()
        assert len(octets) < 64 * 1024, "the router takes no more"
        read = parse_service_changes(octets)
        assert not read.errors_by_service
        for key, (found, _) in read.changed.items():
            zone.set_service_records(key, found)
        for key in read.deleted:
            zone.set_service_records(key, None)
    return desired


def records(zone, name, rtype):
    return len(zone.lookup(labels_of(f"{name}.shop.svc.cluster.local"), rtype).rdatas)


@pytest.mark.slow
@pytest.mark.parametrize(("count", "ports"), [(500, 3), (1500, 1), (3, 1000), (1, 1), (0, 3)])
async def test_a_service_of_any_size_has_all_its_names(count, ports):
    made, zone = await headless(count, ports), ClusterZone("cluster.local", [])
    sync(zone, made.desired_dns_json())
    assert (zone.service_count, records(zone, "web", rtypes.A)) == (1, count)
    for port in {0, ports - 1}:
        assert records(zone, f"_port-{port}._tcp.web", rtypes.SRV) == count


async def test_a_service_that_shrinks_or_goes_leaves_nothing_of_its_parts():
    made, zone = await headless(300, 3), ClusterZone("cluster.local", [])
    sent = sync(zone, made.desired_dns_json())
    await made.slices.apply([ObjectDeleted(f"shop/web-{start:05}") for start in range(100, 300, 100)])
    sent = sync(zone, made.desired_dns_json(), sent)
    assert records(zone, "web", rtypes.A) == 100
    await made.services.apply([ObjectDeleted("shop/web")])
    sync(zone, made.desired_dns_json(), sent)
    assert zone._rrsets == ClusterZone("cluster.local", [])._rrsets


async def test_a_service_with_thousands_of_ports_has_all_its_names():
    ports = [{"name": f"rtp-{number}", "protocol": "UDP", "port": number} for number in range(1, 2001)]
    made, zone = await cluster(ports=ports), ClusterZone("cluster.local", [])
    sync(zone, made.desired_dns_json())
    assert answer(zone, "web.shop.svc") == ["A 10.96.0.9"]
    assert [records(zone, f"_rtp-{number}._udp.web", rtypes.SRV) for number in (1, 1000, 2000)] == [1, 1, 1]


async def test_what_is_no_address_is_left_out_and_the_rest_stays():
    document = (
        await cluster(part(address="010.0.0.1"), part("web-2", "10.32.0.6"), clusterIP="None")
    ).desired_dns_json()["shop/web"]
    assert [each["addresses"] for each in document["endpoints"]] == [["10.32.0.6"]]


def test_full_sync_is_split_into_bounded_messages():
    documents = {f"shop/{number}": {"name": "x" * 1000} for number in range(200)}
    sent = list(build_router_sync_messages(documents, None))
    assert len(sent) > 200 * 1000 / limits.ROUTER_MESSAGE_BYTES
    assert [each.get("begins") for each in sent] == [True, *[False] * (len(sent) - 1)]
    assert [bool(each.get("ends")) for each in sent] == [*[False] * (len(sent) - 1), True]
    assert sum(len(each["changed"]) for each in sent) == 200


def test_deletions_are_sent_by_key():
    assert list(build_router_sync_messages({}, {"shop/web": {}})) == [{"gone": ["shop/web"]}]
    assert list(build_router_sync_messages({}, {})) == []
    assert list(build_router_sync_messages({}, None)) == [{"changed": [], "begins": True, "ends": True}]
