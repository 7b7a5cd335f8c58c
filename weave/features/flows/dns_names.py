"""The router's copy of the names that its Docker containers have resolved (see `weave.dns.resolved_names`). No I/O.

A removed container's names are kept, because its flows may not have been polled yet, and its denials stay listed.
"""

from collections.abc import Collection, Iterable

from weave.api.monitoring.flows import FlowEndpointReport
from weave.dns.resolved_names import ResolvedIp, ResolvedNames
from weave.model.addresses import ip_address

MAX_REMOVED_IPS = 8192
"""The number of resolved IPs that are kept for all removed containers: about 3 MB."""


class DnsNameStore:
    """Finds the names under which a client knows a server. `find` may run in another thread."""

    def __init__(self) -> None:
        self._names_by_container: dict[str, ResolvedNames] = {}
        """The oldest container is first."""

    def add(self, resolved_ips: Iterable[ResolvedIp]) -> None:
        """Record the IPs that containers have resolved."""
        for container, packed_ip, names in resolved_ips:
            self._names_by_container.setdefault(container, ResolvedNames()).add(packed_ip, names)

    def find(self, client: FlowEndpointReport, server: FlowEndpointReport) -> tuple[str, ...]:
        """Return the names that a client has resolved to a server outside weave, the latest first."""
        names = self._names_by_container.get(client["ContainerID"])
        if names is None or server["ContainerID"]:
            return ()
        return names.find(ip_address(server["Address"]).packed)

    def evict_removed(self, running: Collection[str]) -> None:
        """Forget the oldest of the removed containers, until the others fit into `MAX_REMOVED_IPS`."""
        kept_ip_count = 0
        for container, names in reversed([*self._names_by_container.items()]):
            if container not in running:
                kept_ip_count += len(names)
                if kept_ip_count > MAX_REMOVED_IPS:
                    del self._names_by_container[container]
