"""`weave compose`: start, update and stop a Compose project on several hosts, or pass a command to one host."""

import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click

from weave.api.sites import ProxyType
from weave.api.text.check import format_finding
from weave.cli.common import GroupWithSuggestions
from weave.cli.remote.compose import data_guard, plan, restrictions
from weave.cli.remote.compose.copies import Bundle, Bundler
from weave.cli.remote.compose.host import COMPOSE, ProjectHost
from weave.cli.remote.compose.project import Project, require_deployable
from weave.cli.remote.compose.source import Source, find_source
from weave.cli.remote.ssh import connect
from weave.errors import EnvironmentFailure, LocalError

_CHECK = "weave check --wait 120s --json"


class _ComposeGroup(GroupWithSuggestions):
    """A group that passes its arguments to a host's Compose if it has the option `--host`."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Return `up`, `down`, or the command that passes all arguments on."""
        if ctx.params["host"] is None and args[0] not in self.commands and not ctx.resilient_parsing:
            ctx.fail(f"`{args[0]}` is neither up nor down; to pass it to a host's Compose, put --host HOST before it")
        if ctx.params["host"] is None:
            return super().resolve_command(ctx, args)
        if args[0] in self.commands:
            ctx.fail(f"`{args[0]}` acts on all hosts, so omit --host; --skip-host leaves a host out")
        return args[0], _pass_to_host, ["--", *args]


@click.group(cls=_ComposeGroup, epilog="Example: weave compose --host home1 logs -f web")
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
@click.option("--host", metavar="HOST", help="Pass the command, such as `logs -f` or `exec`, to this host's Compose.")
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


@compose.command(epilog="Example: weave compose up")
@click.option("--force", is_flag=True, help="Start a service even where its data is not.")
@_with_host_options
def up(force: bool, skipped: Sequence[str], dry_run: bool) -> None:
    """Start or update the services of each host, in the listed order, and check the result.

    Each host gets only its own services, with their configs, secrets and read-only mounts. Writable mounts are never
    copied. If a host is unreachable, nothing changes.
    """
    source = _find_source()
    project = source.render()
    require_deployable(project)
    bundler = Bundler(source, project)
    bundles = {name: bundler.build(name) for name in _select_hosts(project, skipped)}
    with _inspect_hosts(project, list(bundles)) as hosts:
        states = _states_of(hosts)
        for name, state in states.items():
            plan.require_connected_services(project, name, state)
        _refuse_lost_restrictions(project, hosts)
        if not force:
            _refuse_data_risks(project, hosts, bundles)
        known = next(iter(hosts.values())).ssh.read_json("list weave's networks", "weave network ls --json")
        networks = {name: plan.plan_external_networks(name, bundles[name].model, states, known) for name in hosts}
        for name, host in hosts.items():
            host.ssh.say("\n".join(_describe_update(project, host, bundles[name], networks[name])))
        if not dry_run:
            _deploy(project, hosts, bundles, networks)


@compose.command(epilog="Example: weave compose down")
@_with_host_options
def down(skipped: Sequence[str], dry_run: bool) -> None:
    """Remove the project's containers from all hosts, in reverse order. Volumes and other data are kept."""
    project = _find_source().render()
    with _inspect_hosts(project, _select_hosts(project, skipped)) as hosts:
        for name, host in reversed(hosts.items()):
            services = sorted({container.service for container in host.state.containers} - project.unlisted)
            host.ssh.say(f"stop {', '.join(services)}" if services else "nothing to stop")
            host.ssh.say("\n".join(data_guard.list_abandoned_volumes(host.state, services)))
            if not dry_run:
                host.stop(data_guard.record_for_down(name, _states_of(hosts)))


@click.command(add_help_option=False)
@click.argument("arguments", nargs=-1)
@click.pass_context
def _pass_to_host(ctx: click.Context, arguments: Sequence[str]) -> None:
    assert ctx.parent is not None
    project = _find_source().render()
    name = ctx.parent.params["host"]
    _require_listed(project, [name])
    with connect([name], asks_for_password=not (sys.stdin.isatty() and sys.stdout.isatty())) as (host,):
        ctx.exit(host.run_attached(COMPOSE, project.name, *arguments))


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
def _inspect_hosts(project: Project, names: Sequence[str]) -> Iterator[dict[str, ProjectHost]]:
    """Connect to the hosts, and read their state."""
    with ExitStack() as stack:
        try:
            hosts = {ssh.name: ProjectHost(ssh, project) for ssh in stack.enter_context(connect(names))}
        except EnvironmentFailure as exc:
            raise EnvironmentFailure(
                f"{str(exc).rstrip('.')}. Nothing was changed; to leave a host out, add --skip-host HOST"
            ) from exc
        plan.require_all_hosts_listed(project, _states_of(hosts))
        yield hosts


def _states_of(hosts: Mapping[str, ProjectHost]) -> dict[str, plan.HostState]:
    return {name: host.state for name, host in hosts.items()}


def _refuse_lost_restrictions(project: Project, hosts: Mapping[str, ProjectHost]) -> None:
    states = _states_of(hosts)
    reasons = list(restrictions.list_unenforced_labels(project, states))
    if services := restrictions.list_sites_with_logins(project):
        proxies = next(iter(hosts.values())).ssh.read_json("list the proxies", "weave sites --json")["Proxies"]
        if proxies and all(proxy["Type"] != ProxyType.TRAEFIK for proxy in proxies):
            reasons += map(restrictions.describe_login_behind_caddy, services)
    for name, host in hosts.items():
        if keys := restrictions.select_first_swaps(project, name, states):
            reasons += restrictions.list_swap_risks(project, name, keys, host.state, host.read_firewall_rules())
    if reasons:
        raise LocalError(f"{'. '.join(dict.fromkeys(reasons))}. Nothing was changed")


def _refuse_data_risks(project: Project, hosts: Mapping[str, ProjectHost], bundles: Mapping[str, Bundle]) -> None:
    risks = list(data_guard.list_data_risks(project, _states_of(hosts)))
    for name, host in hosts.items():
        risks += host.list_hidden_files(bundles[name])
    if risks:
        raise LocalError(f"{'; '.join(risks)}. Nothing was changed; copy the data if it is needed, and add --force")


def _describe_update(
    project: Project, host: ProjectHost, bundle: Bundle, new_networks: Sequence[Sequence[str]]
) -> Iterator[str]:
    """Yield what `up` does on a host; raise `LocalError` if the host lacks a file."""
    state = host.state
    services = project.placement[host.ssh.name]
    yield f"run {', '.join(services)} in {state.directory}" if services else "run no service"
    if departed := sorted({container.service for container in state.containers} - {*services, *project.unlisted}):
        yield f"stop {', '.join(departed)}"
    yield from (f"copy {name}" for name in bundle.copied_sources)
    yield from (f"leave out {name}, which may have secrets of other hosts" for name in bundle.withheld)
    yield from (f"create the external network {arguments[-1]}" for arguments in new_networks)
    for key, network in bundle.model.get("networks", {}).items():
        if network != project.model["networks"][key]:
            yield f"use the driver weave for the network {network['name']}"
    missing = host.select_missing([state.resolve(use.source) for use, _ in bundle.kept])
    for use, local in bundle.kept:
        if (path := state.resolve(use.source)) in missing:
            yield plan.check_missing_path(host.ssh.name, path, use, local)


def _deploy(
    project: Project,
    hosts: Mapping[str, ProjectHost],
    bundles: Mapping[str, Bundle],
    new_networks: Mapping[str, Sequence[Sequence[str]]],
) -> None:
    """Upload to all hosts before any host starts, so that a repetition knows where each service belongs."""
    active = [name for name in hosts if project.placement[name]]
    records = {
        name: data_guard.record_for_up(project, name, host.state, bundles[name].copied_sources)
        for name, host in hosts.items()
    }
    for name in active:
        hosts[name].upload(bundles[name], records[name])
    started: list[str] = []
    for name, host in hosts.items():
        if name not in active:
            host.stop(records[name])
            continue
        for earlier, service, condition in plan.list_awaited_dependencies(project, name, started):
            hosts[earlier].wait_for(service, condition)
        host.start(bundles[name], new_networks[name])
        started.append(name)
    if active:
        _check_project(project, [hosts[name] for name in active])


def _check_project(project: Project, hosts: Sequence[ProjectHost]) -> None:
    """Run `weave check` on the first host; raise `EnvironmentFailure` if a container of this project does not work."""
    step = "run weave check"
    checker = hosts[0].ssh
    result = checker.attempt(step, _CHECK)
    if not result.stdout:  # with a report, the status may be due to another project
        checker.require_success(step, result)
    containers = [
        (host.ssh.name, container)
        for host in hosts
        for container in host.list_containers()
        if container.service not in project.unlisted
    ]
    report = checker.parse_json(step, result.stdout)
    has_wait_expired = any(finding.get("Starting") for finding in report["Findings"])
    findings = plan.select_findings(report, {row.id for _, row in containers})
    checker.say("\n".join(map(format_finding, findings)))
    failures = [
        f"{name}: {failure}"
        for name, row in containers
        if (failure := plan.describe_failure(row, has_wait_expired=has_wait_expired))
    ]
    if any(map(plan.fails_deployment, findings)):
        failures.append(f"{checker.name}: `weave check` fails with the findings above")
    if failures:
        raise EnvironmentFailure(f"{project.name} is deployed, but does not work: {'; '.join(failures)}")
    if result.status:
        checker.say(f"`weave check` reports other problems, such as: {report['Verdict']['Text']}")
    click.echo(f"{project.name} is up")
