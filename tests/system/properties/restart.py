"""Restart equivalence: after a disruption, DNS answers, policy verdicts and connected peers are as before.

No probe may gain an answer at any time, not even while a process is down. Every answer must return, except for the
answers that need a host that stays off, or the state that a host has lost.
"""

import shutil
import signal
import time
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import assert_never

from tests.system.policy_lab import DEADLINE_S
from tests.system.properties.configuration import HOSTS
from tests.system.properties.expectation import Kind, Observation, expect, gained, missing
from tests.system.properties.history import STEPS, Step, generate
from tests.system.properties.network import Network, Violation, network

OBSERVATION_S = 4.0
"""The minimum time of observation after a disruption. A restarted router reconciles a second after its first sync."""
SETTLE_EVERY = 10
"""After this many steps, the test waits for the network and probes it. The probes leave state behind, too."""


class Disruption(StrEnum):
    """What happens to one host."""

    RESTART_ROUTER = "restart the router"
    KILL_NPC = "kill -9 weave-npc"
    POWER_CUT = "reboot all hosts, and leave one off"
    RESTORE_STATE = "restore an old state file"
    KILL_ROUTER = "kill -9 the router"
    RESTART_NPC = "restart weave-npc"
    DELETE_STATE = "delete the state file"

    @property
    def loses_state(self) -> bool:
        return self in (Disruption.RESTORE_STATE, Disruption.DELETE_STATE)


@dataclass(frozen=True, slots=True)
class Scenario:
    """A history, and the disruption that follows."""

    history: list[Step]
    disruption: Disruption
    host: str
    backup_step: int | None
    """The step after which the state file is copied."""
    uses_policy_set: bool
    """The policies move from the hosts' files to the network's set before the disruption."""

    def __str__(self) -> str:
        source = "the set" if self.uses_policy_set else "files"
        return f"{self.disruption} ({self.host}); h3 {self.history[-1].configuration.east}; policies in {source}"


def plan(seed: int) -> Scenario:
    """Return the scenario of a seed. Any 21 consecutive seeds have each disruption on each host."""
    disruption = list(Disruption)[seed % len(Disruption)]
    host = HOSTS[seed % len(HOSTS)]
    history = generate(seed, fixed_host=host if disruption.loses_state else None)
    backup_step = Random(seed).randrange(1, STEPS) if disruption is Disruption.RESTORE_STATE else None
    return Scenario(history, disruption, host, backup_step, uses_policy_set=seed % 2 == 0)


def check(scenario: Scenario) -> None:
    """Raise `Violation` unless the network behaves after the disruption as it did before."""
    with network(scenario.history[0].configuration, has_flows=False) as running:
        for index, step in enumerate(scenario.history[1:], 1):
            running.perform(step)
            if index % SETTLE_EVERY == 0:
                running.settle()
            if index == scenario.backup_step:
                with running.router_down(scenario.host):
                    shutil.copy(running.hosts.state_file(scenario.host), _backup(running))
        if scenario.uses_policy_set:
            running.move_policies_to_set()
        before = running.settle()
        _disrupt(running, scenario, before)
        _watch(running, scenario, before)


def _backup(running: Network) -> str:
    return str(running.hosts.policy_dir.with_name("backup.db"))


def _disrupt(running: Network, scenario: Scenario, before: Observation) -> None:
    host, hosts = scenario.host, running.hosts
    is_kill = scenario.disruption in (Disruption.KILL_ROUTER, Disruption.KILL_NPC)
    number = signal.SIGKILL if is_kill else signal.SIGTERM
    match scenario.disruption:
        case Disruption.RESTART_ROUTER | Disruption.KILL_ROUTER:
            with running.router_down(host, number):
                _refuse_gains(running.observe(before, {}), before, "while the router is down")
        case Disruption.RESTART_NPC | Disruption.KILL_NPC:
            controllers = [name for name in (host, *HOSTS) if running.configuration.hosts[name].runs_npc]
            hosts.stop_npc(controllers[0], number)
            _refuse_gains(running.observe(before, {}), before, "while weave-npc is down")
            hosts.start_npc(controllers[0])
            hosts.wait_for_npc(controllers[0])
        case Disruption.RESTORE_STATE:
            with running.router_down(host):
                shutil.copy(_backup(running), hosts.state_file(host))
        case Disruption.DELETE_STATE:
            with running.router_down(host):
                shutil.rmtree(hosts.state_dir(host))
        case Disruption.POWER_CUT:
            running.cut_power(host)
        case _:
            assert_never(scenario.disruption)


def _watch(running: Network, scenario: Scenario, before: Observation) -> None:
    remaining = expect(running.configuration, lost=scenario.host if scenario.disruption.loses_state else None)
    required = {probe: answers & before[probe] for probe, answers in remaining.items() if probe in before}
    if scenario.disruption.loses_state:  # the names of the host's containers may be lost
        intact = expect(running.configuration.without(scenario.host))
        required = {
            probe: answers & intact.get(probe, frozenset()) if probe.kind is Kind.LOOKUP else answers
            for probe, answers in required.items()
        }
    clients = {probe.client for probe in expect(running.configuration)}
    probes = {probe: answers for probe, answers in before.items() if probe.client in clients}
    started = time.monotonic()
    while True:
        if scenario.disruption is Disruption.POWER_CUT:
            running.resolve_sites()  # only new containers have no DNS cache
        observed = running.observe(probes, required)
        elapsed_s = time.monotonic() - started
        _refuse_gains(observed, before, f"{elapsed_s:.0f} s after the disruption")
        lacking = missing(observed, required)
        if not lacking and elapsed_s > OBSERVATION_S:
            return
        if elapsed_s > DEADLINE_S:
            raise Violation(f"answers are missing {DEADLINE_S:g} s after the disruption", lacking)


def _refuse_gains(observed: Observation, before: Observation, when: str) -> None:
    if differences := gained(observed, before):
        raise Violation(f"the network is more open {when}", differences)
