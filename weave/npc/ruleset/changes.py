"""Find the smallest change from one ruleset to another. No I/O.

The kernel applies a change as one transaction, so each packet is checked by the old or by the new rules. Within the
transaction, objects are added before their first use, and removed after their last one.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from weave.nft.hooks import ADMISSION, POLICY, TableName
from weave.npc.ruleset.model import (
    ADDRESS,
    FAMILIES,
    INGRESS_RESTRICTED_PORTS,
    PAIR,
    PolicyChain,
    PolicyRuleset,
    PolicySet,
    SetType,
    bridge_allowlist_set_name,
    domain_rule_pods_set_name,
    hairpin_set_name,
    list_dispatch_map_names,
    snat_source_set_name,
)


@dataclass(frozen=True, slots=True)
class SetElement:
    """One element of a set, or of a map if it has a target chain."""

    table: TableName
    set_name: str
    kind: SetType
    key: str
    target_chain: str | None = None


@dataclass(frozen=True, slots=True)
class RulesetChange:
    """The operations of a change, in the order in which they are applied."""

    added_sets: Mapping[str, PolicySet]
    added_chains: Mapping[str, PolicyChain]
    removed_elements: tuple[SetElement, ...]
    added_elements: tuple[SetElement, ...]
    """Additions follow the removals, because an address that changes its profile appears in both."""
    removed_chains: tuple[str, ...]
    """The chains to delete, ordered so that each chain precedes its jump targets."""
    removed_sets: tuple[str, ...]

    @property
    def adds_or_removes_chains_or_sets(self) -> bool:
        """Return whether anything other than set elements changes."""
        return bool(self.added_sets or self.added_chains or self.removed_chains or self.removed_sets)

    @property
    def is_empty(self) -> bool:
        """Return whether the two rulesets are identical."""
        return not (self.adds_or_removes_chains_or_sets or self.removed_elements or self.added_elements)


def diff_rulesets(old: PolicyRuleset, new: PolicyRuleset) -> RulesetChange:
    """Return the operations that turn the old ruleset into the new ruleset.

    Either both rulesets or neither must intercept DNS replies (`diverts_dns_replies`).
    """
    removed: list[SetElement] = []
    added: list[SetElement] = []
    for name, nft_set in new.sets.items():
        known = old.sets.get(name)
        if known is not None and known is not nft_set:
            _diff_set(POLICY, name, nft_set.kind, known.elements, nft_set.elements, removed, added)
    for name, nft_set in {**new.foreign_port_sets, **new.dns_denied_sets}.items():
        known = old.foreign_port_sets.get(name) or old.dns_denied_sets.get(name)
        _diff_set(
            ADMISSION, name, nft_set.kind, known.elements if known else frozenset(), nft_set.elements, removed, added
        )
    ports = old.ingress_restricted_ports, new.ingress_restricted_ports
    _diff_set(ADMISSION, INGRESS_RESTRICTED_PORTS, SetType.INTERFACE_NAME, *ports, removed, added)
    for family in FAMILIES:
        before, after = _removed_and_added(
            old.policy_selected_addresses.get(family, frozenset()),
            new.policy_selected_addresses.get(family, frozenset()),
        )
        _diff_set(
            POLICY,
            hairpin_set_name(family),
            PAIR[family],
            hairpin_elements(before),
            hairpin_elements(after),
            removed,
            added,
        )
        _diff_set(
            ADMISSION,
            bridge_allowlist_set_name(family),
            ADDRESS[family],
            old.bridge_allowlist_ips.get(family, frozenset()),
            new.bridge_allowlist_ips.get(family, frozenset()),
            removed,
            added,
        )
        _diff_set(
            POLICY,
            snat_source_set_name(family),
            ADDRESS[family],
            old.snat_source_ips.get(family, frozenset()),
            new.snat_source_ips.get(family, frozenset()),
            removed,
            added,
        )
        if new.diverts_dns_replies:
            _diff_set(
                POLICY,
                domain_rule_pods_set_name(family),
                ADDRESS[family],
                old.pod_ips_with_domain_rules.get(family, frozenset()),
                new.pod_ips_with_domain_rules.get(family, frozenset()),
                removed,
                added,
            )
        for name in list_dispatch_map_names(family):
            _diff_map(
                name, ADDRESS[family], old.dispatch_maps.get(name, {}), new.dispatch_maps.get(name, {}), removed, added
            )
    return RulesetChange(
        _subtract_keys(new.sets, old.sets),
        _subtract_keys(new.chains, old.chains),
        tuple(removed),
        tuple(added),
        tuple(reversed(_subtract_keys(old.chains, new.chains))),
        tuple(_subtract_keys(old.sets, new.sets)),
    )


def _subtract_keys[T](candidates: Mapping[str, T], others: Mapping[str, T]) -> dict[str, T]:
    """Return the items of `candidates` that are not in `others`, in their order."""
    if candidates is others or candidates.keys() <= others.keys():  # the common case: only elements have changed
        return {}
    return {name: value for name, value in candidates.items() if name not in others}


def hairpin_elements(addresses: frozenset[str]) -> frozenset[str]:
    """Return the set elements `address . address`, which match a pod's traffic to itself."""
    return frozenset(f"{address} . {address}" for address in addresses)


def _removed_and_added(old: frozenset[str], new: frozenset[str]) -> tuple[frozenset[str], frozenset[str]]:
    """Return the removed and the added elements. One pass suffices if elements are only added or only removed."""
    if len(old) > len(new):
        added, removed = _removed_and_added(new, old)
        return removed, added
    added = new - old
    return frozenset() if len(old) + len(added) == len(new) else old - new, added


def _diff_set(
    table: TableName,
    name: str,
    kind: SetType,
    old: frozenset[str],
    new: frozenset[str],
    removed: list[SetElement],
    added: list[SetElement],
) -> None:
    if old is new:
        return
    only_old, only_new = _removed_and_added(old, new)
    removed += [SetElement(table, name, kind, key) for key in sorted(only_old)]
    added += [SetElement(table, name, kind, key) for key in sorted(only_new)]


def _diff_map(
    name: str,
    kind: SetType,
    old: Mapping[str, str],
    new: Mapping[str, str],
    removed: list[SetElement],
    added: list[SetElement],
) -> None:
    if old is new:
        return
    for key, chain in sorted(old.items() ^ new.items()):  # unlike `-`, `^` does not build a tuple for each item
        (removed if old.get(key) == chain else added).append(SetElement(POLICY, name, kind, key, chain))
