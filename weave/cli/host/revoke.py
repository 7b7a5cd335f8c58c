"""Commands that revoke hosts and invitations, or print and rotate the password: revoke, invitations, password."""

import sys
from collections.abc import Mapping, Sequence
from itertools import batched
from typing import cast

import click

from weave.api.revocation import RevocationHostReport, RevocationReport, render_revocation
from weave.cli import completion
from weave.cli.common import GroupWithSuggestions, print_json, router_client, with_output_options
from weave.errors import EnvironmentFailure, LocalError

NAMES_PER_ITEM = 50
REVOKE_TIMEOUT_S = 40.0
"""Longer than the router's deadline for the request."""
_PASSWORD_REPLACED = (
    "The password was replaced. Each router rewrites its password file, and `weave check` names those that cannot. "  # noqa: S105 - a message
    "`weave password` prints the new password, for those hosts, for refused hosts and for a Kubernetes Secret."
)

_KEEP = click.option(
    "--keep",
    multiple=True,
    metavar="PEER",
    help="Send the new password only to this host and to these peers. Repeatable.",
)
_DRY_RUN = click.option("--dry-run", is_flag=True, help="Only show which hosts would get the new password.")
_YES = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")


@click.command(epilog="Example: weave revoke host3")
@click.argument("peers", nargs=-1, metavar="[PEER]...", shell_complete=completion.make_report_completer("host_names"))
@click.option("--cluster", metavar="NAME", help="Revoke all hosts of this cluster, and remove it from the network.")
@_KEEP
@_DRY_RUN
@_YES
@with_output_options
def revoke(
    peers: Sequence[str], cluster: str | None, keep: Sequence[str], dry_run: bool, yes: bool, as_json: bool
) -> None:
    """Shut hosts out of the network, and replace the password on all other reachable hosts.

    PEER is a peer name or a nickname. Check the list of hosts that get the new password: an attacker who has the old
    password may have joined under another name.
    """
    if not peers and cluster is None:
        raise click.UsageError("specify at least one peer, or --cluster")
    scope = {} if cluster is None else {"cluster": cluster}
    report = _request_revocation({**scope, "peer": list(peers), "keep": list(keep), "dry_run": True})
    if not dry_run:
        if not yes:
            _confirm_plan(report, "nothing was revoked")
        excluded = report.get("Excluded", [])  # the next request has a `keep` list even without --keep
        report = _request_revocation({**scope, "peer": _batch_peer_names(report["Revoked"]), "keep": _kept(report)})
        report["Excluded"] = excluded
    _print_result(report, "revocation", as_json=as_json)
    if not dry_run and not as_json:
        click.echo(_PASSWORD_REPLACED)
        if peers:
            click.echo(
                "To reclaim the addresses of a revoked host, run `weave rmpeer NICKNAME` in that host's cluster."
            )


def _rotate_password(keep: Sequence[str], *, dry_run: bool, yes: bool, as_json: bool) -> None:
    report = _request_rotation({"keep": list(keep), "dry_run": True})
    if not dry_run:
        if not yes:
            _confirm_plan(report, "the password was not changed")
        report = {**_request_rotation({"keep": _kept(report)}), "Excluded": report.get("Excluded", [])}
    _print_result(report, "rotation", as_json=as_json)
    if not dry_run and not as_json:
        click.echo(_PASSWORD_REPLACED)


def _request_revocation(body: Mapping[str, list[str] | str | bool]) -> RevocationReport:
    return cast(
        "RevocationReport", router_client().request_json("POST", "revoke", body=body, timeout_s=REVOKE_TIMEOUT_S)
    )


def _request_rotation(body: Mapping[str, list[str] | bool]) -> RevocationReport:
    report = router_client().request_json("POST", "password", "rotate", body=body, timeout_s=REVOKE_TIMEOUT_S)
    return cast("RevocationReport", report)


def _kept(plan: RevocationReport) -> list[str]:
    """Return the hosts that the operator has seen in the plan, so that no host that joins later gets the password."""
    return _batch_peer_names([*plan["Remaining"], *plan.get("Unreachable", ())])


def _print_result(report: RevocationReport, operation: str, *, as_json: bool) -> None:
    """Print the effect on each host; raise `EnvironmentFailure` if a host has not confirmed the new password."""
    if as_json:
        print_json(report)
    else:
        click.echo(render_revocation(report), nl=False)
    if report["Unconfirmed"]:
        hosts = ", ".join(host["NickName"] or host["Name"] for host in report["Unconfirmed"])
        raise EnvironmentFailure(
            f"these hosts have not confirmed the {operation}, and may still accept the old "
            f"password: {hosts}; check `weave status` on them. A remaining host that missed "
            f"the {operation} gets the new password when it reconnects"
        )


def _batch_peer_names(hosts: Sequence[RevocationHostReport]) -> list[str]:
    """Join the hosts' peer names into comma-separated batches, because the API limits the length of a list."""
    return [",".join(host["Name"] for host in batch) for batch in batched(hosts, NAMES_PER_ITEM)]


def _confirm_plan(plan: RevocationReport, refusal: str) -> None:
    """Show which hosts would get the new password, and ask the operator to confirm that list."""
    if not sys.stdin.isatty():
        raise LocalError(f"{refusal}: check the list of remaining hosts with --dry-run, then add --yes")
    click.echo(render_revocation(plan), err=True)
    click.confirm("Do you recognise every host that gets the new password?", abort=True, err=True)


@click.command(epilog="Example: weave password --rotate")
@click.option("--rotate", is_flag=True, help="Replace the password on all hosts, without interrupting traffic.")
@_KEEP
@_DRY_RUN
@_YES
@with_output_options
def password(rotate: bool, keep: Sequence[str], dry_run: bool, yes: bool, as_json: bool) -> None:
    """Print the password that this router uses, or replace it on all hosts.

    With --rotate, a known host that is off gets the new password on its return. A rotation shuts no host out, so check
    the list of hosts, and use `weave revoke` for each host that you do not trust.
    """
    if rotate:
        _rotate_password(keep, dry_run=dry_run, yes=yes, as_json=as_json)
        return
    if keep or dry_run or yes:
        raise click.UsageError("--keep, --dry-run and --yes need --rotate")
    secret = router_client().request_or_raise("GET", "password", accept="text/plain").text
    if as_json:
        print_json({"password": secret})
    else:
        click.echo(secret)


@click.group(cls=GroupWithSuggestions, epilog="Example: weave invitations ls")
def invitations() -> None:
    """List or revoke the open invitations of this host."""


@invitations.command(name="ls", epilog="Example: weave invitations ls")
@with_output_options
def list_invitations(as_json: bool) -> None:
    """List the invitations of this host that are neither used nor expired, the oldest first."""
    if as_json:
        print_json(router_client().request_json("GET", "invite"))
        return
    click.echo(router_client().request_or_raise("GET", "invite", accept="text/plain").text, nl=False)


@invitations.command(epilog="Example: weave invitations rm 5f2c9a01")
@click.argument("ids", nargs=-1, metavar="[ID]...")
@click.option("--all", "revoke_all", is_flag=True, help="Revoke all open invitations of this host.")
def rm(ids: Sequence[str], revoke_all: bool) -> None:
    """Revoke open invitations, so that their tokens admit no host."""
    if bool(ids) == revoke_all:
        raise click.UsageError("specify either the IDs that `weave invitations ls` prints, or --all")
    if revoke_all:
        router_client().request_or_raise("DELETE", "invite")
    for id_ in ids:
        router_client().request_or_raise("DELETE", "invite", id_)
