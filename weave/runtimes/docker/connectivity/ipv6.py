"""Route the IPv6 traffic of Docker containers through the weave bridge, because `docker_gwbridge` has only IPv4.

    outbound   a default route to the host's outbound gateway in the container's subnet, which masquerades
    inbound    DNAT from a published port to the container's weave IP, which keeps the client's address

`docker-proxy` still listens on each port, and serves the ports for which there is a `ProxyReason`. The kernel does not
report new listening sockets, so the containers that publish IPv6 ports are polled.

A container whose own IPv6 firewall restricts only `eth0` loses the route or the ports that would bypass it.
"""

import errno
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf
from pathlib import Path

import trio

from weave.api.control import ContainerAttachment
from weave.cni.netavark import PortMapping
from weave.controllers.containers.ips.exposure import GatewayPurpose, HostExposure
from weave.controllers.containers.namespaces import ContainerNamespace, ManagedNamespaces, raise_first_failure
from weave.controllers.networks.firewall.isolation import NetworkIsolation
from weave.controllers.networks.firewall.vip_gateways import ALLOCATION_TIMEOUT_S
from weave.controllers.networks.registry import DOCKER_PREFIX
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.model.addresses import EVERYWHERE, IPAddress, IPInterface, IPNetwork, ip_address
from weave.model.containers.runtime_containers import PublishedPort
from weave.net.containers.namespace_state import NamespaceRoute, NamespaceScope, NamespaceState
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import RT_TABLE_MAIN
from weave.netlink.replies import read_route
from weave.nft.foreign.reader import has_filter_tables, read_ruleset
from weave.runtimes.docker.connectivity.container_firewall import Ipv6Bypass, find_ipv6_bypass
from weave.runtimes.docker.connectivity.forwarding import Ipv6Forwarding
from weave.runtimes.docker.connectivity.input_rules import InputRules
from weave.runtimes.docker.connectivity.records import ConnectivityRecords
from weave.runtimes.docker.connectivity.state import (
    PROTOCOL_NUMBERS,
    ProxyReason,
    find_ipv4_only_ports,
    list_ipv6_ports,
)
from weave.system.reconciler import Reconciler
from weave.traffic.services.publish.listeners import read_listeners

METRIC = 6790
"""The default route of another network or of a VPN takes precedence."""
EXTERNAL_ADDRESS = ip_address("2000::1")
"""The destination of the route lookup that finds the default route. No packet is sent."""
MIN_POLL_S = 0.2
MAX_POLL_S = 3.0
"""The poll interval is a quarter of the time since a container has changed, within these limits."""
RESYNC_S = 60.0
"""The interval at which the route of a container without IPv6 ports is repaired."""
FIREWALL_DEBOUNCE_S = 0.5
HOLD_S = 15.0
"""How long the IPv6 clients of a starting container wait for its DNAT, before `docker-proxy` may serve them."""


class Ipv6Controller:
    """Owns the IPv6 gateways, default routes and DNAT targets of this host's Docker containers."""

    def __init__(
        self,
        control_socket: Path,
        bridge: str,
        *,
        records: ConnectivityRecords,
        attachments: Callable[[], Sequence[ContainerAttachment]],
        exposure: HostExposure,
        isolation: NetworkIsolation,
        load_dnat: Callable[[], Awaitable[None]],
    ) -> None:
        """`load_dnat` puts the result of `list_dnat_targets` into effect."""
        self.forwarding = Ipv6Forwarding(control_socket, bridge, isolation.apply_rules)
        self.proxy_reasons: dict[PublishedPort, ProxyReason] = {}
        self._records = records
        self._list_attachments = attachments
        self._exposure = exposure
        self._isolation = isolation
        self._load_dnat = load_dnat
        self._namespaces = ManagedNamespaces(NamespaceScope(main_table_metric=METRIC))
        self._reconciler = Reconciler(
            "docker-ipv6", self._reconcile, impact="Docker containers may lack external IPv6", resync_s=RESYNC_S
        )
        self._input_rules = InputRules(
            bridge, lambda: self._reconciler.trigger_at(trio.current_time() + FIREWALL_DEBOUNCE_S)
        )
        self._gateways: dict[IPNetwork, IPAddress] = {}
        self._ports_by_endpoint: dict[str, dict[PublishedPort, ProxyReason | None]] = {}
        """The IPv6 ports as of the last poll, each with the container's reason against DNAT."""
        self._loaded_targets: Sequence[tuple[IPAddress, PortMapping]] = []
        self._firewall_verdicts: dict[str, tuple[Ipv6Bypass, float]] = {}
        """By endpoint, what would bypass the container's firewall, and when to read the rules again."""
        self._held_until: dict[str, float] = {}
        self._changed_at = 0.0
        exposure.snat_gateway_users.subscribe(self._list_subnets)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Reconcile until cancelled."""
        task_status.started()
        self._loaded_targets = self.list_dnat_targets()
        if self._loaded_targets:
            with suppress(WeaveError):  # the table's own reconciler retries, and reports the error
                await self._load_dnat()
        with self._input_rules.watch():
            await self._reconciler.run()

    def trigger(self) -> None:
        """Reconcile, because a container or a record has changed."""
        if self._records.endpoints or self._list_unused_gateway_subnets() or self.forwarding.unforwarded_interfaces:
            self._changed_at = trio.current_time()
            self._namespaces.invalidate_cache()
            self._reconciler.trigger()

    async def prepare(self, endpoint: str) -> None:
        """Add the gateway of a starting container, and the default route once its link is up."""
        for attachment in self._list_routed_attachments():
            if endpoint_of(attachment) == endpoint and attachment.netns is not None:
                with suppress(WeaveError):  # the reconciler retries, and reports the error
                    await self._ensure_gateway(_ipv6_address_of(attachment).network)
                    others = (other for other in self._list_candidates() if other.container == attachment.container)
                    await self._namespaces.apply([attachment, *others], self._desired_state)
                self.trigger()

    def hold_ports(self, endpoint: str) -> None:
        """Keep `docker-proxy` from serving a joining endpoint's IPv6 clients, whose addresses it would hide."""
        record = self._records.endpoints[endpoint]
        if record.network.routes_ipv6 and record.network.allows_ipv6_dnat and record.requested_ports:
            self._held_until[endpoint] = trio.current_time() + HOLD_S

    def is_held(self, endpoint: str) -> bool:
        """Return whether an endpoint's IPv6 ports wait for their DNAT."""
        return trio.current_time() < self._held_until.get(endpoint, -inf)

    def _release_ports(self, polled: Mapping[str, Mapping[PublishedPort, ProxyReason | None]]) -> None:
        """End the holds of the containers whose DNAT is loaded. A starting container may not have its IPv6 yet."""
        containers = {endpoint_of(row): row.container for row in self._list_candidates()}
        decided = {
            container
            for endpoint, container in containers.items()
            if polled.get(endpoint) and ProxyReason.NO_IPV6 not in polled[endpoint].values()
        }
        self._held_until = {
            endpoint: deadline
            for endpoint, deadline in self._held_until.items()
            if self.is_held(endpoint) and containers.get(endpoint) not in decided
        }
        self._isolation.reconcile_restrictions()
        if self._held_until:
            self._reconciler.trigger_at(min(self._held_until.values()))

    def list_dnat_targets(self) -> list[tuple[IPAddress, PortMapping]]:
        """Return the ports that the host must DNAT, each with the container's address."""
        return [
            (
                _ipv6_address_of(attachment).ip,
                PortMapping(port.protocol, port.host_ip, port.host_port, port.container_port),
            )
            for attachment in self._list_routed_attachments()
            for port in self._records.endpoints[endpoint_of(attachment)].dnat_ports
        ]

    def _list_candidates(self) -> list[ContainerAttachment]:
        """Return the interfaces in external IPv6 networks. A default route can move between those of a container."""
        return [
            attachment
            for attachment in (self._list_attachments() if self._records.endpoints else ())
            if (record := self._records.endpoints.get(endpoint_of(attachment))) and not record.network.is_internal
            if any(address.version == 6 for address in attachment.addresses)
        ]

    def _list_routed_attachments(self) -> list[ContainerAttachment]:
        """Return the interface that has the IPv6 default route, for each container that gets one."""
        records = self._records.endpoints

        def rank(attachment: ContainerAttachment) -> tuple[bool, str]:
            return not records[endpoint_of(attachment)].is_gateway, attachment.network_name

        ranked = sorted(self._list_candidates(), key=rank, reverse=True)
        best = {attachment.container: attachment for attachment in ranked}
        return [attachment for attachment in best.values() if records[endpoint_of(attachment)].network.routes_ipv6]

    def _list_subnets(self) -> set[IPNetwork]:
        return {_ipv6_address_of(attachment).network for attachment in self._list_routed_attachments()}

    def _list_unused_gateway_subnets(self) -> set[IPNetwork]:
        """Return the subnets whose gateway no Docker container uses, including those of a previous router process."""
        stored = {subnet for subnet in self._exposure.snat_gateway_subnets if subnet.version == 6}
        return stored.union(self._gateways) - self._list_subnets()

    async def _reconcile(self) -> None:
        errors: dict[str, WeaveError] = {}
        for subnet, container in {
            _ipv6_address_of(row).network: row.container for row in self._list_routed_attachments()
        }.items():
            try:
                await self._ensure_gateway(subnet)
            except EnvironmentFailure as exc:
                errors[container] = exc
        errors = await self._namespaces.sync(self._list_candidates(), self._desired_state) | errors
        await self._sync_dnat()
        if unused := self._list_unused_gateway_subnets():
            await self._exposure.sync_snat_gateways()
            self._gateways = {
                subnet: ip for subnet, ip in self._gateways.items() if subnet not in unused - self._list_subnets()
            }
        if not any(network.routes_ipv6 for network in self._records.networks.values()):
            subnets = (
                self._exposure.exposed_subnets
                | self._exposure.snat_gateway_subnets
                | self._exposure.vip_gateway_subnets
            )
            if all(subnet.version == 4 for subnet in subnets):
                await self.forwarding.release()
        if errors or any(self._ports_by_endpoint.values()):
            now = trio.current_time()
            self._reconciler.trigger_at(now + min(max((now - self._changed_at) / 4, MIN_POLL_S), MAX_POLL_S))
        raise_first_failure(errors)

    async def _ensure_gateway(self, subnet: IPNetwork) -> None:
        try:
            with trio.fail_after(ALLOCATION_TIMEOUT_S):
                self._gateways[subnet] = (await self._exposure.ensure_gateway(GatewayPurpose.OUTBOUND, subnet)).ip
        except (WeaveError, trio.TooSlowError) as exc:
            raise EnvironmentFailure(f"cannot allocate a gateway IP in {subnet}: {str(exc) or 'timed out'}") from exc
        await self._isolation.ensure_rules_loaded()
        await self.forwarding.enable()

    async def _desired_state(self, netns: ContainerNamespace) -> NamespaceState:
        macs = {attachment.mac for attachment in netns.attachments}
        attachment = next((routed for routed in self._list_routed_attachments() if routed.mac in macs), None)
        if attachment is None:
            return NamespaceState(cache_s=RESYNC_S / 2)
        link = netns.require_link(attachment)
        record = self._records.endpoints[endpoint_of(attachment)]
        gateway = self._gateways.get(_ipv6_address_of(attachment).network)
        if gateway is None:
            raise LocalError("the container has no IPv6 gateway")
        ports = list_ipv6_ports(record)
        if await netns.run(partial(_find_route_ifindex, gateway)) != link.index:
            self._ports_by_endpoint[endpoint_of(attachment)] = dict.fromkeys(ports, ProxyReason.NO_IPV6)
            raise LocalError("the container has disabled IPv6, or has no route to its IPv6 subnet yet")
        bypass = await self._find_bypass(netns, endpoint_of(attachment), link.name, ports)
        reasons: Mapping[PublishedPort, ProxyReason | None] = dict.fromkeys(ports, ProxyReason.OLD_NETWORK)
        if ports and record.network.allows_ipv6_dnat:
            reasons = await netns.run(partial(_inspect_ports, link.index, attachment, ports))
            reasons = {**reasons, **dict.fromkeys(bypass.ports, ProxyReason.OWN_FIREWALL)}
        self._ports_by_endpoint[endpoint_of(attachment)] = dict(reasons)
        routes = [] if bypass.is_outbound else [NamespaceRoute(RT_TABLE_MAIN, EVERYWHERE[6], link.index, gateway)]
        return NamespaceState(routes=routes, cache_s=0.0 if ports else RESYNC_S / 2)

    async def _find_bypass(
        self, netns: ContainerNamespace, endpoint: str, interface: str, ports: Sequence[PublishedPort]
    ) -> Ipv6Bypass:
        if not await netns.run(partial(has_filter_tables, [6])):
            return Ipv6Bypass()
        bypass, expires_at = self._firewall_verdicts.get(endpoint, (Ipv6Bypass(), -inf))
        if trio.current_time() >= expires_at:
            bypass = await netns.run(lambda: find_ipv6_bypass(read_ruleset(), interface, ports))
            self._firewall_verdicts[endpoint] = bypass, trio.current_time() + RESYNC_S / 2
        return bypass

    async def _sync_dnat(self) -> None:
        routed = set(map(endpoint_of, self._list_routed_attachments()))
        self._ports_by_endpoint = {key: ports for key, ports in self._ports_by_endpoint.items() if key in routed}
        self._firewall_verdicts = {key: row for key, row in self._firewall_verdicts.items() if key in routed}
        polled = dict(self._ports_by_endpoint)
        candidates = [port for ports in polled.values() for port, reason in ports.items() if reason is None]
        failure: WeaveError | None = None
        try:
            restricted = await self._input_rules.find_restricted(candidates)
        except WeaveError as exc:
            restricted, failure = set(candidates), exc  # DNAT would bypass the rules that cannot be read
        await self._apply_dnat(polled, restricted)
        if failure is not None:
            raise failure

    async def _apply_dnat(
        self, polled: Mapping[str, Mapping[PublishedPort, ProxyReason | None]], restricted: Iterable[PublishedPort]
    ) -> None:
        reasons = {port: reason for ports in polled.values() for port, reason in ports.items() if reason is not None}
        self.proxy_reasons = reasons | dict.fromkeys(restricted, ProxyReason.INPUT_RESTRICTS)
        is_closing = False
        for endpoint in polled.keys() & self._records.endpoints.keys():
            dnat_ports = tuple(port for port in polled[endpoint] if port not in self.proxy_reasons)
            closed = tuple(port for port, reason in polled[endpoint].items() if reason is ProxyReason.OWN_FIREWALL)
            record = self._records.endpoints[endpoint]
            self._records.endpoints[endpoint] = replace(record, dnat_ports=dnat_ports, closed_ports=closed)
            is_closing |= not set(closed) <= set(record.closed_ports)
        if is_closing:  # before the DNAT ends
            await self._isolation.ensure_rules_loaded()
        if (targets := self.list_dnat_targets()) != self._loaded_targets:
            await self._load_dnat()
            self._loaded_targets = targets
        self._release_ports(polled)
        await self._records.save()


def endpoint_of(attachment: ContainerAttachment) -> str:
    """Return the id of an attachment's Docker endpoint."""
    return (attachment.network or "").removeprefix(DOCKER_PREFIX)


def _ipv6_address_of(attachment: ContainerAttachment) -> IPInterface:
    return next(address for address in attachment.addresses if address.version == 6)


def _inspect_ports(
    ifindex: int, attachment: ContainerAttachment, ports: Sequence[PublishedPort]
) -> dict[PublishedPort, ProxyReason | None]:
    """Return each port with the reason why the container cannot serve it after DNAT. Blocking, in the container."""
    if _find_route_ifindex(EXTERNAL_ADDRESS) not in (None, ifindex):
        return dict.fromkeys(ports, ProxyReason.OTHER_ROUTE)
    protocols = {PROTOCOL_NUMBERS[port.protocol] for port in ports if port.protocol != "sctp"}
    addresses = [address.ip for address in attachment.addresses if address.version == 6]
    try:
        ipv4_only = find_ipv4_only_ports(read_listeners(protocols), addresses)
    except EnvironmentFailure:
        return dict.fromkeys(ports, ProxyReason.UNKNOWN_SERVER)
    return {
        port: ProxyReason.IPV4_SERVER if (PROTOCOL_NUMBERS[port.protocol], port.container_port) in ipv4_only else None
        for port in ports
    }


def _find_route_ifindex(destination: IPAddress) -> int | None:
    with Netlink() as netlink:
        try:
            route = read_route(netlink.query(messages.get_route(destination), "look up a route"))
        except NetlinkFailure as exc:
            if exc.code == errno.ENETUNREACH:
                return None
            if exc.code not in (errno.EHOSTUNREACH, errno.EACCES, errno.EINVAL):
                raise
            return 0  # a route that rejects
    return 0 if route is None else route.ifindex
