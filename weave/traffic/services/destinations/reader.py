"""Describe the destinations of domain name rules.

`weave-npc` learns IPs from DNS replies on the host. It sees neither the replies that the router gives inside a
container, nor the IP of a service, which the container has DNATed already.
"""

from collections.abc import Collection, Iterator, Sequence

import trio

from weave.api.diagnosis.destinations import DestinationsReport, ServiceFrontend
from weave.controllers.containers.gossip.endpoint_publisher import EndpointPublisher
from weave.dns.records.record_store import RecordStore
from weave.system.concurrency import poll_until
from weave.traffic.services.destinations.names import resolve_patterns
from weave.traffic.services.publish.controller import PortPublisher
from weave.traffic.services.state import ServiceState
from weave.traffic.services.table_controller import ServiceTableController

WATCH_S = 20.0
"""The longest wait for a change. It is shorter than the time for which `weave-npc` keeps an IP."""
POLL_INTERVAL_S = 0.25
"""A new name is allowed before a client retransmits its SYN. The router polls only while domain name rules exist."""


class DestinationReader:
    """Reads the names and the services of this router."""

    def __init__(
        self,
        records: RecordStore,
        endpoints: EndpointPublisher,
        state: ServiceState,
        tables: ServiceTableController,
        publisher: PortPublisher,
    ) -> None:
        self._records = records
        self._endpoints = endpoints
        self._state = state
        self._tables = tables
        self._publisher = publisher
        self._service_change_count = 0
        state.on_definitions_changed.subscribe(self._count_service_change)
        state.on_backends_changed.subscribe(self._count_service_change)

    def _count_service_change(self, _names: Sequence[str]) -> None:
        self._service_change_count += 1

    def _version(self) -> str:
        published = hash(frozenset(self._publisher.addresses_by_service().items()))
        return f"{self._records.generation}.{self._service_change_count}.{self._tables.is_ready:d}.{published:x}"

    async def wait_for_change(self, version: str) -> None:
        """Wait until a report would have another version, for at most `WATCH_S`."""
        with trio.move_on_after(WATCH_S):
            await poll_until(lambda: self._version() != version, POLL_INTERVAL_S)

    def report(self, patterns: Collection[str]) -> DestinationsReport:
        """Return the names that these patterns may match, and the frontends of all services."""
        addresses = (address for endpoint in self._endpoints.local_endpoints() for address in endpoint.addresses)
        names = resolve_patterns(self._records, patterns, {self._records.network_of(own.ip) for own in addresses})
        return {
            "version": self._version(),
            "names": {name: sorted(map(str, answer)) for name, answer in names.items()},
            "frontends": [frontend.to_json() for frontend in self._list_frontends()],
            "complete": self._tables.is_ready,
        }

    def _list_frontends(self) -> Iterator[ServiceFrontend]:
        published = self._publisher.addresses_by_service()
        for name, service in self._state.services().items():
            backends = {backend.address for on_host in self._state.backends(name).values() for backend in on_host}
            external = [*service.external_ips, *sorted(published.get(name, ()), key=str)]
            for vip in (*(address.ip for address in service.addresses), *external):
                if targets := sorted((backend for backend in backends if backend.version == vip.version), key=int):
                    yield ServiceFrontend(vip, tuple(service.spec.ports), tuple(targets), vip in external)
