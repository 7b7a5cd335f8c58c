"""`weave install`: install the router as a systemd service, or uninstall the service."""

import os
import shutil
import sys
from collections.abc import Sequence
from getpass import getpass
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING

import click

from weave.api.client import Client, Unreachable
from weave.errors import LocalError

if TYPE_CHECKING:
    from weave.install.layout import Package

MAX_LINES = 100
MAX_LINE = 4096


@click.command(epilog="Example: weave install && systemctl enable --now weave   (then: weave install --join HOST)")
@click.argument("peers", nargs=-1, metavar="[PEER]...")
@click.option(
    "--join",
    "host",
    metavar="HOST",
    help="Join the network of HOST, and start the service. First run "
    "`weave invite` on HOST. Enter its token at the prompt, or pipe it to this command.",
)
@click.option("--undo", is_flag=True, help="Stop the service, and remove the installed files that you have not edited.")
@click.option(
    "--root",
    type=click.Path(file_okay=False, exists=True, path_type=Path),
    default="/",
    metavar="DIR",
    help="Install below DIR, to build a machine image (/).",
)
def install(peers: Sequence[str], host: str | None, undo: bool, root: Path) -> None:
    """Write the systemd units, options and password of the router. The service starts only with --join.

    PEERs are other hosts to connect to, which must have the same password. Run this command again after each upgrade of
    weave. Your options and password are kept.
    """
    if undo:
        if peers or host is not None:
            raise click.UsageError("--undo cannot be combined with peers or --join")
        _undo(root)
    elif host is None:
        _install(peers, root)
    else:
        _join(host, peers, root)


def _install(peers: Sequence[str], root: Path) -> None:
    from weave.install import files
    from weave.install.layout import next_steps, start_command

    package = files.installed_package()
    check_peers(peers)
    if root == Path("/"):
        files.check_host(package)
    done = list(files.install(package, root, peers))
    click.echo("\n".join(done))
    if root == Path("/") and shutil.which("haproxy") is None:
        click.echo("policies with HTTP rules need haproxy, which is not installed (Debian: apt install haproxy)")
    if files.lacks_password(root):
        raise LocalError(
            f"this host has no password yet, and needs the same password as {peers[0]}: run "
            f"`weave invite` there and `weave install --join {peers[0]}` here, or copy "
            f"/etc/weave/password from {peers[0]}"
        )
    if peers and root == Path("/"):
        _connect_running_router(peers)
    program = _command_name(package, root)
    start = start_command(files.router_arguments(root), root, has_systemd=files.has_systemd(root), program=program)
    _print_next_steps(next_steps(peers, start=start, program=program))


def _command_name(package: "Package", root: Path) -> str:
    """Return the command that runs weave: `weave` if it is on the PATH, otherwise the program's full path."""
    is_linked = shutil.which("weave") if root == Path("/") else os.path.lexists(root / "usr/local/bin/weave")
    return "weave" if is_linked else f"{package.programs}/weave"


def _connect_running_router(peers: Sequence[str]) -> None:
    """Connect the running router to the peers, because the router reads the options file only at startup."""
    try:
        Client().call("POST", "connect", body={"peer": list(peers), "replace": False})
    except Unreachable:
        return
    click.echo(f"the running router is connecting to {', '.join(peers)}")


def _join(host: str, peers: Sequence[str], root: Path) -> None:
    from weave.install import files, joining
    from weave.install.layout import start_command
    from weave.install.membership import find_membership

    all_peers = [host, *peers]
    check_peers(all_peers)
    package = files.installed_package()
    files.check_options(root, all_peers)
    if root == Path("/"):
        files.check_host(package)
    membership = find_membership(Client() if root == Path("/") else None, files.database(root))
    network = joining.fetch_settings(
        host, read_token(host), {joining.JOINING_PEER: "" if membership is None else membership.local_peer}
    )
    if membership is not None:
        membership.require_peer(network.inviter, host)
    click.echo(
        "\n".join(
            files.install(package, root, [*all_peers, *network.peers], network, keep_peers=membership is not None)
        )
    )
    if not network.password:
        click.echo(
            f"weave: the network of {host} has no password: any machine that can connect to a host can join", err=True
        )
    if files.has_systemd(root):
        files.start()
        click.echo(f"started the service weave, which joins the network of {host}; `weave status` lists the hosts")
    else:
        start = start_command(
            files.router_arguments(root), root, has_systemd=False, program=_command_name(package, root)
        )
        _print_next_steps([f"Start it: {start}"])


def check_peers(peers: Sequence[str], invite: str = "weave invite") -> None:
    """Raise `LocalError` if a peer argument is an invitation token, or is not a valid address.

    Tokens must stay out of the shell history.
    """
    from weave.install import joining

    for peer in peers:
        if joining.find_token(peer) is not None:
            raise LocalError(
                "a token on the command line is visible to other users in the process list and the shell "
                f"history: run `{invite}` again, and enter the new token at the prompt"
            )
        joining.check_host(peer)


def read_token(host: str, invite: str = "weave invite") -> str:
    """Read an invitation token from standard input. Any text around the token is ignored."""
    from weave.install import joining

    if sys.stdin.isatty():
        lines = [getpass(f"Token that `{invite}` prints on {host}: ")]
    else:
        lines = list(islice(iter(lambda: sys.stdin.readline(MAX_LINE), ""), MAX_LINES))
    token = next(filter(None, map(joining.find_token, lines)), None)
    if token is None:
        raise LocalError(f"that is not a token of 32 letters and digits; run `{invite}` on {host} to create one")
    return token


def _undo(root: Path) -> None:
    from weave.install import files

    package = files.installed_package()
    reset = files.reset_command(package, root)  # first, because it needs the options, which are removed below
    for line in files.undo(package, root):
        click.echo(line)
    if reset is not None:
        click.echo(f"The network devices and state of weave are still on this host; `{reset}` removes them.")


def _print_next_steps(steps: Sequence[str]) -> None:
    click.echo("\nNext:")
    for number, step in enumerate(steps, 1):
        click.echo(f"  {number}. {step}")
