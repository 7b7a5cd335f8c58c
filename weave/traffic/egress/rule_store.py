"""Replicate the egress rules, and keep the provisional rules of `rule_copies` until gossip can confirm them."""

from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

import trio

from store import Store
from weave.api.traffic.egress import EgressRule
from weave.controllers.lww import LwwMap
from weave.controllers.replicated import COMPACT_INTERVAL_S, ReplicatedMap
from weave.controllers.synced import SYNC_TIMEOUT_S
from weave.hooks import Hook
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.system.reconciler import Reconciler
from weave.traffic.egress.gossip import RULES
from weave.traffic.egress.rule_copies import RuntimeEgressRuleCache

CONFIRMATION_S = SYNC_TIMEOUT_S
"""How long a peer must be reachable before a rule that the peer has not sent counts as removed."""


class EgressRuleStore:
    """Owns this peer's entries in the channel `egress`."""

    def __init__(
        self, mesh: MeshService, me: PeerName, store: Store, control_socket: Path, *, is_state_outdated: bool
    ) -> None:
        """`is_state_outdated` means that the state file is new or a backup."""
        self.on_changed = Hook[[]]()
        self.on_selectors_changed = Hook[[Iterable[str]]]()
        """Called with the label keys that the rules select on."""
        self._mesh = mesh
        self._is_state_file_outdated = is_state_outdated
        self._rules = LwwMap[IPAddress, EgressRule]()
        self._rule_cache = RuntimeEgressRuleCache(control_socket, me, self._rules)
        self.replica = ReplicatedMap(mesh, me, store, RULES, self._rules, self._rules_changed)
        self.compaction = Reconciler(
            "egress-compaction",
            self._compact_rule_tombstones,
            debounce_s=COMPACT_INTERVAL_S,
            impact="conflicting egress rule changes are not resolved",
        )

    @property
    def has_entries(self) -> bool:
        """Return whether there is any rule or tombstone."""
        return bool(self._rules.all_keys())

    def all_rules(self) -> Collection[EgressRule]:
        """Return the stored and the provisional rules."""
        return self._rules.live_values().values()

    def get(self, address: IPAddress) -> EgressRule | None:
        """Return the rule with this egress IP or key, if any."""
        return self._rules.get(address)

    def is_stored(self, rule: EgressRule) -> bool:
        """Return whether exactly this rule exists, and is not provisional."""
        return self._rules.get(rule.egress_ip) == rule and not self._rule_cache.is_provisional(rule.egress_ip)

    async def recover_cached_rules(self) -> None:
        """Load the runtime copies that the state file lacks."""
        self._rule_cache.load_cached_rules(is_state_outdated=self._is_state_file_outdated)
        self._report_selector_keys()

    async def expire_provisional_rules(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Remove the rules that only a runtime copy has, once gossip has had the time to confirm them."""
        task_status.started()
        core = self._mesh.core
        while self._rule_cache.has_provisional_rules:
            reachable = core.reachable_peers()
            await trio.sleep(CONFIRMATION_S)
            if not core.is_anti_entropy_pending():
                self._rule_cache.remove_unconfirmed_rules(reachable & core.reachable_peers())
                self.on_changed()
                self.compaction.trigger()

    def _rules_changed(self, addresses: Sequence[IPAddress]) -> None:
        self._rule_cache.cache_rules(addresses)
        self._report_selector_keys()
        self.on_changed()
        self.compaction.trigger()

    def _report_selector_keys(self) -> None:
        rules = self.all_rules()
        self.on_selectors_changed({key for rule in rules for selector in rule.selectors for key in selector.labels})

    async def _compact_rule_tombstones(self) -> None:
        if (
            not self._rule_cache.has_provisional_rules
        ):  # a stored rule must outlast a provisional rule that supersedes it
            await self.replica.compact()
