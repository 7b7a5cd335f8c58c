"""Read the hosts, make a plan, print it, and carry it out under the hosts' locks: `up`, `down` and `rollback`."""

import getpass
import os
import socket
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial

import click

from weave.api.diagnosis.check import CheckReport
from weave.api.diagnosis.severity import BROKEN
from weave.api.networks import NetworkReport
from weave.api.text.check import format_finding
from weave.deployer.compose.data import data_guard, moves, places
from weave.deployer.compose.data.data_guard import Risk
from weave.deployer.compose.data.local_registry import LocalRegistry
from weave.deployer.compose.data.mover import Mover
from weave.deployer.compose.data.moves import Move
from weave.deployer.compose.executor import Executor
from weave.deployer.compose.files.copies import MAX_FILES, Entry
from weave.deployer.compose.host import ProjectHost
from weave.deployer.compose.images import pruning, transfer
from weave.deployer.compose.images.builder import Builder
from weave.deployer.compose.images.pins import as_adopted
from weave.deployer.compose.images.resolver import ImagePlan, ImageRequest, ImageStep, plan_images
from weave.deployer.compose.planning import health, preconditions
from weave.deployer.compose.planning.plan import (
    CreateNetwork,
    Intent,
    Plan,
    SetProxy,
    Step,
    begin_record,
    commit_record,
    make_plan,
)
from weave.deployer.compose.project import Project
from weave.deployer.compose.release import Release
from weave.deployer.compose.state import Container, HostState, Record, Registry
from weave.errors import EnvironmentFailure, LocalError

LOCK_TIMEOUT_S = 900.0
"""How long a deployment waits for another one."""
LOCK_POLL_S = 2.0
CHECK_TIMEOUT_S = 120.0
"""How long the final check waits for starting containers."""

States = Mapping[str, HostState]


@dataclass(frozen=True, slots=True)
class Target:
    """An intent, with the operator's files that it needs."""

    intent: Intent
    copies: Mapping[str, Sequence[Entry]] = field(default_factory=dict)
    copied_names: Mapping[str, set[str]] = field(default_factory=dict)
    """The names of the entries of each copied source."""
    notes: Mapping[str, Sequence[str]] = field(default_factory=dict)
    images: ImageRequest = field(default_factory=ImageRequest)
    builder: Builder | None = None


def in_parallel[T](hosts: Iterable[str], function: Callable[[str], T]) -> dict[str, T]:
    """Call a function for each host."""
    names = list(hosts)
    with ThreadPoolExecutor(max(1, len(names))) as pool:
        return dict(zip(names, pool.map(function, names), strict=True))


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
        self._registry: Registry = {}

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
            plan, images = self._plan(target, states)
            self._require_consent(plan, target, images.states)
            self._print(plan, images, target)
            if self._dry_run:
                return
            if not self._has_work(plan, images) and self._has_passed_first_check(states):
                self._save_registry(plan.places)
                return
            with ExitStack() as locks:
                if self._lock(self._list_involved(plan, states), states, locks):
                    plan, images = self._bring_images(plan, images, target, states)
                    self._execute(plan, target, images.states)
                    return

    def _plan(self, target: Target, states: States) -> tuple[Plan, ImagePlan]:
        """Pin the images, and plan for the hosts as they will be with those images."""
        images = plan_images(self._project.name, target.images, target.intent.releases, states, target.intent.scope)
        intent = replace(target.intent, releases=images.releases)
        plan = make_plan(intent, images.states, self._registry)
        if self._has_work(plan, images):
            images = replace(images, states=self._validate(plan, images.states))
            plan = make_plan(intent, images.states, self._registry)
        return plan, images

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
        self._registry = places.merge([self._local.load(), *(state.record.registry for state in states.values())])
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

    def _list_involved(self, plan: Plan, states: States) -> list[str]:
        """Return the hosts that get a record. A host that has never had a service stays untouched."""
        return [
            name
            for name, state in states.items()
            if plan.releases[name].services or state.containers or state.record.host
        ]

    def _has_work(self, plan: Plan, images: ImagePlan) -> bool:
        records = [images.states[name].record for name in self._list_involved(plan, images.states)]
        is_committed = all((record.current, record.pending) == (plan.number, None) for record in records)
        return bool(plan.changes or plan.preparation or images.fetches or images.steps) or not is_committed

    def _validate(self, plan: Plan, states: States) -> States:
        releases = {
            name: as_adopted(release, states[name]) for name, release in plan.releases.items() if release.active
        }
        hashes = in_parallel(releases, lambda name: self._hosts[name].validate(releases[name]))
        return {name: replace(state, config_hashes=hashes.get(name, {})) for name, state in states.items()}

    def _require_consent(self, plan: Plan, target: Target, states: States) -> None:
        selected = target.intent.selected
        risks = [*plan.risks, *self._list_hidden_files(plan, target, states)]
        refused = [risk for risk in risks if not self._force or (selected and risk.service not in selected)]
        if refused:
            raise LocalError(data_guard.describe_refusal(refused))
        for risk in risks:
            click.echo(f"forced: {risk.message}")

    def _list_hidden_files(self, plan: Plan, target: Target, states: States) -> Iterator[Risk]:
        for host, release in plan.releases.items():
            state = states[host]
            changed = [service for service in release.active if (host, service) in plan.changes]
            uses = data_guard.list_new_copies(release, changed, state)
            limits = {path: len(target.copied_names.get(source, ())) + 1 for _, source, path in uses}
            limits |= {path: MAX_FILES for _, source, path in uses if not target.copied_names.get(source)}
            files = self._hosts[host].list_files(limits) if limits else {}
            written = data_guard.index_written_paths(plan.places[host], state)
            for service, source, path in uses:
                copied = target.copied_names.get(source) or files[path]
                if hidden := data_guard.find_hidden_file(path, files[path], copied, written):
                    yield Risk(
                        service,
                        f"{host} would mount your {source}, and hide the host's file {hidden!r} "
                        f"(to keep the host's files, mount {path} instead)",
                    )

    def _print(self, plan: Plan, images: ImagePlan, target: Target) -> None:
        states = images.states
        described = [(move.host, Mover(move, self._hosts, states).describe()) for move in plan.moves]
        for service in sorted(set(target.intent.moved).difference(*(move.successors for move in plan.moves))):
            click.echo(f"{service} has no data to move")
        for name, host in self._hosts.items():
            lines = [line for other, line in described if other == name]
            lines += [change.describe(service) for (other, service), change in plan.changes.items() if other == name]
            lines += transfer.describe(images, name)
            for step in plan.preparation:
                if isinstance(step, CreateNetwork) and step.host == name:
                    lines.append(f"create the external network {step.arguments[-1]}")
                elif isinstance(step, SetProxy) and step.host == name:
                    lines.append(f"{step.action} the proxy {step.workload}")
            if lines and plan.releases[name].services and states[name].record.current is None:
                lines.insert(0, f"deploy to {states[name].directory}")
            host.ssh.say("\n".join([*(lines or ["no change"]), *target.notes.get(name, ()), *images.notes[name]]))

    def _has_passed_first_check(self, states: States) -> bool:
        """Return whether the check that ran beside the reading has found no fault of this project."""
        containers = [container for state in states.values() for container in state.containers]
        for host in self._hosts.values():
            if host.first_check is not None:
                if any(map(health.fails_deployment, health.select_findings(host.first_check, self._ids(containers)))):
                    return False
                return self._report_check(host, host.first_check, containers)
        return not any(release.active for release in self._probed.values())

    def _ids(self, containers: Iterable[Container]) -> set[str]:
        return {container.id for container in containers if container.service not in self._project.unlisted}

    def _await_check(self, host: ProjectHost, containers: Iterable[Container]) -> CheckReport:
        """Repeat the check while its result may improve. The restart loop of another project delays nothing."""
        deadline, ids = time.monotonic() + CHECK_TIMEOUT_S, self._ids(containers)
        while True:
            report = host.check()
            if not health.may_pass_later(report, ids) or time.monotonic() >= deadline:
                return report

    def _report_check(self, host: ProjectHost, report: CheckReport, containers: Iterable[Container]) -> bool:
        findings = health.select_findings(report, self._ids(containers))
        host.ssh.say("\n".join(map(format_finding, findings)))
        if any(map(health.fails_deployment, findings)):
            return False
        if any(finding["State"] == BROKEN for finding in report["Findings"]):
            host.ssh.say(f"`weave check` reports other problems, such as: {report['Verdict']['Text']}")
        return True

    def _lock(self, names: Collection[str], states: States, locks: ExitStack) -> bool:
        """Lock some hosts in an order that all operators share. Return False if another deployment was faster."""
        owner = f"{_find_user()}@{socket.gethostname()}, pid {os.getpid()}, since {time.strftime('%F %T %Z')}"
        for name in sorted(names, key=lambda name: states[name].report["Router"]["Name"]):
            locks.callback(self._unlock, name)
            if not self._hosts[name].lock(owner, states[name]):
                return False
        return True

    def _unlock(self, name: str) -> None:
        with suppress(EnvironmentFailure):  # the lease expires
            self._hosts[name].unlock()

    def _execute(self, plan: Plan, target: Target, states: States) -> None:
        self._run_steps(plan.preparation, plan, target, states)
        states = moves.predict_states(states, plan.moves)
        involved = self._list_involved(plan, states)
        # A host without a record counts as rebuilt, so it needs one before any copy has an approved place of it.
        self._write_records(plan, states, plan.places, [name for name in involved if not states[name].record.host])
        records = self._write_records(plan, states, _approve(plan.places, plan), involved)
        try:
            self._run_steps(plan.rollout, plan, target, states, records)
        except EnvironmentFailure as exc:
            with suppress(EnvironmentFailure):  # the next deployment finds the same evidence on the hosts
                self._record_failure(states, records)
            can_return = plan.number is not None and any(record.current is not None for record in records.values())
            hint = "; `weave compose rollback` returns all hosts to the previous release" if can_return else ""
            if plan.moves:
                hint = "; no data is lost, and repeating the command continues the move"
            raise EnvironmentFailure(f"{str(exc).rstrip('.')}. The deployment has stopped{hint}") from exc
        self._commit(plan, states, records)

    def _run_steps(
        self,
        steps: Iterable[Step],
        plan: Plan,
        target: Target,
        states: States,
        records: Mapping[str, Record] = frozendict(),
    ) -> None:
        record_move = partial(self._record_move, plan, states, records)
        Executor(plan, self._hosts, states, target.copies, self._project.services).run(steps, record_move)

    def _record_move(self, plan: Plan, states: States, records: Mapping[str, Record], move: Move) -> None:
        """Transfer the places. The origin's record comes first, because it voids that host's `started.json`."""
        located = places.locate(self._registry, self._observe(states, records))
        self._registry = places.revise(self._registry, _approve(moves.transfer_places(located, [move]), plan))
        for name in sorted(records, key=lambda name: name != move.origin):
            self._hosts[name].write_record(replace(records[name], registry=self._registry))
        self._local.save(self._registry)

    def _bring_images(self, plan: Plan, images: ImagePlan, target: Target, states: States) -> tuple[Plan, ImagePlan]:
        """Plan again after each pull or build, because its image may be new, and may declare other volumes."""
        while images.fetches:
            self._run_image_steps(images.fetches, target)
            target = replace(target, images=replace(target.images, fetched={*target.images.fetched, *images.fetches}))
            old = plan
            plan, images = self._plan(target, self._read_again(states))
            if plan.risks != old.risks:
                self._require_consent(plan, target, images.states)
            for (name, service), change in plan.changes.items():
                if old.changes.get((name, service)) != change:
                    self._hosts[name].ssh.say(change.describe(service))
        self._run_image_steps(images.steps, target)
        return plan, images

    def _run_image_steps(self, steps: Sequence[ImageStep], target: Target) -> None:
        names = sorted({step.host for step in steps})
        in_parallel(names, lambda name: transfer.run_steps(self._hosts[name], steps, target.builder))

    def _write_records(
        self, plan: Plan, states: States, located: places.Places, names: Iterable[str]
    ) -> dict[str, Record]:
        self._save_registry(located)
        records = {name: begin_record(plan, name, states[name], self._registry) for name in names}
        for name, record in records.items():
            self._hosts[name].write_record(record)
        return records

    def _observe(self, states: States, records: Mapping[str, Record]) -> dict[str, HostState]:
        """Return the states after the rollout."""
        containers = in_parallel(records, lambda name: self._hosts[name].list_containers())
        return {
            name: replace(state, record=records[name], containers=containers[name], last_started=())
            if name in records
            else state
            for name, state in states.items()
        }

    def _record_failure(self, states: States, records: Mapping[str, Record]) -> None:
        self._save_registry(places.locate(self._registry, self._observe(states, records)))
        for name, record in records.items():
            self._hosts[name].write_record(replace(record, registry=self._registry))

    def _commit(self, plan: Plan, states: States, records: Mapping[str, Record]) -> None:
        after = self._observe(states, records)
        located = places.locate(self._registry, after)
        kept = places.retire(located, after, plan.placement, plan.new_places)
        self._save_registry(kept)
        for name, record in records.items():
            state = after[name]
            retired = places.list_retired([*record.moved, *(place.source for place in located[name])], kept[name])
            committed = commit_record(plan, state, replace(record, registry=self._registry, moved=retired))
            self._hosts[name].write_record(committed, _list_needed_files(plan.releases[name], committed, state))
            releases = [] if plan.number is None else [plan.releases[name], state.get_release(committed.previous)]
            transfer.prune(self._hosts[name], pruning.list_unneeded(state, releases))
        checker = next((self._hosts[name] for name in records if plan.releases[name].active), None)
        containers = [container for state in after.values() for container in state.containers]
        if checker is not None and not self._report_check(checker, self._await_check(checker, containers), containers):
            raise EnvironmentFailure(
                f"{self._project.name} is deployed, but does not work: {checker.ssh.name}: `weave check` fails with "
                "the findings above"
            )

    def _save_registry(self, located: places.Places) -> None:
        self._registry = places.revise(self._registry, located)
        self._local.save(self._registry)


def explain_unreachable(error: EnvironmentFailure) -> EnvironmentFailure:
    """Add the fix to the error of a host that cannot be read."""
    return EnvironmentFailure(
        f"{str(error).rstrip('.')}. Nothing was changed; to leave a host out, add --skip-host HOST"
    )


def _approve(located: places.Places, plan: Plan) -> places.Places:
    return {name: {*own, *plan.new_places.get(name, ())} for name, own in located.items()}


def _list_needed_files(release: Release, record: Record, state: HostState) -> list[str]:
    """Return the releases and the copies that the current release, the previous release or a container needs."""
    digests = {source.rpartition("/.weave/files/")[2] for row in state.containers for source in row.bind_sources}
    digests = (digests & state.digests) | release.digests | state.get_release(record.previous).digests
    numbers = [number for number in (record.current, record.previous) if number is not None]
    return [*(f"releases/{number}" for number in numbers), *(f"files/{digest}" for digest in sorted(digests))]


def _find_user() -> str:
    try:
        return getpass.getuser()
    except OSError:  # a CI job's uid may have no name
        return str(os.getuid())
