import pytest

from tests.unit.kube.loadbalancers.services import addresses, of_our_class, requests_of, service


def test_services_without_a_class_are_managed_by_default():
    services = [
        service("a"),
        of_our_class("b"),
        service("c", loadBalancerClass="example.com/other"),
        service("d", type="ClusterIP"),
    ]
    assert list(requests_of(*services)) == ["shop/a", "shop/b"]
    assert list(requests_of(*services, takes_all=False)) == ["shop/b"]


@pytest.mark.parametrize(
    "asked",
    [
        {"loadBalancerIP": "192.168.1.50"},
        {"annotations": {"weave.network/addresses": "192.168.1.50"}, "loadBalancerIP": "192.168.1.51"},
        {"annotations": {"metallb.io/loadBalancerIPs": "192.168.1.50"}},
        {"annotations": {"kube-vip.io/loadbalancerIPs": "192.168.1.50"}},
        {"annotations": {"lbipam.cilium.io/ips": "192.168.1.50"}},
        {"annotations": {"io.cilium/lb-ipam-ips": "192.168.1.50"}},
        {"annotations": {"metallb.universe.tf/loadBalancerIPs": " 192.168.1.50 "}},
    ],
)
def test_address_is_requested_by_a_field_or_an_annotation(asked):
    assert requests_of(service("a", **asked))["shop/a"].requested_ips == addresses("192.168.1.50")


def test_one_address_of_each_family_can_be_requested():
    asked = {"weave.network/addresses": "fd00::50,192.168.1.50"}
    request = requests_of(service("a", annotations=asked, families=("IPv4", "IPv6")))["shop/a"]
    assert request.requested_ips == addresses("fd00::50", "192.168.1.50")


@pytest.mark.parametrize(
    ("value", "why"),
    [
        ("192.168.1", "weave.network/addresses: '192.168.1' is not an IP address"),
        ("192.168.1.50,192.168.1.51", "at most one IP per family"),
        ("fd00::50", "ipFamilies of the service has no IPv6"),
    ],
)
def test_request_that_cannot_be_understood_names_its_source(value, why):
    request = requests_of(service("a", annotations={"weave.network/addresses": value}))["shop/a"]
    assert why in request.error
    assert not request.requested_ips


@pytest.mark.parametrize(
    "broken",
    [
        {"spec": {"type": "LoadBalancer", "ports": [{"port": "http"}, 7], "ipFamilies": None}},
        {"spec": {"type": "LoadBalancer"}, "metadata": [], "status": {"loadBalancer": {"ingress": [{"ip": "x"}, 1]}}},
    ],
)
def test_object_with_fields_of_wrong_types_is_read_as_one_without_them(broken):
    from weave.kube.loadbalancers.requests import read_requests

    request = read_requests({"shop/a": broken}, is_default_class=True)["shop/a"]
    assert (request.ip_families, request.ports, request.current_ips) == ((4,), frozenset(), ())
