"""Cache the endpoint and DNS rows of the status report, because there can be thousands of rows. No I/O.

The cache returns the same list object until the data changes, so callers can detect changes by identity. Callers must
not modify the lists or their rows.
"""

from collections.abc import Mapping, Sequence

from weave.api.report import DnsRecordReport, EndpointReport
from weave.controllers.containers.endpoints import endpoint_to_report
from weave.dns import RecordStore
from weave.model.names import PeerName
from weave.net import Endpoint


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
