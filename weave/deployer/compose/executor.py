"""Run the steps of a plan on locked hosts. The plan has made all decisions, including what a failure restores."""

import signal
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import assert_never

from weave.deployer.compose.data.mover import Mover
from weave.deployer.compose.data.moves import Move
from weave.deployer.compose.files.copies import Entry, pack_release
from weave.deployer.compose.host import ProjectHost
from weave.deployer.compose.planning import health
from weave.deployer.compose.planning.handovers import Handover
from weave.deployer.compose.planning.health import Goal
from weave.deployer.compose.planning.plan import Await, CreateNetwork, Plan, Remove, SetProxy, Start, Step, Upload
from weave.deployer.compose.planning.updates import Method, Update
from weave.deployer.compose.project import Model
from weave.deployer.compose.state import HostState
from weave.errors import EnvironmentFailure
from weave.system.progress import show_progress

READY_TIMEOUT_S = 600.0
"""How long a container may take to become healthy or to complete."""
RECOVERY_S = 15.0
"""How long a service that replaces no working container may fail, as a client does until its database has started."""
POLL_S = 0.5


class Executor:
    """Runs steps. `definitions` has the operator's services, for the hooks of containers that no release has."""

    def __init__(
        self,
        plan: Plan,
        hosts: Mapping[str, ProjectHost],
        states: Mapping[str, HostState],
        copies: Mapping[str, Sequence[Entry]],
        definitions: Mapping[str, Model],
    ) -> None:
        self._plan = plan
        self._hosts = hosts
        self._states = states
        self._copies = copies
        self._definitions = definitions

    def run(self, steps: Iterable[Step], record_move: Callable[[Move], None]) -> None:
        """Run the steps in order; raise `EnvironmentFailure` at the first that fails.

        `record_move` makes the copy of a move the valid one.
        """
        try:
            self._run(steps, record_move)
        finally:
            _allow_interrupt()

    def _run(self, steps: Iterable[Step], record_move: Callable[[Move], None]) -> None:
        for step in steps:
            host = self._hosts[step.host]
            match step:
                case Upload():
                    host.upload(self._number, self._pack(step.host))
                case CreateNetwork():
                    host.create_network(step.arguments)
                case SetProxy():
                    command = "add" if step.is_proxy else "rm"
                    host.ssh.read(f"{step.action} the proxy", 'weave sites proxy "$1" -- "$2"', command, step.workload)
                case Remove():
                    if step.must_continue:
                        _defer_interrupt()
                    self._remove(step.host, step.services, step.drained)
                case Handover():
                    self._hand_over(step)
                case Move():
                    self._move(step, record_move)
                case Await():
                    self._await(step.host, step.goals)
                case Start():
                    self._start_or_restore(step)
                case _:
                    assert_never(step)

    @property
    def _number(self) -> int:
        assert self._plan.number is not None
        return self._plan.number

    def _pack(self, host: str) -> bytes:
        release = self._plan.releases[host]
        missing = release.digests - self._states[host].digests
        if not missing <= self._copies.keys():
            raise EnvironmentFailure(f"{host} has lost copies in .weave/files; run `weave compose up` for all services")
        return pack_release(release, {digest: self._copies[digest] for digest in missing})

    def _define(self, host: str, services: Collection[str]) -> dict[str, Model]:
        state = self._states[host]
        definitions = dict(self._definitions)
        for _, release in sorted(state.releases.items()):
            definitions |= release.services
        return {name: definitions.get(name, {}) for name in services}

    def _remove(self, host: str, services: Collection[str], drained: Collection[str] = ()) -> None:
        is_vacated = not self._plan.releases[host].services
        self._hosts[host].remove(self._define(host, services), drained, removes_networks=is_vacated)

    def _hand_over(self, step: Handover) -> None:
        host, permanent_ips = self._hosts[step.host], self._states[step.origin].report["PermanentIPs"]
        for container in host.list_containers():
            if container.service == step.service and container.is_working and container.name in permanent_ips:
                host.inherit_ips(container, permanent_ips[container.name])
        _allow_interrupt()

    def _move(self, move: Move, record_move: Callable[[Move], None]) -> None:
        _allow_interrupt()
        mover = Mover(move, self._hosts, self._states)
        stopped = self._define(move.origin, mover.old_services) if mover.old_services else {}
        mover.copy(self._plan.releases[move.host], stopped)
        if move.origin:
            _defer_interrupt()
            if stopped:
                self._remove(move.origin, stopped)
            record_move(move)
            mover.explain_retired()

    def _start_or_restore(self, step: Start) -> None:
        state = self._states[step.host]
        networks = {network["name"] for network in self._plan.releases[step.host].model.get("networks", {}).values()}
        start = partial(
            self._hosts[step.host].start,
            self._number,
            has_new_network=not networks <= state.networks.keys(),
            removed=self._define(step.host, step.removed),
            files=[(state.resolve(source), digest, state.content_of(source)) for source, digest in step.files],
        )
        starts_first = step.update is not None and step.update.method is Method.START_FIRST
        is_restorable = bool(step.restorable) and not starts_first  # the router keeps the old container
        try:
            if step.update is None:
                jobs = [name for name, goal in step.goals.items() if goal is Goal.COMPLETED]
                start(list(step.goals), recreated=step.recreated, kept=step.kept, jobs=jobs)
            else:
                if step.removed or step.files:
                    start((), recreated=())
                (name,) = step.goals
                scale = self._plan.releases[step.host].scale_of(name)
                self._hosts[step.host].replace(self._number, name, scale, step.update)
            is_restorable = bool(step.restorable)
            self._await(step.host, step.goals)
        except EnvironmentFailure as exc:
            if not is_restorable:
                raise
            raise EnvironmentFailure(f"{exc}. {self._restore(step)}") from exc

    def _restore(self, step: Start) -> str:
        """Start the current release's version of some services again, and describe the result."""
        number, names = self._states[step.host].record.current, ", ".join(step.restorable)
        assert number is not None
        try:
            if step.update is not None:
                self._revert_update(step, step.update, number)
            if services := [*(step.restorable if step.update is None else ()), *step.followers]:
                self._hosts[step.host].start(number, services, recreated=step.followers)
            self._await(step.host, dict.fromkeys(step.restorable, Goal.SETTLED))
        except EnvironmentFailure as exc:
            return f"The previous release of {names} does not start either: {exc}"
        return f"{step.host} runs the previous release of {names} again"

    def _revert_update(self, step: Start, update: Update, number: int) -> None:
        """Replace the new containers. Compose would give their successors other names, and so other IPs."""
        host, (name,) = self._hosts[step.host], step.goals
        failed = tuple(row.id for row in host.list_containers() if row.service == name and row.release == self._number)
        reversal = Update(Method.STOP_FIRST, outdated=failed, keeps_names=update.keeps_names)
        host.replace(number, name, self._states[step.host].current.scale_of(name), reversal)

    def _await(self, name: str, goals: Mapping[str, Goal]) -> None:
        _allow_interrupt()
        host = self._hosts[name]
        restarts = {container.id: container.restarts for container in self._states[name].containers}
        begin = time.monotonic()
        failing_since: dict[str, float] = {}
        with show_progress(f"{name}: wait for {', '.join(goals)}"):
            while True:
                containers = [container for container in host.list_containers() if container.service in goals]
                self._require_containers(name, goals.keys() - {container.service for container in containers})
                now, is_ready = time.monotonic(), True
                for container in containers:
                    verdict = health.evaluate(container, goals[container.service], restarts.get(container.id, 0))
                    is_ready &= verdict.is_ready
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
                        raise EnvironmentFailure(f"{name}: {container.service} {failure}")
                if is_ready:
                    return
                time.sleep(POLL_S)

    def _require_containers(self, host: str, absent: Collection[str]) -> None:
        for service in sorted(absent):
            if self._plan.releases[host].scale_of(service):
                raise EnvironmentFailure(f"{host}: {service} has no container")


def _defer_interrupt() -> None:
    """Hold Ctrl-C back from weave and its ssh commands, while a service has left one host and not reached the next."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])


def _allow_interrupt() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
