"""Which packets reach a socket that waits for some."""

from ipaddress import ip_address

import pytest

from weave.features.diagnosis.facts import ListeningSocket
from weave.features.diagnosis.gather.kernel import parse_v6_only_ports
from weave.features.diagnosis.gather.probes import split_port_range

LISTED = """udp UNCONN 0 0 *:9 *:* ino:1 sk:1 cgroup:/ v6only:0 <->
tcp LISTEN 0 5 [::]:80 [::]:* ino:2 sk:2 cgroup:/ v6only:1 <->
"""


def test_sockets_that_serve_ipv6_alone_are_read() -> None:
    assert parse_v6_only_ports(LISTED) == {("tcp", 80)}


@pytest.mark.parametrize(
    ("at", "is_v6_only", "address", "serves"),
    [
        ("0.0.0.0", False, "10.32.0.1", True),
        ("127.0.0.1", False, "10.32.0.1", False),
        ("::", False, "10.32.0.1", True),
        ("::", True, "10.32.0.1", False),
        ("::", True, "fd00::1", True),
        ("0.0.0.0", False, "fd00::1", False),
    ],
)
def test_a_socket_serves_its_address(at: str, is_v6_only: bool, address: str, serves: bool) -> None:
    socket = ListeningSocket("tcp", ip_address(at), 80, is_v6_only=is_v6_only)
    assert socket.serves_address(ip_address(address)) == serves


@pytest.mark.parametrize(
    ("protocol", "at", "is_elsewhere"),
    [("tcp", "127.0.0.1", True), ("tcp", "0.0.0.0", False), ("tcp", "127.0.0.11", False), ("udp", "127.0.0.1", False)],
)
def test_only_tcp_servers_of_applications_count_as_bound_elsewhere(protocol: str, at: str, is_elsewhere: bool) -> None:
    assert (
        ListeningSocket(protocol, ip_address(at), 5432).is_tcp_bound_to_other_ip(ip_address("10.32.0.1"))
        == is_elsewhere
    )


def test_the_probes_share_the_ephemeral_ports_unless_there_are_few() -> None:
    assert split_port_range(range(30000, 60000), 3) == [range(30000, 40000), range(40000, 50000), range(50000, 60000)]
    assert split_port_range(range(30000, 30010), 2) == [range(30000, 30010)] * 2
