"""Answer the DNS queries of each container with the names of its own networks (see `weave.dns.answer`).

The router intercepts the queries in the container's network namespace, so the runtime's resolv.conf stays unchanged. A
query that the router does not answer continues to the container's name server. During a restart of the
router, `dns_standby` answers the queries.
"""

import logging
import os
import socket
from collections.abc import Collection, Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import trio

from weave.controllers.containers.endpoint_publisher import EndpointPublisher
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.networks.dns_intercept import block_resolver, open_dns_nfqueue
from weave.controllers.networks.dns_queues import DnsQueueServer
from weave.controllers.networks.dns_snapshot import take_snapshot
from weave.controllers.networks.dns_standby import InterceptedContainer, StandbyDnsProcess
from weave.controllers.networks.registry import NetworkRegistry
from weave.controllers.synced import InitialGossipSync
from weave.dns.answer import ContainerView
from weave.dns.responder import Responder
from weave.errors import LocalError, WeaveError
from weave.hooks import QueryHook
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.model.labels import COMPOSE_PROJECT
from weave.net.host.namespace import namespace_identity, open_namespace

log = logging.getLogger("weave.networks")


@dataclass(slots=True)
class _InterceptedNamespace:
    """A network namespace whose DNS queries the router answers."""

    netns_fd: int
    name_server: IPAddress | None
    cancel_scope: trio.CancelScope
    macs: set[str]
    """The MACs of the interfaces that a runtime has connected."""
    view: ContainerView | None = None
    """None after a change of networks or interfaces, until the next query."""
    is_served_by_this_process: bool = False
    """Whether this router answers the queries. Until it has synced, the previous router's standby may answer them."""
    is_resolver_blocked: bool = False


class DnsInterceptor:
    """Owns the tasks that answer DNS queries, one for each network namespace."""

    def __init__(
        self,
        name_registrar: NameRegistrar,
        registry: NetworkRegistry,
        endpoint_publisher: EndpointPublisher,
        standby: StandbyDnsProcess,
        synced: InitialGossipSync,
        responder: Responder | None,
    ) -> None:
        """`responder` is that of the DNS server; None if the router runs without DNS."""
        self.find_bridge_names = QueryHook[[str], frozenset[str]]()
        """Returns the names in a container's networks of other drivers. Call `invalidate_container_networks` after a
        change."""
        self.select_dns_denied = QueryHook[[Collection[IPAddress]], frozenset[IPAddress]]()
        """Returns the IPs whose policies allow no DNS. Call `sync_resolver_blocks` after a change."""
        self._name_registrar = name_registrar
        self._queue_server = None if responder is None else DnsQueueServer(responder)
        self._registry = registry
        self._endpoint_publisher = endpoint_publisher
        self._dns_standby = standby
        self._initial_sync = synced
        self._is_standby_handover_enabled = False
        self._intercepted_namespaces: dict[tuple[int, int], _InterceptedNamespace] = {}
        self._nursery: trio.Nursery | None = None
        self._nfqueue_handover_lock = trio.Lock()
        registry.on_changed.subscribe(self.invalidate_container_networks)
        if self._queue_server is not None:
            name_registrar.record_store.on_changed.subscribe(self._queue_server.invalidate)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Answer queries until cancelled."""
        if self._queue_server is None:
            task_status.started()
            return
        async with self._queue_server.open_nursery() as self._nursery:
            task_status.started()
            await trio.sleep_forever()

    def enable_standby_handover(self) -> None:
        """Make `hand_over_to_standby` start the standby."""
        self._is_standby_handover_enabled = True

    async def hand_over_to_standby(self) -> None:
        """Before a restart, pass the queries of all containers to the standby. A failure is logged."""
        if not self._is_standby_handover_enabled:
            return
        async with self._nfqueue_handover_lock:
            with ExitStack() as descriptors:
                clients = [
                    self._export_for_standby(namespace, descriptors)
                    for namespace in self._intercepted_namespaces.values()
                    if namespace.is_served_by_this_process
                ]
                try:
                    if clients:
                        await self._dns_standby.start(clients, take_snapshot(self._name_registrar.record_store))
                except WeaveError as exc:
                    log.warning("containers may not resolve weave's names during the restart", extra=fields(reason=exc))

    def _export_for_standby(self, namespace: _InterceptedNamespace, descriptors: ExitStack) -> InterceptedContainer:
        descriptor = os.dup(namespace.netns_fd)  # the container may be detached during the handover
        descriptors.callback(os.close, descriptor)
        return InterceptedContainer(descriptor, namespace.name_server, self._find_view(namespace))

    def names_to_fqdns(self, names: Iterable[str]) -> tuple[str, ...]:
        """Return the FQDNs in weave's domain for a container's names, omitting names that are not valid in DNS."""
        if not self._name_registrar.is_enabled:
            return ()
        domain = self._name_registrar.record_store.domain
        fqdns = set()
        for name in filter(None, names):
            fqdn = f"{name.rstrip('.').lower().removesuffix('.' + domain.rstrip('.'))}.{domain}"
            try:
                self._name_registrar.validate_name(fqdn)
            except LocalError as exc:
                log.info("cannot register a container's name in weave DNS", extra=fields(name=name, reason=exc))
                continue
            fqdns.add(fqdn)
        return tuple(sorted(fqdns))

    async def add_interface(self, mac: str, netns: Path, name_server: IPAddress | None) -> bool:
        """Answer a container's queries to `name_server` (None: any server) until its last interface is removed.

        Return whether the queries are intercepted. A failure is logged.
        """
        if not self._name_registrar.is_enabled:
            return False
        assert self._nursery is not None, "the drivers start after the networks"
        try:
            async with self._nfqueue_handover_lock:
                await self._nursery.start(self._serve_namespace, mac, netns, name_server)
        except WeaveError as exc:
            _log_intercept_failure(netns, exc)
            return False
        return True

    def remove_interface(self, mac: str) -> None:
        """Stop answering a container's queries if this was its last interface, and release its network namespace."""
        for key, namespace in list(self._intercepted_namespaces.items()):
            namespace.macs.discard(mac)
            if not namespace.macs:
                namespace.cancel_scope.cancel()
                del self._intercepted_namespaces[key]

    def invalidate_container_networks(self) -> None:
        """Look up each container's networks again at its next query, because networks or interfaces have changed."""
        for namespace in self._intercepted_namespaces.values():
            namespace.view = None
        if self._queue_server is not None:
            self._queue_server.invalidate()

    async def sync_resolver_blocks(self) -> None:
        """Block Docker's resolver in exactly the containers whose policies allow no DNS."""
        async with self._nfqueue_handover_lock:
            served = [entry for entry in self._intercepted_namespaces.values() if entry.is_served_by_this_process]
            denied = self._list_dns_denied_macs(served)
            for namespace in served:
                is_blocked = not namespace.macs.isdisjoint(denied)
                if namespace.macs and namespace.name_server is not None and is_blocked != namespace.is_resolver_blocked:
                    descriptor = os.dup(namespace.netns_fd)  # the container may be detached in the meantime
                    try:
                        await block_resolver(descriptor, namespace.name_server, is_blocked=is_blocked)
                    finally:
                        os.close(descriptor)
                    namespace.is_resolver_blocked = is_blocked

    def _list_dns_denied_macs(self, namespaces: Iterable[_InterceptedNamespace]) -> set[str]:
        """Return the interfaces without DNS in these namespaces. Podman has no resolver inside its containers."""
        macs = {mac for namespace in namespaces if namespace.name_server is not None for mac in namespace.macs}
        if not macs:
            return set()
        mac_by_ip = {
            address.ip: endpoint.mac
            for endpoint in self._endpoint_publisher.local_endpoints()
            if endpoint.mac in macs
            for address in endpoint.addresses
        }
        return {mac_by_ip[address] for address in self.select_dns_denied.first_result(mac_by_ip.keys()) or ()}

    async def _serve_namespace(
        self, mac: str, netns: Path, name_server: IPAddress | None, task_status: trio.TaskStatus[None]
    ) -> None:
        descriptor = open_namespace(netns)
        try:
            key = namespace_identity(descriptor)
            if key in self._intercepted_namespaces:  # the container has another network, whose task answers for both
                self._intercepted_namespaces[key].macs.add(mac)
                self.invalidate_container_networks()
                task_status.started()
                return
            namespace = self._intercepted_namespaces[key] = _InterceptedNamespace(
                descriptor, name_server, trio.CancelScope(), {mac}
            )
            try:
                if self._initial_sync.is_finished() or not self._dns_standby.is_serving_netns(descriptor):
                    queue = await self._open_queue(namespace)
                    task_status.started()
                    await self._answer_queries(namespace, queue)
                else:
                    task_status.started()
                    await self._take_over_from_standby(namespace)
            finally:
                if self._intercepted_namespaces.get(key) is namespace:
                    del self._intercepted_namespaces[key]
        finally:
            os.close(descriptor)

    async def _open_queue(self, namespace: _InterceptedNamespace) -> socket.socket:
        is_handover = self._dns_standby.is_serving_netns(namespace.netns_fd)
        namespace.is_resolver_blocked = not namespace.macs.isdisjoint(self._list_dns_denied_macs([namespace]))
        queue = await open_dns_nfqueue(
            namespace.netns_fd, namespace.name_server, is_handover=is_handover, is_blocked=namespace.is_resolver_blocked
        )
        namespace.is_served_by_this_process = True
        self._dns_standby.stop_serving_netns(namespace.netns_fd)
        return queue

    async def _take_over_from_standby(self, namespace: _InterceptedNamespace) -> None:
        """Leave a container's queries to the standby until this router has the names of the other hosts."""
        await self._initial_sync.wait()
        try:
            async with self._nfqueue_handover_lock:
                if self._is_standby_handover_enabled:
                    return
                queue = await self._open_queue(namespace)
        except WeaveError as exc:
            _log_intercept_failure(", ".join(sorted(namespace.macs)), exc)
        else:
            await self._answer_queries(namespace, queue)

    async def _answer_queries(self, namespace: _InterceptedNamespace, queue: socket.socket) -> None:
        assert self._queue_server is not None, "a router without DNS intercepts no queries"
        with queue, namespace.cancel_scope:
            try:
                await self._queue_server.serve(queue, lambda: self._find_view(namespace))
            except WeaveError as exc:
                _log_intercept_failure(", ".join(sorted(namespace.macs)), exc)

    def _find_view(self, namespace: _InterceptedNamespace) -> ContainerView:
        if namespace.view is None:
            namespace.view = self._build_view(namespace.macs)
        return namespace.view

    def _build_view(self, macs: Collection[str]) -> ContainerView:
        """Return the view of the container with these interfaces. Its interfaces from `weave attach` count too."""
        endpoints = self._endpoint_publisher.local_endpoints()
        connected = [endpoint for endpoint in endpoints if endpoint.mac in macs]
        containers = {endpoint.container for endpoint in connected}
        addresses = frozenset(
            address.ip for endpoint in endpoints if endpoint.container in containers for address in endpoint.addresses
        )
        projects = (endpoint.labels.get(COMPOSE_PROJECT) for endpoint in connected)
        return ContainerView(
            networks=frozenset(map(self._registry.network_of, addresses)),
            bridge_names=frozenset(
                name for container in containers for name in self.find_bridge_names.first_result(container) or ()
            ),
            project=next(filter(None, projects), ""),
            addresses=addresses,
        )


def _log_intercept_failure(container: object, reason: WeaveError) -> None:
    log.warning(
        "cannot intercept a container's DNS queries, so the container may not resolve the names of other containers",
        extra=fields(container=container, reason=reason),
    )
