"""The standby's heartbeat, and the evidence that it needs for a takeover."""

from ipaddress import ip_address
from math import inf

import pytest

from weave.features.vip.eligibility import Nic
from weave.features.vip.events import AskWitnesses, HostStates, Probe
from weave.features.vip.failover import MonitoredVipGroup, OwnerMonitor
from weave.features.vip.limits import ACQUISITION_GRACE_S, HEARTBEAT_S, LEASE_S
from weave.names import PeerName

ME, OWNER, WITNESS = (PeerName(f"02:00:00:00:00:0{number}") for number in (1, 2, 3))
VIP, OWNER_IP = ip_address("fd00::50"), ip_address("fd00::2")
NIC = Nic(2, "eth0", "02:00:00:00:01:01", ip_address("fd00::1"))


def takeover_at(connected, replies, *, answering=(), restarting=(), is_being_acquired=False):
    """Return when the standby takes over, if the VIP's last answer is at 0.5 s. `replies` are those of the peers."""
    monitor, hosts = OwnerMonitor(ME), HostStates(frozenset({ME, *connected}), frozenset(restarting))
    monitor.set_groups([MonitoredVipGroup(OWNER, NIC, (VIP,), False, is_being_acquired)], 0.0)
    while (now := monitor.deadline()) < 30:
        effects = []
        if monitor.tick(hosts, now, effects):
            return now
        for effect in effects:
            if isinstance(effect, AskWitnesses):
                for peer in replies.keys() & effect.peers:
                    monitor.record_witness(VIP, peer, now, is_answered=replies[peer])
            elif isinstance(effect, Probe) and (effect.address in answering or (now < 1 and not is_being_acquired)):
                monitor.record_answer(effect.address, OWNER_IP, hosts, now)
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


def test_a_new_owner_gets_time_for_its_conflict_probes():
    assert ACQUISITION_GRACE_S <= takeover_at({OWNER}, {}, is_being_acquired=True) < inf
