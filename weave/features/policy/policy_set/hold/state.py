"""Track which hosts have missed a change of the policy set, and which of their IPs are held. No I/O.

    in sync ──the set changes──► lagging ──unreachable, or the change does not arrive──► has missed the change
       ▲────────────────────────────┴──────────confirms that it enforces the set──────────────────┘

Every edit makes all hosts lag for a moment, which holds nothing.
"""

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, replace
from typing import NamedTuple

from weave.features.policy.policy_set.gossip import ReplicaSummary
from weave.features.policy.policy_set.state import PolicySet
from weave.model.addresses import IPAddress
from weave.model.names import PeerName


class HeldAddress(NamedTuple):
    """The IP of a container that a missed policy selects, for ingress or for egress."""

    address: IPAddress
    is_ingress: bool


@dataclass(frozen=True, slots=True)
class Lag:
    """A host that has not confirmed the current set."""

    baseline: PolicySet
    """The last set that the host has confirmed; empty if that set is unknown."""
    has_missed_change: bool = False
    held: frozenset[HeldAddress] = frozenset()


class PeerStatus(NamedTuple):
    """What the mesh knows about a host."""

    summary: ReplicaSummary | None
    """None if the mesh has no record of the host."""
    is_unreachable: bool


def can_confirm(summary: ReplicaSummary | None) -> bool:
    """Return whether the host of a peer record will report that it enforces a set. Otherwise a hold would not end."""
    return summary is not None and not summary.is_wiped


def update_lags(
    lags: Mapping[PeerName, Lag],
    peers: Mapping[PeerName, PeerStatus],
    previous: PolicySet,
    current: PolicySet,
    *,
    is_overdue: bool,
) -> dict[PeerName, Lag]:
    """Return the lagging hosts. `previous` is the set of the last call.

    `is_overdue` means that all hosts should have received `current` by now.
    """
    if current.is_empty:
        return {}
    digest = current.digest
    updated = {}
    for peer, (summary, is_unreachable) in peers.items():
        if summary is not None and summary.digest == digest and summary.is_enforced:
            continue
        if lag := lags.get(peer) or _start_lag(summary, previous, current):
            is_silent = is_overdue and summary is not None and summary.version < current.version
            updated[peer] = replace(lag, has_missed_change=lag.has_missed_change or is_unreachable or is_silent)
    return updated


def _start_lag(summary: ReplicaSummary | None, previous: PolicySet, current: PolicySet) -> Lag | None:
    if summary is not None and summary.is_complete and summary.version < previous.version and not previous.is_empty:
        return Lag(
            PolicySet(), has_missed_change=True
        )  # it has joined with containers, or was restored from a snapshot
    return None if previous.version == current.version else Lag(previous)


def advance_baselines(
    lags: Mapping[PeerName, Lag], peers: Mapping[PeerName, PeerStatus], earlier_sets: Iterable[PolicySet]
) -> dict[PeerName, Lag]:
    """Apply the confirmations that have arrived after the next change.

    Otherwise a host that enforces a change, but misses its rollback, would seem to have missed nothing.
    """
    sets_by_digest = {policies.digest: policies for policies in earlier_sets}
    advanced = dict(lags)
    for peer, lag in lags.items():
        summary = peers[peer].summary
        if summary is not None and summary.is_enforced and summary.version > lag.baseline.version:
            advanced[peer] = replace(lag, baseline=sets_by_digest.get(summary.digest, lag.baseline))
    return advanced


def list_missed_objects(baseline: PolicySet, current: PolicySet) -> dict[str, str]:
    """Return the objects that have changed since `baseline`, with their manifests in `baseline`, or empty texts."""
    old, new = baseline.manifests(), current.manifests()
    return {name: old.get(name, "") for name in sorted(old.keys() | new.keys()) if old.get(name) != new.get(name)}


def update_held(lag: Lag, selected: Set[HeldAddress], announced: Set[IPAddress]) -> Lag:
    """Hold the selected IPs. An IP that no host announces stays held, because the mesh forgets an absent host."""
    return replace(lag, held=frozenset({*selected, *(held for held in lag.held if held.address not in announced)}))
