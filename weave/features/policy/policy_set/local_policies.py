"""The policies that this host enforces for its own containers, although the network's set lacks them. No I/O.

A host keeps the set that it had before it joined a network. It also keeps a policy that another host has replaced, if
that would end a container's isolation. Only `weave-npc` can evaluate selectors, so each replaced policy is stored with
the change, until `weave-npc` has decided:

    another host replaces a policy ──► replaced ──► local policy ──► removed by `apply` or `rm` on this host
                                          └──► dropped
"""

from collections.abc import Collection, Mapping, Set
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from weave.features.policy.policy_set.state import PolicySet, merge


class ReplacedPolicy(NamedTuple):
    """The version of a policy before another host's edit."""

    name: str
    was_applied_here: bool
    manifest: str


@dataclass(frozen=True, slots=True)
class LocalPolicies:
    """The part of a host's policy state that is not gossiped."""

    manifests: Mapping[str, str] = field(default_factory=dict)
    """The local policies, by name."""
    replaced: tuple[ReplacedPolicy, ...] = ()
    """Sorted; at most two versions of a policy, one of which was applied on this host."""
    is_joining: bool = False
    """This host has entered a network, and its replica is still the set from before."""


def adopt_network_set(own: PolicySet, network: PolicySet, local: LocalPolicies) -> tuple[PolicySet, LocalPolicies]:
    """Return the set and the local policies of a host that joins a network.

    The earlier set is kept as a whole, because its allow rules add up.
    """
    kept = {} if own.manifests().items() <= network.manifests().items() else own.manifests()
    return replace(merge(own, network), edits=network.edits), LocalPolicies({**local.manifests, **kept})


def list_replacements(before: PolicySet, after: PolicySet) -> dict[str, str]:
    """Return the earlier manifests of the objects that differ between two sets, and exist in both."""
    current = after.manifests()
    return {name: text for name, text in before.manifests().items() if current.get(name, text) != text}


def find_rollbacks(before: PolicySet, after: PolicySet, earlier_manifests: Mapping[str, str]) -> set[str]:
    """Return the objects whose last edit its own host has undone. `earlier_manifests` are those before that edit."""
    return {
        name
        for name in list_replacements(before, after)
        if after.edits[name][0].manifest == earlier_manifests.get(name)
        and after.edits[name][0].author.host == before.edits[name][0].author.host
    }


def record_remote_change(
    local: LocalPolicies, before: PolicySet, after: PolicySet, host: str, rollbacks: Set[str]
) -> LocalPolicies:
    """Return the state of `host` after another host's change. A rollback undoes the local policy that it caused."""
    current = after.manifests()
    added = [
        ReplacedPolicy(name, before.edits[name][0].author.host == host, text)
        for name, text in list_replacements(before, after).items()
        if name not in rollbacks and name not in local.manifests
    ]
    oldest = {(policy.name, policy.was_applied_here): policy for policy in (*added, *local.replaced)}
    return LocalPolicies(
        manifests={
            name: text for name, text in local.manifests.items() if name not in rollbacks or text != current[name]
        },
        replaced=tuple(sorted(policy for policy in oldest.values() if policy.name in current)),
    )


def record_local_change(
    local: LocalPolicies, network_names: Collection[str], manifests: Mapping[str, str | None]
) -> LocalPolicies:
    """Return the state after a command on this host has written objects of the set, and these local policies."""
    return replace(
        local,
        manifests={name: text for name, text in {**local.manifests, **manifests}.items() if text is not None},
        replaced=tuple(policy for policy in local.replaced if policy.name not in network_names),
    )


def resolve_replaced(local: LocalPolicies, kept: Set[int], deferred: Set[int]) -> LocalPolicies:
    """Apply the decision of `weave-npc`, whose numbers are indexes of `local.replaced`."""
    indexed = list(enumerate(local.replaced))
    manifests = {policy.name: policy.manifest for index, policy in indexed if index in kept} | dict(local.manifests)
    replaced = tuple(policy for index, policy in indexed if index in deferred and policy.name not in manifests)
    return replace(local, manifests=manifests, replaced=replaced)
