"""The Kubernetes services for which this router answers DNS queries, as `weave-kube agent` reports them.

The services are stored, so that their names also resolve while the API server is down, even after a reboot.
"""

import json
import logging
from operator import itemgetter

from store import Store
from store.changes import Change, Delete
from weave.api.errors import FeatureDisabled
from weave.controllers.component import Component
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.dns.cluster.services import ClusterService, parse_service, parse_service_changes
from weave.dns.cluster.zone import ClusterZone
from weave.dns.records.record_store import RecordStore
from weave.errors import LocalError
from weave.logs import fields
from weave.wire import WireError

log = logging.getLogger("weave.dns")

TABLE = "router.services"
SERVICES = StoredTable(
    TABLE, TEXT_KEY, itemgetter(1), lambda row: (parse_service(json.loads(row)), row), InvalidRow.SKIP
)
"""Each service with its JSON document. The agent sends a skipped service again."""


class KubernetesDnsController:
    """Stores the Kubernetes services and keeps the cluster's DNS zone up to date."""

    def __init__(self, store: Store, record_store: RecordStore | None, zone: ClusterZone | None) -> None:
        """`zone` is None if this router does not serve a Kubernetes cluster domain."""
        self._store = store
        self._record_store = record_store
        self._zone = zone
        self._stored_services: dict[str, bytes] = {}
        self._services_unseen_in_resync: set[str] | None = None
        """During a complete update: the stored services that the update has not listed yet. Otherwise None."""

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(name="names of Kubernetes services", restore_state=self.load_stored_services)

    async def load_stored_services(self) -> None:
        """Load the stored Kubernetes services. Delete them if this router no longer serves the cluster domain."""
        rows = await self._store.read(TABLE)
        if self._zone is None:
            if rows:
                await self._store.commit([Delete(TABLE, key) for key in sorted(rows)])
            return
        for key, (service, document) in SERVICES.decode_rows(rows).items():
            self._apply_service(key, service, document)
        self._notify_record_store()

    async def apply_service_changes(self, data: bytes) -> None:
        """Apply a service update from the Kubernetes agent; persist only the changed services."""
        if self._zone is None:
            raise FeatureDisabled(
                "this router does not answer for the cluster's domain (--dns-cluster-domain)",
                router_option="--dns-cluster-domain",
            )
        try:
            message = parse_service_changes(data)
        except WireError as exc:
            raise LocalError(str(exc)) from exc
        if message.begins_resync:
            self._services_unseen_in_resync = set(self._stored_services)
        for key, reason in message.errors_by_service.items():
            log.warning("cannot serve the DNS names of a service", extra=fields(service=key, reason=reason))
        gone = {key for key in (*message.deleted, *message.errors_by_service) if key in self._stored_services}
        if self._services_unseen_in_resync is not None:
            self._services_unseen_in_resync -= message.changed.keys()
            if message.ends_resync:
                gone |= self._services_unseen_in_resync & self._stored_services.keys()
                self._services_unseen_in_resync = None
        changed = {key: value for key, value in message.changed.items() if self._stored_services.get(key) != value[1]}
        rows: list[Change] = [SERVICES.put(key, value) for key, value in sorted(changed.items())]
        rows += map(SERVICES.delete, sorted(gone))
        if not rows:
            return
        await self._store.commit(rows)
        for key, (service, document) in changed.items():
            self._apply_service(key, service, document)
        for key in gone:
            self._apply_service(key, None, b"")
        self._notify_record_store()

    def _apply_service(self, key: str, service: ClusterService | None, document: bytes) -> None:
        assert self._zone is not None
        self._zone.set_service_records(key, service)
        if service is None:
            self._stored_services.pop(key, None)
        else:
            self._stored_services[key] = document

    def _notify_record_store(self) -> None:
        if self._record_store is not None:
            self._record_store.kubernetes_services_changed()
