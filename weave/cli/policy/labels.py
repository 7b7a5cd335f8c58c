"""`weave policy suggest --labels`: print the `weave.egress` that admits each workload's recorded flows."""

from collections.abc import Collection, Mapping, Sequence

import click

from weave.api.flows import FlowEndpointReport, matches_endpoint
from weave.cli.common import print_json
from weave.cli.policy.backends import expand_services_to_backends, resolve_to_selector_or_ip
from weave.cli.policy.flow_history import CollectedFlowHistory
from weave.errors import LocalError
from weave.model.policy_labels import EGRESS_LABEL, MAX_TEXT_BYTES
from weave.npc.explain.label_suggestion import LabelSuggester, group_containers_by_workload, label_json, label_yaml
from weave.npc.explain.suggestion import select_pods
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
    workloads = group_containers_by_workload(record.flows)
    if selector:
        workloads = _select_workloads(
            workloads, selector, _find_running_containers(cluster, record, selector, namespace)
        )
    if not workloads:
        raise LocalError(
            f"no connections of {selector or 'any workload'} were recorded in the last {since}, so no label can be "
            "suggested; labels apply only to Docker and Podman containers"
        )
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
    ]
    if as_json:
        print_json([label_json(label) for label in labels])
    else:
        click.echo("\n\n".join(map(label_yaml, labels)))
    if too_long := [label.workload for label in labels if label.value is None]:
        raise LocalError(
            f"the private destinations of {', '.join(too_long)} do not fit into the {MAX_TEXT_BYTES} bytes of "
            f"{EGRESS_LABEL}; list their subnets instead, or run the command without --labels to get a policy"
        )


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
        if any(endpoint["ContainerID"] in running or matches_endpoint(selector, endpoint) for endpoint in containers)
    }
