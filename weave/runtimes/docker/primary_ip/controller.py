"""Keep the table `weave_primary` (`ruleset`) in each container of the Docker driver."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from math import inf

import trio

from weave.api.control import ContainerAttachment
from weave.controllers.component import Component
from weave.controllers.containers.foreign_interfaces import ForeignInterfaceTracker
from weave.controllers.containers.namespaces import ContainerNamespace, ManagedNamespaces, raise_first_failure
from weave.controllers.networks.controller import NetworkController
from weave.controllers.networks.registry import DOCKER_PREFIX
from weave.model.addresses import IPNetwork
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY, ForeignInterface
from weave.net.containers.namespace_state import NamespaceScope, NamespaceState
from weave.net.host.inspection import list_addresses
from weave.netlink.connection import Netlink
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.messages import deprecate_address
from weave.netlink.replies import NetworkDevice
from weave.nft.conntrack import StaleEntryFilter, delete_stale
from weave.nft.foreign.reader import read_snat_ruleset
from weave.nft.header_rewrites import can_rewrite_headers
from weave.nft.hooks import PRIMARY_IP
from weave.runtimes.docker.primary_ip.ruleset import has_missed_dnat, primary_ip_table
from weave.runtimes.docker.primary_ip.state import ContainerNat, plan_nat
from weave.runtimes.docker.primary_ip.vpn import (
    SourcesByTunnel,
    VpnEndpoint,
    find_masqueraded_sources,
    has_stale_snat,
    is_tunnel,
)
from weave.system.reconciler import Reconciler

DEBOUNCE_S = 0.1
"""Lets the steps of a container's start share one run of nft."""
REPAIR_INTERVAL_S = 15.0
"""How long the table can lag behind a container's `nft flush ruleset`, tunnels and NAT rules. Each repair enters all
containers."""


class PrimaryIpController:
    """Requests the DNAT to each container's primary IP, and the masquerading of its VPN clients."""

    def __init__(
        self,
        attachments: Callable[[], Sequence[ContainerAttachment]],
        foreign_interfaces: ForeignInterfaceTracker,
        networks: NetworkController,
        *,
        masquerades_vpn_clients: bool,
    ) -> None:
        self._attachments = attachments
        self._foreign_interfaces = foreign_interfaces
        self._networks = networks
        self._masquerades_vpn_clients = masquerades_vpn_clients
        self._nat_by_container: Mapping[str, ContainerNat] = {}
        self._next_repair_at = -inf
        self._namespaces = ManagedNamespaces(NamespaceScope(tables=[PRIMARY_IP]))
        self._reconciler = Reconciler(
            "docker-primary-ip",
            self._reconcile,
            impact="published ports miss the servers on a container's own IP, and VPN clients miss other containers",
            debounce_s=DEBOUNCE_S,
        )
        foreign_interfaces.on_interfaces_changed.subscribe(self._reconciler.trigger)
        networks.registry.on_changed.subscribe(self._reconciler.trigger)

    @property
    def component(self) -> Component:
        """Return the task and the handler that the router runs for this controller."""
        return Component(name="primary IPs", tasks=(self._run,), on_containers_changed=self._reconciler.trigger)

    def find_nat(self, container: str) -> ContainerNat | None:
        """Return the NAT of a container; None if the container has no weave interface."""
        return self._nat_by_container.get(container)

    async def _run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()  # the first pass after an upgrade runs nft in every container
        await self._reconciler.run()

    async def _reconcile(self) -> None:
        before, planned = self._nat_by_container, self._plan()
        self._nat_by_container = planned
        self._namespaces.adopt(nat.primary_attachment for key, nat in planned.items() if nat != before.get(key))
        if trio.current_time() >= self._next_repair_at:
            self._next_repair_at = (trio.current_time() // REPAIR_INTERVAL_S + 1) * REPAIR_INTERVAL_S
            self._namespaces.invalidate_cache()
        if planned:
            self._reconciler.trigger_at(self._next_repair_at)
        attachments = [nat.primary_attachment for nat in planned.values()]
        raise_first_failure(await self._namespaces.sync(attachments, self._desired_state))

    def _plan(self) -> dict[str, ContainerNat]:
        attachments = [row for row in self._attachments() if (row.network or "").startswith(DOCKER_PREFIX)]
        by_container: dict[str, list[ContainerAttachment]] = {}
        for attachment in attachments:
            by_container.setdefault(attachment.container, []).append(attachment)
        foreign: dict[str, list[ForeignInterface]] = {}
        for interface in self._foreign_interfaces.interfaces:
            foreign.setdefault(interface.container, []).append(interface)
        previous_ips = self._networks.previous_addresses.find_secondary_ips(row.addresses for row in attachments)
        internal_networks = self._networks.registry.internal_network_names()
        inherited_ips = self._networks.previous_addresses.list_inherited_ips()
        return {
            container: replace(
                plan_nat(interfaces, foreign.get(container, ()), previous_ips, internal_networks),
                has_inherited_ip=any(address.ip in inherited_ips for row in interfaces for address in row.addresses),
            )
            for container, interfaces in by_container.items()
        }

    async def _desired_state(self, netns: ContainerNamespace) -> NamespaceState:
        nat = self._nat_by_container[netns.attachments[0].container]
        return await build_namespace_state(nat, netns, masquerades_vpn_clients=self._masquerades_vpn_clients)


async def build_namespace_state(
    nat: ContainerNat, netns: ContainerNamespace, *, masquerades_vpn_clients: bool
) -> NamespaceState:
    """Return the desired state of one container; raise `LocalError` until Docker has moved the interface."""
    primary = netns.require_link(nat.primary_attachment, must_be_up=False)
    is_in_bridge_network = any(gateway.bridge != DOCKER_GATEWAY for gateway in nat.gateways)
    gateway_macs = {gateway.mac for gateway in nat.gateways}
    tunnels = [link for link in netns.links if masquerades_vpn_clients and is_tunnel(link)]
    vpn = await netns.run(partial(_read_vpn_endpoint, tunnels, primary)) if tunnels else None
    vpn_sources = await trio.to_thread.run_sync(find_masqueraded_sources, vpn) if vpn else {}
    table = primary_ip_table(
        nat,
        primary.index,
        vpn_sources,
        await netns.run(partial(_list_gateway_subnets, nat)) if is_in_bridge_network else (),
        can_rewrite_headers=can_rewrite_headers(netns.descriptor),
    )
    return NamespaceState(
        tables=[table],
        # A strict filter would follow the reply routes of the primary IP.
        loose_rp_filter_ifindexes=[link.index for link in netns.links if link.mac in gateway_macs],
        after_table_loaded=partial(_correct_flows, nat, vpn, vpn_sources),
        cache_s=inf,
    )


def _list_gateway_subnets(nat: ContainerNat) -> list[IPNetwork]:
    with Netlink() as netlink:
        return [row.cidr.network for row in list_addresses(netlink) if row.cidr.ip in nat.primary_by_gateway_ip]


def _read_vpn_endpoint(tunnels: Sequence[NetworkDevice], primary: NetworkDevice) -> VpnEndpoint:
    with Netlink() as netlink:
        addresses = list_addresses(netlink)
    return VpnEndpoint(
        rules=read_snat_ruleset(),
        tunnel_ips={link.name: [row.cidr.ip for row in addresses if row.ifindex == link.index] for link in tunnels},
        weave_interface=primary.name,
        weave_ips=[row.cidr.ip for row in addresses if row.ifindex == primary.index and not row.cidr.is_link_local],
        local_ips={row.cidr.ip for row in addresses},
    )


def _correct_flows(nat: ContainerNat, vpn: VpnEndpoint | None, vpn_sources: SourcesByTunnel) -> None:
    """Deprecate the previous IPs, because IPv6 sends from the newest address. Delete the flows with outdated NAT."""
    with Netlink() as netlink:
        for address in list_addresses(netlink):
            if address.cidr.version == 6 and address.cidr.ip in nat.primary_by_previous_ip:
                netlink.run([deprecate_address(address.ifindex, address.cidr)], "deprecate a previous IP")
    with Netlink(NETLINK_NETFILTER) as netlink:
        delete_stale(netlink, StaleEntryFilter(partial(has_missed_dnat, nat), frozenset(nat.dnat_targets)))
        if vpn is not None:
            delete_stale(netlink, StaleEntryFilter(partial(has_stale_snat, vpn, vpn_sources)))
