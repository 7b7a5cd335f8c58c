"""The table of endpoints of other hosts says the same as a choice among all claims at once."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.controllers.containers.gossip.endpoint_table import EndpointTable
from weave.model.addresses import parse_ip_interface
from weave.model.names import PeerName
from weave.net.model import Endpoint

PEERS = [PeerName(f"02:00:00:00:00:0{number}") for number in range(1, 4)]


def endpoint(peer, mac, *addresses):
    return Endpoint(
        f"0a:00:00:00:00:{mac}", tuple(parse_ip_interface(f"{address}/12") for address in addresses), "c", "ethwe", peer
    )


def table_of(*endpoints, reachable=()):
    table = EndpointTable()
    for item in endpoints:
        table.put(item.peer, item.mac, item)
    table.set_reachable_peers(frozenset(reachable))
    return table


def chosen_at_once(claims, reachable):
    """Return what counts of all claims: the rule without an index."""
    chosen, taken = {}, set()
    for claim in sorted(claims, key=lambda claim: (claim.peer not in reachable, claim.peer, claim.mac)):
        if claim.mac not in chosen:
            left = tuple(item for item in claim.addresses if claim.peer in reachable or item.ip not in taken)
            chosen[claim.mac] = replace(claim, addresses=left)
            taken.update(item.ip for item in claim.addresses if claim.peer in reachable)
    return [chosen[mac] for mac in sorted(chosen)]


def test_a_reachable_peer_wins_an_address_over_an_unreachable_peer():
    gone, owner = endpoint(PEERS[0], "aa", "10.32.0.1", "10.32.0.2"), endpoint(PEERS[1], "bb", "10.32.0.1")
    table = table_of(gone, owner, reachable=[owner.peer])
    assert list(table.endpoints()) == [endpoint(PEERS[0], "aa", "10.32.0.2"), owner]
    assert table.find_by_address(owner.addresses[0].ip) == [owner]
    table.set_reachable_peers(frozenset([gone.peer]))
    assert list(table.endpoints()) == [gone, endpoint(PEERS[1], "bb")]
    table.set_reachable_peers(frozenset())
    assert list(table.endpoints()) == [gone, owner]


def test_of_two_claims_of_a_mac_that_of_a_reachable_peer_counts():
    gone, owner = endpoint(PEERS[0], "aa", "10.32.0.1"), endpoint(PEERS[1], "aa", "10.32.0.2")
    table = table_of(gone, owner, reachable=[owner.peer])
    assert (list(table.endpoints()), table.mac_conflict_count) == ([owner], 1)
    table.put(owner.peer, owner.mac, None)
    assert list(table.endpoints()) == [gone]


def test_what_did_not_change_is_the_same_object():
    one = endpoint(PEERS[0], "aa", "10.32.0.1")
    table = table_of(one, reachable=[one.peer])
    before = table.endpoints()
    table.put(one.peer, one.mac, replace(one))
    table.set_reachable_peers(frozenset([one.peer, PEERS[1]]))
    assert table.endpoints() is before
    table.put(PEERS[1], "0a:00:00:00:00:bb", endpoint(PEERS[1], "bb", "10.32.0.2"))
    assert table.endpoints()[0] is one


STEPS = st.lists(
    st.one_of(
        st.tuples(
            st.sampled_from(PEERS),
            st.sampled_from(["aa", "bb", "cc"]),
            st.none() | st.lists(st.sampled_from(["10.32.0.1", "10.32.0.2", "10.32.0.3"]), unique=True),
        ),
        st.frozensets(st.sampled_from(PEERS)),
    ),
    max_size=12,
)


@pytest.mark.slow
@given(STEPS)
def test_incremental_updates_match_a_full_recomputation(steps):
    table, claims, reachable = EndpointTable(), {}, frozenset()
    for step in steps:
        if isinstance(step, frozenset):
            reachable = step
            table.set_reachable_peers(step)
            continue
        peer, mac, addresses = step
        claim = None if addresses is None else endpoint(peer, mac, *addresses)
        claims[peer, mac] = claim
        table.put(peer, f"0a:00:00:00:00:{mac}", claim)
        expected = chosen_at_once([claim for claim in claims.values() if claim is not None], reachable)
        assert list(table.endpoints()) == expected
        for number in (1, 2, 3):
            address = parse_ip_interface(f"10.32.0.{number}/12")
            assert sorted(table.find_by_address(address.ip), key=lambda item: item.mac) == [
                item for item in expected if address in item.addresses
            ]
