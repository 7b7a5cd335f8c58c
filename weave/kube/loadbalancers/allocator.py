"""Allocate external IPs to the services of type LoadBalancer.

    services ──> requests ──> decision ──> 1. remove the released IPs from the status of services
      record ────────────────────┘         2. write the record of allocated IPs, by compare-and-swap
                                           3. add the new IPs to the status of services, and create events

The informer's cache may be stale, so a service is read again before its IP is released. If a write conflicts with
another writer, the allocation is recomputed. Several agents can safely allocate at the same time. Backup agents wait
before they allocate (`standby_delay_s`), but only to save API requests.
"""

from collections.abc import Callable, Mapping

import trio

from weave.kube import limits
from weave.kube.client import KubeClient
from weave.kube.config_map import SingleKeyConfigMap
from weave.kube.events import EventRecorder
from weave.kube.failure import CONFLICT, NOT_FOUND, ApiFailure
from weave.kube.informer import Informer
from weave.kube.loadbalancers.assignment import AllocationResult, Record, assign_external_ips, services_losing_ips
from weave.kube.loadbalancers.pool_config import PoolConfig
from weave.kube.loadbalancers.record import KEY, NAME, decode_allocations, encode_allocations
from weave.kube.loadbalancers.requests import (
    LOAD_BALANCER,
    IpRequest,
    other_load_balancer_ips,
    read_requests,
    status_addresses,
    unsupported_annotations,
)
from weave.kube.loadbalancers.statuses import (
    ServiceStatusChange,
    allocation_failed_event,
    ip_assigned_event,
    load_balancer_status_patch,
    plan_ip_additions,
    plan_ip_removals,
    unsupported_annotations_event,
)
from weave.kube.node.nodes import NodeView, weave_nodes
from weave.kube.resource import SERVICES, Object, as_mapping
from weave.model.addresses import IPAddress
from weave.system.reconciler import Reconciler

MAX_CONFLICTS = 5
"""After this many conflicts a pass ends, and the next pass starts from a fresh snapshot."""
_Services = dict[str, Object]
"""The working copy of one pass: a snapshot, updated with the API server's responses."""


def keep_if_load_balancer(service: Object) -> Object | None:
    """Return the service if it has type LoadBalancer or still has an external IP; otherwise None."""
    return (
        service if as_mapping(service.get("spec")).get("type") == LOAD_BALANCER or status_addresses(service) else None
    )


def standby_delay_s(node: str, nodes: Mapping[str, NodeView]) -> float | None:
    """Return how long a node waits before it allocates external IPs; None if the node does not run an allocator.

    The first ready node that runs weave, in order of name, allocates immediately. The next few nodes are backups with
    increasing delays, in case the first node's agent is down.
    """
    candidates = weave_nodes(nodes)
    eligible = sorted(name for name, view in candidates.items() if view.is_ready) or sorted(candidates)
    return eligible.index(node) * limits.ALLOCATOR_DELAY_S if node in eligible[: limits.MAX_ALLOCATORS] else None


class ExternalIpAllocator:
    """Allocates external IPs and writes them to the status of services, if this node is one of the allocators."""

    def __init__(
        self,
        pool_config: PoolConfig,
        node: str,
        namespace: str,
        client: KubeClient,
        services: Informer[Object],
        nodes: Informer[NodeView],
        events: EventRecorder,
        protected_addresses: Callable[[], Mapping[IPAddress, str] | None],
    ) -> None:
        """`protected_addresses` returns the IPs that no service may have, or None while they are unknown."""
        self._protected_addresses = protected_addresses
        self._pool_config = pool_config
        self._node = node
        self._client = client
        self._services = services
        self._nodes = nodes
        self._events = events
        self._allocation_config_map = SingleKeyConfigMap(client, namespace, NAME, KEY)
        self._warning_reported_at: dict[tuple[str, str], float] = {}
        """The time at which each current warning was reported, by service key and message."""
        self.reconciler = Reconciler(
            "external-ips",
            self._reconcile,
            impact="cannot allocate external IPs",
            resync_s=limits.POLL_RECORD_S,
            max_backoff_s=limits.POLL_ROUTER_S,
        )
        services.subscribe(lambda _: self.reconciler.trigger())
        nodes.subscribe(lambda _: self.reconciler.trigger())

    async def _reconcile(self) -> None:
        delay = standby_delay_s(self._node, self._nodes.snapshot())
        if delay is None or not self._services.is_synced:
            return
        await trio.sleep(delay)
        if (protected := self._protected_addresses()) is None:
            return
        services = dict(self._services.snapshot())
        for _ in range(MAX_CONFLICTS):
            with trio.fail_after(limits.REQUEST_DEADLINE_S):
                if await self._allocate(services, protected):
                    return
        self.reconciler.trigger_at(trio.current_time() + limits.POLL_ROUTER_S)

    async def _allocate(self, services: _Services, protected: Mapping[IPAddress, str]) -> bool:
        """Allocate external IPs, and update the allocation record and services; return False on a write conflict."""
        stored = await self._allocation_config_map.read()
        before = decode_allocations(stored.content)
        requests, decision = await self._compute_allocations(services, before, protected)
        withdrawn = [
            await self._set_status(services, change)
            for change in plan_ip_removals(services, requests, before, decision)
        ]
        if not all(withdrawn):
            return False
        if decision.assignments != before and not await self._allocation_config_map.write(
            encode_allocations(decision.assignments), stored.resource_version
        ):
            return False
        is_current = True
        for change in plan_ip_additions(services, requests, decision):
            if await self._set_status(services, change):
                self._events.enqueue(ip_assigned_event(services[change.service_key]))
            else:
                is_current = False
        if is_current:
            self._post_error_events(services, requests, decision)
        return is_current

    async def _compute_allocations(
        self, services: _Services, before: Record, protected: Mapping[IPAddress, str]
    ) -> tuple[Mapping[str, IpRequest], AllocationResult]:
        """Compute the allocations. Before releasing an IP, confirm the service's state with the API server."""
        confirmed: set[str] = set()
        while True:
            requests = read_requests(services, is_default_class=self._pool_config.is_default_class)
            reserved = other_load_balancer_ips(services, is_default_class=self._pool_config.is_default_class)
            decision = assign_external_ips(
                requests, before, self._pool_config.default_ranges, self._pool_config.named_pools, reserved, protected
            )
            unconfirmed = set(services_losing_ips(before, decision.assignments)) - confirmed
            if not unconfirmed:
                return requests, decision
            for key in sorted(unconfirmed):
                await self._reread_service(services, key)
            confirmed |= unconfirmed

    async def _set_status(self, services: _Services, change: ServiceStatusChange) -> bool:
        """Write a service's external IPs to its status. On HTTP 409 or 404, reread the service and return False."""
        namespace, _, name = change.service_key.partition("/")
        patch = load_balancer_status_patch(services[change.service_key], change.addresses)
        try:
            services[change.service_key] = await self._client.patch(SERVICES.path(namespace, name, "status"), patch)
        except ApiFailure as failure:
            if failure.status not in (CONFLICT, NOT_FOUND):
                raise
            await self._reread_service(services, change.service_key)
            return False
        return True

    async def _reread_service(self, services: _Services, key: str) -> None:
        namespace, _, name = key.partition("/")
        service = await self._client.get_or_none(SERVICES.path(namespace, name))
        if service is not None and keep_if_load_balancer(service):
            services[key] = service
        else:
            services.pop(key, None)

    def _post_error_events(
        self, services: _Services, requests: Mapping[str, IpRequest], decision: AllocationResult
    ) -> None:
        """Create an event for each new allocation error or unsupported annotation; repeat it after `REPEAT_EVENT_S`."""
        events = [(key, allocation_failed_event(key, services[key], error)) for key, error in decision.errors.items()]
        events += [
            (key, unsupported_annotations_event(services[key], names))
            for key in sorted(requests.keys() - decision.services_with_other_lb_ips)
            if (names := unsupported_annotations(services[key]))
        ]
        warnings = {(key, event.message): event for key, event in events}
        now = trio.current_time()
        self._warning_reported_at = {
            warning: at
            for warning, at in self._warning_reported_at.items()
            if warning in warnings and now - at < limits.REPEAT_EVENT_S
        }
        for warning, event in warnings.items():
            if warning not in self._warning_reported_at and self._events.enqueue(event):
                self._warning_reported_at[warning] = now
