"""Both ends of a pair that is cut off ask the same hosts to stand by, and go on asking."""

from math import inf

from weave.controllers.links.relays import (
    REFRESH_S,
    RELAYS_PER_PEER,
    REQUEST_TTL_S,
    StandbyRelaySessions,
    peers_needing_relay,
)
from weave.model.names import PeerName
from weave.net.sleeve.model import PeerStatus

PEERS = [PeerName(f"02:00:00:00:00:{number:02x}") for number in range(1, 8)]
CUT, *OTHERS = PEERS


def test_those_that_both_ends_are_connected_with_come_first() -> None:
    between = frozenset(OTHERS[3:5])
    assert StandbyRelaySessions().choose_relays({CUT: between}, OTHERS, 0.0) == sorted(between)
    assert StandbyRelaySessions().choose_relays({CUT: frozenset()}, OTHERS, 0.0) == OTHERS[:RELAYS_PER_PEER]


def test_helpers_are_asked_once_and_again_after_a_while() -> None:
    standby = StandbyRelaySessions()
    asked = standby.choose_relays({CUT: frozenset()}, OTHERS, 0.0)
    assert standby.choose_relays({CUT: frozenset()}, OTHERS, 1.0) == []
    assert standby.peers_needing_session(1.0) == set(asked)
    assert standby.deadline() == REFRESH_S
    assert standby.choose_relays({CUT: frozenset()}, OTHERS, REFRESH_S) == asked


def test_a_helper_that_comes_later_is_asked_at_once() -> None:
    standby = StandbyRelaySessions()
    standby.choose_relays({CUT: frozenset()}, OTHERS[:1], 0.0)
    assert standby.choose_relays({CUT: frozenset()}, OTHERS[:2], 1.0) == OTHERS[1:2]


def test_no_standby_is_requested_while_no_peer_is_partitioned() -> None:
    standby = StandbyRelaySessions()
    standby.choose_relays({CUT: frozenset()}, OTHERS, 0.0)
    assert standby.choose_relays({}, OTHERS, 1.0) == []
    assert (standby.peers_needing_session(1.0), standby.deadline()) == (frozenset(), inf)


def test_a_client_is_helped_for_a_while() -> None:
    standby = StandbyRelaySessions()
    standby.record_session_request(CUT, 5.0)
    assert standby.peers_needing_session(6.0) == {CUT}
    assert standby.deadline() == 5.0 + REQUEST_TTL_S
    assert standby.peers_needing_session(5.0 + REQUEST_TTL_S) == frozenset()


def status(*, established: bool, helper: str = "") -> PeerStatus:
    return PeerStatus("", established, None, None, 0.0, 0, 0, 0, helper)


def test_help_is_needed_towards_those_that_the_sleeve_does_not_find_or_finds_through_others() -> None:
    direct, silent, relayed, unknown, elsewhere = PEERS[:5]
    statuses = {
        direct: status(established=True),
        silent: status(established=False),
        relayed: status(established=True, helper=str(direct)),
        elsewhere: status(established=False),
    }
    assert peers_needing_relay([direct, silent, relayed, unknown], statuses) == {silent, relayed}


def test_an_idle_link_needs_no_standby_relay() -> None:
    assert not peers_needing_relay(
        PEERS[:1], {PEERS[0]: PeerStatus("", True, None, None, 0.0, 0, 0, 0, "relay", idle=True)}
    )
