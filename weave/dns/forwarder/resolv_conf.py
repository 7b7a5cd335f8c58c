"""The order in which to query the upstream servers. Performs no I/O."""

from collections.abc import Collection, Sequence

from weave.dns.limits import PENALTY_S


class UpstreamServers:
    """The upstream servers, and which of them failed recently."""

    def __init__(self) -> None:
        self.servers: tuple[str, ...] = ()
        self._configured_servers: tuple[str, ...] = ()
        self._local_addresses: frozenset[str] = frozenset()
        self._deprioritised_until: dict[str, float] = {}

    def set_servers(self, configured: Sequence[str]) -> bool:
        """Replace the list of servers; return whether that changed the server list."""
        self._configured_servers = tuple(configured)
        return self._update_servers()

    def exclude_local_addresses(self, local_addresses: Collection[str]) -> bool:
        """Exclude the local listen addresses from the upstream servers; return whether the server list changed."""
        self._local_addresses = frozenset(local_addresses)
        return self._update_servers()

    def query_order(self, now: float) -> list[str]:
        """Return the servers in the order in which to query them: as listed, but with recently failed servers last."""
        return sorted(self.servers, key=lambda server: self._deprioritised_until.get(server, now) > now)

    def mark_failed(self, server: str, now: float) -> None:
        """Mark an upstream server as recently failed."""
        self._deprioritised_until[server] = now + PENALTY_S

    def mark_succeeded(self, server: str) -> None:
        """Clear an upstream server's failure mark."""
        self._deprioritised_until.pop(server, None)

    def _update_servers(self) -> bool:
        before = self.servers
        self.servers = tuple(server for server in self._configured_servers if server not in self._local_addresses)
        kept = {server: until for server, until in self._deprioritised_until.items() if server in self.servers}
        self._deprioritised_until = kept
        return self.servers != before
