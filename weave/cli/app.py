"""Define the root `weave` command: the table of subcommands, their lazy imports, and the exit statuses.

Exit status 0: success; 1: an error, with one line on standard error; 2: wrong usage. `weave --help` prints the common
commands of the table, and `weave help --all` the whole table, without importing any command.
"""

import importlib
import sys
from collections.abc import Sequence
from copy import copy
from importlib.util import find_spec
from typing import IO, Any

import click

from weave import __version__
from weave.api.client import Refused
from weave.api.codes import finding_types_by_code
from weave.api.text.suggestions import suggest_similar_name
from weave.cli.common import GroupWithSuggestions, router_option_hint, trim_argument_whitespace
from weave.cli.diagnosis.finding_help import explain_code
from weave.cli.removed_commands import removed_command_message, removed_command_shell_output, removed_option_message
from weave.errors import WeaveError

# heading in the help: {command: (module, attribute, summary)}
GROUPS = {
    "Everyday commands": {
        "status": ("status.commands", "status", "Show the status of the network."),
        "ps": ("status.commands", "ps", "List the containers of this host, or of all hosts."),
        "check": ("diagnosis.check", "check", "Find the cause of a network problem."),
        "logs": ("diagnosis.logs", "logs", "Show the log of the router."),
        "ui": ("status.ui", "ui", "Open the web UI."),
    },
    "Set up a host": {
        "install": ("host.install", "install", "Install the router as a systemd service."),
        "provision": ("deployer.provision", "provision", "Install or upgrade other hosts through ssh."),
        "invite": ("host.peers", "invite", "Create a token with which another host can join."),
        "join": ("host.install", "join", "Install the service, and join an existing network."),
        "config": ("host.config", "config", "Read or change the options of the service."),
        "restart": ("host.config", "restart", "Restart the service."),
        "stop": ("host.lifecycle", "stop", "Stop the router."),
        "reset": ("host.lifecycle", "reset", "Leave the network, and remove weave's devices, rules and state."),
        "uninstall": ("host.install", "uninstall", "Remove the service."),
        "from-weave-net": ("migration.command", "from_weave_net", "Translate Weave Net's DaemonSet to Helm values."),
    },
    "Containers and traffic": {
        "compose": ("deployer.compose", "compose", "Run a Compose project on several hosts through ssh."),
        "attach": ("containers.attach", "attach", "Attach a container to the network."),
        "detach": ("containers.attach", "detach", "Detach a container from the network."),
        "network": ("status.networks", "network", "List the Docker and Podman networks of all hosts."),
        "dns": ("containers.dns", "dns", "List, resolve, add and remove DNS names."),
        "service": ("service", "service", "Load-balance containers behind one IP and DNS name."),
        "sites": ("sites", "sites", "Serve the containers of all hosts through one reverse proxy."),
        "policy": ("policy.commands", "policy", "Explain, test and apply network policy."),
        "egress": ("egress", "egress", "Give outbound traffic a fixed source IP."),
        "expose": ("containers.attach", "expose", "Give this host an address on the container network."),
        "hide": ("containers.attach", "hide", "Remove this host's addresses from the container network."),
    },
    "Hosts and clusters": {
        "peers": ("status.peers", "peers", "List the hosts of the network."),
        "drain": ("host.drain", "drain", "Move service traffic off this host before maintenance."),
        "connect": ("host.peers", "connect", "Add peers to connect to."),
        "forget": ("host.peers", "forget", "Stop connecting to peers."),
        "rmpeer": ("host.peers", "rmpeer", "Remove permanently dead hosts, and take over their address space."),
        "revoke": ("host.revoke", "revoke", "Shut hosts out of the network, and replace the password."),
        "invitations": ("host.revoke", "invitations", "List or revoke the open invitations of this host."),
        "password": ("host.revoke", "password", "Print or rotate the password of the network."),
        "cluster": ("cluster", "cluster", "Join clusters and locations into one network."),
    },
    "Diagnosis": {
        "ping": ("diagnosis.check", "ping", "Send ICMP probes to a container or a host."),
        "trace": ("diagnosis.trace", "trace", "Inspect the path between two endpoints."),
        "flows": ("status.flows", "flows", "List recent connections between containers."),
        "notify": ("notify", "notify", "Send a message when a host or a container fails."),
        "report": ("status.commands", "report", "Print the router's full state as JSON."),
        "version": ("status.commands", "version", "Print the versions of this command and of the router."),
    },
    "Scripts and labs": {
        "launch": ("host.lifecycle", "launch", "Start a router in the background, without systemd."),
        "router": ("host.lifecycle", "router", "Run a router in the foreground."),
        "replace": ("containers.replace", "replace", "Replace a Docker container without losing a request."),
        "prime": ("host.peers", "prime", "Wait until addresses can be allocated."),
        "lab": ("lab", "lab", "Run hosts in network namespaces on this machine."),
        "demo": ("demo", "demo", "Demonstrate weave on three temporary hosts."),
    },
}
COMMANDS = {name: entry for group in GROUPS.values() for name, entry in group.items()}
COMMON_COMMANDS = ("provision", "compose", "status", "ps", "check", "logs", "ui", "sites", "policy", "notify")
"""The commands of a user's first week. `weave --help` lists them, and must fit a screen of 24 lines."""
PORTABLE_COMMANDS = frozenset({"compose", "provision"})
"""The commands of the operator's machine, which may be a Mac. All others run on a host."""
_LISTS_ALL = "weave.lists_all_commands"
"""The key in the context's metadata that `weave help --all` sets."""
OLDER_SPELLINGS = {
    "networks": "network ls",
    "dns-add": "dns add",
    "dns-remove": "dns rm",
    "dns-lookup": "dns lookup",
    "dns-args": "dns args",
}
"""Released commands that the help omits, each with its current spelling."""


class _OneLineError(click.ClickException):
    """An error that is reported in one line."""

    def show(self, file: IO[Any] | None = None) -> None:
        """Print the error on standard error."""
        click.echo(f"weave: {self.format_message()}", err=True, file=file)


class LazyGroup(GroupWithSuggestions):
    """A command group that imports each command's module only when the command runs."""

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002 - click's signature
        """Return the commands whose modules are installed, and the older spellings."""
        installed = [name for name, (module, _, _) in COMMANDS.items() if find_spec(f"weave.cli.{module}")]
        return [*installed, *OLDER_SPELLINGS]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import the command's module, and return the command."""
        if cmd_name in OLDER_SPELLINGS:
            alias = copy(_command_context(ctx, OLDER_SPELLINGS[cmd_name].split()).command)
            alias.name = cmd_name
            alias.hidden = True
            return alias
        if cmd_name not in COMMANDS:
            return super().get_command(ctx, cmd_name)
        if cmd_name not in PORTABLE_COMMANDS and sys.platform != "linux":
            if ctx.resilient_parsing:
                return None
            raise _OneLineError(
                f"`weave {cmd_name}` needs a Linux host; run it there, as in: ssh HOST weave {cmd_name}"
            )
        module, attribute, _ = COMMANDS[cmd_name]
        if find_spec(f"weave.cli.{module}") is None:
            return None
        command = getattr(importlib.import_module(f"weave.cli.{module}"), attribute)
        assert isinstance(command, click.Command)
        return command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the global options. For a Weave Net option that no longer exists, exit and name its replacement."""
        if args and not ctx.resilient_parsing and (advice := removed_option_message(args[:1], ())) is not None:
            raise _OneLineError(advice)
        return super().parse_args(ctx, trim_argument_whitespace(args))

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Look up the subcommand. For a Weave Net command that no longer exists, exit and name its replacement."""
        advice = removed_command_message(args, is_terminal=sys.stdout.isatty())
        if advice is None or ctx.resilient_parsing:
            return super().resolve_command(ctx, args)
        if not sys.stdout.isatty():
            click.echo(removed_command_shell_output(args), nl=False)
        raise _OneLineError(advice)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of subcommands for `weave --help`, without importing them."""
        installed = self.list_commands(ctx)
        width = max(map(len, COMMANDS))
        groups = GROUPS if ctx.meta.get(_LISTS_ALL) else {"Common commands": COMMON_COMMANDS}
        for heading, names in groups.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), COMMANDS[name][2]) for name in names if name in installed])

    def invoke(self, ctx: click.Context) -> object:
        """Run the command; report a `WeaveError` in one line, with exit status 1."""
        try:
            return super().invoke(ctx)
        except WeaveError as exc:
            message = " ".join(str(exc).split())
            hint = router_option_hint(exc.router_option) if isinstance(exc, Refused) else ""
            raise _OneLineError(f"{message}. {hint}" if hint else message) from exc


def _command_context(root: click.Context, path: Sequence[str]) -> click.Context:
    """Return the context of a command such as `dns add`; exit with status 2 if there is no such command."""
    ctx = root
    for name in path:
        if not isinstance(ctx.command, GroupWithSuggestions):
            ctx.fail(f"`{ctx.command_path}` has no subcommands")
        ctx = click.Context(ctx.command.require_command(ctx, name), parent=ctx, info_name=name)
    return ctx


@click.group(
    cls=LazyGroup,
    name="weave",
    epilog="`weave help --all` lists all commands. `weave help COMMAND` explains a command, and `weave help CODE` "
    "a finding of `weave check`.",
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(__version__, message="weave %(version)s")
@click.option(
    "--socket", metavar="PATH", envvar="WEAVE_SOCKET", help="The router's socket (WEAVE_SOCKET; /run/weave/weave.sock)."
)
@click.pass_context
def weave(ctx: click.Context, socket: str | None) -> None:
    """Connect containers on all hosts to one network, with IPAM and DNS."""
    ctx.obj = socket


@weave.command(name="help", hidden=True)
@click.argument("path", nargs=-1, metavar="[COMMAND... | CODE]")
@click.option("-a", "--all", "lists_all", is_flag=True, help="List all commands.")
@click.pass_context
def help_(ctx: click.Context, path: Sequence[str], lists_all: bool) -> None:
    """Print the help of a command, the meaning and the fix of a finding, or the list of commands."""
    root = ctx.find_root()
    if len(path) == 1 and weave.get_command(root, path[0]) is None:
        if explanation := explain_code(path[0]):
            click.echo(explanation)
            return
        if "-" in path[0]:
            similar = suggest_similar_name(path[0], finding_types_by_code())
            ctx.fail(f"there is no command or finding `{path[0]}`{similar}")
    ctx.meta[_LISTS_ALL] = lists_all
    click.echo(_command_context(root, path).get_help())
