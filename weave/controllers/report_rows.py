"""Cache the endpoint and DNS rows of the status report, because there can be thousands of rows. No I/O.

The cache returns the same list object until the data changes, so callers can detect changes by identity. Callers must
not modify the lists or their rows.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from weave.api.report import DnsRecordReport, EndpointReport
from weave.controllers.containers.gossip.endpoints import endpoint_to_report, hide_endpoint_labels
from weave.dns.records.record_store import RecordStore
from weave.model.names import PeerName
from weave.net.model import Endpoint

MAX_REVISIONS = 4
"""The number of endpoint lists that are kept. Requests of other clients add revisions between two long polls."""


class EndpointRowCache:
    """Caches the status report's rows for container interfaces."""

    def __init__(self, local_peer: PeerName) -> None:
        self._local_peer = local_peer
        self._rows_by_object_id: dict[int, tuple[Endpoint, EndpointReport]] = {}
        """By object identity of the endpoint."""
        self._local_endpoints: Sequence[Endpoint] = ()
        self._remote_endpoints: Sequence[Endpoint] = ()
        self._nicknames: Mapping[PeerName, str] = {}
        self._rows: list[EndpointReport] = []
        self._public_rows: tuple[object, frozenset[str], list[EndpointReport]] = (None, frozenset(), [])

    def with_hidden_labels(self, rows: list[EndpointReport], selector_keys: frozenset[str]) -> list[EndpointReport]:
        """Return the result of `rows` without the values of unused labels; the same list while nothing changes."""
        if self._public_rows[0] is not rows or self._public_rows[1] != selector_keys:
            self._public_rows = rows, selector_keys, [hide_endpoint_labels(row, selector_keys) for row in rows]
        return self._public_rows[2]

    def rows(
        self, local: Sequence[Endpoint], remote: Sequence[Endpoint], nicknames: Mapping[PeerName, str]
    ) -> list[EndpointReport]:
        """Return every container interface of the network, local interfaces first."""
        if nicknames != self._nicknames:
            self._rows_by_object_id = {}
            self._nicknames = nicknames
        elif remote is self._remote_endpoints and local == self._local_endpoints:
            return self._rows
        before = self._rows_by_object_id
        self._rows_by_object_id = {}
        self._local_endpoints = local
        self._remote_endpoints = remote
        for endpoint in (*local, *remote):
            if not endpoint.interface and not endpoint.addresses:
                continue  # only a MAC that a feature announces as a next hop
            self._rows_by_object_id[id(endpoint)] = before.get(id(endpoint)) or (endpoint, self._row(endpoint))
        self._rows = [row for _, row in self._rows_by_object_id.values()]
        return self._rows

    def _row(self, endpoint: Endpoint) -> EndpointReport:
        peer = endpoint.peer or self._local_peer
        return endpoint_to_report(endpoint, peer, self._nicknames.get(peer, ""), is_local=peer == self._local_peer)


class EndpointChanges(NamedTuple):
    """The difference between two endpoint lists."""

    new_or_changed: list[EndpointReport]
    removed_macs: list[str]


class EndpointHistory:
    """Numbers the endpoint lists that the API has served, so that a client can request only the changes."""

    def __init__(self, first_revision: int) -> None:
        """Each router process must start at a random revision, so that it knows no revision of another process."""
        self.revision = first_revision
        self._rows_by_revision: dict[int, dict[str, EndpointReport]] = {first_revision: {}}

    def record(self, rows: Sequence[EndpointReport]) -> None:
        """Make these rows the current revision. Of several rows with one MAC, the last counts, as in `weave-npc`."""
        rows_by_mac = {row["MAC"]: row for row in rows}
        if rows_by_mac != self._rows_by_revision[self.revision]:
            self.revision += 1
            self._rows_by_revision.pop(self.revision - MAX_REVISIONS, None)
        self._rows_by_revision[self.revision] = rows_by_mac

    def changes_since(self, revision: int | None) -> EndpointChanges | None:
        """Return the changes from a revision to the current revision; None if that revision is unknown."""
        if revision is None or revision not in self._rows_by_revision:
            return None
        before = self._rows_by_revision[revision]
        current = self._rows_by_revision[self.revision]
        return EndpointChanges(
            [row for mac, row in current.items() if before.get(mac) is not row], sorted(before.keys() - current.keys())
        )


class DnsRecordRowCache:
    """Caches the status report's rows for DNS records."""

    def __init__(self) -> None:
        self._record_store_generation = 0
        self._rows: list[DnsRecordReport] = []

    def rows(self, record_store: RecordStore) -> list[DnsRecordReport]:
        """Return the status report's rows for the DNS records of all hosts."""
        if record_store.generation != self._record_store_generation:
            self._record_store_generation = record_store.generation
            self._rows = [
                {
                    "Hostname": entry.fqdn,
                    "Origin": entry.origin,
                    "ContainerID": entry.container,
                    "Address": str(entry.address),
                    "Reachable": entry.is_reachable,
                }
                for entry in record_store.entries()
            ]
        return self._rows
