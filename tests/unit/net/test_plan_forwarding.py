"""Frame forwarding: the desired entries for remotes and endpoints, and the changes to reach them from any state."""

from collections.abc import Sequence
from ipaddress import ip_address, ip_interface

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.model.names import PeerName
from weave.net.bridge.desired import NO_LOCAL, DesiredForwarding
from weave.net.limits import COMPARE_BATCH
from weave.net.model import Endpoint, ForwardingEntries, Mac, Packed
from weave.net.plan import ForwardingChange, LocalMacsAndIps, merge_changes, plan_flood_and_multicast

A, B, UNKNOWN = PeerName("02:00:00:00:00:0a"), PeerName("02:00:00:00:00:0b"), PeerName("02:00:00:00:00:0c")
MAC1, MAC2, MAC3 = (Mac(bytes([2, 0, 0, 0, 0, number])) for number in (1, 2, 3))
NOTHING = ForwardingEntries(frozenset(), {}, {})


def packed(text: str) -> Packed:
    return Packed(ip_address(text).packed)


VTEPS = {A: packed("192.0.2.1"), B: packed("2001:db8::2")}


def endpoint(mac: Mac, peer: PeerName | None, *addresses: str) -> Endpoint:
    return Endpoint(mac.hex(":"), tuple(map(ip_interface, addresses)), "c", "eth0", peer)


def wanted(endpoints: Sequence[Endpoint], local: LocalMacsAndIps = NO_LOCAL) -> DesiredForwarding:
    """Return what is wanted once everything is named."""
    made = DesiredForwarding()
    made.set_vteps(VTEPS)
    made.set_local_macs_and_ips(local, (), ())
    set_endpoints(made, endpoints)
    return made


def set_endpoints(made: DesiredForwarding, endpoints: Sequence[Endpoint]) -> int:
    """Name the endpoints; return in how many turns that was."""
    return sum(1 for _ in made.set_endpoints(endpoints))


def apply(change: ForwardingChange, state: ForwardingEntries) -> ForwardingEntries:
    """The kernel, in small."""
    floods = (state.flood_vteps | set(change.flood_vteps)) - set(change.stale_flood_vteps)
    tunnels = {**state.vtep_by_mac, **dict(change.fdb_entries)}
    for mac, vtep in change.stale_fdb_entries:
        if tunnels[mac] == vtep:
            del tunnels[mac]
    neighbours = {**state.neighbours, **dict(change.neighbours)}
    for ip, _ in change.stale_neighbours:
        del neighbours[ip]
    return ForwardingEntries(floods, tunnels, neighbours)


def reached(made: DesiredForwarding, state: ForwardingEntries = NOTHING) -> ForwardingEntries:
    """Return what the kernel has after the change that is wanted; then nothing is left to change."""
    after = apply(merge_changes(made.plan_changes(state)), state)
    made.clear_dirty()
    assert not merge_changes(made.plan_changes(after))
    return after


def test_an_endpoint_is_reached_by_the_address_of_its_peer() -> None:
    after = reached(wanted([endpoint(MAC1, A, "10.32.0.1/12", "fd00::1/64")]))
    assert after.vtep_by_mac == {MAC1: packed("192.0.2.1")}
    assert after.neighbours == {packed("10.32.0.1"): MAC1, packed("fd00::1"): MAC1}


def test_an_endpoint_of_a_peer_that_is_no_remote_gets_nothing() -> None:
    assert reached(wanted([endpoint(MAC1, UNKNOWN, "10.32.0.1/12"), endpoint(MAC2, None, "10.32.0.2/12")])) == NOTHING


def test_no_peer_can_claim_what_is_on_this_host() -> None:
    local = LocalMacsAndIps(frozenset({MAC1}), {packed("10.32.0.1"): MAC1}, frozenset({packed("10.32.0.9")}))
    claims = [endpoint(MAC1, A, "10.32.0.7/12"), endpoint(MAC2, A, "10.32.0.1/12", "10.32.0.9/12")]
    after = reached(wanted(claims, local))
    assert after.vtep_by_mac == {MAC2: packed("192.0.2.1")}
    assert after.neighbours == local.container_macs_by_ip


def test_of_two_claims_every_host_prefers_the_same() -> None:
    claims = [endpoint(MAC1, B, "10.32.0.1/12"), endpoint(MAC1, A, "10.32.0.1/12"), endpoint(MAC2, B, "10.32.0.1/12")]
    one, other = reached(wanted(claims)), reached(wanted(claims[::-1]))
    assert one == other
    assert one.vtep_by_mac[MAC1] == packed("192.0.2.1")
    assert one.neighbours == {packed("10.32.0.1"): MAC1}


def test_adopted_entries_stay_until_remotes_and_endpoints_are_set() -> None:
    left = ForwardingEntries(
        frozenset(), {MAC1: packed("192.0.2.9"), MAC2: packed("192.0.2.9")}, {packed("10.32.0.1"): MAC1}
    )
    made = DesiredForwarding()
    made.set_local_macs_and_ips(LocalMacsAndIps(frozenset({MAC2}), {}, frozenset()), [MAC2], ())
    after = reached(made, left)
    assert (after.vtep_by_mac, after.neighbours) == ({MAC1: packed("192.0.2.9")}, left.neighbours)
    made.set_vteps(VTEPS)
    assert reached(made, after) == after
    set_endpoints(made, [endpoint(MAC3, A, "10.32.0.3/12")])
    assert reached(made, after).vtep_by_mac == {MAC3: packed("192.0.2.1")}


def test_detached_address_is_removed_before_peers_are_set() -> None:
    made, address, other = DesiredForwarding(), packed("10.32.0.1"), packed("10.40.0.1")
    state = ForwardingEntries(frozenset(), {}, {address: MAC1, other: MAC2})
    made.set_local_macs_and_ips(NO_LOCAL, (MAC1,), (address,))
    assert apply(merge_changes(made.plan_changes(state)), state).neighbours == {other: MAC2}


def test_a_mac_that_moves_to_the_other_family_leaves_its_old_device() -> None:
    before = ForwardingEntries(frozenset(), {MAC1: packed("192.0.2.1")}, {})
    change = merge_changes(wanted([endpoint(MAC1, B)]).plan_changes(before))
    assert (change.fdb_entries, change.stale_fdb_entries) == (
        [(MAC1, packed("2001:db8::2"))],
        [(MAC1, packed("192.0.2.1"))],
    )


def test_a_mac_that_moves_within_a_family_is_only_replaced() -> None:
    before = ForwardingEntries(frozenset(), {MAC1: packed("192.0.2.9")}, {})
    assert merge_changes(wanted([endpoint(MAC1, A)]).plan_changes(before)).stale_fdb_entries == []


@pytest.mark.slow
def test_only_marked_entries_are_compared_in_batches() -> None:
    """No name is answered during a turn: so much of one does not depend on how many endpoints there are."""
    crowd = [
        endpoint(Mac(b"\x0a\0\0\0" + number.to_bytes(2)), A, f"10.33.{number >> 8}.{number & 255}/12")
        for number in range(10 * COMPARE_BATCH)
    ]
    made = wanted([])
    assert set_endpoints(made, crowd) >= 10
    parts = list(made.plan_changes(NOTHING))
    assert max(len(part.fdb_entries) + len(part.neighbours) for part in parts) == COMPARE_BATCH
    after = reached(made)
    assert len(after.vtep_by_mac) == len(crowd)
    set_endpoints(made, [endpoint(MAC1, B, "10.32.0.1/12"), *crowd[1:]])
    change = merge_changes(made.plan_changes(after))
    assert change.fdb_entries == [(MAC1, VTEPS[B])]
    assert change.stale_neighbours == [(packed("10.33.0.0"), Mac(bytes.fromhex("0a0000000000")))]
    set_endpoints(made, crowd)
    made.clear_dirty()
    assert list(made.plan_changes(after)) == [], "something is compared though nothing changed"


macs = st.sampled_from([MAC1, MAC2, MAC3])
overlay = st.sampled_from(["10.32.0.1", "10.32.0.2", "fd00::1"])
peers = st.sampled_from([A, B, UNKNOWN])
vtep_maps = st.dictionaries(peers, st.sampled_from(["192.0.2.1", "192.0.2.2", "2001:db8::1"]).map(packed))
claims = st.lists(
    st.builds(
        lambda mac, peer, addresses: endpoint(mac, peer, *addresses), macs, peers, st.lists(overlay, unique=True)
    ),
    max_size=5,
)
locals_ = st.builds(
    lambda mac, addresses, own: LocalMacsAndIps(
        frozenset({mac}), {packed(ip): mac for ip in addresses}, frozenset({packed(own)})
    ),
    macs,
    st.sets(overlay),
    overlay,
)


def at_once(places: dict[PeerName, Packed], endpoints: Sequence[Endpoint], local: LocalMacsAndIps) -> ForwardingEntries:
    """Return what is wanted by the rule, without an index."""
    tunnels: dict[Mac, Packed] = {}
    neighbours = dict(local.container_macs_by_ip)
    known = (item for item in endpoints if item.peer in places)
    for item in sorted(known, key=lambda item: (str(item.peer), item.mac)):
        mac = Mac(bytes.fromhex(item.mac.replace(":", "")))
        if item.peer is None or mac in local.macs or mac in tunnels:
            continue
        tunnels[mac] = places[item.peer]
        for address in item.addresses:
            if address.packed not in local.bridge_addresses:
                neighbours.setdefault(Packed(address.packed), mac)
    return ForwardingEntries(frozenset(), tunnels, neighbours)


@pytest.mark.slow
@given(st.lists(st.one_of(vtep_maps, claims, locals_), max_size=8))
def test_incremental_changes_converge_to_the_desired_state(steps: list[object]) -> None:
    made, state = wanted([]), reached(wanted([]))
    places, endpoints, local = VTEPS, [], NO_LOCAL
    for step in steps:
        if isinstance(step, dict):
            places = step
            made.set_vteps(places)
        elif isinstance(step, list):
            endpoints = list({(item.peer, item.mac): item for item in step}.values())
            set_endpoints(made, endpoints)
        elif isinstance(step, LocalMacsAndIps):
            macs_, addresses = (
                {*step.macs, *local.macs},
                step.container_macs_by_ip.keys() | local.container_macs_by_ip.keys(),
            )
            local = step
            made.set_local_macs_and_ips(local, macs_, addresses)
        state = reached(made, state)
        assert state == at_once(places, endpoints, local)


@given(st.frozensets(st.sampled_from(list(VTEPS.values()))), st.frozensets(st.sampled_from(list(VTEPS.values()))))
def test_broadcasts_go_to_the_remotes_alone(after: frozenset[Packed], before: frozenset[Packed]) -> None:
    change = plan_flood_and_multicast(after, frozenset(), ForwardingEntries(before, {}, {}))
    assert apply(change, ForwardingEntries(before, {}, {})).flood_vteps == after
