"""Decide which containers get the IPs of a service that leaves a host. No I/O.

A client such as nginx resolves a name once, and keeps all IPs of the answer. Of two replicas, the older one was in
each answer that had the newer one. So the older IP must survive, and it passes to the container of the same name.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from math import inf

from weave.deployer.compose.planning.updates import can_inherit_ips
from weave.deployer.compose.release import Release
from weave.deployer.compose.state import HostState


@dataclass(frozen=True, slots=True)
class Handover:
    """Give the containers of a service the IPs that their names had on `origin`, which has removed the service."""

    host: str
    service: str
    origin: str

    def describe(self) -> str:
        """Return the line of the printed plan."""
        return f"give {self.service} the IPs that it had on {self.origin}"


def list_handovers(
    service: str, releases: Mapping[str, Release], states: Mapping[str, HostState]
) -> Iterator[Handover]:
    """Pair the hosts that a service leaves, the oldest first, with the hosts that have got it later."""
    origins = sorted(
        (state.record.arrivals.get(service, 0), host)
        for host, state in states.items()
        if service not in releases[host].services and (service in state.current.active or state.containers_of(service))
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
            yield Handover(host, service, origin)
