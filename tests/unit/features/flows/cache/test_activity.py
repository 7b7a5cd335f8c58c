"""The selection of busy ports."""

import pytest

from weave.features.flows.cache.activity import (
    CNI_CHAIN_S,
    EARLY_PERIOD_S,
    EARLY_POLL_S,
    IDLE_PORT_S,
    MAX_PORTS,
    BusyPortDetector,
    PacketCounts,
    read_packet_counts,
)

WEB, DB = 11, 12


def busy_ports(activity: BusyPortDetector, packets: dict[int, int], now: float) -> set[int]:
    activity.update({port: PacketCounts(from_container=count) for port, count in packets.items()}, now)
    return {*activity.busy_ports}


def test_a_port_has_the_programs_from_its_first_busy_second_until_it_is_idle_or_gone() -> None:
    activity = BusyPortDetector()
    assert busy_ports(activity, {WEB: 1000, DB: 0}, 0) == set()
    assert busy_ports(activity, {WEB: 1100, DB: 100}, 1) == {WEB, DB}
    assert busy_ports(activity, {WEB: 1101}, 2) == {WEB}
    assert busy_ports(activity, {WEB: 1102}, 1 + IDLE_PORT_S) == set()


def test_floods_do_not_select_a_port_while_later_cni_plugins_may_still_configure_it() -> None:
    activity = BusyPortDetector(receiver_delay_s=CNI_CHAIN_S)
    for second in range(int(CNI_CHAIN_S) + 1):
        activity.update({WEB: PacketCounts(100 * second, 0), DB: PacketCounts(3, 100 * second)}, second)
        assert (WEB in activity.busy_ports, DB in activity.busy_ports) == (second >= 1, second >= CNI_CHAIN_S)


def test_at_the_limit_a_busy_port_replaces_only_a_much_slower_port() -> None:
    activity, first, late = BusyPortDetector(), range(MAX_PORTS), MAX_PORTS
    busy_ports(activity, dict.fromkeys([*first, late], 0), 0)
    busy_ports(activity, {**dict.fromkeys(first, 100), late: 0}, 1)
    assert busy_ports(activity, {**dict.fromkeys(first, 200), late: 150}, 2) == {*first}
    assert busy_ports(activity, {**dict.fromkeys(first, 300), 0: 260, late: 300}, 3) == {*first[1:], late}


def test_many_ports_are_polled_less_often_and_need_the_same_rate() -> None:
    activity, idle = BusyPortDetector(), dict.fromkeys(range(800), 0)
    busy_ports(activity, idle, 100)
    assert activity.next_poll_at == 117
    assert busy_ports(activity, {**idle, WEB: 49 * 17, DB: 50 * 17}, 117) == {DB}


def test_a_new_port_is_selected_before_the_next_whole_second() -> None:
    activity = BusyPortDetector()
    busy_ports(activity, {}, 100)
    activity.expect_traffic({WEB}, 100.1)
    assert busy_ports(activity, {WEB: 0}, activity.next_poll_at) == set()
    assert busy_ports(activity, {WEB: 30}, activity.next_poll_at) == set()
    assert busy_ports(activity, {WEB: 60}, activity.next_poll_at) == {WEB}
    assert activity.next_poll_at < 101


def test_the_early_polls_end_and_a_detach_does_not_restart_them() -> None:
    activity = BusyPortDetector()
    busy_ports(activity, {WEB: 0, DB: 0}, 0)
    assert activity.next_poll_at == EARLY_POLL_S
    busy_ports(activity, {WEB: 0, DB: 0}, EARLY_PERIOD_S)
    activity.expect_traffic({WEB}, EARLY_PERIOD_S)
    assert activity.next_poll_at == EARLY_PERIOD_S + 1


def test_the_early_polls_back_off() -> None:
    activity, polls = BusyPortDetector(), [0.0]
    while polls[-1] < EARLY_PERIOD_S:
        busy_ports(activity, {WEB: 0}, polls[-1])
        polls.append(activity.next_poll_at)
    assert polls[:6] == pytest.approx([0, 0.1, 0.2, 0.3, 0.4, 0.5])
    assert len(polls) <= 22


def test_an_early_poll_keeps_the_limit() -> None:
    activity, ports = BusyPortDetector(), range(MAX_PORTS + 1)
    busy_ports(activity, dict.fromkeys(ports, 0), 0)
    assert len(busy_ports(activity, dict.fromkeys(ports, 100), EARLY_POLL_S)) == MAX_PORTS


def test_a_new_port_that_only_receives_is_selected_after_a_whole_second() -> None:
    activity = BusyPortDetector()
    activity.update({}, 0)
    for now, received in ((0.1, 0), (0.5, 100), (1, 200)):
        activity.update({WEB: PacketCounts(to_container=received)}, now)
        assert not activity.busy_ports
    activity.update({WEB: PacketCounts(to_container=300)}, 2)
    assert {*activity.busy_ports} == {WEB}


def test_a_port_receives_what_its_container_sends() -> None:
    counts = read_packet_counts("Inter-|\n face |\nvethwe1:9000 30 0 0 0 0 0 0 8000 12 0 0 0 0 0 0\n")
    assert counts == {"vethwe1": PacketCounts(from_container=30, to_container=12)}
