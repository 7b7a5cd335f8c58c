"""The network driver for Podman: serve netavark's requests `create`, `setup` and `teardown`.

netavark leaves the default route, DNS and published ports to a plugin. So the host is the containers' gateway, and the
router intercepts their DNS queries. `setup` normally returns no name server: Podman then writes the container's
resolv.conf as it would without weave, with `--dns` or the host's servers, or with aardvark-dns of a bridge network.
"""

import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from weave.api.address_request import AddressRequest, DynamicIpRequest, StaticIpRequest
from weave.api.control import AttachSpec, ContainerAttachment, DetachSpec, SpecRoute
from weave.cni import netavark
from weave.cni.errors import ErrorCode
from weave.cni.netavark import PodmanNetwork, SetupRequest
from weave.cni.netconf import NetConf
from weave.cni.reading import JsonFields, decode_cni_config
from weave.cni.request import CniCall, CniCommand, RawCniRequest, cni_call_from_environment
from weave.controllers.cni.readiness import CniAddPreconditions
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.containers.ips.exposure import GatewayPurpose, HostExposure
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.records import ipam_owner_id
from weave.controllers.containers.rollback import rollback_on_error
from weave.controllers.networks.controller import NetworkController
from weave.controllers.networks.registry import PODMAN_PREFIX, NetworkEntry
from weave.controllers.networks.spec import NetworkSpec, parse_options
from weave.errors import LocalError
from weave.model.addresses import EVERYWHERE, IPAddress, IPInterface, IPNetwork, ip_interface, ip_network
from weave.net.plan import MULTICAST
from weave.runtimes.podman.controller import PodmanController
from weave.runtimes.podman.identity import is_container_id
from weave.runtimes.podman.labels import PodmanLabelController
from weave.runtimes.published_ports.controller import PublishedPortController


class NetavarkPlugin:
    """Handles the requests of netavark and Podman."""

    def __init__(
        self,
        *,
        networks: NetworkController,
        controller: PodmanController,
        labels: PodmanLabelController,
        containers: AttachmentManager,
        address_manager: AddressManager,
        exposure: HostExposure,
        ports: PublishedPortController,
        readiness: CniAddPreconditions,
        dns_domain: str,
        upstream_servers: Callable[[], Sequence[str]],
    ) -> None:
        """`dns_domain` is empty if DNS is disabled. `upstream_servers` returns the host's name servers."""
        self._network_controller = networks
        self._controller = controller
        self._attachment_manager = containers
        self._address_manager = address_manager
        self._host_exposure = exposure
        self._published_ports = ports
        self._cni_add_preconditions = readiness
        self._dns_domain = dns_domain.rstrip(".")
        self._upstream_servers = upstream_servers
        self.labels = labels
        self.components = (controller.component, labels.component)

    async def handle_request(self, request: RawCniRequest) -> str:
        """Handle a netavark `create`, `setup` or `teardown` request; return the output of the plugin."""
        if request.environment.get("CNI_COMMAND") == netavark.CREATE:
            return json.dumps(await self._create_network(decode_cni_config(request.stdin)))
        call = cni_call_from_environment(request, NetConf("", ""))
        if call.command is CniCommand.ADD:
            return json.dumps(await self._set_up(call, netavark.parse_setup_request(decode_cni_config(request.stdin))))
        if call.command is not CniCommand.DEL:
            raise LocalError(f"the netavark plugin does not support the CNI command {call.command.value}")
        await self._tear_down(call)
        return ""

    # -- networks -----------------------------------------------------------------------------------------------------

    async def _create_network(self, definition: JsonFields) -> dict[str, object]:
        network = netavark.parse_create_request(definition)
        await self._network_controller.registry.remove(
            PODMAN_PREFIX + network.name
        )  # a removed network of the same name
        allocator = self._network_controller.subnet_allocator
        spec = self._network_to_spec(network)
        if spec.requested_subnets:
            await self._controller.withdraw_removed_networks()
        allocator.check_host_scope_not_shared(spec.options, spec.requested_subnets)
        name = self._network_controller.registry.cluster_wide_network_name(spec.name, spec.options)
        allocator.check_subnets_unused(spec.requested_subnets, name)
        subnets = self._choose_subnets(spec)
        with allocator.reserve_subnets(spec, subnets):
            await self._controller.register_network(network.name, self._build_network_entry(network, subnets))
        is_explicit = network.subnets or allocator.exclude_shared_subnets(subnets)
        return netavark.build_create_response(definition, subnets if is_explicit else (), has_dns=network.has_dns)

    def _network_to_spec(self, network: PodmanNetwork) -> NetworkSpec:
        allocator = self._network_controller.subnet_allocator
        available = {range_.version for range_ in allocator.ipam_ranges}
        if network.is_ipv6_enabled:
            allocator.require_range_for_ip_version(6)
        versions = {subnet.version for subnet in network.subnets} or {min(available, default=4)}
        return NetworkSpec(
            name=network.name,
            ip_versions=frozenset(available if network.is_ipv6_enabled else versions),
            requested_subnets=self._require_subnets_in_range(network),
            options=parse_options(network.options),
            is_internal=network.is_internal,
            is_from_compose=network.is_from_compose,
        )

    def _require_subnets_in_range(self, network: PodmanNetwork) -> tuple[IPNetwork, ...]:
        if not self._address_manager.has_ipam_range:
            raise LocalError("this router has no IPAM (--ipalloc-range none), which Podman's networks need")
        for subnet in network.subnets:
            self._network_controller.subnet_allocator.check_subnet_in_range(subnet)
        return network.subnets

    def _choose_subnets(self, spec: NetworkSpec) -> tuple[IPNetwork, ...]:
        """Return one subnet of each IP version. Podman accepts `--ipv6` together with a single `--subnet`."""
        allocator = self._network_controller.subnet_allocator
        subnets = allocator.choose_subnets(spec)
        remainder = replace(
            spec,
            ip_versions=spec.ip_versions - {subnet.version for subnet in subnets},
            requested_subnets=(),
            options=replace(spec.options, wants_dedicated_subnet=bool(allocator.exclude_shared_subnets(subnets))),
        )
        return (*subnets, *allocator.choose_subnets(remainder))

    def _build_network_entry(self, network: PodmanNetwork, subnets: Sequence[IPNetwork]) -> NetworkEntry:
        options = parse_options(network.options)
        name = self._network_controller.registry.cluster_wide_network_name(network.name, options)
        dedicated = self._network_controller.subnet_allocator.exclude_shared_subnets(subnets)
        return NetworkEntry(
            name,
            dedicated,
            is_internal=network.is_internal,
            is_shared_by_default=options.is_shared_by_default(dedicated),
            has_automatic_subnets=bool(dedicated) and network.has_automatic_subnets,
        )

    # -- containers ---------------------------------------------------------------------------------------------------

    async def _set_up(self, call: CniCall, request: SetupRequest) -> dict[str, object]:
        network = request.network
        subnets = self._require_subnets_in_range(network) or self._address_manager.default_subnets
        self._cni_add_preconditions.require_policy_enforced(ErrorCode.TRY_AGAIN)
        await self._attachment_manager.refuse_if_attached(call.container, call.interface)
        with self._controller.keep_network_during_setup(network.name, subnets):
            async with rollback_on_error() as undo:
                undo.push_async_callback(self._tear_down, call)
                await self._network_controller.registry.put(
                    PODMAN_PREFIX + network.name, self._build_network_entry(network, subnets)
                )
                await self._network_controller.isolation.ensure_rules_loaded()  # before a gateway enables IP forwarding
                requested = [*map(ip_network, request.static_ips), *subnets]
                with self._network_controller.allocation_timeouts.explain(subnets[0], requested):
                    gateways = await self._ensure_gateways(subnets) if network.has_default_route else []
                    attachment = await self._attach_container(call, request, subnets, gateways)
                await self._published_ports.publish(call.container, call.interface, request.port_mappings)
                name_servers, search_domains = await self._set_up_dns(call, network, attachment, gateways)
        return netavark.build_setup_response(attachment, gateways, name_servers, search_domains)

    async def _tear_down(self, call: CniCall) -> None:
        await self._attachment_manager.detach(DetachSpec(call.container, call.interface))
        self._controller.stop_stale_dns_interception()
        await self._published_ports.publish(call.container, call.interface, ())
        self._controller.reconciler.trigger()

    async def _ensure_gateways(self, subnets: Sequence[IPNetwork]) -> list[IPAddress]:
        return [(await self._host_exposure.ensure_gateway(GatewayPurpose.OUTBOUND, subnet)).ip for subnet in subnets]

    async def _attach_container(
        self, call: CniCall, request: SetupRequest, subnets: Sequence[IPNetwork], gateways: Sequence[IPAddress]
    ) -> ContainerAttachment:
        attachment = await self._attachment_manager.attach(
            AttachSpec(
                container=call.container,
                netns=Path(call.netns),
                interface=call.interface,
                address_requests=await self._request_addresses(call, request, subnets),
                fqdns=self._network_controller.dns_interceptor.names_to_fqdns(
                    request.list_dns_names(self._has_dedicated_subnet(subnets))
                ),
                mac=request.mac or None,
                mtu=request.network.mtu,
                routes=request.network.routes,
                routes_if_absent=_build_routes(call.interface, subnets, gateways),
                multicast_route=False,
                labels=await self.labels.read_labels(call.container) if is_container_id(call.container) else {},
                network=PODMAN_PREFIX + request.network.name,
                network_name=request.network.name,
                fail_if_exists=True,
            )
        )
        addresses = [address.ip for address in attachment.addresses]
        await self._network_controller.previous_addresses.record_preferred_ips(request.container_name, addresses)
        return attachment

    async def _request_addresses(
        self, call: CniCall, request: SetupRequest, subnets: Sequence[IPNetwork]
    ) -> tuple[AddressRequest, ...]:
        """Return the requests for the static IPs. In each other subnet, try to claim the container's previous IP."""
        static = [_add_prefix_length(address, subnets, request.network.name) for address in request.static_ips]
        for static_ip in static:
            self._network_controller.subnet_allocator.check_static_ip(static_ip.ip, static_ip.network)
        dynamic = [subnet for subnet in subnets if all(address.network != subnet for address in static)]
        previous = self._network_controller.previous_addresses
        for subnet in dynamic:
            for address in previous.find_preferred_ips(subnet, [request.container_name]).values():
                await previous.reallocate_previous_ip(ipam_owner_id(call.container, call.interface), address, subnet)
        return (*map(StaticIpRequest, static), *map(DynamicIpRequest, dynamic))

    async def _set_up_dns(
        self, call: CniCall, network: PodmanNetwork, attachment: ContainerAttachment, gateways: Sequence[IPAddress]
    ) -> tuple[list[IPAddress], list[str]]:
        """Intercept the container's DNS queries; return the name servers and search domains for its resolv.conf."""
        bridge = self._address_manager.bridge_ip
        if not self._dns_domain or not network.has_dns or bridge is None:
            return [], []
        is_intercepted = await self._controller.intercept_dns(attachment.mac, Path(call.netns))
        is_isolated = self._has_dedicated_subnet([address.network for address in attachment.addresses])
        is_scoped = not is_intercepted if is_isolated else network.qualifies_dns_aliases
        search_domains = [*([f"{network.name}.{self._dns_domain}"] if is_scoped else []), self._dns_domain]
        needs_forwarder = network.is_from_earlier_release or not netavark.can_use_host_name_servers(
            self._upstream_servers()
        )
        if is_intercepted and (network.is_internal or not needs_forwarder):
            return [], search_domains
        if not gateways:
            requests = tuple(map(StaticIpRequest, attachment.addresses))
            route = (ip_network(bridge.ip), None)
            await self._attachment_manager.attach(
                AttachSpec(
                    call.container,
                    Path(call.netns),
                    call.interface,
                    requests,
                    multicast_route=False,
                    routes_if_absent=(route,),
                )
            )
        return [gateways[0] if gateways and is_isolated else bridge.ip], search_domains

    def _has_dedicated_subnet(self, subnets: Sequence[IPNetwork]) -> bool:
        return bool(self._network_controller.subnet_allocator.exclude_shared_subnets(subnets))


def _build_routes(interface: str, subnets: Sequence[IPNetwork], gateways: Sequence[IPAddress]) -> tuple[SpecRoute, ...]:
    """Return the default and multicast routes. Each network adds its own, so that any network can be disconnected."""
    metric = (("priority", netavark.default_route_metric(interface)),)
    routes: list[SpecRoute] = [(EVERYWHERE[gateway.version], gateway, metric) for gateway in gateways]
    if any(subnet.version == 4 for subnet in subnets):
        routes.append((MULTICAST, None, metric))
    return tuple(routes)


def _add_prefix_length(address: IPAddress, subnets: Sequence[IPNetwork], network_name: str) -> IPInterface:
    for subnet in subnets:
        if address in subnet:
            return ip_interface(f"{address}/{subnet.prefixlen}")
    raise LocalError(
        f"the static IP {address} is outside the network {network_name}; choose an address in "
        f"{' or '.join(map(str, subnets))}"
    )
