"""`weave policy apply`: apply policies, and roll them back if they deny connections that were in use.

This command polls for denied connections. If the command is killed or hangs, the router rolls the policies back.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, cast

import click

from weave.api.client import Refused, Unreachable
from weave.cli import completion
from weave.cli.common import print_json, router_client, with_output_options
from weave.cli.policy.backends import expand_services_to_backends
from weave.cli.policy.controller import fetch_cluster_snapshot, query_npc
from weave.cli.policy.manifests import (
    manifests_to_snapshot,
    parse_manifest_file,
    preview_change_from_snapshot,
    read_manifest_bytes,
    warn,
)
from weave.cli.policy.options import namespace_option, npc_socket_path
from weave.errors import LocalError

if TYPE_CHECKING:
    from weave.api.flows import FlowReport, FlowsReport
    from weave.api.policy_change import PolicyChangeReport
    from weave.cli.policy.flow_history import CollectedFlowHistory
    from weave.cli.policy.pending_change import PendingPolicyChange
    from weave.npc.policy.model import ClusterSnapshot
    from weave.npc.source.files import FileContents

POLL_INTERVAL_S = 0.5
ENFORCE_S = 15.0
"""The timeout for the policy controller to enforce new policies."""
RECORDED = "1h"


@click.command(epilog="Example: weave policy apply new-policy.yaml --watch 5m")
@click.argument("files", nargs=-1, required=True, metavar="FILE...", type=click.Path(path_type=Path))
@click.option(
    "--watch",
    metavar="TIME",
    default="5m",
    show_default=True,
    help="How long to watch for denied connections before the policies are kept.",
)
@click.option(
    "--deny",
    multiple=True,
    metavar="WORD",
    shell_complete=completion.make_report_completer("endpoint_names"),
    help="Require that the policies deny this client or server, and do not roll back because of that. Repeatable.",
)
@click.option(
    "--policy-dir",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    metavar="DIR",
    help="Write the policies to DIR (the directory that weave-npc reads).",
)
@click.option(
    "--kubeconfig",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="Credentials for changing policies in Kubernetes (KUBECONFIG, ~/.kube/config).",
)
@namespace_option
@with_output_options
def apply(
    files: Sequence[Path],
    watch: str,
    deny: Sequence[str],
    policy_dir: Path | None,
    kubeconfig: Path | None,
    namespace: str,
    as_json: bool,
) -> None:
    """Apply the policies in FILEs, and roll them back if they deny a connection that was used in the last hour.

    The command lists the traffic that the policies newly allow. The policies are also rolled back if this command
    exits early. A rollback restores the previous policies exactly, and gives exit status 1. A FILE may be a
    directory, or `-` for standard input.
    """
    from weave.api.flows import matches_client_or_server, parse_duration
    from weave.cli.policy.deny_check import verify_deny_assertions
    from weave.cli.policy.flow_history import read_flow_history
    from weave.cli.policy.pending_change import start_policy_change
    from weave.npc.explain.change_effects import format_newly_allowed_traffic, newly_allowed_traffic

    watch_s = parse_duration(watch)
    data = read_manifest_bytes(files)
    changes = {path: parse_manifest_file(path, content, namespace) for path, content in data.items()}
    desired = manifests_to_snapshot(changes)
    if not desired.policies and not desired.cluster_policies:
        raise LocalError(f"there is no policy in {', '.join(map(str, files))}")
    before = fetch_cluster_snapshot(npc_socket_path())
    contents, access = _prepare_manifests_and_credentials(policy_dir, kubeconfig, data, changes)
    record = read_flow_history(RECORDED)
    for gap in record.missing_flow_warnings:
        warn(gap)
    if not record.flows:
        warn("no connections were recorded in the last hour, so broken traffic will not trigger a rollback")
    current, after = preview_change_from_snapshot(before, desired)
    verify_deny_assertions(deny, after, desired, record, namespace)
    opened = newly_allowed_traffic(current, after)
    denied = expand_services_to_backends(deny)
    record = replace(record, flows=[flow for flow in record.flows if not matches_client_or_server(flow, denied)])
    change = start_policy_change(router_client(), contents, access, watch_s)
    try:
        if not as_json:
            click.echo(f"applied; watching for {watch}, ctrl-c rolls back")
        if opened and not as_json:
            click.echo(format_newly_allowed_traffic(opened, is_applied=True))
        denied_flows = _watch_for_denied_flows(change, before, desired, record, watch_s)
        report = change.confirm_or_roll_back(keep=not denied_flows)
    except BaseException as exc:
        change.confirm_or_roll_back(keep=False)
        if isinstance(exc, KeyboardInterrupt):
            raise LocalError("rolled back, because you interrupted the command") from None
        raise
    _print_policy_change_result(report, denied_flows, opened, change.age_s, watch, as_json=as_json)


def _prepare_manifests_and_credentials(
    policy_dir: Path | None, kubeconfig: Path | None, data: Mapping[Path, bytes], changes: "Mapping[Path, FileContents]"
) -> tuple[dict[str, bytes], dict[str, str] | None]:
    """Return the new policies as `{destination: content}`, and the credentials for the Kubernetes API.

    If weave-npc reads its policies from Kubernetes, a destination is an API path. Otherwise a destination is a file
    path, and the credentials are None.
    """
    from weave.cli.policy.destinations import (
        load_kubernetes_credentials,
        plan_policy_dir_writes,
        serialise_kubernetes_policies,
    )

    report = query_npc(npc_socket_path(), "status")
    if report.get("reports"):
        raise LocalError(
            f"cannot check whether the new policies break traffic, because denied connections are "
            f"not being reported: {report['reports']}"
        )
    if report.get("mode") == "kubernetes":
        if policy_dir is not None:
            raise LocalError("weave-npc on this host reads policies from Kubernetes; omit --policy-dir")
        return serialise_kubernetes_policies(changes), load_kubernetes_credentials(kubeconfig, data)
    source = report.get("source")
    directory = policy_dir or (
        Path(str(source["directory"])) if isinstance(source, dict) and source.get("directory") else None
    )
    if directory is None:
        raise LocalError("weave-npc does not report its policy directory; specify the directory with --policy-dir")
    return plan_policy_dir_writes(directory.resolve(), data, changes), None


def _watch_for_denied_flows(
    change: "PendingPolicyChange",
    before: "ClusterSnapshot",
    desired: "ClusterSnapshot",
    history: "CollectedFlowHistory",
    watch_s: int,
) -> "Sequence[FlowReport]":
    """Poll for previously used connections that the new policies deny; return the first such flows found.

    Return no flows if the router rolls the policies back first, or if no flow is denied within `watch_s` seconds.
    """
    from weave.npc.explain.replay import flows_denied_by_change

    is_enforced = False
    while not change.wait_for_rollback(POLL_INTERVAL_S):
        if not is_enforced:
            is_enforced = _is_policy_change_loaded(before, desired)
            if not is_enforced and change.age_s > ENFORCE_S:
                raise LocalError(
                    f"rolled back, because weave-npc did not enforce the policies within {ENFORCE_S:g} s; "
                    "`weave policy status` may show why"
                )
        denied_flows = flows_denied_by_change(
            before, history.flows, _fetch_denied_flows(change.age_s), history.container_by_ip
        )
        if denied_flows or change.age_s >= watch_s:
            return denied_flows
    return ()


def _is_policy_change_loaded(before: "ClusterSnapshot", desired: "ClusterSnapshot") -> bool:
    """Return whether the policy controller has loaded the `desired` policies.

    A policy also counts as loaded if it merely differs from its version in `before`, because the Kubernetes API server
    may have normalised the policy.
    """
    try:
        now = fetch_cluster_snapshot(npc_socket_path())
    except Unreachable:  # the controller is restarting
        return False
    return all(
        now.policies.get(key) == policy or now.policies.get(key) != before.policies.get(key)
        for key, policy in desired.policies.items()
    ) and all(
        now.cluster_policies.get(name) == policy or now.cluster_policies.get(name) != before.cluster_policies.get(name)
        for name, policy in desired.cluster_policies.items()
    )


def _fetch_denied_flows(since_s: float) -> "list[FlowReport]":
    """Return the connections that were denied in the last `since_s` seconds; empty while the router restarts."""
    query = {"denied": "true", "since": str(int(since_s) + 1)}
    try:
        flows_report = cast("FlowsReport", router_client().request_json("GET", "flows", query=query))
    except (Unreachable, Refused):
        return []
    return [flow for flow in flows_report["Flows"] if flow["SecondsAgo"] <= since_s]


def _print_policy_change_result(
    report: "PolicyChangeReport",
    denied_flows: "Sequence[FlowReport]",
    opened: Sequence[Mapping[str, str]],
    age_s: float,
    watch: str,
    *,
    as_json: bool,
) -> None:
    """Print the outcome of a policy change; raise `LocalError` if the change was rolled back."""
    from weave.api.text.formatting import format_port

    lines = [
        f"{flow['From']['Name']} → {flow['To']['Name']} {format_port(flow['Protocol'], flow['Port'])} was denied "
        f"by {flow['Policy']}"
        for flow in denied_flows
    ]
    if as_json:
        reason = "; ".join(lines) or report["Reason"]
        print_json(
            {
                "state": report["State"],
                "reason": reason,
                "allows": list(opened),
                "denied": [
                    {
                        "from": flow["From"]["Name"],
                        "to": flow["To"]["Name"],
                        "protocol": flow["Protocol"],
                        "port": flow["Port"],
                        "policy": flow["Policy"],
                    }
                    for flow in denied_flows
                ],
            }
        )
    elif report["State"] == "kept":
        click.echo(
            f"kept: in {watch} of watching, the new policies denied none of the connections that were in use "
            "in the last hour"
        )
    if report["State"] != "kept":
        raise LocalError(f"rolled back after {age_s:.1f} s: {'; '.join(lines) or report['Reason']}")
