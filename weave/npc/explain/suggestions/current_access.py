"""Decide whether an allow rule for two workloads would open traffic that the current policies deny. No I/O.

A rule that allows traffic observed in the past can still widen access: HTTP rules may have filtered that traffic, the
policies may have changed since, and other pods of the workload may be denied.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from functools import cached_property

from weave.model.addresses import IPAddress
from weave.model.protocols import DNS_PORT
from weave.npc.explain.suggestions.identity import Workload
from weave.npc.policy.evaluation.evaluator import EvaluationStage, evaluate_direction
from weave.npc.policy.evaluation.groups import EndpointGroup, collect_references, group_endpoints
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex
from weave.npc.policy.model import Direction, Protocol, Tier
from weave.npc.policy.requests import NOT_HTTP

FAMILIES = (4, 6)


class CurrentPolicyChecker:
    """Checks what the current policies allow, evaluating only one pod of each group that policies treat alike."""

    def __init__(self, policies: PolicyIndex) -> None:
        self._policies = policies
        self._verdict_cache: dict[object, bool] = {}
        self._endpoints_by_workload: dict[tuple[Workload, int], Collection[ConnectionEndpoint]] = {}

    def is_allowed(
        self, subject: Workload, direction: Direction, peer: Workload | IPAddress, protocol: Protocol, port: int
    ) -> bool:
        """Return whether the current policies already allow all traffic between `subject` and `peer` on a port."""
        if not isinstance(peer, Workload) and peer.is_unspecified:
            return self._allows_all_clients(subject, ConnectionEndpoint(peer, is_unknown_client=True), protocol, port)
        return all(
            self._is_connection_allowed(own, direction, other, protocol, port)
            for family in (FAMILIES if isinstance(peer, Workload) else (peer.version,))
            for own in self._policy_selected_endpoints(subject, direction, family)
            for other in (
                self._endpoints_of(peer, family) if isinstance(peer, Workload) else [ConnectionEndpoint(peer)]
            )
        )

    def _allows_all_clients(
        self, subject: Workload, unknown_client: ConnectionEndpoint, protocol: Protocol, port: int
    ) -> bool:
        """Return whether a port is open to every client. Only such a rule matches an unknown client."""
        return all(
            self._is_connection_allowed(own, Direction.INGRESS, client, protocol, port)
            for family in FAMILIES
            for own in self._policy_selected_endpoints(subject, Direction.INGRESS, family)
            for client in (unknown_client, *(group.representative for group in self._endpoint_groups_by_family[family]))
        )

    def allows_dns_to_all_destinations(self, subject: Workload) -> bool:
        """Return whether a workload may send DNS queries to every destination."""
        return all(
            self._is_connection_allowed(own, Direction.EGRESS, group.representative, protocol, DNS_PORT)
            for family in FAMILIES
            for own in self._policy_selected_endpoints(subject, Direction.EGRESS, family)
            for group in self._endpoint_groups_by_family[family]
            for protocol in (Protocol.UDP, Protocol.TCP)
        )

    @cached_property
    def _endpoint_groups_by_family(self) -> Mapping[int, list[EndpointGroup]]:
        cluster = self._policies.snapshot
        return {
            family: [
                group
                for group in group_endpoints(cluster, collect_references([cluster]), family)
                if group.representative.address
            ]
            for family in FAMILIES
        }

    @cached_property
    def _representative_by_member(self) -> Mapping[tuple[str, int], ConnectionEndpoint]:
        return {
            (member, family): group.representative
            for family in FAMILIES
            for group in self._endpoint_groups_by_family[family]
            for member in group.member_names
        }

    def _endpoints_of(self, workload: Workload, family: int) -> Collection[ConnectionEndpoint]:
        if (workload, family) not in self._endpoints_by_workload:
            candidates = (self._representative_by_member.get((str(key), family)) for key in workload.pods)
            self._endpoints_by_workload[workload, family] = {
                id(endpoint): endpoint for endpoint in candidates if endpoint is not None
            }.values()
        return self._endpoints_by_workload[workload, family]

    def _policy_selected_endpoints(
        self, workload: Workload, direction: Direction, family: int
    ) -> Iterator[ConnectionEndpoint]:
        """Yield the workload's pods that a NetworkPolicy or a Baseline policy selects in this direction."""
        if self._policies.snapshot.policies or self._policies.snapshot.cluster_policies:
            yield from (
                endpoint
                for endpoint in self._endpoints_of(workload, family)
                if endpoint.pod is not None
                and (
                    self._policies.selecting_policies(endpoint.pod, direction)
                    or self._policies.tier_policies(endpoint.pod, direction, Tier.BASELINE)
                )
            )

    def _is_connection_allowed(
        self, local: ConnectionEndpoint, direction: Direction, remote: ConnectionEndpoint, protocol: Protocol, port: int
    ) -> bool:
        key = (id(local), direction, remote.address, remote.is_unknown_client, protocol, port)
        if key not in self._verdict_cache:
            assert local.pod is not None
            # Other pods of the group are not exempt, even if the representative is the peer or runs on the peer.
            if remote.pod is local.pod:
                remote = replace(remote, pod=replace(local.pod, name=""))
            endpoints = (
                (local, remote)
                if direction is Direction.EGRESS
                else (remote, replace(local, pod=replace(local.pod, node=None)))
            )
            decision = evaluate_direction(
                self._policies, PodConnection(*endpoints, protocol, port, NOT_HTTP), direction
            )
            self._verdict_cache[key] = (
                decision.is_allowed or decision.stage_results[-1].stage is EvaluationStage.ADMIN
            )  # Admin cannot be lifted
        return self._verdict_cache[key]
