"""The commands of `weave compose` that change a project: render it, connect to its hosts, and deploy a target."""

import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace

import click

from weave.api.text.suggestions import suggest_similar_name
from weave.api.traffic.sites import ProxyType
from weave.deployer.compose.data import moves, places, volumes
from weave.deployer.compose.data.local_registry import LocalRegistry
from weave.deployer.compose.deployment import Deployment, States, Target, describe_operator, explain_unreachable
from weave.deployer.compose.files.copies import Bundler
from weave.deployer.compose.files.source import Source
from weave.deployer.compose.history import Command, Entry
from weave.deployer.compose.host import ProjectHost
from weave.deployer.compose.images.builder import Builder, select_builders
from weave.deployer.compose.planning import preconditions, restrictions
from weave.deployer.compose.planning.plan import Intent
from weave.deployer.compose.planning.rollback import select_rollback
from weave.deployer.compose.project import Project, require_deployable, select_active
from weave.deployer.compose.release import Release
from weave.deployer.compose.support import list_ignored_options
from weave.deployer.ssh import OperatorShell, connect
from weave.errors import EnvironmentFailure, LocalError

_DESCRIBE_COMMIT = 'git -C "$1" describe --always --dirty --exclude "*" 2>/dev/null || :'
"""Prints nothing without Git, or outside a repository."""


@dataclass(frozen=True, slots=True)
class Options:
    """What `up`, `down` and `rollback` share."""

    skipped: Collection[str] = ()
    dry_run: bool = False
    force: bool = False


def up(
    source: Source,
    project: Project,
    services: Sequence[str],
    options: Options,
    *,
    moved: Sequence[str],
    pulls: bool,
    builds: bool,
) -> None:
    """Deploy the operator's files, for some services or for all."""
    require_deployable(project, builds=builds)
    require_services(project, [*services, *moved])
    for line in list_ignored_options(project):
        click.echo(line, err=True)
    selected = [*services, *moved] if services else []
    bundler = Bundler(source, project)
    names = _select_hosts(project, options.skipped)
    drafts = {name: bundler.build(name, project.services, None) for name in names}
    commit = OperatorShell().read("read the Git commit", _DESCRIBE_COMMIT, str(source.directory)).strip()

    def choose_target(states: States) -> Target:
        running = {
            container.service for state in states.values() for container in state.containers if container.is_live
        }
        active = select_active(project, running.union(moved), selected, names)
        for name, state in states.items():
            preconditions.require_connected_services(project, name, state)
        _refuse_lost_restrictions(project, hosts, states)
        releases = {name: bundler.build(name, active, state) for name, state in states.items()}
        intent = replace(
            build_intent(project, releases, Entry(commit=commit), selected),
            local_paths=bundler.paths,
            moved=moved,
            unreachable=[name for name in names if name not in states],
        )
        return Target(intent, bundler.copies, bundler.notes, images, builder)

    builder = Builder(source, project, select_builders(project, selected) if builds else {})
    with (
        connect_hosts(project, names, optional=[name for name in names if not project.placement[name]]) as hosts,
        closing(builder),
    ):
        images = builder.prepare([host.ssh for host in hosts.values()], pulls=pulls)
        _make_deployment(source, project, hosts, options).run(moves.extend_probes(drafts, moved), choose_target)


def down(source: Source, project: Project, options: Options, confirm: Callable[[str], None] | None = None) -> None:
    """Remove the project's containers and releases. With `confirm`, which gets a listing, also delete its volumes."""

    def choose_target(states: States) -> Target:
        registry = places.merge([local.load(), *(state.record.registry for state in states.values())])
        target = choose_down(project, states, places.locate(registry, states), deletes_volumes=confirm is not None)
        deleted = (target.intent.deleted_volumes or {}).items()
        lines = [f"{host}: volume {name}" for host, names in deleted for name in names if name in states[host].volumes]
        if confirm is not None and lines and not options.dry_run:
            confirm("\n".join(lines))
        return target

    local = LocalRegistry(project.name, source.directory)
    with connect_hosts(project, _select_hosts(project, options.skipped)) as hosts:
        _make_deployment(source, project, hosts, options).run({}, choose_target)


def choose_down(project: Project, states: States, located: places.Places, *, deletes_volumes: bool) -> Target:
    """Return the target of `down`."""
    intent = build_intent(project, dict.fromkeys(states, Release()), Entry(command=Command.DOWN))
    intent = replace(intent, ended_project="" if intent.skipped else project.name)
    deleted = {host: volumes.list_deletable(project, state, located[host]) for host, state in states.items()}
    notes = {
        host: volumes.describe_remaining(state, located[host], deleted[host] if deletes_volumes else ())
        for host, state in states.items()
    }
    return Target(replace(intent, deleted_volumes=deleted if deletes_volumes else None), notes=notes)


def rollback(source: Source, project: Project, services: Sequence[str], options: Options, number: int | None) -> None:
    """Return some services, or all, to a release; without a number, to the good release before the latest `up`."""
    require_services(project, services)
    with connect_hosts(project, _select_hosts(project, options.skipped)) as hosts:
        deployment = _make_deployment(source, project, hosts, options)
        deployment.run({}, lambda states: choose_rollback(project, states, services, number))


def choose_rollback(project: Project, states: States, services: Collection[str], number: int | None) -> Target:
    """Return the target of a rollback."""
    chosen = select_rollback(states, project.placement, services, number)
    entry = Entry(command=Command.ROLLBACK, origin=chosen.origin.number, commit=chosen.origin.commit)
    intent = build_intent(project, chosen.releases, entry, services)
    return Target(replace(intent, rejected=chosen.rejected), notes=chosen.notes)


def build_intent(
    project: Project, releases: Mapping[str, Release], entry: Entry, selected: Collection[str] = ()
) -> Intent:
    """Return the intent to run some releases. The hosts without one are skipped."""
    skipped = {host: services for host, services in project.placement.items() if host not in releases}
    entry = replace(entry, time=time.time(), author=describe_operator())
    return Intent(releases, skipped, selected, project.unlisted, proxy=project.proxy, entry=entry)


def _make_deployment(
    source: Source, project: Project, hosts: Mapping[str, ProjectHost], options: Options
) -> Deployment:
    local = LocalRegistry(project.name, source.directory)
    return Deployment(project, hosts, local, force=options.force, dry_run=options.dry_run)


def require_services(project: Project, names: Collection[str]) -> None:
    """Raise `LocalError` unless a host lists each of these services."""
    listed = {service for services in project.placement.values() for service in services}
    for name in names:
        if name not in listed and name not in project.errors:
            raise LocalError(f"x-weave.hosts lists no service {name!r}{suggest_similar_name(name, listed)}")


def require_hosts(project: Project, names: Collection[str]) -> None:
    """Raise `LocalError` unless the project lists these hosts."""
    for name in names:
        if name not in project.placement:
            raise LocalError(f"x-weave.hosts has no host {name!r}, only {', '.join(project.placement)}")


def _select_hosts(project: Project, skipped: Collection[str]) -> list[str]:
    require_hosts(project, skipped)
    names = [name for name in project.placement if name not in skipped]
    if not names:
        raise click.UsageError("--skip-host leaves out all hosts")
    return names


@contextmanager
def connect_hosts(
    project: Project, names: Sequence[str], *, optional: Collection[str] = ()
) -> Iterator[dict[str, ProjectHost]]:
    """Log in to some hosts. An `optional` host that is unreachable is left out."""
    with ExitStack() as stack:
        try:
            connected = stack.enter_context(connect(names, optional=optional))
        except EnvironmentFailure as exc:
            raise explain_unreachable(exc) from exc
        yield {ssh.name: ProjectHost(ssh, project.name) for ssh in connected}


def _refuse_lost_restrictions(project: Project, hosts: Mapping[str, ProjectHost], states: States) -> None:
    reasons = list(restrictions.list_unenforced_labels(project, states))
    if services := restrictions.list_sites_with_logins(project):
        proxies = next(iter(hosts.values())).list_proxies()
        if proxies and all(proxy["Type"] != ProxyType.TRAEFIK for proxy in proxies):
            reasons += map(restrictions.describe_login_behind_caddy, services)
    for name, host in hosts.items():
        if keys := restrictions.select_first_swaps(project, name, states):
            reasons += restrictions.list_swap_risks(project, name, keys, states[name], host.read_firewall_rules())
    if reasons:
        raise LocalError(f"{'. '.join(dict.fromkeys(reasons))}. Nothing was changed")
