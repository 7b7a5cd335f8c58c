"""What was repaired recent."""

from weave.net.repairs import MAX_REPAIRS, RECENT_S, DriftRepairLog


def test_repairs_are_reported_until_they_expire() -> None:
    repairs = DriftRepairLog()
    repairs.record("firewall", "left by an earlier router", 0)
    repairs.is_startup_complete = True
    for at in (1.0, 5.0):
        repairs.record("firewall", "dropped packets", at)
    repairs.record("bridge", "was down", 9)
    assert [(item.repaired_at, item.drifted_component) for item in repairs.recent_repairs(10)] == [
        (9, "bridge"),
        (5, "firewall"),
    ]
    assert [item.drifted_component for item in repairs.recent_repairs(RECENT_S + 6)] == ["bridge"]


def test_number_of_repairs_is_bounded() -> None:
    repairs = DriftRepairLog()
    repairs.is_startup_complete = True
    for number in range(3 * MAX_REPAIRS):
        repairs.record("bridge", str(number), number)
    assert len(repairs.recent_repairs(0)) == MAX_REPAIRS
