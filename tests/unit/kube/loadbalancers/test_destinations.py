import json
from ipaddress import ip_network

from tests.unit.codes.assertions import assert_replayed
from tests.unit.kube.loadbalancers.endpoint_slices import a_slice, endpoint
from tests.unit.kube.loadbalancers.services import service
from weave.api.diagnosis.severity import WARNING
from weave.cni.reading import decode_cni_config
from weave.kube.informer import Informer
from weave.kube.limits import ROUTER_MESSAGE_BYTES
from weave.kube.loadbalancers.destinations import (
    MAX_BACKENDS,
    load_balancer_service_json,
    load_balancer_services_json,
    pending_services_json,
)
from weave.kube.loadbalancers.endpoints import read_slice
from weave.kube.loadbalancers.pool_config import PoolConfig
from weave.kube.reflector import ObjectDeleted, ObjectUpserted
from weave.model.address_ranges import parse_ranges
from weave.traffic.load_balancers.spec import parse_service, pending_service_findings, vip_requests

OFFER = PoolConfig(parse_ranges("192.168.1.50-192.168.1.52"), is_default_class=True)
PODS = (ip_network("10.32.0.0/12"),)


def document_for(*slices, **fields):
    value = service("web", present=["192.168.1.50"], **fields)
    return load_balancer_service_json("shop/web", value, [read_slice(each) for each in slices], OFFER, PODS)


def test_connections_go_to_ready_pods_on_all_nodes():
    document = document_for(
        a_slice(endpoint("10.32.0.5"), endpoint("10.32.0.6", ready=False), endpoint("10.40.0.1", "n2")),
        a_slice(endpoint("10.40.0.2", "n2"), port=9090),
    )
    assert document["addresses"] == ["192.168.1.50"]
    assert document["nodes"] == ["n1", "n2"]
    assert document["ports"] == [
        {
            "port": 80,
            "protocol": "tcp",
            "backends": [
                {"node": "n1", "port": 8080, "addresses": ["10.32.0.5"]},
                {"node": "n2", "port": 8080, "addresses": ["10.40.0.1"]},
                {"node": "n2", "port": 9090, "addresses": ["10.40.0.2"]},
            ],
        }
    ]


def test_pods_that_end_get_connections_only_while_no_other_is_ready():
    ending = endpoint("10.32.0.5", ready=False, serving=True, terminating=True)
    [port] = document_for(a_slice(ending, endpoint("10.32.0.6")))["ports"]
    assert port["backends"][0]["addresses"] == ["10.32.0.6"]
    [port] = document_for(a_slice(ending, endpoint("10.32.0.6", ready=False)))["ports"]
    assert port["backends"][0]["addresses"] == ["10.32.0.5"]


def test_ports_are_found_by_name():
    ports = [
        {"name": "http", "port": 80},
        {"name": "admin", "port": 81, "protocol": "TCP"},
        {"name": "x", "port": 9, "protocol": "SCTP"},
    ]
    document = document_for(a_slice(endpoint("10.32.0.5"), port_name="admin"), ports=[], sessionAffinity="ClientIP")
    assert (document["ports"], document["sticky"]) == ([], True)
    value = service("web", present=["192.168.1.50"])
    value["spec"]["ports"] = ports
    slices = [read_slice(a_slice(endpoint("10.32.0.5"), port_name="admin"))]
    http, admin = load_balancer_service_json("shop/web", value, slices, OFFER, PODS)["ports"]
    assert (http["backends"], [each["port"] for each in admin["backends"]]) == ([], [8080])


def test_source_ranges_and_host_network_pods_are_described():
    limited = document_for(a_slice(endpoint("10.32.0.5")), loadBalancerSourceRanges=[" 10.0.0.1/8", "invalid"])
    assert (len(limited["ports"]), limited["sources"]) == (1, ["10.0.0.0/8"])
    of_the_host = document_for(a_slice(endpoint("192.168.1.11")), externalTrafficPolicy="Local")
    assert (of_the_host["nodes"], of_the_host["local"]) == (["n1"], True)
    assert of_the_host["ports"][0]["backends"][0]["host"] is True


def test_the_source_ranges_annotation_applies_unless_the_field_is_set():
    annotations = {"service.beta.kubernetes.io/load-balancer-source-ranges": "192.0.2.0/24, 10.0.0.0/8"}
    assert document_for(annotations=annotations)["sources"] == ["192.0.2.0/24", "10.0.0.0/8"]
    assert document_for(annotations=annotations, loadBalancerSourceRanges=["10.1.0.0/16"])["sources"] == ["10.1.0.0/16"]


def test_services_without_an_ip_from_weave_have_no_document():
    for other in (
        service("web"),
        service("web", present=["203.0.113.9"]),
        service("web", present=["192.168.1.50"], loadBalancerClass="example.com/other"),
    ):
        assert load_balancer_service_json("shop/web", other, [], OFFER, PODS) is None


def test_document_of_a_large_service_is_bounded():
    [port] = document_for(a_slice(*(endpoint(f"10.32.{n // 250}.{n % 250 + 1}") for n in range(1100))))["ports"]
    assert sum(len(each["addresses"]) for each in port["backends"]) == MAX_BACKENDS
    spread = document_for(a_slice(*(endpoint(f"10.32.{n // 250}.{n % 250 + 1}", f"n{n}") for n in range(1000))))
    assert len(json.dumps(spread)) < ROUTER_MESSAGE_BYTES


async def test_slices_are_indexed_by_their_service():
    slices = Informer(read_slice, index=lambda each: each.service_key)
    await slices.apply([ObjectUpserted("shop/s", a_slice(endpoint("10.32.0.5")))])
    assert len(slices.lookup_by_index("shop/web")) == 1
    await slices.apply([ObjectUpserted("shop/s", a_slice(endpoint("10.32.0.5"), of="db"))])
    assert (len(slices.lookup_by_index("shop/web")), len(slices.lookup_by_index("shop/db"))) == (0, 1)
    await slices.apply([ObjectDeleted("shop/s")])
    assert slices.lookup_by_index("shop/db") == []


def test_node_is_where_the_oldest_kubernetes_names_it():
    [found] = read_slice(
        {"endpoints": [{"addresses": ["10.32.0.5"], "topology": {"kubernetes.io/hostname": "n7"}}]}
    ).endpoints
    assert (found.node, found.is_ready) == ("n7", True)


def test_oldest_service_gets_a_port_that_two_services_use_on_a_shared_ip():
    services = {
        "shop/a": service("a", present=["192.168.1.50"], ports=(80, 443), created="2"),
        "shop/b": service("b", present=["192.168.1.50"], created="1"),
        "shop/c": service("c", present=["192.168.1.51"], created="3"),
    }
    documents = load_balancer_services_json(services, lambda _: [], OFFER, PODS)
    assert {key: [port["port"] for port in each["ports"]] for key, each in documents.items()} == {
        "shop/a": [443],
        "shop/b": [80],
        "shop/c": [80],
    }


def test_a_pending_service_is_a_finding_and_requests_no_vip():
    services = {"shop/web": service("web", present=["192.168.1.50"]), "shop/new": service("new")}
    documents = pending_services_json(services, OFFER).values()
    parsed = [parse_service(decode_cni_config(json.dumps(document).encode())) for document in documents]
    [finding] = pending_service_findings(parsed)
    assert_replayed("load-balancer-pending", WARNING, [finding])
    assert (finding.code, "shop/new" in finding.cause, vip_requests(parsed, {})) == ("load-balancer-pending", True, {})
