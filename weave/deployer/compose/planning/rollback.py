"""Choose the releases to which `rollback` returns. No I/O."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

from weave.deployer.compose.history import Entry, History, find_latest_up, find_number_on, list_rollback_targets
from weave.deployer.compose.project import Model, add_dependencies
from weave.deployer.compose.release import SKIPPED_PRE_START, Release, list_jobs
from weave.deployer.compose.state import HostState, merge_histories
from weave.errors import LocalError

_FIX = "restore your files, and run `weave compose up`"
_SKIPPED_JOB = "weave-skipped-job"
"""The profile that keeps a job inactive."""


@dataclass(frozen=True, slots=True)
class Rollback:
    """The target of a rollback."""

    origin: Entry
    releases: Mapping[str, Release]
    rejected: Collection[int]
    notes: Mapping[str, list[str]]
    """The jobs and hooks that each host skips."""


def select_rollback(
    states: Mapping[str, HostState], listed: Collection[str], selected: Collection[str] = (), number: int | None = None
) -> Rollback:
    """Return a release by its number, or else the newest good one before the latest `up`. `listed` has all hosts."""
    history = merge_histories(states)
    origin, rejected = _select_previous(history, states) if number is None else (history.get(number), [])
    if origin is None:
        missing = "previous release" if number is None else f"release {number}"
        raise LocalError(f"the hosts have no {missing}; `weave compose history` lists the releases")
    if not is_kept(origin, states):
        raise LocalError(f"the hosts no longer have release {origin.number}; {_FIX}")
    stored = {host: _find_release(history, host, state, origin.number) for host, state in states.items()}
    releases = {host: release or Release() for host, release in stored.items()}
    dependencies = {name: facts["depends_on"] for release in releases.values() for name, facts in release.facts.items()}
    scope = add_dependencies(selected, dependencies)
    hosts = {host for state in states.values() for host in state.get_release(origin.number).hosts}
    if unlisted := hosts.difference(listed, (state.record.host for state in states.values())):
        host = min(unlisted)
        raise LocalError(f"release {origin.number} also runs on {host}; add `{host}: []` to x-weave.hosts")
    for host, release in releases.items():
        is_needed = not scope or not scope.isdisjoint(origin.placement.get(host, scope))
        if is_needed and not release.services and (stored[host] is None or host in hosts):
            raise LocalError(f"{host} no longer has release {origin.number}; {_FIX}")
    jobs = list_jobs({name: dependencies[name] for release in releases.values() for name in release.active})
    return Rollback(
        origin=origin,
        releases={
            host: _without_jobs(release, jobs, dependencies).without_pre_start() for host, release in releases.items()
        },
        rejected=rejected,
        notes={host: _describe_skipped(release, jobs, scope) for host, release in releases.items()},
    )


def is_kept(entry: Entry, states: Mapping[str, HostState]) -> bool:
    """Return whether a host still has a release."""
    return any(entry.number in state.releases for state in states.values())


def _select_previous(history: History, states: Mapping[str, HostState]) -> tuple[Entry | None, list[int]]:
    """Return the target, and the releases to reject: that of the latest `up`, and earlier ones with its revisions."""
    latest = find_latest_up(history)
    if latest is None:
        return None, []
    rejected = [latest.number]
    for entry in list_rollback_targets(history):
        if latest.is_rejected or not latest.is_good or not _are_equal(history, states, latest, entry):
            return entry, rejected
        rejected.append(entry.number)
    return None, []


def _are_equal(history: History, states: Mapping[str, HostState], *entries: Entry) -> bool:
    """Return whether two releases are known to run the same containers."""
    for host in {host for entry in entries for host in entry.placement}:
        if host not in states:
            return False
        first, second = (_find_release(history, host, states[host], entry.number) for entry in entries)
        if first is None or second is None or _list_containers(first) != _list_containers(second):
            return False
    return True


def _list_containers(release: Release) -> dict[str, tuple[str, int]]:
    return {name: (release.revision_of(name), release.scale_of(name)) for name in release.services}


def _find_release(history: History, host: str, state: HostState, number: int) -> Release | None:
    """Return what a host has run at the time of a release; None if the host no longer has that."""
    own = find_number_on(history, host, number)
    if own is None or not history[own].placement[host]:
        return Release()
    return state.releases.get(own)


def _without_jobs(release: Release, jobs: Collection[str], dependencies: Mapping[str, Model]) -> Release:
    """Make the jobs inactive. A service that has waited for a job waits for the job's dependencies."""

    def bypass(edges: Model, visited: frozenset[str] = frozenset()) -> Model:
        inherited = [
            bypass(dependencies.get(job, {}), visited | {job}) for job in edges if job in jobs and job not in visited
        ]
        own = {name: edge for name, edge in edges.items() if name not in jobs}
        return {name: {**edge, "restart": False} for other in inherited for name, edge in other.items()} | own

    services, facts = {}, {}
    for name, service in release.services.items():
        services[name] = (
            {**service, "profiles": service.get("profiles") or [_SKIPPED_JOB]} if name in jobs else dict(service)
        )
        if "depends_on" in service:
            services[name]["depends_on"] = {key: edge for key, edge in service["depends_on"].items() if key not in jobs}
        facts[name] = release.facts[name].copy()
        facts[name]["depends_on"] = bypass(release.facts[name]["depends_on"])
    return replace(release, model={**release.model, "services": services}, facts=facts)


def _describe_skipped(release: Release, jobs: Collection[str], scope: Collection[str]) -> list[str]:
    """The release may itself be from a rollback."""
    lines = []
    for name, service in release.services.items():
        if scope and name not in scope:
            continue
        if name in jobs or service.get("profiles") == [_SKIPPED_JOB]:
            lines.append(f"skip the job {name}")
        elif name in release.active and service.keys() & {"pre_start", SKIPPED_PRE_START}:
            lines.append(f"skip the pre_start of {name}")
    return lines
