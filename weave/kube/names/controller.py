"""The agent's DNS controllers.

    stub zone            ──> ConfigMap of CoreDNS   all agents, by compare-and-swap
    local pods           ──> shared names           to the local router
    services, endpoints  ──> the cluster domain     to the local router, if DNS_CLUSTER_DOMAIN is set

The router stores what it receives, so DNS keeps working while the agent or the API server is down.
"""

import logging
import random
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from math import inf

import trio

from weave.errors import WeaveError
from weave.kube import limits
from weave.kube.client import KubeClient
from weave.kube.delta import Document, build_router_sync_messages
from weave.kube.endpoint_slices import watch_slices
from weave.kube.failure import DENIED, FORBIDDEN, ApiFailure
from weave.kube.informer import Informer, identity_parser
from weave.kube.names.cleanup import UninstallServiceAccount
from weave.kube.names.corefile import StubZone
from weave.kube.names.pod_names import (
    desired_dns_records,
    governing_service_of,
    publishes_unready_pods,
    registered_dns_records,
)
from weave.kube.names.services import service_dns_json_chunks
from weave.kube.names.stub_zone import StubZoneEditor
from weave.kube.node.clients import RouterClient
from weave.kube.node.nodes import NodeView
from weave.kube.node.options import NodeOptions
from weave.kube.resource import SERVICES, Object, service_key_of
from weave.kube.watch import list_and_watch
from weave.logs import fields
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.kube")


class StubZoneController:
    """Reconciles the CoreDNS stub zone and the cleanup ServiceAccount."""

    def __init__(self, options: NodeOptions, client: KubeClient, nodes: Informer[NodeView], rng: random.Random) -> None:
        self._is_enabled = options.dns.has_stub_zone
        self._has_uninstall_hook = options.has_uninstall_hook
        self._namespace = options.namespace
        self._nodes = nodes
        self._rng = rng
        self._editor = StubZoneEditor(
            client,
            StubZone(
                options.dns.domain,
                options.pod_ranges,
                options.dns.addresses,
                forwards_clusterset_domain=bool(options.dns.cluster_name),
            ),
        )
        self._service_account = UninstallServiceAccount(client, options.namespace)
        self._has_coredns = True
        self._zone_reconciler = Reconciler(
            "stub-zone", self._reconcile_zone, impact="cannot update the stub zone in CoreDNS", max_backoff_s=inf
        )
        self._service_account_reconciler = Reconciler(
            "cleanup-account",
            self._reconcile_cleanup_account,
            max_backoff_s=inf,
            impact="cannot prepare the service account that removes the stub zone",
        )

    async def run(self) -> None:
        """Reconcile weave's stub zone in the CoreDNS configuration until cancelled.

        On uninstall, remove the stub zone, unless a Helm hook will remove it.
        """
        if self._has_uninstall_hook:
            await self._zone_reconciler.run()
        if not self._is_enabled:
            await self._service_account.delete()
            await self._zone_reconciler.run()
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(self._zone_reconciler.run)
                await self._service_account_reconciler.run()
        finally:
            with trio.move_on_after(limits.CLEANUP_S, shield=True):
                try:
                    await self._clean_up_stub_zone()
                except WeaveError as exc:
                    log.warning("cannot remove the stub zone from CoreDNS", extra=fields(reason=exc))

    async def _reconcile_zone(self) -> None:
        had_coredns = self._has_coredns
        interval = max(limits.STUB_ZONE_S, limits.STUB_ZONE_PER_NODE_S * len(self._nodes.snapshot()))
        try:
            with trio.fail_after(limits.REQUEST_DEADLINE_S):
                self._has_coredns = await self._editor.reconcile(is_enabled=self._is_enabled)
        except ApiFailure as failure:
            if self._is_enabled or failure.status != FORBIDDEN:
                raise
            log.info(
                "the stub zone is disabled, but weave may not edit CoreDNS (HTTP 403); if the Corefile "
                "still has weave's stub zone, remove the stub zone manually"
            )
            interval = inf
        finally:
            self._zone_reconciler.trigger_at(trio.current_time() + interval * self._rng.uniform(0.5, 1.0))
            self._service_account_reconciler.trigger()
        if self._is_enabled and had_coredns and not self._has_coredns:
            log.info(
                "no CoreDNS configuration found; configure the cluster DNS to forward weave's domain",
                extra=fields(domain=self._editor.stub_zone.domain, to=",".join(self._editor.stub_zone.servers)),
            )

    async def _reconcile_cleanup_account(self) -> None:
        if self._has_coredns:
            with trio.fail_after(limits.REQUEST_DEADLINE_S):
                await self._service_account.create_or_renew()

    async def _clean_up_stub_zone(self) -> None:
        """Remove the stub zone with weave's service account, or with the cleanup account if that fails."""
        try:
            await self._remove_zone_if_uninstalling(self._editor)
        except WeaveError:
            if self._service_account.client is None:
                raise
            try:
                await self._remove_zone_if_uninstalling(self._editor.with_client(self._service_account.client))
            except ApiFailure as failure:
                if failure.status not in DENIED:
                    raise
                log.info("another agent has removed the stub zone from CoreDNS")

    async def _remove_zone_if_uninstalling(self, editor: StubZoneEditor) -> None:
        if await editor.is_weave_being_uninstalled(self._namespace):
            await editor.remove()
            await self._service_account.delete()


async def run_dns_controllers(
    options: NodeOptions,
    client: KubeClient,
    router: RouterClient,
    rng: random.Random,
    pods: Informer[Object],
    nodes: Informer[NodeView],
) -> None:
    """Run the DNS controllers that the options enable, until cancelled."""
    if not options.dns.is_enabled:
        return
    async with trio.open_nursery() as nursery:
        if options.dns.addresses:
            nursery.start_soon(StubZoneController(options, client, nodes, rng).run)
        nursery.start_soon(PodNameSync(router, pods).run, client, rng)
        if options.dns.cluster_domain:
            nursery.start_soon(ClusterDnsSync(router).run, client, rng)


def _make_router_reconciler(
    name: str,
    impact: str,
    router: RouterClient,
    informers: Sequence[Informer[Object]],
    sync: Callable[[], Awaitable[None]],
) -> Reconciler:
    """Return a reconciler that calls `sync` on informer changes, once all informers and the router are ready."""

    async def reconcile() -> None:
        if all(informer.is_synced for informer in informers) and await router.is_ready():
            await sync()
        else:
            reconciler.trigger_at(trio.current_time() + limits.POLL_ROUTER_S)

    reconciler = Reconciler(
        name,
        reconcile,
        impact=impact,
        debounce_s=limits.NAMES_DEBOUNCE_S,
        resync_s=limits.NAMES_RESYNC_S,
        max_backoff_s=limits.POLL_ROUTER_S,
    )
    for informer in informers:
        informer.subscribe(lambda _: reconciler.trigger())
    return reconciler


class PodNameSync:
    """Syncs the shared names of the local pods to the router."""

    def __init__(self, router: RouterClient, pods: Informer[Object]) -> None:
        self._router = router
        self._pods = pods
        self._publishing_services = Informer(lambda service: publishes_unready_pods(service) or None)
        self._needs_services = trio.Event()

    async def run(self, client: KubeClient, rng: random.Random) -> None:
        """Sync until cancelled. Watch the Services only after a local pod has needed its Service for a name."""
        reconciler = _make_router_reconciler(
            "pod-names", "cannot register the shared DNS names of pods", self._router, [self._pods], self._sync
        )
        self._publishing_services.subscribe(lambda _: reconciler.trigger())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(reconciler.run)
            await self._needs_services.wait()
            await list_and_watch(client, SERVICES, self._publishing_services.apply, rng=rng)

    async def _sync(self) -> None:
        report = await self._router.status_report()
        dns = report["DNS"]
        if dns is None:
            return
        attachments = await self._router.attachments()
        pods = self._pods.snapshot()
        services = set(filter(None, map(governing_service_of, pods.values())))
        if services:
            self._needs_services.set()
        desired = desired_dns_records(pods, attachments, dns["Domain"], self._publishing_services.snapshot())
        actual = registered_dns_records(dns["Entries"], report["Router"]["Name"])
        if not self._publishing_services.is_synced:  # a restart of the agent must not remove the names of unready pods
            desired |= actual & desired_dns_records(pods, attachments, dns["Domain"], services)
        for name in sorted(actual - desired):
            await self._router.remove_dns_name(name.owner_id, name.fqdn, name.address)
        for name in sorted(desired - actual):
            await self._router.add_dns_name(name.owner_id, name.fqdn, name.address)


class ClusterDnsSync:
    """Syncs all services to the router, which serves the cluster domain from them."""

    def __init__(self, router: RouterClient) -> None:
        self.services = Informer(identity_parser)
        self.slices = Informer(identity_parser, index=service_key_of)
        self._router = router
        self._dns_json_by_service: dict[str, dict[str, Document]] = {}
        """The cached documents of each service. A change of the service or its endpoints evicts the entry."""
        self._sent_json_by_router_process: dict[tuple[str, int], dict[str, Document]] = {}
        """The service documents that were sent to the router, keyed by the router's incarnation."""
        self.services.subscribe(lambda updates: self._evict_cached_dns_json(update.key for update in updates))
        self.slices.subscribe(
            lambda updates: self._evict_cached_dns_json(
                service_key_of(endpoint_slice) for update in updates for endpoint_slice in update.old_and_new_values
            )
        )

    async def run(self, client: KubeClient, rng: random.Random) -> None:
        """Watch services and EndpointSlices, and sync them to the router's DNS, until cancelled."""
        reconciler = _make_router_reconciler(
            "cluster-dns",
            "cannot sync services to the router's DNS",
            self._router,
            [self.services, self.slices],
            self._sync,
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(list_and_watch, client, SERVICES, self.services.apply, rng=rng))
            nursery.start_soon(watch_slices, client, self.slices.apply, rng)
            nursery.start_soon(reconciler.run)

    def desired_dns_json(self) -> dict[str, Document]:
        """Return the DNS data of all services, to be synced to the router."""
        for key, service in self.services.snapshot().items():
            if key not in self._dns_json_by_service:
                self._dns_json_by_service[key] = service_dns_json_chunks(key, service, self.slices.lookup_by_index(key))
        return {
            key: document for documents in self._dns_json_by_service.values() for key, document in documents.items()
        }

    def _evict_cached_dns_json(self, services: Iterable[str]) -> None:
        for key in services:
            self._dns_json_by_service.pop(key, None)

    async def _sync(self) -> None:
        sent, self._sent_json_by_router_process = (
            self._sent_json_by_router_process,
            {},
        )  # if this pass fails halfway, the next pass does a full sync
        incarnation = await self._router.peer_name_and_uid()
        desired = self.desired_dns_json()
        for message in build_router_sync_messages(desired, sent.get(incarnation)):
            await self._router.send_dns_services(message)
        self._sent_json_by_router_process = {incarnation: desired}
