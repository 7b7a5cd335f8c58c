"""The source IP of the sleeve's datagrams."""

from contextlib import closing
from ipaddress import ip_address

import pytest

from weave.net.sleeve import limits
from weave.net.sleeve.io import udp

PEER = ("127.0.0.9", 6783)
LOCAL_IP = ip_address("127.0.0.1")


def test_a_burst_shares_one_route_lookup_and_the_next_probe_sees_a_new_route(monkeypatch: pytest.MonkeyPatch) -> None:
    route_sources = iter([LOCAL_IP, ip_address("127.0.0.2")])
    monkeypatch.setattr(udp, "_route_source", lambda _address: next(route_sources))
    with closing(udp.UdpSockets(LOCAL_IP, 0)) as sockets:
        for now, is_pinned in ((5.0, False), (5.1, False), (5.2, False), (5.0 + limits.PROBE_BUSY_S, True)):
            sockets.set_source(PEER, LOCAL_IP, now)
            destination = sockets.destination_for(PEER)
            assert destination is not None
            assert bool(destination.socket_address.pktinfo) == is_pinned
