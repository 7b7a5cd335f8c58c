"""Map recorded flows to the current pods, so that policies can be evaluated for them. No I/O.

The router records addresses and the containers that had them, but containers are replaced often, for example by every
rollout. A deleted container is represented by a pod with the same name, or else by a pod of the same workload. If there
is no such pod, the flow cannot be evaluated.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from weave.api.monitoring.flows import FlowEndpointReport, FlowReport
from weave.model.addresses import IPAddress, parse_address
from weave.model.containers.labels import workload_name_of
from weave.npc.endpoints import HOST
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex, pod_to_endpoint
from weave.npc.policy.model import Pod, Protocol

Owners = Mapping[IPAddress, str]
"""The container that currently has each address."""


@dataclass(frozen=True, slots=True)
class RecordedConnection:
    """A recorded flow, with its source and destination resolved to current pods or addresses."""

    flow: FlowReport
    connection: PodConnection


@dataclass(frozen=True, slots=True)
class ResolvedFlows:
    """The recorded flows, split into flows that can be evaluated and flows of deleted pods."""

    connections: Sequence[RecordedConnection]
    unresolved: Sequence[FlowReport]


def resolve_flows(policies: PolicyIndex, flows: Sequence[FlowReport], owners: Owners) -> ResolvedFlows:
    """Resolve recorded flows to pods. Skip flows from a host to its local pods, which are always allowed."""
    endpoints = _EndpointResolver(policies, flows, owners)
    connections = []
    unresolved = []
    for flow in flows:
        if _is_host_to_local_endpoint(flow):
            continue
        source = endpoints.resolve(flow["From"])
        destination = endpoints.resolve(flow["To"])
        if source is None or destination is None:
            unresolved.append(flow)
            continue
        protocol = Protocol.__members__.get(flow["Protocol"].upper())
        connections.append(RecordedConnection(flow, PodConnection(source, destination, protocol, flow["Port"])))
    return ResolvedFlows(connections, unresolved)


def _is_host_to_local_endpoint(flow: FlowReport) -> bool:
    return flow["From"]["ContainerID"] == HOST and flow["From"]["NickName"] == flow["To"]["NickName"]


class _EndpointResolver:
    """Resolves recorded sources and destinations to current pods."""

    def __init__(self, policies: PolicyIndex, flows: Sequence[FlowReport], owners: Owners) -> None:
        self._policies = policies
        self._flows = flows
        self._container_ids_by_ip = owners
        self._cache: dict[tuple[str, str], ConnectionEndpoint | None] = {}

    def resolve(self, endpoint: FlowEndpointReport) -> ConnectionEndpoint | None:
        """Return the current equivalent of a recorded endpoint; None if it was deleted without a replacement."""
        key = endpoint["Address"], endpoint["ContainerID"]
        if key not in self._cache:
            self._cache[key] = self._resolve_if_ip_not_reassigned(endpoint) or self._find_replacement_pod(endpoint)
        return self._cache[key]

    def _resolve_if_ip_not_reassigned(self, endpoint: FlowEndpointReport) -> ConnectionEndpoint | None:
        address = parse_address(endpoint["Address"])
        if address.is_unspecified:
            return ConnectionEndpoint(address, is_unknown_client=True)
        if not endpoint["ContainerID"] and self._is_on_foreign_interface(address):  # on another host, or earlier
            return ConnectionEndpoint(address)
        is_present = endpoint["ContainerID"] in ("", HOST, self._container_ids_by_ip.get(address))
        return self._policies.endpoint_at(address) if is_present else None

    def _is_on_foreign_interface(self, address: IPAddress) -> bool:
        """Return whether a local container has this IP on a bridge of Docker or Podman. Flows use its weave IP."""
        pod = self._policies.endpoint_at(address).pod
        owners = self._container_ids_by_ip
        return pod is not None and address not in owners and any(own in owners for own in pod.addresses)

    def _find_replacement_pod(self, endpoint: FlowEndpointReport) -> ConnectionEndpoint | None:
        workload = endpoint.get("Workload") or workload_name_of(endpoint["Name"])
        pod = self._pods_by_name.get(endpoint["Name"]) or self._pods_by_name.get(workload)
        return None if pod is None else pod_to_endpoint(pod, parse_address(endpoint["Address"]).version)

    @cached_property
    def _pods_by_name(self) -> Mapping[str, Pod]:
        """Index the pods by name, by workload, and by the container DNS names found in the recorded flows."""
        named = [(str(key), pod) for key, pod in self._policies.snapshot.pods.items() if not pod.host_network]
        recorded = {
            (endpoint["Address"], endpoint["ContainerID"]): endpoint
            for flow in self._flows
            for endpoint in (flow["From"], flow["To"])
        }
        for endpoint in recorded.values():
            present = self._resolve_if_ip_not_reassigned(endpoint) if endpoint["ContainerID"] else None
            if present is not None and present.pod is not None:
                named.append((endpoint["Name"], present.pod))
                named.append((endpoint.get("Workload", endpoint["Name"]), present.pod))
        named.sort(key=lambda entry: entry[0], reverse=True)  # the first of a workload's pods stands for it
        return {**{workload_name_of(name): pod for name, pod in named}, **dict(named)}
