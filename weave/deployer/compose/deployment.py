"""Read the hosts, make a plan, print it, and carry it out under the hosts' locks: `up`, `down` and `rollback`."""

import getpass
import hashlib
import os
import socket
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial

import click

from weave.api.networks import NetworkReport
from weave.deployer.compose.data import data_guard, places
from weave.deployer.compose.data.local_registry import LocalRegistry
from weave.deployer.compose.data.mover import Mover
from weave.deployer.compose.data.moves import Move
from weave.deployer.compose.executor import Executor, list_checked_ids, print_step, report_check
from weave.deployer.compose.files.copies import Entry
from weave.deployer.compose.history import Command, list_rollback_targets
from weave.deployer.compose.host import ProjectHost, in_parallel
from weave.deployer.compose.images.builder import Builder
from weave.deployer.compose.images.pins import as_adopted
from weave.deployer.compose.images.resolver import Build, ImageRequest, Pull, plan_images
from weave.deployer.compose.planning import health, preconditions, revisions
from weave.deployer.compose.planning.plan import Intent, Plan, make_plan
from weave.deployer.compose.planning.rollback import is_kept
from weave.deployer.compose.planning.steps import Stage, Step, WriteRecords
from weave.deployer.compose.project import Project
from weave.deployer.compose.recorder import Recorder
from weave.deployer.compose.release import Release
from weave.deployer.compose.state import HostState, checksum_copy
from weave.errors import EnvironmentFailure, LocalError

LOCK_TIMEOUT_S = 900.0
"""How long a deployment waits for another one."""
LOCK_POLL_S = 2.0

States = Mapping[str, HostState]


@dataclass(frozen=True, slots=True)
class Target:
    """An intent, with the operator's files that it needs."""

    intent: Intent
    copies: Mapping[str, Sequence[Entry]] = field(default_factory=dict)
    notes: Mapping[str, Sequence[str]] = field(default_factory=dict)
    images: ImageRequest = field(default_factory=ImageRequest)
    builder: Builder | None = None

    @property
    def checksums(self) -> dict[str, str]:
        """Return the `checksum_copy` of each copy."""
        return {
            digest: checksum_copy(hashlib.sha256(content).hexdigest() for _, content in entries)
            for digest, entries in self.copies.items()
        }


class Deployment:
    """One run of `up`, `down` or `rollback`."""

    def __init__(
        self, project: Project, hosts: Mapping[str, ProjectHost], local: LocalRegistry, *, force: bool, dry_run: bool
    ) -> None:
        self._project = project
        self._hosts = hosts
        self._local = local
        self._force = force
        self._dry_run = dry_run
        self._probed: Mapping[str, Release] = {}
        self._recorder = Recorder(hosts, local, {})

    def run(self, probed: Mapping[str, Release], choose_target: Callable[[States], Target]) -> None:
        """Deploy the target. `probed` has the target's images and mounts, if they are known before the hosts' state."""
        self._probed = probed
        deadline = time.monotonic() + LOCK_TIMEOUT_S
        while True:
            states = self._read_when_unlocked(deadline)
            target = choose_target(states)
            if not probed and any(release.services for release in target.intent.releases.values()):
                self._probed = target.intent.releases
                states = self._read_again(states)
            networks, proxies = self._list_networks(target, states), self._list_proxies(target)
            target = replace(target, intent=replace(target.intent, known_networks=networks, known_proxies=proxies))
            checksums = target.checksums
            states = {name: revisions.distrust_damaged_copies(state, checksums) for name, state in states.items()}
            plan, notes = self._plan(target, states)
            self._require_consent(plan, target)
            self._print_notes(plan, target, notes)
            if not plan.has_work:
                self._check_unchanged(plan, target)
                return
            if self._dry_run:
                for step in plan.steps:
                    print_step(step, self._hosts)
                return
            with ExitStack() as locks:
                if self._lock(plan.involved, states, locks):
                    self._execute(plan, target, states)
                    return

    def _plan(self, target: Target, states: States) -> tuple[Plan, Mapping[str, Sequence[str]]]:
        """Pin the images, and plan for the hosts as they will be with those images. Also return the notes on images."""
        images = plan_images(self._project.name, target.images, target.intent.releases, states, target.intent.scope)
        intent = replace(target.intent, releases=images.releases, image_steps=images.steps, tags=images.tags)
        plan = make_plan(intent, images.states, self._recorder.registry)
        if plan.has_work:
            states = self._validate(plan, images.states)
            if not all(state.revision_of(row) for state in states.values() for row in state.containers):
                plan = make_plan(intent, states, self._recorder.registry)  # Compose's hashes identify such containers
        steps = [
            Mover(step, self._hosts, plan.states).measure() if isinstance(step, Move) else step for step in plan.steps
        ]
        return replace(plan, steps=steps), images.notes

    def _read_when_unlocked(self, deadline: float) -> States:
        first = next((name for name, release in self._probed.items() if release.active and not self._dry_run), None)
        announced = ""
        while True:
            try:
                states = in_parallel(self._hosts, partial(self._read, checker=first))
            except EnvironmentFailure as exc:
                raise explain_unreachable(exc) from exc
            owner = next((state.lock_owner for state in states.values() if state.lock_owner), "")
            if owner and owner != announced:
                click.echo(f"{self._project.name} is locked by {owner!r}{'' if self._dry_run else '; waiting'}")
            if time.monotonic() >= deadline:
                raise EnvironmentFailure(f"{self._project.name} is still locked by {owner!r}; nothing was changed")
            if not owner or self._dry_run:
                break
            announced, first = owner, None
            time.sleep(LOCK_POLL_S)
        preconditions.require_all_hosts_listed(self._project, states)
        registry = places.merge([self._local.load(), *(state.record.registry for state in states.values())])
        self._recorder = Recorder(self._hosts, self._local, registry)
        return states

    def _read(self, name: str, checker: str | None = None) -> HostState:
        return self._hosts[name].read_state(self._probed.get(name, Release()), runs_check=name == checker)

    def _read_again(self, states: States) -> States:
        """Read the hosts' images and mounts again."""
        fresh = in_parallel(self._hosts, self._read)
        return {
            name: replace(state, images=fresh[name].images, ledger=fresh[name].ledger, contents=fresh[name].contents)
            for name, state in states.items()
        }

    def _list_networks(self, target: Target, states: States) -> list[NetworkReport]:
        """Return weave's networks, if a host lacks an external network."""
        for name, release in target.intent.releases.items():
            for network in release.model.get("networks", {}).values():
                if network.get("external") and network["name"] not in states[name].networks:
                    first = next(iter(self._hosts.values()))
                    return list(first.ssh.read_json("list weave's networks", "weave network ls --json"))
        return []

    def _list_proxies(self, target: Target) -> list[str]:
        """Return the network's proxies, if the project has a proxy."""
        if not target.intent.proxy:
            return []
        return [proxy["Workload"] for proxy in next(iter(self._hosts.values())).list_proxies()]

    def _validate(self, plan: Plan, states: States) -> States:
        releases = {
            name: as_adopted(release, states[name]) for name, release in plan.releases.items() if release.active
        }
        hashes = in_parallel(releases, lambda name: self._hosts[name].validate(releases[name]))
        return {name: replace(state, config_hashes=hashes.get(name, {})) for name, state in states.items()}

    def _require_consent(self, plan: Plan, target: Target) -> None:
        selected = target.intent.selected
        refused = [risk for risk in plan.risks if not self._force or (selected and risk.service not in selected)]
        if refused:
            raise LocalError(data_guard.describe_refusal(refused))
        for risk in plan.risks:
            click.echo(f"forced: {risk.message}")

    def _print_notes(self, plan: Plan, target: Target, image_notes: Mapping[str, Sequence[str]]) -> None:
        for service in sorted(set(target.intent.moved).difference(*(move.successors for move in plan.moves))):
            click.echo(f"{service} has no data to move")
        changed = {host for host, _ in plan.changes}
        changed.update(step.host for step in plan.certain_steps if isinstance(step, Pull | Build))
        for name, host in self._hosts.items():
            lines = [*target.notes.get(name, ()), *image_notes[name]]
            host.ssh.say("\n".join(lines if name in changed else ["no change", *lines]))

    def _check_unchanged(self, plan: Plan, target: Target) -> None:
        """Use the check that ran beside the reading, unless it has found a fault of this project."""
        if self._dry_run:
            return
        self._recorder.save_registry(plan.places)
        ids = list_checked_ids(plan, plan.states)
        for host in self._hosts.values():
            report = host.first_check
            if report is not None and not any(map(health.fails_deployment, health.select_findings(report, ids))):
                report_check(host, report, ids)
                return
        self._make_executor(plan, target).run(plan.steps)

    def _lock(self, names: Collection[str], states: States, locks: ExitStack) -> bool:
        """Lock some hosts in an order that all operators share. Return False if another deployment was faster."""
        owner = f"{describe_operator()}, pid {os.getpid()}, since {time.strftime('%F %T %Z')}"
        for name in sorted(names, key=lambda name: states[name].report["Router"]["Name"]):
            locks.callback(self._unlock, name)
            if not self._hosts[name].lock(owner, states[name]):
                return False
        return True

    def _unlock(self, name: str) -> None:
        with suppress(EnvironmentFailure):  # the lease expires
            self._hosts[name].unlock()

    def _execute(self, plan: Plan, target: Target, states: States) -> None:
        """Plan again after each pull or build, because its image may be new, and may declare other volumes."""
        while True:
            self._run_steps(plan.certain_steps, plan, target)
            fetched = {step for step in plan.certain_steps if isinstance(step, Pull | Build)}
            if not fetched:
                return
            target = replace(target, images=replace(target.images, fetched={*target.images.fetched, *fetched}))
            old, (plan, _) = plan, self._plan(target, self._read_again(states))
            if plan.risks != old.risks:
                self._require_consent(plan, target)
            if not plan.has_work:  # the target that was recorded before the fetch is void
                plan = replace(plan, steps=[WriteRecords(plan.number, Stage.TARGET), *plan.steps])

    def _run_steps(self, steps: Sequence[Step], plan: Plan, target: Target) -> None:
        try:
            self._make_executor(plan, target).run(steps)
        except EnvironmentFailure as exc:
            with suppress(EnvironmentFailure):  # the next deployment finds the same evidence on the hosts
                self._recorder.record_failure(plan)
            raise EnvironmentFailure(f"{str(exc).rstrip('.')}. The deployment has stopped{_advise(plan)}") from exc

    def _make_executor(self, plan: Plan, target: Target) -> Executor:
        return Executor(
            plan, self._hosts, self._recorder, copies=target.copies, builder=target.builder, project=self._project
        )


def explain_unreachable(error: EnvironmentFailure) -> EnvironmentFailure:
    """Add the fix to the error of a host that cannot be read."""
    return EnvironmentFailure(
        f"{str(error).rstrip('.')}. Nothing was changed; to leave a host out, add --skip-host HOST"
    )


def _advise(plan: Plan) -> str:
    if plan.moves:
        return "; no data is lost, and repeating the command continues the move"
    targets = list_rollback_targets(plan.history)
    if plan.entry.command is Command.UP and targets and is_kept(targets[0], plan.states):
        return f"; `weave compose rollback` returns all hosts to release {targets[0].number}"
    return ""


def describe_operator() -> str:
    """Return the user and the machine that run this command."""
    return f"{_find_user()}@{socket.gethostname()}"


def _find_user() -> str:
    try:
        return getpass.getuser()
    except OSError:  # a CI job's uid may have no name
        return str(os.getuid())
