"""`weave lab`: run hosts in network namespaces on this machine, to try weave without other machines."""

import json
import os
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

import click

from weave.cli import completion
from weave.cli.common import GroupWithSuggestions, with_output_options
from weave.cli.containers.options import with_attach_options
from weave.config.options import argparse_actions_by_option
from weave.errors import LocalError
from weave.lab import programs, state, userns
from weave.lab.controllers import restart_controller, start_controllers
from weave.lab.example import start_example
from weave.lab.lab import Lab, all_labs, encryption_warning
from weave.lab.page import proxy_web_ui

DEFAULT_HOSTS = 3


@click.group(cls=GroupWithSuggestions)
@click.option(
    "--lab",
    "name",
    default="lab",
    show_default=True,
    metavar="NAME",
    help="Name of the lab. Several labs can run at the same time.",
)
@click.pass_context
def lab(context: click.Context, name: str) -> None:
    """Run hosts in network namespaces on this machine, each with a real router.

    Without root, the lab runs in a user namespace.

    \b
    Example: weave lab up 3 --password secret --trusted-subnets 198.51.100.0/24
             weave lab run h1 web && weave lab run h2 client
             weave lab exec client -- ping -c 1 web
             weave lab exec h1 -- weave status connections
             weave lab down
    """
    context.obj = name


def _open_lab_in_userns(*, create: bool = False) -> Lab:
    """Return the lab that the user selected. If the user is not root, first enter the lab's user namespace."""
    selected = Lab(click.get_current_context().obj)
    if not userns.is_privileged():
        programs.add_sbin_to_path()
        if create:
            programs.require_programs()
        userns.enter_rootless_lab(selected.name, keep=state.lab_directory(selected.name).exists if create else None)
    return selected


def _host_or_container_completer(*, hosts: bool = False, containers: bool = False) -> completion.Complete:
    """Return a shell completion for the hosts or containers of the lab."""

    def complete(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:  # noqa: ARG001
        assert ctx.parent is not None
        userns.gain_lab_file_access(ctx.parent.params["name"])
        views = Lab(ctx.parent.params["name"]).hosts()
        names = [view.name for view in views if hosts]
        names += [name for view in views if containers for name in view.containers]
        return [name for name in names if name.startswith(incomplete)]

    return complete


_host_argument = click.argument("host", shell_complete=_host_or_container_completer(hosts=True))


def _parse_host_count(arguments: Sequence[str]) -> tuple[int, list[str]]:
    """Split the arguments of `weave lab up` into the number of hosts, which may be anywhere, and router options."""
    for index, argument in enumerate(arguments):
        option = argparse_actions_by_option().get(arguments[index - 1]) if index else None
        if argument.isdecimal() and (option is None or option.nargs == 0):
            return int(argument), [*arguments[:index], *arguments[index + 1 :]]
    if not arguments[0].startswith("--"):
        raise click.UsageError(f"{arguments[0]!r} is not a number of hosts")
    return DEFAULT_HOSTS, list(arguments)


@lab.command(context_settings={"ignore_unknown_options": True})
@click.argument("hosts", default=str(DEFAULT_HOSTS))
@click.argument("options", nargs=-1, type=click.UNPROCESSED)
@click.option(
    "--policy-dir",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Start a policy controller on every host, which enforces the manifests in DIR.",
)
@click.option(
    "--example",
    is_flag=True,
    help="Start an example application with traffic, services and a connection that policy denies.",
)
def up(hosts: str, options: tuple[str, ...], policy_dir: Path | None, example: bool) -> None:
    """Add hosts until the lab has HOSTS of them. OPTIONS are passed to the routers of the new hosts."""
    if example and policy_dir is not None:
        raise click.UsageError("--example has its own policy directory, and cannot be combined with --policy-dir")
    count, router_options = _parse_host_count([hosts, *options])
    selected = _open_lab_in_userns(create=True)
    added = selected.up(count, options=router_options)
    click.echo(f"{' '.join(added)} up" if added else f"{count} hosts are up already")
    if added and (warning := encryption_warning(router_options)):
        click.echo(f"weave: {warning}", err=True)
    if policy_dir is not None:
        started = start_controllers(selected, policy_dir)
        click.echo(f"policy is enforced on {' '.join(started) or 'all hosts; weave-npc was already running'}")
    if example:
        started = start_example(selected)
        click.echo(f"example started: {' '.join(started)}" if started else "the example is running already")
        click.echo(
            f"to open the web UI, run: {selected.lab_command_prefix} ui\n"
            f"to list the connections, run: {selected.lab_command_prefix} exec h1 -- weave flows"
        )


@lab.command()
@with_output_options
def ls(as_json: bool) -> None:
    """List the hosts, with their routers and containers."""
    hosts = _open_lab_in_userns().hosts()
    if as_json:
        click.echo(json.dumps([asdict(host) for host in hosts], indent=2))
        return
    for host in hosts:
        click.echo(f"{host.name:<6} {host.address:<15} {host.router:<22} {' '.join(host.containers)}".rstrip())


@lab.command(name="exec", context_settings={"ignore_unknown_options": True, "help_option_names": ["--help"]})
@click.argument(
    "place", metavar="HOST|CONTAINER", shell_complete=_host_or_container_completer(hosts=True, containers=True)
)
@click.argument("words", metavar="COMMAND...", nargs=-1, required=True, type=click.UNPROCESSED)
def exec_(place: str, words: tuple[str, ...]) -> None:
    """Run a command on a host or in a container: weave lab exec h1 -- weave status."""
    command, environment = _open_lab_in_userns().command(place, words)
    os.execvpe(command[0], command, environment)  # noqa: S606 - the user's command


@lab.command()
@_host_argument
@click.argument("name")
@click.argument("addresses", nargs=-1, metavar="[ADDRESS]...")
@click.option(
    "-h",
    "--name",
    "--fqdn",
    "names",
    multiple=True,
    metavar="NAME",
    help="Additional DNS name, which several containers may share. Repeatable.",
)
@with_attach_options
def run(
    host: str,
    name: str,
    addresses: Sequence[str],
    labels: Sequence[str],
    names: Sequence[str],
    **options: str | int | None,
) -> None:
    """Create the container NAME on HOST, attach it with weave DNS as its resolver, and print its addresses.

    ADDRESS and the options are passed to `weave attach`.
    """
    arguments = [*addresses, *(f"--label={label}" for label in labels), *(f"--fqdn={fqdn}" for fqdn in names)]
    arguments += [
        f"--{option.replace('_', '-')}" + ("" if value is True else f"={value}")
        for option, value in options.items()
        if value
    ]
    click.echo(" ".join(_open_lab_in_userns().run(host, name, arguments=arguments)))


@lab.command()
@click.argument("name", shell_complete=_host_or_container_completer(containers=True))
def rm(name: str) -> None:
    """Detach a container and remove it."""
    _open_lab_in_userns().remove(name)


@lab.command()
@click.argument("a", shell_complete=_host_or_container_completer(hosts=True))
@click.argument("b", shell_complete=_host_or_container_completer(hosts=True))
def cut(a: str, b: str) -> None:
    """Drop all underlay packets between the hosts A and B."""
    _open_lab_in_userns().cut(a, b)


@lab.command()
def heal() -> None:
    """Restore all underlay links that `weave lab cut` has cut."""
    _open_lab_in_userns().heal()


@lab.command()
@_host_argument
def kill(host: str) -> None:
    """Kill the router of HOST with SIGKILL. The containers keep running."""
    _open_lab_in_userns().kill(host)


@lab.command(context_settings={"ignore_unknown_options": True})
@_host_argument
@click.argument("options", nargs=-1, type=click.UNPROCESSED)
def start(host: str, options: tuple[str, ...]) -> None:
    """Start the stopped router of HOST. OPTIONS, if given, replace all options of the router."""
    _open_lab_in_userns().start(host, options=options or None)


@lab.command()
@_host_argument
def reboot(host: str) -> None:
    """Reboot HOST: its containers and kernel state are lost, its state files are kept."""
    selected = _open_lab_in_userns()
    selected.reboot(host)
    restart_controller(selected, host)


@lab.command()
@_host_argument
def logs(host: str) -> None:
    """Print the router log of HOST."""
    selected = _open_lab_in_userns()
    path = selected.log_file(host)
    if not path.exists():
        raise LocalError(f"{host} has no log; `{selected.lab_command_prefix} ls` lists the hosts")
    click.echo(path.read_text(errors="replace"), nl=False)


@lab.command()
@click.argument("host", default="h1", shell_complete=_host_or_container_completer(hosts=True))
@click.pass_obj
def ui(name: str, host: str) -> None:
    """Serve the web UI of HOST (default: h1) on a loopback port of this machine, until ctrl-c."""
    userns.gain_lab_file_access(name)
    proxy_web_ui(Lab(name), host, click.echo)


@lab.command()
@click.option("--all", "every", is_flag=True, help="Remove every lab on this machine; without root, all of your labs.")
@click.pass_obj
def down(name: str, every: bool) -> None:
    """Remove the processes, namespaces and files of the lab, also after a crash."""
    if not userns.is_privileged() and (userns.remove_rootless_labs(None if every else name) or every):
        return
    for lab_name in all_labs() if every else [name]:
        Lab(lab_name).down()
