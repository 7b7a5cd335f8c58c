"""The standby's heartbeat, and the evidence that it needs for a takeover."""

from ipaddress import ip_address
from math import inf

import pytest

from weave.model.names import PeerName
from weave.traffic.vip.core.eligibility import Nic
from weave.traffic.vip.core.events import AskWitnesses, HostStates, Probe
from weave.traffic.vip.core.failover import MonitoredVipGroup, OwnerMonitor
from weave.traffic.vip.limits import ACQUISITION_GRACE_S, HEARTBEAT_S, LEASE_S

ME, OWNER, WITNESS = (PeerName(f"02:00:00:00:00:0{number}") for number in (1, 2, 3))
VIP, OWNER_IP = ip_address("fd00::50"), ip_address("fd00::2")
NIC = Nic(2, "eth0", "02:00:00:00:01:01", ip_address("fd00::1"))
NIC4 = Nic(2, "eth0", "02:00:00:00:01:01", ip_address("192.0.2.1"))


def takeover_at(connected, replies, *, answering=(), restarting=(), sender=OWNER_IP, is_being_acquired=False, nic=NIC):
    """Return when the standby takes over, if the VIP's last answer is at 0.5 s. `replies` are those of the peers."""
    monitor, hosts = OwnerMonitor(ME), HostStates(frozenset({ME, *connected}), frozenset(restarting))
    monitor.set_groups([MonitoredVipGroup(OWNER, nic, (VIP,), False, is_being_acquired)], 0.0)
    while (now := monitor.deadline()) < 30:
        effects = []
        if monitor.tick(hosts, now, effects):
            return now
        for effect in effects:
            if isinstance(effect, AskWitnesses):
                for peer in replies.keys() & effect.peers:
                    monitor.record_witness(VIP, peer, now, is_answered=replies[peer])
            elif isinstance(effect, Probe) and (effect.address in answering or (now < 1 and not is_being_acquired)):
                monitor.record_answer(effect.address, sender, hosts, now)
    return inf


@pytest.mark.parametrize(
    ("connected", "replies", "expected"),
    [
        ({OWNER}, {}, 1.8),
        ({OWNER, WITNESS}, {WITNESS: False}, 1.8),
        ({OWNER, WITNESS}, {WITNESS: True}, inf),
        ({OWNER, WITNESS}, {WITNESS: False, OWNER: True}, inf),
        ({OWNER, WITNESS}, {OWNER: False}, inf),
        ({OWNER, WITNESS}, {}, inf),
    ],
)
def test_an_owner_has_failed_only_if_a_witness_confirms_it_and_no_host_vetoes(connected, replies, expected):
    assert takeover_at(connected, replies) == pytest.approx(expected)


def test_a_stalled_router_is_no_failure_while_the_kernel_answers_for_the_vip():
    assert takeover_at({OWNER}, {}, answering={VIP}) == inf


@pytest.mark.parametrize(("connected", "restarting"), [({OWNER}, ()), ((), {OWNER})])
def test_a_slow_owner_of_an_ipv6_vip_gets_the_time_of_the_lease(connected, restarting):
    delay_s = takeover_at(connected, {}, answering={OWNER_IP}, restarting=restarting) - 1.5
    assert LEASE_S <= delay_s <= LEASE_S + HEARTBEAT_S


def test_a_crashed_owner_of_an_ipv6_vip_gets_no_extra_time():
    assert takeover_at((), {}, answering={OWNER_IP}) == pytest.approx(1.8)


def test_an_owner_whose_router_has_not_answered_yet_may_be_starting():
    assert takeover_at((), {}, sender=VIP) >= 1.5 + LEASE_S


def test_the_address_of_an_owner_is_kept_when_its_vips_are_regrouped():
    monitor, hosts, other_vip = OwnerMonitor(ME), HostStates(frozenset({ME})), ip_address("fd00::51")
    monitor.set_groups([MonitoredVipGroup(OWNER, NIC, (VIP, other_vip), False, False)], 0.0)
    monitor.record_answer(VIP, OWNER_IP, hosts, 0.0)
    monitor.set_groups([MonitoredVipGroup(OWNER, NIC, (other_vip,), False, False)], 0.0)
    effects = []
    for now in (0.5, 1.0):
        monitor.tick(hosts, now, effects)
    assert Probe(NIC, OWNER_IP) in effects


def test_a_new_owner_gets_time_for_its_conflict_probes():
    assert ACQUISITION_GRACE_S <= takeover_at({OWNER}, {}, is_being_acquired=True, nic=NIC4) < LEASE_S
