"""`weave policy suggest --labels`: print the `weave.egress` that admits each workload's recorded flows."""

from collections.abc import Collection, Mapping, Sequence

import click

from weave.api.monitoring.flows import FlowEndpointReport, matches_endpoint, quota_owner_of_flow, workload_or_address
from weave.api.monitoring.workloads import compose_workload_of
from weave.cli.common import print_json
from weave.cli.policy.backends import expand_services_to_backends, resolve_to_selector_or_ip
from weave.cli.policy.flow_history import CollectedFlowHistory
from weave.errors import LocalError
from weave.model.containers.policy_labels import EGRESS_LABEL, MAX_TEXT_BYTES
from weave.npc.explain.suggestions.label_suggestion import (
    LabelSuggester,
    group_containers_by_workload,
    label_json,
    label_yaml,
)
from weave.npc.explain.suggestions.suggestion import select_pods
from weave.npc.policy.model import ClusterSnapshot


def print_suggested_labels(
    cluster: ClusterSnapshot,
    record: CollectedFlowHistory,
    selector: str,
    namespace: str,
    *,
    allow: Sequence[str],
    deny: Sequence[str],
    since: str,
    as_json: bool,
) -> None:
    """Print the labels of the workloads that `selector` selects; raise `LocalError` if a workload can have none."""
    workloads = group_containers_by_workload(record.flows, record.workload_by_container)
    if selector:
        workloads = _select_workloads(
            workloads, selector, _find_running_containers(cluster, record, selector, namespace)
        )
    if not workloads:
        raise LocalError(
            f"no connections of {selector or 'any workload'} were recorded in the last {since}, so no label can be "
            "suggested; labels apply only to Docker and Podman containers"
        )
    gaps = _find_history_gaps(cluster, record, workloads)
    suggester = LabelSuggester(
        cluster,
        record.flows,
        record.watched_s,
        allow=expand_services_to_backends(allow),
        deny=expand_services_to_backends(deny),
    )
    labels = [
        suggester.suggest(workload, [endpoint["ContainerID"] for endpoint in containers])
        for workload, containers in workloads.items()
        if workload not in gaps
    ]
    if as_json:
        print_json([label_json(label) for label in labels])
    elif labels:
        click.echo("\n\n".join(map(label_yaml, labels)))
    errors = [f"no label for {workload}, whose history is incomplete: {gap}" for workload, gap in gaps.items()]
    if too_long := [label.workload for label in labels if label.value is None]:
        errors.append(
            f"the private destinations of {', '.join(too_long)} do not fit into the {MAX_TEXT_BYTES} bytes of "
            f"{EGRESS_LABEL}; list their subnets instead, or run the command without --labels to get a policy"
        )
    if errors:
        raise LocalError("\n".join(errors))


def _find_history_gaps(
    cluster: ClusterSnapshot, record: CollectedFlowHistory, workloads: Mapping[str, list[FlowEndpointReport]]
) -> dict[str, str]:
    """Return why the flows of a workload are incomplete. A label from such flows would deny wanted connections."""
    incomplete = {quota_owner_of_flow(flow) for flow in record.flows if "Incomplete" in flow}
    gaps = {
        workload: "it has more flows than weave records; write the label, or pass a shorter --since"
        for workload, containers in workloads.items()
        if not incomplete.isdisjoint(map(workload_or_address, containers))
    }
    placements = [(compose_workload_of(pod.labels), pod.node or "") for pod in cluster.pods.values()]
    placements += [(workload, end["NickName"]) for workload, containers in workloads.items() for end in containers]
    for workload, host in placements:
        if host in record.missing_hosts:
            gaps[workload] = f"its host {host} {record.missing_hosts[host]}"
    return {workload: gaps[workload] for workload in workloads if workload in gaps}


def _find_running_containers(
    cluster: ClusterSnapshot, record: CollectedFlowHistory, selector: str, namespace: str
) -> set[str]:
    """Return the IDs of the containers that a label selector, a service or a pod's name selects."""
    query = resolve_to_selector_or_ip(selector)
    addresses = {str(address) for pod in select_pods(cluster, (), query, namespace) for address in pod.addresses}
    return {container for address, container in record.container_by_ip.items() if str(address) in {query, *addresses}}


def _select_workloads(
    workloads: Mapping[str, list[FlowEndpointReport]], selector: str, running: Collection[str]
) -> dict[str, list[FlowEndpointReport]]:
    return {
        workload: containers
        for workload, containers in workloads.items()
        if workload == selector
        or any(endpoint["ContainerID"] in running or matches_endpoint(selector, endpoint) for endpoint in containers)
    }
