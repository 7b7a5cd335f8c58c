"""The agent's controller for the multi-cluster services API.

    ServiceExports, services, local endpoints ──> the local router                      every agent
    the imported services ──> ServiceImports, and the status of ServiceExports          the leaders

The routers serve the imported services even if no ServiceImport exists. The leaders are the first few ready nodes by
name.
"""

import random
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial

import trio

from weave.api.exports import ServiceImportReport
from weave.errors import EnvironmentFailure
from weave.kube import limits
from weave.kube.client import KubeClient
from weave.kube.delta import Document, build_router_sync_messages
from weave.kube.endpoint_slices import watch_slices
from weave.kube.exports import objects
from weave.kube.failure import CONFLICT, NOT_FOUND, ApiFailure
from weave.kube.informer import Informer, ObjectUpdate, identity_parser
from weave.kube.loadbalancers.allocator import standby_delay_s
from weave.kube.loadbalancers.endpoints import ParsedEndpointSlice, read_slice
from weave.kube.node.clients import RouterClient
from weave.kube.node.nodes import NodeView
from weave.kube.node.record.registration import rfc3339_now
from weave.kube.resource import NAMESPACES, SERVICE_EXPORTS, SERVICE_IMPORTS, SERVICES, ApiResource, Object, metadata
from weave.kube.watch import list_and_watch
from weave.system.reconciler import Reconciler


class KubeServiceExportController:
    """Syncs the exported services to the local router, and writes a ServiceImport for each imported service."""

    def __init__(
        self,
        cluster: str,
        node: str,
        client: KubeClient,
        rng: random.Random,
        router: RouterClient,
        nodes: Informer[NodeView],
    ) -> None:
        self._cluster_name = cluster
        self._node = node
        self._client = client
        self._rng = rng
        self._router = router
        self._nodes = nodes
        self._exports = Informer(identity_parser)
        self._imports = Informer(identity_parser)
        self._services = Informer[Object](lambda service: {"spec": service.get("spec")})
        self._slices = Informer(read_slice, index=lambda endpoint_slice: endpoint_slice.service_key)
        self._namespaces = Informer(lambda value: None if metadata(value).get("deletionTimestamp") else True)
        self._exports_sent_to_router: dict[str, Document] | None = None
        """The documents that the router has; None if it needs a full sync."""
        self._export_refusal_reasons: Mapping[str, str] = {}
        self._router_reconciler = Reconciler(
            "service-exports",
            self._sync_router,
            debounce_s=limits.ENDPOINTS_DEBOUNCE_S,
            resync_s=limits.NAMES_RESYNC_S,
            impact="cannot sync ServiceExports to the router",
        )
        self._api_reconciler = Reconciler(
            "service-imports",
            self._write_exports_and_imports,
            resync_s=limits.POLL_ROUTER_S,
            impact="cannot update ServiceImports and the status of ServiceExports",
        )
        self._exports.subscribe(lambda _: self._router_reconciler.trigger())
        self._services.subscribe(lambda _: self._router_reconciler.trigger())
        self._slices.subscribe(self._slices_changed)
        nodes.subscribe(lambda _: self._router_reconciler.trigger())

    async def run(self) -> None:
        """Run until cancelled."""
        watch = partial(list_and_watch, self._client, rng=self._rng)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(watch, SERVICE_EXPORTS, self._exports.apply, may_be_absent=True))
            nursery.start_soon(partial(watch, SERVICE_IMPORTS, self._imports.apply, may_be_absent=True))
            nursery.start_soon(watch, SERVICES, self._services.apply)
            nursery.start_soon(watch, NAMESPACES, self._namespaces.apply)
            nursery.start_soon(watch_slices, self._client, self._slices.apply, self._rng)
            nursery.start_soon(self._router_reconciler.run)
            nursery.start_soon(self._api_reconciler.run)

    # --- exports -------------------------------------------------------------------------------------------------

    def _slices_changed(self, updates: Sequence[ObjectUpdate[ParsedEndpointSlice]]) -> None:
        exports = self._exports.snapshot()
        if self._exports_sent_to_router is None or any(
            endpoint_slice.service_key in exports for update in updates for endpoint_slice in update.old_and_new_values
        ):
            self._router_reconciler.trigger()

    async def _sync_router(self) -> None:
        if not all(informer.is_synced for informer in (self._exports, self._services, self._slices, self._nodes)):
            return
        if not await self._router.is_ready():
            self._router_reconciler.trigger_at(trio.current_time() + limits.POLL_ROUTER_S)
            return
        desired = dict(self._build_exports_json())
        sent, self._exports_sent_to_router = (
            self._exports_sent_to_router,
            None,
        )  # if this pass fails halfway, the next pass does a full sync
        for message in list(build_router_sync_messages(desired, sent)) or [{}]:
            is_complete, self._export_refusal_reasons = await self._router.send_exports(message)
        if is_complete:
            self._exports_sent_to_router = desired
        else:  # the router has restarted
            self._router_reconciler.trigger()

    def _build_exports_json(self) -> Iterator[tuple[str, Document]]:
        services = self._services.snapshot()
        is_leader = standby_delay_s(self._node, self._nodes.snapshot()) is not None
        for key, export in sorted(self._exports.snapshot().items()):
            if objects.export_validity_condition(services.get(key)).status and (
                document := objects.build_export_json(
                    key, export, services[key], self._slices.lookup_by_index(key), self._node, is_leader=is_leader
                )
            ):
                yield key, document

    # --- imports and status --------------------------------------------------------------------------------------

    async def _write_exports_and_imports(self) -> None:
        delay = standby_delay_s(self._node, self._nodes.snapshot())
        if (
            delay is None
            or self._exports_sent_to_router is None
            or not (self._imports.is_synced and self._namespaces.is_synced)
        ):
            return
        await trio.sleep(delay)
        if not await self._router.is_ready() or not (report := await self._router.service_imports())["Synced"]:
            return
        errors = []
        for write in list(
            self._export_and_import_writers({row["Name"]: row for row in report["Services"] if "/" in row["Name"]})
        ):
            try:
                with trio.fail_after(limits.REQUEST_DEADLINE_S):
                    await write()
            except ApiFailure as failure:
                if failure.status is None:
                    raise
                if failure.status != CONFLICT:  # after a conflict, the next pass has the new version
                    errors.append(str(failure))
            except EnvironmentFailure as exc:
                errors.append(str(exc))
        if errors:
            raise EnvironmentFailure(errors[0])

    def _export_and_import_writers(
        self, imported: Mapping[str, ServiceImportReport]
    ) -> Iterator[Callable[[], Awaitable[None]]]:
        """Yield one function for each ServiceExport and ServiceImport, which syncs that object to the API server.

        The writes are separate, so that an object that the API server rejects does not block the others.
        """
        present = self._imports.snapshot()
        services = self._services.snapshot()
        for key, export in self._exports.snapshot().items():
            yield partial(
                self._set_status,
                SERVICE_EXPORTS,
                key,
                export,
                objects.service_export_status(
                    export,
                    services.get(key),
                    imported.get(key),
                    self._cluster_name,
                    self._export_refusal_reasons.get(key, ""),
                    rfc3339_now(),
                ),
            )
        for key, row in imported.items():
            if key.partition("/")[0] in self._namespaces.snapshot():
                yield partial(self._write_import, key, row, present.get(key))
        for key, value in present.items():
            if key not in imported and objects.is_managed_by_weave(value):
                yield partial(self._client.delete_if_present, SERVICE_IMPORTS.path(*key.split("/")))

    async def _write_import(self, key: str, imported: ServiceImportReport, existing: Object | None) -> None:
        namespace, name = key.split("/")
        desired = objects.build_service_import(imported, existing)
        if existing is None:
            existing = await self._client.create(SERVICE_IMPORTS.path(namespace), desired)
        elif not objects.is_managed_by_weave(existing):
            raise EnvironmentFailure(f"the ServiceImport {key} was not created by weave; delete that object")
        elif objects.needs_update(desired, existing):
            existing = await self._client.replace(SERVICE_IMPORTS.path(namespace, name), desired)
        await self._set_status(
            SERVICE_IMPORTS, key, existing, objects.service_import_status(imported, existing, rfc3339_now())
        )

    async def _set_status(self, kind: ApiResource, key: str, value: Object, status: Object) -> None:
        if status == value.get("status"):
            return
        namespace, name = key.split("/")
        try:
            await self._client.replace(
                kind.path(namespace, name, "status"),
                {**value, "apiVersion": f"{kind.group}/{kind.version}", "kind": kind.kind, "status": status},
            )
        except ApiFailure as failure:
            if failure.status != NOT_FOUND:  # the object was deleted in the meantime
                raise
