"""What the user asked for: targets, without and with discovery."""

from math import inf
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.unit.mesh.dialing.peers import address, known, name
from weave.errors import LocalError
from weave.mesh.dialing import planner as planner_module
from weave.mesh.dialing.attempts import YIELD_S
from weave.mesh.dialing.backoff import LONGEST_RETRY_S
from weave.mesh.dialing.planner import DIAL_LIMIT_S, DialPlan, DialPlanner, PlannerConfig
from weave.mesh.handshake.reasons import MAX_DETAIL_CHARACTERS, HandshakeRefused, RefusalReason
from weave.model.connection_failures import ConnectionFailure

HOST = "10.0.0.2"
KEY = "10.0.0.2:6783"


def planner(*, me: int = 1, seed: int = 1, **config: bool | int) -> DialPlanner:
    settings = PlannerConfig(**{"discovery": False, **config})  # type: ignore[arg-type]
    return DialPlanner(local_peer=name(me), rng=Random(seed), config=settings)


def with_target(*addresses: str) -> DialPlanner:
    made = planner()
    made.add_targets(addresses or [HOST], 0.0)
    return made


def state(of: DialPlanner) -> list[str]:
    return [view.state for view in of.target_views()]


def test_nothing_to_do_without_targets() -> None:
    idle = planner()
    assert idle.plan(0.0) == DialPlan()
    assert idle.next_plan_at() == inf


def test_first_dial_is_at_once_and_only_once() -> None:
    one = with_target()
    assert one.next_plan_at() == 0.0
    assert state(one) == ["waiting"]
    assert one.plan(0.0).addresses_to_dial == (KEY,)
    assert one.plan(0.1).addresses_to_dial == ()
    assert state(one) == ["connecting"]


def test_one_address_in_two_spellings_is_one_target() -> None:
    assert with_target(HOST, KEY, " 10.0.0.2 ").plan(0.0).addresses_to_dial == (KEY,)


def test_a_name_keeps_its_text_and_is_dialled_with_the_port() -> None:
    one = with_target("Host1")
    assert one.plan(0.0).addresses_to_dial == ("host1:6783",)
    assert one.target_views()[0].address == "Host1"


def test_bad_address_refuses_all_of_the_call() -> None:
    one = planner()
    with pytest.raises(LocalError):
        one.add_targets([HOST, "10.0.0"], 0.0)
    assert one.target_views() == []


def test_too_many_targets_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(planner_module, "MAX_USER_TARGETS", 2)
    with pytest.raises(LocalError, match="more than 2"):
        with_target("a", "b", "c")


def test_failure_is_shown_with_its_reason_and_retried() -> None:
    one = with_target()
    one.plan(0.0)
    one.on_dial_failure(KEY, ConnectionFailure("connection refused"), True, 1.0)
    (view,) = one.target_views()
    assert (view.state, view.state_reason) == ("failed", "connection refused")
    assert view.next_retry_at is not None
    assert view.describe(1.0).startswith("connection refused; retry in ")
    assert one.plan(1.0).addresses_to_dial == ()
    assert one.next_plan_at() == view.next_retry_at
    assert one.plan(one.next_plan_at()).addresses_to_dial == (KEY,)
    assert state(one) == ["retrying"]


def test_permanent_failure_is_not_retried_until_connect() -> None:
    one = with_target()
    one.plan(0.0)
    one.on_dial_failure(KEY, ConnectionFailure("this is ourselves"), False, 1.0)
    assert one.plan(1e6) == DialPlan()
    assert one.next_plan_at() == inf
    assert one.target_views()[0].next_retry_at is None
    assert "not retried" in one.target_views()[0].describe(1.0)
    one.add_targets([HOST], 1e6)
    assert one.plan(1e6).addresses_to_dial == (KEY,)


def test_asking_again_dials_at_once() -> None:
    one = with_target()
    one.plan(0.0)
    one.on_dial_failure(KEY, ConnectionFailure("no route"), True, 1.0)
    one.add_targets([HOST], 1.1)
    assert one.plan(1.1).addresses_to_dial == (KEY,)


def test_connected_target_is_left_alone() -> None:
    one = with_target()
    one.plan(0.0)
    one.on_connect(1, name(2), KEY, True, KEY, 1.0)
    assert state(one) == ["connected"]
    assert one.target_views()[0].peer == name(2)
    assert one.plan(1.0) == DialPlan()
    assert one.next_plan_at() == inf


def test_target_of_a_peer_that_connects_to_us_is_not_dialled_again() -> None:
    one = with_target("host1")
    one.plan(0.0)
    one.on_connect(1, name(2), KEY, True, "host1:6783", 1.0)
    one.on_disconnect(1, ConnectionFailure("closed"), 2.0)
    one.on_connect(2, name(2), "10.0.0.2:50000", False, None, 2.1)
    assert state(one) == ["connected"]
    assert one.plan(1e6) == DialPlan()


def test_inbound_peer_seen_at_the_target_counts_as_connected() -> None:
    one = with_target(address(2))
    one.on_connect(1, name(2), address(2).replace("6783", "50000"), False, None, 0.0)
    one.set_known_peers(known(2), 0.0)
    assert state(one) == ["connected"]
    assert one.plan(0.0) == DialPlan()


def test_peer_that_claims_the_target_from_elsewhere_does_not_count() -> None:
    one = with_target(address(2))
    one.on_connect(1, name(3), "10.9.9.9:50000", False, None, 0.0)
    one.set_known_peers({name(3): (address(2),)}, 0.0)
    assert one.plan(0.0).addresses_to_dial == (address(2),)


def test_lost_connection_is_dialled_again_soon() -> None:
    one = with_target()
    one.plan(0.0)
    one.on_connect(1, name(2), KEY, True, KEY, 1.0)
    one.on_disconnect(1, ConnectionFailure("heartbeats missing"), 100.0)
    assert one.target_views()[0].state_reason == "heartbeats missing"
    one.plan(100.0)
    assert 100.5 <= one.next_plan_at() <= 101.5


def test_second_connection_to_the_same_peer_may_go() -> None:
    one = with_target("a", "b")
    assert one.plan(0.0).addresses_to_dial == ("a:6783", "b:6783")
    one.on_connect(1, name(2), KEY, True, "a:6783", 1.0)
    one.on_connect(2, name(2), KEY, True, "b:6783", 1.0)
    one.on_disconnect(2, ConnectionFailure("duplicate"), 1.0)
    assert state(one) == ["connected", "connected"]
    assert one.plan(1e6) == DialPlan()


def test_short_connections_do_not_reset_the_backoff() -> None:
    one, now, delays = with_target(), 0.0, []
    for conn in range(12):
        assert one.plan(now).addresses_to_dial == (KEY,)
        one.on_connect(conn, name(2), KEY, True, KEY, now)
        one.on_disconnect(conn, ConnectionFailure("closed at once"), now + 1.0)
        one.plan(now + 1.0)
        delays.append(one.next_plan_at() - now - 1.0)
        now = one.next_plan_at()
    assert max(delays) > 15.0


def test_replace_drops_the_other_targets() -> None:
    one = with_target("a", "b")
    one.plan(0.0)
    one.add_targets(["b", "c"], 1.0, replace=True)
    assert [view.address for view in one.target_views()] == ["b", "c"]
    assert one.plan(1.0).addresses_to_dial == ("c:6783",)
    one.add_targets([], 2.0, replace=True)
    assert one.target_views() == []


def test_forgotten_target_is_not_dialled_and_its_late_answer_is_ignored() -> None:
    one = with_target()
    one.plan(0.0)
    one.forget_addresses(["10.0.0.2:6783", "no address!"], 1.0)
    one.on_dial_failure(KEY, ConnectionFailure("refused"), True, 2.0)
    assert one.target_views() == []
    assert one.plan(1e6) == DialPlan()


def test_forget_keeps_the_connection() -> None:
    one = with_target()
    one.plan(0.0)
    one.on_connect(1, name(2), KEY, True, KEY, 1.0)
    one.forget_addresses([HOST], 2.0)
    assert one.plan(1e6) == DialPlan()


def test_dial_without_an_answer_fails_in_the_end() -> None:
    one = with_target()
    one.plan(0.0)
    assert one.next_plan_at() == DIAL_LIMIT_S
    one.plan(DIAL_LIMIT_S)
    assert one.target_views()[0].state_reason == "no answer to the dial"
    assert one.plan(one.next_plan_at()).addresses_to_dial == (KEY,)


def test_dials_in_parallel_are_bounded_and_all_get_their_turn() -> None:
    many = planner(parallel_dials=2)
    many.add_targets(["a", "b", "c"], 0.0)
    assert many.plan(0.0).addresses_to_dial == ("a:6783", "b:6783")
    assert many.next_plan_at() == DIAL_LIMIT_S
    many.on_dial_failure("a:6783", ConnectionFailure("refused"), True, 1.0)
    assert many.plan(1.0).addresses_to_dial == ("c:6783",)


def test_without_discovery_only_targets_are_dialled_and_nothing_is_closed() -> None:
    one = with_target()
    one.set_known_peers(known(*range(2, 200)), 0.0)
    assert one.plan(0.0).addresses_to_dial == (KEY,)
    one.on_connect(1, name(100), address(100), True, address(100), 0.0)
    assert one.plan(1e6).connections_to_close == ()


def test_unknown_connections_and_dials_are_ignored() -> None:
    one = planner()
    one.on_disconnect(7, ConnectionFailure("never was"), 0.0)
    one.on_dial_failure("10.0.0.9:1", ConnectionFailure("never dialled"), True, 0.0)
    one.on_dial_failure("not an address", ConnectionFailure("never dialled"), True, 0.0)
    assert one.plan(0.0) == DialPlan()


def test_reason_is_kept_short() -> None:
    one = with_target()
    one.plan(0.0)
    one.on_dial_failure(KEY, ConnectionFailure("x" * 10_000), True, 0.0)
    assert len(one.target_views()[0].state_reason) <= 400


def test_no_handshake_refusal_is_truncated() -> None:
    longest = max(RefusalReason, key=lambda reason: len(reason.message))
    text = str(HandshakeRefused(longest, f"reported by the other end: {'x' * MAX_DETAIL_CHARACTERS}"))
    one = with_target()
    one.plan(0.0)
    one.on_dial_failure(KEY, ConnectionFailure(text), True, 0.0)
    assert one.target_views()[0].state_reason == text


@pytest.mark.slow
@settings(max_examples=50, deadline=None)
@given(
    fates=st.lists(st.tuples(st.sampled_from(["refuse", "drop", "live", "silent"]), st.floats(0, 100)), max_size=40),
    seed=st.integers(0, 1000),
)
def test_target_is_dialled_again_within_the_longest_backoff(fates: list[tuple[str, float]], seed: int) -> None:
    one, now = planner(seed=seed), 0.0
    one.add_targets([HOST], now)
    for conn, (fate, duration) in enumerate(fates):
        assert one.plan(now).addresses_to_dial == (KEY,)
        assert one.next_plan_at() > now
        now += duration if fate != "silent" else DIAL_LIMIT_S
        if fate == "refuse":
            one.on_dial_failure(KEY, ConnectionFailure("refused"), True, now)
        elif fate != "silent":
            one.on_connect(conn, name(2), KEY, True, KEY, now)
            now += 61.0 if fate == "live" else 1.0
            one.on_disconnect(conn, ConnectionFailure("gone"), now)
        one.plan(now)
        assert one.next_plan_at() <= now + LONGEST_RETRY_S
        now = max(now, one.next_plan_at())


def test_inbound_dial_postpones_the_outbound_dial() -> None:
    one = with_target(HOST, "10.0.0.3")
    one.on_inbound_dial(HOST, 0.0)
    assert one.plan(0.0).addresses_to_dial == ("10.0.0.3:6783",)
    assert one.next_plan_at() == YIELD_S
    one.on_inbound_dial(HOST, YIELD_S)  # again, in vain
    assert one.plan(YIELD_S).addresses_to_dial == (KEY,)


def test_an_inbound_connection_clears_the_failure_of_the_dial_to_its_host() -> None:
    one = with_target()
    one.plan(0.0)
    one.on_dial_failure(KEY, RefusalReason.WRONG_PASSWORD.to_failure(), True, 0.0)
    one.on_connect(1, name(2), f"{HOST}:40000", False, None, 0.1)
    one.on_disconnect(1, ConnectionFailure("no answer"), 0.2)
    assert [view.failure for view in one.target_views()] == [None]
