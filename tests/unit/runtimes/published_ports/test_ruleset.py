"""Conntrack entries follow the published ports."""

from ipaddress import ip_address
from socket import IPPROTO_TCP, IPPROTO_UDP

import pytest

from weave.cni.netavark import PortMapping
from weave.model.addresses import IPAddress
from weave.netlink.netfilter.conntrack import NatEntry
from weave.runtimes.published_ports.ruleset import build_conntrack_filter, find_external_ipv6_port

CLIENT, HOST, OTHER_HOST, OLD, NEW = map(ip_address, ("192.0.2.9", "192.0.2.1", "192.0.2.2", "10.32.0.1", "10.32.0.2"))
PORTS = PortMapping("udp", None, 5000, 6000, 2)


def flow(server: IPAddress, server_port: int, address: IPAddress = HOST) -> NatEntry:
    return NatEntry(IPPROTO_UDP, CLIENT, 40000, address, 5001, server, server_port, CLIENT, 40000, has_seen_reply=True)


def test_flows_move_to_the_container_that_publishes_the_port() -> None:
    is_stale = build_conntrack_filter([(OLD, PORTS), (NEW, PORTS)], [], {HOST})
    assert is_stale(flow(HOST, 5001))
    assert is_stale(flow(OLD, 6001))
    assert not is_stale(flow(NEW, 6001))
    assert not is_stale(flow(OTHER_HOST, 5001, OTHER_HOST))


def test_a_port_that_is_bound_to_the_address_takes_precedence() -> None:
    is_stale = build_conntrack_filter([(OLD, PortMapping("udp", HOST, 5001, 6001)), (NEW, PORTS)], [], {HOST})
    assert [is_stale(flow(server, 6001)) for server in (OLD, NEW)] == [False, True]


def test_flows_of_an_unpublished_port_end_but_the_nat_of_other_programs_stays() -> None:
    is_stale = build_conntrack_filter([], [(OLD, PORTS)], {HOST})
    assert [is_stale(flow(server, 6001)) for server in (OLD, NEW)] == [True, False]


def test_an_answered_tcp_connection_stays() -> None:
    is_stale = build_conntrack_filter([(NEW, PortMapping("tcp", None, 5001, 6001))], [], {HOST})
    connection = flow(OLD, 6001)._replace(protocol=IPPROTO_TCP)
    assert not is_stale(connection)
    assert is_stale(connection._replace(has_seen_reply=False))


@pytest.mark.parametrize(
    ("container_ip", "bound_ip", "host_ip", "port"),
    [
        ("fd00:32::2", None, "2001:db8::1", 8080),
        ("fd00:32::2", "::", "2001:db8::1", 8080),
        ("fd00:32::2", "2001:db8::1", "2001:db8::1", 8080),
        ("fd00:32::2", "0.0.0.0", "2001:db8::1", None),
        ("fd00:32::2", "::1", "::1", None),
        ("fd00:32::2", None, "fe80::1", None),
        ("10.32.0.2", None, "2001:db8::1", None),
    ],
)
def test_only_a_port_at_a_routable_ipv6_address_needs_ipv6_forwarding(
    container_ip: str, bound_ip: str | None, host_ip: str, port: int | None
) -> None:
    mapping = PortMapping("tcp", ip_address(bound_ip) if bound_ip else None, 8080, 80)
    assert find_external_ipv6_port([(ip_address(container_ip), mapping)], [ip_address(host_ip)]) == port
