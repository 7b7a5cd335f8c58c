"""Validate the `--deny` values of `weave policy apply`.

Each value must name a known client or server, and the new policies must deny its traffic.
"""

from collections.abc import Sequence
from dataclasses import replace

from weave.api.client import Refused
from weave.api.monitoring.flows import matches_client_or_server, parse_subnet_or_address
from weave.cli.diagnosis.trace import resolve_endpoint_addresses
from weave.cli.policy.backends import expand_services_to_backends
from weave.cli.policy.flow_history import CollectedFlowHistory
from weave.errors import LocalError
from weave.model.addresses import ip_address
from weave.npc.explain.change_effects import find_connection_not_denied
from weave.npc.explain.connection import summarise_allowed_connection
from weave.npc.explain.recorded import resolve_flows
from weave.npc.explain.suggestions.suggestion import select_pods
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PolicyIndex
from weave.npc.policy.model import ClusterSnapshot


def verify_deny_assertions(
    arguments: Sequence[str],
    after: ClusterSnapshot,
    change: ClusterSnapshot,
    history: CollectedFlowHistory,
    namespace: str,
) -> None:
    """Raise `LocalError` if a `--deny` value matches no endpoint, or if the new policies still allow its traffic."""
    applied = replace(after, policies=change.policies, cluster_policies=change.cluster_policies)
    for word in arguments:
        names = expand_services_to_backends([word])
        ends = [end for name in names for end in _resolve_deny_endpoints(name, after, history, namespace)]
        if not ends and names == [word] and not any(matches_client_or_server(flow, names) for flow in history.flows):
            raise LocalError(
                f"nothing was applied: --deny {word} matches no pod, container, host or address; "
                "`weave flows` lists the names"
            )
        connection = find_connection_not_denied(after, applied, ends, history.flows, history.container_by_ip, names)
        if connection is not None:
            raise LocalError(
                f"nothing was applied: in spite of --deny {word}, the policies would still allow "
                f"{summarise_allowed_connection(PolicyIndex(after), connection)}. Change the policies, or omit --deny"
            )


def _resolve_deny_endpoints(
    argument: str, cluster: ClusterSnapshot, history: CollectedFlowHistory, namespace: str
) -> list[ConnectionEndpoint]:
    """Return the connection endpoints that a `--deny` value names; empty for an unknown name.

    A value that names pods gives one endpoint per pod IP. Any other name, address or subnet gives one endpoint.
    """
    policies = PolicyIndex(cluster)
    connections = resolve_flows(policies, history.flows, history.container_by_ip).connections
    pods = {id(pod): pod for pod in select_pods(cluster, connections, argument, namespace)} if argument else {}
    if pods:
        return [ConnectionEndpoint(address, pod) for pod in pods.values() for address in pod.addresses]
    if (network := parse_subnet_or_address(argument)) is not None:
        return [policies.endpoint_at(network.network_address)]
    try:
        return [policies.endpoint_at(ip_address(resolve_endpoint_addresses(argument, "host")[0]))]
    except Refused, LocalError:  # the router does not know the name either
        return []
