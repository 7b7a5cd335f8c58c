"""Load the rules that isolate networks from each other (tables `weave_walls`).

The rules for a network are loaded before its first container is connected. A container's bridge port is added to the
rules within a second; only the rules for multicast and link-local IPv6 match on ports.
"""

import socket
from collections.abc import Iterator
from contextlib import suppress
from math import ceil

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.report import EndpointReport
from weave.api.text.hosts import EXPOSE
from weave.controllers.component import CheckInputs, Component
from weave.controllers.containers.ips.exposure import HostExposure
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.networks.firewall.isolation_ruleset import (
    DOCKER_BRIDGES,
    HostIsolationConfig,
    Ports,
    isolation_tables,
)
from weave.controllers.networks.firewall.restrictions import Restrictions
from weave.controllers.networks.registry import NetworkRegistry
from weave.hooks import QueryHook
from weave.model.addresses import IPAddress, IPNetwork, ip_interface, is_subnet_of
from weave.model.networks import outermost_subnets
from weave.net.host import inspection
from weave.net.naming import host_veth_name
from weave.netlink.connection import Netlink
from weave.nft.hooks import BRIDGED_ISOLATION, ROUTED_ISOLATION, is_quotable_ifname
from weave.nft.managed import ManagedTable
from weave.nft.table import Table

DEBOUNCE_S = 0.5
"""The debounce interval for reloading the nftables rules. Each load takes about 10 ms."""
RESYNC_S = 60.0
"""The interval at which the host's bridges are read again."""


class NetworkIsolation:
    """Reconciles the nftables tables `weave_walls`, which isolate networks from each other."""

    def __init__(
        self,
        networks: NetworkRegistry,
        containers: AttachmentManager,
        bridge: str,
        mac: str,
        exposure: HostExposure,
        ranges: tuple[IPNetwork, ...],
    ) -> None:
        """`mac` is the MAC of the bridge."""
        self.restriction_sources = QueryHook[[], Restrictions]()
        self._registry = networks
        self._attachment_manager = containers
        self._bridge = bridge
        self._bridge_mac = mac
        self._host_exposure = exposure
        self._container_ranges = ranges
        self._managed_table = ManagedTable(
            "docker-isolation",
            (BRIDGED_ISOLATION, ROUTED_ISOLATION),
            self._build_tables,
            impact="containers of different networks may reach each other",
            debounce_s=DEBOUNCE_S,
        )
        self._isolated_subnets: frozenset[IPNetwork] = frozenset()
        """The isolated subnets as of the latest reconciliation."""
        self._ranges_blocked_from_lan: tuple[IPNetwork, ...] = ()
        self._vip_subnets: frozenset[IPNetwork] = frozenset()
        self._unforwarded_interfaces: frozenset[str] = frozenset()
        self._lan_facing_bridges: frozenset[str] | None = None
        self._resync_at = 0.0
        self._built_restrictions = Restrictions()
        self._loaded_restrictions = Restrictions()
        self._managed_table.on_applied.subscribe(self._confirm_restrictions)
        networks.on_changed.subscribe(self.schedule_reconcile)
        exposure.on_bridge_addresses_published.subscribe(lambda _addresses: self.schedule_reconcile())

    @property
    def component(self) -> Component:
        """Return the task that the router runs for network isolation."""
        return Component(
            name="network isolation",
            tasks=(self._managed_table.run,),
            check=CheckInputs(explain_unreachable=self._explain_unreachable),
            on_containers_changed=self.schedule_reconcile,
        )

    def schedule_reconcile(self) -> None:
        """Reconcile the isolation rules, because networks, containers or exposed subnets may have changed."""
        self._managed_table.trigger()

    async def ensure_rules_loaded(self) -> None:
        """Wait until all networks are isolated; raise `EnvironmentFailure` if the rules cannot be loaded."""
        if (
            self._managed_table.loaded_table(ROUTED_ISOLATION) is None
            or not self._registry.isolated_subnets() <= self._isolated_subnets
            or self._ranges_to_block_from_lan() != self._ranges_blocked_from_lan
            or not self._read_restrictions() == self._built_restrictions == self._loaded_restrictions
        ):
            await self._managed_table.apply()

    def reconcile_restrictions(self) -> None:
        """Reconcile without the debounce, if the answer of `restriction_sources` has changed."""
        if self._read_restrictions() != self._built_restrictions:
            self._managed_table.reconciler.trigger_at(trio.current_time())

    def _read_restrictions(self) -> Restrictions:
        return self.restriction_sources.first_result() or Restrictions()

    def _confirm_restrictions(self) -> None:
        self._loaded_restrictions = self._built_restrictions

    def set_vip_forwarding(self, subnets: frozenset[IPNetwork], unforwarded_interfaces: frozenset[str]) -> None:
        """Set the subnets that the host forwards only for VIPs, and the interfaces that it must not connect."""
        self._vip_subnets = subnets
        self._unforwarded_interfaces = unforwarded_interfaces

    async def apply_rules(self) -> None:
        """Load the current rules; raise `EnvironmentFailure` if that fails."""
        await self._managed_table.apply()

    def _ranges_to_block_from_lan(self) -> tuple[IPNetwork, ...]:
        """Return the ranges to close to the LAN. A host forwards for Podman and for VIPs without `weave expose`."""
        exposed = self._host_exposure.exposed_subnets
        unexposed = [subnet for subnet in self._vip_subnets if not any(is_subnet_of(subnet, net) for net in exposed)]
        if unexposed or self._registry.local_podman_networks or self._host_exposure.snat_gateway_subnets:
            return tuple(outermost_subnets([*self._container_ranges, *unexposed]))
        return ()

    def _explain_unreachable(
        self, client: EndpointReport | None, destination: IPAddress, _service: str
    ) -> Iterator[Finding]:
        if client is None or client["ContainerID"] == EXPOSE:
            return
        networks = self._registry.network_map
        sources = [*map(ip_interface, client["Addresses"])]
        if networks.is_isolated_from([source.network for source in sources], destination):
            client_network = networks.name_of(sources[0].ip)
            server_network = networks.name_of(destination)
            yield codes.NETWORKS_ISOLATED.finding(
                destination=destination,
                network=server_network,
                client_network=f"the network {client_network}" if client_network else "the common subnet",
            )

    def _build_tables(self) -> list[Table]:
        now = trio.current_time()
        if now >= self._resync_at or self._lan_facing_bridges is None:
            self._lan_facing_bridges = _list_lan_facing_bridges() if _has_docker() else None
            self._resync_at = ceil(now + RESYNC_S)
        self._managed_table.reconciler.trigger_at(self._resync_at)
        self._isolated_subnets = self._registry.isolated_subnets()
        self._ranges_blocked_from_lan = self._ranges_to_block_from_lan()
        self._built_restrictions = self._read_restrictions()
        return isolation_tables(
            self._isolated_subnets,
            self._list_bridge_ports(),
            HostIsolationConfig(
                self._bridge,
                self._bridge_mac,
                self._host_exposure.exposed_subnets,
                self._lan_facing_bridges,
                self._ranges_blocked_from_lan,
                self._container_ranges,
                self._unforwarded_interfaces,
                self._built_restrictions,
            ),
            self._registry.network_map.siblings,
        )

    def _list_bridge_ports(self) -> Ports:
        """Return the bridge ports of the local containers in each isolated subnet."""
        by_subnet: dict[IPNetwork, list[str]] = {}
        for attachment in self._attachment_manager.attachments() if self._isolated_subnets else ():
            for address in attachment.addresses:
                if address.network in self._isolated_subnets:
                    by_subnet.setdefault(address.network, []).append(
                        host_veth_name(attachment.container, attachment.interface)
                    )
        return by_subnet


def _has_docker() -> bool:
    for name in DOCKER_BRIDGES:
        with suppress(OSError):
            return socket.if_nametoindex(name) > 0
    return False


def _list_lan_facing_bridges() -> frozenset[str]:
    with Netlink() as netlink:
        return frozenset(filter(is_quotable_ifname, inspection.uplink_bridges(netlink)))
