"""Datagrams that are received and answered many at a time, on the loopback interface."""

import errno
import socket

import pytest

from weave.dns.limits import MAX_QUERY_BYTES, UDP_BURST
from weave.dns.transport.datagram_batch import DatagramBatch


@pytest.fixture(params=[(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")], ids=["IPv4", "IPv6"])
def server(request):
    family, address = request.param
    with socket.socket(family, socket.SOCK_DGRAM) as sock:
        sock.bind((address, 0))
        yield sock


def client_of(server):
    sock = socket.socket(server.family, socket.SOCK_DGRAM)
    sock.bind((server.getsockname()[0], 0))
    sock.connect(server.getsockname())
    sock.settimeout(5)
    return sock


def test_each_client_gets_the_replies_to_what_it_asked(server):
    bursts = DatagramBatch(server)
    with client_of(server) as one, client_of(server) as other:
        for number in range(UDP_BURST):
            (one, other)[number % 2].send(b"query %d" % number)
        for place, data, source in bursts.receive():
            assert source == server.getsockname()[0]
            bursts.queue_reply(place, data.replace(b"query", b"reply"))
        assert bursts.send() == 0
        for number in range(UDP_BURST):
            assert (one, other)[number % 2].recv(100) == b"reply %d" % number


def test_a_datagram_that_gets_no_reply_now_can_be_answered_later(server):
    bursts = DatagramBatch(server)
    with client_of(server) as one, client_of(server) as other, client_of(server) as third:
        for sock in (one, other, third):
            sock.send(b"?")
        places = [place for place, _, _ in bursts.receive()]
        later = bursts.source_address(places[1])
        bursts.queue_reply(places[0], b"first")
        bursts.queue_reply(places[2], b"third")
        assert bursts.send() == 0
        server.sendto(b"second", later)
        assert (one.recv(100), other.recv(100), third.recv(100)) == (b"first", b"second", b"third")


def test_a_datagram_over_the_limit_is_seen_as_such(server):
    with client_of(server) as client:
        client.send(bytes(MAX_QUERY_BYTES + 1000))
        assert [len(data) for _, data, _ in DatagramBatch(server).receive()] == [MAX_QUERY_BYTES + 1]


def test_nothing_has_arrived(server):
    assert list(DatagramBatch(server).receive()) == []


def test_a_reply_that_cannot_be_sent_does_not_stop_the_others():
    with socket.socket(type=socket.SOCK_DGRAM) as server, socket.socket(type=socket.SOCK_DGRAM) as client:
        server.bind(("127.0.0.1", 0))
        client.bind(("127.0.0.1", 0))
        client.settimeout(5)
        bursts = DatagramBatch(server)
        for data in (b"one", b"two", b"three"):
            client.sendto(data, server.getsockname())
        for place, data, _ in bursts.receive():
            bursts.queue_reply(place, data)
        port_at = 32 + 2  # of the second socket address: nothing can be sent to port 0
        bursts._names[port_at : port_at + 2] = bytes(2)
        assert bursts.send() == 1
        assert (client.recv(100), client.recv(100)) == (b"one", b"three")


def test_a_closed_socket_is_an_error():
    sock = socket.socket(type=socket.SOCK_DGRAM)
    bursts = DatagramBatch(sock)
    sock.close()
    with pytest.raises(OSError, match="Bad file descriptor") as caught:
        list(bursts.receive())
    assert caught.value.errno == errno.EBADF
