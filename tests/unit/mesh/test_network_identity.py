"""The rule that admits a connection, evaluated at both of its ends."""

from dataclasses import replace

import pytest

from weave.mesh import limits
from weave.mesh.members.network_identity import NetworkClaim, RingRef, Verdict, decide
from weave.mesh.members.removal import FEATURE, RemovalList, listed_peers
from weave.model.names import peer_name_from_bytes

A, B = (frozenset({RingRef(4, ring_id, "10.32.0.0/12")}) for ring_id in (b"a", b"b"))
MEMBER, FOREIGN, NEW, SOLO = NetworkClaim(A), NetworkClaim(B), NetworkClaim(), NetworkClaim(B, is_solo=True)
REJOINING = NetworkClaim(is_rejoining=True)
SOLO_IN_OTHER_RANGE = NetworkClaim(frozenset({RingRef(4, b"c", "10.99.0.0/16")}), is_solo=True)


def verdicts(
    dialler: NetworkClaim, dialled: NetworkClaim, *, is_configured: bool, is_higher: bool = True
) -> tuple[Verdict, Verdict]:
    dialler = replace(dialler, dials_configured_address=is_configured)
    return (
        decide(dialler, dialled, is_known_peer=False, has_higher_name=is_higher),
        decide(dialled, dialler, is_known_peer=True, has_higher_name=not is_higher),
    )


@pytest.mark.parametrize(
    ("dialled", "expected"),
    [
        (MEMBER, (Verdict.ADMIT, Verdict.ADMIT)),
        (NEW, (Verdict.ADMIT, Verdict.ADMIT)),
        (SOLO, (Verdict.ADMIT, Verdict.JOIN)),
        (SOLO_IN_OTHER_RANGE, (Verdict.REFUSE, Verdict.REFUSE)),
        (FOREIGN, (Verdict.REFUSE, Verdict.REFUSE)),
    ],
)
def test_a_member_dials_a_configured_address(dialled: NetworkClaim, expected: tuple[Verdict, Verdict]) -> None:
    assert verdicts(MEMBER, dialled, is_configured=True) == expected


@pytest.mark.parametrize("dialled", [MEMBER, REJOINING, NEW, SOLO, FOREIGN])
def test_a_discovered_address_is_dropped_unless_a_member_or_a_rejoining_host_answers(dialled: NetworkClaim) -> None:
    expected = Verdict.ADMIT if dialled in (MEMBER, REJOINING) else Verdict.DROP_ADDRESS
    assert verdicts(MEMBER, dialled, is_configured=False)[0] is expected


@pytest.mark.parametrize("has_peers", [False, True])
@pytest.mark.parametrize("is_higher", [False, True])
def test_the_same_one_of_two_solo_hosts_joins_in_both_directions(has_peers: bool, is_higher: bool) -> None:
    first = NetworkClaim(A, is_solo=True, has_configured_peers=True)
    second = replace(SOLO, has_configured_peers=has_peers)
    forward = verdicts(first, second, is_configured=True, is_higher=is_higher)
    assert forward == verdicts(second, first, is_configured=True, is_higher=not is_higher)[::-1]
    assert forward.count(Verdict.JOIN) == 1
    assert has_peers or forward[0] is Verdict.JOIN


def test_the_removal_list_keeps_the_latest_peers() -> None:
    peers = [peer_name_from_bytes(number.to_bytes(6)) for number in range(limits.MAX_REMOVED + 1)]
    removals = RemovalList({})
    for peer in peers:
        removals.add(peer)
    assert listed_peers([removals.features(), {FEATURE: [1, b"x"]}, {FEATURE: 1}]) == set(peers[1:])
