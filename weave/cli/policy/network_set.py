"""Read the network's policy set from the router, plan a change of the set, and report which hosts enforce it."""

import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import cast

import click

from weave.api.client import Client, NotRunning, Refused, Unreachable
from weave.api.policy_set import (
    LOCAL_PREFIX,
    MAX_OBJECTS,
    EnforcementReport,
    EnforcementState,
    PolicySetReport,
    check_set_size,
)
from weave.api.text.formatting import abbreviate_list
from weave.cli.common import router_client
from weave.cli.policy.controller import fetch_cluster_snapshot, query_npc
from weave.cli.policy.manifests import parse_manifest_file, place_containers, read_manifest_bytes, warn
from weave.defaults import DEFAULT_POLICY_DIR, DEFAULT_SOCKET
from weave.errors import EnvironmentFailure, LocalError
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.evaluation.matrix import replace_policies
from weave.npc.policy.model import ClusterSnapshot, Direction, PolicyOrigin
from weave.npc.policy.origins import OriginMerger
from weave.npc.policy.parsing.cilium import original_cilium_policy_name, remove_translated_policies
from weave.npc.policy.parsing.manifests import build_snapshot
from weave.npc.policy.parsing.objects import DEFAULT_NAMESPACE
from weave.npc.source.dependencies import find_duplicates
from weave.npc.source.files import FileContents, ParsedManifest, merge_file_contents
from weave.npc.source.network_set import SET_KINDS, encode_object, parse_object
from weave.npc.source.tree import list_directory

MAX_LISTED_HOSTS = 10
MAX_DEFINITIONS = 2 * MAX_OBJECTS
"""The limit on the policies in unparsed files. It leaves room for duplicates, such as those in kubectl's annotation."""
_POLICY_KIND = re.compile(rb"""^[ \t]*#.*|(\bkind["']?[ \t]*:[ \t]*["']?\w*NetworkPolicy\b)""", re.MULTILINE)
_NOT_ENFORCED = {
    EnforcementState.UNREACHABLE: "unreachable, and keeping the previous policies until they reconnect: {hosts}",
    EnforcementState.KUBERNETES: "not affected, because they take their policies from Kubernetes: {hosts}",
}


def fetch_policy_set() -> PolicySetReport:
    """Return the router's replica of the policy set."""
    return cast(PolicySetReport, router_client().request_json("GET", "policy", "set"))


def fetch_policy_set_if_supported() -> PolicySetReport | None:
    """Return the router's replica of the policy set; None on a Kubernetes node."""
    try:
        return fetch_policy_set()
    except Refused as exc:
        if exc.reason != "off":
            raise
        return None


def fetch_set_of_host_without_npc() -> PolicySetReport | None:
    """Return the policy set if the router says that this host has nothing to enforce; otherwise None."""
    with suppress(Unreachable):
        report = fetch_policy_set_if_supported()
        return None if report is None or report["NpcRequired"] else report
    return None


def warn_of_wiped_hosts() -> None:
    """Warn about the hosts on which no policy is in force. Do nothing if the router cannot list them."""
    with suppress(Unreachable, Refused):
        if hosts := ", ".join(fetch_policy_set().get("WipedHosts", ())):
            warn(f"no policy is enforced on {hosts} since `weave-npc --wipe`; run `weave-npc --resume` there")


def fetch_running_snapshot(npc_socket: str) -> ClusterSnapshot:
    """Return the pods and policies in force: from `weave-npc`, or from the router on a host that needs none."""
    try:
        return fetch_cluster_snapshot(npc_socket)
    except NotRunning:
        if (report := fetch_set_of_host_without_npc()) is None:
            raise
    objects = [parse_object(row["Name"], row["Manifest"] or "").value for row in report["Objects"]]
    cluster = OriginMerger().merge(ClusterSnapshot(), build_snapshot([value for value in objects if value is not None]))
    return place_containers(cluster, router_client().request_json("GET", "endpoints"))


def fetch_npc_status(npc_socket: str) -> Mapping[str, object]:
    """Return the status of `weave-npc`; empty if none runs."""
    with suppress(NotRunning):
        return query_npc(npc_socket, "status")
    return {}


def find_policy_directory(npc_status: Mapping[str, object]) -> Path | None:
    """Return this host's policy directory, if it has one."""
    if isinstance(source := npc_status.get("source"), dict):
        return Path(source["directory"]) if source.get("directory") else None
    return Path(DEFAULT_POLICY_DIR) if router_client().socket_path == DEFAULT_SOCKET else None


def read_policy_files(directory: Path | None) -> Iterator[tuple[Path, FileContents]]:
    """Yield the files of a policy directory that can be parsed. `weave policy status` reports the others."""
    if directory is None or not os.path.isdir(directory):
        return
    for path in (directory / name for name in list_directory(directory).manifests):
        with suppress(LocalError):
            yield path, parse_manifest_file(path, read_manifest_bytes([path])[path], DEFAULT_NAMESPACE)


@dataclass(frozen=True, slots=True)
class SetChange:
    """What `weave policy apply` changes without `--policy-dir`."""

    objects: Mapping[str, str | None]
    """The new objects of the set, by name; None removes an object or a local policy."""
    replaced_files: Mapping[Path, "FileContents"]  # noqa: UP037 - or the dataclass would import the policy model
    """The files of this host that define nothing but these objects. They would keep restricting the traffic."""


def refuse_oversized_files(files: Iterable[bytes], *, is_preview: bool = False) -> None:
    """Raise `LocalError` if files have far too many policies for the set. Parsing takes 100 times their size."""
    count = sum(bool(match[1]) for data in files for match in _POLICY_KIND.finditer(data))
    if count > MAX_DEFINITIONS and fetch_policy_set_if_supported() is not None:
        reason = f"the files have {count} policies, but the limit is {MAX_OBJECTS} objects; combine policies"
        if is_preview:
            raise LocalError(f"{reason}, or compare them as this host's files with --origin host")
        raise LocalError(f"nothing was applied: {reason}, or apply them on one host with --policy-dir")


def plan_set_change(
    changes: Mapping[Path, FileContents],
    current: PolicySetReport,
    directory: Path | None,
    cluster: ClusterSnapshot,
    *,
    replaces_all: bool = False,
) -> SetChange | None:
    """Return the change that applies these files; raise `LocalError` if the set cannot take their objects.

    With `replaces_all`, the change removes all other policies of the set.

    Return None if the change edits a file whose allow rules add up with those of other files. Moving only that file to
    the set would deny the traffic that either of them allows.
    """
    objects = merge_file_contents({str(path): contents for path, contents in changes.items()}).objects
    if skipped := sorted({key.kind for key in objects} - SET_KINDS):
        warn(f"the network stores only policies and namespaces, so these kinds are skipped: {', '.join(skipped)}")
    applied = {key: parsed for key, parsed in objects.items() if key.kind in SET_KINDS}
    texts = {str(key): encode_object(parsed.raw_manifest) for key, parsed in applied.items()}
    others = {row["Name"]: row["Manifest"] or "" for row in current["Objects"] if row["Name"] not in texts}
    kept = {name: text for name, text in others.items() if not replaces_all or name.startswith("Namespace ")}
    check_set_size(kept | texts)
    _refuse_name_collisions(changes, kept)
    removed = sorted(others.keys() - kept.keys())
    removed += [LOCAL_PREFIX + name for name in current.get("LocalPolicies", ()) if name in texts]
    replaced = {}
    for path, contents in read_policy_files(directory):
        if not any(key in applied and key.kind != "Namespace" for key in contents.objects):
            continue
        if contents.objects.keys() <= applied.keys() and not contents.faults:
            replaced[path] = contents
        else:
            warn(f"{path} defines a policy of the same name among other objects, and still applies on this host")
    if sharing := ", ".join(_list_file_policies_on_same_pods(remove_file_policies(cluster, replaced), changes)):
        if replaced and not replaces_all and not any(row["Name"] in texts for row in current["Objects"]):
            warn(
                f"applied on this host only, because {sharing} in its files selects the same containers; to move "
                f"all files to the network, run `weave policy apply {directory}`"
            )
            return None
        warn(f"{sharing} in this host's files selects the same containers, so a connection must pass both")
    return SetChange(texts | dict.fromkeys(removed), replaced)


def remove_file_policies(cluster: ClusterSnapshot, files: Mapping[Path, FileContents]) -> ClusterSnapshot:
    """Return the cluster without the policies that these files of this host define."""
    removed = _build_snapshot(files)
    names = {original_cilium_policy_name(str(name)) for name in (*removed.policies, *removed.cluster_policies)}
    return remove_translated_policies(cluster, names, PolicyOrigin.HOST)


def _list_file_policies_on_same_pods(cluster: ClusterSnapshot, changes: Mapping[Path, FileContents]) -> list[str]:
    """Return the policies of this host's files that select a pod in the same direction as the new policies do."""
    current, new = PolicyIndex(cluster), PolicyIndex(replace_policies(cluster, _build_snapshot(changes)))
    return sorted(
        {
            policy.display_name
            for pod in cluster.pods.values()
            for direction in Direction
            for group in current.policies_by_origin(pod, direction)
            if group.origin is PolicyOrigin.HOST and new.policies_by_origin(pod, direction)
            for policy in group.all_policies
        }
    )


def _build_snapshot(files: Mapping[Path, FileContents]) -> ClusterSnapshot:
    return build_snapshot([parsed.value for contents in files.values() for parsed in contents.objects.values()])


def _refuse_name_collisions(changes: Mapping[Path, FileContents], others: Mapping[str, str]) -> None:
    """Raise `LocalError` if objects of different kinds are translated to policies with the same name."""
    kept = [parse_object(name, text) for name, text in others.items()]
    network = FileContents({old.key: ParsedManifest(old.raw_manifest, old.value) for old in kept if old.value})
    if conflicts := find_duplicates(
        {"the network": network, **{str(path): changes[path] for path in changes}}
    ).conflicts:
        raise LocalError(f"nothing was applied: {conflicts[0]}")


def fetch_enforcement(router: Client) -> EnforcementReport:
    """Wait until the reachable hosts enforce the set, and return the state of each host."""
    return cast(EnforcementReport, router.request_json("GET", "policy", "enforcement"))


def print_enforcement(report: EnforcementReport) -> None:
    """Print the hosts that enforce the set, and warn about the other hosts."""
    if enforcing := _host_names(report, EnforcementState.ENFORCED):
        click.echo(f"version {report['Version']} is enforced on {abbreviate_list(enforcing, MAX_LISTED_HOSTS)}")
    for state, message in _NOT_ENFORCED.items():
        if hosts := _host_names(report, state):
            warn(message.format(hosts=", ".join(hosts)))
    for host in report["Hosts"]:
        if host["State"] == EnforcementState.FAILED:
            warn(f"not enforced on {host['Name']}: {host['Reason']}")
        if local := host.get("LocalPolicies"):
            warn(
                f"{host['Name']} keeps an earlier policy as a local policy, which still restricts its containers: "
                f"{local}; to remove a local policy, run `weave policy rm` on {host['Name']}"
            )


def warn_of_unenforced_denials(report: EnforcementReport, deny: Sequence[str]) -> None:
    """Warn that `--deny` does not hold on the hosts that keep the previous policies. Their containers are unknown."""
    hosts = _host_names(report, EnforcementState.UNREACHABLE)
    if deny and hosts:
        warn(
            f"--deny {', '.join(deny)} is not in force for the containers on {', '.join(hosts)}: they stay open "
            "until their host receives the change"
        )


def enforcement_json(report: EnforcementReport) -> dict[str, object]:
    """Return the keys that describe the enforcement in the JSON output of a command."""
    hosts = [
        {
            "name": host["Name"],
            "state": host["State"],
            "reason": host["Reason"],
            "local_policies": host.get("LocalPolicies", ""),
        }
        for host in report["Hosts"]
    ]
    return {"version": report["Version"], "hosts": hosts}


def require_enforcement(report: EnforcementReport) -> None:
    """Raise `EnvironmentFailure` if a reachable host has failed to enforce the set."""
    if hosts := _host_names(report, EnforcementState.FAILED):
        raise EnvironmentFailure(f"the change is stored, but is not in force on {', '.join(hosts)}; run `weave check`")


def _host_names(report: EnforcementReport, state: EnforcementState) -> Sequence[str]:
    return [host["Name"] for host in report["Hosts"] if host["State"] == state]
