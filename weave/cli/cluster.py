"""`weave cluster`: join clusters into one network, list them, and remove them."""

import os
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import cast

import click

from weave.api.client import Unreachable
from weave.api.clusters import CONFLICT, ClusterReport
from weave.api.report import Report
from weave.cli.common import GroupWithSuggestions, print_json, print_token, router_client, with_output_options
from weave.cli.host.install import check_host, read_invitation_token, refuse_revoked_password
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.install import clusters, files, validation
from weave.install.clusters import ClusterJoinRequest, JoinSettings
from weave.install.peer_arguments import validate_peer_arguments

INVITE = "weave cluster invite"
RESTART_TIMEOUT_S = 30.0
RESTART_POLL_S = 0.5


@click.group(
    cls=GroupWithSuggestions, epilog="Example: weave cluster invite | ssh east1 weave cluster join west1 --name east"
)
def cluster() -> None:
    """Join clusters and locations into one network."""


@cluster.command(name="name", epilog="Example: weave cluster name west")
@click.argument("name", required=False)
@click.option(
    "--network-range", metavar="CIDR[,CIDR]", help="Range that contains all clusters (at first 10.32.0.0/11)."
)
@click.option("--undo", is_flag=True, help="Remove the name from all hosts.")
def set_cluster_name(name: str | None, network_range: str | None, undo: bool) -> None:
    """Give this network a cluster name, so that other clusters can join it. Run this on one host.

    The routers of all hosts store the name, and restart one after the other. Containers keep running.
    """
    if undo == (name is not None) or (undo and network_range is not None):
        raise click.UsageError("specify either NAME or --undo")
    if name is None:
        response = router_client().request_json("DELETE", "clusters", "name")
    else:
        range_field = {} if network_range is None else {"network_range": network_range}
        response = router_client().request_json("PUT", "clusters", "name", body={"name": name, **range_field})
    assert isinstance(response, dict)
    _wait_for_restart()
    click.echo("the other routers restart within about a minute; `weave status` shows a host's cluster")
    if response["unconfirmed"]:
        click.echo(
            f"weave: these hosts have not stored the change: {', '.join(response['unconfirmed'])}; an offline host "
            "follows when it reconnects; otherwise see `weave check`",
            err=True,
        )


def _wait_for_restart() -> None:
    """Wait until a new router process answers, so that the next command finds the cluster name."""
    deadline = time.monotonic() + RESTART_TIMEOUT_S
    while time.monotonic() < deadline:
        time.sleep(RESTART_POLL_S)
        with suppress(WeaveError):  # the router is stopping or starting
            if router_client().request_json("GET", "clusters", "name") == {"restart_pending": False}:
                return
    raise EnvironmentFailure("the change is stored, but this host's router has not restarted; see `weave status`")


@cluster.command(epilog="Example: weave cluster invite | ssh east1 weave cluster join west1 --name east")
@with_output_options
def invite(as_json: bool) -> None:
    """Print a token with which another cluster can join, and the command to run on one of its hosts.

    The token is a secret: it gives the other cluster the password of this network. It is valid once, for 10 minutes
    or until this router restarts.
    """
    invitation = router_client().request_json("POST", "clusters", "invite")
    assert isinstance(invitation, dict)
    if as_json:
        print_json(invitation)
    else:
        print_token(
            f"On a host of the other cluster, run `weave cluster join {invitation['host']} --name NAME` and enter "
            f"this token (ID {invitation['id']}) within {invitation['valid_s'] // 60} minutes",
            invitation["token"],
        )
    if not invitation["has_password"]:
        click.echo("weave: this network has no password: any machine that can connect to a host can join", err=True)


@cluster.command(epilog="Example: weave cluster join 203.0.113.7 --name east")
@click.argument("hosts", nargs=-1, required=True, metavar="HOST...")
@click.option("--name", metavar="NAME", help="Name of this cluster, unless its router already has a --cluster-name.")
@click.option(
    "--ipalloc-range", "ranges", metavar="CIDR[,CIDR]", help="Range of a new cluster (default: a free range)."
)
@click.option(
    "--save-password",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Do not change the service: write the network's password to FILE, and print the router's options.",
)
@click.option(
    "--root",
    type=click.Path(file_okay=False, exists=True, path_type=Path),
    default="/",
    metavar="DIR",
    help="Change the files below DIR (/).",
)
def join(hosts: Sequence[str], name: str | None, ranges: str | None, save_password: Path | None, root: Path) -> None:
    """Join this cluster to the network of HOST, and restart the service. Run this on one host of the cluster.

    First run `weave cluster invite` on the first HOST. Enter its token at the prompt, or pipe it to this command. All
    HOSTs become --cluster-peer addresses, so every host of this cluster should be able to reach them.
    """
    validate_peer_arguments(hosts, INVITE)
    report = _fetch_report_if_running()
    if report is None and ranges is None:
        ranges = _ipalloc_range_from_options_file(root)
    request = clusters.join_request(hosts, name, ranges, report)
    _require_password_can_be_saved(save_password, root, is_running=report is not None)

    def options_of(request: ClusterJoinRequest, network: JoinSettings) -> dict[str, str]:
        is_explicit = ranges is not None or request.uses_inviter_offered_range
        range_option = {"--ipalloc-range": clusters.format_cluster_ranges(request.local_cluster)} if is_explicit else {}
        return range_option | clusters.cluster_options(request, network)

    def validate(request: ClusterJoinRequest, network: JoinSettings) -> None:
        if save_password is None:
            validation.check_systemd_service_options(
                root, (), _with_local_cluster_options(root, network, options_of(request, network))
            )
        else:
            clusters.check_joined_cluster_options(request, network)

    request, network = clusters.redeem_invitation(request, read_invitation_token(hosts[0], INVITE), validate)
    if report is not None:
        next_step = f"run `weave cluster leave {request.local_cluster.name}` there, and join again"
        refuse_revoked_password(router_client(), network.password, hosts[0], next_step)
    if report is not None and (inviter := clusters.find_inviting_cluster_if_removed(report, network)) is not None:
        router_client().request_or_raise("POST", "clusters", "readmit", body={"cluster": str(inviter)})
    if request.uses_inviter_offered_range:
        click.echo(
            f"weave: this cluster has the range {clusters.format_cluster_ranges(request.local_cluster)}", err=True
        )
    if save_password is None:
        _reconfigure_and_restart_service(root, network, options_of(request, network))
    else:
        _save_password_and_print_options(request, network, options_of(request, network), save_password.absolute())
    if not network.password:
        click.echo(
            f"weave: the network of {hosts[0]} has no password: any machine that can connect to a host can join",
            err=True,
        )


def _ipalloc_range_from_options_file(root: Path) -> str | None:
    """Return the `--ipalloc-range` of a router that has never run; None if the options file sets no range."""
    if files.state_file_path(root).exists():
        raise LocalError("the router is not running; start it, or specify the cluster's range with --ipalloc-range")
    return files.network_wide_options(root).get("--ipalloc-range")


def _with_local_cluster_options(root: Path, network: JoinSettings, options: dict[str, str]) -> JoinSettings:
    """Return the network's password, with this cluster's options instead of the inviting cluster's."""
    return replace(network, shared_options=files.network_wide_options(root) | options)


def _fetch_report_if_running() -> Report | None:
    try:
        return router_client().report()
    except Unreachable:
        return None


def _require_password_can_be_saved(password_file: Path | None, root: Path, *, is_running: bool) -> None:
    """Raise `LocalError` if `weave cluster join` would be unable to save the password or the router's options.

    Call this before redeeming the invitation token, because the token works only once.
    """
    if password_file is not None:
        if os.path.lexists(password_file):
            raise LocalError(f"cannot create {password_file}: the file exists; specify a new file")
        if not os.access(password_file.absolute().parent, os.W_OK):
            raise LocalError(
                f"cannot create {password_file}: its directory is missing or not writable; specify another directory"
            )
    elif not files.can_reconfigure_router(root, is_running=is_running):
        raise LocalError(
            "cannot change the options of this router: it does not use the options and password files of "
            "`weave install`, or these files are not writable; run as root, or add --save-password FILE "
            "to print the new options instead"
        )
    elif root == Path("/"):
        check_host(files.installed_package(), ())


def _reconfigure_and_restart_service(root: Path, network: JoinSettings, options: dict[str, str]) -> None:
    own = files.network_wide_options(root)
    click.echo(
        "\n".join(
            files.install(files.installed_package(), root, (), _with_local_cluster_options(root, network, options))
        )
    )
    for warning in clusters.option_mismatch_warnings(own, network):
        click.echo(f"weave: {warning}", err=True)
    if files.has_systemd(root):
        files.enable_and_start_service()
        click.echo("restarted the service weave; `weave cluster ls` lists the clusters")
    else:
        click.echo("restart the router, so that it reads the new options")
    click.echo("For each other host of this cluster, run `weave invite` here and `weave join` there.")


def _save_password_and_print_options(
    request: ClusterJoinRequest, network: JoinSettings, options: dict[str, str], path: Path
) -> None:
    """Save the network's password at `path`, and print the router options for the joining cluster.

    The options go to standard output, so that a script can pass them to the router.
    """
    if network.password:
        clusters.save_password(path, network.password)
        options = {**options, "--password-file": str(path)}
    click.echo(" ".join(f"{name}={value}" for name, value in options.items()))
    click.echo(
        "weave: restart every router of this cluster with these options"
        + (
            "; until all have restarted, also pass the current password with --accept-password-file, in a "
            "file whose name ends in .previous"
            if request.has_password
            else ""
        ),
        err=True,
    )
    for warning in clusters.option_mismatch_warnings({}, network):
        click.echo(f"weave: {warning}", err=True)


@cluster.command(name="ls", epilog="Example: weave cluster ls")
@with_output_options
def list_clusters(as_json: bool) -> None:
    """List the clusters with their ranges, states and reachable hosts."""
    if as_json:
        print_json(router_client().request_json("GET", "clusters"))
    else:
        click.echo(router_client().request_or_raise("GET", "clusters").text, nl=False)


@cluster.command(epilog="Example: weave cluster services")
@with_output_options
def services(as_json: bool) -> None:
    """List the services that this cluster imports, with their IPs and their backends in each cluster."""
    if as_json:
        print_json(router_client().request_json("GET", "imports"))
    else:
        click.echo(router_client().request_or_raise("GET", "imports").text, nl=False)


@cluster.command(epilog="Example: weave cluster leave")
@click.argument("name", required=False)
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def leave(name: str | None, yes: bool) -> None:
    """Remove this cluster, or the cluster NAME, from the network.

    All hosts remove the routes, names and endpoints between that cluster and the others. The cluster keeps working by
    itself. It still knows the network's password; `weave revoke --cluster NAME` replaces the password.

    If the cluster is the only relay between other clusters, the command warns, and on a terminal asks for confirmation.
    """
    if (relay := _find_sole_relay(name)) is not None:
        click.echo(
            f"weave: {relay} is the only relay between other clusters, so its removal disconnects them from each "
            "other. To remove only one cluster, run `weave cluster leave NAME`. To restore a removed relay, follow "
            '"Removal of the only relay" in docs/clusters.md',
            err=True,
        )
        if not yes and _has_terminal():
            click.confirm(f"Remove {relay} for all clusters?", abort=True, err=True)
    response = router_client().request_json("POST", "clusters", "leave", body={} if name is None else {"name": name})
    assert isinstance(response, dict)
    if response["unreachable"]:
        click.echo(
            f"weave: these clusters are unreachable and have not been notified of the removal yet: "
            f"{', '.join(response['unreachable'])}; keep the cluster options of this router until they have "
            "reconnected",
            err=True,
        )


def _find_sole_relay(name: str | None) -> str | None:
    """Return the name of the cluster to remove (None: the local cluster) if it is the only relay between others."""
    rows = cast("list[ClusterReport]", router_client().request_json("GET", "clusters"))
    if any(row["Name"] == name and row["State"] == CONFLICT for row in rows):
        return None  # the router removes the conflicting cluster of that name
    selected = (row for row in rows if (row["Local"] if name is None else row["Name"] == name))
    return next((row["Name"] for row in selected if row.get("SoleRelay")), None)


def _has_terminal() -> bool:
    """Return whether an operator can see and answer a prompt."""
    return all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr))
