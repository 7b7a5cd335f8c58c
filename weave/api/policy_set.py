"""The API's value types for the network's policy set. No I/O.

The router does not parse manifests. It knows each object by a name such as `NetworkPolicy shop/db`, and keeps the
object's manifest as JSON text.
"""

import json
from collections.abc import Mapping
from enum import StrEnum
from typing import NamedTuple, TypedDict

from weave.errors import LocalError

ENFORCE_TIMEOUT_S = 20.0
"""The time that a host has to enforce a change. It includes the first start of `weave-npc` on a busy host."""
MAX_OBJECTS = 4096
MAX_MANIFEST_BYTES = 4 << 20
"""The limit on the JSON text of all objects, which every router keeps in memory."""
LOCAL_PREFIX = "local:"
"""Marks the name of a local policy in a change, a removal or a command."""


def check_set_size(manifests: Mapping[str, str]) -> None:
    """Raise `LocalError` if these objects do not fit into the set."""
    size = sum(map(len, manifests.values()))
    if len(manifests) > MAX_OBJECTS or size > MAX_MANIFEST_BYTES:
        raise LocalError(
            f"the policy set would have {len(manifests)} objects with {size} bytes, but the limit is {MAX_OBJECTS} "
            f"objects with {MAX_MANIFEST_BYTES} bytes; remove some with `weave policy rm`"
        )


class PolicyEditReport(TypedDict):
    """One edit of an object."""

    Manifest: str | None
    """The object as JSON text; None for a removal."""
    Host: str
    Time: int
    """Unix time, by the clock of `Host`."""


class PolicyObjectReport(PolicyEditReport):
    """The edit of an object that is in force."""

    Name: str
    LostEdits: list[PolicyEditReport]
    """The different edits that other hosts made at the same time, or during a partition."""


class ReplacedPolicyReport(TypedDict):
    """The version of a policy before another host's edit."""

    Name: str
    Manifest: str
    AppliedHere: bool


class ReplacementDecision(NamedTuple):
    """What `weave-npc` has decided about the replaced policies, by their indexes. The others are dropped."""

    kept: frozenset[int] = frozenset()
    deferred: frozenset[int] = frozenset()

    def encode(self, generation: int) -> bytes:
        """Return the request body for the replaced policies of this generation of the set."""
        return json.dumps(
            {"generation": generation, "kept": sorted(self.kept), "deferred": sorted(self.deferred)}
        ).encode()


def decode_decision(body: bytes) -> tuple[int, ReplacementDecision]:
    """Return the generation and the decision in a request body; raise `LocalError` if the body is invalid."""
    try:
        value = json.loads(body)
        kept, deferred = (frozenset(map(int, value[key])) for key in ("kept", "deferred"))
        return int(value["generation"]), ReplacementDecision(kept, deferred)
    except (ValueError, TypeError, KeyError, OverflowError, RecursionError) as exc:
        raise LocalError("expected a JSON object with the keys generation, kept and deferred") from exc


class PolicySetReport(TypedDict):
    """This host's replica of the policy set."""

    Generation: int
    """The value for `after` in the next long poll."""
    Version: int
    """The number of changes that the replica contains."""
    Complete: bool
    """False until a host that has joined, or that has lost its state, has received the set."""
    NpcRequired: bool
    """Whether this host has any policy to enforce: in the set, in its files, or in the labels of its containers."""
    WipedHosts: list[str]
    """The reachable hosts that do not enforce their policies since `weave-npc --wipe`."""
    Objects: list[PolicyObjectReport]
    LocalPolicies: dict[str, str]
    """The manifests that only this host enforces, by name."""
    Replaced: list[ReplacedPolicyReport]
    """The policies that `weave-npc` may keep as local policies."""


class EnforcementState(StrEnum):
    """Whether a host enforces the current policy set."""

    ENFORCED = "enforced"
    FAILED = "failed"
    UNREACHABLE = "unreachable"
    KUBERNETES = "kubernetes"
    """The host takes its policies from the Kubernetes API."""


class HostEnforcementReport(TypedDict):
    """The enforcement of the policy set on one host."""

    Name: str
    Local: bool
    State: EnforcementState
    Reason: str
    """Why the state is `FAILED`."""
    LocalPolicies: str
    """The names of the host's local policies, for display."""


class EnforcementReport(TypedDict):
    """The enforcement of one version of the policy set on all hosts."""

    Version: int
    Hosts: list[HostEnforcementReport]
