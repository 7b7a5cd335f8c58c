"""All hosts adopt the smallest MTU immediately, and raise it only after no host has needed it for a while."""

import pytest

from weave.model.names import PeerName
from weave.net.limits import MTU_RAISE_S
from weave.net.mtu import SegmentMtu, new_container_mtu, read_claim

H2, H3 = PeerName("02:00:00:00:00:02"), PeerName("02:00:00:00:00:03")


def test_the_weakest_host_decides_at_once() -> None:
    mtu = SegmentMtu(1450, present=1450, floor=576)
    assert mtu.update({H2: 1410, H3: 1350}, 0.0) == 1350
    assert mtu.weakest == H3
    assert mtu.explain({H3: "h3"}, 0.0) == "h3 supports no larger MTU; this host supports 1450"


def test_hosts_that_carry_more_change_nothing() -> None:
    mtu = SegmentMtu(1350, present=1350, floor=576)
    assert mtu.update({H2: 1410}, 0.0) == 1350
    assert (mtu.weakest, mtu.explain({}, 0.0)) == (None, "")


def test_it_rises_only_after_the_weak_host_was_away_for_long() -> None:
    mtu = SegmentMtu(1450, present=1450, floor=576)
    mtu.update({H2: 1350}, 0.0)
    assert mtu.update({}, 10.0) == 1350
    assert mtu.explain({}, 10.0) == (
        "the host that needed it has left; it will be raised in 300 s; this host supports 1450"
    )
    assert mtu.deadline() == 10.0 + MTU_RAISE_S
    assert mtu.update({}, mtu.deadline() - 1) == 1350
    assert mtu.update({}, mtu.deadline()) == 1450
    assert mtu.deadline() == float("inf")


def test_a_host_that_flaps_changes_nothing() -> None:
    mtu = SegmentMtu(1450, present=1450, floor=576)
    seen = {mtu.update({H2: 1350} if at % 200 < 100 else {}, float(at)) for at in range(0, 2000, 50)}
    assert seen == {1350}


def test_what_the_bridge_has_is_kept_at_the_start() -> None:
    mtu = SegmentMtu(1450, present=1350, floor=576)
    assert mtu.update({}, 0.0) == 1350
    assert mtu.update({}, MTU_RAISE_S) == 1450


def test_mtu_stops_at_the_floor_and_explains_why() -> None:
    mtu = SegmentMtu(1450, present=1450, floor=1280)
    assert mtu.update({H2: 600}, 0.0) == 1280
    assert mtu.explain({H2: "h2"}, 0.0) == "h2 supports only 600, which is too low: large packets do not reach it"


@pytest.mark.parametrize(
    ("value", "claim"),
    [(1450, 1450), (576, 576), (None, None), ("1450", None), (True, None), (575, None), (1 << 20, None), (-1, None)],
)
def test_nonsense_is_no_claim(value: object, claim: int | None) -> None:
    assert read_claim(value) == claim


@pytest.mark.parametrize(
    ("has", "before", "after", "gets"),
    [
        (1450, 1450, 1350, 1350),
        (1350, 1350, 1450, 1450),
        (1300, 1450, 1350, None),
        (1300, 1350, 1450, None),
        (1400, 1450, 1350, 1350),
        (1350, 1350, 1350, None),
        (1450, 1350, 1350, 1350),
    ],
)
def test_interfaces_follow_the_overlay_mtu_unless_configured_smaller(
    has: int, before: int, after: int, gets: int | None
) -> None:
    assert new_container_mtu(has, before, after) == gets
