"""Decide which peer addresses to dial, when to dial them, and which connections to close.

Its inputs are the configured targets, the peers and addresses in the topology, and the results of dials. `plan` returns
what to do now, and `next_plan_at` when to call `plan` again. The planner does not resolve host names; the I/O layer
does that when it dials.

Invariants: a configured target is dialled forever, unless its peer is connected or it is this peer's own address. The
maximum backoff is `LONGEST_RETRY_S`, plus `YIELD_S` if the target is dialling this peer. Without discovery, only
targets are dialled. The planner never closes inbound connections or connections to configured targets.
"""

from math import inf
from typing import TYPE_CHECKING

from weave.mesh.dialing.backoff import JITTER_HIGH, JITTER_LOW

if TYPE_CHECKING:
    from collections.abc import Iterable
    from random import Random

from dataclasses import dataclass, replace
from itertools import chain, islice
from typing import TYPE_CHECKING

from weave.errors import LocalError
from weave.mesh.dialing.attempts import (
    UNREACHABLE_AFTER,
    ConfiguredDialTarget,
    DialState,
    DialTargetView,
    DiscoveredTarget,
)
from weave.mesh.dialing.dial_address import host_of, normalize_address, normalize_gossiped_address
from weave.mesh.dialing.discovery import PeerDiscovery
from weave.mesh.dialing.link_table import ConnectedPeers, LiveConnection, LiveConnectionTable
from weave.mesh.dialing.neighbours import FULL_MESH_PEERS, max_full_mesh_size
from weave.model.connection_failures import ConnectionFailure, FailureCode

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
    from random import Random

    from weave.model.names import PeerName

DIAL_LIMIT_S = 60.0
"""A dial without a result counts as failed after this time. Normally the shell reports a result much earlier."""
MAX_USER_TARGETS = 4096
"""The maximum number of configured targets."""
SURPLUS_AFTER_S = 30.0
"""How long a connection is kept although it is not needed; longer than the restart of a router."""
SURPLUS_INTERVAL_S = 5.0
"""The mean time between two closures. A mesh that grew at once closes its surplus connections within minutes."""


class SurplusConnectionTracker:
    """The connections that are no longer needed, each with the time at which it became surplus.

    Neighbours change whenever a peer joins or leaves, and often change back. So connections are closed one at a time,
    after a delay in which the mesh can adapt.
    """

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._surplus_since: dict[int, float] = {}
        self._close_not_before = -inf

    def set_surplus_connections(self, unneeded: Iterable[int], now: float) -> None:
        """Set the connections that are no longer needed. Connections that were already listed keep their timestamps."""
        self._surplus_since = {
            connection_id: self._surplus_since.get(connection_id, now) for connection_id in sorted(unneeded)
        }

    def next_close_at(self) -> float:
        """Return the time to close the next connection; infinity if there is none."""
        if not self._surplus_since:
            return inf
        return max(self._close_not_before, min(self._surplus_since.values()) + SURPLUS_AFTER_S)

    def pop_connections_to_close(self, now: float) -> tuple[int, ...]:
        """Return the connection that has been unneeded the longest, if it is due to be closed."""
        if now < self.next_close_at():
            return ()
        connection_id = min(
            self._surplus_since, key=lambda connection_id: (self._surplus_since[connection_id], connection_id)
        )
        del self._surplus_since[connection_id]
        self._close_not_before = now + SURPLUS_INTERVAL_S * self._rng.uniform(JITTER_LOW, JITTER_HIGH)
        return (connection_id,)


@dataclass(frozen=True, slots=True)
class PlannerConfig:
    """The settings that control which peers are dialled."""

    discovery: bool = True
    conn_limit: int = 200
    """The connection limit for dialling discovered peers; configured targets are exempt."""
    default_port: int = 6783
    parallel_dials: int = 16
    """The maximum number of concurrent dials: dead addresses cause little delay, and a small host can cope."""
    max_full_mesh_peers: int = FULL_MESH_PEERS
    """Up to this many peers form a full mesh."""


@dataclass(frozen=True, slots=True)
class DialPlan:
    """The addresses to dial and the connections to close, as returned by `plan`."""

    addresses_to_dial: tuple[str, ...] = ()
    """The addresses to dial, with ports.

    The caller must report each to `on_connect` or `on_dial_failure` with the same text.
    """
    connections_to_close: tuple[int, ...] = ()
    """The connections to close, because they are no longer needed."""


class DialPlanner:
    """Decides which addresses this peer dials and which connections it closes."""

    def __init__(
        self,
        *,
        local_peer: PeerName,
        rng: Random,
        config: PlannerConfig,
        address_owners: Callable[[], Collection[PeerName]] = frozenset,
    ) -> None:
        self._rng = rng
        self._config = config
        self._targets: dict[str, ConfiguredDialTarget] = {}
        self._discovery = PeerDiscovery(
            local_peer, rng, max_full_mesh_size(config.conn_limit, config.max_full_mesh_peers), address_owners
        )
        self._live_connections = LiveConnectionTable(self._discovery.addresses_of)
        self._dials_in_progress: dict[str, ConfiguredDialTarget | DiscoveredTarget] = {}
        self._surplus_connections = SurplusConnectionTracker(rng)
        self._next_plan_at = inf

    # --- targets of the user -----------------------------------------------------------------------------------

    def add_targets(self, addresses: Sequence[str], now: float, replace: bool = False) -> None:
        """Add configured targets atomically; an existing target is dialled again immediately.

        Raise `LocalError` for an invalid address or too many targets. With `replace`, drop all other targets.
        """
        texts = {normalize_address(text, self._config.default_port): text.strip() for text in addresses}
        kept = {key: target for key, target in self._targets.items() if not replace or key in texts}
        if len(kept.keys() | texts.keys()) > MAX_USER_TARGETS:
            raise LocalError(
                f"more than {MAX_USER_TARGETS} peer addresses are configured; specify only a few, "
                "because discovery finds the other peers"
            )
        for key in [key for key in self._targets if key not in kept]:
            self._remove_target(key)
        for key, text in texts.items():
            self._discovery.unblock_address(key)
            self._targets.setdefault(
                key, ConfiguredDialTarget(configured_address=text, dial_address=key, next_dial_at=now)
            ).retry_now(now)
        self._schedule_replan(now)

    def forget_addresses(self, addresses: Sequence[str], now: float) -> None:
        """Stop dialling these addresses, whether they were configured or discovered.

        Live connections stay. A discovered address stays blocked until its peer leaves the mesh or `add_targets` names
        the address. That peer is not stored either, so it is not dialled after a restart.
        """
        up = self._live_connections.peers()
        for text in addresses:
            key = self._normalize_address(text)
            if key is not None:
                target = self._targets.get(key)
                self._remove_target(key)
                self._discovery.block_address(key, up, None if target is None else target.peer)
        self._schedule_replan(now)

    def has_targets(self) -> bool:
        """Return whether the user has configured an address other than this peer's own."""
        return any(not target.has_permanent_failure for target in self._targets.values())

    def is_target(self, address: str) -> bool:
        """Return whether the user has configured this address."""
        return self._normalize_address(address) in self._targets

    def expected_peer(self, address: str) -> PeerName | None:
        """Return the stored or discovered peer for which this address is being dialled; otherwise None."""
        attempt = self._dials_in_progress.get(self._normalize_address(address) or "")
        return attempt.name if isinstance(attempt, DiscoveredTarget) else None

    def _remove_target(self, key: str) -> None:
        """Remove a configured peer address, and ignore the result of any dial in progress to that address."""
        target = self._targets.pop(key, None)
        if target is not None and self._dials_in_progress.get(key) is target:
            del self._dials_in_progress[key]

    # --- events of the mesh ------------------------------------------------------------------------------------

    def set_known_peers(self, peers: Mapping[PeerName, tuple[str, ...]], now: float) -> None:
        """Replace the known peers and the addresses at which each may be dialled."""
        if self._discovery.set_known_peers(peers):
            self._schedule_replan(now)

    def restore_stored_peers(self, peers: Mapping[PeerName, tuple[str, ...]], now: float) -> None:
        """Dial the peers that the previous router process has stored, unless discovery is off."""
        if self._config.discovery:
            self._discovery.restore_stored_peers(peers, now)
            self._schedule_replan(now)

    def peers_to_store(self) -> dict[PeerName, tuple[str, ...]]:
        """Return the discovered peers to dial after a restart, with their addresses."""
        return self._discovery.peers_to_store(self._live_connections.remote_ips())

    def remove_peers(self, peers: Collection[PeerName], now: float) -> None:
        """Stop dialling discovered peers that have left the network, or were removed or revoked."""
        self._discovery.remove(peers)
        self._schedule_replan(now)

    def on_inbound_dial(self, host: str, now: float) -> None:
        """Record that a host is dialling this peer, and postpone the opposite dial to avoid a duplicate connection."""
        for target in self._targets.values():
            if host_of(target.dial_address) == host:
                target.postpone_for_inbound_dial(now)
        for candidate in self._discovery.selected_neighbours.values():
            if any(host_of(key) == host for key in candidate.addresses):
                candidate.postpone_for_inbound_dial(now)

    def on_connect(
        self, connection_id: int, peer: PeerName, address: str, outbound: bool, target: str | None, now: float
    ) -> None:
        """Record a new connection; `target` is the address from `plan`, or None for an inbound connection."""
        key = self._normalize_address(target)
        self._live_connections.add(
            connection_id, LiveConnection(peer, normalize_gossiped_address(address), outbound, key, now)
        )
        attempt = self._finish_dial(key)
        if isinstance(attempt, DiscoveredTarget) and attempt.name != peer and key is not None:
            attempt.on_dial_failure(
                key, ConnectionFailure(f"another peer ({peer}) has this address"), False, now, self._rng
            )
        for known in (self._targets.get(key or ""), self._discovery.find_neighbour(peer)):
            if known is not None:
                known.on_connect(peer)
        for configured in self._targets.values():
            is_same_host = configured.peer == peer or host_of(configured.dial_address) == host_of(address)
            if is_same_host and not (outbound or configured.has_permanent_failure):
                configured.last_failure = None  # it must not be taken for the cause of a later outage
        self._schedule_replan(now)

    def on_disconnect(self, connection_id: int, reason: ConnectionFailure, now: float) -> None:
        """Record that a connection ended, and schedule new dials to its peer."""
        link = self._live_connections.remove(connection_id)
        if link is None:
            return
        self._schedule_replan(now)
        if link.peer in self._live_connections.peers():
            return
        uptime = now - link.opened_at
        keys = self._live_connections.verified_peer_addresses(link)
        for target in self._targets.values():
            if target.dial_address in keys:
                target.on_connect(link.peer)  # if the peer dialled first, no dial has identified the target yet
            if target.peer == link.peer:
                target.on_disconnect(reason, uptime, now, self._rng)
        candidate = self._discovery.find_neighbour(link.peer)
        if candidate is not None:
            candidate.last_remote_ip = host_of(link.remote_address or "")
            candidate.on_disconnect(reason, uptime, now, self._rng)
            candidate.next_dial_at += self._discovery.dial_delay(candidate.name)

    def on_dial_failure(self, target: str, reason: ConnectionFailure, retry: bool, now: float) -> None:
        """Record a failed dial. If `retry` is false, the address is not dialled until the user adds it again."""
        self._record_dial_failure(self._normalize_address(target), reason, retry, now)
        self._schedule_replan(now)

    def _record_dial_failure(self, key: str | None, reason: ConnectionFailure, retry: bool, now: float) -> None:
        """Record a dial failure in the state of its target or neighbour."""
        attempt = self._finish_dial(key)
        if attempt is not None and key is not None:
            attempt.on_dial_failure(key, reason, retry, now, self._rng)

    def _finish_dial(self, key: str | None) -> ConfiguredDialTarget | DiscoveredTarget | None:
        """Mark the dial to an address as finished; return its `DialState`, or None if no dial was in progress."""
        attempt = None if key is None else self._dials_in_progress.pop(key, None)
        if attempt is not None:
            attempt.dialled_at = None
        return attempt

    # --- the plan ----------------------------------------------------------------------------------------------

    def plan(self, now: float) -> DialPlan:
        """Return the addresses to dial and the connections to close; mark those dials as in progress."""
        for key in [key for key, attempt in self._dials_in_progress.items() if now >= _dial_deadline(attempt)]:
            self._record_dial_failure(key, ConnectionFailure("no answer to the dial", FailureCode.TIMEOUT), True, now)
        if self._config.discovery:
            self._discovery.select_neighbours(now, self._live_connections.peers(), self._targets)
        reached = self._live_connections.connected_peers()
        dial = self._start_due_dials(reached, now)
        close = self._pop_connections_to_close(now)
        self._next_plan_at = self._next_event_at(reached, now)
        return DialPlan(dial, close)

    def next_plan_at(self) -> float:
        """Return the time to call `plan` next; infinity if nothing is pending."""
        return self._next_plan_at

    def target_views(self) -> list[DialTargetView]:
        """Return the state of all configured targets, then of all discovered peers that are not connected."""
        reached = self._live_connections.connected_peers()
        publishers = {key: peer for peer in sorted(reached.peers) for key in self._discovery.addresses_of(peer)}
        views: list[DialTargetView] = []
        for target in self._targets.values():
            is_up = target.dial_address in reached.addresses or target.peer in reached.peers
            view = target.to_target_view(
                target.configured_address, is_up=is_up, is_abandoned=target.has_permanent_failure, user=True
            )
            # A connected peer at another site may never answer at its LAN address.
            views.append(replace(view, peer=view.peer or publishers.get(target.dial_address)))
        for name, candidate in sorted(self._discovery.selected_neighbours.items()):
            address = self._display_address(candidate)
            if name not in reached.peers and address is not None:
                views.append(
                    candidate.to_target_view(
                        address, is_up=False, is_abandoned=not candidate.usable_addresses(), user=False
                    )
                )
        return views

    def _display_address(self, candidate: DiscoveredTarget) -> str | None:
        """Return the address to display for a discovered peer: the address being dialled, or else the next to try."""
        dialled = [key for key, attempt in self._dials_in_progress.items() if attempt is candidate]
        return next(
            iter(
                (
                    *dialled,
                    *islice(candidate.usable_addresses(), candidate.next_address_index, None),
                    *candidate.addresses,
                )
            ),
            None,
        )

    # --- dialling ----------------------------------------------------------------------------------------------

    def _start_due_dials(self, connected: ConnectedPeers, now: float) -> tuple[str, ...]:
        """Start the dials that are due, up to the limit; the longest-waiting dials start first."""
        chosen: list[str] = []
        ready = [attempt for attempt in self._dialable_targets(connected) if attempt.next_dial_at <= now]
        for attempt in sorted(ready, key=_dial_sort_key):
            if len(self._dials_in_progress) >= self._config.parallel_dials:
                break
            key = attempt.next_address(self._dials_in_progress)
            if key is None or (isinstance(attempt, DiscoveredTarget) and self._is_at_connection_limit()):
                continue
            attempt.dialled_at = now
            self._dials_in_progress[key] = attempt
            chosen.append(key)
        return tuple(chosen)

    def _dialable_targets(self, connected: ConnectedPeers) -> Iterator[ConfiguredDialTarget | DiscoveredTarget]:
        """Yield the configured and discovered peers that may be dialled, now or later."""
        for target in self._targets.values():
            is_up = target.dial_address in connected.addresses or target.peer in connected.peers
            if not is_up and target.next_address(self._dials_in_progress):
                yield target
        if self._is_at_connection_limit():
            return
        # Do not dial a discovered peer that is also a configured target, unless that target has failed repeatedly.
        named = {
            target.peer
            for target in self._targets.values()
            if (target.failure_count < UNREACHABLE_AFTER or target.is_peer_restarting)
            and not target.has_permanent_failure
        }
        for name, candidate in chain(
            self._discovery.selected_neighbours.items(), self._discovery.lost_neighbours.items()
        ):
            if name not in connected.peers and name not in named and candidate.next_address(self._dials_in_progress):
                yield candidate

    def _is_at_connection_limit(self) -> bool:
        """Return whether the connection limit is reached, so that discovery must not add connections."""
        return len(self._live_connections) + len(self._dials_in_progress) >= self._config.conn_limit

    # --- closing -----------------------------------------------------------------------------------------------

    def _pop_connections_to_close(self, now: float) -> tuple[int, ...]:
        """Return the surplus connection to close now, if any."""
        self._surplus_connections.set_surplus_connections(self._surplus_connection_ids(), now)
        return (
            () if self._must_keep_surplus_connections(now) else self._surplus_connections.pop_connections_to_close(now)
        )

    def _surplus_connection_ids(self) -> list[int]:
        """Return the connections to discovered peers that are no longer needed.

        Only outbound connections are returned. An inbound connection may have been configured by the remote host's
        operator, so the remote peer decides whether to close it.
        """
        if not self._config.discovery:
            return []
        named = {target.peer for target in self._targets.values()}
        desired = self._discovery.selected_neighbours
        return [
            connection_id
            for connection_id, link in self._live_connections.outbound_connections()
            if link.dialled_address not in self._targets and link.peer not in named
            if link.peer not in desired and self._discovery.is_known(link.peer)
        ]

    def _must_keep_surplus_connections(self, now: float) -> bool:
        """Return whether surplus connections must stay open, because closing them could partition the mesh.

        They may be closed once this peer is connected to all its reachable neighbours, or is at its connection limit.
        """
        return not self._is_at_connection_limit() and self._discovery.has_connecting_neighbours(
            now, self._live_connections.peers()
        )

    # --- bookkeeping -------------------------------------------------------------------------------------------

    def _schedule_replan(self, now: float) -> None:
        """Schedule a recomputation of the addresses to dial and the connections to close."""
        self._next_plan_at = min(self._next_plan_at, now)

    def _next_event_at(self, connected: ConnectedPeers, now: float) -> float:
        """Return the time of the next scheduled dial, dial timeout, connection close or neighbour replacement."""
        times = [_dial_deadline(attempt) for attempt in self._dials_in_progress.values()]
        if len(self._dials_in_progress) < self._config.parallel_dials:
            times += [
                attempt.next_dial_at for attempt in self._dialable_targets(connected) if attempt.next_dial_at > now
            ]
        if not self._must_keep_surplus_connections(now):
            times.append(self._surplus_connections.next_close_at())
        times += self._discovery.undialable_peer_deadlines(now)
        return min(times, default=inf)

    def _normalize_address(self, target: str | None) -> str | None:
        """Normalize an address to `host:port`; return None if the address is missing or invalid."""
        try:
            return None if target is None else normalize_address(target, self._config.default_port)
        except LocalError:
            return None


def _dial_deadline(attempt: DialState) -> float:
    """Return the time at which a dial without a result counts as failed."""
    return inf if attempt.dialled_at is None else attempt.dialled_at + DIAL_LIMIT_S


def _dial_sort_key(attempt: ConfiguredDialTarget | DiscoveredTarget) -> tuple[float, int, str]:
    """Return the sort key for dials: earliest due time first. Configured targets win ties with discovered peers."""
    if isinstance(attempt, ConfiguredDialTarget):
        return attempt.next_dial_at, -1, attempt.dial_address
    return attempt.next_dial_at, attempt.dial_priority, attempt.name
