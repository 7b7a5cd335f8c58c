"""Units through real sockets of the loopback: what one slot sends, another takes in, in one piece."""

import os
import select
import socket
from collections.abc import Callable, Iterator
from ipaddress import ip_address

import pytest

from weave.net.sleeve.io.buffers import SOL_UDP, UDP_GRO, BatchSendBuffer, SocketAddress
from weave.net.sleeve.io.receive_buffers import ReceiveBuffers
from weave.net.sleeve.io.udp import pack_address, unpack_address
from weave.net.sleeve.protocol.wire import HEADER_BYTES, DatagramType

DEADLINE_MS = 5000
Ends = tuple[socket.socket, socket.socket]


@pytest.fixture(params=["GRO", "no GRO"])
def ends(request: pytest.FixtureRequest) -> Iterator[Ends]:
    with (
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as here,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as there,
    ):
        for sock in (here, there):
            sock.bind(("127.0.0.1", 0))
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
        if request.param == "GRO":
            there.setsockopt(SOL_UDP, UDP_GRO, 1)
        yield here, there


def name_of(sock: socket.socket) -> SocketAddress:
    return SocketAddress(pack_address(sock.getsockname()))


def receive_joined(buffers: ReceiveBuffers, sock: socket.socket, held: int) -> tuple[int, int, int]:
    """Take in what waits; return how many fragments, bytes of the last, and the place of its sender."""
    length, size = buffers.receive_gro(sock.fileno(), held)
    count = -(-length // size)
    assert size == buffers.size or count == 1
    return count, length - (count - 1) * size, 0


def receive_many(buffers: ReceiveBuffers, sock: socket.socket, held: int) -> tuple[int, int, int]:
    came = buffers.receive_mmsg(sock.fileno(), held)
    last = held + came - 1
    assert buffers.are_datagrams_full_size(held, last)
    return came, buffers.datagram_length(last), last


Receive = Callable[[ReceiveBuffers, socket.socket, int], tuple[int, int, int]]


def unit_from(buffers: ReceiveBuffers, sock: socket.socket, receive: Receive) -> tuple[bytes, bytes]:
    """Take in one whole unit; return what it holds and from where it came."""
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    held = 0
    while True:
        assert poll.poll(DEADLINE_MS), "nothing came"
        came, last, named = receive(buffers, sock, held)
        held += came
        _, total, index, receiver, counter = buffers.unpack_header(0)
        assert index == 0
        assert [buffers.unpack_header(at) for at in range(held)] == [
            (DatagramType.DATA, total, at, receiver, counter) for at in range(held)
        ]
        if held == total:
            length = (held - 1) * buffers.room + last - HEADER_BYTES
            return bytes(buffers.payload[:length]), buffers.source_sockaddr(named)


@pytest.mark.parametrize("receive", [receive_joined, receive_many])
@pytest.mark.parametrize("length", [1, 1456, 1457, 20_000, 58_240, 64_400, 66_000])
@pytest.mark.parametrize("size", [1472, 548, 1232])
def test_a_unit_of_any_length_arrives_in_one_piece(ends: Ends, length: int, size: int, receive: Receive) -> None:
    here, there = ends
    if receive is receive_many:
        there.setsockopt(SOL_UDP, UDP_GRO, 0)
    sent, taken = BatchSendBuffer(size), ReceiveBuffers(size, 16)
    payload = os.urandom(length)
    sent.payload[:length] = payload
    sent.write_headers(77, 1 << 40, length, -(-length // sent.room))
    assert sent.send(here.fileno(), name_of(there)) == 0
    got, sender = unit_from(taken, there, receive)
    assert got == payload
    assert unpack_address(sender) == here.getsockname()
    assert taken.unpack_header(0)[3:] == (77, 1 << 40)


def test_a_slot_is_used_again_in_another_size(ends: Ends) -> None:
    here, there = ends
    sent, taken = BatchSendBuffer(1472), ReceiveBuffers(1472, 16)
    for size in (1472, 548, 1472):
        sent.set_datagram_size(size)
        taken.set_datagram_size(size)
        payload = os.urandom(9000)
        sent.payload[:9000] = payload
        sent.write_headers(1, size, 9000, -(-9000 // sent.room))
        assert sent.send(here.fileno(), name_of(there)) == 0
        assert unit_from(taken, there, receive_joined)[0] == payload


def test_fragments_taken_singly_are_those_that_were_sent() -> None:
    slot = BatchSendBuffer(548)
    slot.payload[:2000] = bytes(range(250)) * 8
    slot.write_headers(5, 6, 2000, 4)
    fragments = [slot.fragment(index) for index in range(4)]
    assert b"".join(fragment[HEADER_BYTES:] for fragment in fragments) == bytes(range(250)) * 8
    assert [fragment[:4] for fragment in fragments] == [bytes([DatagramType.DATA, 4, index, 0]) for index in range(4)]


@pytest.mark.parametrize("length", [1, 15, 16, 17, 548, 549, 1400])
def test_datagrams_of_another_size_come_out_in_one_piece(ends: Ends, length: int) -> None:
    here, there = ends
    buffers = ReceiveBuffers(548, 16)
    datagram = os.urandom(length)
    poll = select.poll()
    poll.register(there, select.POLLIN)
    here.sendto(datagram, there.getsockname())
    assert poll.poll(DEADLINE_MS)
    assert buffers.receive_gro(there.fileno(), 0) == (length, length)
    assert buffers.contiguous_gro_data(0, length) == datagram
    here.sendto(datagram, there.getsockname())
    assert poll.poll(DEADLINE_MS)
    assert buffers.receive_mmsg(there.fileno(), 3) == 1
    assert buffers.datagram(3) == datagram
    assert buffers.gro_segment_size(3) == length


def test_many_datagrams_come_in_one_call_each_with_its_sender(ends: Ends) -> None:
    here, there = ends
    buffers = ReceiveBuffers(548, 16)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", 0))
        for round_ in range(3):
            sent = [(sock, os.urandom(20 + number)) for number in range(5) for sock in (here, other)]
            for sock, datagram in sent:
                sock.sendto(datagram, there.getsockname())
            assert buffers.receive_mmsg(there.fileno(), round_) == len(sent)
            assert [
                (unpack_address(buffers.source_sockaddr(at)), buffers.datagram(at))
                for at in range(round_, round_ + len(sent))
            ] == [(sock.getsockname(), datagram) for sock, datagram in sent]
        assert buffers.receive_mmsg(there.fileno(), 0) == 0


def test_unexpectedly_coalesced_datagrams_are_split(ends: Ends) -> None:
    here, there = ends
    buffers, slot = ReceiveBuffers(1472, 16), BatchSendBuffer(1472)
    payload = os.urandom(9000)
    slot.payload[:9000] = payload
    slot.write_headers(1, 2, 9000, 7)
    assert slot.send(here.fileno(), name_of(there)) == 0
    if there.getsockopt(SOL_UDP, UDP_GRO):
        assert buffers.receive_mmsg(there.fileno(), 0) == 1
        assert buffers.gro_segment_size(0) == 1472
        assert buffers.datagram(0) == b"".join(slot.fragment(index) for index in range(7))
    else:
        assert buffers.receive_mmsg(there.fileno(), 0) == 7
        assert [buffers.gro_segment_size(at) for at in range(7)] == [len(slot.fragment(index)) for index in range(7)]


def test_the_start_of_a_unit_moves_in_one_piece() -> None:
    buffers = ReceiveBuffers(548, 16)
    buffers.headers[:] = os.urandom(len(buffers.headers))
    buffers.payload[:5320] = os.urandom(5320)
    headers, payload = bytes(buffers.headers[48 : 48 + 80]), bytes(buffers.payload[3 * 532 : 8 * 532])
    buffers.move_datagrams_to_front(3, 5)
    assert (buffers.headers[:80], buffers.payload[: 5 * 532]) == (headers, payload)


@pytest.mark.parametrize("address", [("192.0.2.7", 6783), ("2001:db8::7", 1)])
def test_addresses_come_out_of_the_kernels_form_as_they_went_in(address: tuple[str, int]) -> None:
    assert unpack_address(pack_address(address)) == (str(ip_address(address[0])), address[1])
