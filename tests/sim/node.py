"""A host: a mesh core with its shell, a disk that forgets what was not synced, and an application on top.

The application sees what a router's parts see (`ChannelChanged`, `DeliverUnicast`, `PeersChanged`) and acts through
the node (`publish`, `send`, `commit`). A crash loses the core, the application's memory and all unsynced writes; a
restart raises the incarnation, as the router does, before anything else.
"""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Protocol

from store.changes import Change, Put
from tests.sim.fakes import FakeSigner, FakeVerifier, identity_of
from weave.mesh.core import TABLES, MeshCore
from weave.mesh.effects import (
    ChannelChanged,
    CloneStateChanged,
    CloseConnection,
    CommitToStore,
    DeliverUnicast,
    Dial,
    Effect,
    IncarnationBumped,
    LocalEvent,
    NetworkJoined,
    PeersChanged,
    ResumedFromSuspend,
    SendOnConnection,
    UnknownSelfOriginatedEntries,
)
from weave.mesh.limits import SUSPENDED_S
from weave.mesh.peers import LocalPeer, MeshConfig, RemotePeer
from weave.model.connection_failures import ConnectionFailure, FailureCode

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from tests.sim.network import End, Network
    from tests.sim.world import World
    from weave.mesh.gossip.entries import ChannelChange
    from weave.mesh.members.network_identity import AddressSpace
    from weave.mesh.messages import Message
    from weave.mesh.routing.network import RouteCache
    from weave.model.names import PeerName
    from weave.wire import Plain

SYNC_S = 0.004
"""How long a commit takes."""
CONTROL_PORT = 6783


class App(Protocol):
    """What may run on a node. All calls come synchronously, in the order of the core's effects."""

    def start(self) -> None: ...
    def changed(self, channel: str, changes: tuple[ChannelChange, ...]) -> None: ...
    def delivered(self, source: PeerName, kind: str, payload: bytes) -> None: ...
    def peers_changed(self, effect: PeersChanged) -> None: ...
    def on_local_event(self, event: LocalEvent) -> None: ...


class Disk:
    """Tables of rows; what is not synced is lost in a crash."""

    def __init__(self) -> None:
        self.tables: dict[str, dict[bytes, bytes]] = {}

    def write(self, changes: Sequence[Change]) -> None:
        for change in changes:
            table = self.tables.setdefault(change.table, {})
            if isinstance(change, Put):
                table[change.key] = change.value
            else:
                table.pop(change.key, None)

    def read(self, table: str) -> dict[bytes, bytes]:
        return dict(self.tables.get(table, {}))


class Node:
    def __init__(
        self,
        *,
        world: World,
        network: Network,
        name: PeerName,
        ip: str,
        make_app: Callable[[Node], App],
        config: MeshConfig,
        targets: tuple[str, ...],
        memo: RouteCache,
        disk: Disk | None = None,
        protocol: tuple[int, int] = (3, 3),
    ) -> None:
        self.world = world
        self.network = network
        self.name = name
        self.ip = ip
        self.targets = targets
        self.disk = disk or Disk()
        self.config = config
        self.features: dict[str, Plain] = {}
        """The capabilities for the next start."""
        self.address_space: AddressSpace | None = None
        """What identifies the network at the next start."""
        self.is_up = False
        self.is_copied = False
        """Whether the disk was copied into place since the last start."""
        self._noted: int | None = None
        """The last start, as noted beside the disk (`weave.controllers.peer_state`)."""
        self._deferred: list[Callable[[], None]] = []
        self.life = 0
        self.ends: dict[int, End] = {}
        self.sent_bytes = 0
        self.app: App = make_app(self)
        self.core: MeshCore
        self.me: LocalPeer
        self.commits = 0
        self._make_app = make_app
        self._memo = memo
        self._identity = identity_of(name)
        self._protocol = protocol
        self._rng = world.rng(f"node {ip}")
        self._effects: deque[Effect] = deque()
        self._is_draining = False
        self._wakes_at = float("inf")
        network.nodes[ip] = self

    # --- life

    def start(self) -> None:
        assert not self.is_up
        stored = int.from_bytes(self.disk.read("life").get(b"incarnation", b""), "big")
        self.is_copied = stored > 0 and (self._noted is None or self._noted > stored)
        incarnation = self._noted = 1 + max(stored, self._noted or 0)
        self._store_incarnation(incarnation)
        self.life += 1
        self.is_up = True
        self.ends = {}
        self.me = LocalPeer(
            name=self.name,
            identity=self._identity,
            nickname=self.ip,
            uid=self._rng.getrandbits(63),
            incarnation=incarnation,
            control_port=CONTROL_PORT,
            addresses=(self.ip,),
            protocol_min=self._protocol[0],
            protocol_max=self._protocol[1],
            features=self.features,
        )
        self.core = MeshCore(
            local_peer=self.me,
            signer=FakeSigner(self._identity),
            verifier=FakeVerifier(),
            config=self.config,
            rng=self._rng,
            now=self.world.now,
            route_cache=self._memo,
            restored={table: self.disk.read(table) for table in TABLES},
            address_space=self.address_space,
        )
        self.world.note("start", self.ip, incarnation)
        self._wakes_at = float("inf")
        self._effects.clear()
        self.app = self._make_app(self)
        self._run(self.core.start(self.world.now))
        self.app.start()
        self._run(self.core.add_dial_targets(self.targets, self.world.now))

    def _store_incarnation(self, incarnation: int) -> None:
        self.disk.write([Put("life", b"incarnation", incarnation.to_bytes(8, "big"))])

    def suspend(self) -> None:
        """Stop as a laptop whose lid is closed: all memory stays, and nothing happens until `resume`."""
        self.world.note("suspend", self.ip)
        self.network.suspended.add(self.ip)
        self.network.paths_changed()

    def resume(self) -> None:
        """Go on: what was due happens now, and connections that the others have given up break."""
        self.world.note("resume", self.ip)
        self.network.suspended.remove(self.ip)
        self.network.paths_changed()
        deferred, self._deferred = self._deferred, []
        self._rng.shuffle(deferred)  # the order of a process's tasks is unspecified
        for act in deferred:
            act()
        for end in [end for end in self.ends.values() if not end.peer.is_open]:
            end.is_open = False
            self.on_closed(end, "connection reset")

    def defers(self, act: Callable[[], None]) -> bool:
        """Return whether this node is suspended; then it does this when it goes on."""
        is_suspended = self.ip in self.network.suspended
        if is_suspended:
            self._deferred.append(act)
        return is_suspended

    def check_suspension(self) -> None:
        """Do what is long overdue, as the service does before each request."""
        if self.world.now - self.core.deadline() > SUSPENDED_S:
            self._run(self.core.tick(self.world.now))

    def crash(self) -> None:
        """Stop as if the power failed; the other nodes notice only when their packets are answered with resets."""
        assert self.is_up
        self.world.note("crash", self.ip)
        self.is_up = False
        for end in sorted(self.ends.values(), key=lambda each: each.conn):
            self.network.close(end, "crashed")
        self.ends = {}

    def stop_silently(self) -> None:
        """Stop as if the machine vanished: its connections get no response."""
        self.world.note("vanish", self.ip)
        self.is_up = False
        for end in self.ends.values():
            end.is_open = False
        self.ends = {}

    def hello(self, target: str | None) -> RemotePeer:
        features = {**self.me.features, **self.core.hello_features(target)}
        return RemotePeer(self.name, self._identity, self.ip, self.me.uid, CONTROL_PORT, features)

    # --- what the application does

    def publish(self, channel: str, key: bytes, value: bytes | None) -> None:
        self._run(self.core.publish(channel, key, value, self.world.now))

    def send(self, destination: PeerName, kind: str, payload: bytes) -> None:
        self._run(self.core.send(destination, kind, payload, self.world.now))

    def remove_peer(self, peer: PeerName) -> None:
        self._run(self.core.remove_peer(peer, self.world.now))

    def retire(self) -> None:
        self._run(self.core.withdraw_gossip_entries(self.world.now))

    def commit(self, changes: Sequence[Change], then: Callable[[], None] | None = None) -> None:
        """Write rows; `then` runs once they are durable, and never if the node crashes before."""
        self.commits += 1
        self.world.after(SYNC_S, self._synced, self.life, tuple(changes), then)

    def _synced(self, life: int, changes: tuple[Change, ...], then: Callable[[], None] | None) -> None:
        if not self.is_up or self.life != life or self.defers(partial(self._synced, life, changes, then)):
            return
        self.disk.write(changes)
        if then is not None:
            then()

    # --- what the network does

    def on_connected(self, end: End, remote: RemotePeer, target: str | None) -> None:
        self._run(
            self.core.on_connection_up(
                end.conn, remote, address=end.address, outbound=end.outbound, target=target, now=self.world.now
            )
        )

    def on_message(self, end: End, message: Message) -> None:
        self.world.note("message", end.conn, type(message).__name__)
        self._run(self.core.handle_message(end.conn, message, self.world.now))

    def on_closed(self, end: End, reason: str) -> None:
        if self.ends.pop(end.conn, None) is not None and self.is_up:
            self.world.note("closed", self.ip, end.conn, reason)
            self._run(self.core.on_connection_down(end.conn, ConnectionFailure(reason), self.world.now))

    def on_congested(self, end: End, is_congested: bool) -> None:
        if end.is_open and self.is_up:
            self._run(self.core.set_congested(end.conn, is_congested, self.world.now))

    def on_clone(self, address: str) -> None:
        """A handshake has shown our own key at the other end."""
        self._run(self.core.on_clone_detected(address, self.world.now))

    def on_dial_failed(self, target: str, reason: str, retry: bool) -> None:
        code = FailureCode.REFUSED if reason == "connection refused" else FailureCode.OTHER
        self._run(self.core.on_dial_failure(target, ConnectionFailure(reason, code), retry, self.world.now))

    # --- effects and time

    def _run(self, effects: list[Effect]) -> None:
        self._effects.extend(effects)
        if self._is_draining:
            return
        self._is_draining = True
        try:
            while self._effects and self.is_up:
                self._carry_out(self._effects.popleft())
        finally:
            self._is_draining = False
        self._sleep()

    def _carry_out(self, effect: Effect) -> None:
        match effect:
            case SendOnConnection():
                end = self.ends.get(effect.connection_id)
                if end is not None:
                    self.network.send(end, effect.message)
            case ChannelChanged():
                self.world.note("changed", self.ip, effect.channel, effect.changes)
                self.app.changed(effect.channel, effect.changes)
            case DeliverUnicast():
                self.app.delivered(effect.source, effect.kind, effect.payload)
            case PeersChanged():
                self.app.peers_changed(effect)
            case CommitToStore():
                self.commit(effect.changes)
            case (
                UnknownSelfOriginatedEntries()
                | IncarnationBumped()
                | CloneStateChanged()
                | ResumedFromSuspend()
                | NetworkJoined()
            ):
                if isinstance(effect, IncarnationBumped):
                    self._store_incarnation(effect.incarnation)
                self.app.on_local_event(effect)
            case Dial():
                self.network.dial(self, effect.target)
            case CloseConnection():
                end = self.ends.get(effect.connection_id)
                if end is not None:
                    self.network.close(end, effect.reason)

    def _sleep(self) -> None:
        if not self.is_up:
            return
        deadline = self.core.deadline()
        if deadline < self._wakes_at:
            self._wakes_at = deadline
            self.world.at(deadline, self._wake, self.life, deadline)

    def _wake(self, life: int, when: float) -> None:
        if not self.is_up or life != self.life or when != self._wakes_at:
            return
        if self.defers(partial(self._wake, life, when)):
            return
        self._wakes_at = float("inf")
        if self.core.deadline() <= self.world.now:
            self.world.note("tick", self.ip)
            self._run(self.core.tick(self.world.now))
        else:
            self._sleep()
