"""Allocation on a simulated host: the real core on the real mesh, a disk that forgets, and a ledger that does not.

The ledger stands outside the world. It notes what every host was promised, and after every step checks that no host was
promised an address that another host uses, that no two hosts own an address in their own views, and that a host
forgot nothing that it had acknowledged, not even over a crash.
"""

from collections import deque
from functools import partial
from ipaddress import ip_network
from itertools import pairwise
from typing import TYPE_CHECKING

from tests.sim.world import InvariantBroken
from weave.errors import LocalError
from weave.ipam.bootstrap.modes import ConsensusMode, InitMode, ObserverMode
from weave.ipam.core import IpamCore
from weave.ipam.effects import Effect, Outcome, Persist, Publish, RequestCompleted, SendTo
from weave.ipam.encoding.rows import table_names
from weave.ipam.intervals import IntervalSet
from weave.mesh.effects import (
    CloneStateChanged,
    IncarnationBumped,
    NetworkJoined,
    ResumedFromSuspend,
    UnknownSelfOriginatedEntries,
)

if TYPE_CHECKING:
    from tests.sim.node import Node
    from weave.mesh.effects import LocalEvent, PeersChanged
    from weave.mesh.gossip.entries import ChannelChange
    from weave.model.names import PeerName

CHANNEL = "ipam"
KIND = "ipam"
ADDRESSES_PER_HOST = 6
"""Few enough that busy hosts run out and have to ask others for space."""


class Ledger:
    """What must be true of all allocators together."""

    def __init__(self, electors: int, addresses_per_host: int = ADDRESSES_PER_HOST) -> None:
        self.electors = electors
        self.range = ip_network(f"10.32.0.0/{32 - (electors * addresses_per_host - 1).bit_length()}")
        self.allocations: dict[int, tuple[str, str]] = {}
        """The host and the container that were promised an address."""
        self.hosts: dict[str, Allocator] = {}
        """By underlay address: a clone has the same peer name."""
        self.has_unique_owners = True
        """Whether no two hosts may own an address in their own views; clones and removed hosts that live break that."""
        self.excused: set[str] = set()
        """Hosts that got an old state file."""
        self.observers: set[str] = set()
        """Hosts that take no part in the initial consensus, and so must request all their space from other hosts."""
        self.granted = 0
        self.released = 0
        self._owned: dict[str, tuple[object, object]] = {}

    def init_mode(self, host: str) -> InitMode:
        """Return a host's `--ipalloc-init`."""
        return ObserverMode() if host in self.observers else ConsensusMode(self.electors)

    def promise(self, host: str, ident: str, address: int) -> None:
        """Record an acknowledged address, which no other container may have."""
        user = self.allocations.get(address)
        if user not in (None, (host, ident)):
            raise InvariantBroken(f"address {address:#x} of {ident} on {host} is held by {user}")
        self.granted += user is None
        self.allocations[address] = (host, ident)

    def remove(self, host: str) -> None:
        """Forget a host that has left for good."""
        del self.hosts[host]
        self._owned.pop(host, None)

    def held_by(self, host: str) -> dict[int, str]:
        """Return what a host was promised."""
        return {address: ident for address, (user, ident) in self.allocations.items() if user == host}

    def check(self, host: Allocator) -> None:
        """See what must be true after whatever a host did."""
        if not self.has_unique_owners:
            return
        name, core = host.node.ip, host.core
        ownership = core.ownership
        view = (
            (ownership.owned_segments, core.space.quarantined_intervals)
            if ownership is not None and core.is_active()
            else ((), ())
        )
        if self._owned.get(name) == view:
            return
        self._owned[name] = view
        self._check_owners()

    def _check_owners(self) -> None:
        owners: list[tuple[int, int, str]] = []
        for name, (mine, quarantined) in self._owned.items():
            if not self.hosts[name].node.is_up:
                continue
            owned = IntervalSet((segment.start, segment.end) for segment in mine)  # type: ignore[attr-defined]
            for _, start, end in quarantined:  # type: ignore[attr-defined]
                owned.remove(start, end)
            owners += [(start, end, name) for start, end in owned]
        owners.sort()
        for one, other in pairwise(owners):
            if other[0] < one[1]:
                raise InvariantBroken(f"{one} and {other} own the same addresses")

    def check_memory(self, host: Allocator) -> None:
        """See that a host that has just started remembers what it had promised, unless it got an old state file."""
        if host.node.ip in self.excused:
            return
        for address, ident in self.held_by(host.node.ip).items():
            if address not in host.core.space.addresses_of(ident):
                raise InvariantBroken(f"{host.node.ip} forgot {address:#x} of {ident}")

    def is_served(self) -> bool:
        """Return whether no request is pending; there are always enough addresses for all."""
        return not any(host.waiting() for host in self.hosts.values() if host.node.is_up)

    def check_agreed(self) -> None:
        """See that all views of the ring are equal, and that every address has an owner."""
        up = [host for host in self.hosts.values() if host.node.is_up]
        rings = {}
        for host in up:
            if host.core.ownership is None:
                raise InvariantBroken(f"{host.node.ip} has no ring: {host.core.status()}")
            rings[host.node.ip] = (host.core.ownership.initial_allocation, host.core.ownership.ring.ranges())
        if len(set(map(str, rings.values()))) != 1:
            raise InvariantBroken(f"{len(set(map(str, rings.values())))} views of the ring")
        assert up[0].core.ownership is not None
        owned = sum(segment.size for segment in up[0].core.ownership.ring.segments())
        if owned != self.range.num_addresses:
            raise InvariantBroken(f"{self.range.num_addresses - owned} addresses have no owner")


class Allocator:
    """The application of one node."""

    def __init__(self, node: Node, ledger: Ledger) -> None:
        self.node = node
        self.ledger = ledger
        self.core = IpamCore(
            me=node.name,
            range_=ledger.range,
            default_subnet=None,
            init=ledger.init_mode(node.ip),
            rng=node.world.rng(f"allocator {node.ip} {node.life}"),
            stored={table: node.disk.read(table) for table in table_names(ledger.range.version)},
            is_copied=node.is_copied,
        )
        self._effects: deque[Effect] = deque()
        self._early: list[tuple[PeerName, bytes, bytes | None]] = []
        self._pending_requests: dict[int, str] = {}
        self._next_request = 1
        self._is_committing = False
        self._is_started = False
        self._wakes_at = -1.0
        self._life = node.life
        ledger.hosts[node.ip] = self

    # --- events of the node

    def start(self) -> None:
        self._is_started = True
        self.ledger.check_memory(self)
        self._feed(self.core.start(self.node.world.now))
        if self._early:
            self._feed(self.core.entries_changed(self._early, self.node.world.now))

    def changed(self, channel: str, changes: tuple[ChannelChange, ...]) -> None:
        if channel != CHANNEL:
            return
        entries = [(change.owner, change.key, change.value) for change in changes]
        if self._is_started:
            self._feed(self.core.entries_changed(entries, self.node.world.now))
        else:
            self._early += entries

    def delivered(self, source: PeerName, kind: str, payload: bytes) -> None:
        if kind == KIND:
            self._feed(self.core.handle_unicast(source, payload, self.node.world.now))

    def peers_changed(self, effect: PeersChanged) -> None:
        reachable = self.node.core.reachable_peers()
        self._feed(self.core.peers_changed(reachable, {}, self.node.world.now))

    def on_local_event(self, event: LocalEvent) -> None:
        """Pass on what the router passes on (`weave.router.components`)."""
        match event:
            case UnknownSelfOriginatedEntries(channel, changes):
                self._feed(self.core.mark_state_file_stale(self._in_use(channel, changes), self.node.world.now))
            case IncarnationBumped():
                pass
            case ResumedFromSuspend():
                self._feed(self.core.resync(self.node.world.now))
            case CloneStateChanged(is_alive):
                self._feed(self.core.clone_seen(is_alive, self.node.world.now))
            case NetworkJoined(rings):
                self._feed(self.core.switch_ring(min(rings).ring_id, self.node.world.now))

    def assume_standalone(self) -> None:
        self._feed(self.core.assume_standalone(self.node.world.now))

    def _in_use(self, channel: str, changes: tuple[ChannelChange, ...]) -> list[int]:
        """Return the addresses that another process announced under our key."""
        return []

    # --- what containers want

    def allocate(self, ident: str) -> None:
        self.node.check_suspension()
        request = self._new_request(ident)
        self._feed(self.core.allocate(request, ident, None, self.node.world.now))

    def release_one(self, choice: float) -> None:
        """Release one of the containers of this host."""
        held = sorted(self.ledger.held_by(self.node.ip).items())
        if not held:
            return
        self.release(*held[int(choice * len(held))])

    def release(self, address: int, ident: str) -> None:
        """Release a container of this host."""
        self.ledger.allocations.pop(address, None)  # from now on it may be gone
        self.ledger.released += 1
        self._feed(self.core.release(self._new_request(""), ident, None, self.node.world.now))

    def take_over(self, peer: PeerName) -> None:
        """Take the space of another peer, as `weave rmpeer` does; a refusal changes nothing."""
        self._feed(self.core.takeover(self._new_request(""), peer, self.node.world.now))

    def hand_over(self) -> None:
        """Give this host's space to another peer, as `weave reset` does."""
        self._feed(self.core.hand_over(self._new_request(""), self.node.world.now))

    def is_idle(self) -> bool:
        """Return whether every request has its answer."""
        return not self._pending_requests

    def waiting(self) -> list[str]:
        """Return who waits for an address."""
        return sorted(ident for ident in self._pending_requests.values() if ident)

    def _new_request(self, ident: str) -> int:
        request, self._next_request = self._next_request, self._next_request + 1
        self._pending_requests[request] = ident
        return request

    # --- effects, as the service carries them out

    def _feed(self, effects: list[Effect]) -> None:
        self._effects.extend(effects)
        self._pump()
        self.ledger.check(self)
        self._sleep()

    def _pump(self) -> None:
        while self._effects and not self._is_committing:
            batch = list(self._effects)
            self._effects.clear()
            rows = [change for effect in batch if isinstance(effect, Persist) for change in effect.changes]
            if rows:
                self._is_committing = True
                self.node.commit(rows, lambda batch=batch: self._committed(batch))  # type: ignore[misc]
                return
            self._perform_all(batch)

    def _committed(self, batch: list[Effect]) -> None:
        self._is_committing = False
        self._perform_all(batch)
        self._pump()
        self.ledger.check(self)

    def _perform_all(self, batch: list[Effect]) -> None:
        for effect in batch:
            if not self.node.is_up or self.node.life != self._life:
                return
            match effect:
                case Publish(key, value):
                    self.node.publish(CHANNEL, key, value)
                case SendTo(peer, payload):
                    self.node.send(peer, KIND, payload)
                case RequestCompleted(request, outcome):
                    self._answered(request, outcome)
                case Persist():
                    pass

    def _answered(self, request: int, outcome: Outcome) -> None:
        ident = self._pending_requests.pop(request, None)
        if ident and outcome is not None and not isinstance(outcome, LocalError | int):
            self._granted(ident, int(outcome.ip))

    def _granted(self, ident: str, address: int) -> None:
        self.ledger.promise(self.node.ip, ident, address)

    # --- time

    def _sleep(self) -> None:
        due = self.core.deadline()
        if due < float("inf") and due != self._wakes_at:
            self._wakes_at = due
            self.node.world.at(due, self._wake, due)

    def _wake(self, due: float) -> None:
        if self.node.defers(partial(self._wake, due)):
            return
        if self.node.is_up and self.node.life == self._life and due == self._wakes_at:
            self._wakes_at = -1.0
            self._feed(self.core.tick(self.node.world.now))
