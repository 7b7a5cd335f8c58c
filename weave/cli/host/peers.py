"""Commands that manage peers: connect, invite, forget, rmpeer, prime."""

import os
import time
from collections.abc import Sequence
from pathlib import Path

import click

from weave.api.client import Refused
from weave.api.members import MAX_FILE_BYTES, MEMBERS_FILE, decode_members
from weave.api.presence import RMPEER_DEADLINE_S
from weave.cli import completion
from weave.cli.allocation_wait import explain_allocation_delay
from weave.cli.common import print_json, print_token, router_client, state_directory, with_output_options
from weave.cli.duration_type import Duration
from weave.errors import LocalError, RemoteError, WeaveError
from weave.install import environment, files
from weave.system.router_command import SERVICE, SERVICE_OPTIONS, start_command
from weave.system.text_files import read_file

PRIME_ROUND_S = 60
"""The timeout of one request. `weave prime` repeats the request until the range is divided."""


@click.command(epilog="Example: weave connect --replace 192.0.2.1 192.0.2.2:6783")
@click.option("--replace", is_flag=True, help="Replace all stored peers. Without PEER, remove them all.")
@click.argument("peers", nargs=-1, metavar="[PEER]...")
def connect(peers: Sequence[str], replace: bool) -> None:
    """Add peers (host, host:port, or the name of a Kubernetes node) to connect to."""
    if not peers and not replace:
        raise click.UsageError("specify at least one peer, or use --replace to remove all stored peers")
    nodes = _read_node_addresses()
    targets = [nodes.get(peer, [peer])[0] for peer in peers]
    router_client().request_or_raise("POST", "connect", body={"peer": targets, "replace": replace})
    if replace:
        _warn_of_peers_restored_at_restart()


@click.command(epilog="Example: weave invite | ssh host2 weave join host1")
@with_output_options
def invite(as_json: bool) -> None:
    """Print a token with which another host can join the network, and the command to run on that host.

    The token is a secret. It works once, and expires in 10 minutes or when this router restarts.
    """
    invitation = router_client().request_json("POST", "invite")
    assert isinstance(invitation, dict)
    if as_json:
        print_json(invitation)
    else:
        print_token(
            f"On the other host, run `sh dist/install.sh --join {invitation['host']}` (or, if weave is installed, "
            f"`weave join {invitation['host']}`) and enter this token (ID {invitation['id']}) within "
            f"{invitation['valid_s'] // 60} minutes",
            invitation["token"],
        )
    if not invitation["has_password"]:
        click.echo("weave: this network has no password: any machine that can connect to a host can join", err=True)


@click.command(epilog="Example: weave forget 192.0.2.7")
@click.argument(
    "peers",
    nargs=-1,
    required=True,
    metavar="PEER...",
    shell_complete=completion.make_report_completer("configured_peer_addresses"),
)
def forget(peers: Sequence[str]) -> None:
    """Stop connecting to peers. Established connections are kept."""
    router = router_client()
    before = router.report()["Router"]["Targets"]
    nodes = _read_node_addresses()
    targets = [target for peer in peers for target in (peer, *nodes.get(peer, ()))]
    router.request_or_raise("POST", "forget", body={"peer": targets})
    if router.report()["Router"]["Targets"] == before:
        raise LocalError(
            f"{', '.join(peers)} is not a configured peer; `weave status targets` lists all configured peers"
        )
    for node, addresses in nodes.items():
        if set(addresses).intersection(targets):
            click.echo(
                f"weave: the router will dial {node} again, until you run `kubectl delete node {node}`", err=True
            )
    _warn_of_peers_restored_at_restart()


def _read_node_addresses() -> dict[str, Sequence[str]]:
    """Return the addresses of each Kubernetes node by its name; empty if this host is not a node."""
    path = state_directory() / MEMBERS_FILE
    if not os.access(path, os.R_OK):
        return {}
    try:
        members = decode_members(read_file(path, MAX_FILE_BYTES)).members
    except (OSError, RemoteError) as exc:
        raise LocalError(f"cannot read the list of nodes in {path}: {exc}; check the log of the agent") from exc
    return {member.node: member.addresses for member in members if member.addresses}


def _warn_of_peers_restored_at_restart() -> None:
    """Warn if the service's options file lists peers that the router no longer dials."""
    router = router_client()
    if start_command(router.socket_path) != SERVICE:
        return
    targets = router.report()["Router"]["Targets"]
    try:
        restored = environment.peers_not_dialled(files.read_repaired_options(Path("/"))[0], targets)
    except WeaveError as exc:
        click.echo(f"weave: cannot check whether {environment.PEERS} lists a removed peer: {exc}", err=True)
        return
    if restored:
        click.echo(
            f"weave: the router will dial {', '.join(restored)} again after a restart; to prevent that, also edit "
            f"{environment.PEERS} in {SERVICE_OPTIONS}",
            err=True,
        )


@click.command(epilog="Example: weave rmpeer h2   (only if h2 is permanently dead; prefer `weave reset` on h2)")
@click.argument(
    "peers", nargs=-1, required=True, metavar="PEER...", shell_complete=completion.make_report_completer("host_names")
)
@with_output_options
def rmpeer(peers: Sequence[str], as_json: bool) -> None:
    """Remove permanently dead hosts, and take over their address space. PEER is a peer name or a nickname.

    All hosts forget the containers, DNS names and nickname of a removed host, and stop dialling it. A router still
    dials the peers in its options. If a host has just been switched off, the command waits for about a minute at most.
    """
    errors: list[Refused] = []
    done: list[object] = []
    for peer in peers:
        try:
            response = router_client().request_json("DELETE", "peer", peer, timeout_s=RMPEER_DEADLINE_S + 5)
        except Refused as exc:
            errors.append(exc)
            continue
        assert isinstance(response, dict)
        done.append(response)
        if not as_json:
            click.echo(f"{response['addresses']} IPs taken over from {peer}")
    if as_json:
        print_json(done)
    for error in errors[1:]:
        click.echo(f"weave: {error}", err=True)
    if errors:
        raise errors[0]


@click.command(epilog="Example: weave prime --timeout 60 && start-my-containers")
@click.option("--timeout", type=Duration(), help="Fail after this time (no timeout).")
def prime(timeout: int | None) -> None:
    """Wait until the peers have agreed how to divide the address range."""
    deadline = None if timeout is None else time.monotonic() + timeout
    with explain_allocation_delay(router_client(), "the division of the address range"):
        _wait_for_ipam(deadline, timeout)


def _wait_for_ipam(deadline: float | None, timeout: int | None) -> None:
    while True:
        left = PRIME_ROUND_S if deadline is None else min(PRIME_ROUND_S, round(deadline - time.monotonic()))
        wait = max(1, left)
        try:
            router_client().request_or_raise("GET", "ring", query={"timeout": str(wait)}, timeout_s=wait + 10)
        except Refused as exc:
            if exc.reason != "deadline":
                raise
            if deadline is not None and time.monotonic() >= deadline - 0.5:
                raise LocalError(
                    f"the peers have not divided the IPAM range within {timeout} s; `weave status ipam` "
                    "shows the reason"
                ) from exc
        else:
            return
