"""What to change in WireGuard and in XFRM: nothing where all is as wanted, and no endpoint of a working tunnel."""

from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest

from weave.net.crypt.key_messages import UnderlayAddressPair
from weave.net.crypt.limits import HANDSHAKE_STALE_S
from weave.net.ipsec import plan as ipsec
from weave.net.ipsec.plan import desired_policies, orphaned_associations, plan_policies
from weave.net.wireguard.plan import DesiredWireGuardDevice, DesiredWireGuardPeer, plan_device
from weave.netlink.tunnels.wireguard import WireGuardDevice, WireGuardPeer
from weave.netlink.tunnels.xfrm import REQID, InstalledAssociation, InstalledPolicy, PolicySelector

NOW_S = 1_000_000.0
PRIVATE, KEY, OTHER = b"a" * 32, b"k" * 32, b"o" * 32
INNER = ip_address("fd77:6561:7665::7")
ENDPOINT, MOVED = (ip_address("192.0.2.7"), 6785), (ip_address("198.51.100.7"), 40000)
SPEC = DesiredWireGuardPeer(KEY, b"p" * 32, INNER, ENDPOINT)
PEER = WireGuardPeer(KEY, b"p" * 32, ENDPOINT, frozenset({ip_network(INNER)}), 0, int(NOW_S) - 10)
DEVICE = WireGuardDevice("weave-wg", PRIVATE, 6785, (PEER,))
WANTED = DesiredWireGuardDevice(PRIVATE, 6785, (SPEC,))

ONE, TWO, THREE = (ip_address(f"192.0.2.{number}") for number in (1, 2, 3))
PAIR = UnderlayAddressPair(ONE, TWO)


def test_up_to_date_device_needs_no_change() -> None:
    assert not plan_device(WANTED, DEVICE, NOW_S)


def test_a_new_device_gets_everything() -> None:
    change = plan_device(WANTED, WireGuardDevice("weave-wg", b"", 0, ()), NOW_S)
    assert change.private_key_and_port == (PRIVATE, 6785)
    assert [(peer.public_key, peer.endpoint) for peer in change.peers_to_set] == [(KEY, ENDPOINT)]


def test_a_live_peer_that_moved_is_left_where_it_is() -> None:
    assert not plan_device(WANTED, replace(DEVICE, peers=(replace(PEER, endpoint=MOVED),)), NOW_S)


@pytest.mark.parametrize(("in_kernel", "endpoints"), [(MOVED, [ENDPOINT]), ((ENDPOINT[0], 40000), [])])
def test_a_failed_tunnel_gets_the_peers_new_ip_but_keeps_the_port_of_a_nat_mapping(in_kernel, endpoints) -> None:
    desired = replace(WANTED, peers=(replace(SPEC, has_failed=True),))
    change = plan_device(desired, replace(DEVICE, peers=(replace(PEER, endpoint=in_kernel),)), NOW_S)
    assert [peer.endpoint for peer in change.peers_to_set] == endpoints


def test_endpoint_of_an_expired_session_is_reset() -> None:
    dead = replace(PEER, endpoint=MOVED, last_handshake_at=int(NOW_S - HANDSHAKE_STALE_S - 1))
    assert [peer.endpoint for peer in plan_device(WANTED, replace(DEVICE, peers=(dead,)), NOW_S).peers_to_set] == [
        ENDPOINT
    ]


@pytest.mark.parametrize(
    "desired",
    [
        replace(SPEC, preshared_key=b"q" * 32),
        replace(SPEC, keepalive_s=25),
        replace(SPEC, inner_address=ip_address("fd77::8")),
    ],
)
def test_a_change_keeps_the_endpoint_of_a_live_peer(desired: DesiredWireGuardPeer) -> None:
    [peer] = plan_device(replace(WANTED, peers=(desired,)), DEVICE, NOW_S).peers_to_set
    assert peer.endpoint is None
    assert (peer.preshared_key, peer.keepalive_s) == (desired.preshared_key, desired.keepalive_s)


def test_undesired_peer_is_removed_unless_adopted() -> None:
    crowd = replace(DEVICE, peers=(PEER, WireGuardPeer(OTHER)))
    assert plan_device(WANTED, crowd, NOW_S).removed_peer_keys == (OTHER,)
    assert plan_device(replace(WANTED, preserved_peer_keys=frozenset({OTHER})), crowd, NOW_S).removed_peer_keys == ()


def test_device_with_another_key_gets_the_local_key() -> None:
    assert plan_device(WANTED, replace(DEVICE, private_key=OTHER), NOW_S).private_key_and_port == (PRIVATE, 6785)


def states(desired: dict[PolicySelector, int], reqid: int = REQID) -> list[InstalledPolicy]:
    return [InstalledPolicy(key, reqid, spi) for key, spi in desired.items()]


def test_address_pair_has_policies_for_both_directions() -> None:
    desired = desired_policies({PAIR: 77}, 6784)
    assert {(key.outbound, key.source, key.port, spi) for key, spi in desired.items()} == {
        (True, ONE, 6784, 77),
        (False, TWO, 6784, 0),
    }


def test_up_to_date_policies_need_no_change() -> None:
    desired = desired_policies({PAIR: 77}, 6784)
    assert not plan_policies(desired, states(desired))


def test_new_keys_change_what_is_out_and_nothing_else() -> None:
    before, after = desired_policies({PAIR: 77}, 6784), desired_policies({PAIR: 78}, 6784)
    change = plan_policies(after, states(before))
    assert (change.policies_to_set, change.policies_to_remove) == (((PolicySelector(True, ONE, TWO, 6784), 78),), ())


def test_an_end_is_ready_to_receive_before_it_sends() -> None:
    change = plan_policies(desired_policies({PAIR: 77}, 6784), [])
    assert [key.outbound for key, _ in change.policies_to_set] == [False, True]


def test_foreign_and_adopted_policies_stay() -> None:
    there = desired_policies({PAIR: 77}, 6784)
    assert len(plan_policies({}, states(there)).policies_to_remove) == 2
    assert not plan_policies({}, states(there, reqid=1))
    assert not plan_policies({}, states(there), preserved_pairs={PAIR})


def test_unused_associations_are_orphans() -> None:
    state = InstalledAssociation(ONE, TWO, 77, REQID, 0, 0)
    back, foreign = replace(state, source=TWO, destination=ONE, spi=78), replace(state, reqid=1, spi=79)
    there = [state, back, foreign]
    assert orphaned_associations(there, {(TWO, 77)}, ()) == [(ONE, 78)]
    assert orphaned_associations(there, (), {PAIR}) == []
    assert orphaned_associations(there, (), {UnderlayAddressPair(ONE, THREE)}) == [(ONE, 78), (TWO, 77)]
    assert ipsec.missing_associations(there, {(TWO, 77), (TWO, 80)}) == {(TWO, 80)}
