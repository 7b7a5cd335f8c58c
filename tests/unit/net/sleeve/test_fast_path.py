"""What `fast_path.c` moves, and what it leaves to Python, through real sockets."""

import errno
import os
import random
import re
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.unit.net.sleeve.ends import FRAME_MOST, MTU, Clock, End, burst
from tests.unit.net.sleeve.sessions import exchange, meet
from weave.net.sleeve import limits
from weave.net.sleeve.io import fast_path
from weave.net.sleeve.io.receiver import Receiver
from weave.net.sleeve.protocol.wire import HEADER, RELAY_HEAD, DatagramType

SOURCE = Path(fast_path.__file__).with_suffix(".c")
ALL_PEERS = b"\xff" * 6


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def pair(clock: Clock) -> Iterator[tuple[End, End]]:
    a, b = ends = End("a", is_native=True), End("b", is_native=True)
    meet(clock, *ends)
    yield a, b
    for end in ends:
        end.close()


def test_the_limits_in_c_are_those_of_the_sleeve() -> None:
    text = SOURCE.read_text()
    same = {name: float(value) for name, value in re.findall(r"(\w+) = ([\d.]+)", text) if hasattr(limits, name)}
    assert same == {name: getattr(limits, name) for name in same}
    assert {"MAX_BATCH", "MAX_FRAGMENTS", "RESEND_SMALL", "NACK_TAIL_S"} <= same.keys()
    assert int(re.search(r"PEER_SLOTS = (\d+)", text)[1]) == fast_path.PEER_SLOTS


def test_no_counter_is_reused_while_python_and_the_library_alternate(pair: tuple[End, End], clock: Clock) -> None:
    a, b = pair
    rng = random.Random(1)
    counters = []
    for _ in range(200):
        to = rng.choice([ALL_PEERS, b.mac])  # a broadcast takes the slow path
        a.send(bytes(10) + to + a.mac + b"\x88\xb5" + os.urandom(rng.choice([64, 5_000])), clock.now)
        for datagram in b.waiting():
            kind, _, index, receiver, counter = HEADER.unpack_from(datagram)
            if kind == DatagramType.DATA and not index:
                counters.append((receiver, counter))
    assert len(counters) == 200
    assert len(set(counters)) == 200


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_frames_arrive_despite_arbitrary_datagrams(pair: tuple[End, End], clock: Clock, seed: int) -> None:
    a, b = pair
    exchange(clock, a, b, a.frame(b, b"open the lane"))
    rng, current = random.Random(seed), b.core.peers["a"].current_session
    assert current is not None
    number = current.session.local_index
    size = rng.choice([17, 512, 528, 1232, MTU])

    def strange_header() -> bytes:
        total = rng.choice([0, 1, 1, 2, 50, 160, 161, 255])
        return HEADER.pack(
            rng.choice([DatagramType.DATA, DatagramType.DATA, DatagramType.DATA, rng.randrange(256)]),
            total,
            rng.choice([0, 0, 1, total // 2, max(0, total - 1), 255]),
            rng.choice([number, number, 0, 7]),
            rng.choice([0, 1, 5, 1 << 40, (1 << 64) - 1]),
        )

    for _ in range(rng.choice([300, 1000])):
        header = strange_header()
        datagram = header + bytes(rng.choice([size, size, size, rng.randrange(1, 60_000)]))
        a.sockets.send(datagram[: rng.choice([size, size, size, 1, len(datagram)])], b.address)
        if rng.random() < 0.02:
            length = rng.choice([17, 33, 100, size])
            joined = [strange_header().ljust(length, b"x") for _ in range(rng.randrange(1, 40))]
            burst(a, [*joined, joined[0][: rng.randrange(1, length)]], b.address)
            b.turn(clock.now)
    for index in range(255):  # a unit that is longer than any
        a.sockets.send(HEADER.pack(DatagramType.DATA, 255, index, number, 9).ljust(size, b"x"), b.address)
    clock.now += 1.0
    b.turn(clock.now)
    exchange(clock, a, b, *(a.frame(b, os.urandom(length)) for length in (64, 60_000, 1_400)))


def test_frames_follow_a_peer_to_another_address_and_session(clock: Clock) -> None:
    a = End("a", is_native=True)
    for number in range(3):
        b = End("b", is_native=True)
        meet(clock, a, b)
        for _ in range(3):
            exchange(clock, a, b, a.frame(b, b"%d" % number))
            exchange(clock, b, a, b.frame(a, b"%d" % number))
        b.close()
        clock.now += 10.0
        a.turn(clock.now)
    a.close()


def test_the_largest_frame_of_tcp_takes_one_system_call(pair: tuple[End, End], clock: Clock) -> None:
    a, b = pair
    exchange(clock, a, b, a.frame(b, b"open the lane"))
    a.send(a.frame(b, bytes(64_360)), clock.now)
    length = len(b.sock.recv(FRAME_MOST))
    assert length > 64_360
    assert length % MTU
    assert b.waiting() == []


@pytest.mark.parametrize("is_native", [False, True])
def test_one_system_call_has_no_more_segments_than_old_kernels_take(clock: Clock, is_native: bool) -> None:
    a, b = ends = End("a", is_native=is_native), End("b")
    meet(clock, *ends)
    size = a.core.peers["b"].mtu_search.datagram_size = min(limits.SIZES)
    for _ in range(3):  # the library sends the second and third
        a.send(a.frame(b, bytes(64_360)), clock.now)
        pieces = [len(b.sock.recv(FRAME_MOST)) for _ in range(2)]
        assert sum(pieces) > 64_360
        assert max(pieces) + 40 + 8 <= 64 * size, "with the headers of IPv6 and UDP"
    for end in ends:
        end.close()


@pytest.mark.parametrize("forged", [None, 0, 7, 29])
def test_small_units_that_the_kernel_joined_are_opened_without_python(
    pair: tuple[End, End], clock: Clock, monkeypatch: pytest.MonkeyPatch, forged: int | None
) -> None:
    a, b = pair
    exchange(clock, a, b, a.frame(b, b"open the lane"))
    frames = [a.frame(b, b"%04d" % number) for number in range(30)]
    b.frames.clear()
    for frame in frames:
        a.send(frame, clock.now)
    datagrams = b.waiting()
    if forged is not None:
        datagrams[forged] = datagrams[forged][:-1] + bytes([datagrams[forged][-1] ^ 1])
    split = []
    monkeypatch.setattr(Receiver, "split_gro_batch", lambda _, data, *_others: split.append(data))
    burst(a, datagrams, b.address)
    b.turn(clock.now)
    assert split == ([] if forged is None else [datagrams[forged]])
    assert b.frames[:forged] == frames[:forged]


def test_peers_with_datagrams_of_different_sizes_do_not_disturb_each_other(
    clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b, c = ends = [End(name, is_native=True) for name in "abc"]
    meet(clock, *ends)
    a.core.peers["b"].mtu_search.datagram_size = min(limits.SIZES)
    for end in (a, c):
        exchange(clock, end, b, end.frame(b, b"open the lane"))
    split = []
    monkeypatch.setattr(Receiver, "split_gro_batch", lambda _, data, *_others: split.extend(data[:1]))
    b.frames.clear()
    frames = [end.frame(b, os.urandom(length)) for length in (20_000, 1_000, 100, 30_000) for end in (a, c)]
    for end, frame in zip((a, c) * 4, frames, strict=True):
        end.send(frame, clock.now)
        b.turn(clock.now)
    assert b.frames == frames
    assert DatagramType.DATA not in split
    for end in ends:
        end.close()


def test_a_mac_that_moved_is_found_at_its_new_peer(clock: Clock) -> None:
    a, b, c = ends = [End(name, is_native=True) for name in "abc"]
    meet(clock, *ends)
    exchange(clock, a, b, a.frame(b, b"to b"))
    a.sender.peer_by_mac[b.mac] = "c"
    assert a.fast_path is not None
    a.fast_path.flush_macs()
    exchange(clock, a, c, a.frame(b, b"to c"))
    for end in ends:
        end.close()


def test_only_relayed_units_from_a_peer_pause_the_library(clock: Clock) -> None:
    a, b, c = ends = [End(name, is_native=True) for name in "abc"]
    meet(clock, *ends)
    assert b.fast_path is not None
    head = RELAY_HEAD.pack(DatagramType.RELAYED, 1, b.core.peers["c"].relay_id, b.core.peers["a"].relay_id)
    to_b = RELAY_HEAD.pack(DatagramType.RELAYED, 0, a.core.peers["b"].relay_id, b.core.peers["c"].relay_id)
    unit, probe = (
        to_b + bytes([DatagramType.DATA]).ljust(100, b"x"),
        head + bytes([DatagramType.CONTROL]).ljust(100, b"x"),
    )
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as outsider:
        for sender, datagram in ((outsider, unit), (outsider, unit[:1]), (a.sock, probe)):
            sender.sendto(datagram, b.address)
            b.turn(clock.now)
            assert b.fast_path.paused_until < clock.now
    assert probe[len(head) :] in [datagram[len(head) :] for datagram in c.waiting()]
    a.sockets.send(unit, b.address)
    b.turn(clock.now)
    assert b.fast_path.paused_until > clock.now
    for end in ends:
        end.close()


def test_more_peers_than_lanes_are_all_reached(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fast_path, "PEER_SLOTS", 2)
    ends = [End(name, is_native=True) for name in "abcde"]
    meet(clock, *ends)
    for _ in range(3):
        for other in ends[1:]:
            exchange(clock, ends[0], other, ends[0].frame(other, os.urandom(3_000)))
            exchange(clock, other, ends[0], other.frame(ends[0], os.urandom(64)))
    for end in ends:
        end.close()


def test_what_the_library_moved_counts_for_the_peer(pair: tuple[End, End], clock: Clock) -> None:
    a, b = pair
    exchange(clock, a, b, *[a.frame(b, bytes(100))] * 20)
    there, here = a.core.peers["b"], b.core.peers["a"]
    assert there.sent_bytes == here.received_bytes == 20 * (4 + len(a.frame(b, bytes(100))))
    assert there.unanswered_since == there.last_frame_at == here.last_received_at == clock.now
    exchange(clock, b, a, b.frame(a, b"an answer"))
    assert there.unanswered_since is None


def test_undelivered_frames_are_counted_after_a_flood_from_unknown_hosts(pair: tuple[End, End], clock: Clock) -> None:
    a, b = pair
    exchange(clock, a, b, a.frame(b, b"open the lane"))
    for port in range(1, 4098):  # more addresses than are remembered
        b.sockets.destination_for(("192.0.2.1", port))
    assert a.address not in b.sockets.destination_cache
    b.bridge.shutdown(socket.SHUT_RD)
    a.send(a.frame(b, b"nobody takes it"), clock.now)
    assert b.fast_path is not None
    b.fast_path.forward_queued_frames(clock.now)
    assert b.receiver.counters == {f"frames not delivered: {os.strerror(errno.EPIPE)}": 1}


def test_sleeves_with_and_without_the_library_understand_each_other(clock: Clock) -> None:
    ends = native, python = End("a", is_native=True), End("b")
    meet(clock, *ends)
    for here, there in ((native, python), (python, native)):
        exchange(clock, here, there, *(here.frame(there, os.urandom(length)) for length in (1, 1_400, 64_360, 65_000)))
    for end in ends:
        end.close()


def test_python_moves_everything_where_the_library_is_missing(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fast_path, "LIBRARY", SOURCE)
    ends = [End(name, is_native=True) for name in "ab"]
    assert [end.fast_path for end in ends] == [None, None]
    meet(clock, *ends)
    exchange(clock, *ends, ends[0].frame(ends[1], b"a frame"))
    for end in ends:
        end.close()
