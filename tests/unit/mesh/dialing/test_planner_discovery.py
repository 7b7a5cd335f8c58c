"""Discovery: which peers are dialled, when, and which connections are closed again."""

from math import inf
from random import Random

import pytest

from tests.unit.mesh.dialing.peers import address, known, name
from weave.mesh.dialing.attempts import NO_ADDRESS_TIMEOUT_S, RESTART_REFUSALS
from weave.mesh.dialing.backoff import LONGEST_RETRY_S
from weave.mesh.dialing.discovery import DIAL_DELAY_HIGH_S, DIAL_DELAY_LOW_S, LOST_FOR_S
from weave.mesh.dialing.neighbours import nearest_ring_peers, replacement_neighbours, skip_graph_neighbours
from weave.mesh.dialing.planner import DIAL_LIMIT_S, SURPLUS_AFTER_S, DialPlan, DialPlanner, PlannerConfig
from weave.model.connection_failures import ConnectionFailure, FailureCode
from weave.model.names import PeerName

MANY = range(100, 200)


def planner(*, me: int = 1, **config: int) -> DialPlanner:
    return DialPlanner(local_peer=name(me), rng=Random(1), config=PlannerConfig(discovery=True, **config))


def number(peer: PeerName) -> int:
    return int(peer.replace(":", ""), 16)


def knowing(*numbers: int, me: int = 1, **config: int) -> DialPlanner:
    made = planner(me=me, **config)
    made.set_known_peers(known(*numbers, me), 0.0)
    return made


def settled(*, me: int = 1) -> tuple[DialPlanner, list[int]]:
    """A peer of a large mesh that is connected to all its neighbours, by connections of its own making."""
    made = knowing(*MANY, me=me)
    neighbours = [
        number(peer) for peer in skip_graph_neighbours(nearest_ring_peers(name(me), [name(each) for each in MANY]))
    ]
    made.plan(0.0)
    for each in neighbours:
        made.on_connect(each, name(each), address(each), True, address(each), 0.0)
    made.plan(0.0)
    return made, neighbours


def replaceable() -> int:
    """A neighbour of peer 1 whose ring needs a new link when it is gone."""
    sides = nearest_ring_peers(name(1), [name(each) for each in MANY])
    return number(next(peer for peer in skip_graph_neighbours(sides) if replacement_neighbours(sides, {peer})))


def test_lower_name_dials_at_once() -> None:
    one = knowing(2)
    assert one.plan(0.0).addresses_to_dial == (address(2),)
    assert one.target_views()[0].is_user_configured is False


def test_a_target_that_never_answers_belongs_to_the_connected_peer_that_publishes_it() -> None:
    one = knowing(2)
    one.add_targets([address(2)], 0.0)
    assert one.target_views()[0].peer is None
    one.on_connect(1, name(2), "203.0.113.2:6783", True, "203.0.113.2:6783", 0.0)
    assert one.target_views()[0].peer == name(2)


def test_higher_name_waits_a_few_seconds() -> None:
    one = knowing(2, me=3)
    assert one.plan(0.0).addresses_to_dial == ()
    assert DIAL_DELAY_LOW_S <= one.next_plan_at() <= DIAL_DELAY_HIGH_S
    assert "other end" in one.target_views()[0].state_reason
    assert one.plan(one.next_plan_at()).addresses_to_dial == (address(2),)


def test_higher_name_does_not_dial_an_already_connected_peer() -> None:
    one = knowing(2, me=3)
    one.plan(0.0)
    one.on_connect(1, name(2), "10.0.0.2:50000", False, None, 1.0)
    assert one.plan(DIAL_DELAY_HIGH_S) == DialPlan()
    assert one.target_views() == []


def test_small_mesh_is_a_full_mesh() -> None:
    one = knowing(*range(2, 30), parallel_dials=100)
    assert sorted(one.plan(0.0).addresses_to_dial) == sorted(address(each) for each in range(2, 30))


def test_large_mesh_is_sparse() -> None:
    one = knowing(*MANY, parallel_dials=1000)
    wanted = skip_graph_neighbours(nearest_ring_peers(name(1), [name(each) for each in MANY]))
    assert set(one.plan(0.0).addresses_to_dial) == {address(number(peer)) for peer in wanted}


def test_the_size_of_a_full_mesh_is_configurable() -> None:
    assert len(knowing(*range(2, 21), parallel_dials=100, max_full_mesh_peers=20).plan(0.0).addresses_to_dial) == 19
    assert len(knowing(*range(2, 22), parallel_dials=100, max_full_mesh_peers=20).plan(0.0).addresses_to_dial) < 19


def test_all_addresses_are_tried_before_the_backoff() -> None:
    one = planner()
    one.set_known_peers({name(2): ("10.0.0.2:1", "host:1", "[::1]:2")}, 0.0)
    assert one.plan(0.0).addresses_to_dial == ("10.0.0.2:1",)
    one.on_dial_failure("10.0.0.2:1", ConnectionFailure("refused"), True, 1.0)
    assert one.plan(1.0).addresses_to_dial == ("[::1]:2",)
    one.on_dial_failure("[::1]:2", ConnectionFailure("no route"), True, 2.0)
    assert one.plan(2.0).addresses_to_dial == ()
    assert one.target_views()[0].state_reason == "no route"
    assert one.plan(one.next_plan_at()).addresses_to_dial == ("10.0.0.2:1",)


def test_address_where_another_peer_answers_is_not_dialled_for_it_again() -> None:
    one = planner()
    one.set_known_peers({name(2): ("10.0.0.2:1", "10.0.0.2:2")}, 0.0)
    one.plan(0.0)
    one.on_connect(1, name(9), "10.0.0.2:1", True, "10.0.0.2:1", 1.0)
    assert one.plan(1.0).addresses_to_dial == ("10.0.0.2:2",)
    one.on_dial_failure("10.0.0.2:2", ConnectionFailure("refused"), True, 2.0)
    one.plan(2.0)
    assert one.plan(one.next_plan_at()).addresses_to_dial == ("10.0.0.2:2",)


def test_our_own_address_is_not_dialled_twice() -> None:
    one = planner()
    one.set_known_peers({name(2): ("127.0.0.1:6783",)}, 0.0)
    one.plan(0.0)
    one.on_dial_failure("127.0.0.1:6783", ConnectionFailure("this is ourselves"), False, 0.1)
    assert one.plan(1e3).addresses_to_dial == ()
    one.set_known_peers({name(2): ("10.0.0.2:6783",)}, 1e3)
    assert one.plan(2e3).addresses_to_dial == ("10.0.0.2:6783",)


def test_forgotten_peer_takes_its_addresses_along() -> None:
    one = knowing(2)
    one.plan(0.0)
    one.on_dial_failure(address(2), ConnectionFailure("no route"), True, 1.0)
    one.set_known_peers(known(3), 2.0)
    assert address(2) not in [view.address for view in one.target_views()]
    assert one.plan(1e3).addresses_to_dial == (address(3),)


@pytest.mark.slow
def test_neighbour_that_left_the_mesh_is_dialled_for_a_day() -> None:
    one = knowing(2)
    one.plan(0.0)
    one.on_connect(1, name(2), address(2), True, address(2), 1.0)
    one.plan(1.0)
    one.on_disconnect(1, ConnectionFailure("no route"), 100.0)
    one.set_known_peers({}, 100.0)
    dials = 0
    while (now := one.next_plan_at()) < inf:
        for target in one.plan(now).addresses_to_dial:
            dials += 1
            assert target == address(2)
            one.on_dial_failure(target, ConnectionFailure("no route"), True, now)
    assert LOST_FOR_S / LONGEST_RETRY_S < dials < 3 * LOST_FOR_S / LONGEST_RETRY_S


def test_lost_neighbour_that_refuses_us_is_not_dialled_at_once_again() -> None:
    one = knowing(2)
    one.on_connect(1, name(2), address(2), True, address(2), 1.0)
    one.plan(1.0)
    one.on_disconnect(1, ConnectionFailure("no route"), 100.0)
    one.set_known_peers({}, 100.0)
    dials, now = 0, 100.0
    while (now := max(now, one.next_plan_at())) < 400.0:
        for target in one.plan(now).addresses_to_dial:
            dials += 1
            one.on_connect(dials + 1, name(2), target, True, target, now)
            one.on_disconnect(dials + 1, ConnectionFailure("another machine has its key"), now)
    assert 5 < dials < 25


def test_forget_drops_a_neighbour_that_left_the_mesh() -> None:
    one = knowing(2)
    one.on_connect(1, name(2), address(2), True, address(2), 1.0)
    one.plan(1.0)
    one.on_disconnect(1, ConnectionFailure("no route"), 100.0)
    one.set_known_peers({}, 100.0)
    one.forget_addresses([address(2)], 100.0)
    assert one.plan(200.0) == DialPlan()


def test_forget_drops_a_discovered_address_until_its_peer_left() -> None:
    one = knowing(2)
    one.plan(0.0)
    one.on_dial_failure(address(2), ConnectionFailure("no route"), True, 1.0)
    one.forget_addresses([address(2)], 2.0)
    assert one.plan(1e3) == DialPlan()
    assert one.target_views() == []
    one.set_known_peers({}, 2e3)
    one.set_known_peers(known(2), 3e3)
    assert one.plan(3e3).addresses_to_dial == (address(2),)


def test_connect_reverts_a_forget() -> None:
    one = knowing(2)
    one.forget_addresses([address(2)], 0.0)
    one.add_targets([address(2)], 1.0)
    assert one.plan(1.0).addresses_to_dial == (address(2),)
    one.forget_addresses([address(2)], 2.0)


def test_discovery_leaves_an_address_to_the_user_target() -> None:
    one = knowing(2)
    one.add_targets(["10.0.0.2"], 0.0)
    assert one.plan(0.0).addresses_to_dial == (address(2),)
    assert one.plan(DIAL_LIMIT_S / 2).addresses_to_dial == ()


def test_peer_of_a_user_target_is_dialled_by_its_target_alone() -> None:
    one = planner()
    one.add_targets(["host2"], 0.0)
    one.plan(0.0)
    one.on_connect(1, name(2), address(2), True, "host2:6783", 0.0)
    one.set_known_peers(known(2), 0.0)
    one.plan(0.0)
    one.on_disconnect(1, ConnectionFailure("closed"), 100.0)
    one.plan(100.0)
    assert one.plan(one.next_plan_at()).addresses_to_dial == ("host2:6783",)


def test_peer_is_found_at_other_addresses_when_its_user_target_is_dead() -> None:
    one, now, dialled = planner(), 0.0, set[str]()
    one.add_targets(["host2"], 0.0)
    one.plan(0.0)
    one.on_connect(1, name(2), address(2), True, "host2:6783", 0.0)
    one.set_known_peers(known(2), 0.0)
    one.on_disconnect(1, ConnectionFailure("closed"), 100.0)
    while now < 200.0:
        now = max(now + 0.1, min(one.next_plan_at(), 200.0))
        for target in one.plan(now).addresses_to_dial:
            dialled.add(target)
            one.on_dial_failure(target, ConnectionFailure("no route"), True, now)
    assert dialled == {"host2:6783", address(2)}


def test_lost_neighbour_is_redialled_after_a_short_backoff() -> None:
    one = knowing(2)
    one.plan(0.0)
    one.on_connect(1, name(2), address(2), True, address(2), 0.0)
    one.plan(0.0)
    one.on_disconnect(1, ConnectionFailure("closed"), 100.0)
    assert one.plan(100.0).addresses_to_dial == ()
    assert one.plan(one.next_plan_at()).addresses_to_dial == (address(2),)


def test_connection_limit_stops_discovery_but_not_the_user() -> None:
    one = knowing(*MANY, conn_limit=3)
    assert len(one.plan(0.0).addresses_to_dial) == 3
    assert one.next_plan_at() == DIAL_LIMIT_S
    one.add_targets(["host1"], 0.0)
    assert one.plan(0.0).addresses_to_dial == ("host1:6783",)


def test_next_peer_replaces_an_unreachable_neighbour() -> None:
    one, _ = settled()
    lost = replaceable()
    one.on_disconnect(lost, ConnectionFailure("no route"), 100.0)
    now, dialled = 100.0, set[str]()
    while now < 130.0:
        for target in one.plan(now).addresses_to_dial:
            dialled.add(target)
            one.on_dial_failure(target, ConnectionFailure("no route"), True, now)
        now = max(now + 0.1, min(one.next_plan_at(), 130.0))
    assert address(lost) in dialled
    assert dialled - {address(lost)}


def test_neighbour_without_an_address_is_replaced_when_it_does_not_come() -> None:
    one = knowing(*MANY, parallel_dials=1000)
    nowhere = replaceable()
    one.set_known_peers({**known(*MANY), name(nowhere): ()}, 0.0)
    first = set(one.plan(0.0).addresses_to_dial)
    for each in sorted(first):
        peer = int(each.split(":", maxsplit=1)[0].rsplit(".", maxsplit=1)[1])
        one.on_connect(peer, name(peer), each, True, each, 0.0)
    one.plan(0.0)
    assert one.next_plan_at() == NO_ADDRESS_TIMEOUT_S
    assert set(one.plan(NO_ADDRESS_TIMEOUT_S).addresses_to_dial) - first


def test_surplus_connection_is_closed_after_a_while() -> None:
    one, neighbours = settled()
    extra = next(each for each in MANY if each not in neighbours)
    one.on_connect(9, name(extra), address(extra), True, address(extra), 1.0)
    assert one.plan(1.0).connections_to_close == ()
    assert one.next_plan_at() == 1.0 + SURPLUS_AFTER_S
    assert one.plan(1.0 + SURPLUS_AFTER_S).connections_to_close == (9,)


def test_inbound_connection_is_never_closed_as_surplus() -> None:
    one, neighbours = settled()
    extra = next(each for each in MANY if each not in neighbours)
    one.on_connect(9, name(extra), address(extra), False, None, 1.0)
    assert one.plan(1.0) == DialPlan()
    assert one.next_plan_at() == inf


def test_connection_of_a_user_target_is_never_closed() -> None:
    one, neighbours = settled()
    extra = next(each for each in MANY if each not in neighbours)
    one.add_targets(["host"], 1.0)
    one.plan(1.0)
    one.on_connect(9, name(extra), address(extra), True, "host:6783", 1.0)
    assert one.plan(1e3).connections_to_close == ()


def test_surplus_connections_stay_while_a_neighbour_is_missing() -> None:
    one, neighbours = settled()
    extra = next(each for each in MANY if each not in neighbours)
    one.on_connect(9, name(extra), address(extra), True, address(extra), 1.0)
    one.on_disconnect(neighbours[0], ConnectionFailure("closed"), 2.0)
    one.plan(2.0)
    one.plan(one.next_plan_at())
    assert one.plan(50.0).connections_to_close == ()
    one.on_connect(neighbours[0], name(neighbours[0]), address(neighbours[0]), True, address(neighbours[0]), 51.0)
    assert one.plan(51.0).connections_to_close == (9,)


def test_mesh_around_the_bound_does_not_flap() -> None:
    one = knowing(*range(2, 40), parallel_dials=1000)
    sparse = set(one.plan(0.0).addresses_to_dial)
    one.set_known_peers(known(*range(2, 30)), 1.0)
    assert len(one.plan(1.0).addresses_to_dial) < 28 - len(sparse)
    one.set_known_peers(known(*range(2, 20)), 2.0)
    one.plan(2.0)
    assert len(one.target_views()) == 18


def test_order_of_what_is_known_does_not_matter() -> None:
    one, other = planner(), planner()
    one.set_known_peers(known(*MANY), 0.0)
    other.set_known_peers(dict(reversed(known(*MANY).items())), 0.0)
    assert one.plan(0.0) == other.plan(0.0)


@pytest.mark.parametrize("is_configured", [False, True])
@pytest.mark.parametrize(
    ("reason", "dials"),
    [
        (ConnectionFailure("closed port", FailureCode.REFUSED), range(RESTART_REFUSALS - 1, RESTART_REFUSALS + 2)),
        (ConnectionFailure("no route to host", FailureCode.NO_ROUTE), range(1, 2)),
    ],
)
def test_a_restarting_peer_is_dialled_only_at_its_last_address(
    is_configured: bool, reason: ConnectionFailure, dials: range
) -> None:
    one, other = planner(), "[2001:db8::2]:6783"
    one.add_targets([address(2)] if is_configured else [], 0.0)
    one.set_known_peers({name(2): (address(2), other)}, 0.0)
    one.plan(0.0)
    one.on_connect(7, name(2), address(2), True, address(2), 0.0)
    one.on_disconnect(7, ConnectionFailure("closed"), 100.0)
    dialled: list[str] = []
    while other not in dialled:
        now = one.next_plan_at()
        for target in one.plan(now).addresses_to_dial:
            dialled.append(target)
            one.on_dial_failure(target, reason, True, now)
    assert dialled.index(other) in dials


@pytest.mark.parametrize("is_configured", [False, True])
def test_a_restarting_neighbour_that_had_dialled_in_is_dialled_only_at_that_address(is_configured: bool) -> None:
    one, other = planner(), "[2001:db8::2]:6783"
    one.add_targets([address(2)] if is_configured else [], 0.0)
    one.on_connect(7, name(2), address(2), False, None, 0.0)  # before gossip has announced the peer
    one.set_known_peers({name(2): (other, address(2))}, 0.0)
    one.plan(0.0)
    one.on_disconnect(7, ConnectionFailure("closed"), 100.0)
    for now in (110.0, 120.0):
        assert one.plan(now).addresses_to_dial == (address(2),)
        one.on_dial_failure(address(2), ConnectionFailure("closed port", FailureCode.REFUSED), True, now)
        assert one.plan(now).addresses_to_dial == ()
