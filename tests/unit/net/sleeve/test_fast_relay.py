"""The C fast path on a relay: it forwards exactly the datagrams that `SleeveRelayRouter` would forward.

a ──→ b ──→ c       b is the relay, and has cached the route from a to c
"""

import os
import socket
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.unit.net.sleeve.ends import MTU, Clock, End, burst
from tests.unit.net.sleeve.test_fast_path import meet
from tests.unit.net.sleeve.test_relayed import SO_NO_CHECK, SPOILS, expected, head, passed_on, singly
from weave.net.sleeve import limits
from weave.net.sleeve.protocol.wire import HEADER, RELAY_HEAD, DatagramType

FRAGMENTS = 20


@dataclass
class Relay:
    a: End
    b: End
    c: End
    now: float

    def fragments(self) -> list[bytes]:
        """Return the datagrams of a frame batch from a to c."""
        header = RELAY_HEAD.pack(
            DatagramType.RELAYED, 1, self.b.core.peers["c"].relay_id, self.b.core.peers["a"].relay_id
        )
        return [
            (header + HEADER.pack(DatagramType.DATA, FRAGMENTS, index, 1, 1) + os.urandom(MTU))[:MTU]
            for index in range(FRAGMENTS)
        ]

    def turn(self) -> list[bytes]:
        """Run b's fast path; return the datagrams that c receives."""
        assert self.b.fast_path is not None
        self.b.receiver.last_relayed_fragment_at = 0.0
        self.b.fast_path.forward_queued_frames(self.now)
        return self.c.waiting()

    def forward(self, datagrams: list[bytes], sender: End | None = None) -> list[bytes]:
        """Send one GSO batch to b, by default from a; return the datagrams that c receives."""
        burst(sender or self.a, datagrams, self.b.address)
        return self.turn()

    @property
    def used_python(self) -> bool:
        """Return whether Python relayed a fragment in the last turn."""
        return self.b.receiver.last_relayed_fragment_at == self.now

    @property
    def is_paused(self) -> bool:
        assert self.b.fast_path is not None
        return self.b.fast_path.paused_until > self.now


@pytest.fixture
def relay() -> Iterator[Relay]:
    clock = Clock()
    a, b, c = ends = [End(name, is_native=True) for name in "abc"]
    meet(clock, *ends)
    for end in (b, a, c):
        end.waiting()
    found = Relay(a, b, c, clock.now)
    first = found.fragments()
    assert found.forward(first) == passed_on(first)
    assert found.used_python
    yield found
    for end in ends:
        end.close()


@pytest.mark.parametrize("count", [1, 2, FRAGMENTS])
def test_cached_route_is_forwarded_without_python(relay: Relay, count: int) -> None:
    datagrams = relay.fragments()[-count:]
    datagrams[-1] = datagrams[-1][:100]
    assert relay.forward(datagrams) == passed_on(datagrams)
    assert not relay.used_python
    assert not relay.is_paused


@pytest.mark.slow
@pytest.mark.parametrize("places", [[0], [7], [FRAGMENTS - 1], range(FRAGMENTS)], ids=["0", "7", "last", "all"])
def test_burst_with_foreign_headers_is_filtered_like_single_datagrams(relay: Relay, places: list[int]) -> None:
    for spoil in SPOILS:
        datagrams = [spoil(each) if place in places else each for place, each in enumerate(relay.fragments())]
        wanted = expected(relay.b.core.relay_router, datagrams, relay.a.address)
        for _ in range(2):  # the first burst may add a route
            assert relay.forward(datagrams) == [each for address, each in wanted if address == relay.c.address]


@pytest.mark.parametrize("length", [1, 16, 17, 20, 21, 36, 37])
def test_truncated_last_datagram_is_filtered_like_a_single_datagram(relay: Relay, length: int) -> None:
    *datagrams, last = relay.fragments()
    datagrams.append(last[:length])
    wanted = expected(relay.b.core.relay_router, datagrams, relay.a.address)
    assert relay.forward(datagrams) == [each for _, each in wanted]


def test_cached_route_does_not_apply_to_another_source(relay: Relay) -> None:
    assert not relay.forward(relay.fragments(), relay.c)
    assert relay.b.core.drop_counts["relayed datagrams that lead nowhere"] == FRAGMENTS


@pytest.mark.parametrize("removed", ["a", "c"])
def test_route_ends_when_a_peer_is_removed(relay: Relay, removed: str) -> None:
    datagrams = relay.fragments()
    relay.b.meet([end for end in (relay.a, relay.c) if end.name != removed], relay.now)
    assert not relay.forward(datagrams)


def test_route_ends_when_the_next_hop_is_down(relay: Relay) -> None:
    relay.b.core.peers["c"].probe_stats.consecutive_losses = limits.PROBES_LOST
    assert not relay.forward(relay.fragments())


def test_expired_route_is_cached_again(relay: Relay) -> None:
    relay.now += 11
    datagrams = relay.fragments()
    for uses_python in (True, False):
        assert relay.forward(datagrams) == passed_on(datagrams)
        assert relay.used_python == uses_python


def test_python_forwards_when_the_route_cache_is_full(relay: Relay) -> None:
    for hops in range(2, 40):  # each hop count is a route of its own
        datagram = head(relay.fragments()[-1], hops=hops)
        assert relay.forward([datagram]) == [head(datagram, hops=hops - 1)]
    assert relay.is_paused


def test_python_forwards_fragments_that_arrive_without_gro(relay: Relay) -> None:
    datagrams = relay.fragments()
    singly(relay.a, datagrams, relay.b.address)
    assert relay.turn() == passed_on(datagrams)
    assert relay.is_paused


def test_python_forwards_if_the_kernel_refuses_gso(relay: Relay) -> None:
    relay.b.sock.setsockopt(socket.SOL_SOCKET, SO_NO_CHECK, 1)
    datagrams = relay.fragments()
    assert relay.forward(datagrams) == passed_on(datagrams)
    assert relay.is_paused
