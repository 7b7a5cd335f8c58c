"""`weave compose`: deploy, roll back, inspect and stop a Compose project on several hosts."""

import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import click

from weave.api.text.formatting import align_columns
from weave.cli.common import GroupWithSuggestions
from weave.deployer.compose import commands, monitor
from weave.deployer.compose.commands import Options, connect_hosts, require_hosts, require_services
from weave.deployer.compose.files.source import Source, find_source
from weave.deployer.compose.project import Project
from weave.deployer.compose.scripts import load_script
from weave.deployer.ssh import connect
from weave.errors import LocalError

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
    options = Options(skipped, dry_run, force)
    commands.up(source, project, services, options, moved=moved, pulls=pull, builds=not no_build)
    if not dry_run and any(project.placement[host] for host in project.placement if host not in skipped):
        click.echo(f"{project.name} is up")


@compose.command(epilog="Example: weave compose down")
@_with_host_options
def down(skipped: Sequence[str], dry_run: bool) -> None:
    """Remove the project's containers and releases from all hosts, in reverse order. The data is kept."""
    source = _find_source()
    commands.down(source, source.render(), Options(skipped, dry_run))


@compose.command(epilog="Example: weave compose rollback")
@_SERVICES
@click.option(
    "--to", "number", type=click.IntRange(min=0), metavar="RELEASE", help="Return to this release of `history`."
)
@_FORCE
@_with_host_options
def rollback(services: Sequence[str], number: int | None, force: bool, skipped: Sequence[str], dry_run: bool) -> None:
    """Reject the release of the latest `up`, and return all services, or some, to the newest good release before it.

    Data is not rolled back, and no job and no `pre_start` runs. Without another `up`, a repetition changes nothing.
    """
    source = _find_source()
    project = source.render()
    commands.rollback(source, project, services, Options(skipped, dry_run, force), number)
    if not dry_run:
        click.echo(f"{project.name} is rolled back")


@compose.command(epilog="Example: weave compose history")
def history() -> None:
    """List the releases, with their time, author, Git commit, changed services and outcome."""
    project = _find_source().render()
    with connect_hosts(project, list(project.placement), optional=project.placement) as hosts:
        rows = list(monitor.list_history(monitor.read_states(hosts)))
    click.echo("\n".join(align_columns(rows)))


@compose.command(epilog="Example: weave compose ps")
@_SERVICES
def ps(services: Sequence[str]) -> None:
    """List the containers of all reachable hosts, with their health, image and release."""
    project = _find_source().render()
    require_services(project, services)
    with connect_hosts(project, list(project.placement), optional=project.placement) as hosts:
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
    require_services(project, services)
    options = [f"--tail={'all' if tail is None else tail}", *(["--follow"] if follow else [])]
    with connect_hosts(project, list(project.placement), optional=project.placement) as hosts:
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
    require_services(project, [service])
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
    require_hosts(project, [name])
    _run_on_host(project, name, arguments)


def _run_on_host(project: Project, name: str, arguments: Sequence[str]) -> None:
    with connect([name], asks_for_password=not (sys.stdin.isatty() and sys.stdout.isatty())) as (host,):
        raise click.exceptions.Exit(host.run_attached(load_script("compose"), project.name, *arguments))
