"""Random faults against the VIP lifecycle: `python -m tests.sim.vips --seeds 1000`.

After each fault, or burst of faults, has settled:

* at most one host answers for a VIP in each connected LAN, and one does wherever a host is eligible;
* the client's ARP cache names the owner;
* a fault of another host has not moved the VIP, nor interrupted its owner;
* an owner that has released a VIP on purpose has sent its connections to the new owner, before and after the move.
"""

import argparse
import sys
import time
from collections import Counter
from collections.abc import Callable
from random import Random

from tests.sim.vip_lan import CLIENT_SEGMENT, Host, Lan
from weave.model.addresses import IPAddress
from weave.traffic.vip.core import events
from weave.traffic.vip.limits import BACKOFF_S

FAULTS_PER_SEED = 5
SETTLE_S = 20.0
FAILOVER_S = 1.5
LOG_SHOWN_LINES = 60
Repair = Callable[[], None]


def restart(lan: Lan, host: Host) -> None:
    host.stop(is_restart=True)
    lan.run(lan.rng.uniform(1.1, 10))
    host.start()


def quick_crash(lan: Lan, host: Host) -> None:
    host.kill()
    lan.run(lan.rng.uniform(0.1, 3))
    host.start()


def reboot(lan: Lan, host: Host) -> None:
    host.power_off()
    lan.run(lan.rng.uniform(0.5, 10))
    host.start()


def switch_outage(lan: Lan, _host: Host) -> None:
    repairs = [isolate(lan, host) for host in lan.hosts if host.segment == CLIENT_SEGMENT]
    lan.run(lan.rng.choice((2, 15)) * lan.rng.random())
    for repair in repairs:
        repair()


def gateway_outage(lan: Lan, _host: Host) -> None:
    hosts = [host for host in lan.hosts if host.has_gateway]
    for has_gateway in (False, True):
        for host in hosts:
            host.has_gateway = has_gateway
        lan.run(0 if has_gateway else lan.rng.uniform(1, 15))


def crash(_lan: Lan, host: Host) -> Repair:
    host.kill()
    return host.start


def power_cut(_lan: Lan, host: Host) -> Repair:
    host.power_off()
    return host.start


def stop(lan: Lan, host: Host) -> Repair:
    host.stop(is_restart=False)
    lan.run(1.1)
    return host.start


def isolate(lan: Lan, host: Host, segment: int | None = None) -> Repair:
    return _set(lan, host, "segment", segment or next(lan.counter))


def move_behind_other_switch(lan: Lan, host: Host) -> Repair:
    """Isolate a host in a segment that it may share with other hosts."""
    return isolate(lan, host, -1)


def leave_mesh(lan: Lan, host: Host) -> Repair:
    return _set(lan, host, "is_in_mesh", False)


def drain(lan: Lan, host: Host) -> Repair:
    return _set(lan, host, "is_drained", True)


def cordon(lan: Lan, host: Host) -> Repair:
    return _set(lan, host, "is_cordoned", True)


def lose_gateway(lan: Lan, host: Host) -> Repair:
    return _set(lan, host, "has_gateway", False)


def _set(lan: Lan, host: Host, attribute: str, value: object) -> Repair:
    def assign(new: object) -> None:
        setattr(host, attribute, new)
        lan.update_mesh()

    before = getattr(host, attribute)
    assign(value)
    return lambda: assign(before)


HARMLESS_TO_OWNER = (restart, quick_crash, switch_outage, gateway_outage, leave_mesh)
PLANNED = (stop, drain, cordon)
PARTITIONS = (switch_outage, isolate, move_behind_other_switch, leave_mesh)
FAULTS = tuple(dict.fromkeys((*HARMLESS_TO_OWNER, *PLANNED, *PARTITIONS, reboot, crash, power_cut, lose_gateway)))
Fault = Callable[[Lan, Host], Repair | None]


class Scenario:
    """One seed: a random LAN, and a series of faults and repairs."""

    def __init__(self, seed: int) -> None:
        rng = Random(seed)
        hosts = rng.choice((2, 2, 3, 3, 4))
        rng.random()  # the seeds that `test_vips` lists reproduce their faults only with this draw
        self.lan = Lan(rng, hosts, rng.choice((1, 1, 2)), has_gateway=rng.random() < 0.8)
        if rng.random() < 0.2:
            self.lan.preferred = frozenset({rng.choice(self.lan.hosts).name})
        self.counts = Counter[str]()
        self._repairs: dict[Host, tuple[Fault, Repair]] = {}

    def run(self) -> None:
        lan = self.lan
        for host in lan.hosts:
            host.start()
        lan.run(6)
        self._check_stable_state()
        for _ in range(FAULTS_PER_SEED):
            if lan.rng.random() < 0.25:
                self._run_burst()
            else:
                self._run_single_change()
            self._check_stable_state()

    def _change(self, host: Host) -> tuple[Fault, bool]:
        """Repair a host's fault, or inject a fault. Return the fault, and whether it was repaired."""
        lan = self.lan
        if host in self._repairs:
            fault, repair = self._repairs.pop(host)
            lan.log.append((lan.now, host, f"repair {fault.__name__}"))
            repair()
            return fault, True
        fault = lan.rng.choice(FAULTS)
        lan.log.append((lan.now, host, fault.__name__))
        self.counts[fault.__name__] += 1
        if new_repair := fault(lan, host):
            self._repairs[host] = fault, new_repair
        return fault, False

    def _run_burst(self) -> None:
        for _ in range(3):
            self._change(self.lan.rng.choice(self.lan.hosts))
            self.lan.run(self.lan.rng.choice((0.2, 3, 10)) * self.lan.rng.random())
        self.lan.run(SETTLE_S + BACKOFF_S)  # a host that knows no peer's MAC takes its answer for an address conflict

    def _run_single_change(self) -> None:
        lan = self.lan
        host = lan.rng.choice([*lan.hosts, *self._repairs])
        before = {vip: owner for vip in lan.vips for owner in lan.owners(vip)}
        is_healthy = not self._repairs
        was_outranked = {owner for owner in before.values() if self._is_outranked(owner)}
        log_start, started_at = len(lan.log), lan.now
        fault, is_repair = self._change(host)
        lan.run(SETTLE_S)
        for vip, owner in before.items():
            history = [(at, actor, effect) for at, actor, effect in lan.log[log_start:] if _concerns(effect, vip)]
            is_hit = owner is host and not is_repair and fault not in HARMLESS_TO_OWNER
            if not is_hit and owner not in was_outranked:
                assert lan.owners(vip) == [owner] == [lan.client_cache[vip]], f"{vip} has left {owner} without a cause"
                withdrawals = [actor for _, actor, effect in history if isinstance(effect, events.Withdraw)]
                assert owner not in withdrawals, f"{owner} has interrupted {vip} without a cause"
                self.counts["VIPs kept"] += 1
            elif is_hit and is_healthy:
                self._check_move(vip, owner, fault, [(at - started_at, actor, effect) for at, actor, effect in history])

    def _is_outranked(self, owner: Host) -> bool:
        """Return whether an owner has a VIP only for lack of a better host."""
        is_second_choice = bool(self.lan.preferred) and owner.name not in self.lan.preferred
        return is_second_choice or owner.is_cordoned or owner.is_drained or not owner.has_gateway

    def _check_move(
        self, vip: IPAddress, owner: Host, fault: Fault, history: list[tuple[float, Host | None, object]]
    ) -> None:
        if fault is reboot or (fault is lose_gateway and not self.lan.has_gateway):
            return
        [successor] = self.lan.owners(vip)
        assert successor is not owner, f"{owner} has kept {vip}"
        assert self.lan.client_cache[vip] is successor, f"the client does not use the new owner of {vip}"
        self.counts["VIPs moved"] += 1
        if fault is power_cut:
            failover_s = next(at for at, _, effect in history if isinstance(effect, events.Announce))
            assert failover_s <= FAILOVER_S, f"the failover of {vip} took {failover_s:.2f} s"
        elif fault in (*PLANNED, lose_gateway):
            steps = [type(effect) for _, _, effect in history]
            expected = [events.StartHandover, events.Withdraw, events.Announce, events.FinishHandover]
            assert [step for step in steps if step in expected] == expected, f"{vip} has moved without a handover"

    def _check_stable_state(self) -> None:
        lan = self.lan
        for vip in lan.vips:
            for segment in sorted({host.segment for host in lan.hosts}):
                owners = lan.owners(vip, segment)
                assert len(owners) <= 1, f"{owners} answer for {vip} in one LAN"
                is_eligible = any(host.segment == segment and host.core and not host.is_drained for host in lan.hosts)
                assert owners or not is_eligible, f"{vip} has no owner in segment {segment}"
            for owner in lan.owners(vip):  # the periodic gratuitous ARP
                lan.client_cache[vip] = owner


def _concerns(effect: object, vip: IPAddress) -> bool:
    match effect:
        case events.StartHandover(vips) | events.FinishHandover(vips):
            return vip in vips
        case events.Announce(address) | events.Withdraw(address):
            return address == vip
    return False


def run_seed(seed: int) -> Counter[str]:
    """Run one seed, and return what it has done. A failure carries the seed and the last events."""
    scenario = Scenario(seed)
    try:
        scenario.run()
    except AssertionError as exc:
        lines = [f"{at:7.2f} {host} {event}" for at, host, event in scenario.lan.log[-LOG_SHOWN_LINES:]]
        exc.add_note("\n".join([f"seed {seed}", *lines]))
        raise
    return scenario.counts


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.vips", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1000)
    args = parser.parse_args()
    started_at = time.process_time()
    counts = sum(map(run_seed, range(args.seed, args.seed + args.seeds)), Counter[str]())
    details = ", ".join(f"{name}: {count}" for name, count in sorted(counts.items()))
    sys.stdout.write(f"{args.seeds} seeds passed in {time.process_time() - started_at:.0f} s of CPU ({details})\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
