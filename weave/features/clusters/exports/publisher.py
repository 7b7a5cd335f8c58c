"""Publish this host's exports: the ServiceExports that `weave-kube agent` reports, and the weave services.

The agent's exports are stored, so that a restarted router needs neither the agent nor the API server. A backend is
published only while its container is attached, so a pod that stops during an API server outage is withdrawn too.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial

import trio

from store import Store
from weave.api import exports as api
from weave.cni.reading import decode_cni_config
from weave.controllers.replicated import GossipTable
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.errors import LocalError
from weave.features.clusters.exports.gossip import (
    EXPORTS,
    Export,
    ExportedBackend,
    ExportedPort,
    is_kubernetes_service,
    parse_export,
    validate_service_key,
)
from weave.model.addresses import IPAddress, IPNetwork
from weave.system.reconciler import Reconciler
from weave.traffic.services.gossip import Service
from weave.wire import WireError

TABLE = "router.exports"
STORED_EXPORTS = StoredTable(TABLE, TEXT_KEY, EXPORTS.encode, partial(EXPORTS.decode, ""), InvalidRow.SKIP)
DEBOUNCE_S = 0.02

LocalServices = Callable[[], Mapping[str, tuple[Service, Sequence[IPAddress]]]]
"""Returns the weave services that have a backend on this host, each with the backends that are up."""


class ExportPublisher:
    """Owns this host's entries in the channel `exports`."""

    def __init__(
        self,
        table: GossipTable[str, Export],
        store: Store,
        cluster: str,
        subnets: Sequence[IPNetwork],
        services: LocalServices,
        attached: Callable[[], Collection[IPAddress]],
    ) -> None:
        """Create the publisher of this host's exports.

        Only backends in `subnets` (weave's default subnets) are exported. `attached` returns the local container IPs.
        """
        self.reconciler = Reconciler(
            "service-exports",
            self._publish_exports,
            debounce_s=DEBOUNCE_S,
            impact="cannot export services to other clusters",
        )
        self.refusal_reason_by_service: dict[str, str] = {}
        """The reason why each invalid export of the agent is not published."""
        self._gossip_table = table
        self._store = store
        self._cluster = cluster
        self._default_subnets = subnets
        self._get_local_services = services
        self._get_container_ips = attached
        self._exports: dict[str, Export] = {}
        self._published_exports: set[str] = set()
        self._exports_seen_in_sync: set[str] = set()
        """The exports that the current full sync has listed so far."""
        self._has_full_sync_from_kube_agent = False
        self._lock = trio.Lock()

    async def load_stored_exports(self) -> None:
        """Load the exports that the previous router process stored."""
        self._exports |= await STORED_EXPORTS.read(self._store)

    async def apply_agent_update(self, data: bytes) -> Mapping[str, object]:
        """Apply a message from `weave-kube agent` that lists changed and removed exports (see `weave.kube.delta`).

        Return the response for the agent. Its key `complete` is true if a full sync has arrived since the router
        started. Its key `refusal_reason_by_service` maps each refused export to the reason.
        """
        message = decode_cni_config(data)
        documents = {
            document.get_string("service"): document.values
            for document in message.get_objects("changed", api.MAX_SERVICES)
        }
        async with self._lock:
            if message.get_bool("begins"):
                self._exports_seen_in_sync = set()
            self._exports_seen_in_sync = (self._exports_seen_in_sync | documents.keys()).difference(
                message.get_strings("gone")
            )
            ends = bool(message.get_bool("ends"))
            gone = (
                {*self._exports, *self.refusal_reason_by_service} - self._exports_seen_in_sync
                if ends
                else set(message.get_strings("gone"))
            )
            await self._store_exports(documents, gone)
            self._has_full_sync_from_kube_agent |= ends
        return {"complete": self._has_full_sync_from_kube_agent, "refused": dict(self.refusal_reason_by_service)}

    async def _store_exports(self, documents: Mapping[str, Mapping[str, object]], deleted: Collection[str]) -> None:
        exports = {key: value for key, value in self._exports.items() if key not in deleted}
        refused = {key: reason for key, reason in self.refusal_reason_by_service.items() if key not in deleted}
        for key, document in documents.items():
            exports.pop(key, None)
            refused.pop(key, None)
            try:
                exports[key] = _parse_export(key, document, len(exports))
            except WireError as exc:
                refused[key] = str(exc)
        if rows := STORED_EXPORTS.diff(self._exports, exports):
            await self._store.commit(rows)
            self.reconciler.trigger()
        self._exports = exports
        self.refusal_reason_by_service = refused

    async def _publish_exports(self) -> None:
        desired = dict(self._desired_exports())
        errors = []
        for key in sorted(self._published_exports | desired.keys()):
            try:
                self._gossip_table.publish(key, desired.get(key))
            except LocalError as exc:
                self._gossip_table.publish(key, None)
                errors.append(f"{key}: {exc}")
        self._published_exports = set(desired)
        if errors:
            raise LocalError(errors[0])

    def _desired_exports(self) -> Iterator[tuple[str, Export]]:
        attached = set(filter(self._is_in_default_subnet, self._get_container_ips())) if self._exports else set()
        for key, export in self._exports.items():
            yield (
                key,
                replace(export, backends=tuple(backend for backend in export.backends if backend.address in attached)),
            )
        for name, (service, backends) in self._get_local_services().items():
            if families := sorted(
                {address.version for address in service.addresses if self._is_in_default_subnet(address.ip)}
            ):
                ports = service.spec.ports
                targets = tuple(port.target_port for port in ports)
                yield (
                    f"{name}.{self._cluster}",
                    Export(
                        tuple(
                            ExportedPort("", port.protocol, port.port, port.last_port if port.is_range else 0)
                            for port in ports
                        ),
                        tuple(families),
                        service_spec_fields={api.SESSION_AFFINITY: "ClientIP"} if service.spec.is_sticky else {},
                        backends=tuple(
                            ExportedBackend(address, "", targets)
                            for address in backends
                            if self._is_in_default_subnet(address)
                        ),
                    ),
                )

    def _is_in_default_subnet(self, address: IPAddress) -> bool:
        return any(address in subnet for subnet in self._default_subnets)


def _parse_export(key: str, document: Mapping[str, object], count: int) -> Export:
    """Validate an export from `weave-kube agent`; raise `WireError` if it is invalid or exceeds a limit.

    `count` is the number of other exports.
    """
    if not is_kubernetes_service(validate_service_key(key)):
        raise WireError("invalid name of an exported Kubernetes service: expected NAMESPACE/NAME")
    if count >= api.MAX_SERVICES:
        raise WireError(f"limit of {api.MAX_SERVICES} exported services reached")
    if document.get("oversized"):
        raise WireError(f"its ports, labels, annotations and backends on this host exceed {api.MAX_EXPORT_BYTES} bytes")
    return parse_export(document)
