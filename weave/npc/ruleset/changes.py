"""Find the smallest change from one ruleset to another. No I/O.

The kernel applies a change as one transaction, so each packet is checked by the old or by the new rules. Within the
transaction, objects are added before their first use, and removed after their last one.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TypeVar

from weave.nft.hooks import ADMISSION, POLICY, TableName
from weave.npc.policy.model import Direction
from weave.npc.ruleset.model import (
    ADDRESS,
    FAMILIES,
    PAIR,
    PolicyChain,
    PolicyRuleset,
    PolicySet,
    SetType,
    admitted_name,
    itself_name,
    map_name,
    resolving_name,
)

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class SetElement:
    """One element of a set, or of a map if it has a target chain."""

    table: TableName
    name: str
    kind: SetType
    key: str
    chain: str | None = None


@dataclass(frozen=True, slots=True)
class RulesetChange:
    """The operations of a change, in the order in which they are applied."""

    sets: Mapping[str, PolicySet]
    chains: Mapping[str, PolicyChain]
    removed: tuple[SetElement, ...]
    added: tuple[SetElement, ...]
    """Additions follow the removals, because an address that changes its profile appears in both."""
    removed_chains: tuple[str, ...]
    """The chains to delete, ordered so that each chain precedes its jump targets."""
    removed_sets: tuple[str, ...]

    @property
    def structural(self) -> bool:
        """Return whether anything other than set elements changes."""
        return bool(self.sets or self.chains or self.removed_chains or self.removed_sets)

    @property
    def empty(self) -> bool:
        """Return whether the two rulesets are identical."""
        return not (self.structural or self.removed or self.added)


def difference(old: PolicyRuleset, new: PolicyRuleset) -> RulesetChange:
    """Return the operations that turn the old ruleset into the new ruleset.

    Either both rulesets or neither must intercept DNS replies (`delays_replies`).
    """
    removed: list[SetElement] = []
    added: list[SetElement] = []
    for name, nft_set in new.sets.items():
        known = old.sets.get(name)
        if known is not None and known is not nft_set:
            _compare(POLICY, name, nft_set.kind, known.elements, nft_set.elements, removed, added)
    for family in FAMILIES:
        before, after = _set_difference(old.policed.get(family, frozenset()), new.policed.get(family, frozenset()))
        _compare(POLICY, itself_name(family), PAIR[family], pairs(before), pairs(after), removed, added)
        _compare(
            ADMISSION,
            admitted_name(family),
            ADDRESS[family],
            old.admitted.get(family, frozenset()),
            new.admitted.get(family, frozenset()),
            removed,
            added,
        )
        if new.delays_replies:
            _compare(
                POLICY,
                resolving_name(family),
                ADDRESS[family],
                old.resolving.get(family, frozenset()),
                new.resolving.get(family, frozenset()),
                removed,
                added,
            )
        for direction in Direction:
            name = map_name(direction, family)
            _compare_map(name, ADDRESS[family], old.dispatch.get(name, {}), new.dispatch.get(name, {}), removed, added)
    return RulesetChange(
        _missing(new.sets, old.sets),
        _missing(new.chains, old.chains),
        tuple(removed),
        tuple(added),
        tuple(reversed(_missing(old.chains, new.chains))),
        tuple(_missing(old.sets, new.sets)),
    )


def _missing(candidates: Mapping[str, T], others: Mapping[str, T]) -> dict[str, T]:
    """Return the items of `candidates` that are not in `others`, in their order."""
    if candidates is others or candidates.keys() <= others.keys():  # the common case: only elements have changed
        return {}
    return {name: value for name, value in candidates.items() if name not in others}


def pairs(addresses: frozenset[str]) -> frozenset[str]:
    """Return the set elements `address . address`, which match a pod's traffic to itself."""
    return frozenset(f"{address} . {address}" for address in addresses)


def _set_difference(old: frozenset[str], new: frozenset[str]) -> tuple[frozenset[str], frozenset[str]]:
    """Return the removed and the added elements. One pass suffices if elements are only added or only removed."""
    if len(old) > len(new):
        added, removed = _set_difference(new, old)
        return removed, added
    added = new - old
    return frozenset() if len(old) + len(added) == len(new) else old - new, added


def _compare(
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
    only_old, only_new = _set_difference(old, new)
    removed += [SetElement(table, name, kind, key) for key in sorted(only_old)]
    added += [SetElement(table, name, kind, key) for key in sorted(only_new)]


def _compare_map(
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
