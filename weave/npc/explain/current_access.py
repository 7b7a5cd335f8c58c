"""Decide whether an allow rule for two workloads would open traffic that the current policies deny. No I/O.

A rule that allows traffic observed in the past can still widen access: HTTP rules may have filtered that traffic, the
policies may have changed since, and other pods of the workload may be denied.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from functools import cached_property

from weave.addresses import IPAddress
from weave.npc.explain.identity import Workload
from weave.npc.policy.evaluator import Stage, decide
from weave.npc.policy.groups import EndGroup, group_ends, mentions_of
from weave.npc.policy.matching import ConnectionEnd, PodConnection, Policies
from weave.npc.policy.model import DNS_PORT, Direction, Protocol, Tier
from weave.npc.policy.requests import NOT_HTTP

FAMILIES = (4, 6)


class CurrentAccess:
    """Checks what the current policies allow, evaluating only one pod of each group that policies treat alike."""

    def __init__(self, policies: Policies) -> None:
        self._policies = policies
        self._known: dict[object, bool] = {}
        self._ends: dict[tuple[Workload, int], Collection[ConnectionEnd]] = {}

    def is_open(
        self, subject: Workload, direction: Direction, peer: Workload | IPAddress, protocol: Protocol, port: int
    ) -> bool:
        """Return whether the current policies already allow all traffic between `subject` and `peer` on a port."""
        return all(
            self._is_open(own, direction, other, protocol, port)
            for family in (FAMILIES if isinstance(peer, Workload) else (peer.version,))
            for own in self._restricted(subject, direction, family)
            for other in (self._ends_of(peer, family) if isinstance(peer, Workload) else [ConnectionEnd(peer)])
        )

    def has_any_dns(self, subject: Workload) -> bool:
        """Return whether a workload may send DNS queries to every destination."""
        return all(
            self._is_open(own, Direction.EGRESS, group.end, protocol, DNS_PORT)
            for family in FAMILIES
            for own in self._restricted(subject, Direction.EGRESS, family)
            for group in self._groups[family]
            for protocol in (Protocol.UDP, Protocol.TCP)
        )

    @cached_property
    def _groups(self) -> Mapping[int, list[EndGroup]]:
        cluster = self._policies.cluster
        return {
            family: [group for group in group_ends(cluster, mentions_of([cluster]), family) if group.end.address]
            for family in FAMILIES
        }

    @cached_property
    def _representatives(self) -> Mapping[tuple[str, int], ConnectionEnd]:
        return {
            (member, family): group.end
            for family in FAMILIES
            for group in self._groups[family]
            for member in group.members
        }

    def _ends_of(self, workload: Workload, family: int) -> Collection[ConnectionEnd]:
        if (workload, family) not in self._ends:
            found = (self._representatives.get((str(key), family)) for key in workload.pods)
            self._ends[workload, family] = {id(end): end for end in found if end is not None}.values()
        return self._ends[workload, family]

    def _restricted(self, workload: Workload, direction: Direction, family: int) -> Iterator[ConnectionEnd]:
        """Yield the workload's pods that a NetworkPolicy or a Baseline policy selects in this direction."""
        if self._policies.cluster.policies or self._policies.cluster.cluster_policies:
            yield from (
                end
                for end in self._ends_of(workload, family)
                if end.pod is not None
                and (
                    self._policies.governing(end.pod, direction)
                    or self._policies.tier(end.pod, direction, Tier.BASELINE)
                )
            )

    def _is_open(
        self, own: ConnectionEnd, direction: Direction, other: ConnectionEnd, protocol: Protocol, port: int
    ) -> bool:
        key = (id(own), direction, other.address, protocol, port)
        if key not in self._known:
            assert own.pod is not None
            # Other pods of the group are not exempt, even if the representative is the peer or runs on the peer.
            if other.pod is own.pod:
                other = replace(other, pod=replace(own.pod, name=""))
            ends = (
                (own, other)
                if direction is Direction.EGRESS
                else (other, replace(own, pod=replace(own.pod, node=None)))
            )
            decision = decide(self._policies, PodConnection(*ends, protocol, port, NOT_HTTP), direction)
            self._known[key] = decision.allowed or decision.findings[-1].stage is Stage.ADMIN  # Admin cannot be lifted
        return self._known[key]
