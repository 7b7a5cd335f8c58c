"""Which ports a host publishes, and how the replies of their backends are routed."""

from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network

import pytest

from weave.api.errors import Conflict
from weave.api.traffic.services import ServiceSpec, parse_port, parse_service_label
from weave.netlink.policy_routing import add_socket_rule, read_socket_rule
from weave.netlink.sock_diag import Listener
from weave.traffic.services.publish.ports import (
    check_ports_available,
    find_unavailable_ports,
    find_winning_listeners,
    reserved_ports,
)
from weave.traffic.services.replies.ruleset import PublishedAddress, choose_gateway, reply_rules, reply_source_table

RESERVED = reserved_ports(6783, 6784)
OWN = ip_address("172.31.0.10")


def published(label: str, host: str = "vps") -> ServiceSpec:
    return replace(parse_service_label(label), publish_hosts=(host,))


@pytest.mark.parametrize(
    ("ports", "reason"),
    [
        ("22", "port 22/tcp on vps: it is reserved for SSH"),
        ("1-1024", "port 22/tcp on vps: it is reserved for SSH"),
        ("6783", "reserved for weave"),
        ("6783/udp", "reserved for weave"),
        ("6785-7000/udp", "port 6785/udp on vps: it is reserved for weave"),
        ("24-30", "port 25/tcp on vps: it is published for the service mail"),
    ],
)
def test_a_reserved_or_published_port_is_refused(ports: str, reason: str) -> None:
    with pytest.raises(Conflict, match=reason):
        check_ports_available(published(f"new {ports}"), [published("mail 25")], RESERVED)


@pytest.mark.parametrize("spec", [published("git 2222:22 22/udp"), published("mail 25"), published("new 25", "other")])
def test_other_ports_and_other_hosts_are_accepted(spec: ServiceSpec) -> None:
    check_ports_available(spec, [published("mail 25")], RESERVED)


def test_a_host_skips_its_reserved_ports_and_those_of_a_service_with_a_lower_name() -> None:
    assert find_unavailable_ports([published("b 24-30 80 6783"), published("a 25")], RESERVED) == {
        "a": {},
        "b": {parse_port("24-30"): "the service a", parse_port("6783"): "weave"},
    }


@pytest.mark.parametrize(
    ("listener", "wins"),
    [
        (Listener(6, ip_address("0.0.0.0"), 25, 1), True),
        (Listener(6, OWN, 25, 1), True),
        (Listener(6, ip_address("::"), 25, 1), True),
        (Listener(17, OWN, 5005, 1), True),
        (Listener(6, ip_address("::"), 25, 1, is_ipv6_only=True), False),
        (Listener(6, ip_address("127.0.0.1"), 25, 1), False),
        (Listener(17, OWN, 25, 1), False),
    ],
)
def test_a_listener_conflicts_only_if_it_receives_the_packets(listener: Listener, wins: bool) -> None:
    assert any(find_winning_listeners(published("mail 25 5000-5010/udp").ports, [OWN], [listener])) is wins


def test_the_gateway_is_in_the_subnet_of_the_backend_if_possible() -> None:
    common, isolated = ip_interface("10.32.0.1/12"), ip_interface("10.42.7.9/24")
    assert choose_gateway(ip_interface("10.42.7.2/24"), [common, isolated]) == isolated.ip
    assert choose_gateway(ip_interface("10.42.8.2/24"), [common, isolated]) == common.ip
    assert choose_gateway(ip_interface("fd00::2/64"), [common]) is None


def test_the_reply_rules_are_read_back_as_they_were_written() -> None:
    ports = frozenset({("tcp", 25, 25), ("udp", 65000, 65535)})
    backend = PublishedAddress(ip_interface("10.42.7.2/24"), "", ip_address("10.42.7.1"), ports)
    rules = [*reply_rules([backend], [ip_network("10.32.0.0/12")])]
    assert [read_socket_rule(4, add_socket_rule(rule).body) for rule in rules] == rules
    assert [rule.source_ports for rule in rules] == [None, None, None, (25, 25), None, (65000, 65534)]
    assert reply_source_table([replace(backend, ports=frozenset({("tcp", 25, 25)}))]) is None
