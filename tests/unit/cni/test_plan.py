"""From a CNI request to address requests, routes, names and labels."""

from ipaddress import ip_address, ip_interface, ip_network
from typing import Any

import pytest

from tests.unit.cni.calls import call
from weave.api.address_request import DynamicIpRequest, StaticIpRequest
from weave.cni import plan
from weave.cni.errors import CniError
from weave.cni.plan import RouterCniSettings
from weave.cni.result import CniResult, ResultRoute

RANGE, RANGE6 = ip_network("10.32.0.0/12"), ip_network("fd00:1::/64")
HOST = RouterCniSettings("weave", (RANGE,), (RANGE,), "weave.local.")
DUAL = RouterCniSettings("weave", (RANGE, RANGE6), (RANGE, RANGE6), "weave.local.")
NONE = RouterCniSettings("weave", (), (), "")
GATEWAYS = {4: ip_address("10.32.0.1"), 6: ip_address("fd00:1::1")}
DEFAULT = ip_network("0.0.0.0/0")


@pytest.mark.parametrize(
    ("conf", "args", "host", "requests"),
    [
        ({}, "", HOST, [DynamicIpRequest(RANGE)]),
        ({}, "", DUAL, [DynamicIpRequest(RANGE), DynamicIpRequest(RANGE6)]),
        ({"ipam": {"subnet": "10.33.0.0/16"}}, "", DUAL, [DynamicIpRequest(ip_network("10.33.0.0/16"))]),
        (
            {"runtimeConfig": {"ips": ["10.33.0.5/16"]}},
            "IP=10.40.0.1",
            HOST,
            [StaticIpRequest(ip_interface("10.33.0.5/16"))],
        ),
        ({"args": {"cni": {"ips": ["10.33.0.5"]}}}, "", HOST, [StaticIpRequest(ip_interface("10.33.0.5/12"))]),
        ({"ipam": {"ips": ["10.33.0.5"]}}, "", HOST, [StaticIpRequest(ip_interface("10.33.0.5/12"))]),
        (
            {"ipam": {"ips": ["10.33.0.5"]}, "runtimeConfig": {"ips": ["10.33.0.6/16"]}},
            "",
            HOST,
            [StaticIpRequest(ip_interface("10.33.0.6/16"))],
        ),
        ({"ipam": {"subnet": "10.33.0.0/16"}}, "IP=10.33.0.5", HOST, [StaticIpRequest(ip_interface("10.33.0.5/16"))]),
        (
            {},
            "IP=10.33.0.5, fd00:1::5",
            DUAL,
            [StaticIpRequest(ip_interface("10.33.0.5/12")), StaticIpRequest(ip_interface("fd00:1::5/64"))],
        ),
        ({"runtimeConfig": {"ips": ["192.0.2.1/24"]}}, "", NONE, [StaticIpRequest(ip_interface("192.0.2.1/24"))]),
    ],
)
def test_addresses_wished_for(conf: dict[str, Any], args: str, host: RouterCniSettings, requests: list[Any]) -> None:
    assert list(plan.build_address_requests(call(conf, CNI_ARGS=args), host)) == requests


@pytest.mark.parametrize(("conf", "host"), [({}, NONE), ({"runtimeConfig": {"ips": ["192.0.2.1"]}}, HOST)])
def test_addresses_that_cannot_be(conf: dict[str, Any], host: RouterCniSettings) -> None:
    with pytest.raises(CniError):
        plan.build_address_requests(call(conf), host)


@pytest.mark.parametrize(
    ("conf", "gateways", "routes"),
    [
        ({}, {4: GATEWAYS[4]}, [ResultRoute(DEFAULT, GATEWAYS[4])]),
        ({}, GATEWAYS, [ResultRoute(DEFAULT, GATEWAYS[4]), ResultRoute(ip_network("::/0"), GATEWAYS[6])]),
        ({"isDefaultGateway": False}, GATEWAYS, []),
        ({"ipam": {"routes": []}}, GATEWAYS, []),
        (
            {"ipam": {"routes": [{"dst": "192.0.2.0/24"}, {"dst": "198.18.0.0/15", "gw": "10.32.9.9"}]}},
            GATEWAYS,
            [
                ResultRoute(ip_network("192.0.2.0/24"), GATEWAYS[4]),
                ResultRoute(ip_network("198.18.0.0/15"), ip_address("10.32.9.9")),
            ],
        ),
    ],
)
def test_routes(conf: dict[str, Any], gateways: dict[int, Any], routes: list[ResultRoute]) -> None:
    assert list(plan.container_routes(call(conf).conf, gateways, None)) == routes


def test_a_route_to_the_container_s_own_subnet_is_the_kernel_s() -> None:
    far, near, slow = (
        ResultRoute(ip_network("192.0.2.0/24"), GATEWAYS[4]),
        ResultRoute(RANGE, GATEWAYS[4]),
        ResultRoute(RANGE, GATEWAYS[4], {"priority": 9}),
    )
    assert plan.off_link_routes([far, near, slow], [DynamicIpRequest(RANGE)]) == (far, slow)


def test_a_default_route_of_a_previous_plugin_stays_the_only_one() -> None:
    before = CniResult(routes=(ResultRoute(DEFAULT, ip_address("192.0.2.1")),))
    assert [str(route.destination) for route in plan.container_routes(call().conf, GATEWAYS, before)] == ["::/0"]


@pytest.mark.parametrize(
    ("conf", "subnets"),
    [
        ({}, [RANGE]),
        ({"ipam": {"gateway": "10.32.0.9"}}, []),
        ({"isDefaultGateway": False}, []),
        ({"ipam": {"routes": [{"dst": "192.0.2.0/24", "gw": "10.32.0.9"}]}}, []),
        ({"ipam": {"routes": [{"dst": "192.0.2.0/24"}]}}, [RANGE]),
        ({"ipam": {"subnet": "10.33.0.0/16"}}, [ip_network("10.33.0.0/16")]),
    ],
)
def test_where_the_host_must_be_the_gateway(conf: dict[str, Any], subnets: list[Any]) -> None:
    made = call(conf)
    assert list(plan.subnets_needing_host_gateway(made.conf, plan.build_address_requests(made, HOST), HOST)) == subnets


def test_an_address_outside_of_our_range_makes_the_host_no_gateway() -> None:
    made = call({"runtimeConfig": {"ips": ["192.0.2.1/24"]}})
    assert plan.subnets_needing_host_gateway(made.conf, plan.build_address_requests(made, HOST), HOST) == ()


def test_names_are_qualified_once() -> None:
    aliases = ["web", "web.weave.local", "web.weave.local.", "other.example.", "a.b"]
    made = call(
        {"runtimeConfig": {"aliases": aliases}, "podNames": True}, CNI_ARGS="K8S_POD_NAME=p;K8S_POD_NAMESPACE=n"
    )
    assert plan.requested_dns_aliases(made, HOST) == (
        "web.weave.local.",
        "web.weave.local.",
        "web.weave.local.",
        "other.example.",
        "a.b.weave.local.",
    )
    assert plan.pod_dns_name(made, HOST) == "p.n.weave.local."
    with pytest.raises(CniError, match="no-dns"):
        plan.requested_dns_aliases(made, NONE)
    assert plan.pod_dns_name(made, NONE) is None


def test_labels_are_those_of_the_configuration_and_of_the_pod() -> None:
    made = call(
        {"args": {"cni": {"labels": [{"key": "app", "value": "web"}]}}},
        CNI_ARGS="K8S_POD_NAME=p;K8S_POD_NAMESPACE=n;K8S_POD_UID=",
    )
    assert plan.container_labels(made) == {
        "app": "web",
        "io.kubernetes.pod.name": "p",
        "io.kubernetes.pod.namespace": "n",
    }


def test_a_container_of_podman_is_no_pod_but_has_a_name() -> None:
    made = call({"podNames": True}, CNI_ARGS="K8S_POD_NAME=web;K8S_POD_NAMESPACE=")
    assert plan.container_labels(made) == {}
    assert plan.pod_dns_name(made, HOST) == "web.weave.local."


def test_a_configuration_for_another_bridge_is_refused() -> None:
    plan.check_bridge_name(call({"bridge": "weave"}).conf, HOST)
    with pytest.raises(CniError, match="cni0"):
        plan.check_bridge_name(call({"bridge": "cni0"}).conf, HOST)


def test_a_container_of_nerdctl_is_known_by_its_host_name() -> None:
    made = call({"podNames": True}, CNI_ARGS="IgnoreUnknown=1;NERDCTL_CNI_DHCP_HOSTNAME=web")
    assert plan.pod_dns_name(made, HOST) == "web.weave.local."
