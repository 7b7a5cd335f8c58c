"""Record the settings with which each Docker container starts, enforce them, and report the differences to `bridge`.

The restrictions are loaded before `Join` returns, so they apply to a container's first packet. A container that an
earlier release has started has no record. It keeps its traffic, and gets a finding if its network has restrictions.
"""

from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace

import trio

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding
from weave.api.report import EndpointReport
from weave.api.text.hosts import EXPOSE
from weave.controllers.component import CheckInputs, Component
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.networks.firewall.isolation import NetworkIsolation
from weave.controllers.networks.firewall.restrictions import Restrictions
from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress, ip_interface, mac_bytes
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY, ForeignInterface
from weave.model.containers.runtime_containers import PublishedPort, RuntimeContainer
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.client.engine import JoiningContainer
from weave.runtimes.docker.client.events import ContainerEvent
from weave.runtimes.docker.connectivity import findings
from weave.runtimes.docker.connectivity.daemon_defaults import read_bridge_defaults
from weave.runtimes.docker.connectivity.forwarding import list_ipv6_interfaces, list_uplinks
from weave.runtimes.docker.connectivity.gwbridge_spec import gwbridge_findings
from weave.runtimes.docker.connectivity.ipv6 import Ipv6Controller, endpoint_of
from weave.runtimes.docker.connectivity.listing import DockerListing, ListedContainer, parse_port_map, read_listing
from weave.runtimes.docker.connectivity.options import BridgeOptions, parse_bridge_options
from weave.runtimes.docker.connectivity.records import ConnectivityRecords
from weave.runtimes.docker.connectivity.state import (
    EndpointRecord,
    NetworkSettings,
    apply_host_bindings,
    build_restrictions,
    list_ipv6_ports,
)
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.system.reconciler import BURST_DEBOUNCE_S, Reconciler

DEBOUNCE_S = 1.0
"""The delay before Docker is queried for the findings. It keeps the queries out of the recreation of a network."""
RESYNC_S = 60.0


class ConnectivityController:
    """Owns the records, and supplies their restrictions to network isolation."""

    def __init__(
        self,
        bridge: str,
        *,
        daemon: DockerDaemon,
        cache: ContainerCache,
        records: ConnectivityRecords,
        ipv6: Ipv6Controller,
        isolation: NetworkIsolation,
        inventory: RuntimeInventory,
        attachments: Callable[[], Sequence[ContainerAttachment]],
        foreign_interfaces: Callable[[], Sequence[ForeignInterface]],
    ) -> None:
        self.ipv6 = ipv6
        self._bridge = bridge
        self._daemon = daemon
        self._cache = cache
        self._records = records
        self._isolation = isolation
        self._inventory = inventory
        self._list_attachments = attachments
        self._list_foreign_interfaces = foreign_interfaces
        self._joining_endpoints: set[str] = set()
        self._new_networks: set[str] = set()
        """The networks that Docker may not list yet."""
        self._host_ips = frozenset[IPAddress]()
        self._listing = DockerListing()
        self._bridge_defaults: Mapping[str, str] = {}
        self._bridge_defaults_error = ""
        self._reconciler = Reconciler(
            "docker-options",
            self._reconcile,
            impact="the options of Docker networks are not checked",
            debounce_s=DEBOUNCE_S,
            resync_s=RESYNC_S,
        )
        cache.on_changed.subscribe(self._handle_containers_changed)
        isolation.restriction_sources.subscribe(self._build_restrictions)
        inventory.weave_dnat_sources.subscribe(self._is_dnated)
        inventory.host_binding_sources.subscribe(self._apply_host_bindings)

    @property
    def component(self) -> Component:
        """Return the recovery, the tasks and the findings."""
        return Component(
            name="Docker network options",
            restore_state=self._records.load,
            tasks=(
                self._reconciler.run,
                self.ipv6.run,
                self.ipv6.forwarding.reconciler.run,
                self.ipv6.forwarding.watch_links,
            ),
            on_containers_changed=self.handle_interfaces_changed,
            before_attach=lambda attachment: self.ipv6.prepare(endpoint_of(attachment)),
            on_reset=self.ipv6.forwarding.release,
            warnings=self._list_warnings,
            check=CheckInputs(explain_unreachable=self._explain_unreachable),
        )

    def list_containers(self) -> Sequence[ListedContainer]:
        """Return the running containers that have a weave network, as of the last query."""
        return self._listing.containers

    def add_network(self, network_id: str, options: Mapping[str, object], *, is_internal: bool, has_ipv6: bool) -> None:
        """Record a network that Docker is creating, without waiting for the disk."""
        self._refresh_bridge_defaults()
        settings = NetworkSettings(
            parse_bridge_options({**self._bridge_defaults, **options}), is_internal, has_ipv6, allows_ipv6_dnat=True
        )
        if settings.needs_rules:
            self._records.networks[network_id] = settings
            self._new_networks.add(network_id)
            self._reconciler.trigger()

    def remove_network(self, network_id: str) -> None:
        """Forget a network that Docker has deleted."""
        self._records.networks.pop(network_id, None)
        self._new_networks.discard(network_id)
        remaining = [network for network in self._listing.networks if network.network_id != network_id]
        self._listing = replace(self._listing, networks=remaining)
        self._reconciler.trigger()

    def find_settings(self, network_id: str, joining: JoiningContainer | None) -> NetworkSettings:
        """Return the settings of the network that a container joins."""
        if joining is None:
            return self._records.networks.get(network_id, NetworkSettings(BridgeOptions()))
        has_ipv6 = any(":" in address for address in joining.addresses)
        return self._adopt_network(
            network_id,
            NetworkSettings(parse_bridge_options(joining.network_options), joining.is_network_internal, has_ipv6),
        )

    @asynccontextmanager
    async def join(self, endpoint: str, settings: NetworkSettings, mac: str, port_map: object) -> AsyncIterator[None]:
        """Load all isolation rules before the `with` block attaches an endpoint; raise `WeaveError` if that fails."""
        self._joining_endpoints.add(endpoint)
        try:
            if settings.needs_rules:
                self._records.endpoints[endpoint] = EndpointRecord(
                    settings, mac_bytes(mac).hex(":"), parse_port_map(port_map), is_gateway=not settings.is_internal
                )
                self.ipv6.hold_ports(endpoint)
                await self._records.save()
            await self._isolation.ensure_rules_loaded()
            yield
            await self.ipv6.prepare(endpoint)
        finally:
            self._joining_endpoints.discard(endpoint)
            self.handle_interfaces_changed()

    def handle_event(self, event: ContainerEvent) -> None:
        """Read the networks after a change; at once if the rules of a container may depend on the result."""
        if not event.container or event.action in ("start", "network-connect", "network-disconnect"):
            self._handle_containers_changed()

    def _handle_containers_changed(self) -> None:
        self._reconciler.trigger_at(trio.current_time() + (0 if self._records.endpoints else BURST_DEBOUNCE_S))

    def handle_connected(self) -> None:
        """Query a Docker daemon that has begun to serve its API."""
        self._reconciler.trigger_at(trio.current_time())

    def handle_interfaces_changed(self) -> None:
        """Update the rules after a container has gained or lost an interface."""
        if self._records.endpoints:
            self._isolation.reconcile_restrictions()
            self._reconciler.trigger()
        self.ipv6.trigger()

    def set_host_addresses(self, addresses: Mapping[IPAddress, str]) -> None:
        """Replace the IPs of all hosts, which `enable_icc=false` does not block."""
        self._host_ips = frozenset(addresses)
        self._isolation.reconcile_restrictions()

    def _adopt_network(self, network_id: str, settings: NetworkSettings) -> NetworkSettings:
        """Return a network's record. A network without one is from an earlier release, or needs no rules."""
        if settings.needs_rules:
            self._records.networks.setdefault(network_id, settings)
        return self._records.networks.get(network_id, settings)

    def _refresh_bridge_defaults(self) -> None:
        try:
            self._bridge_defaults = read_bridge_defaults(self._daemon.engine.daemon_pid)
        except EnvironmentFailure as exc:
            self._bridge_defaults_error = str(exc)
        else:
            self._bridge_defaults_error = ""

    def _attachments_by_endpoint(self) -> dict[str, ContainerAttachment]:
        return {endpoint_of(attachment): attachment for attachment in self._list_attachments()}

    def _build_restrictions(self) -> Restrictions:
        attached = self._attachments_by_endpoint() if self._records.endpoints else {}
        records = {
            endpoint: record
            for endpoint, record in sorted(self._records.endpoints.items())
            if endpoint in attached or endpoint in self._joining_endpoints
        }
        held = (
            list_ipv6_ports(record) if self.ipv6.is_held(endpoint) else record.closed_ports
            for endpoint, record in records.items()
        )
        restrictions = build_restrictions(
            [*records.values()],
            {attachment.mac: attachment.container for attachment in attached.values()},
            self._list_foreign_interfaces(),
        )
        return replace(
            restrictions,
            host_ips=self._host_ips if restrictions.isolated_macs else frozenset(),
            held_ipv6_ports=tuple(port for ports in held for port in ports),
            ipv6_unforwarded_interfaces=self.ipv6.forwarding.unforwarded_interfaces,
        )

    async def _reconcile(self) -> None:
        before = (dict(self._records.networks), dict(self._records.endpoints))
        if self._daemon.is_serving_api():
            settled = self._records.networks.keys() - self._new_networks
            self._listing = await read_listing(self._daemon.engine, self._cache)
            self._refresh_bridge_defaults()
            self._update_records(settled)
        endpoints = self._records.endpoints
        for endpoint in endpoints.keys() - self._attachments_by_endpoint().keys() - self._joining_endpoints:
            del endpoints[endpoint]
        if before != (self._records.networks, endpoints) or not endpoints:
            self._isolation.reconcile_restrictions()
            self.ipv6.trigger()
        if any(record.listed_ports is None for record in endpoints.values()):
            self._reconciler.trigger()
        await self._records.save()

    def _update_records(self, settled_networks: set[str]) -> None:
        listed = {network.network_id: network for network in self._listing.networks}
        self._new_networks -= listed.keys()
        for network_id in settled_networks - listed.keys():
            self._records.networks.pop(network_id, None)
        for network_id, network in listed.items():
            self._adopt_network(
                network_id,
                NetworkSettings(parse_bridge_options(network.options), network.is_internal, 6 in network.ip_versions),
            )
        endpoints = self._records.endpoints
        for container in self._listing.containers:
            for endpoint in container.networks_by_endpoint.keys() & endpoints.keys():
                record, network_id = endpoints[endpoint], container.networks_by_endpoint[endpoint].network_id
                masquerades = record.network.options.masquerades
                endpoints[endpoint] = replace(
                    record,
                    listed_ports=container.ports,
                    is_gateway=endpoint == container.gateway_endpoint,
                    blocked_ports=() if masquerades else self._listing.list_ports_outside(network_id),
                )

    def _apply_host_bindings(self, containers: list[RuntimeContainer]) -> list[RuntimeContainer]:
        bound_ports = self._build_restrictions().bound_ports
        return [apply_host_bindings(container, bound_ports) for container in containers]

    def _is_dnated(self, port: PublishedPort) -> bool:
        return any(port in record.dnat_ports for record in self._records.endpoints.values())

    def _list_warnings(self) -> Iterator[Finding]:
        for network in self._listing.networks:
            yield from findings.network_findings(network, self._host_ips)
            enforced = self.find_settings(network.network_id, None).options
            yield from findings.daemon_default_findings(network, self._bridge_defaults, enforced)
        if any(not network.is_internal for network in self._listing.networks):
            used_ips = sum(interface.bridge == DOCKER_GATEWAY for interface in self._list_foreign_interfaces())
            yield from gwbridge_findings(self._listing.bridge_networks, self._bridge_defaults, used_ips)
        if self._bridge_defaults_error and self._listing.networks:
            yield codes.NETWORK_DEFAULTS_UNKNOWN.finding(error=self._bridge_defaults_error)
        unrecorded = self._attachments_by_endpoint().keys() - self._records.endpoints.keys()
        proxies = self._inventory.reverse_proxy_sources.first_result() or ()
        hidden: list[Finding] = []
        for container in self._listing.containers:
            yield from findings.container_findings(container, unrecorded)
            record = self._records.endpoints.get(container.gateway_endpoint)
            hidden += findings.docker_proxy_findings(
                container, record, self.ipv6.proxy_reasons, is_reverse_proxy=container.container_id in proxies
            )
        if hidden and (with_ipv6 := list_ipv6_interfaces()) and with_ipv6 & list_uplinks(self._bridge):
            yield from hidden

    def _explain_unreachable(
        self, client: EndpointReport | None, destination: IPAddress, _service: str
    ) -> Iterator[Finding]:
        if client is None or client["ContainerID"] == EXPOSE or destination in self._host_ips:
            return
        ends = {
            destination,
            *(address.ip for address in map(ip_interface, client["Addresses"]) if destination in address.network),
        }
        macs = self._build_restrictions().isolated_macs
        for attachment in self._list_attachments():
            if attachment.mac in macs and any(address.ip in ends for address in attachment.addresses):
                yield codes.ICC_DISABLED.finding(network=attachment.network_name or attachment.addresses[0].network)
                return
