"""Define the root `weave` command: the table of subcommands, their lazy imports, and the exit statuses.

Exit status 0: success; 1: an error, with one line on standard error; 2: wrong usage. `weave --help` prints the table
without importing any command.
"""

import importlib
import sys
from importlib.util import find_spec
from typing import IO, Any

import click

from weave import __version__
from weave.cli.common import CommandGroup, strip_arguments
from weave.cli.removed_commands import advice_for_command, advice_for_option, output_for_shell
from weave.errors import WeaveError

# command: (module, attribute, summary)
COMMANDS = {
    "install": ("host.install", "install", "Install the router as a systemd service."),
    "launch": ("host.lifecycle", "launch", "Start the router of this host in the background."),
    "router": ("host.lifecycle", "router", "Run the router of this host in the foreground."),
    "stop": ("host.lifecycle", "stop", "Stop the router."),
    "reset": ("host.lifecycle", "reset", "Leave the network, and remove weave's devices, rules and state."),
    "status": ("status.commands", "status", "Show the status of the router."),
    "check": ("diagnosis.check", "check", "Find the cause of a network problem."),
    "logs": ("diagnosis.logs", "logs", "Show the log of the router."),
    "flows": ("status.flows", "flows", "List recent connections between containers."),
    "ui": ("status.ui", "ui", "Open the web page of this host's router."),
    "report": ("status.commands", "report", "Print the router's full state as JSON."),
    "version": ("status.commands", "version", "Print the versions of this command and of the router."),
    "ps": ("status.commands", "ps", "List the containers attached on this host."),
    "networks": ("status.networks", "networks", "List the Docker networks of all hosts."),
    "invite": ("host.peers", "invite", "Create a token with which another host can join."),
    "invitations": ("host.revoke", "invitations", "List or revoke the open invitations of this host."),
    "cluster": ("cluster", "cluster", "Join clusters and sites into one network."),
    "connect": ("host.peers", "connect", "Add peers to connect to."),
    "forget": ("host.peers", "forget", "Stop connecting to peers."),
    "rmpeer": ("host.peers", "rmpeer", "Take over the address space of permanently dead peers."),
    "revoke": ("host.revoke", "revoke", "Shut hosts out of the network, and replace the password."),
    "password": ("host.revoke", "password", "Print the password that this router uses."),
    "prime": ("host.peers", "prime", "Wait until addresses can be allocated."),
    "attach": ("containers.attach", "attach", "Attach a container to the network."),
    "detach": ("containers.attach", "detach", "Detach a container from the network."),
    "expose": ("containers.attach", "expose", "Give this host an address on the container network."),
    "hide": ("containers.attach", "hide", "Remove this host's addresses from the container network."),
    "dns-add": ("containers.dns", "dns_add", "Register a DNS name."),
    "dns-remove": ("containers.dns", "dns_remove", "Remove DNS names."),
    "dns-lookup": ("containers.dns", "dns_lookup", "Resolve a DNS name."),
    "dns-args": ("containers.dns", "dns_args", "Print the `docker run` options that select weave DNS."),
    "service": ("service", "service", "Load-balance containers behind one IP and DNS name."),
    "egress": ("egress", "egress", "Give outbound traffic a fixed source IP."),
    "drain": ("host.drain", "drain", "Move service traffic off this host before maintenance."),
    "policy": ("policy.commands", "policy", "Explain, test and apply network policy."),
    "trace": ("diagnosis.trace", "trace", "Inspect the path between two endpoints."),
    "lab": ("lab", "lab", "Run hosts in network namespaces on this machine."),
    "demo": ("demo", "demo", "Demonstrate weave on three temporary hosts."),
}


class _OneLineError(click.ClickException):
    """An error that is reported in one line."""

    def show(self, file: IO[Any] | None = None) -> None:
        """Print the error on standard error."""
        click.echo(f"weave: {self.format_message()}", err=True, file=file)


class LazyGroup(CommandGroup):
    """A command group that imports each command's module only when the command runs."""

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002 - click's signature
        """Return the commands whose modules are installed."""
        return [name for name, (module, _, _) in COMMANDS.items() if find_spec(f"weave.cli.{module}")]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import the command's module, and return the command."""
        if cmd_name not in COMMANDS:
            return super().get_command(ctx, cmd_name)
        module, attribute, _ = COMMANDS[cmd_name]
        if find_spec(f"weave.cli.{module}") is None:
            return None
        command = getattr(importlib.import_module(f"weave.cli.{module}"), attribute)
        assert isinstance(command, click.Command)
        return command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the global options. For a Weave Net option that no longer exists, exit and name its replacement."""
        if args and not ctx.resilient_parsing and (advice := advice_for_option(args[:1], ())) is not None:
            raise _OneLineError(advice)
        return super().parse_args(ctx, strip_arguments(args))

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Look up the subcommand. For a Weave Net command that no longer exists, exit and name its replacement."""
        advice = None if args[0] in COMMANDS else advice_for_command(args[0])
        if advice is None or ctx.resilient_parsing:
            return super().resolve_command(ctx, args)
        if not sys.stdout.isatty():
            click.echo(output_for_shell(args), nl=False)
        raise _OneLineError(advice)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of subcommands for `weave --help`, without importing them."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, COMMANDS[name][2]) for name in self.list_commands(ctx)])

    def invoke(self, ctx: click.Context) -> object:
        """Run the command; report a `WeaveError` in one line, with exit status 1."""
        try:
            return super().invoke(ctx)
        except WeaveError as exc:
            raise _OneLineError(" ".join(str(exc).split())) from exc


@click.group(
    cls=LazyGroup,
    name="weave",
    epilog="Example: weave launch 192.0.2.1 && weave status",
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(__version__, message="weave %(version)s")
@click.option(
    "--socket",
    metavar="PATH",
    envvar="WEAVE_SOCKET",
    help="Path of the router's API socket (WEAVE_SOCKET; /run/weave/weave.sock).",
)
@click.pass_context
def weave(ctx: click.Context, socket: str | None) -> None:
    """Connect containers on all hosts to one network, with IPAM and DNS."""
    ctx.obj = socket


@weave.command(name="help", hidden=True)
@click.pass_context
def help_(ctx: click.Context) -> None:
    """Print the same text as `weave --help`."""
    click.echo(ctx.find_root().get_help())
