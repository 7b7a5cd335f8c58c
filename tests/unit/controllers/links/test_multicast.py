"""A group is pruned from a host only if no member can be missed."""

from math import inf

import pytest

from weave.controllers.links.multicast import ALL_GROUPS, SETTLE_S, GroupMembershipTable
from weave.model.names import PeerName
from weave.net.bridge.groups import MulticastMembership
from weave.net.model import Mac

H2, H3 = PeerName("02:00:00:00:00:02"), PeerName("02:00:00:00:00:03")
PEERS = (H2, H3)
GROUP, OTHER = Mac(bytes.fromhex("01005e010203")), Mac(bytes.fromhex("01005e010204"))
NOW = 100.0
LATER = NOW + SETTLE_S


def groups(*reporting: PeerName, group: Mac = GROUP, member: PeerName = H2) -> GroupMembershipTable:
    """Return the state of a host that has long known both peers, and has just learned of a group member."""
    made = GroupMembershipTable()
    made.set_reachable_peers(reporting or PEERS, 0.0)
    made.receivers_by_group(PEERS, 0.0)
    assert made.set_membership(member, group, is_member=True)
    assert made.receivers_by_group(PEERS, NOW) == {}, "a fresh group goes to all"
    return made


def test_a_group_goes_to_members_alone_once_it_is_known_for_a_while() -> None:
    made = groups()
    assert made.next_flood_expiry() == LATER
    assert made.receivers_by_group(PEERS, LATER - 1) == {}
    assert made.receivers_by_group(PEERS, LATER) == {GROUP: {H2}}
    assert made.next_flood_expiry() == inf


def test_a_late_member_is_served_as_soon_as_it_is_known() -> None:
    made = groups()
    made.receivers_by_group(PEERS, LATER)
    made.set_membership(H3, GROUP, is_member=True)
    assert made.receivers_by_group(PEERS, LATER) == {}, "all are members"
    made.set_membership(H2, GROUP, is_member=False)
    assert made.receivers_by_group(PEERS, LATER) == {GROUP: {H3}}


def test_a_group_with_members_on_this_host_alone_stays_here() -> None:
    made = groups()
    made.local_membership = MulticastMembership(frozenset({OTHER}), everything=False)
    made.receivers_by_group(PEERS, NOW)
    assert made.receivers_by_group(PEERS, LATER)[OTHER] == frozenset()


def test_a_group_without_members_is_flooded_again() -> None:
    made = groups()
    made.receivers_by_group(PEERS, LATER)
    made.set_membership(H2, GROUP, is_member=False)
    assert made.receivers_by_group(PEERS, LATER) == {}


@pytest.mark.parametrize("reporting", [(H2,), (H3,)])
def test_a_host_that_publishes_no_memberships_receives_all_groups(reporting: tuple[PeerName]) -> None:
    made = groups(*reporting)
    made.receivers_by_group(PEERS, LATER)
    assert made.receivers_by_group(PEERS, LATER).get(GROUP, frozenset(PEERS)) >= set(PEERS) - set(reporting)


def test_a_reconnected_host_receives_all_groups_until_it_publishes() -> None:
    made = groups()
    made.receivers_by_group(PEERS, LATER)
    made.set_reachable_peers([H2], LATER)
    assert made.receivers_by_group(PEERS, LATER) == {}
    made.set_reachable_peers(PEERS, LATER + 1)
    assert made.receivers_by_group(PEERS, LATER + 1) == {}
    made.set_reachable_peers(PEERS, LATER + 1 + SETTLE_S)
    assert made.receivers_by_group(PEERS, LATER + 1 + SETTLE_S) == {GROUP: {H2}}


def test_a_host_with_a_router_of_multicast_gets_everything() -> None:
    made = groups()
    made.set_membership(H3, ALL_GROUPS, is_member=True)
    assert made.receivers_by_group(PEERS, LATER) == {}


@pytest.mark.parametrize(
    "key", [b"", b"\1", bytes(6), bytes(7), bytes.fromhex("01005e0000fb"), bytes.fromhex("020000000001")]
)
def test_nonsense_is_refused(key: bytes) -> None:
    assert not GroupMembershipTable().set_membership(H2, key, is_member=True)
