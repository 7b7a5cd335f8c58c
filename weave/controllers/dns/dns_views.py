"""Answer the DNS queries of each container with the names of its own networks (see `weave.dns.answer`).

The queries are intercepted in the container's network namespace, so the runtime's resolv.conf stays unchanged. The DNS
process answers them (see `dns_supervisor`). A query for another name continues to the container's name server.
"""

import logging
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path

import trio

from weave.controllers.containers.gossip.endpoint_publisher import EndpointPublisher
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.dns.dns_intercept import InterceptedNamespace
from weave.controllers.dns.dns_process_client import DnsProcessFiles, end_dns_process
from weave.controllers.dns.dns_supervisor import DnsProcessSupervisor
from weave.controllers.networks.registry import NetworkRegistry
from weave.controllers.synced import CATCH_UP_S, InitialGossipSync
from weave.dns.answer import ContainerView
from weave.dns.limits import PEER_STATE_TIMEOUT_S
from weave.dns.resolved_names import ResolvedIp
from weave.dns.server import DnsServer
from weave.errors import LocalError, WeaveError
from weave.hooks import Hook, QueryHook
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.model.containers.labels import COMPOSE_PROJECT
from weave.net.model import Endpoint

log = logging.getLogger("weave.networks")


class DnsInterceptor:
    """Decides which network namespaces are intercepted, and with which views."""

    def __init__(
        self,
        *,
        name_registrar: NameRegistrar,
        registry: NetworkRegistry,
        endpoint_publisher: EndpointPublisher,
        api_socket: Path,
        synced: InitialGossipSync,
        server: DnsServer | None,
        logs_replies: bool,
    ) -> None:
        """`server` is None if the router runs without DNS. Without `logs_replies`, no names are recorded."""
        self.on_resolved = Hook[[Sequence[ResolvedIp]]]()
        """Receives the IPs that Docker's containers have resolved. After a restart, the first calls repeat them all."""
        self.find_bridge_names = QueryHook[[str], frozenset[str]]()
        """Returns the names in a container's networks of other drivers. Call `invalidate_container_networks` after a
        change."""
        self.select_dns_denied = QueryHook[[Collection[IPAddress]], frozenset[IPAddress]]()
        """Returns the IPs whose policies allow no DNS. Call `sync_resolver_blocks` after a change."""
        self._name_registrar = name_registrar
        self._registry = registry
        self._endpoint_publisher = endpoint_publisher
        self._api_socket = api_socket
        self._synced = synced
        self._namespace_lock = trio.Lock()
        self._resolver_lock = trio.Lock()
        self._supervisor = None
        if server is not None:
            self._supervisor = DnsProcessSupervisor(
                files=DnsProcessFiles(api_socket),
                record_store=name_registrar.record_store,
                network_map=lambda: registry.network_map,
                build_views=self._build_views,
                counters=server.intercepted_counts,
                logs_replies=logs_replies,
            )
            self._supervisor.on_resolved.subscribe(self.on_resolved)
        registry.on_changed.subscribe(self.invalidate_container_networks)

    @property
    def _namespaces(self) -> Mapping[int, InterceptedNamespace]:
        return {} if self._supervisor is None else self._supervisor.namespaces

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Supervise the DNS process until cancelled. Without DNS, end the process of an earlier router."""
        if self._supervisor is None:
            await end_dns_process(self._api_socket)
            task_status.started()
            return
        try:
            await self._supervisor.run(task_status)
        finally:
            for namespace in self._namespaces.values():
                namespace.close()

    async def replace_previous_state(self) -> None:
        """Wait for the peers' state, then drop the previous router's records. Call this once all components run."""
        if self._supervisor is None:
            return
        if not self._synced.is_finished() or self._synced.is_waiting_for_first_peer():
            with trio.move_on_after(PEER_STATE_TIMEOUT_S):
                await self._synced.wait_for_peer_state()
        await trio.sleep(CATCH_UP_S)  # the names of services and sites are derived from the peers' state
        self._supervisor.mark_synced()

    async def fetch_resolved_names(self) -> None:
        """Wait briefly until `on_resolved` has had the latest names. Otherwise they arrive within a few seconds."""
        if self._supervisor is not None:
            await self._supervisor.fetch_resolved_names()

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
        if self._supervisor is None:
            return False
        try:
            await self._intercept(self._supervisor, InterceptedNamespace(netns, name_server, self._namespace_lock), mac)
        except WeaveError as exc:
            log.warning(
                "cannot intercept a container's DNS queries, so it may not resolve the names of other containers",
                extra=fields(container=netns, reason=exc),
            )
            return False
        return True

    async def _intercept(self, supervisor: DnsProcessSupervisor, namespace: InterceptedNamespace, mac: str) -> None:
        if (known := supervisor.namespaces.get(namespace.inode)) is not None:  # the container has another network
            namespace.close()
            known.macs.add(mac)
            supervisor.invalidate_views()
            return
        namespace.macs.add(mac)
        supervisor.add(namespace)
        try:
            await self._block_denied_resolvers([namespace])
            # The supervisor may be waiting for the process to start. The first queries then wait in the queue.
            await supervisor.open_queue(namespace)
        except WeaveError:
            supervisor.remove(namespace)
            raise

    def remove_interface(self, mac: str) -> None:
        """Stop answering a container's queries if this was its last interface, and release its network namespace."""
        for namespace in list(self._namespaces.values()):
            namespace.macs.discard(mac)
            if not namespace.macs and self._supervisor is not None:
                self._supervisor.remove(namespace)

    def invalidate_container_networks(self) -> None:
        """Look up each container's networks again, because networks or interfaces have changed."""
        if self._supervisor is not None:
            self._supervisor.invalidate_views()

    async def sync_resolver_blocks(self) -> None:
        """Block Docker's resolver in exactly the containers whose policies allow no DNS."""
        await self._block_denied_resolvers(list(self._namespaces.values()))

    async def _block_denied_resolvers(self, namespaces: Collection[InterceptedNamespace]) -> None:
        async with self._resolver_lock:  # otherwise an earlier verdict could be applied last
            denied = self._list_dns_denied_macs(namespaces)
            for namespace in namespaces:
                await namespace.block_resolver(is_blocked=not namespace.macs.isdisjoint(denied))

    def _list_dns_denied_macs(self, namespaces: Iterable[InterceptedNamespace]) -> set[str]:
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

    def _build_views(self) -> dict[int, ContainerView]:
        """Return the view of each namespace, by inode."""
        by_mac: dict[str, Endpoint] = {}
        ips_by_container: defaultdict[str, set[IPAddress]] = defaultdict(set)
        for endpoint in self._endpoint_publisher.local_endpoints():
            by_mac[endpoint.mac] = endpoint
            ips_by_container[endpoint.container].update(address.ip for address in endpoint.addresses)
        return {
            inode: self._build_view([by_mac[mac] for mac in sorted(namespace.macs) if mac in by_mac], ips_by_container)
            for inode, namespace in self._namespaces.items()
        }

    def _build_view(self, connected: list[Endpoint], ips_by_container: Mapping[str, set[IPAddress]]) -> ContainerView:
        """Return the view of the container with these interfaces. Its interfaces from `weave attach` count too."""
        containers = {endpoint.container for endpoint in connected}
        addresses = frozenset(address for container in containers for address in ips_by_container[container])
        projects = (endpoint.labels.get(COMPOSE_PROJECT) for endpoint in connected)
        return ContainerView(
            networks=frozenset(map(self._registry.network_of, addresses)),
            bridge_names=frozenset(
                name for container in containers for name in self.find_bridge_names.first_result(container) or ()
            ),
            project=next(filter(None, projects), ""),
            addresses=addresses,
            container=min(containers, default=""),
        )
