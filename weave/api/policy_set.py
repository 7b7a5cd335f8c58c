"""The API's value types for the network's policy set. No I/O.

The router does not parse manifests. It knows each object by a name such as `NetworkPolicy shop/db`, and keeps the
object's manifest as JSON text.
"""

from enum import StrEnum
from typing import TypedDict

ENFORCE_TIMEOUT_S = 20.0
"""The time that a host has to enforce a change. It includes the first start of `weave-npc` on a busy host."""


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


class EnforcementState(StrEnum):
    """Whether a host enforces the current policy set."""

    ENFORCED = "enforced"
    FAILED = "failed"
    UNREACHABLE = "unreachable"
    TOO_OLD = "too-old"
    KUBERNETES = "kubernetes"
    """The host takes its policies from the Kubernetes API."""


class HostEnforcementReport(TypedDict):
    """The enforcement of the policy set on one host."""

    Name: str
    Local: bool
    State: EnforcementState
    Reason: str
    """Why the state is `FAILED`."""


class EnforcementReport(TypedDict):
    """The enforcement of one version of the policy set on all hosts."""

    Version: int
    Hosts: list[HostEnforcementReport]
