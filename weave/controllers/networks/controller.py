"""The networks of a host, as the Docker driver and the Podman driver use them."""

from collections.abc import Callable, Collection, Iterable
from pathlib import Path

from store import Store
from weave.api.diagnosis.findings import Finding
from weave.api.networks import NetworkReport
from weave.controllers.component import Component
from weave.controllers.containers.gossip.endpoint_publisher import EndpointPublisher
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.dns.dns_views import DnsInterceptor
from weave.controllers.networks.allocation_timeouts import AllocationTimeouts
from weave.controllers.networks.compose import duplicate_volume_findings
from weave.controllers.networks.firewall.isolation import NetworkIsolation
from weave.controllers.networks.previous_addresses import PreviousAddressStore
from weave.controllers.networks.registry import NetworkRegistry
from weave.controllers.networks.subnet_allocator import SubnetAllocator
from weave.controllers.synced import InitialGossipSync
from weave.dns.server import DnsServer
from weave.model.addresses import IPInterface, IPNetwork
from weave.net.model import Endpoint


class NetworkController:
    """Owns everything about networks that does not depend on the container runtime."""

    def __init__(
        self,
        *,
        registry: NetworkRegistry,
        isolation: NetworkIsolation,
        store: Store,
        address_manager: AddressManager,
        name_registrar: NameRegistrar,
        endpoint_publisher: EndpointPublisher,
        runtime_inventory: RuntimeInventory,
        ranges: tuple[IPNetwork, ...],
        used_addresses: Callable[[], Collection[IPInterface]],
        remote_endpoints: Callable[[], Iterable[Endpoint]],
        dns_server: DnsServer | None,
        api_socket: Path,
        synced: InitialGossipSync,
        logs_dns_replies: bool,
    ) -> None:
        """`used_addresses` returns the addresses that are in use on any host.

        `remote_endpoints` returns the endpoints of the other reachable hosts.
        """
        self.registry = registry
        self.isolation = isolation
        self.subnet_allocator = SubnetAllocator(registry, address_manager, ranges, used_addresses)
        self.allocation_timeouts = AllocationTimeouts(registry, address_manager)
        self.previous_addresses = PreviousAddressStore(store, address_manager, registry, self.subnet_allocator)
        self.dns_interceptor = DnsInterceptor(
            name_registrar=name_registrar,
            registry=registry,
            endpoint_publisher=endpoint_publisher,
            api_socket=api_socket,
            synced=synced,
            server=dns_server,
            logs_replies=logs_dns_replies,
        )
        self._endpoint_publisher = endpoint_publisher
        self._list_remote_endpoints = remote_endpoints
        self._runtime_inventory = runtime_inventory
        runtime_inventory.on_readiness_changed.subscribe(self._publish_unhealthy_container_ips)
        if name_registrar.is_enabled:
            registry.on_changed.subscribe(name_registrar.record_store.networks_changed)

    @property
    def component(self) -> Component:
        """Return the startup step, the task and the warnings of networks, besides the registry and the isolation."""
        return Component(
            name="networks",
            restore_state=self.previous_addresses.load_stored_addresses,
            tasks=(self.dns_interceptor.run,),
            warnings=self._list_warnings,
            on_containers_changed=self._handle_containers_changed,
        )

    def network_reports(self) -> list[NetworkReport]:
        """Return the networks of all hosts."""
        return self.registry.network_reports()

    def _list_warnings(self) -> list[Finding]:
        endpoints = (*self._endpoint_publisher.local_endpoints(), *self._list_remote_endpoints())
        return [
            *self.subnet_allocator.subnet_overlap_findings(),
            *self.allocation_timeouts.findings(),
            *duplicate_volume_findings(endpoints, self.registry.find_nickname),
        ]

    def _handle_containers_changed(self) -> None:
        self.dns_interceptor.invalidate_container_networks()
        self._publish_unhealthy_container_ips()

    def _publish_unhealthy_container_ips(self) -> None:
        """Publish the IPs that DNS omits: those of unready containers, and the further IPs of others."""
        containers = self._runtime_inventory.unready_containers
        endpoints = (
            self._endpoint_publisher.local_endpoints()
            if containers or self.previous_addresses.list_container_names()
            else ()
        )
        unhealthy = [
            address.ip for endpoint in endpoints if endpoint.container in containers for address in endpoint.addresses
        ]
        for held in self._runtime_inventory.held_containers.values():
            unhealthy += sorted(held.standby_ips, key=str)
        secondary = self.previous_addresses.find_unlisted_ips(
            endpoint.addresses for endpoint in endpoints if len(endpoint.addresses) > 1
        )
        self.registry.publish_unhealthy_container_ips(list(dict.fromkeys([*unhealthy, *sorted(secondary, key=str)])))
