"""Decide which replicas get the IPs of a service that leaves a host. No I/O.

An IP belongs to a replica: the n-th replica of the origin continues as the n-th replica of the destination, whatever
their containers are named. The origin's record keeps the IPs until the rollout has succeeded, so a repetition completes
a handover also after the old containers are gone.

A client such as nginx resolves a name once, and keeps all IPs of the answer. Of two replicas, the older one was in
each answer that had the newer one. So the older IP must survive.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from math import inf

from weave.deployer.compose.planning.updates import can_inherit_ips
from weave.deployer.compose.release import Release
from weave.deployer.compose.state import Container, HostState


@dataclass(frozen=True, slots=True)
class Handover:
    """Give the replicas of a service the IPs that they had on `origin`."""

    host: str
    service: str
    origin: str
    replica_ips: Sequence[Sequence[str]] = ()
    predecessors: tuple[str, ...] = ()
    """The IDs of the origin's containers that worked before the rollout."""
    removes: bool = False
    """The origin still has the service, and drains and removes it in this step."""

    def describe(self) -> str:
        """Return the line of the printed plan."""
        if self.removes:
            return f"remove {self.service} from {self.origin}, and take over its IPs"
        return f"give {self.service} the IPs that it had on {self.origin}"

    def assign_ips(self, containers: Iterable[Container]) -> dict[str, Sequence[str]]:
        """Return the IPs for the destination's containers, by container ID."""
        replicas = _list_replicas(self.service, containers)
        return {row.id: ips for row, ips in zip(replicas, self.replica_ips, strict=False) if ips}


def _list_replicas(service: str, containers: Iterable[Container]) -> list[Container]:
    """Return the containers of a service, the oldest replica first. A successor inherits the number in the name."""
    started = (row for row in containers if row.service == service and row.status != "created")
    return sorted(started, key=lambda row: (len(row.name), row.name))


def list_replica_ips(state: HostState) -> dict[str, Sequence[Sequence[str]]]:
    """Return the permanent IPs of each replica of each service. The record has those of removed containers."""
    replica_ips = dict(state.record.replica_ips)
    for service in sorted({row.service for row in state.containers}):
        replicas = _list_replicas(service, state.containers)
        if len(replicas) >= len(replica_ips.get(service, ())):
            replica_ips[service] = [state.report["PermanentIPs"].get(row.name, []) for row in replicas]
    return replica_ips


def list_handovers(
    service: str, releases: Mapping[str, Release], states: Mapping[str, HostState]
) -> Iterator[Handover]:
    """Pair the hosts that a service leaves, the oldest first, with the hosts that have got it later."""
    origins = sorted(
        (state.record.arrivals.get(service, 0), host)
        for host, state in states.items()
        if service not in releases[host].services
        if service in state.record.replica_ips or state.containers_of(service)
    )
    if not origins:
        return
    destinations = sorted(
        (
            (states[host].record.arrivals.get(service, inf), host)
            for host, release in releases.items()
            if service in release.active and can_inherit_ips(service, release, states[host])
        ),
        reverse=True,
    )
    for (origin_arrival, origin), (arrival, host) in zip(origins, destinations, strict=False):
        if origin_arrival < arrival:
            working = tuple(row.id for row in states[origin].containers_of(service) if row.is_working)
            yield Handover(host, service, origin, list_replica_ips(states[origin])[service], working)
