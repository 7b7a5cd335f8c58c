"""Maintain weave's rules in the host's firewall, and remove them when the host leaves the network.

A failure is logged, and the next call of `reconcile` retries. The router keeps running and attaching containers,
because few hosts have a firewall that drops weave's traffic.
"""

import logging
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import trio

from weave.errors import EnvironmentFailure, FirewallNotCleaned
from weave.logs import fields
from weave.model.addresses import IPNetwork
from weave.net.host import inspection
from weave.net.host_firewall import nftables
from weave.net.host_firewall.filters import (
    HostFilterBackend,
    IptablesLegacyFilter,
    NftFilter,
    iptables_legacy_fingerprints,
)
from weave.net.host_firewall.firewalld_files import FirewalldConfigManager
from weave.net.host_firewall.rules import (
    GUEST_CHAIN,
    FilterTable,
    HostRule,
    LastWrittenRules,
    NetfilterHook,
    always_traversed_chains,
    forwarding_rules,
    guest_bridge_rules,
    input_rules,
    plan_edits,
    plan_guest_edits,
    plan_jump_corrections,
    rules_for_versions,
)
from weave.net.model import DatapathConfig
from weave.net.repairs import DriftRepairLog
from weave.netlink.connection import Netlink
from weave.nft import runner as nft
from weave.nft.hooks import TableName
from weave.nft.runner import Json

log = logging.getLogger("weave.net")

Rules = Mapping[NetfilterHook, tuple[HostRule, ...]]
RETRY_DELAYS_S = 0.3, 1.0
"""`ufw reload` takes about a second."""
NO_RULES: Rules = dict.fromkeys(NetfilterHook, ())


class HostFirewall:
    """Owns weave's rules in the filter tables of other programs, in one network namespace."""

    def __init__(
        self, config: DatapathConfig, netlink: Netlink, namespace: int | None, repairs: DriftRepairLog
    ) -> None:
        self.chains_that_may_drop: frozenset[str] = frozenset()
        """Chains of other programs whose rules may drop weave's packets."""
        self._config = config
        self._netlink = netlink
        self._netns_fd = namespace
        self._repair_log = repairs
        self._exposed_subnets: frozenset[IPNetwork] | None = None
        """None until the first `set_exposed_subnets`, so that the rules of the previous router process stay."""
        self._vip_subnets = frozenset[IPNetwork]()
        """After a restart, the caller must restore these subnets before the first `set_exposed_subnets`."""
        self._extra_input_rules: tuple[HostRule, ...] = ()
        self._guest_bridges: frozenset[tuple[str, int]] | None = None
        """None leaves the rules of an earlier installation unchanged."""
        self._last_guest_rules: dict[str, LastWrittenRules] = {}
        self._docker_bridges_by_table: dict[str, frozenset[str]] = {}
        self._last_written_rules: dict[tuple[str, NetfilterHook], LastWrittenRules] = {}
        """The router's last write to each table."""
        self._errors_by_table: dict[str, str] = {}
        """The failures that have been logged, by table."""
        self._firewalld = FirewalldConfigManager(namespace)
        self._legacy_fingerprints = iptables_legacy_fingerprints(namespace)
        self._lock = trio.Lock()

    async def set_exposed_subnets(self, subnets: frozenset[IPNetwork]) -> None:
        """Set the container subnets that external hosts may reach through this host."""
        if subnets != self._exposed_subnets:
            self._exposed_subnets = subnets
            await self.reconcile()

    async def set_vip_subnets(self, subnets: frozenset[IPNetwork]) -> None:
        """Set the container subnets that this host forwards for VIPs, although they are not exposed."""
        if subnets != self._vip_subnets:
            self._vip_subnets = subnets
            await self.reconcile()

    async def set_extra_input_rules(self, rules: tuple[HostRule, ...]) -> None:
        """Set the rules for a server that only some routers run, in addition to the configured ports."""
        if rules != self._extra_input_rules:
            self._extra_input_rules = rules
            await self.reconcile()

    async def set_guest_bridges(self, bridges: frozenset[tuple[str, int]]) -> None:
        """Accept the frames within these bridges, each for an IP version. Their rules outlast `wipe`."""
        if bridges != self._guest_bridges:
            self._guest_bridges = bridges
            await self.reconcile()

    @property
    def has_guest_chain(self) -> bool:
        """Return whether a table had the chain for guest bridges at the last update."""
        return any(written.kernel_listing for written in self._last_guest_rules.values())

    @property
    def docker_bridges(self) -> frozenset[str]:
        """Return the bridges that Docker's rules named at the last update, including those with a custom name."""
        return frozenset[str]().union(*self._docker_bridges_by_table.values())

    @property
    def _forwarded_subnets(self) -> frozenset[IPNetwork]:
        return self._vip_subnets.union(self._exposed_subnets or ())

    async def reconcile(self) -> None:
        """Read the filter tables of this host, and add the rules that weave's traffic needs."""
        if self._exposed_subnets is None:
            return
        if not self._config.host_firewall:  # remove the rules of the previous router process, once
            self._exposed_subnets = None
            await self._apply_rules(NO_RULES)
            return
        others = inspection.foreign_container_bridges(self._netlink, self._config) if self._forwarded_subnets else ()
        await self._apply_rules(
            {
                NetfilterHook.FORWARD: forwarding_rules(self._config.bridge, self._forwarded_subnets, others),
                NetfilterHook.INPUT: input_rules(self._config.bridge, self._config.services) + self._extra_input_rules,
            }
        )

    async def wipe(self) -> None:
        """Remove weave's rules; raise `FirewallNotCleaned` if some rules remain."""
        self._errors_by_table.clear()
        await self._apply_rules(NO_RULES)
        if self._errors_by_table:
            reasons = "; ".join(f"{subject}: {reason}" for subject, reason in sorted(self._errors_by_table.items()))
            raise FirewallNotCleaned(
                f"cannot remove weave's rules from the host's firewall ({reasons}); repair the "
                "firewall, then run `weave reset --force`"
            )

    @property
    def uses_iptables_legacy(self) -> bool:
        """Return whether the host had an iptables-legacy filter table at the last update."""
        return bool(self._legacy_fingerprints)

    def has_iptables_legacy_changed(self) -> bool:
        """Return whether an iptables-legacy table has changed since it was last read."""
        return iptables_legacy_fingerprints(self._netns_fd) != self._legacy_fingerprints

    @property
    def has_last_update_failed(self) -> bool:
        """Return whether the last update of any host firewall table failed, so that weave's rules may be missing."""
        return bool(self._errors_by_table)

    async def _apply_rules(self, rules: Rules) -> None:
        async with self._lock:
            self._legacy_fingerprints = iptables_legacy_fingerprints(self._netns_fd)
            filters: list[HostFilterBackend] = [
                IptablesLegacyFilter(version, self._netns_fd) for version in self._legacy_fingerprints
            ]
            deciding: set[str] = set()
            with self._catch_and_log_failure("nftables"):
                listing = await nft.list_chains_json(self._netns_fd)
                filters += [
                    NftFilter(table_name, self._netns_fd, nftables.is_iptables_nft(table_name, listing))
                    for table_name in await self._list_tables_that_may_drop(listing, deciding)
                ]
                if nftables.is_managed_by_firewalld(listing):
                    with self._catch_and_log_failure("firewalld"):
                        await self._update_firewalld(enabled=rules is not NO_RULES)
            for table in filters:
                with self._catch_and_log_failure(str(table)):
                    deciding |= await self._reconcile_table_with_retry(table, rules)
            self.chains_that_may_drop = frozenset(deciding)

    async def _reconcile_table_with_retry(self, table: HostFilterBackend, rules: Rules) -> set[str]:
        """Reconcile a filter table, and retry on failure: a concurrent firewall reload may be changing the table."""
        for delay_s in RETRY_DELAYS_S:
            try:
                return await self._reconcile_table(table, rules)
            except EnvironmentFailure:
                await trio.sleep(delay_s)
        return await self._reconcile_table(table, rules)

    async def _list_tables_that_may_drop(self, listing: Json, deciding: set[str]) -> list[TableName]:
        """Return the nftables tables that may drop weave's traffic.

        `deciding` is an output: it collects other programs' base chains whose policy is `accept`. The caller watches
        these chains for new drop rules.
        """
        tables = set(nftables.tables_that_may_drop(listing))
        for table_name, chain in nftables.accept_policy_base_chains(listing):
            deciding.add(chain)
            if table_name not in tables and nftables.has_catch_all_rule(
                await nft.list_chain_json(table_name, chain, self._netns_fd) or {}
            ):
                tables.add(table_name)
        return sorted(tables)

    async def _update_firewalld(self, *, enabled: bool) -> None:
        changed = (
            await self._firewalld.reconcile(self._config.bridge, self._forwarded_subnets, self._config.services)
            if enabled
            else await self._firewalld.wipe()
        )
        if changed:
            log.info("updated weave's firewalld zone and policies", extra=fields(bridge=self._config.bridge))

    async def _reconcile_table(self, table: HostFilterBackend, rules: Rules) -> set[str]:
        """Add weave's missing rules to a filter table; return the chains that may contain a catch-all drop."""
        actual = await table.read()
        desired = {hook: rules_for_versions(rules[hook], table.ip_versions) for hook in NetfilterHook}
        edits = [
            edit
            for hook in NetfilterHook
            for edit in plan_edits(actual, hook, desired[hook], self._last_written_rules.get((str(table), hook)))
        ]
        if edits:
            await table.apply_edits(edits)
            log.info("updated weave's rules in the host's firewall", extra=fields(table=table))
            before = {hook: self._last_written_rules.get((str(table), hook)) for hook in NetfilterHook}
            if all(written is None or written.rules == desired[hook] for hook, written in before.items()):
                chains = ", ".join(sorted(always_traversed_chains(actual))) or "FORWARD"
                self._repair_log.record(
                    "firewall",
                    f"{chains} in {table} dropped packets of containers; the router added rules that accept them",
                    trio.current_time(),
                )
            actual = await table.read()
        if corrections := plan_jump_corrections(actual, edits):
            await table.apply_edits(corrections)
            actual = await table.read()
        self._last_written_rules |= {
            (str(table), hook): LastWrittenRules(desired[hook], actual.weave_chains.get(hook.weave_chain))
            for hook in NetfilterHook
        }
        await self._reconcile_guest_chain(table, actual)
        return always_traversed_chains(actual)

    async def _reconcile_guest_chain(self, table: HostFilterBackend, actual: FilterTable) -> None:
        self._docker_bridges_by_table[str(table)] = actual.docker_bridges
        bridges = self._guest_bridges if self._config.host_firewall else frozenset()
        if bridges is None:
            return
        desired = guest_bridge_rules(bridges, table.ip_versions, self.docker_bridges)
        if edits := plan_guest_edits(actual, desired, self._last_guest_rules.get(str(table))):
            await table.apply_edits(edits)
            log.info("updated the rules for bridged virtual machines", extra=fields(table=table, bridges=len(desired)))
            actual = await table.read()
        self._last_guest_rules[str(table)] = LastWrittenRules(desired, actual.weave_chains.get(GUEST_CHAIN))

    @contextmanager
    def _catch_and_log_failure(self, subject: str) -> Iterator[None]:
        """Catch and log a failure to update the firewall table `subject`. A repeated error is logged only once."""
        try:
            yield
            self._errors_by_table.pop(subject, None)
        except EnvironmentFailure as exc:
            if self._errors_by_table.get(subject) != str(exc):
                log.warning(
                    "cannot add weave's rules to the host's firewall, which may drop container traffic",
                    extra=fields(table=subject, reason=exc),
                )
            self._errors_by_table[subject] = str(exc)
