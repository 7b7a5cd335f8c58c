"""The flows that show a peer using the wrong IP of a container."""

from dataclasses import replace
from ipaddress import ip_address, ip_interface

import pytest

from tests.unit.codes.assertions import assert_replayed
from tests.unit.runtimes.docker.test_primary_ip import GATEWAY, attachment
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.severity import WARNING
from weave.netlink.netfilter.conntrack import TCP_CONNTRACK_ESTABLISHED, NatEntry
from weave.runtimes.docker.primary_ip.flow_findings import gateway_bridge_findings, two_identity_findings
from weave.runtimes.docker.primary_ip.state import plan_nat

PRIMARY, PREVIOUS, OTHER_NETWORK, PEER = "10.42.7.2", "10.42.7.3", "10.42.8.2", "10.42.7.9"
OWN_GATEWAY_IP, HOST = "172.18.0.2", "172.18.0.1"
TIME_WAIT = 7
INTERFACES = [
    attachment("ethwe0", "a", f"{PRIMARY}/24", f"{PREVIOUS}/24"),
    attachment("ethweb0", "b", f"{OTHER_NETWORK}/24"),
]
NAT = plan_nat(INTERFACES, [replace(GATEWAY, bridge_addresses=(ip_address(HOST),))], [ip_address(PREVIOUS)], ())


def flow(
    client: str, server: str, port: int = 9094, *, has_reply: bool = True, state: int = TCP_CONNTRACK_ESTABLISHED
) -> NatEntry:
    source, destination = ip_address(client), ip_address(server)
    return NatEntry(6, source, 40000, destination, port, destination, port, source, 40000, has_reply, tcp_state=state)


def find_gateway_flows(entries: list[NatEntry]) -> list[Finding]:
    addresses = [ip_interface(f"{OWN_GATEWAY_IP}/16"), *(address for row in INTERFACES for address in row.addresses)]
    return [*gateway_bridge_findings("web", NAT, addresses, entries)]


def test_a_client_of_the_primary_ip_and_a_previous_ip_is_reported() -> None:
    entries = [flow(PEER, PRIMARY), flow(PEER, PREVIOUS)]
    assert_replayed("container-has-two-identities", WARNING, two_identity_findings("web", NAT, entries))


@pytest.mark.parametrize(
    "second",
    [
        flow(PEER, PRIMARY),
        flow("10.42.7.8", PREVIOUS),
        flow(PEER, OTHER_NETWORK),
        flow(PEER, PREVIOUS, state=TIME_WAIT),
    ],
    ids=["same IP", "other client", "other network", "closed"],
)
def test_other_connections_are_one_identity(second: NatEntry) -> None:
    assert [*two_identity_findings("web", NAT, [flow(PEER, PRIMARY), second])] == []


@pytest.mark.parametrize(
    "entries",
    [
        [flow(OWN_GATEWAY_IP, "172.18.0.3", has_reply=False)],
        [flow(PRIMARY, PEER), flow(OWN_GATEWAY_IP, OWN_GATEWAY_IP)],
        [flow(PRIMARY, PEER), flow(OWN_GATEWAY_IP, "172.19.0.2", has_reply=False)],
    ],
    ids=["neighbour", "the peer has the same IP", "the peer's host has another subnet"],
)
def test_a_flow_to_a_peer_on_docker_gwbridge_is_reported(entries: list[NatEntry]) -> None:
    assert_replayed("peer-on-gateway-bridge", WARNING, find_gateway_flows(entries))


@pytest.mark.parametrize(
    "entry",
    [
        flow(OWN_GATEWAY_IP, HOST, has_reply=False),
        flow(OWN_GATEWAY_IP, "172.18.255.255", has_reply=False),
        flow(OWN_GATEWAY_IP, "172.18.0.3"),
        flow(OWN_GATEWAY_IP, OWN_GATEWAY_IP, 80),
        flow(OWN_GATEWAY_IP, "172.19.0.2", 80, has_reply=False),
        flow(OWN_GATEWAY_IP, "192.0.2.1", has_reply=False),
        flow("192.0.2.1", OWN_GATEWAY_IP),
    ],
    ids=["host", "broadcast", "answered", "itself", "LAN", "internet", "published port"],
)
def test_other_flows_on_docker_gwbridge_are_not_reported(entry: NatEntry) -> None:
    assert find_gateway_flows([flow(PRIMARY, PEER), entry]) == []
