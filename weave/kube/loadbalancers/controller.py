"""The agent's controller for services of type LoadBalancer.

data flow                                                             runs on
services ──> `ExternalIpAllocator` ──> status and events of the services        one agent, for the whole cluster
services, ready endpoints ──> the local router                        every agent
IPs that the local router announces ──> events of the services        every agent
"""

import random
from collections.abc import Mapping, Sequence
from functools import partial

import trio

from weave.kube import limits
from weave.kube.client import KubeClient
from weave.kube.delta import Document, build_router_sync_messages
from weave.kube.endpoint_slices import watch_slices
from weave.kube.events import EventRecorder
from weave.kube.informer import Informer, ObjectUpdate
from weave.kube.loadbalancers.allocator import ExternalIpAllocator, keep_if_load_balancer
from weave.kube.loadbalancers.assignment import protected_addresses
from weave.kube.loadbalancers.destinations import load_balancer_services_json, pending_services_json
from weave.kube.loadbalancers.endpoints import ParsedEndpointSlice, read_slice
from weave.kube.loadbalancers.requests import status_addresses
from weave.kube.loadbalancers.statuses import announced_event, not_announced_event
from weave.kube.node.clients import RouterClient
from weave.kube.node.nodes import NodeView, is_excluded_from_load_balancers
from weave.kube.node.options import NodeOptions
from weave.kube.resource import SERVICES, Object
from weave.kube.watch import list_and_watch
from weave.model.addresses import IPAddress
from weave.system.reconciler import Reconciler

COMPONENT = "weave-kube"
IMPACT = "cannot sync LoadBalancer services to the router"
API_SERVER_SERVICE = "default/kubernetes"


class LoadBalancerController:
    """Runs the external IP allocator, and sends the local router the services that have external IPs."""

    def __init__(
        self,
        options: NodeOptions,
        client: KubeClient,
        rng: random.Random,
        router: RouterClient,
        nodes: Informer[NodeView],
    ) -> None:
        self._options = options
        self._client = client
        self._rng = rng
        self._router = router
        self._nodes = nodes
        self._events = EventRecorder(client, COMPONENT, options.node)
        self._services = Informer(keep_if_load_balancer)
        self._slices = Informer(read_slice, index=lambda endpoint_slice: endpoint_slice.service_key)
        self._desired_services: dict[str, Document] | None = None
        """The cached documents of the services; None after a service or one of its endpoints has changed."""
        self._services_sent_to_router: dict[str, Document] | None = None
        """The documents that the router has; None if it needs a full sync."""
        self._protected_addresses: Mapping[IPAddress, str] | None = None
        """The IPs of the nodes and of the API server; None until both are known."""
        self._announced_ips: frozenset[str] = frozenset()
        self._unannounced_since: dict[str, float] = {}
        """The time at which each VIP lost its last eligible node. It is moved forward after each event."""
        self._reconciler = Reconciler(
            "load-balancers",
            self._sync,
            impact=IMPACT,
            resync_s=limits.POLL_ROUTER_S,
            debounce_s=limits.ENDPOINTS_DEBOUNCE_S,
        )
        self._services.subscribe(lambda _: self._invalidate_desired_services())
        self._slices.subscribe(self._slices_changed)
        self._is_local_node_excluded = False
        nodes.subscribe(self._nodes_changed)
        self._allocator = ExternalIpAllocator(
            options.external_ip_pools,
            options.node,
            options.namespace,
            client,
            self._services,
            nodes,
            self._events,
            lambda: self._protected_addresses,
        )

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._events.run)
            nursery.start_soon(self._allocator.reconciler.run)
            nursery.start_soon(self._reconciler.run)
            nursery.start_soon(partial(list_and_watch, self._client, SERVICES, self._services.apply, rng=self._rng))
            nursery.start_soon(watch_slices, self._client, self._slices.apply, self._rng)

    def _slices_changed(self, updates: Sequence[ObjectUpdate[ParsedEndpointSlice]]) -> None:
        changed = {endpoint_slice.service_key for update in updates for endpoint_slice in update.old_and_new_values}
        if self._protected_addresses is None or API_SERVER_SERVICE in changed:
            self._update_protected_addresses()
        if not self._services.snapshot().keys().isdisjoint(changed):
            self._invalidate_desired_services()

    def _update_protected_addresses(self) -> None:
        if not (self._nodes.is_synced and self._slices.is_synced):
            return
        protected = protected_addresses(
            self._nodes.snapshot(),
            self._slices.lookup_by_index(API_SERVER_SERVICE),
            self._options.api_server_cluster_ip,
        )
        if protected != self._protected_addresses:
            self._protected_addresses = protected
            self._allocator.reconciler.trigger()
            self._invalidate_desired_services()

    def _nodes_changed(self, _updates: Sequence[ObjectUpdate[NodeView]]) -> None:
        self._update_protected_addresses()
        excluded = is_excluded_from_load_balancers(self._nodes.snapshot(), self._options.node)
        if excluded != self._is_local_node_excluded:
            self._is_local_node_excluded = excluded
            self._invalidate_desired_services()

    def _invalidate_desired_services(self) -> None:
        self._desired_services = None
        self._reconciler.trigger()

    async def _sync(self) -> None:
        informers = self._services, self._slices, self._nodes
        if not (all(informer.is_synced for informer in informers) and await self._router.is_ready()):
            return
        services = self._services.snapshot()
        if self._desired_services is None:
            self._desired_services = self._build_services_json(services)
        desired = self._desired_services
        sent, self._services_sent_to_router = (
            self._services_sent_to_router,
            None,
        )  # if this pass fails halfway, the next pass does a full sync
        for message in list(build_router_sync_messages(desired, sent)) or [{}]:
            state = await self._router.send_load_balancers(message)
        if not state.has_all_services:  # the router has restarted
            self._reconciler.trigger()
            return
        self._services_sent_to_router = desired
        self._post_announced_events(services, state.announced_ips)
        self._post_not_announced_events(services, state.unannounced_reasons)

    def _build_services_json(self, services: Mapping[str, Object]) -> dict[str, Document]:
        options = self._options
        documents = load_balancer_services_json(
            services,
            self._slices.lookup_by_index,
            options.external_ip_pools,
            options.pod_ranges,
            self._protected_addresses or (),
        )
        documents |= pending_services_json(services, options.external_ip_pools)
        exclusion = {"excluded": [options.node]} if self._is_local_node_excluded else {}
        return {key: {**document, **exclusion} for key, document in documents.items()}

    def _post_announced_events(self, services: Mapping[str, Object], addresses: frozenset[str]) -> None:
        """Create an event on each service whose IP this node has started to announce."""
        new = addresses - self._announced_ips
        self._announced_ips = addresses
        for service in services.values() if new else ():
            if any(str(address) in new for address in status_addresses(service)):
                self._events.enqueue(announced_event(service, self._options.node, str(trio.current_time())))

    def _post_not_announced_events(self, services: Mapping[str, Object], reasons: Mapping[str, str]) -> None:
        """Create an event on each service whose external IP no node has been able to announce for `UNANNOUNCED_S`."""
        now = trio.current_time()
        self._unannounced_since = {address: self._unannounced_since.get(address, now) for address in reasons}
        for service in services.values() if reasons else ():
            for address in set(map(str, status_addresses(service))) & reasons.keys():
                if now - self._unannounced_since[address] >= limits.UNANNOUNCED_S:
                    self._unannounced_since[address] = now + limits.REPEAT_EVENT_S
                    self._events.enqueue(not_announced_event(service, address, reasons[address]))
