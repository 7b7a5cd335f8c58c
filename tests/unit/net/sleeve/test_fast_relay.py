"""The C fast path on a relay: it forwards exactly the datagrams that `SleeveRelayRouter` would forward.

a ──→ b ──→ c       b is the relay, and has cached the route from a to c
"""

import socket
from collections.abc import Iterator

import pytest

from tests.unit.net.sleeve.ends import Clock, End
from tests.unit.net.sleeve.fast_relay import FRAGMENTS, Relay
from tests.unit.net.sleeve.relayed_datagrams import SO_NO_CHECK, SPOILS, expected, head, passed_on, singly
from tests.unit.net.sleeve.sessions import meet
from weave.net.sleeve import limits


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
