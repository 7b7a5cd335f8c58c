"""Load the nftables tables that drop VXLAN from unknown hosts and masquerade the subnets of `weave expose`."""

import logging
from collections.abc import Mapping
from functools import partial
from math import inf

import trio

from weave.logs import fields
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, ip_address
from weave.model.networks import Siblings
from weave.net import naming
from weave.net.firewall.ruleset import (
    HAIRPIN,
    LOCAL,
    PROVED,
    VTEPS,
    is_stale_masquerade,
    nat_table,
    parse_masqueraded_subnets,
    parse_sibling_subnets,
    vxlan_filter_table,
)
from weave.net.host.namespace import run_in_netns
from weave.net.model import DatapathConfig
from weave.netlink.codec import read_text
from weave.nft.conntrack import RETRY_WINDOW_S, ConntrackCleaner, StaleEntryFilter
from weave.nft.header_rewrites import FORBIDDEN, can_rewrite_headers
from weave.nft.hooks import GUARD, NAT, TableName
from weave.nft.kernel import Nftables, host_nftables
from weave.nft.managed import ManagedTable
from weave.nft.table import IP, Table

log = logging.getLogger("weave.net")

IFNAMSIZ = 16


def nftables_for_netns(namespace: int | None) -> Nftables:
    """Return the `Nftables` client for a network namespace; None means the namespace of this process."""
    return host_nftables() if namespace is None else Nftables(namespace, partial(run_in_netns, namespace))


class WeaveFirewallTables:
    """Owns the nftables tables `weave` and `weave_nat`. After changing an attribute, call `table.apply`."""

    def __init__(self, config: DatapathConfig, kernel: Nftables) -> None:
        self.allowed_vteps: frozenset[IPAddress] = frozenset()
        self.proved_interfaces: Mapping[IPAddress, frozenset[str]] = {}
        self.lan_interfaces: frozenset[str] = frozenset()
        self.subnets_to_masquerade: frozenset[IPNetwork] = frozenset()
        self.sibling_subnets: Siblings = {}
        self.bridge_addresses: frozenset[IPInterface] = frozenset()
        self.snat_exempt_container_ips: frozenset[IPAddress] | None = None
        """The local containers that see the addresses of external clients despite masquerading; None turns that off."""
        self.pod_ips: frozenset[IPAddress] | None = None
        """The IPs of the local pods; None without Kubernetes."""
        self._conntrack_cleaner = ConntrackCleaner("masquerade", self._stale_conntrack_filter)
        self.table = ManagedTable(
            "firewall",
            (GUARD, NAT),
            self._desired_tables,
            kernel=kernel,
            impact="the VXLAN guard and masquerading are not up to date",
            conntrack=self._conntrack_cleaner if kernel.namespace is None else None,
        )
        self._nat_changed_at = -inf
        self._loaded_masqueraded_subnets: frozenset[IPNetwork] = frozenset()
        """The masqueraded subnets of the last load."""
        self.table.on_drift.subscribe(self._on_table_drift)
        self._config = config
        self._can_rewrite_headers = can_rewrite_headers(kernel.namespace)
        self._is_wiped = False

    def adopt_existing_tables(self) -> None:
        """Read the allowed VTEPs and the SNAT settings from the existing tables, so a restart interrupts no traffic."""
        kernel = self.table.nft_client
        self.allowed_vteps = self._read_address_set(GUARD, VTEPS)
        self.proved_interfaces = self._read_proved_interfaces()
        self.subnets_to_masquerade = parse_masqueraded_subnets(rule.comment for rule in kernel.rules(NAT))
        self._loaded_masqueraded_subnets = self.subnets_to_masquerade
        self.sibling_subnets = parse_sibling_subnets(rule.comment for rule in kernel.rules(GUARD))
        nat = kernel.table_schema(NAT)
        set_names = () if nat is None else nat.set_names
        self.snat_exempt_container_ips = self._read_address_set(NAT, LOCAL) if f"{LOCAL}4" in set_names else None
        self.pod_ips = self._read_pod_ips() if f"{HAIRPIN}4" in set_names else None

    async def wipe(self) -> None:
        """Delete the nftables tables `weave` and `weave_nat`."""
        self._is_wiped = True
        await self.table.apply()

    def _on_table_drift(self, table: TableName) -> None:
        if table == NAT:
            self._nat_changed_at = trio.current_time()

    def _stale_conntrack_filter(self, former_subnets: frozenset[IPNetwork]) -> StaleEntryFilter | None:
        """Scan only after a repair or a change of the subnets. Most loads only change peers or local containers."""
        if trio.current_time() >= self._nat_changed_at + RETRY_WINDOW_S:
            return None
        return StaleEntryFilter(
            partial(
                is_stale_masquerade, self._loaded_masqueraded_subnets, former_subnets - self._loaded_masqueraded_subnets
            )
        )

    def _read_address_set(self, table: TableName, name: str) -> frozenset[IPAddress]:
        return frozenset(
            ip_address(key) for version in IP for key in self.table.nft_client.element_keys(table, f"{name}{version}")
        )

    def _read_pod_ips(self) -> frozenset[IPAddress]:
        pairs = (key for version in IP for key in self.table.nft_client.element_keys(NAT, f"{HAIRPIN}{version}"))
        return frozenset(ip_address(pair[: len(pair) // 2]) for pair in pairs)

    def _read_proved_interfaces(self) -> dict[IPAddress, frozenset[str]]:
        proved: dict[IPAddress, frozenset[str]] = {}
        for version in IP:
            for key in self.table.nft_client.element_keys(GUARD, f"{PROVED}{version}"):
                address = ip_address(key[:-IFNAMSIZ])
                proved[address] = proved.get(address, frozenset()) | {read_text(key[-IFNAMSIZ:])}
        return proved

    def _desired_tables(self) -> list[Table]:
        if self._is_wiped:
            return []
        if self.subnets_to_masquerade != self._loaded_masqueraded_subnets:
            if not (self._loaded_masqueraded_subnets or self._can_rewrite_headers) and self.pod_ips is None:
                log.warning(
                    "this host drops the external clients that it would masquerade to containers; "
                    "with --no-masq-local, they reach its local containers",
                    extra=fields(reason=FORBIDDEN),
                )
            self._conntrack_cleaner.record_removed_rules(self._loaded_masqueraded_subnets - self.subnets_to_masquerade)
            self._loaded_masqueraded_subnets = self.subnets_to_masquerade
            self._nat_changed_at = trio.current_time()
        config = self._config
        guard = vxlan_filter_table(
            self.allowed_vteps,
            None if config.route_subnets else {address.network for address in self.bridge_addresses},
            bridge=config.bridge,
            mac=naming.bridge_mac(config.peer),
            port=config.port,
            proved_interfaces=self.proved_interfaces,
            lan_interfaces=self.lan_interfaces,
            siblings=self.sibling_subnets,
        )
        nat = nat_table(
            self.subnets_to_masquerade,
            bridge=config.bridge,
            local=self.snat_exempt_container_ips,
            pods=self.pod_ips,
            joined=config.joined_ranges,
            bridge_addresses=self.bridge_addresses,
            siblings=self.sibling_subnets,
            can_rewrite_headers=self._can_rewrite_headers,
        )
        return [guard] if nat is None else [guard, nat]
