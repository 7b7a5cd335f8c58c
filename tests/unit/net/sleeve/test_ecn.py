"""ECN between frames and datagrams (RFC 6040), through real sockets, in Python and in the C fast path."""

import itertools
import select
import struct
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.unit.net.sleeve.ends import FRAME_MOST, MTU, Clock, End
from tests.unit.net.sleeve.wires import encrypt_batch, fragments_of, split
from weave.net.sleeve.io.buffers import SOL_UDP, UDP_SEGMENT
from weave.net.sleeve.io.pktinfo import CONTROL_BYTES, encode_ecn, to_ancillary_data
from weave.net.sleeve.io.receiver import NOT_ECT_DROPPED
from weave.net.sleeve.protocol.ecn import CE, ECT_0, ECT_1, NOT_ECT
from weave.net.sleeve.protocol.wire import RECORD_LENGTH, TAG_BYTES, DatagramType, ip_of_address
from weave.system.checksum import with_checksum

DSCP = 0xB8
CODEPOINTS = (NOT_ECT, ECT_0, ECT_1, CE)
DECAPSULATED = {
    NOT_ECT: (NOT_ECT, NOT_ECT, NOT_ECT, None),
    ECT_0: (ECT_0, ECT_0, ECT_1, CE),
    ECT_1: (ECT_1, ECT_1, ECT_1, CE),
    CE: (CE, CE, CE, CE),
}
"""Figure 4 of RFC 6040: for each inner field, the result under each outer field of `CODEPOINTS`. None is a drop."""


@dataclass
class Link:
    a: End
    b: End
    clock: Clock

    def frame(self, ecn: int, version: int = 4, size: int = 100) -> bytes:
        if version == 4:
            header = struct.pack(">BBHIBBH8s", 0x45, DSCP | ecn, 20 + size, 7, 64, 6, 0, b"addressx")
            packet = b"\x08\x00" + with_checksum(header, offset=10)
        else:
            packet = b"\x86\xdd" + struct.pack(">IHBB32x", 6 << 28 | (DSCP | ecn) << 20 | 0xFFFFF, size, 6, 64)
        return bytes(10) + self.b.mac + self.a.mac + packet + bytes(size)

    def outer_fields(self, *frames: bytes) -> set[int]:
        """Send frames as one batch, and return the TOS values of its datagrams."""
        for batch in ([frames[0]] * 2, frames):  # the first burst makes the sender aggregate
            self.b.waiting()
            for frame in batch:
                self.a.bridge.send(frame)
            self.a.turn(self.clock.now)
        fields = set()
        while select.select([self.b.sock], [], [], 0)[0]:
            datagram, controls, _, _ = self.b.sock.recvmsg(FRAME_MOST, CONTROL_BYTES)
            if datagram[0] == DatagramType.DATA:
                fields.add(controls[-1][2][0])
        return fields

    def datagrams(self, frames: list[bytes]) -> list[bytes]:
        plain = b"".join(RECORD_LENGTH.pack(len(frame)) + frame for frame in frames)
        receive_state = self.a.core.peers["b"].current_session
        assert receive_state is not None
        session = receive_state.session
        counter, total = session.allocate_counter(), fragments_of(len(plain) + TAG_BYTES, MTU)
        headers = [session.fragment_header(counter, total, index) for index in range(total)]
        return split(headers, encrypt_batch(session, counter, total, plain), MTU)

    def deliver(self, *bursts: tuple[int, list[bytes]]) -> list[bytes]:
        """Send each burst of datagrams with its outer ECN field, and return the frames that reach the bridge."""
        self.b.frames.clear()
        for outer, datagrams in bursts:
            control = to_ancillary_data(encode_ecn(DSCP | outer, ip_of_address(self.b.address).version))
            control.append((SOL_UDP, UDP_SEGMENT, struct.pack("=H", len(datagrams[0]))))
            self.a.sock.sendmsg([b"".join(datagrams)], control, 0, self.b.address)
        self.b.turn(self.clock.now)
        return self.b.frames


@pytest.fixture(params=["Python", "Python, no GRO", "Python, IPv6", "native", "native, no GRO", "native, IPv6"])
def link(request: pytest.FixtureRequest) -> Iterator[Link]:
    listen = "::1" if "IPv6" in request.param else "127.0.0.1"
    is_native, joins = "native" in request.param, "no GRO" not in request.param
    a, b = ends = [End(name, is_native=is_native, joins=joins, listen=listen) for name in "ab"]
    clock = Clock()
    a.meet([b], clock.now)
    b.meet([a], clock.now)
    clock.run(ends, lambda: a.core.peers["b"].mtu_search.datagram_size == MTU, poll_ms=1)
    a.send(a.frame(b, b"open the peer slots"), clock.now)
    clock.run(ends, lambda: bool(b.frames))
    yield Link(a, b, clock)
    for end in ends:
        end.close()


def test_the_outer_header_copies_the_ecn_field_but_not_the_dscp(link: Link) -> None:
    for ecn, version, size in itertools.product(CODEPOINTS, (4, 6), (100, 20_000)):
        assert link.outer_fields(link.frame(ecn, version, size)) == {ecn}


def test_a_batch_is_ecn_capable_only_if_all_its_frames_are(link: Link) -> None:
    assert link.outer_fields(link.frame(ECT_0), link.frame(ECT_0, 6)) == {ECT_0}
    for other in (link.frame(NOT_ECT), link.frame(ECT_1), link.a.frame(link.b, b"\xff" * 100), link.frame(ECT_0)[:30]):
        assert link.outer_fields(link.frame(ECT_0), other) == {NOT_ECT}
        assert link.outer_fields(other, link.frame(ECT_0)) == {NOT_ECT}


def test_the_outer_mark_is_applied_as_rfc_6040_says(link: Link) -> None:
    for inner, column, version, size in itertools.product(CODEPOINTS, range(4), (4, 6), (100, 5000)):
        result = DECAPSULATED[inner][column]
        delivered = link.deliver((CODEPOINTS[column], link.datagrams([link.frame(inner, version, size)])))
        assert delivered == ([] if result is None else [link.frame(result, version, size)])
    assert link.b.receiver.counters == {NOT_ECT_DROPPED: 4}


def test_each_frame_of_a_marked_batch_is_treated_by_itself(link: Link) -> None:
    not_ip = link.a.frame(link.b, b"\xff" * 100)
    frames = [link.frame(ECT_0), link.frame(NOT_ECT), not_ip, link.frame(ECT_1, 6)]
    assert link.deliver((CE, link.datagrams(frames))) == [link.frame(CE), not_ip, link.frame(CE, 6)]


@pytest.mark.parametrize("order", [(0, 1, 2), (0, 2, 1), (2, 1, 0)])
def test_one_marked_fragment_marks_its_batch_and_no_other(link: Link, order: tuple[int, ...]) -> None:
    for marked in range(3):
        first, second = (link.datagrams([link.frame(ECT_0, size=4000)]) for _ in range(2))
        bursts = [(CE if index == marked else ECT_0, [first[index]]) for index in order]
        assert link.deliver(*bursts, (ECT_0, second)) == [link.frame(ecn, size=4000) for ecn in (CE, ECT_0)]


def test_a_mark_survives_a_repair_and_the_reorder_buffer(link: Link) -> None:
    first, second = (link.datagrams([link.frame(ECT_0, size=4000)]) for _ in range(2))
    assert link.deliver((CE, first[:2]), (ECT_1, second)) == []
    assert link.deliver((NOT_ECT, first[2:])) == [link.frame(ecn, size=4000) for ecn in (CE, ECT_1)]
