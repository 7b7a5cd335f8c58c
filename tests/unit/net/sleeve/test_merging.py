"""Small UDP frames made one: what the kernel cuts out of it again is what went in."""

import struct
from collections.abc import Callable, Iterator
from ipaddress import ip_address

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from tests.unit.net.sleeve.ends import MTU, Clock, End
from tests.unit.net.sleeve.udp_frames import ALONE, TCP, UDP, checksum, frame, unit
from tests.unit.net.sleeve.wires import encrypt_batch, fragments_of, split
from weave.net.sleeve.io.merging import coalesced_frames
from weave.net.sleeve.limits import MAX_BATCH, MAX_SEGMENTS
from weave.net.sleeve.protocol.wire import TAG_BYTES, SleeveError, frames_of


def in_python(frames: list[bytes]) -> list[bytes]:
    return [b"".join(parts) for parts in coalesced_frames(unit(frames))]


class Native:
    """Two sleeves; the frames of a unit from one to the other are delivered by `fast_path.c`."""

    def __init__(self) -> None:
        self.clock, self.b, self.a = Clock(), End("b", is_native=True, merges=True), End("a")
        self.a.meet([self.b], self.clock.now)
        self.b.meet([self.a], self.clock.now)
        ends = [self.a, self.b]
        self.clock.run(
            ends,
            lambda: all(
                peer.is_established and peer.mtu_search.datagram_size == MTU
                for end in ends
                for peer in end.core.peers.values()
            ),
        )
        self.written([self.a.frame(self.b, b"the first opens a lane")])

    def written(self, frames: list[bytes]) -> list[bytes]:
        plain = bytes(unit(frames))
        peer = self.a.core.peers["b"]
        assert peer.current_session is not None
        session, size = peer.current_session.session, peer.mtu_search.datagram_size
        counter, total = session.allocate_counter(), fragments_of(len(plain) + TAG_BYTES, size)
        headers = [session.fragment_header(counter, total, index) for index in range(total)]
        for datagram in split(headers, encrypt_batch(session, counter, total, plain), size):
            self.a.sockets.send(datagram, self.b.address)
        self.b.frames.clear()
        self.clock.run([self.b], lambda: bool(self.b.frames))
        return self.b.frames


@pytest.fixture(scope="module", params=["Python", "native"])
def written(request: pytest.FixtureRequest) -> Iterator[Callable[[list[bytes]], list[bytes]]]:
    """Return what delivers the frames of one unit."""
    if request.param == "Python":
        yield in_python
        return
    native = Native()
    yield native.written
    native.a.close()
    native.b.close()


Written = Callable[[list[bytes]], list[bytes]]


def cut(large: bytes) -> list[bytes]:
    """Do what the kernel does with a large frame: check it, and make small ones of it."""
    flags, kind, head_bytes, size, start, offset = ALONE.unpack_from(large)
    if kind == 0:
        return [large]
    assert (flags, kind, offset, head_bytes) == (1, 5, 6, start + 8)
    body = large[10:]
    ip, udp, payload = body[14:start], body[start:head_bytes], body[head_bytes:]
    assert -(-len(payload) // size) <= MAX_SEGMENTS
    is_v4 = body[12:14] == b"\x08\0"
    ends = ip[12:20] if is_v4 else ip[8:40]
    length = 8 + len(payload)
    assert struct.unpack_from(">H", udp, 4)[0] == length
    assert struct.unpack_from(">H", udp, 6)[0] == checksum(ends + struct.pack(">HH", UDP, length))
    if is_v4:
        assert checksum(ip) == 0xFFFF
        assert struct.unpack_from(">H", ip, 2)[0] == 20 + length
    else:
        assert struct.unpack_from(">H", ip, 4)[0] == length
    number, fragment = struct.unpack_from(">HH", ip, 4)
    return [
        frame(
            payload[at : at + size],
            source=str(ip_address(ends[: len(ends) // 2])),
            port=struct.unpack_from(">H", udp)[0],
            number=number + at // size if is_v4 else 1,
            flags=fragment if is_v4 else 0x4000,
        )
        for at in range(0, len(payload), size)
    ]


@pytest.mark.parametrize("source", ["10.32.0.1", "fd00::1"])
@pytest.mark.parametrize("count", [2, 64, 65, 200])
def test_frames_of_one_flow_and_size_become_large_ones(written: Written, source: str, count: int) -> None:
    frames = [frame(bytes([number]) * 64, source=source, number=number) for number in range(count)]
    large = written(frames)
    assert len(large) == -(-count // MAX_SEGMENTS)
    assert [small for each in large for small in cut(each)] == frames


FRAMES = st.builds(
    frame,
    st.sampled_from([b"", b"a", b"b", b"abc", b"x" * 64, b"y" * 64, b"z" * 20_000]),
    source=st.sampled_from(["10.32.0.1", "10.32.0.9", "fd00::1", "fd00::9"]),
    port=st.integers(1, 2),
)


@pytest.mark.slow
@given(frames=st.lists(FRAMES, min_size=1, max_size=40))
def test_whatever_comes_every_frame_comes_out_in_its_place(written: Written, frames: list[bytes]) -> None:
    assume(len(unit(frames)) < MAX_BATCH - TAG_BYTES)
    out = [small for each in written(frames) for small in cut(each)]
    assert [without_number(each) for each in out] == [without_number(each) for each in frames]


def without_number(each: bytes) -> bytes:
    return each if each[22:24] != b"\x08\0" else each[:28] + each[30:34] + each[36:]


@pytest.mark.parametrize(
    "special",
    [
        {"has_checksum": True},
        {"protocol": TCP},
        {"flags": 0x2000},
        {"flags": 0x0001},
        {"padding": b"\0\0"},
        {"options": b"\1\1\1\1"},
        {"source": "fd00::1", "protocol": TCP},
    ],
    ids=str,
)
def test_what_is_special_stays_as_it_is(written: Written, special: dict[str, object]) -> None:
    frames = [frame(b"x" * 64, **special)] * 3  # type: ignore[arg-type]
    assert written(frames) == frames


def test_a_frame_of_another_flow_between_two_keeps_its_place(written: Written) -> None:
    frames = [frame(b"x" * 64, port=port) for port in (1, 1, 2, 1, 1)]
    assert [len(cut(each)) for each in written(frames)] == [2, 1, 2]


@pytest.mark.slow
@given(st.lists(FRAMES, min_size=1, max_size=5), st.data())
def test_a_unit_cut_short_gives_the_frames_before_the_cut(frames: list[bytes], data: st.DataObject) -> None:
    whole = unit(frames)
    out: list[bytes] = []
    try:
        for parts in coalesced_frames(whole[: data.draw(st.integers(0, len(whole) - 1))]):
            out += cut(b"".join(parts))
    except SleeveError:
        pass
    assert [without_number(each) for each in out] == [without_number(each) for each in frames[: len(out)]]
    assert len(out) < len(frames)


@pytest.mark.parametrize("broken", [b"\0", b"\0\0\0", b"\5\0\0\0abcd", b"\xff\xff\xff\xff"])
@pytest.mark.parametrize("read", [frames_of, coalesced_frames])
def test_a_record_that_is_not_whole_is_refused(read: Callable[[memoryview], Iterator[object]], broken: bytes) -> None:
    several = read(memoryview(b"".join([unit([frame(b"a")]), broken])))
    next(several)
    with pytest.raises(SleeveError, match="within a record"):
        next(several)
