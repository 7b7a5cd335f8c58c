"""`weave compose`: deploy, roll back, inspect and stop a Compose project on several hosts."""

import sys
from collections.abc import Callable, Sequence
from pathlib import Path

import click

from weave.api.text.formatting import align_columns
from weave.cli.common import GroupWithSuggestions
from weave.deployer.compose import commands, monitor, passthrough
from weave.deployer.compose.commands import Options, connect_hosts, require_hosts, require_services
from weave.deployer.compose.files.source import Source, find_source
from weave.deployer.compose.host import ProjectHost
from weave.deployer.ssh import connect
from weave.errors import LocalError

_ALL_HOSTS_ONLY = ("up", "down", "rollback")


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


@click.group(cls=_ComposeGroup, epilog="Example: weave compose --host home1 top web")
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
@click.option("--host", metavar="HOST", help="Pass the command, such as `top` or `pull`, to this host's Compose.")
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
@click.option("-d", "--detach", is_flag=True, expose_value=False, help="As for Compose; `up` always detaches.")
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
@click.option("-v", "--volumes", is_flag=True, help="Also delete the project's volumes, with their data.")
@click.option("-y", "--yes", is_flag=True, help="Delete the volumes without a confirmation.")
@_with_host_options
def down(volumes: bool, yes: bool, skipped: Sequence[str], dry_run: bool) -> None:
    """Remove the project's containers and releases from all hosts, in reverse order, and name the data that stays.

    `--volumes` spares external volumes, bind mounts and retired copies.
    """
    if volumes and skipped:
        raise click.UsageError("--volumes needs all hosts, so omit --skip-host")

    def confirm(listing: str) -> None:
        click.echo(listing)
        if not yes and not sys.stdin.isatty():
            raise LocalError("deleting these volumes needs a confirmation; add --yes. Nothing was changed")
        if not yes:
            click.confirm("Delete these volumes, with their data?", abort=True)

    source = _find_source()
    commands.down(source, source.render(), Options(skipped, dry_run), confirm if volumes else None)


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


@compose.command("ls", epilog="Example: weave compose ls")
@click.argument("destinations", nargs=-1, metavar="[HOST]...")
def list_projects(destinations: Sequence[str]) -> None:
    """List the Compose projects of all hosts of the network, through these hosts or through those of this project."""
    names = destinations or list(_find_source().render().placement)
    with connect(names, optional=names) as hosts:
        rows = list(monitor.list_projects({host.name: ProjectHost(host, "") for host in hosts}))
    click.echo("\n".join(align_columns(rows)))


@compose.command(epilog="Example: weave compose logs -f web")
@_SERVICES
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines.")
@click.option("-n", "--tail", default="all", metavar="LINES", help="Only the last lines of each container.")
@click.option("--since", metavar="TIME", help="Only the lines since a timestamp, or of a duration such as 42m.")
@click.option("-t", "--timestamps", is_flag=True, help="Print the time of each line.")
def logs(services: Sequence[str], follow: bool, tail: str, since: str | None, timestamps: bool) -> None:
    """Print the merged logs of all reachable hosts."""
    if tail != "all" and not tail.isdecimal():
        raise click.BadParameter("write a number, or `all`", param_hint="--tail")
    project = _find_source().render()
    require_services(project, services)
    options = [f"--tail={tail}", *([f"--since={since}"] if since else []), *(["--follow"] if follow else [])]
    with connect_hosts(project, list(project.placement), optional=project.placement) as hosts:
        containers = monitor.read_containers(hosts, services)
        monitor.print_logs(hosts, project.name, containers, options, shows_times=timestamps)


_COMMAND_LINE = click.argument(
    "arguments", nargs=-1, required=True, type=click.UNPROCESSED, metavar="SERVICE COMMAND..."
)
_PASSES_OPTIONS = {"ignore_unknown_options": True, "allow_interspersed_args": False}
_TIMEOUT = click.option("-t", "--timeout", type=int, metavar="SECONDS", help="How long a container may take to stop.")


@compose.command("exec", epilog="Example: weave compose exec db psql", context_settings=_PASSES_OPTIONS)
@_COMMAND_LINE
def execute(arguments: Sequence[str]) -> None:
    """Run `docker compose exec`, with its options, on the only host of a service."""
    project, service = _find_source().render(), passthrough.find_service(arguments)
    names = passthrough.list_hosts(project, service)
    if len(names) > 1:
        raise LocalError(f"{service} is listed on {', '.join(names)}; choose one with --host HOST")
    raise click.exceptions.Exit(passthrough.run_attached(project, names[0], ["exec", *arguments]))


@compose.command(epilog="Example: weave compose run --rm web ./manage.py migrate", context_settings=_PASSES_OPTIONS)
@_COMMAND_LINE
def run(arguments: Sequence[str]) -> None:
    """Run `docker compose run`, with its options, on the first host of a service. Only `up` starts dependencies."""
    project = _find_source().render()
    name = passthrough.list_hosts(project, passthrough.find_service(arguments))[0]
    raise click.exceptions.Exit(passthrough.run_attached(project, name, ["run", "--no-deps", *arguments]))


@compose.command(epilog="Example: weave compose restart web")
@_SERVICES
@_TIMEOUT
def restart(services: Sequence[str], timeout: int | None) -> None:
    """Restart the containers of all services, or of some, on one host after another."""
    passthrough.control(_find_source().render(), "restart", services, [] if timeout is None else [f"-t={timeout}"])


@compose.command(epilog="Example: weave compose stop worker")
@_SERVICES
@_TIMEOUT
def stop(services: Sequence[str], timeout: int | None) -> None:
    """Stop the containers of all services, or of some, and keep them."""
    passthrough.control(_find_source().render(), "stop", services, [] if timeout is None else [f"-t={timeout}"])


@compose.command(epilog="Example: weave compose start worker")
@_SERVICES
def start(services: Sequence[str]) -> None:
    """Start the stopped containers of all services, or of some."""
    passthrough.control(_find_source().render(), "start", services)


@compose.command("cp", epilog="Example: weave compose cp db:/tmp/dump.sql .")
@click.argument("source")
@click.argument("destination")
@click.option("-a", "--archive", is_flag=True, help="Keep the owners of the files that a container gets.")
@click.option("-L", "--follow-link", is_flag=True, help="Follow a source that is a symbolic link.")
@click.option("--index", type=int, metavar="NUMBER", help="The replica, on each host.")
def copy(source: str, destination: str, archive: bool, follow_link: bool, index: int | None) -> None:
    """Copy files from your machine to SERVICE:PATH on all its hosts, or from SERVICE:PATH on its first host."""
    options = [*(["--archive"] if archive else []), *([] if index is None else [f"--index={index}"])]
    passthrough.copy(_find_source().render(), source, destination, options, follows_link=follow_link)


@click.command(add_help_option=False)
@click.argument("arguments", nargs=-1)
@click.pass_context
def _pass_to_host(ctx: click.Context, arguments: Sequence[str]) -> None:
    assert ctx.parent is not None
    project = _find_source().render()
    name = ctx.parent.params["host"]
    require_hosts(project, [name])
    raise click.exceptions.Exit(passthrough.run_attached(project, name, arguments))
