"""Which open connections of an egress client are inbound."""

from ipaddress import ip_address, ip_network

import pytest

from weave.model.protocols import IPPROTO_TCP, IPPROTO_UDP
from weave.netlink.netfilter.conntrack import NatEntry
from weave.nft.hooks import INGRESS_ZONE, TRANSIT_ZONE
from weave.system.linux.proc_net import TCP_ESTABLISHED, TCP_LISTEN, TCP_TIME_WAIT
from weave.system.linux.tcp_sockets import TcpSocket
from weave.traffic.egress.inbound import filter_accepted_sockets, find_inbound_connections
from weave.traffic.egress.ruleset import EgressTableContents

CONTAINER, REMOTE, VIP, EGRESS_IP = map(ip_address, ("10.32.0.2", "192.0.2.90", "192.0.2.50", "192.0.2.60"))
STATE = EgressTableContents(
    egress_ip_by_client={CONTAINER: EGRESS_IP}, exempt_networks=frozenset({ip_network("10.32.0.0/12")})
)
SOCKET = TcpSocket(CONTAINER, 80, REMOTE, 40000, TCP_ESTABLISHED)
SENT = NatEntry(IPPROTO_TCP, CONTAINER, 80, REMOTE, 40000, REMOTE, 40000, CONTAINER, 80, True, tcp_state=3)
RECEIVED = NatEntry(IPPROTO_TCP, REMOTE, 40000, CONTAINER, 80, CONTAINER, 80, REMOTE, 40000, True, tcp_state=3)
DNATTED_UDP = RECEIVED._replace(protocol=IPPROTO_UDP, original_destination=VIP, tcp_state=0)


def test_only_open_sockets_on_a_listening_port_were_accepted() -> None:
    others = [SOCKET._replace(state=TCP_LISTEN), SOCKET._replace(state=TCP_TIME_WAIT), SOCKET._replace(local_port=81)]
    assert filter_accepted_sockets([SOCKET, *others]) == [SOCKET]


@pytest.mark.parametrize(
    ("entries", "is_inbound"),
    [
        ([], True),
        ([SENT._replace(zone=TRANSIT_ZONE), RECEIVED._replace(zone=INGRESS_ZONE)], True),
        ([SENT._replace(zone=TRANSIT_ZONE)], False),
        ([RECEIVED._replace(zone=TRANSIT_ZONE)], False),
        ([SENT._replace(snat_address=EGRESS_IP)], False),
    ],
)
def test_an_accepted_socket_is_inbound_unless_it_uses_the_egress_ip(entries: list[NatEntry], is_inbound: bool) -> None:
    expected = {SENT.original_tuple} if is_inbound else set()
    assert find_inbound_connections(STATE, {CONTAINER}, [SOCKET], entries) == expected


def test_connections_of_other_containers_need_no_element() -> None:
    internal = SOCKET._replace(remote_address=ip_address("10.32.0.3"))
    assert find_inbound_connections(STATE, {CONTAINER}, [internal], []) == set()


def test_a_udp_flow_is_inbound_only_if_this_host_dnats_it() -> None:
    entries = [DNATTED_UDP, DNATTED_UDP._replace(original_destination=CONTAINER, client_port=1, snat_port=1)]
    assert find_inbound_connections(STATE, {CONTAINER}, [], entries) == {DNATTED_UDP.reply_tuple}
