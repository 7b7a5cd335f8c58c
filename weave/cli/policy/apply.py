"""`weave policy apply`: apply policies, and roll them back if they deny connections that were in use.

This command polls for denied connections. If the command is killed or hangs, the router rolls the policies back.
"""

import dataclasses
import json
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import cast

import click

from weave.api.client import Refused, Unreachable
from weave.api.monitoring.flows import FlowReport, FlowsReport, matches_client_or_server
from weave.api.policy_change import MAX_WATCH_S, PolicyChange, PolicyChangeReport
from weave.api.policy_set import EnforcementReport
from weave.api.text.formatting import format_port
from weave.cli import completion
from weave.cli.common import print_json, router_client, with_output_options
from weave.cli.policy.backends import expand_services_to_backends
from weave.cli.policy.controller import fetch_cluster_snapshot
from weave.cli.policy.deny_check import verify_deny_assertions
from weave.cli.policy.destinations import (
    load_kubernetes_credentials,
    plan_policy_dir_writes,
    serialise_kubernetes_policies,
)
from weave.cli.policy.flow_history import CollectedFlowHistory, read_flow_history
from weave.cli.policy.manifests import (
    manifests_to_snapshot,
    parse_manifest_file,
    preview_change_from_snapshot,
    read_manifest_bytes,
    require_complete_input,
    warn,
)
from weave.cli.policy.network_set import (
    SetChange,
    enforcement_json,
    fetch_enforcement,
    fetch_npc_status,
    fetch_policy_set_if_supported,
    fetch_running_snapshot,
    find_policy_directory,
    plan_set_change,
    print_enforcement,
    refuse_oversized_files,
    remove_file_policies,
    require_enforcement,
    warn_of_unenforced_denials,
)
from weave.cli.policy.options import namespace_option, npc_socket_path
from weave.cli.policy.pending_change import CONFIRM_S, EnforcementQuery, PendingPolicyChange, start_policy_change
from weave.errors import LocalError
from weave.model.durations import parse_duration
from weave.npc.explain.change_effects import format_newly_allowed_traffic, newly_allowed_traffic
from weave.npc.explain.replay import flows_denied_by_change
from weave.npc.explain.suggestions.suggestion import SuggestedPolicy
from weave.npc.explain.suggestions.suggestion_yaml import policy_manifest
from weave.npc.explain.unmatched import list_policies_without_subjects
from weave.npc.policy.evaluation.matrix import replace_policies
from weave.npc.policy.model import ClusterSnapshot, PolicyOrigin
from weave.npc.source.files import FileContents

POLL_INTERVAL_S = 0.5
ENFORCE_S = 30
"""The timeout for new policies to be enforced. It exceeds the time for which the router waits for other hosts."""
RECORDED = "1h"


@click.command(
    short_help="Apply policies, with automatic rollback.",
    epilog="Example: weave policy apply new-policy.yaml --watch 5m",
)
@click.argument("files", nargs=-1, required=True, metavar="FILE...", type=click.Path(path_type=Path))
@click.option(
    "--watch",
    metavar="DURATION",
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
    "--replace", is_flag=True, help="Treat FILEs as the complete set of policies, and remove the network's others."
)
@click.option(
    "--policy-dir",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    metavar="DIR",
    help="Apply the policies on this host only, by writing them to DIR (the directory that weave-npc reads).",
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
    replace: bool,
    policy_dir: Path | None,
    kubeconfig: Path | None,
    namespace: str,
    as_json: bool,
) -> None:
    """Apply the policies in FILEs, and roll them back if they deny a connection that was used in the last hour.

    The policies apply on all hosts. The command lists the hosts that enforce them, and the traffic that they newly
    allow. The policies are also rolled back if this command exits early. A rollback restores the previous policies
    exactly, and gives exit status 1. A FILE may be a directory, or `-` for standard input.
    """
    watch_s = parse_duration(watch, "--watch", maximum_s=MAX_WATCH_S)
    data = read_manifest_bytes(files)
    if policy_dir is None:
        refuse_oversized_files(data.values())
    changes = {path: parse_manifest_file(path, content, namespace) for path, content in data.items()}
    desired = manifests_to_snapshot(changes)
    if not desired.policies and not desired.cluster_policies:
        advice = "; to remove all policies, run `weave policy rm --all`" if replace else ""
        raise LocalError(f"there is no policy in {', '.join(map(str, files))}{advice}")
    if replace:
        require_complete_input(files, changes)
    before = fetch_running_snapshot(npc_socket_path())
    request, set_change = _plan_change(policy_dir, kubeconfig, data, changes, before, watch_s, replace=replace)
    record = read_flow_history(RECORDED)
    for gap in record.missing_flow_warnings:
        warn(gap)
    if not record.flows:
        warn("no connections were recorded in the last hour, so broken traffic will not trigger a rollback")
    current, after = _preview_change(before, desired, set_change, replace=replace)
    verify_deny_assertions(deny, after, desired, record, namespace)
    opened = newly_allowed_traffic(current, after)
    denied = expand_services_to_backends(deny)
    record = dataclasses.replace(
        record, flows=[flow for flow in record.flows if not matches_client_or_server(flow, denied)]
    )
    change = start_policy_change(router_client(), request)
    try:
        hosts = None if set_change is None else EnforcementQuery()
        if not as_json:
            _print_applied(watch, request, opened)
        is_enforced = (
            partial(_is_policy_change_loaded, before, desired)
            if hosts is None
            else partial(_have_hosts_answered, hosts, as_json=as_json)
        )
        denied_flows = _watch_for_denied_flows(change, before, is_enforced, record, watch_s)
        report = change.confirm_or_roll_back(keep=not denied_flows)
    except BaseException as exc:
        change.confirm_or_roll_back(keep=False)
        if isinstance(exc, KeyboardInterrupt):
            raise LocalError("rolled back, because you interrupted the command") from None
        raise
    age_s = change.age_s
    enforcement = None if hosts is None else hosts.report
    if hosts is not None and report["State"] != "kept":
        enforcement = fetch_enforcement(router_client())
        if not as_json:
            print_enforcement(enforcement)
    elif enforcement is not None:
        warn_of_unenforced_denials(enforcement, deny)
    _print_policy_change_result(
        report, denied_flows, request.removed_objects, opened, enforcement, age_s, watch, as_json=as_json
    )


def apply_allow_policy(policy: SuggestedPolicy, origin: PolicyOrigin) -> None:
    """Add a policy to an origin. The policy denies nothing, so the watch is short."""
    directory = find_policy_directory(fetch_npc_status(npc_socket_path())) if origin is PolicyOrigin.HOST else None
    if directory is not None:
        warn(f"{directory} applies only to this host; repeat the command on each host that has the denying file")
    with TemporaryDirectory() as temporary:
        file = Path(temporary, f"{policy.name}.json")
        file.write_text(json.dumps(policy_manifest(policy), indent=2), encoding="utf-8")
        click.get_current_context().invoke(apply, files=[file], watch="1s", policy_dir=directory)
    click.echo(f"added the policy {policy.workload.namespace}/{policy.name}")


def _plan_change(
    policy_dir: Path | None,
    kubeconfig: Path | None,
    data: Mapping[Path, bytes],
    changes: Mapping[Path, FileContents],
    before: ClusterSnapshot,
    watch_s: int,
    *,
    replace: bool,
) -> tuple[PolicyChange, SetChange | None]:
    """Return the request that writes the policies: to Kubernetes, to the network's set, or to this host's files."""
    timeout_s = watch_s + ENFORCE_S + CONFIRM_S
    status = fetch_npc_status(npc_socket_path())
    if status.get("reports"):
        raise LocalError(
            f"cannot check whether the new policies break traffic, because denied connections are "
            f"not being reported: {status['reports']}"
        )
    if replace and (policy_dir or status.get("mode") == "kubernetes" or fetch_policy_set_if_supported() is None):
        raise LocalError(
            "nothing was applied: --replace changes only the network's policy set; delete the files of a policy "
            "directory, or use `kubectl apply --prune` on Kubernetes"
        )
    if status.get("mode") == "kubernetes":
        if policy_dir is not None:
            raise LocalError("weave-npc on this host reads policies from Kubernetes; omit --policy-dir")
        objects = serialise_kubernetes_policies(changes)
        return PolicyChange(objects, timeout_s, load_kubernetes_credentials(kubeconfig, data)), None
    directory = policy_dir or find_policy_directory(status)
    if policy_dir is None and (current := fetch_policy_set_if_supported()) is not None:
        planned = plan_set_change(changes, current, directory, before, replaces_all=replace)
        if planned is not None:
            return PolicyChange({}, timeout_s, None, planned.objects, [*map(str, planned.replaced_files)]), planned
    if directory is None:
        raise LocalError("weave-npc does not report its policy directory; specify the directory with --policy-dir")
    return PolicyChange(plan_policy_dir_writes(directory.resolve(), data, changes), timeout_s), None


def _preview_change(
    before: ClusterSnapshot, desired: ClusterSnapshot, set_change: SetChange | None, *, replace: bool
) -> tuple[ClusterSnapshot, ClusterSnapshot]:
    """Return the pods and policies before and after the change. Warn about each policy that selects nothing."""
    origin = PolicyOrigin.HOST if set_change is None else PolicyOrigin.NETWORK
    current, after = preview_change_from_snapshot(before, desired, replace=replace, origin=origin)
    for name in list_policies_without_subjects(replace_policies(after, desired)):
        warn(f"{name} selects no container; if that is not intended, correct its namespace or its labels")
    return current, after if set_change is None else remove_file_policies(after, set_change.replaced_files)


def _print_applied(watch: str, request: PolicyChange, opened: Sequence[dict[str, str]]) -> None:
    click.echo(f"applied; watching for {watch}, ctrl-c rolls back")
    for name in request.removed_objects:
        click.echo(f"removed {name}")
    for path in request.replaced_files:
        click.echo(f"removed {path}, because the network's policies replace it")
    if opened:
        click.echo(format_newly_allowed_traffic(opened, is_applied=True))


def _watch_for_denied_flows(
    change: PendingPolicyChange,
    before: ClusterSnapshot,
    is_enforced: Callable[[], bool],
    history: CollectedFlowHistory,
    watch_s: int,
) -> Sequence[FlowReport]:
    """Poll for previously used connections that the new policies deny; return the first such flows found.

    Return no flows if the router rolls the policies back first, or if no flow is denied until the policies have been
    in force for `watch_s` seconds.
    """
    ends_at_s = inf
    while not change.wait_for_rollback(POLL_INTERVAL_S):
        if ends_at_s == inf and is_enforced():
            ends_at_s = change.age_s + watch_s - POLL_INTERVAL_S
        if ends_at_s == inf and change.age_s > ENFORCE_S:
            raise LocalError(
                f"rolled back, because weave-npc did not enforce the policies within {ENFORCE_S:g} s; "
                "`weave policy status` may show why"
            )
        denied_flows = flows_denied_by_change(
            before, history.flows, _fetch_denied_flows(change.age_s), history.container_by_ip
        )
        if denied_flows or change.age_s >= ends_at_s:
            return denied_flows
    return ()


def _have_hosts_answered(hosts: EnforcementQuery, *, as_json: bool) -> bool:
    """Return whether all hosts have answered, and print their states; raise `LocalError` if this host has failed."""
    if hosts.report is None:
        return False
    for host in hosts.report["Hosts"]:
        if host["Local"] and host["Reason"]:
            raise LocalError(f"rolled back, because this host did not enforce the policies: {host['Reason']}")
    if not as_json:
        print_enforcement(hosts.report)
    return True


def _is_policy_change_loaded(before: ClusterSnapshot, desired: ClusterSnapshot) -> bool:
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


def _fetch_denied_flows(since_s: float) -> list[FlowReport]:
    """Return the connections that were denied in the last `since_s` seconds; empty while the router restarts."""
    query = {"denied": "true", "since": str(int(since_s) + 1)}
    try:
        flows_report = cast("FlowsReport", router_client().request_json("GET", "flows", query=query))
    except Unreachable, Refused:
        return []
    return [flow for flow in flows_report["Flows"] if flow["SecondsAgo"] <= since_s]


def _print_policy_change_result(
    report: PolicyChangeReport,
    denied_flows: Sequence[FlowReport],
    removed: Sequence[str],
    opened: Sequence[Mapping[str, str]],
    enforcement: EnforcementReport | None,
    age_s: float,
    watch: str,
    *,
    as_json: bool,
) -> None:
    """Print the outcome of a policy change; raise `LocalError` if the change was rolled back."""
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
                "removed": list(removed),
                "allows": list(opened),
                **({} if enforcement is None else enforcement_json(enforcement)),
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
        reason = "; ".join(lines) or report["Reason"]
        raise LocalError(f"rolled back after {age_s:.1f} s: {reason}")
    if enforcement is not None:
        require_enforcement(enforcement)
