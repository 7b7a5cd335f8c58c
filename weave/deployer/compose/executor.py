"""Run the steps of a plan on locked hosts. The plan has made all decisions, including what a failure restores."""

import signal
import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import groupby
from typing import assert_never

import click

from weave.api.diagnosis.check import CheckReport
from weave.api.diagnosis.severity import BROKEN
from weave.deployer.compose.data import moves
from weave.deployer.compose.data.mover import Mover
from weave.deployer.compose.data.moves import Move
from weave.deployer.compose.files.copies import Entry, pack_release
from weave.deployer.compose.host import ProjectHost, in_parallel
from weave.deployer.compose.images import transfer
from weave.deployer.compose.images.builder import Builder
from weave.deployer.compose.images.resolver import Adopt, Build, Pull, Send, Tag
from weave.deployer.compose.planning import health
from weave.deployer.compose.planning.handovers import Handover
from weave.deployer.compose.planning.health import Goal
from weave.deployer.compose.planning.plan import Plan
from weave.deployer.compose.planning.steps import (
    Await,
    Check,
    CreateNetwork,
    DeleteVolumes,
    EndServices,
    Protect,
    Prune,
    Remove,
    Restore,
    SetProxy,
    Start,
    Step,
    Upload,
    WriteRecords,
)
from weave.deployer.compose.project import Model, Project
from weave.deployer.compose.recorder import Recorder
from weave.deployer.compose.state import HostState
from weave.errors import EnvironmentFailure

READY_TIMEOUT_S = 600.0
"""How long a container may take to become healthy or to complete."""
RECOVERY_S = 15.0
"""How long a service that replaces no working container may fail, as a client does until its database has started."""
POLL_S = 0.5
CHECK_TIMEOUT_S = 120.0
"""How long the final check waits for starting containers."""
_INDEPENDENT_STEPS = (Pull, Build, Tag, Send, Adopt, Protect, Upload, Prune)
"""The steps that affect no container and no other host, so the hosts run them in parallel."""


class ServiceFailure(EnvironmentFailure):
    """A container has missed its goal."""

    def __init__(self, host: str, service: str, problem: str) -> None:
        super().__init__(f"{host}: {service} {problem}")
        self.service = service


class Executor:
    """Runs steps. `project` has the operator's services, for the hooks of containers that no release has."""

    def __init__(
        self,
        plan: Plan,
        hosts: Mapping[str, ProjectHost],
        recorder: Recorder,
        *,
        copies: Mapping[str, Sequence[Entry]],
        builder: Builder | None,
        project: Project,
    ) -> None:
        self._plan = plan
        self._hosts = hosts
        self._recorder = recorder
        self._states = moves.predict_states(plan.states, plan.moves)
        self._copies = copies
        self._builder = builder
        self._project = project
        self._watched: list[tuple[str, str]] = []
        """The hosts and services whose watch overlaps the later steps, until the final check has passed."""

    def run(self, steps: Iterable[Step]) -> None:
        """Print and run the steps in order; raise `EnvironmentFailure` at the first that fails."""
        try:
            for is_independent, group in groupby(steps, lambda step: isinstance(step, _INDEPENDENT_STEPS)):
                if is_independent:
                    self._run_in_parallel(list(group))
                else:
                    self._run_in_order(group)
        finally:
            _allow_interrupt()

    def _run_in_parallel(self, steps: Sequence[Step]) -> None:
        hosts = dict.fromkeys(step.host for step in steps)
        in_parallel(hosts, lambda host: self._run_in_order(step for step in steps if step.host == host))

    def _run_in_order(self, steps: Iterable[Step]) -> None:
        for step in steps:
            print_step(step, self._hosts)
            try:
                self._run_step(step)
            except EnvironmentFailure as exc:
                _allow_interrupt()
                restores = self._select_restores(step, exc)
                results = [*map(self._restore, restores), *self._end_watches(exc, restores)]
                if results := [*filter(None, results)]:
                    raise EnvironmentFailure(". ".join([str(exc).rstrip("."), *results])) from exc
                raise

    def _run_step(self, step: Step) -> None:  # noqa: PLR0912  # one case for each kind of step
        match step:
            case WriteRecords():
                self._recorder.record(self._plan, step.stage)
            case Pull() | Build() | Tag() | Send() | Adopt():
                transfer.run_step(self._hosts[step.host], step, self._builder)
            case Protect():
                self._hosts[step.host].protect()
            case Upload():
                self._hosts[step.host].upload(step.number, self._pack(step.host))
            case CreateNetwork():
                self._hosts[step.host].create_network(step.arguments)
            case SetProxy():
                arguments = ("add" if step.is_proxy else "rm", step.workload)
                self._hosts[step.host].ssh.read(step.describe(), 'weave sites proxy "$1" -- "$2"', *arguments)
            case EndServices():
                self._hosts[step.host].ssh.read(step.describe(), 'weave service rm --project="$1"', self._project.name)
            case Remove():
                if step.must_continue:
                    _defer_interrupt()
                self._remove(step.host, step.services, step.drained)
            case DeleteVolumes():
                self._hosts[step.host].delete_volumes(step.volumes)
                self._recorder.record_deletion(self._plan, step.host, [*step.volumes, *step.missing])
            case Handover():
                self._hand_over(step)
            case Move():
                self._move(step)
            case Await():
                self._await(step.host, step.goals, step.overlapped)
            case Start():
                self._start(step)
            case Check():
                self._check(step)
            case Prune():
                self._prune(step)
            case _:
                assert_never(step)

    def _pack(self, host: str) -> bytes:
        release = self._plan.releases[host]
        missing = release.digests - self._states[host].digests
        if not missing <= self._copies.keys():
            raise EnvironmentFailure(
                f"{host} has missing or damaged copies in .weave/files; run `weave compose up` for all services"
            )
        return pack_release(release, {digest: self._copies[digest] for digest in missing})

    def _define(self, host: str, services: Collection[str]) -> dict[str, Model]:
        state = self._states[host]
        definitions = dict(self._project.services)
        for _, release in sorted(state.releases.items()):
            definitions |= release.services
        return {name: definitions.get(name, {}) for name in services}

    def _remove(self, host: str, services: Collection[str], drained: Collection[str] = ()) -> None:
        is_vacated = not self._plan.releases[host].services
        self._hosts[host].remove(self._define(host, services), drained, removes_networks=is_vacated)

    def _hand_over(self, step: Handover) -> None:
        """Claim the IPs before the origin gives them up, so that they lack an owner only while gossip spreads."""
        host = self._hosts[step.host]
        ips = step.assign_ips(host.list_containers())
        _defer_interrupt()
        host.inherit_ips(step.service, ips, waits=False)
        if step.removes:
            self._remove(step.origin, [step.service], step.predecessors)
        else:
            self._hosts[step.origin].release_holds(step.predecessors)
        _allow_interrupt()
        host.inherit_ips(step.service, ips, waits=True)

    def _move(self, move: Move) -> None:
        _allow_interrupt()
        mover = Mover(move, self._hosts, self._states)
        stopped = self._define(move.origin, mover.old_services) if mover.old_services else {}
        handovers = [step for step in self._plan.steps if isinstance(step, Handover) and step.origin == move.origin]
        held = [container for step in handovers if step.service in stopped for container in step.predecessors]
        mover.copy(self._plan.releases[move.host], stopped, held)
        if move.origin:
            _defer_interrupt()
            if stopped:
                self._remove(move.origin, stopped)
            self._recorder.record_move(self._plan, move)
            mover.explain_retired()

    def _start(self, step: Start) -> None:
        state, release = self._states[step.host], self._plan.releases[step.host]
        networks = {network["name"] for network in release.model.get("networks", {}).values()}
        start = partial(
            self._hosts[step.host].start,
            self._plan.number,
            has_new_network=not networks <= state.networks.keys(),
            removed=self._define(step.host, step.removed),
            files=[(state.resolve(source), digest, state.content_of(source)) for source, digest in step.files],
        )
        if step.update is None:
            jobs = [name for name, goal in step.goals.items() if goal is Goal.COMPLETED]
            recreated = [name for name, change in step.changes.items() if change.replaces or change.action == "create"]
            start(list(step.goals), recreated=recreated, jobs=jobs)
        else:
            if step.removed or step.files:
                start((), recreated=())
            (name,) = step.goals
            self._hosts[step.host].replace(self._plan.number, name, release.scale_of(name), step.update)
        self._await(step.host, step.goals, step.overlapped)
        self._watched += [(step.host, service) for service in sorted(step.overlapped)]

    def _select_restores(self, step: Step, error: EnvironmentFailure) -> list[Restore]:
        """A failed start concerns its host. A later crash concerns all hosts, because those have the same revision."""
        if isinstance(step, Start):
            return [row for row in self._plan.restores if row.host == step.host and row.service in step.goals]
        return [
            row for row in self._plan.restores if isinstance(error, ServiceFailure) and row.service == error.service
        ]

    def _end_watches(self, error: EnvironmentFailure, restored: Collection[Restore]) -> Iterator[str]:
        """Restore each further service that crashes during its watch, as several do that share a bad image."""
        failed = {row.service for row in restored} | ({error.service} if isinstance(error, ServiceFailure) else set())
        for host, service in self._watched:
            if service in failed:
                continue
            try:
                self._await(host, {service: Goal.WORKING})
            except ServiceFailure as exc:
                yield str(exc)
                yield from (self._restore(row) for row in self._plan.restores if row.service == service)
            except EnvironmentFailure:
                yield f"{service} is not verified, because {host} cannot be read"
                return

    def _restore(self, step: Restore) -> str:
        """Start the good version of a service again, and describe the result; empty if that version still runs."""
        host, wanted = self._hosts[step.host], self._plan.releases[step.host]
        state = self._states[step.host]
        state = replace(state, releases={**state.releases, self._plan.number: wanted})
        try:
            if files := [(state.resolve(source), digest, sha256) for source, digest, sha256 in step.files]:
                host.start(step.number, (), recreated=(), files=files)
            containers = [row for row in host.list_containers() if row.service == step.service]
            failed = tuple(row.id for row in containers if state.is_up_to_date(row, wanted))
            if not failed and any(row.is_live for row in containers):
                return ""
            if (without_hooks := step.release.without_pre_start()) != step.release:
                host.upload(step.number, pack_release(without_hooks, {}))
            if step.update is not None:  # Compose would give the successors other names, and so other IPs
                host.replace(
                    step.number, step.service, step.release.scale_of(step.service), step.update.reverse(failed)
                )
            if services := [*([step.service] if step.update is None else []), *step.followers]:
                host.start(step.number, services, recreated=services)
            self._await(step.host, {step.service: Goal.SETTLED})
        except EnvironmentFailure as exc:
            return f"The previous release of {step.service} does not start either: {exc}"
        return f"{step.host} runs the previous release of {step.service} again"

    def _check(self, step: Check) -> None:
        """Repeat `weave check` while its result may improve. The restart loop of another project delays nothing."""
        host, deadline = self._hosts[step.host], time.monotonic() + CHECK_TIMEOUT_S
        ids = list_checked_ids(self._plan, self._recorder.states or self._states)
        waits = {wait.host: wait.goals for wait in step.watched}
        while True:
            report = host.check()
            in_parallel(waits, lambda name: self._await(name, waits[name]))
            if not health.may_pass_later(report, ids) or time.monotonic() >= deadline:
                break
        if not report_check(host, report, ids):
            raise EnvironmentFailure(
                f"{self._project.name} is deployed, but does not work: {step.host}: `weave check` fails with "
                "the findings above"
            )
        self._watched.clear()

    def _prune(self, step: Prune) -> None:
        """The releases go last, so a repetition finds that work is left."""
        host, containers = self._hosts[step.host], self._recorder.states[step.host].containers
        digests = {*(*release.digests for release in step.kept.values()), *(*row.copies for row in containers)}
        transfer.prune(host, step.images)
        host.prune(step.kept, sorted(digests))

    def _await(self, name: str, goals: Mapping[str, Goal], overlapped: Collection[str] = ()) -> None:
        _allow_interrupt()
        host = self._hosts[name]
        restarts = {container.id: container.restarts for container in self._states[name].containers}
        asks_router = self._states[name].has_current_router
        begin = time.monotonic()
        failing_since: dict[str, float] = {}
        with host.ssh.show_progress(f"wait for {', '.join(goals)}"):
            while True:
                containers = [row for row in host.list_containers(asks_router=asks_router) if row.service in goals]
                self._require_containers(name, goals.keys() - {container.service for container in containers})
                now, is_ready = time.monotonic(), True
                for container in containers:
                    verdict = health.evaluate(container, goals[container.service], restarts.get(container.id, 0))
                    is_ready &= verdict.is_ready and (container.service in overlapped or not verdict.needs_watch)
                    failure = verdict.failure
                    if (
                        failure
                        and verdict.may_recover
                        and now - failing_since.setdefault(container.id, now) < RECOVERY_S
                    ):
                        failure = ""
                    if not verdict.is_ready and not failure and now - begin >= READY_TIMEOUT_S:
                        failure = f"is not ready after {READY_TIMEOUT_S:.0f} s"
                    if failure:
                        host.show_logs(container)
                        raise ServiceFailure(name, container.service, failure)
                if is_ready:
                    return
                time.sleep(POLL_S)

    def _require_containers(self, host: str, absent: Collection[str]) -> None:
        for service in sorted(absent):
            if self._plan.releases[host].scale_of(service):
                raise ServiceFailure(host, service, "has no container")


def print_step(step: Step, hosts: Mapping[str, ProjectHost]) -> None:
    """Print a step after the name of its host, if it has one."""
    if step.host:
        hosts[step.host].ssh.say(step.describe())
    else:
        click.echo(step.describe())


def list_checked_ids(plan: Plan, states: Mapping[str, HostState]) -> set[str]:
    """Return the containers whose findings fail a deployment."""
    return {
        row.id
        for host, state in states.items()
        for row in state.containers
        if row.service in plan.releases[host].active
    }


def report_check(host: ProjectHost, report: CheckReport, container_ids: set[str]) -> bool:
    """Print the findings about some containers, and return whether the containers pass."""
    findings = health.select_findings(report, container_ids)
    host.show_findings(findings)
    if any(map(health.fails_deployment, findings)):
        return False
    if any(finding["State"] == BROKEN for finding in report["Findings"]):
        host.ssh.say(f"`weave check` reports other problems, such as: {report['Verdict']['Text']}")
    return True


def _defer_interrupt() -> None:
    """Hold Ctrl-C back from weave and its ssh commands, while a service has left one host and not reached the next."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])


def _allow_interrupt() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
