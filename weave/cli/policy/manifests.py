"""Read the manifests that `weave policy` evaluates, from a directory or from files."""

import dataclasses
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

import click

from weave.api.client import Refused, Unreachable
from weave.cli.common import router_client
from weave.errors import LocalError
from weave.npc.endpoints import (
    parse_cluster_identity,
    parse_host_network,
    parse_joined_cluster_endpoints,
    parse_mesh_hosts,
    parse_router_endpoints,
)
from weave.npc.explain.replay import remove_policies, unresolved_domains
from weave.npc.explain.unmatched import unmatchable_peer_warnings
from weave.npc.placement import CompilerInputBuilder, PodSource, workload_key_of
from weave.npc.policy.evaluation.groups import collect_references
from weave.npc.policy.evaluation.matrix import replace_policies
from weave.npc.policy.model import ClusterSnapshot, PolicyOrigin
from weave.npc.policy.origins import add_network_policies, select_origins
from weave.npc.policy.parsing.cilium import original_cilium_policy_name, remove_translated_policies
from weave.npc.policy.parsing.fields import ManifestError
from weave.npc.policy.parsing.manifests import add_undeclared_namespaces, build_snapshot
from weave.npc.source.dependencies import find_blocking_faults, find_duplicates
from weave.npc.source.files import NEEDED_KINDS, FileContents, merge_file_contents, read_objects
from weave.npc.source.tree import list_directory
from weave.system.text_files import read_file

MAX_MANIFEST_BYTES = 64 << 20
"""Enough for `kubectl get -o yaml` of the pods and policies of a large cluster."""
STANDARD_INPUT = Path("-")


def load_snapshot_from_directory(directory: Path, namespace: str) -> ClusterSnapshot:
    """Load the pods and policies from a directory of manifests.

    The running containers are added as pods, unless a manifest gives a pod IP or defines a pod that is not a running
    container.
    """
    if not directory.is_dir():
        raise LocalError(f"{directory} is not a directory; specify a directory of *.yaml, *.yml or *.json manifests")
    cluster = load_snapshot_from_files([directory], namespace)
    if not any(pod.addresses for pod in cluster.pods.values()):
        cluster = _add_containers_as_pods(cluster)
    if not cluster.cluster_identity.name and _has_cluster_label_selector(cluster):
        warn(
            "a policy selects other clusters, but this evaluation covers only the local cluster; to include joined "
            "clusters, omit --policy-dir and start the router with --cluster-name"
        )
    warn_of_unmatched_selectors(cluster)
    return cluster


def _has_cluster_label_selector(cluster: ClusterSnapshot) -> bool:
    """Return whether a policy selects pods by their cluster (the label `io.cilium.k8s.policy.cluster`).

    The selectors that weave derives from Cilium's `fromRequires` field do not count.
    """
    return any(
        peer.cluster_selector.requirements or not peer.is_in_deny_rule
        for peer in collect_references([cluster]).multi_cluster_peers
    )


def warn_of_unmatched_selectors(cluster: ClusterSnapshot) -> None:
    """Warn on standard error about each node, service or CIDR selector that matches nothing, in all policy rules."""
    for name, message in unmatchable_peer_warnings(cluster):
        warn(f"{name}: {message}")


def load_snapshot_from_files(paths: Sequence[Path], namespace: str) -> ClusterSnapshot:
    """Load the cluster state from manifest files and directories; print warnings on standard error."""
    return manifests_to_snapshot(
        {path: parse_manifest_file(path, data, namespace) for path, data in read_manifest_bytes(paths).items()}
    )


def manifests_to_snapshot(files: Mapping[Path, FileContents]) -> ClusterSnapshot:
    """Build the cluster state from parsed manifests; print warnings on standard error."""
    by_name = {str(path): contents for path, contents in files.items()}
    merged = merge_file_contents(by_name)
    refused = [fault for identity, fault in merged.faults.items() if identity.kind in NEEDED_KINDS]
    refused += [fault for fault in find_blocking_faults(by_name) if fault not in refused]
    refused += map(str, find_duplicates(by_name).conflicts)
    if refused:
        raise LocalError("; ".join(refused))
    for message in (*merged.faults.values(), *merged.warnings):
        warn(message)
    cluster = build_snapshot([file_object.value for file_object in merged.objects.values()])
    problems = [(str(key), policy.problems) for key, policy in cluster.policies.items()]
    problems += [(name, policy.problems) for name, policy in cluster.cluster_policies.items()]
    for name, sentences in problems:
        for message in sentences:
            warn(f"{name}: {message}")
    return add_undeclared_namespaces(cluster)


def _merge_policy_change(
    cluster: ClusterSnapshot, change: ClusterSnapshot, origin: PolicyOrigin, *, replace: bool
) -> tuple[ClusterSnapshot, ClusterSnapshot]:
    """Return the pods and policies before and after a policy change.

    Both results include the pods and namespaces that the manifests in `change` define.
    """
    for name, namespace in change.namespaces.items():
        known = cluster.namespaces.get(name)
        if known is not None and len(namespace.labels) > 1 and known.labels != namespace.labels:
            warn(f"the labels of namespace {name} in the files are ignored; only policies are compared")
    before = dataclasses.replace(
        cluster,
        pods={**change.pods, **cluster.pods},
        namespaces={**change.namespaces, **cluster.namespaces},
        services={**change.services, **cluster.services},
        endpoint_slices={**change.endpoint_slices, **cluster.endpoint_slices},
    )
    names = {original_cilium_policy_name(str(name)) for name in (*change.policies, *change.cluster_policies)}
    kept = (
        select_origins(before, set(PolicyOrigin) - {origin})
        if replace
        else remove_translated_policies(before, names, origin)
    )
    if origin is PolicyOrigin.NETWORK:
        return before, add_network_policies(remove_translated_policies(kept, names, PolicyOrigin.LOCAL), change)
    return before, dataclasses.replace(
        kept,
        policies={**kept.policies, **change.policies},
        cluster_policies={**kept.cluster_policies, **change.cluster_policies},
    )


def _default_origin(cluster: ClusterSnapshot) -> PolicyOrigin:
    network = select_origins(cluster, [PolicyOrigin.NETWORK])
    return PolicyOrigin.NETWORK if network.policies or network.cluster_policies else PolicyOrigin.HOST


def preview_change_from_snapshot(
    cluster: ClusterSnapshot, change: ClusterSnapshot, *, replace: bool = False, origin: PolicyOrigin | None = None
) -> tuple[ClusterSnapshot, ClusterSnapshot]:
    """Return the pods and policies before and after a change to the policies of one origin.

    Without `origin`, the change is to the network's set if that has policies, and otherwise to the host's files.

    Print a warning for each node, service or CIDR selector in `change` that matches nothing.
    """
    before, desired = _merge_policy_change(cluster, change, origin or _default_origin(cluster), replace=replace)
    warn_of_unmatched_selectors(replace_policies(before, change))
    return before, replace_policies(before, desired)


def preview_change_from_files(
    cluster: ClusterSnapshot,
    files: Sequence[Path],
    remove: Sequence[str],
    namespace: str,
    *,
    replace: bool,
    origin: PolicyOrigin | None = None,
) -> tuple[ClusterSnapshot, ClusterSnapshot]:
    """Return the pods and policies before and after applying `files` and deleting the policies in `remove`.

    Only the policies change: both results have the same pods.
    """
    change = load_snapshot_from_files(files, namespace)
    if files and not replace and not change.policies and not change.cluster_policies:
        warn(f"there is no policy in {', '.join(map(str, files))}")
    before, after = preview_change_from_snapshot(cluster, change, replace=replace, origin=origin)
    after = remove_policies(after, remove, namespace)
    for name in unresolved_domains(before, after):
        warn(
            f"the addresses of {name} are unknown until an applied policy uses that domain; connections to it may "
            "wrongly be listed as denied"
        )
    return before, after


def warn(message: str) -> None:
    """Print a warning on standard error."""
    click.echo(f"! {message}", err=True)


def _list_manifest_files(paths: Iterable[Path]) -> Iterable[Path]:
    for path in paths:
        if path.is_dir():
            listing = list_directory(path)
            for name, reason in listing.unreadable_directories.items():
                warn(f"{path / name} cannot be read: {reason}")
            yield from (path / name for name in listing.manifests)
        else:
            yield path


def require_complete_input(paths: Sequence[Path], files: Mapping[Path, FileContents]) -> None:
    """Raise `LocalError` if policies may be missing from the input, which `--replace` would take for deleted."""
    unusable = [path / name for path in paths if path.is_dir() for name in list_directory(path).unreadable_directories]
    unusable += [path for path, contents in files.items() if contents.is_empty]
    if unusable:
        raise LocalError(
            f"nothing was applied: {unusable[0]} is empty or unreadable, so --replace would remove its policies; "
            "repair or delete it"
        )


def read_manifest_bytes(paths: Sequence[Path]) -> dict[Path, bytes]:
    """Return the content of each manifest file, by path. An argument may be a file, a directory or standard input."""
    return {path: _read_manifest(path) for path in _list_manifest_files(paths)}


def _read_manifest(path: Path) -> bytes:
    try:
        if path != STANDARD_INPUT:
            return read_file(path, MAX_MANIFEST_BYTES, allow_pipe=True)
        data = sys.stdin.buffer.read(MAX_MANIFEST_BYTES + 1)
    except OSError as exc:
        raise LocalError(f"cannot read {path}: {exc.strerror}") from exc
    if len(data) > MAX_MANIFEST_BYTES:
        raise LocalError(f"standard input is larger than {MAX_MANIFEST_BYTES} bytes, which is the limit")
    return data


def parse_manifest_file(path: Path, data: bytes, namespace: str) -> FileContents:
    """Parse the Kubernetes objects in a manifest file.

    Raise `LocalError` if a part of the file cannot be parsed and might be a policy.
    """
    try:
        return read_objects(data, is_json=path.suffix.lower() == ".json", namespace=namespace)
    except ManifestError as exc:
        raise LocalError(f"cannot read {path}: {exc}") from exc


def _add_containers_as_pods(cluster: ClusterSnapshot) -> ClusterSnapshot:
    """Add the running containers, as pods, to the pods and policies in `cluster`; return the result.

    The result also includes the endpoints of joined clusters. If no container is running, or if `cluster` has a pod
    that is not a running container, return `cluster` unchanged.
    """
    response = _fetch_endpoints(is_needed=not cluster.pods)
    endpoints = [] if response is None else parse_router_endpoints(response)[1]
    containers = [endpoint for endpoint in endpoints if not endpoint.is_host_interface]
    running = {endpoint.namespaced_name for endpoint in containers}
    workloads = {workload_key_of(endpoint.labels, endpoint.container) for endpoint in containers}
    if not running or not cluster.pods.keys() <= running | workloads:
        return cluster
    warn(f"the manifests define no pods with IPs, so the {len(running)} running containers are used as the pods")
    return place_containers(cluster, response)


def place_containers(cluster: ClusterSnapshot, response: object) -> ClusterSnapshot:
    """Return the cluster with the containers and hosts in the router's response to `GET /endpoints`."""
    endpoints = parse_router_endpoints(response)[1]
    builder = CompilerInputBuilder(PodSource.CONTAINERS)
    placed = builder.build(cluster, endpoints, parse_mesh_hosts(response).hosts, parse_host_network(response)).cluster
    return dataclasses.replace(
        placed,
        cluster_identity=parse_cluster_identity(response),
        joined_cluster_endpoints=parse_joined_cluster_endpoints(response)[1] or (),
    )


def _fetch_endpoints(*, is_needed: bool) -> object:
    """Return the router's response to `GET /endpoints`.

    If the request fails, raise `LocalError` if `is_needed` is true, and otherwise return None.
    """
    try:
        return router_client().request_json("GET", "endpoints")
    except (Refused, Unreachable) as exc:
        if is_needed:
            raise LocalError(f"the manifests define no pods, and the router cannot list its containers: {exc}") from exc
        return None
