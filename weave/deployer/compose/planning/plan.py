"""Compare the desired releases with the state of the hosts, and return one list of steps, and risks. No I/O.

`up`, `down` and `rollback` differ only in their `Intent`. The steps have this order:

1. Record the target, bring the images, and upload the release. No container is affected.
2. Start the services in waves, each on one host. A wave must be ready before the next one begins. A service must also
   have stayed up before its dependants and its next replica start, and before its predecessor on another host goes.
3. Run the final check, record the release as good, and delete what the hosts no longer keep.

A container is up to date only if it has the wanted revision, so a plan never depends on how an earlier one has ended.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from weave.api.networks import NetworkReport
from weave.deployer.compose.data import data_guard, moves, places
from weave.deployer.compose.data.data_guard import Guard, Risk
from weave.deployer.compose.data.moves import Move
from weave.deployer.compose.data.places import Places
from weave.deployer.compose.files.host_file import LocalPath
from weave.deployer.compose.history import FAILED_RELEASES, Entry, History, Outcome, select_kept
from weave.deployer.compose.images import pruning
from weave.deployer.compose.images.resolver import Build, ImageStep, Pull
from weave.deployer.compose.planning import preconditions, revisions
from weave.deployer.compose.planning.handovers import list_handovers
from weave.deployer.compose.planning.health import Goal
from weave.deployer.compose.planning.steps import (
    Await,
    Change,
    Check,
    CreateNetwork,
    DeleteVolumes,
    EndServices,
    Protect,
    Prune,
    Remove,
    Restore,
    SetProxy,
    Stage,
    Start,
    Step,
    Upload,
    WriteRecords,
)
from weave.deployer.compose.planning.updates import (
    Method,
    Update,
    add_start_intervals,
    can_overlap,
    plan_addition,
    plan_update,
)
from weave.deployer.compose.project import Model, add_dependencies
from weave.deployer.compose.release import Release, as_path, list_jobs
from weave.deployer.compose.state import Container, HostState, Place, Registry, merge_histories

_GOALS = {"service_healthy": Goal.HEALTHY, "service_completed_successfully": Goal.COMPLETED}
_KEEP = Change("keep")
"""The containers are up to date, but weave has not yet seen them work."""

type Unit = tuple[str, str]
"""A host, and one of its services."""


@dataclass(frozen=True, slots=True)
class Intent:
    """What the operator asks for."""

    releases: Mapping[str, Release]
    """The desired release of each reachable host, in the order of deployment."""
    skipped: Mapping[str, Collection[str]] = field(default_factory=dict)
    """The services of the listed hosts that stay as they are."""
    selected: Collection[str] = ()
    """If not empty, only these services and their dependencies change."""
    unmanaged: Collection[str] = ()
    """The services whose containers are left alone."""
    local_paths: Mapping[str, LocalPath] = field(default_factory=dict)
    known_networks: Sequence[NetworkReport] = ()
    moved: Sequence[str] = ()
    """The services whose data follows them to their hosts."""
    unreachable: Collection[str] = ()
    """The hosts without services that are skipped because they are off."""
    proxy: str = ""
    """The workload that is a proxy of sites while a host has it."""
    known_proxies: Collection[str] = ()
    ended_project: str = ""
    """The project's name if it leaves all hosts."""
    entry: Entry = field(default_factory=Entry)
    """The command, with its time, author and commit."""
    rejected: Collection[int] = ()
    deleted_volumes: Mapping[str, Sequence[str]] | None = None
    """The volumes of each host, for `down --volumes`."""
    image_steps: Sequence[ImageStep] = ()
    """The steps after which the hosts have the pins of the releases."""
    tags: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    """The next `Record.tags` of each host."""

    @property
    def dependencies(self) -> dict[str, Mapping[str, Model]]:
        """Return the `depends_on` of each active service."""
        return {
            name: release.facts[name]["depends_on"] for release in self.releases.values() for name in release.active
        }

    @property
    def scope(self) -> set[str]:
        """Return the selected services with their dependencies; empty if all services change."""
        return add_dependencies(self.selected, self.dependencies)


@dataclass(frozen=True, slots=True)
class Plan:
    """The steps from the hosts' state to a release."""

    history: History
    """Ends with the entry of that release."""
    releases: Mapping[str, Release]
    states: Mapping[str, HostState]
    """The hosts as they are with their images, before any other step."""
    involved: Sequence[str]
    """The hosts that get a record. A host that has never had a service stays untouched."""
    placement: Mapping[str, Collection[str]]
    tags: Mapping[str, Mapping[str, str]]
    changes: Mapping[Unit, Change]
    steps: Sequence[Step]
    restores: Sequence[Restore]
    risks: Sequence[Risk]
    places: Places
    """Where the data is before the rollout."""
    new_places: Places

    @property
    def number(self) -> int:
        """Return the release's number."""
        return max(self.history)

    @property
    def entry(self) -> Entry:
        """Return the release's entry, as it is before the final check."""
        return self.history[self.number]

    @property
    def has_work(self) -> bool:
        """Return False if all is up to date."""
        return not all(isinstance(step, Check) for step in self.steps)

    @property
    def moves(self) -> list[Move]:
        """Return the steps that move data."""
        return [step for step in self.steps if isinstance(step, Move)]

    @property
    def certain_steps(self) -> Sequence[Step]:
        """Return the steps up to the last pull or build, whose image may change the rest of the plan."""
        fetches = [position for position, step in enumerate(self.steps) if isinstance(step, Pull | Build)]
        return self.steps[: fetches[-1] + 1] if fetches else self.steps


def make_plan(intent: Intent, states: Mapping[str, HostState], registry: Registry) -> Plan:
    """Return the plan; raise `LocalError` if it cannot work. `registry` is the merge of all copies."""
    return _Planner(intent, states, registry).plan()


class _Planner:
    def __init__(self, intent: Intent, states: Mapping[str, HostState], registry: Registry) -> None:
        self._intent = intent
        self._located = places.locate(registry, states)
        preconditions.require_unused(intent.unreachable, states, self._located)
        self._dependencies = intent.dependencies
        self._jobs = list_jobs(self._dependencies)
        self._scope = intent.scope
        releases = {
            host: revisions.describe_running(states[host]).with_services_of(desired, self._scope)
            if self._scope
            else desired
            for host, desired in intent.releases.items()
        }
        self._placement = {**intent.skipped, **{host: release.services for host, release in releases.items()}}
        finder = moves.Finder(releases, states, self._located, self._placement)
        self._moves = finder.list_moves(intent.moved, intent.local_paths)
        self._places = moves.transfer_places(self._located, self._moves)
        self._releases = self._complete_releases(releases, moves.predict_states(states, self._moves))
        self._adopted = {host: revisions.adopt_containers(states[host], self._releases[host]) for host in states}
        self._states = moves.predict_states(self._adopted, self._moves)
        self._involved = [
            host
            for host, state in states.items()
            if releases[host].services
            or state.containers
            or state.record.host
            or (intent.deleted_volumes or {}).get(host)
        ]
        self._units = [
            (host, name) for host, release in self._releases.items() for name in release.active if self._concerns(name)
        ]
        self._guard = Guard(self._releases, self._states, self._places, self._placement)
        self._waves = list(self._list_waves())
        self._changes = self._find_changes()
        self._departed = {host: self._list_departed(host) for host in states}
        self._overlapped = set(self._list_overlapped())

    def plan(self) -> Plan:
        started = {unit for unit, change in self._changes.items() if change != _KEEP}
        risks: list[Risk] = []
        new_places: dict[str, set[Place]] = {host: set() for host in self._states}
        for host, name in self._units:
            release, state = self._releases[host], self._states[host]
            if (host, name) in started:
                preconditions.require_sources(host, release, name, state, self._intent.local_paths)
                risks += self._guard.list_risks(host, name)
                known = {place[:3] for place in self._guard.list_places(host, name)}
                new_places[host] |= {new for new in places.list_desired(release, name, state) if new[:3] not in known}
            risks += data_guard.list_file_risks(host, release, name, state, self._intent.local_paths)
        removals = {(host, name): Change("remove") for host, names in self._departed.items() for name in names}
        history = self._extend_history({name for _, name in (*started, *removals)})
        return Plan(
            history=history,
            releases=self._releases,
            states=self._adopted,
            involved=self._involved,
            placement=self._placement,
            tags=self._intent.tags,
            changes=self._changes | removals,
            steps=self._list_steps(history, started),
            restores=[restore for unit in self._changes if (restore := self._plan_restore(*unit))],
            risks=list(dict.fromkeys(risks)),
            places=self._located,
            new_places=new_places,
        )

    def _list_steps(self, history: History, started: Collection[Unit]) -> list[Step]:
        number = max(history)
        uploads = [*self._intent.image_steps, *self._list_uploads(number)]
        watched = self._list_final_waits()
        rollout = [*self._prepare(), *self._roll_out(started, watched), *self._end_services()]
        deletions = list(self._list_deletions())
        checks = [Check(host, watched) for host, release in self._releases.items() if release.active][:1]
        good = {**history, number: replace(history[number], outcome=Outcome.GOOD)}
        prunes = [step for host in self._involved if (step := self._plan_prune(host, number, select_kept(good, host)))]
        has_work = uploads or rollout or deletions or any(step.dropped for step in prunes)
        if not has_work and all(self._has_recorded(host, history[number]) for host in self._involved):
            return [*checks]
        return [
            WriteRecords(number, Stage.TARGET),
            *uploads,
            WriteRecords(number, Stage.UPLOADED),
            *self._prune_failed(number),
            *rollout,
            WriteRecords(number, Stage.CURRENT),
            *deletions,
            *checks,
            WriteRecords(number, Stage.GOOD),
            *prunes,
        ]

    def _has_recorded(self, host: str, entry: Entry) -> bool:
        state = self._states[host]
        if not self._releases[host].services:
            return entry.is_good and state.record.current is None
        rejected = {number for number, own in state.record.history.items() if own.is_rejected}
        is_good = entry.number in state.good_numbers
        return is_good and state.record.current == entry.number and rejected.issuperset(self._intent.rejected)

    def _extend_history(self, changed: Collection[str]) -> History:
        """Continue the newest entry if it has the same target, so that a repetition displaces no release."""
        history = dict(merge_histories(self._states))
        for number in self._intent.rejected:
            history[number] = replace(history[number], is_rejected=True)
        placement = {host: list(release.services) for host, release in self._releases.items()}
        entry = replace(self._intent.entry, changed=sorted(changed), placement=placement)
        newest = history[max(history)] if history else None
        if newest is None or not self._can_continue(newest):
            created = [row.release or 0 for state in self._states.values() for row in state.containers]
            entry = replace(entry, number=max([0, *history, *created]) + 1)
        elif newest.is_good:
            entry = newest
        else:
            entry = replace(entry, number=newest.number, changed=sorted({*newest.changed, *changed}))
        return {**history, entry.number: entry}

    def _can_continue(self, entry: Entry) -> bool:
        if entry.is_rejected or not entry.number:
            return False
        stored = {host: state.releases.get(entry.number) for host, state in self._states.items()}
        if not entry.is_good:
            is_equal = all(release in (None, self._releases[host]) for host, release in stored.items())
            has_target = (entry.command, entry.origin) == (self._intent.entry.command, self._intent.entry.origin)
            return is_equal and has_target
        if any(isinstance(step, Pull | Build) for step in self._intent.image_steps):
            return False  # the result is unknown, and a failure must not count against the good release
        return all(
            (bool(entry.placement.get(host)), stored[host]) == (True, release)
            if release.services
            else not entry.placement.get(host)
            for host, release in self._releases.items()
        )

    def _list_uploads(self, number: int) -> Iterator[Protect | Upload]:
        for host, release in self._releases.items():
            state = self._states[host]
            if state.is_exposed and (release.services or state.record.host):
                yield Protect(host)
            if release.services and (number not in state.releases or not release.digests <= state.digests):
                yield Upload(host, number, new_directory=state.directory if state.record.current is None else "")

    def _list_deletions(self) -> Iterator[DeleteVolumes]:
        for host, names in (self._intent.deleted_volumes or {}).items():
            present = [name for name in names if name in self._states[host].volumes]
            if names or any(place.was_filled for place in self._places[host]):
                yield DeleteVolumes(host, present, missing=[name for name in names if name not in present])

    def _prune_failed(self, number: int) -> Iterator[Prune]:
        """Bound the releases of a project whose deployments keep failing."""
        for host, state in self._states.items():
            failed = sorted(state.releases.keys() - {*state.good_numbers, state.record.current, number})
            kept = {*state.releases, number} - set(failed[:-FAILED_RELEASES])
            if len(failed) > FAILED_RELEASES and (step := self._plan_prune(host, number, kept)):
                yield step

    def _plan_prune(self, host: str, newest: int, numbers: set[int]) -> Prune | None:
        state, release = self._states[host], self._releases[host]
        stored = {**state.releases, newest: release}
        kept = {number: stored[number] for number in sorted(numbers & stored.keys())}
        step = Prune(host, sorted(state.releases.keys() - kept), kept, pruning.list_unneeded(state, kept.values()))
        has_unused_copies = state.digests.difference(*(release.digests for release in kept.values()))
        return step if step.dropped or step.images or has_unused_copies else None

    def _plan_restore(self, host: str, name: str) -> Restore | None:
        release, state, change = self._releases[host], self._states[host], self._changes[host, name]
        number = revisions.find_good_release(state, name)
        if number is None or name in self._jobs or not state.containers_of(name) or self._has_data(host, name):
            return None
        good = state.releases[number]
        if good.revision_of(name) == release.revision_of(name) or not good.digests <= state.digests:
            return None
        if places.list_desired(release, name, state) or places.list_desired(good, name, state):
            return None
        followers = [
            other
            for other in good.active
            if name in good.list_owners(other)
            and any(state.is_up_to_date(row, good) for row in state.containers_of(other))
        ]
        update = change.update if change.update and change.update.method is not Method.COMPOSE else None
        old_files, new_files = good.facts[name]["files"], release.facts[name]["files"]
        files = [
            (source, old_files[source]["digest"], new_files[source]["sha256"])
            for source in data_guard.compare_writable_files(release, name, state)[0]
            if source in old_files and old_files[source]["sha256"] == state.content_of(source)
        ]
        return Restore(host, name, number, good, update, tuple(followers), tuple(files))

    def _concerns(self, service: str) -> bool:
        return not self._scope or service in self._scope

    def _complete_releases(self, scoped: Mapping[str, Release], states: Mapping[str, HostState]) -> dict[str, Release]:
        releases = {}
        for host, release in scoped.items():
            state = states[host]
            releases[host] = add_start_intervals(
                places.attach_anonymous_volumes(release, self._places[host], state), state
            )
        hosts = {host for host, release in releases.items() if release.services}
        hosts.update(host for host, services in self._intent.skipped.items() if services)
        return {host: replace(release, hosts=tuple(sorted(hosts))) for host, release in releases.items()}

    def _find_changes(self) -> dict[Unit, Change]:
        changes = {unit: change for unit in self._units if (change := self._compare(*unit))}
        for host, name in self._ordered_units:
            owners = self._releases[host].list_owners(name)
            for dependency in [
                *owners,
                *(key for key, edge in self._dependencies[name].items() if edge.get("restart")),
            ]:
                change, own = changes.get((host, dependency), _KEEP), changes.get((host, name), _KEEP)
                is_replaced = change.replaces or self._was_replaced_later(host, dependency, name)
                is_replaced |= dependency in owners and (
                    change.action == "create" or self._has_outlived(host, name, dependency)
                )
                if is_replaced and not own.replaces and self._states[host].containers_of(name):
                    changes[host, name] = Change("recreate", f"{dependency} is recreated", is_forced=True)
        is_unfinished = any(
            self._is_unfinished(host, row) for host, name in changes for row in self._states[host].containers_of(name)
        )
        if is_unfinished or any(
            change != _KEEP for change in changes.values()
        ):  # as in Compose, each update runs the jobs
            jobs = [unit for unit in self._units if unit[1] in self._jobs and changes.get(unit, _KEEP) == _KEEP]
            changes |= dict.fromkeys(jobs, Change("run"))
        return changes | dict(self._plan_updates(changes))

    def _plan_updates(self, changes: Mapping[Unit, Change]) -> Iterator[tuple[Unit, Change]]:
        """Yield the changes that replace containers or add replicas, each with its method."""
        updated = set()
        for host, name in self._ordered_units:
            change, release = changes.get((host, name), _KEEP), self._releases[host]
            if change.action not in ("recreate", "create", "scale") or name in self._jobs:
                continue
            is_growing = len(self._states[host].containers_of(name)) < release.scale_of(name)
            if is_growing and not change.replaces:
                update = plan_addition(host, name, release, self._states)
            else:
                update = plan_update(
                    host, name, release, self._states, is_forced=change.is_forced, is_first=name not in updated
                )
                updated.add(name)
            if update is not None and self._has_changed_network(host):
                update = Update(Method.COMPOSE, "a network changes")
            if update is not None and update.method not in (Method.COMPOSE, Method.ADD):
                preconditions.require_current_router(host, self._states[host], f"replace {name}")
            if update is not None and (change.replaces or update.method is not Method.COMPOSE):
                yield (host, name), replace(change, update=update)

    def _is_unfinished(self, host: str, container: Container) -> bool:
        """Return whether a deployment that has not become good has created a container."""
        return (container.release or 0) > max(self._states[host].good_numbers, default=0)

    def _was_replaced_later(self, host: str, dependency: str, name: str) -> bool:
        """Return whether an unfinished deployment has replaced a dependency, but not yet the dependent service."""
        state = self._states[host]
        return any(
            self._is_unfinished(host, new) and (new.uptime_s or 0) < (old.uptime_s or 0)
            for new in state.containers_of(dependency)
            for old in state.containers_of(name)
        )

    def _has_outlived(self, host: str, name: str, owner: str) -> bool:
        """Return whether a container shares the namespaces or the volumes of a removed container of another service."""
        state = self._states[host]
        oldest = min((container.created_at for container in state.containers_of(owner)), default=0)
        return any(container.created_at < oldest for container in state.containers_of(name))

    def _compare(self, host: str, name: str) -> Change | None:
        """Return what a service needs; None if its containers are up to date, and were seen to work."""
        release, state = self._releases[host], self._states[host]
        containers = state.containers_of(name)
        if not containers:
            return Change("create") if release.scale_of(name) else None
        if files := data_guard.compare_writable_files(release, name, state)[0]:
            return Change("recreate", f"{', '.join(files)} changed", is_forced=True)
        if outdated := [container for container in containers if not state.is_up_to_date(container, release)]:
            return Change("recreate", revisions.explain_outdated(state, outdated[0], release))
        if len(containers) != release.scale_of(name):
            return Change("scale")
        has_completed = name in self._jobs and all((row.status, row.exit_code) == ("exited", 0) for row in containers)
        if not has_completed and not all(container.is_live for container in containers):
            return Change("start")
        is_verified = all(state.is_verified(container) for container in containers)
        return None if is_verified and (has_completed or all(row.is_working for row in containers)) else _KEEP

    def _has_changed_network(self, host: str) -> bool:
        state = self._states[host]
        return any(
            self._releases[host].changes_network_of(state.get_release(number))
            for number in (state.record.current, state.pending)
        )

    def _list_departed(self, host: str) -> list[str]:
        present = {container.service for container in self._states[host].containers}
        return sorted(filter(self._concerns, present.difference(self._releases[host].services, self._intent.unmanaged)))

    def _prepare(self) -> Iterator[Step]:
        proxy = self._intent.proxy.partition("/")[2]
        for host, release in self._releases.items():
            known = self._intent.known_networks
            for arguments in preconditions.plan_external_networks(host, release.model, self._states, known, proxy):
                yield CreateNetwork(host, tuple(arguments))
        has_proxy = any(proxy in services for services in self._placement.values())
        if has_proxy != (self._intent.proxy in self._intent.known_proxies):
            yield SetProxy(next(iter(self._releases)), self._intent.proxy, has_proxy)

    def _end_services(self) -> Iterator[Step]:
        prefix = f"{self._intent.ended_project}/"
        for host, state in self._states.items() if self._intent.ended_project else ():
            owners = {row["Name"]: row.get("Owners", ()) for row in state.report["Services"]}
            if names := [name for name in owners if any(owner.startswith(prefix) for owner in owners[name])]:
                yield EndServices(host, tuple(names))
                return

    def _list_needs(self, host: str, name: str) -> Iterator[tuple[Unit, Model]]:
        """Yield the dependencies of a service. Of a replicated service, it needs the local replica if there is one."""
        for dependency, edge in self._dependencies[name].items():
            hosts = [other for other, release in self._releases.items() if dependency in release.active]
            is_local = host in hosts and dependency not in self._jobs
            yield from (((other, dependency), edge) for other in ([host] if is_local else hosts))

    @property
    def _ordered_units(self) -> list[Unit]:
        return [unit for wave in self._waves for unit in wave]

    def _list_waves(self) -> Iterator[list[Unit]]:
        """Yield groups of services of one host. Each follows its dependencies, and otherwise the order of the hosts."""
        pending = {unit: position for position, unit in enumerate(self._units)}
        needs = {unit: {needed for needed, _ in self._list_needs(*unit) if needed in pending} for unit in pending}
        dependants = defaultdict(list)
        for unit in pending:
            for needed in needs[unit]:
                dependants[needed].append(unit)
        unblocked = {unit for unit in pending if not needs[unit]}
        while pending:
            ready = sorted(unblocked, key=pending.__getitem__) or list(pending)
            host = ready[0][0]
            wave = [unit for unit in ready if unit[0] == host]
            if self._has_changed_network(host):  # Compose can replace a network only together with all its services
                wave = [unit for unit in pending if unit[0] == host]
            else:  # a step waits for its jobs, which must not delay the check of other services
                wave = [unit for unit in wave if unit[1] not in self._jobs] or wave
            yield wave
            for unit in wave:
                del pending[unit]
                unblocked.discard(unit)
                for dependant in dependants[unit]:
                    needs[dependant].remove(unit)
                    if not needs[dependant] and dependant in pending:
                        unblocked.add(dependant)

    def _roll_out(self, started: Collection[Unit], final_waits: Sequence[Await]) -> Iterator[Step]:
        departed = {host: list(names) for host, names in self._departed.items()}
        pending_moves = list(self._moves)
        for wave in self._waves:
            host = wave[0][0]
            if kept := [name for _, name in wave if self._changes.get((host, name)) == _KEEP]:
                yield Await(host, {name: self._choose_goal(name) for name in kept})
            if names := [name for _, name in wave if (host, name) in started]:
                yield from self._await_dependencies(host, names)
                yield from self._vacate_and_start(host, names, departed, pending_moves)
            for _, name in wave:
                yield from self._hand_over(host, name, departed)
        removals = [self._remove(host, departed[host]) for host in reversed(list(self._releases)) if departed[host]]
        for wait in final_waits:  # a removed service may be the predecessor of any other, under an old name
            yield wait if removals else replace(wait, overlapped=self._select_overlapped(wait.host, wait.goals))
        yield from removals

    def _list_overlapped(self) -> Iterator[Unit]:
        """Yield the services whose watch no later step needs. A new server has no known port, so it needs the watch."""
        departed = {*names for names in self._departed.values()}
        needed: set[str] = set()
        for host, name in reversed(self._ordered_units):
            is_started = self._changes.get((host, name), _KEEP) != _KEEP
            if is_started and name not in needed and name not in departed and self._choose_goal(name) is Goal.WORKING:
                yield host, name
            if is_started or name in needed:
                needed.update([name, *self._dependencies[name]])

    def _select_overlapped(self, host: str, names: Collection[str]) -> frozenset[str]:
        return frozenset(name for name in names if (host, name) in self._overlapped)

    def _list_final_waits(self) -> list[Await]:
        """A service that has worked must stay up. Any other service must work by now."""
        goals: defaultdict[str, dict[str, Goal]] = defaultdict(dict)
        for host, name in self._changes:
            goals[host][name] = Goal.WORKING if self._choose_goal(name) is Goal.WORKING else Goal.SETTLED
        return [Await(host, goals[host]) for host in self._releases if host in goals]

    def _vacate_and_start(
        self, host: str, names: Sequence[str], departed: dict[str, list[str]], pending_moves: list[Move]
    ) -> Iterator[Step]:
        """Start some services after the moves and removals that must precede them, and strike those off their lists."""
        removed = [] if self._jobs.issuperset(names) else [n for n in departed[host] if self._may_conflict(host, n)]
        for move in [move for move in pending_moves if move.is_due(host, names, removed)]:
            pending_moves.remove(move)
            if move.origin in departed:
                departed[move.origin] = [name for name in departed[move.origin] if name not in move.services]
            yield move
        for old_host, old_names in departed.items():  # a service that moves with its data never runs twice
            if moved := [name for name in names if name in old_names and self._has_data(old_host, name)]:
                departed[old_host] = [name for name in old_names if name not in moved]
                yield Remove(old_host, tuple(moved), must_continue=True)
        removed = [name for name in removed if name in departed[host]]
        departed[host] = [name for name in departed[host] if name not in removed]
        yield from self._start_wave(host, names, removed)

    def _hand_over(self, host: str, name: str, departed: Mapping[str, list[str]]) -> Iterator[Step]:
        """Move the IPs of a service before its dependants start, so that they cache the IPs that stay."""
        for handover in list_handovers(name, self._releases, self._states):
            if handover.host != host or name in self._jobs:
                continue
            for involved in (handover.origin, host):
                preconditions.require_current_router(involved, self._states[involved], f"move {name}")
            removes = name in departed[handover.origin]
            if removes:
                departed[handover.origin].remove(name)
            yield replace(handover, removes=removes)

    def _remove(self, host: str, names: Sequence[str]) -> Remove:
        state = self._states[host]
        staying = [name for name in names if any(name in services for services in self._placement.values())]
        staying += [name for name in names if name not in staying and self._may_be_renamed(host, name)]
        serving = [row.id for name in staying for row in state.containers_of(name) if row.is_working]
        return Remove(host, tuple(names), drained=tuple(serving))

    def _await_dependencies(self, host: str, names: Sequence[str]) -> Iterator[Await]:
        goals: dict[str, dict[str, Goal]] = {}
        for name in names:
            for (other, dependency), edge in self._list_needs(host, name):
                is_awaited = edge.get("required", True) or (other, dependency) in self._changes
                if edge["condition"] in _GOALS and is_awaited and not (other == host and dependency in names):
                    goals.setdefault(other, {})[dependency] = _GOALS[edge["condition"]]
        return (Await(other, own) for other, own in goals.items())

    def _start_wave(self, host: str, names: Sequence[str], removed: Sequence[str]) -> Iterator[Start]:
        """Start the services that Compose handles together, and then each service that the router replaces."""
        updates = {
            name: update
            for name in names
            if (update := self._changes[host, name].update) and update.method is not Method.COMPOSE
        }
        if others := [name for name in names if name not in updates]:
            yield self._start(host, others, removed)
            removed = ()
        for name, update in updates.items():
            yield replace(self._start(host, [name], removed), update=update)
            removed = ()

    def _start(self, host: str, names: Sequence[str], removed: Sequence[str]) -> Start:
        release, state = self._releases[host], self._states[host]
        files = {
            (as_path(source), release.facts[name]["files"][source]["digest"])
            for name in names
            for source in data_guard.compare_writable_files(release, name, state)[0]
        }
        return Start(
            host,
            goals={name: self._choose_goal(name) for name in names},
            changes={name: self._changes[host, name] for name in names},
            removed=tuple(removed),
            files=tuple(sorted(files)),
            overlapped=self._select_overlapped(host, names),
        )

    def _choose_goal(self, name: str) -> Goal:
        """Demand a working container only where one can be lost. A new cluster, for one, needs all its members."""
        if name in self._jobs:
            return Goal.COMPLETED
        containers = [container for state in self._states.values() for container in state.containers_of(name)]
        is_serving = any(container.is_working and container.health != "starting" for container in containers)
        return Goal.WORKING if is_serving else Goal.STARTED

    def _has_data(self, host: str, name: str) -> bool:
        return bool(self._guard.list_places(host, name))

    def _may_conflict(self, host: str, name: str) -> bool:
        """Return False for a departed service that can serve until another host or another service has taken over."""
        old = self._states[host].current.services.get(name)
        is_moving = any(name in release.active for release in self._releases.values())
        is_exclusive = old is None or old.keys() & {"ports", "container_name", "network_mode"}
        return not (is_moving or self._may_be_renamed(host, name)) or bool(is_exclusive) or self._has_data(host, name)

    def _may_be_renamed(self, host: str, name: str) -> bool:
        """Return whether a departed server may have a successor among the services that this plan starts."""
        has_successor = any(change != _KEEP for change in self._changes.values())
        return has_successor and not self._has_changed_network(host) and can_overlap(name, self._states[host])
