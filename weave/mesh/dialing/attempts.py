"""The dial state of configured targets and of discovered neighbours.

Each attempt keeps its failure history and computes when it is due. The planner decides whether to dial it.
"""

from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Literal

from weave.mesh.dialing.backoff import RESET_AFTER_UP_S, DialBackoff
from weave.mesh.dialing.dial_address import host_of
from weave.model.connection_failures import ConnectionFailure, FailureCode

if TYPE_CHECKING:
    from collections.abc import Collection
    from random import Random

    from weave.model.names import PeerName

LONGEST_REASON = 400
"""The maximum length of a dial failure reason, which may come from the remote peer. Every handshake refusal fits."""
UNREACHABLE_AFTER = 2
"""A neighbour is replaced by another peer after this many failed rounds through all of its addresses."""
NO_ADDRESS_TIMEOUT_S = 10.0
"""A neighbour without an address is replaced if it does not dial this peer within this time."""
YIELD_S = 3.0
"""How long to postpone dialling a host that is dialling this peer. By then the handshake is complete, and gossip has
delivered the peer's address.
"""
YIELD_INTERVAL_S = 10.0
"""The minimum interval between two postponements, so that a host whose dials keep failing is still dialled."""
RESTART_REFUSALS = 8
"""A host that refuses fewer dials than this, which take about 30 s, is assumed to be restarting its router."""

State = Literal["connecting", "waiting", "retrying", "failed", "connected"]


@dataclass(frozen=True, slots=True)
class DialTargetView:
    """The state of the connection attempts to one address, for `weave status targets` and `connections`."""

    address: str
    state: State
    state_reason: str
    """The reason for the state; may be empty."""
    next_retry_at: float | None
    """The time of the next dial; None while dialling or connected, or if the address is never retried."""
    is_user_configured: bool
    """Whether the user configured the address; otherwise it was discovered."""
    peer: PeerName | None
    """The peer that last answered at the address, or that is expected there."""
    failure: ConnectionFailure | None = None
    """The error that `info` describes."""

    def describe(self, now: float) -> str:
        """Return the dial status as text: the latest detail, such as an error, and the delay until the next dial."""
        if self.state == "failed" and self.next_retry_at is None:
            return f"{self.state_reason}; not retried until you run `weave connect`"
        if self.next_retry_at is None:
            return self.state_reason
        verb = "retry" if self.state == "failed" else "dialled"
        return f"{self.state_reason}; {verb} in {max(0.0, self.next_retry_at - now):.0f} s"


@dataclass(slots=True, kw_only=True, eq=False)
class DialState:
    """The connection attempts to one configured address or discovered peer: failures, backoff and next dial time."""

    next_dial_at: float
    peer: PeerName | None = None
    dialled_at: float | None = None
    failure_count: int = 0
    last_failure: ConnectionFailure | None = None
    backoff: DialBackoff = field(default_factory=DialBackoff)
    dial_postponed_at: float = -inf

    @property
    def is_peer_restarting(self) -> bool:
        """Return whether the peer's router seems to be restarting, because it has just begun to refuse connections.

        During a restart, the peer's other addresses are not dialled. Otherwise the link could move to an address that
        has another MTU, or that is outside the trusted subnets.
        """
        return (
            self.last_failure is not None
            and self.last_failure.code == FailureCode.REFUSED
            and self.failure_count < RESTART_REFUSALS
        )

    def postpone_for_inbound_dial(self, now: float) -> None:
        """Postpone the dial, because the remote peer is already dialling this peer."""
        if now - self.dial_postponed_at >= YIELD_INTERVAL_S:
            self.dial_postponed_at = now
            self.next_dial_at = max(self.next_dial_at, now + YIELD_S)

    def retry_later(self, reason: ConnectionFailure, now: float, rng: Random) -> None:
        """Count a failure and schedule the next dial."""
        self.failure_count += 1
        self.last_failure = reason._replace(cause=reason.cause[:LONGEST_REASON])
        self.next_dial_at = now + self.backoff.next_delay(rng)

    def on_disconnect(self, reason: ConnectionFailure, uptime: float, now: float, rng: Random) -> None:
        """Schedule a new dial after the connection ended; a long-lived connection resets the backoff."""
        if uptime >= RESET_AFTER_UP_S:
            self.backoff.reset()
        self.retry_later(reason, now, rng)

    def on_connect(self, peer: PeerName) -> None:
        """Record that a connection to `peer` is up, and reset the failure count."""
        self.peer = peer
        self.failure_count = 0
        self.last_failure = None

    def to_target_view(self, address: str, *, is_up: bool, is_abandoned: bool, user: bool) -> DialTargetView:
        """Return the dial state as a row of the status report."""
        if is_up:
            return DialTargetView(address, "connected", "", None, user, self.peer)
        if self.dialled_at is not None:
            state: State = "retrying" if self.last_failure else "connecting"
            return DialTargetView(
                address, state, str(self.last_failure or ""), None, user, self.peer, self.last_failure
            )
        if self.last_failure:
            return DialTargetView(
                address,
                "failed",
                str(self.last_failure),
                None if is_abandoned else self.next_dial_at,
                user,
                self.peer,
                self.last_failure,
            )
        info = "not dialled yet" if user else "the other end may dial first"
        return DialTargetView(address, "waiting", info, self.next_dial_at, user, self.peer)


@dataclass(slots=True, kw_only=True, eq=False)
class ConfiguredDialTarget(DialState):
    """An address that the user configured; it is retried forever."""

    configured_address: str
    dial_address: str
    has_permanent_failure: bool = False

    def retry_now(self, now: float) -> None:
        """Reset the backoff and dial now, because the user added the address again."""
        self.has_permanent_failure = False
        self.backoff.reset()
        if self.dialled_at is None:
            self.next_dial_at = now

    def on_dial_failure(self, _key: str, reason: ConnectionFailure, retry: bool, now: float, rng: Random) -> None:
        """Record a failed dial; `retry` is False for a permanent failure."""
        self.has_permanent_failure = not retry
        self.retry_later(reason, now, rng)

    def next_address(self, taken: Collection[str]) -> str | None:
        """Return the address to dial; None after a permanent failure, or while a dial is in progress."""
        return (
            None
            if self.has_permanent_failure or self.dialled_at is not None or self.dial_address in taken
            else self.dial_address
        )


@dataclass(slots=True, kw_only=True, eq=False)
class DiscoveredTarget(DialState):
    """A discovered neighbour to dial. Its addresses are tried in order."""

    name: PeerName
    disconnected_since: float
    """The time since which the neighbour has been chosen but not connected."""
    dial_priority: int = 0
    """The dial priority; 0 is dialled first."""
    next_address_index: int = 0
    """The index of the next address in the current round."""
    addresses: tuple[str, ...] = ()
    wrong_peer_addresses: set[str] = field(default_factory=set)
    """The addresses at which the wrong peer answered: a third peer, or this peer itself."""
    was_connected: bool = False
    last_remote_ip: str = ""
    """The remote IP address of the last connection to the neighbour."""

    def set_addresses(self, addresses: tuple[str, ...]) -> None:
        """Replace the neighbour's addresses."""
        if addresses == self.addresses:
            return
        self.addresses = addresses
        self.wrong_peer_addresses &= set(addresses)
        self.next_address_index = 0

    def usable_addresses(self) -> tuple[str, ...]:
        """Return the neighbour's addresses, except those at which a different peer answered.

        The IP of the most recent connection comes first.
        """
        keys = [key for key in self.addresses if key not in self.wrong_peer_addresses]
        if self.last_remote_ip and len(keys) > 1:
            keys.sort(key=lambda key: host_of(key) != self.last_remote_ip)
        return tuple(keys)

    def on_dial_failure(self, key: str, reason: ConnectionFailure, retry: bool, now: float, rng: Random) -> None:
        """Record a failed dial; try the next address immediately, and back off after the last address."""
        self.last_failure = reason._replace(cause=reason.cause[:LONGEST_REASON])
        if not retry:
            self.wrong_peer_addresses.add(key)
        elif self.is_peer_restarting and host_of(key) == self.last_remote_ip:
            self.next_address_index = len(self.addresses)
        elif key in self.addresses:
            self.next_address_index += 1
        if self.next_address_index < len(self.usable_addresses()):
            self.next_dial_at = now
            return
        self.next_address_index = 0
        self.retry_later(reason, now, rng)

    def on_disconnect(self, reason: ConnectionFailure, uptime: float, now: float, rng: Random) -> None:
        """Schedule a redial after a disconnect, and restart the timeout for replacing this neighbour."""
        # super() without arguments fails here: slots=True creates the class a second time.
        DialState.on_disconnect(self, reason, uptime, now, rng)
        self.failure_count = self.next_address_index = 0
        self.disconnected_since = now

    def next_address(self, taken: Collection[str]) -> str | None:
        """Return the next address to dial; None if no address is usable or a dial is in progress."""
        usable = self.usable_addresses()
        if self.dialled_at is not None or not usable:
            return None
        key = usable[self.next_address_index % len(usable)]
        return None if key in taken else key

    def needs_replacement(self, now: float) -> bool:
        """Return whether discovery should dial another peer because this neighbour is unreachable."""
        if self.failure_count >= UNREACHABLE_AFTER:
            return True
        return not self.usable_addresses() and now >= self.disconnected_since + NO_ADDRESS_TIMEOUT_S
