"""`weave compose`: deploy, roll back, inspect and stop a Compose project on several hosts."""

import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path

import click

from weave.api.text.formatting import align_columns
from weave.api.text.suggestions import suggest_similar_name
from weave.api.traffic.sites import ProxyType
from weave.cli.common import GroupWithSuggestions
from weave.deployer.compose import monitor
from weave.deployer.compose.data import moves
from weave.deployer.compose.data.local_registry import LocalRegistry
from weave.deployer.compose.deployment import Deployment, States, Target, explain_unreachable
from weave.deployer.compose.files.copies import Bundler
from weave.deployer.compose.files.host_file import LocalPath
from weave.deployer.compose.files.source import Source, find_source
from weave.deployer.compose.host import ProjectHost
from weave.deployer.compose.images.builder import Builder, select_builders
from weave.deployer.compose.planning import preconditions, restrictions
from weave.deployer.compose.planning.plan import Intent, select_rollback
from weave.deployer.compose.project import Project, require_deployable, select_active
from weave.deployer.compose.release import Release
from weave.deployer.compose.scripts import load_script
from weave.deployer.ssh import connect
from weave.errors import EnvironmentFailure, LocalError

_ALL_HOSTS_ONLY = ("up", "down", "rollback")
_EXEC_OPTIONS_WITH_VALUE = ("-e", "--env", "--index", "-u", "--user", "-w", "--workdir")


class _ComposeGroup(GroupWithSuggestions):
    """A group that passes its arguments to a host's Compose if it has the option `--host`."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Return a command of this group, or the command that passes all arguments on."""
        if ctx.params["host"] is None and args[0] not in self.commands and not ctx.resilient_parsing:
            ctx.fail(f"weave has no command `{args[0]}`; to pass it to a host's Compose, put --host HOST before it")
        if ctx.params["host"] is None:
            return super().resolve_command(ctx, args)
        if args[0] in _ALL_HOSTS_ONLY:
            ctx.fail(f"`{args[0]}` acts on all hosts, so omit --host; --skip-host leaves a host out")
        return args[0], _pass_to_host, ["--", *args]


@click.group(cls=_ComposeGroup, epilog="Example: weave compose --host home1 restart web")
@click.option(
    "-f",
    "--file",
    "files",
    multiple=True,
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="The Compose file (compose.yaml). Repeatable.",
)
@click.option(
    "--env-file",
    "env_files",
    multiple=True,
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="The variables for the Compose file (.env). Repeatable.",
)
@click.option("-p", "--project-name", metavar="NAME", help="The name of the project, as for Compose.")
@click.option("--host", metavar="HOST", help="Pass the command, such as `run` or `restart`, to this host's Compose.")
def compose(**_options: object) -> None:
    """Run a Compose project on several hosts, through ssh.

    The Compose file lists the services of each ssh destination: `x-weave: {hosts: {home2: [db], home1: [web]}}`.
    """


def _find_source() -> Source:
    parent = click.get_current_context().parent
    assert parent is not None
    return find_source(parent.params["files"], parent.params["env_files"], parent.params["project_name"])


def _with_host_options(function: Callable[..., None]) -> Callable[..., None]:
    skip_host = click.option(
        "--skip-host", "skipped", multiple=True, metavar="HOST", help="Leave this host as it is. Repeatable."
    )
    return skip_host(click.option("--dry-run", is_flag=True, help="Only show what each host would do.")(function))


_FORCE = click.option("--force", is_flag=True, help="Start the named services, or all, even where their data is not.")
_SERVICES = click.argument("services", nargs=-1, metavar="[SERVICE]...")


@compose.command(epilog="Example: weave compose up")
@_SERVICES
@_FORCE
@click.option(
    "--move-data",
    "moved",
    multiple=True,
    metavar="SERVICE",
    help="Bring this service's data from its former host, or else from your directory. Repeatable.",
)
@click.option("--pull", is_flag=True, help="Update the images from their registries, in place of the pinned versions.")
@click.option("--no-build", is_flag=True, help="Deploy the `image` of a service that has `build`.")
@_with_host_options
def up(
    services: Sequence[str],
    moved: Sequence[str],
    force: bool,
    pull: bool,
    no_build: bool,
    skipped: Sequence[str],
    dry_run: bool,
) -> None:
    """Build and start or update all services, or some with their dependencies, and check the result.

    Each host gets only its own services, with their configs, secrets and read-only mounts. A failure stops the
    deployment at that host. If a host is unreachable, nothing changes.
    """
    source = _find_source()
    project = source.render()
    require_deployable(project, builds=not no_build)
    _require_services(project, [*services, *moved])
    selected = [*services, *moved] if services else []
    bundler = Bundler(source, project)
    names = _select_hosts(project, skipped)
    drafts = {name: bundler.build(name, project.services, {}) for name in names}

    def choose_target(states: States) -> Target:
        running = {
            container.service for state in states.values() for container in state.containers if container.is_live
        }
        active = select_active(project, running.union(moved), selected, names)
        for name, state in states.items():
            preconditions.require_connected_services(project, name, state)
        _refuse_lost_restrictions(project, hosts, states)
        releases = {name: bundler.build(name, active, state.attributes) for name, state in states.items()}
        intent = _build_intent(project, releases, selected, local_paths=bundler.paths)
        intent = replace(intent, moved=moved, unreachable=[name for name in names if name not in states])
        return Target(intent, bundler.copies, bundler.list_copied_names(), bundler.notes, images, builder)

    builder = Builder(source, project, {} if no_build else select_builders(project, selected))
    with (
        _connect(project, names, optional=[name for name in names if not project.placement[name]]) as hosts,
        closing(builder),
    ):
        images = builder.prepare([host.ssh for host in hosts.values()], pulls=pull)
        local = LocalRegistry(project.name, source.directory)
        Deployment(project, hosts, local, force=force, dry_run=dry_run).run(
            moves.extend_probes(drafts, moved), choose_target
        )
    if not dry_run and any(draft.services for draft in drafts.values()):
        click.echo(f"{project.name} is up")


@compose.command(epilog="Example: weave compose down")
@_with_host_options
def down(skipped: Sequence[str], dry_run: bool) -> None:
    """Remove the project's containers and releases from all hosts, in reverse order. The data is kept."""
    source = _find_source()
    project = source.render()
    with _connect(project, _select_hosts(project, skipped)) as hosts:
        intent = _build_intent(project, dict.fromkeys(hosts, Release()), ())
        local = LocalRegistry(project.name, source.directory)
        Deployment(project, hosts, local, force=False, dry_run=dry_run).run({}, lambda _: Target(intent))


@compose.command(epilog="Example: weave compose rollback")
@_SERVICES
@_FORCE
@_with_host_options
def rollback(services: Sequence[str], force: bool, skipped: Sequence[str], dry_run: bool) -> None:
    """Return all services, or some, to the release from before the last deployment. Data is not rolled back."""
    source = _find_source()
    project = source.render()
    _require_services(project, services)

    def choose_target(states: States) -> Target:
        return Target(_build_intent(project, select_rollback(states, project.placement), services))

    with _connect(project, _select_hosts(project, skipped)) as hosts:
        local = LocalRegistry(project.name, source.directory)
        Deployment(project, hosts, local, force=force, dry_run=dry_run).run({}, choose_target)
    if not dry_run:
        click.echo(f"{project.name} is rolled back")


@compose.command(epilog="Example: weave compose ps")
@_SERVICES
def ps(services: Sequence[str]) -> None:
    """List the containers of all reachable hosts, with their health, image and release."""
    project = _find_source().render()
    _require_services(project, services)
    with _connect(project, list(project.placement), optional=project.placement) as hosts:
        rows = list(monitor.list_rows(monitor.read_containers(hosts, services)))
    click.echo("\n".join(align_columns(rows)))


@compose.command(epilog="Example: weave compose logs -f web")
@_SERVICES
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines.")
@click.option(
    "-n", "--tail", type=click.IntRange(min=0), metavar="LINES", help="Only the last lines of each container."
)
def logs(services: Sequence[str], follow: bool, tail: int | None) -> None:
    """Print the merged logs of all reachable hosts."""
    project = _find_source().render()
    _require_services(project, services)
    options = [f"--tail={'all' if tail is None else tail}", *(["--follow"] if follow else [])]
    with _connect(project, list(project.placement), optional=project.placement) as hosts:
        monitor.print_logs(hosts, project.name, monitor.read_containers(hosts, services), options)


@compose.command(
    "exec",
    epilog="Example: weave compose exec db psql",
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
)
@click.argument("arguments", nargs=-1, required=True, type=click.UNPROCESSED, metavar="SERVICE COMMAND...")
def execute(arguments: Sequence[str]) -> None:
    """Run `docker compose exec`, with its options, on the only host of a service."""
    project = _find_source().render()
    position = 0
    while position < len(arguments) - 1 and arguments[position].startswith("-"):
        position += 2 if arguments[position] in _EXEC_OPTIONS_WITH_VALUE else 1
    service = arguments[min(position, len(arguments) - 1)]
    _require_services(project, [service])
    names = project.hosts_of(service)
    if len(names) != 1:
        raise LocalError(f"{service} is listed on {', '.join(names) or 'no host'}; choose one with --host HOST")
    _run_on_host(project, names[0], ["exec", *arguments])


@click.command(add_help_option=False)
@click.argument("arguments", nargs=-1)
@click.pass_context
def _pass_to_host(ctx: click.Context, arguments: Sequence[str]) -> None:
    assert ctx.parent is not None
    project = _find_source().render()
    name = ctx.parent.params["host"]
    _require_listed(project, [name])
    _run_on_host(project, name, arguments)


def _run_on_host(project: Project, name: str, arguments: Sequence[str]) -> None:
    with connect([name], asks_for_password=not (sys.stdin.isatty() and sys.stdout.isatty())) as (host,):
        raise click.exceptions.Exit(host.run_attached(load_script("compose"), project.name, *arguments))


def _require_services(project: Project, names: Collection[str]) -> None:
    listed = {service for services in project.placement.values() for service in services}
    for name in names:
        if name not in listed and name not in project.errors:
            raise LocalError(f"x-weave.hosts lists no service {name!r}{suggest_similar_name(name, listed)}")


def _require_listed(project: Project, names: Collection[str]) -> None:
    for name in names:
        if name not in project.placement:
            raise LocalError(f"x-weave.hosts has no host {name!r}, only {', '.join(project.placement)}")


def _select_hosts(project: Project, skipped: Collection[str]) -> list[str]:
    _require_listed(project, skipped)
    names = [name for name in project.placement if name not in skipped]
    if not names:
        raise click.UsageError("--skip-host leaves out all hosts")
    return names


@contextmanager
def _connect(
    project: Project, names: Sequence[str], *, optional: Collection[str] = ()
) -> Iterator[dict[str, ProjectHost]]:
    with ExitStack() as stack:
        try:
            connected = stack.enter_context(connect(names, optional=optional))
        except EnvironmentFailure as exc:
            raise explain_unreachable(exc) from exc
        yield {ssh.name: ProjectHost(ssh, project.name) for ssh in connected}


def _build_intent(
    project: Project,
    releases: Mapping[str, Release],
    selected: Collection[str],
    local_paths: Mapping[str, LocalPath] = frozendict(),
) -> Intent:
    skipped = {host: services for host, services in project.placement.items() if host not in releases}
    return Intent(releases, skipped, selected, project.unlisted, local_paths, proxy=project.proxy)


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
