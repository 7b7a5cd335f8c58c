"""Load rulesets into the kernel, and restore them after another process changes them.

Normally only the difference from the last ruleset is loaded, and element changes go through netlink. After a failure or
an external change, the tables are replaced completely. Each change is one transaction, so no packet sees incomplete
rules.
"""

import logging
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.nft.header_rewrites import can_rewrite_headers
from weave.nft.hooks import OWN, POLICY, STEERING, UNSTEERED
from weave.nft.rules.foreign_ports import hold_commands
from weave.nft.runner import list_table_terse_json, remove
from weave.npc.kernel import nft
from weave.npc.kernel.netlink import NftChangeWatcher, PolicyNetlink, States
from weave.npc.kernel.port_release import list_unrelated_ports
from weave.npc.ruleset.blocks import format_address
from weave.npc.ruleset.changes import RulesetChange, SetElement, diff_rulesets
from weave.npc.ruleset.model import ADDRESS, PolicyRuleset
from weave.npc.ruleset.nft_text import render_change, render_ruleset
from weave.npc.ruleset.steering import proxy_redirect_commands
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.npc")

POLL_INTERVAL_S = 5.0
"""The tables are checked at this interval, in case a notification was lost."""
MIN_RESTORE_INTERVAL_S = 0.2
"""The minimum time between two repairs, in case another process keeps changing the tables."""
KEPT_PORTS = 64
"""The number of past `nft` pids that are kept, to tell the controller's changes from external changes."""


@dataclass(frozen=True, slots=True)
class RulesetEnforcerOptions:
    """The ruleset's fixed settings: the bridge name, the prefix of its port names, and whether multicast is allowed."""

    bridge: str = "weave"
    bridge_port_prefix: str = "vethwe"
    """The name prefix of the containers' bridge ports."""
    allows_multicast: bool = True


@dataclass(slots=True)
class RulesetUpdateCounters:
    """Counters of kernel updates."""

    full_loads: int = 0
    chain_or_set_updates: int = 0
    element_only_updates: int = 0
    drift_repairs: int = 0
    failed_updates: int = 0


@dataclass(slots=True)
class RulesetEnforcer:
    """Manages the tables `weave-npc` of this network namespace."""

    options: RulesetEnforcerOptions
    netlink: PolicyNetlink
    update_counters: RulesetUpdateCounters = field(default_factory=RulesetUpdateCounters)
    loaded_ruleset: PolicyRuleset | None = None
    """The ruleset in the kernel; None if unknown."""
    is_reading_dns_replies: bool = False
    """This process is reading the DNS replies that the rules divert to it."""
    drift_reconciler: Reconciler = field(init=False)
    """Reloads the tables after another process has changed them."""
    _has_external_nft_change: bool = False
    _needs_header_rules: bool = False
    """This host can have untracked packets (`weave.npc.ruleset.untracked`)."""
    _has_header_rules: bool = False
    _lock: trio.Lock = field(default_factory=trio.Lock)
    _desired_ruleset: PolicyRuleset | None = None
    _table_fingerprints: States | None = None
    _own_netlink_port_ids: list[int] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._own_netlink_port_ids.append(self.netlink.port_id)
        self.drift_reconciler = Reconciler(
            "policy-tables",
            self._repair_drift,
            impact="cannot restore the policy tables",
            resync_s=POLL_INTERVAL_S,
            max_backoff_s=POLL_INTERVAL_S,
        )

    async def enforce(self, ruleset: PolicyRuleset) -> None:
        """Load a ruleset, and return once it is in force. Raise `EnvironmentFailure` if the kernel rejects it."""
        self._desired_ruleset = ruleset
        async with self._lock:
            await self._reconcile(ruleset)

    async def add_domain_addresses(self, resolved: Iterable[tuple[str, IPAddress]]) -> None:
        """Add newly resolved addresses of domain names to the nftables sets; return once the kernel has them.

        This method first waits for any ruleset update in progress, because that update may replace the sets.
        """
        async with self._lock:
            if self.loaded_ruleset is None:
                return
            elements = tuple(
                SetElement(POLICY, name, ADDRESS[address.version], format_address(address))
                for domain, address in resolved
                for name in self.loaded_ruleset.set_names_by_domain.get((domain, address.version), ())
            )
            if elements:
                self.netlink.update_set_elements(RulesetChange({}, {}, (), elements, (), ()))

    def require_header_rules(self) -> None:
        """Evaluate untracked packets from now on, instead of dropping them."""
        if not self._needs_header_rules:
            self._needs_header_rules = True
            self.drift_reconciler.trigger()

    def are_tables_intact(self) -> bool:
        """Return whether the controller's nftables tables are still as the controller last loaded them."""
        return self.loaded_ruleset is not None and self.netlink.table_fingerprints() == self._table_fingerprints

    async def run(self) -> None:
        """Restore the tables whenever another process changes them; never returns."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.drift_reconciler.run)
            while True:
                try:
                    await self._watch()
                except EnvironmentFailure as exc:
                    log.warning("cannot watch the policy tables; polling them instead", extra=fields(reason=exc))
                await trio.sleep(POLL_INTERVAL_S)

    async def _watch(self) -> None:
        with NftChangeWatcher(self.require_header_rules) as watch:
            while True:
                await watch.wait_for_external_change(self._own_netlink_port_ids)
                self._has_external_nft_change = True
                self.drift_reconciler.trigger()
                await trio.sleep(MIN_RESTORE_INTERVAL_S)

    async def _repair_drift(self) -> None:
        async with self._lock:
            is_modified = self._has_external_nft_change
            self._has_external_nft_change = False
            if self._desired_ruleset is None:
                return
            if is_modified or not self.are_tables_intact():
                log.warning("another process changed the policy tables in nftables; reloading them")
                self.update_counters.drift_repairs += 1
                self.loaded_ruleset = None
            elif self._has_header_rules == self._needs_header_rules:
                return
            await self._reconcile(self._desired_ruleset)

    async def _reconcile(self, ruleset: PolicyRuleset) -> None:
        try:
            is_like = (
                self.loaded_ruleset is not None
                and self.loaded_ruleset.diverts_dns_replies == ruleset.diverts_dns_replies
                and self.loaded_ruleset.holds_new_ports == ruleset.holds_new_ports
                and self._has_header_rules == self._needs_header_rules
            )
            if (
                self.loaded_ruleset is None
                or not is_like
                or not await self._update_incrementally(self.loaded_ruleset, ruleset)
            ):
                self._needs_header_rules = self._needs_header_rules or self.netlink.can_packets_bypass_conntrack()
                self._has_header_rules = self._needs_header_rules
                await self._load_nft_script(
                    render_ruleset(
                        ruleset,
                        bridge=self.options.bridge,
                        port_prefix=self.options.bridge_port_prefix,
                        multicast=self.options.allows_multicast,
                        is_reading_dns_replies=self.is_reading_dns_replies,
                        has_header_rules=self._has_header_rules,
                        can_rewrite_headers=can_rewrite_headers(),
                    )
                    + _render_proxy_redirects(
                        None, ruleset, await list_table_terse_json(STEERING) if ruleset.proxy_redirects else None
                    )
                    + self._render_port_hold(ruleset)
                )
                if ruleset.proxy_redirects is None:  # a previous controller process may have left its HTTP tables
                    await remove((STEERING, UNSTEERED, OWN), self._record_nft_pid)
                self.update_counters.full_loads += 1
                if (
                    ruleset.diverts_dns_replies and self.is_reading_dns_replies
                ):  # learning may have started after the text was written
                    self.netlink.renew_dns_diversion()
        except BaseException:  # after a cancellation, too, the change may or may not have been applied
            self.loaded_ruleset = None
            self.update_counters.failed_updates += 1
            raise
        self.loaded_ruleset = ruleset
        self._table_fingerprints = self.netlink.table_fingerprints()

    def _render_port_hold(self, ruleset: PolicyRuleset) -> str:
        prefix = self.options.bridge_port_prefix
        return hold_commands(prefix, list_unrelated_ports(prefix)) if ruleset.holds_new_ports else ""

    async def _update_incrementally(self, old: PolicyRuleset, new: PolicyRuleset) -> bool:
        """Update the kernel's ruleset incrementally; return False if the kernel's state was not as expected."""
        change = diff_rulesets(old, new)
        steering = _render_proxy_redirects(old, new)
        if change.is_empty and not steering:
            return True
        try:
            if change.adds_or_removes_chains_or_sets or steering:
                await self._load_nft_script(render_change(change, has_header_rules=self._has_header_rules) + steering)
                self.update_counters.chain_or_set_updates += 1
            else:
                self.netlink.update_set_elements(change)
                self.update_counters.element_only_updates += 1
        except EnvironmentFailure as exc:
            log.warning(
                "the kernel rejected an incremental update; reloading the policy tables", extra=fields(reason=exc)
            )
            return False
        return True

    async def _load_nft_script(self, text: str) -> None:
        await nft.load(text, self._record_nft_pid)

    def _record_nft_pid(self, pid: int) -> None:
        """Record the PID of an `nft` child process. The PID is also the netlink port ID in nftables notifications."""
        self._own_netlink_port_ids.append(pid)
        del self._own_netlink_port_ids[1:-KEPT_PORTS]


def _render_proxy_redirects(
    old: PolicyRuleset | None, new: PolicyRuleset, listed: Mapping[str, object] | None = None
) -> str:
    lines = proxy_redirect_commands(None if old is None else old.proxy_redirects, new.proxy_redirects, listed)
    return "".join(f"{line}\n" for line in lines)
