"""The side effects that the IPAM state machine returns for its caller to execute: persist, publish, send, answer.

The caller must execute the effects strictly in order. Effects after a `Persist` wait until its changes are durable.
"""

from dataclasses import dataclass

from store.changes import Change
from weave.errors import LocalError
from weave.model.addresses import IPInterface
from weave.model.names import PeerName

type Outcome = IPInterface | int | LocalError | None
"""A request's result: an address (allocate, claim), a count (takeover, handover), an error, or None for success."""


@dataclass(frozen=True, slots=True)
class Persist:
    """Store these changes durably before the next effect."""

    changes: tuple[Change, ...]


@dataclass(frozen=True, slots=True)
class Publish:
    """An effect that sets this peer's gossip entry `key`. A value of None withdraws the entry."""

    key: bytes
    value: bytes | None


@dataclass(frozen=True, slots=True)
class SendTo:
    """Send a unicast message; it may be lost."""

    peer: PeerName
    payload: bytes


@dataclass(frozen=True, slots=True)
class RequestCompleted:
    """An effect that delivers the result of a local IPAM request to its caller."""

    request: int
    outcome: Outcome


type Effect = Persist | Publish | SendTo | RequestCompleted
