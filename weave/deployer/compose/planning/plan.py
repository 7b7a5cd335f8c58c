"""Compare the desired releases with the state of the hosts, and return steps and risks. No I/O.

`up`, `down` and `rollback` differ only in their `Intent`. A plan has three phases:

1. Preparation uploads the release, whose images `images` has pinned. It affects no container.
2. The rollout starts services in waves, each on one host. A wave must work before the next one begins.
3. The executor's commit makes the release the current one.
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
from weave.deployer.compose.planning import preconditions
from weave.deployer.compose.planning.handovers import Handover, list_handovers
from weave.deployer.compose.planning.health import Goal
from weave.deployer.compose.planning.updates import Method, Update, add_start_intervals, plan_addition, plan_update
from weave.deployer.compose.project import Model, add_dependencies
from weave.deployer.compose.release import Release, as_path
from weave.deployer.compose.state import HostState, Place, Record, Registry
from weave.errors import LocalError

_GOALS = {"service_healthy": Goal.HEALTHY, "service_completed_successfully": Goal.COMPLETED}
_REPLACING_ACTIONS = ("recreate", "update")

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
class Upload:
    """Store the release on a host."""

    host: str


@dataclass(frozen=True, slots=True)
class CreateNetwork:
    """Create an external network."""

    host: str
    arguments: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SetProxy:
    """Give a workload the routes of all sites, or withdraw them. This applies to the whole network."""

    host: str
    workload: str
    is_proxy: bool

    @property
    def action(self) -> str:
        """Return the verb of the printed plan."""
        return "declare" if self.is_proxy else "withdraw"


@dataclass(frozen=True, slots=True)
class Remove:
    """Stop and remove the containers of some services. Their data stays."""

    host: str
    services: tuple[str, ...]
    must_continue: bool = False
    """The services are down, or their IPs are unused, until the next step on another host."""
    drained: tuple[str, ...] = ()
    """The IDs of the containers to drain first, because their services run on other hosts."""


@dataclass(frozen=True, slots=True)
class Await:
    """Wait until the containers of some services have reached their goals."""

    host: str
    goals: Mapping[str, Goal]


@dataclass(frozen=True, slots=True)
class Start:
    """Create or replace the containers of some services, and wait for their goals."""

    host: str
    goals: Mapping[str, Goal]
    removed: tuple[str, ...] = ()
    """Services that go first, because their successors may need their ports or volumes."""
    files: tuple[tuple[str, str], ...] = ()
    """The source and the digest of each writable file to send."""
    recreated: tuple[str, ...] = ()
    """Services that need a new container, although Compose sees no change."""
    kept: tuple[str, ...] = ()
    """Services whose adopted containers stay, although Compose sees their pin as a change."""
    restorable: tuple[str, ...] = ()
    """Services without data, which return to the current release after a failure."""
    followers: tuple[str, ...] = ()
    """Services that must then be recreated, because they share a namespace with a restored service."""
    update: Update | None = None
    """How the router replaces the containers of the step's only service."""


type Step = Upload | CreateNetwork | SetProxy | Remove | Move | Await | Start | Handover


@dataclass(frozen=True, slots=True)
class Change:
    """What happens to a service on a host, and why."""

    action: str
    reason: str = ""
    is_forced: bool = False
    """The service needs a new container, although Compose sees no change."""
    update: Update | None = None

    def describe(self, service: str) -> str:
        """Return the lines of the printed plan."""
        line = f"{self.action} {service} ({self.reason})" if self.reason else f"{self.action} {service}"
        return line if self.update is None else f"{line}\n{self.update.describe(service)}"


_KEEP = Change("keep")
"""The containers are up to date, but weave has not yet seen them work."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The steps from the hosts' state to a release. Without `changes` and `preparation`, all is up to date."""

    number: int | None
    """The release's number; None if no host keeps a service."""
    releases: Mapping[str, Release]
    placement: Mapping[str, Collection[str]]
    changes: Mapping[Unit, Change]
    preparation: Sequence[Step]
    rollout: Sequence[Step]
    risks: Sequence[Risk]
    places: Places
    """Where the data is before the rollout."""
    new_places: Places

    @property
    def moves(self) -> list[Move]:
        """Return the steps that move data."""
        return [step for step in self.rollout if isinstance(step, Move)]


def make_plan(intent: Intent, states: Mapping[str, HostState], registry: Registry) -> Plan:
    """Return the plan; raise `LocalError` if it cannot work. `registry` is the merge of all copies."""
    return _Planner(intent, states, registry).plan()


def select_rollback(states: Mapping[str, HostState], listed: Collection[str]) -> dict[str, Release]:
    """Return the releases from before the last deployment, whether or not that one has finished."""
    latest = max(_list_numbers(states), default=0)
    numbers = {
        host: max(
            (number for number in state.releases if number < latest and number != state.record.pending), default=-1
        )
        for host, state in states.items()
    }
    releases = {host: states[host].releases.get(number, Release()) for host, number in numbers.items()}
    newest = releases[max(numbers, key=numbers.__getitem__)]
    if max(numbers.values()) < 0:
        raise LocalError("the hosts have no previous release")
    unlisted = set(newest.hosts).difference(listed, (state.record.host for state in states.values()))
    if unlisted:
        raise LocalError(
            f"the previous release also runs on {min(unlisted)}; add `{min(unlisted)}: []` to x-weave.hosts"
        )
    for host in newest.hosts:
        if numbers.get(host, 0) < 0:
            raise LocalError(f"{host} lacks the previous release; restore your files, and run `weave compose up`")
    return releases


def _list_numbers(states: Mapping[str, HostState]) -> list[int]:
    records = [state.record for state in states.values()]
    return [number for record in records for number in (record.current, record.pending) if number is not None]


def begin_record(plan: Plan, host: str, state: HostState, registry: Registry) -> Record:
    """Return a host's record during the rollout, and after its failure."""
    record = state.record
    pending = record.pending if plan.number in (None, record.current) else plan.number
    moved = {source for move in plan.moves if host in (move.host, move.origin) for source in move.outermost}
    return replace(
        record,
        host=host,
        registry=registry,
        pending=pending,
        files=state.deployed_files,
        moved=sorted(moved.union(record.moved)),
    )


def commit_record(plan: Plan, state: HostState, record: Record) -> Record:
    """Return a host's record after the rollout. `state` has the new containers; `record` is from `begin_record`."""
    if plan.number is None:
        return replace(
            record, current=None, previous=None, pending=None, verified=(), attributes=state.attributes, arrivals={}
        )
    release = plan.releases[record.host]
    facts = [release.facts[name] for name in release.active]
    copied = {state.resolve(as_path(source)) for service in facts for source in service["copied"].values()}
    files = {as_path(source): file["sha256"] for service in facts for source, file in service["files"].items()}
    return replace(
        record,
        current=plan.number,
        previous=record.previous if plan.number == record.current else record.current,
        pending=None,
        verified=sorted(
            container.id
            for container in state.containers
            if container.service in release.active
            and (container.id in record.verified or (record.host, container.service) in plan.changes)
        ),
        copied=sorted(copied),
        files={**record.files, **files},
        attributes={},
        arrivals={name: record.arrivals.get(name, plan.number) for name in release.active},
    )


class _Planner:
    def __init__(self, intent: Intent, states: Mapping[str, HostState], registry: Registry) -> None:
        self._intent = intent
        self._located = places.locate(registry, states)
        preconditions.require_unused(intent.unreachable, states, self._located)
        self._dependencies = intent.dependencies
        self._jobs = {
            name
            for edges in self._dependencies.values()
            for name, edge in edges.items()
            if _GOALS.get(edge["condition"]) is Goal.COMPLETED
        }
        self._scope = intent.scope
        releases = {
            host: states[host].current.with_services_of(desired, self._scope) if self._scope else desired
            for host, desired in intent.releases.items()
        }
        self._placement = {**intent.skipped, **{host: release.services for host, release in releases.items()}}
        finder = moves.Finder(releases, states, self._located, self._placement)
        self._moves = finder.list_moves(intent.moved, intent.local_paths)
        self._states = moves.predict_states(states, self._moves)
        self._places = moves.transfer_places(self._located, self._moves)
        self._releases = self._complete_releases(releases)
        self._units = [
            (host, name) for host, release in self._releases.items() for name in release.active if self._concerns(name)
        ]
        self._guard = Guard(self._releases, self._states, self._places, self._placement)
        self._waves = list(self._list_waves())
        self._changes = self._find_changes()
        self._departed = {host: self._list_departed(host) for host in states}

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
        number = self._choose_number()
        removals = {(host, name): Change("remove") for host, names in self._departed.items() for name in names}
        return Plan(
            number=number,
            releases=self._releases,
            placement=self._placement,
            changes=self._changes | removals,
            preparation=list(self._prepare(number)),
            rollout=list(self._roll_out(started)),
            risks=list(dict.fromkeys(risks)),
            places=self._located,
            new_places=new_places,
        )

    def _concerns(self, service: str) -> bool:
        return not self._scope or service in self._scope

    def _complete_releases(self, scoped: Mapping[str, Release]) -> dict[str, Release]:
        releases = {}
        for host, release in scoped.items():
            state = self._states[host]
            releases[host] = add_start_intervals(
                places.attach_anonymous_volumes(release, self._places[host], state), state
            )
        hosts = {host for host, release in releases.items() if release.services}
        hosts.update(host for host, services in self._intent.skipped.items() if services)
        return {host: replace(release, hosts=tuple(sorted(hosts))) for host, release in releases.items()}

    def _choose_number(self) -> int | None:
        """Reuse the number of an equal release, so that a repeated `up` keeps the previous release."""
        if not any(release.services for release in self._releases.values()) and not self._scope:
            return None
        numbers = _list_numbers(self._states)
        currents = [state.record.current for state in self._states.values() if state.record.current is not None]
        for number in (*sorted(currents)[-1:], *sorted(numbers)[-1:]):
            stored = {host: state.releases[number] for host, state in self._states.items() if number in state.releases}
            if number and stored and all(self._releases[host] == release for host, release in stored.items()):
                return number
        return max(numbers, default=0) + 1

    def _find_changes(self) -> dict[Unit, Change]:
        changes = {unit: change for unit in self._units if (change := self._compare(*unit))}
        for host, name in self._ordered_units:
            for dependency, edge in self._dependencies[name].items():
                is_replaced = changes.get((host, dependency), _KEEP).action in _REPLACING_ACTIONS
                is_replaced |= self._was_replaced_later(host, dependency, name)
                if edge.get("restart") and is_replaced and changes.get((host, name), _KEEP) == _KEEP:
                    changes[host, name] = Change("recreate", f"{dependency} is recreated", is_forced=True)
        if any(change != _KEEP for change in changes.values()):  # as in Compose, each update runs the jobs
            jobs = [unit for unit in self._units if unit[1] in self._jobs and changes.get(unit, _KEEP) == _KEEP]
            changes |= dict.fromkeys(jobs, Change("run"))
        return changes | dict(self._plan_updates(changes))

    def _plan_updates(self, changes: Mapping[Unit, Change]) -> Iterator[tuple[Unit, Change]]:
        """Yield the changes that replace containers or add replicas, each with its method."""
        updated = set()
        for host, name in self._ordered_units:
            change, release = changes.get((host, name), _KEEP), self._releases[host]
            if change.action not in (*_REPLACING_ACTIONS, "create", "scale") or name in self._jobs:
                continue
            is_growing = len(self._states[host].containers_of(name)) < release.scale_of(name)
            if is_growing and change.action not in _REPLACING_ACTIONS:
                update = plan_addition(host, name, release, self._states)
            else:
                update = plan_update(
                    host, name, release, self._states, is_forced=change.is_forced, is_first=name not in updated
                )
                updated.add(name)
            if update is not None and self._has_changed_network(host):
                update = Update(Method.COMPOSE, "a network changes")
            if update is not None and (change.action in _REPLACING_ACTIONS or update.method is not Method.COMPOSE):
                yield (host, name), replace(change, update=update)

    def _was_replaced_later(self, host: str, dependency: str, name: str) -> bool:
        """Return whether an unfinished deployment has replaced a dependency, but not yet the dependent service."""
        state = self._states[host]
        return state.record.pending is not None and any(
            new.id not in state.record.verified and new.release and (new.uptime_s or 0) < (old.uptime_s or 0)
            for new in state.containers_of(dependency)
            for old in state.containers_of(name)
        )

    def _compare(self, host: str, name: str) -> Change | None:
        """Return what a service needs; None if its containers are up to date, and were seen to work."""
        release, state = self._releases[host], self._states[host]
        containers = state.containers_of(name)
        if not containers:
            return Change("create") if release.scale_of(name) else None
        if outdated := data_guard.compare_writable_files(release, name, state)[0]:
            return Change("recreate", f"{', '.join(outdated)} changed", is_forced=True)
        parts = release.list_changes(name, state.current) if name in state.current.services else []
        is_verified = not parts and all(container.id in state.record.verified for container in containers)
        has_hash = all(container.config_hash == state.config_hashes.get(name) for container in containers)
        if not is_verified and (not has_hash or self._has_changed_network(host)):
            return (
                Change("recreate", f"{', '.join(parts)} changed")
                if parts
                else Change("update", "differs from the release")
            )
        image = state.images.get(release.image_of(name))
        if image is None or any(container.image_id != image.id for container in containers):
            return Change("recreate", "image changed")
        if len(containers) != release.scale_of(name):
            return Change("scale")
        has_completed = name in self._jobs and all((row.status, row.exit_code) == ("exited", 0) for row in containers)
        if not has_completed and not all(container.is_live for container in containers):
            return Change("start")
        return None if is_verified and (has_completed or all(row.is_working for row in containers)) else _KEEP

    def _has_changed_network(self, host: str) -> bool:
        old: Model = self._states[host].current.model.get("networks", {})
        new: Model = self._releases[host].model.get("networks", {})
        return any(_omit_empty(old[key]) != _omit_empty(new[key]) for key in old.keys() & new.keys())

    def _list_departed(self, host: str) -> list[str]:
        present = {container.service for container in self._states[host].containers}
        return sorted(filter(self._concerns, present.difference(self._releases[host].services, self._intent.unmanaged)))

    def _prepare(self, number: int | None) -> Iterator[Step]:
        proxy = self._intent.proxy.partition("/")[2]
        for host, release in self._releases.items():
            state = self._states[host]
            if (
                number is not None
                and number not in state.releases
                and (release.services or state.containers or state.record.host)
            ):
                yield Upload(host)
            known = self._intent.known_networks
            for arguments in preconditions.plan_external_networks(host, release.model, self._states, known, proxy):
                yield CreateNetwork(host, tuple(arguments))
        has_proxy = any(proxy in services for services in self._placement.values())
        if has_proxy != (self._intent.proxy in self._intent.known_proxies):
            yield SetProxy(next(iter(self._releases)), self._intent.proxy, has_proxy)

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

    def _roll_out(self, started: Collection[Unit]) -> Iterator[Step]:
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
        for host in self._releases:
            if changed := [name for other, name in self._changes if other == host]:
                yield Await(host, dict.fromkeys(changed, Goal.SETTLED))
        yield from (self._remove(host, departed[host]) for host in reversed(list(self._releases)) if departed[host])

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
            if name in departed[handover.origin]:
                departed[handover.origin].remove(name)
                yield replace(self._remove(handover.origin, [name]), must_continue=True)
            yield handover

    def _remove(self, host: str, names: Sequence[str]) -> Remove:
        state = self._states[host]
        staying = [name for name in names if any(name in services for services in self._placement.values())]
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
        restorable = [
            name
            for name in names
            if name in state.current.active
            and name not in self._jobs
            and self._changes[host, name].action in _REPLACING_ACTIONS
            and not self._has_data(host, name)
            and not places.list_desired(release, name, state)
            and not places.list_desired(state.current, name, state)
        ]
        followers = [
            name
            for name, owner in state.current.namespace_owners.items()
            if owner in restorable
            and name not in names
            and any(container.id in state.record.verified for container in state.containers_of(name))
        ]
        return Start(
            host,
            {name: self._choose_goal(name) for name in names},
            removed=tuple(removed),
            files=tuple(sorted(files)),
            recreated=tuple(name for name in names if self._changes[host, name].is_forced),
            kept=tuple(name for name in names if self._keeps_adopted_containers(host, name)),
            restorable=tuple(restorable),
            followers=tuple(followers),
        )

    def _keeps_adopted_containers(self, host: str, name: str) -> bool:
        image = self._releases[host].image_of(name)
        is_adopted = any(container.image != image for container in self._states[host].containers_of(name))
        return is_adopted and self._changes[host, name].action not in _REPLACING_ACTIONS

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
        """Return False for a departed service that can serve until another host has taken it over."""
        old = self._states[host].current.services.get(name)
        is_moving = any(name in release.active for release in self._releases.values())
        is_exclusive = old is None or old.keys() & {"ports", "container_name", "network_mode"}
        return not is_moving or bool(is_exclusive) or self._has_data(host, name)


def _omit_empty(definition: Model) -> Model:
    """Omit the empty values that only some of Compose's output formats have."""
    return {key: value for key, value in definition.items() if value}
