"""Sleeves with a choice of paths: which path they use, that both use the same, and what measuring costs.

a ──────── c        the direct path is bad
  └── b ──┘         the one through b is good
"""

import itertools
from collections import Counter

import pytest

from tests.unit.net.sleeve.wires import DELAY_S, Net, place
from weave.net.sleeve import limits
from weave.net.sleeve.model import PeerStatus
from weave.net.sleeve.protocol.wire import RELAY_BYTES, Address, DatagramType

EASY_S = 3.0
"""Until all are established."""


class Talk:
    """a and c exchange frames all the while."""

    def __init__(self, names: str = "abc", seed: int = 0) -> None:
        self.net = Net(names, seed)
        self.loss: dict[frozenset[object], float] = {}
        """Of the path between two hosts, each direction."""
        self.sent = 0
        self.comparison: list[tuple[str | None, str | None]] = []
        """The history of the relays through which a reaches c, and c reaches a."""
        self.net.drop = lambda source, to, _: self.net.rng.random() < self.loss.get(frozenset((source, to)), 0.0)
        self.run(EASY_S)

    def spoil(self, a: str, b: str, loss: float) -> None:
        self.loss[frozenset((place(a), place(b)))] = loss

    def run(self, seconds: float, until: tuple[str | None, str | None] | None = None) -> float:
        """Let them talk, or until both reach each other so; return how long that took."""
        started_at = self.net.now
        while self.net.now - started_at < seconds:
            for one, other in ("ac", "ca"):
                if self.net.established(one, other):
                    self.sent += 1
                    self.net.unit(one, other, b"%d" % self.sent)
            self.net.run(0.1)
            path = self.net.hosts["a"].core.peers["c"].relay_name, self.net.hosts["c"].core.peers["a"].relay_name
            if self.comparison[-1:] != [path]:
                self.comparison.append(path)
            if path == until:
                break
        return self.net.now - started_at

    def lost(self) -> int:
        return self.sent - sum(len(self.net.hosts[name].received) for name in "ac")

    def status(self, name: str, peer: str) -> PeerStatus:
        return next(status for status in self.net.hosts[name].core.peer_statuses() if status.name == peer)


@pytest.mark.slow
@pytest.mark.parametrize(("loss", "within_s"), [(0.15, 90.0), (0.3, 30.0), (0.5, 30.0)])
@pytest.mark.parametrize("seed", range(3))
def test_frames_are_relayed_while_the_direct_path_is_bad(loss: float, within_s: float, seed: int) -> None:
    talk = Talk(seed=seed)
    talk.spoil("a", "c", loss)
    assert talk.run(within_s, ("b", "b")) < within_s
    before = talk.lost()
    talk.run(60.0)
    assert talk.lost() - before <= 1, "what was in flight"
    talk.spoil("a", "c", 0.0)
    assert talk.run(60.0, (None, None)) < 60.0
    before = talk.lost()
    talk.run(60.0)
    assert talk.lost() == before
    assert talk.net.hosts["b"].received == []


@pytest.mark.slow
def test_both_ends_change_at_once_and_keep_to_it() -> None:
    talk = Talk()
    talk.spoil("a", "c", 0.3)
    talk.run(120.0)
    assert talk.comparison == [(None, None), ("b", "b")]


@pytest.mark.slow
def test_no_session_is_lost_on_the_change() -> None:
    talk = Talk()
    talk.spoil("a", "c", 0.3)
    talk.run(60.0)
    talk.spoil("a", "c", 0.0)
    talk.run(60.0)
    events = {notice.change_kind for host in talk.net.hosts.values() for notice in host.notices}
    assert "expired" not in events
    assert {status.established for host in talk.net.hosts.values() for status in host.core.peer_statuses()} == {True}


def test_status_reports_the_measurements_at_both_ends() -> None:
    talk = Talk()
    assert talk.status("a", "c").direct is None
    talk.spoil("a", "c", 0.4)
    talk.run(60.0, ("b", "b"))
    talk.run(5.0)
    for one, other in ("ac", "ca"):
        status = talk.status(one, other)
        assert status.helper == "b"
        assert status.direct is not None
        assert status.through is not None
        assert status.direct.loss_ratio > 0.2 > status.through.loss_ratio == 0.0
        assert status.through.rtt_s == pytest.approx(4 * DELAY_S)


@pytest.mark.slow
def test_rekeying_stays_on_the_better_path() -> None:
    talk = Talk(seed=4)
    talk.spoil("a", "c", 0.4)
    talk.run(60.0)
    before = {name: talk.net.hosts[name].core.peers[other].current_session for name, other in ("ac", "ca")}
    talk.comparison.clear()
    talk.run(2 * limits.REKEY_AFTER_S)
    assert talk.comparison == [("b", "b")]
    assert all(
        talk.net.hosts[name].core.peers[other].current_session is not before[name] for name, other in ("ac", "ca")
    )


def test_slow_direct_path_is_left_for_a_fast_relay() -> None:
    talk = Talk()

    def slow(source: Address, to: Address, _: bytes) -> bool:
        """Drop nothing, but choose for what is about to be sent how long it takes."""
        seconds = 0.1 if {source, to} == {place("a"), place("c")} else DELAY_S
        talk.net.delay = lambda: seconds
        return False

    good, talk.net.drop = talk.net.drop, slow
    assert talk.run(60.0, ("b", "b")) < 60.0
    talk.net.drop, talk.net.delay = good, lambda: DELAY_S
    assert talk.run(60.0, (None, None)) < 60.0


def test_working_relay_is_found_among_two() -> None:
    talk = Talk("abcd")
    talk.spoil("b", "c", 1.0)
    talk.spoil("a", "c", 0.4)
    assert talk.run(120.0, ("d", "d")) < 120.0


def test_dead_relay_is_left_immediately() -> None:
    talk = Talk()
    talk.spoil("a", "c", 0.3)
    talk.run(60.0, ("b", "b"))
    talk.spoil("a", "b", 1.0)
    talk.spoil("c", "b", 1.0)
    assert talk.run(10.0, (None, None)) < 5.0


@pytest.mark.slow
def test_no_relay_loop_forms_when_all_paths_are_bad() -> None:
    talk = Talk(seed=2)
    for one, other in itertools.combinations("abc", 2):
        talk.spoil(one, other, 0.3)
    talk.run(300.0)
    assert len(talk.comparison) <= 8
    hops = [datagram[1] for _, _, datagram in talk.net.seen if datagram[0] == DatagramType.RELAYED]
    assert set(hops) <= {0, 1}
    assert not any(datagram[0] == datagram[RELAY_BYTES] == DatagramType.RELAYED for _, _, datagram in talk.net.seen)


@pytest.mark.slow
def test_relay_does_not_amplify() -> None:
    talk = Talk()
    talk.spoil("a", "c", 0.3)
    talk.run(60.0)
    flow: Counter[bool] = Counter()
    for source, _, datagram in talk.net.seen:
        if datagram[0] == DatagramType.RELAYED:
            flow[source == place("b")] += 1
    assert flow[True] <= flow[False]


@pytest.mark.slow
@pytest.mark.parametrize(("loss", "most"), [(0.0, 7), (0.3, 45)])
def test_finding_out_costs_a_bounded_number_of_datagrams(loss: float, most: int) -> None:
    talk = Talk()
    talk.spoil("a", "c", loss)
    before, frames = len(talk.net.seen), talk.sent
    talk.run(60.0)
    relayed = 2 if loss else 1
    assert (len(talk.net.seen) - before - relayed * (talk.sent - frames)) / 60 < most


def test_peers_that_exchange_nothing_are_not_compared() -> None:
    net = Net("abc")
    net.run(30.0)
    before = len(net.seen)
    net.run(60.0)
    assert not any(datagram[0] == DatagramType.RELAYED for _, _, datagram in net.seen[before:])
