"""Write the records of the locked hosts, and the operator's copy of the registry, as a deployment advances."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import assert_never

from weave.deployer.compose.data import moves, places, volumes
from weave.deployer.compose.data.local_registry import LocalRegistry
from weave.deployer.compose.data.moves import Move
from weave.deployer.compose.history import Command, Outcome, truncate
from weave.deployer.compose.host import ProjectHost, in_parallel
from weave.deployer.compose.planning.handovers import list_replica_ips
from weave.deployer.compose.planning.plan import Plan
from weave.deployer.compose.planning.steps import Stage
from weave.deployer.compose.release import as_path
from weave.deployer.compose.state import HostState, Origin, Place, Record, Registry


class Recorder:
    """The records of one deployment. `registry` is the merge of all copies."""

    def __init__(self, hosts: Mapping[str, ProjectHost], local: LocalRegistry, registry: Registry) -> None:
        self.registry = registry
        self.states: dict[str, HostState] = {}
        """The hosts as they were last seen, with their latest records."""
        self._hosts = hosts
        self._local = local

    def record(self, plan: Plan, stage: Stage) -> None:
        """Record that the release has reached a stage."""
        match stage:
            case Stage.TARGET:
                self._record_target(plan)
            case Stage.UPLOADED:
                self._record_uploaded(plan)
            case Stage.CURRENT:
                self._record_current(plan)
            case Stage.GOOD:
                self._record_outcome(plan, Outcome.GOOD)
            case _:
                assert_never(stage)
        self._write(plan, plan.involved)

    def record_move(self, plan: Plan, move: Move) -> None:
        """Transfer the places. The origin's record comes first, because it voids that host's `started.json`."""
        located = _approve(moves.transfer_places(self._observe(plan), [move]), plan)
        self.registry = places.revise(self.registry, located)
        self._write(plan, [move.origin])
        self._write(plan, [host for host in plan.involved if host != move.origin])
        self._local.save(self.registry)

    def record_deletion(self, plan: Plan, host: str, deleted: Collection[str]) -> None:
        """Forget the places in some deleted volumes of a host."""
        located = {name: entry.places for name, entry in self.registry.items()}
        self.save_registry({**located, host: volumes.forget_deleted(located.get(host, ()), deleted)})
        self._write(plan, plan.involved)

    def record_failure(self, plan: Plan) -> None:
        """Record the failure, and the places of the containers that have started."""
        self.save_registry(self._observe(plan))
        self._record_outcome(plan, Outcome.FAILED)
        self._write(plan, plan.involved)

    def save_registry(self, located: places.Places) -> None:
        """Revise the registry, and store the operator's copy."""
        self.registry = places.revise(self.registry, located)
        self._local.save(self.registry)

    def _record_target(self, plan: Plan) -> None:
        """A moved tag counts as seen only once its pin is uploaded."""
        self.states = dict(plan.states)
        self.save_registry(plan.places)
        for host in plan.involved:
            state = plan.states[host]
            history = truncate(plan.history, state.releases)
            tags = {**plan.tags.get(host, {}), **state.record.tags}
            digests = state.digests | plan.releases[host].digests | state.checksums.keys()
            checksums = {digest: value for digest, value in state.record.checksums.items() if digest in digests}
            record = replace(state.record, history=history, tags=tags, checksums=checksums)
            self._set(host, replace(record, host=host, files=state.deployed_files, replica_ips=list_replica_ips(state)))

    def _record_uploaded(self, plan: Plan) -> None:
        """A host without a record counts as rebuilt, so no copy may have an approved place of it any earlier."""
        self.save_registry(_approve(plan.places, plan))
        self.states = moves.predict_states(self.states, plan.moves)
        for host in plan.involved:
            state = self.states[host]
            if plan.releases[host].services:
                self.states[host] = replace(state, releases={**state.releases, plan.number: plan.releases[host]})
            moved = {source for move in plan.moves if host in (move.host, move.origin) for source in move.outermost}
            tags = plan.tags.get(host, {})
            self._set(host, replace(state.record, tags=tags, moved=sorted(moved.union(state.record.moved))))

    def _record_current(self, plan: Plan) -> None:
        located = self._observe(plan)
        kept = places.retire(located, self.states, plan.placement, plan.new_places)
        self.save_registry(kept)
        for host in plan.involved:
            state = self.states[host]
            retired = places.list_retired([*state.record.moved, *(place.source for place in located[host])], kept[host])
            self._set(host, replace(_make_current(plan, host, state), moved=retired))

    def _record_outcome(self, plan: Plan, outcome: Outcome) -> None:
        entry = plan.entry if plan.entry.is_good else replace(plan.entry, outcome=outcome)
        for host in plan.involved:
            record = self.states[host].record
            self._set(host, replace(record, history={**record.history, entry.number: entry}))

    def _observe(self, plan: Plan) -> dict[str, set[Place]]:
        """Read the containers, and return the places that they show."""
        for host, containers in in_parallel(plan.involved, lambda host: self._hosts[host].list_containers()).items():
            self.states[host] = replace(self.states[host], containers=containers, last_started=())
        located = places.locate(self.registry, self.states)
        return located | in_parallel(plan.involved, lambda host: self._note_contents(plan, host, located[host]))

    def _note_contents(self, plan: Plan, host: str, own: set[Place]) -> set[Place]:
        """A service that this deployment has started or stopped may itself have emptied a place, as of a socket."""
        contents = self._hosts[host].read_contents({place.source for place in own if place.source}, self.states[host])
        changes = {service: change for (other, service), change in plan.changes.items() if other == host}
        started = {service for service, change in changes.items() if change.action not in ("keep", "remove")}
        return places.note_contents(own, contents, started | places.list_running(plan.states[host]))

    def _set(self, host: str, record: Record) -> None:
        self.states[host] = replace(self.states[host], record=record)

    def _write(self, plan: Plan, hosts: Iterable[str]) -> None:
        def write(host: str) -> None:
            state = self.states[host]
            record = replace(state.record, registry=self.registry, containers=_list_origins(state))
            is_first = record.current is None and plan.releases[host].services
            self._hosts[host].write_record(record, plan.number if is_first else record.current)

        in_parallel(hosts, write)


def _approve(located: places.Places, plan: Plan) -> places.Places:
    return {host: {*own, *plan.new_places.get(host, ())} for host, own in located.items()}


def _list_origins(state: HostState) -> dict[str, Origin]:
    """Return the revision of each container, because the release that has created it may be deleted."""
    origins = {}
    for container in state.containers:
        if revision := state.revision_of(container):
            known = state.record.containers.get(container.id, Origin(revision, container.release))
            is_current = state.is_up_to_date(container, state.current)
            origins[container.id] = Origin(revision, state.record.current) if is_current else known
    return origins


def _make_current(plan: Plan, host: str, state: HostState) -> Record:
    record, release = state.record, plan.releases[host]
    if not release.services:
        attributes = state.attributes if plan.entry.command is Command.DOWN else {}
        return replace(record, current=None, attributes=attributes, checksums={}, arrivals={}, replica_ips={})
    facts = [release.facts[name] for name in release.active]
    copied = {state.resolve(as_path(source)) for service in facts for source in service["copied"].values()}
    files = {as_path(source): file["sha256"] for service in facts for source, file in service["files"].items()}
    return replace(
        record,
        current=plan.number,
        copied=sorted(copied),
        files={**record.files, **files},
        attributes={},
        arrivals={name: record.arrivals.get(name, plan.number) for name in release.active},
        replica_ips={},
    )
