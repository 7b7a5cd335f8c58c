"""Which of a container's IPs gets the connections to its other IPs."""

from dataclasses import replace
from ipaddress import ip_address, ip_interface

import pytest

from tests.unit.codes.assertions import assert_replayed
from tests.unit.runtimes.docker.connectivity_inputs import container, port
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.severity import WARNING
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY, ForeignInterface
from weave.netlink.sock_diag import Listener
from weave.runtimes.docker.primary_ip.findings import find_unpublished_ips, other_network_findings
from weave.runtimes.docker.primary_ip.state import plan_nat

GATEWAY = ForeignInterface("web", "eth0", "", (ip_address("172.18.0.2"),), 7, DOCKER_GATEWAY, ())


def attachment(interface: str, network: str, *addresses: str) -> ContainerAttachment:
    return ContainerAttachment("web", interface, "", tuple(map(ip_interface, addresses)), 1376, network_name=network)


@pytest.mark.parametrize(
    ("interface", "internal", "primary"),
    [("ethweb0", [], "back"), ("ethweb0", ["back"], "front"), ("ethwe-1a2b-0", [], "front")],
    ids=["by name", "internal", "connected later"],
)
def test_the_primary_network_is_chosen_as_by_docker(interface: str, internal: list[str], primary: str) -> None:
    attachments = [attachment("ethwe0", "front"), attachment(interface, "back")]
    assert plan_nat(attachments, [GATEWAY], (), internal).primary_attachment.network_name == primary


def test_a_previous_ip_stays_in_its_network() -> None:
    attachments = [
        attachment("ethwe0", "a", "10.42.7.2/24", "10.42.7.3/24"),
        attachment("ethweb0", "b", "10.42.8.2/24", "fd00::2/64", "fd00::3/64"),
    ]
    targets = plan_nat(attachments, [GATEWAY], [ip_address("10.42.7.3"), ip_address("fd00::2")], ()).dnat_targets
    assert {str(ip): str(primary) for ip, primary in targets.items()} == {
        "172.18.0.2": "10.42.7.2",
        "10.42.7.3": "10.42.7.2",
        "fd00::2": "fd00::3",
    }


def test_a_published_port_does_not_reach_the_ip_in_an_internal_network() -> None:
    attachments = [attachment("ethwe0", "back", "10.42.7.2/24"), attachment("ethweb0", "front", "10.42.8.2/24")]
    assert plan_nat(attachments, [GATEWAY], (), ["back"]).all_primary_ips == [ip_address("10.42.8.2")]


@pytest.mark.parametrize(
    ("bridge", "internal", "has_dnat"),
    [("br-0123456789ab", [], True), ("docker0", ["a"], False), ("br-lan", [], False)],
)
def test_a_bridge_network_of_docker_replaces_the_gateway_bridge(
    bridge: str, internal: list[str], has_dnat: bool
) -> None:
    nat = plan_nat([attachment("ethwe0", "a", "10.42.7.2/24")], [replace(GATEWAY, bridge=bridge)], (), internal)
    assert bool(nat.dnat_targets) == has_dnat


def find_for_servers(*ips: str) -> list[Finding]:
    attachments = [attachment("ethwe0", "shop", "10.42.7.2/24"), attachment("ethweb0", "tools", "10.42.8.2/24")]
    web, nat = container(port(8080)), plan_nat(attachments, [GATEWAY], (), ())
    listeners = [Listener(6, ip_address(ip), 80, 1) for ip in ips]
    return [*other_network_findings(web, nat, find_unpublished_ips(web, nat, attachments), listeners)]


def test_a_published_server_in_a_second_network_gets_a_finding() -> None:
    assert_replayed("published-port-other-network", WARNING, find_for_servers("10.42.8.2"))


@pytest.mark.parametrize("ips", [[], ["0.0.0.0"], ["::"], ["10.42.8.2", "10.42.7.2"]])
def test_a_server_that_the_bridge_driver_would_publish_gets_no_finding(ips: list[str]) -> None:
    assert find_for_servers(*ips) == []
