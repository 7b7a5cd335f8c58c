"""The router's notification controller on real mesh cores, under trio's mock clock.

The check and the receiver are fakes: a check reports the crashed databases of the reachable hosts. No host owns address
space, so a router forgets a dead host completely after 30 minutes.
"""

from dataclasses import dataclass, replace
from pathlib import PurePosixPath
from typing import Any

import trio

from store import MemoryStore
from tests.sim.cluster import ip_of, name_of
from tests.sim.network import Network
from tests.sim.node import Node
from tests.sim.scribe import Scribe
from tests.sim.world import World
from tests.unit.controllers.presence.snapshots import connected_presence
from tests.unit.features.notify.observations import crash, endpoint, observe
from weave.api import codes
from weave.api.diagnosis import findings
from weave.api.diagnosis.findings import Finding
from weave.api.monitoring.notify import ReceiverFormat
from weave.api.presence import HostState
from weave.controllers.component import ComponentRegistry, start_component_tasks
from weave.controllers.presence.view import Presence
from weave.controllers.synced import InitialGossipSync
from weave.errors import EnvironmentFailure
from weave.features.notify.controller import NetworkView, NotifyController
from weave.features.notify.messages import Body
from weave.features.notify.survey import Observations
from weave.features.notify.url import ReceiverUrl
from weave.mesh import channels
from weave.mesh.effects import ChannelChanged, Effect, PeersChanged
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.peers import MeshConfig
from weave.mesh.routing.network import RouteCache
from weave.wire import Plain

STEP_S = 1.0
CHECK_S = 2.0
UNIX_TIME_AT_START = 1_800_000_000
RECEIVER_URL = "https://192.0.2.1/"


@dataclass(frozen=True, slots=True)
class Request:
    """A request that has reached the receiver."""

    at: float
    host: Host
    receiver: str
    lines: list[str]


class Host(Node):
    """A machine with one database."""

    def __init__(self, site: Site, number: int) -> None:
        super().__init__(
            world=site.world,
            network=site.network,
            name=name_of(number),
            ip=ip_of(number),
            make_app=Scribe,
            config=MeshConfig(negotiated_channels=frozenset({channels.NOTIFY})),
            targets=tuple(f"{ip_of(other)}:6783" for other in range(number)),
            memo=RouteCache(),
        )
        self.features[channels.NOTIFY] = {}
        self.site = site
        self.finding_host = findings.Host(self.name, self.ip)
        self.has_uplink, self.has_crashed_database, self.is_drained, self.has_broken_check = True, False, False, False
        self.faults: list[Finding] = []
        self.checked_at: list[float] = []
        self.registry = ComponentRegistry()
        self.controller: NotifyController | None = None
        self._restored: list[ChannelChange] = []
        self._scope = trio.CancelScope()
        self._last_presence = Presence(self.name)

    @property
    def notify(self) -> NotifyController:
        assert self.controller is not None
        return self.controller

    async def power_on(self) -> None:
        self.network.suspended.discard(self.ip)
        self.network.paths_changed()
        self._restored = []
        self.start()
        await self.site.nursery.start(self._run_router)

    def power_off(self) -> None:
        self._scope.cancel()
        self.controller = None
        self.stop_silently()
        self.network.suspended.add(self.ip)
        self.network.paths_changed()

    def set_database(self, *, has_crashed: bool) -> None:
        """Crash or start the database. The reachable hosts learn of it from the gossip about endpoints."""
        self.has_crashed_database = has_crashed
        for host in self.site.running:
            if host.core.is_reachable(self.name):
                host.registry.dispatch_gossip_changes(channels.ENDPOINTS, ())

    def set_feature(self, name: str, value: Plain) -> None:
        self._run(self.core.set_feature(name, value, self.world.now))

    async def _run_router(self, task_status: trio.TaskStatus[None]) -> None:
        mesh: Any = self
        synced = InitialGossipSync(self.name, expects_peers=True)
        network = NetworkView(
            presence=self._presence,
            nicknames=self.core.nicknames,
            drained_peers=lambda: [host.name for host in self.site.hosts if host.is_drained],
            observe=self._observe,
        )
        self.controller = NotifyController(
            mesh,
            MemoryStore(),
            synced,
            network,
            rng=self._rng,
            deliver=self._deliver,
            read_unix_time=lambda: UNIX_TIME_AT_START + trio.current_time(),
        )
        self.controller.replica.receive(self._restored)
        self.registry = ComponentRegistry([synced.component, *self.controller.components])
        with trio.CancelScope() as self._scope:
            async with trio.open_nursery() as nursery:
                await start_component_tasks(nursery, self.registry.components)
                task_status.started()

    def _presence(self) -> Presence:
        presence = connected_presence(self.name, self.core.reachable_peers())
        return replace(
            presence, states={**presence.states, **dict.fromkeys(self.core.removed_peers(), HostState.REMOVED)}
        )

    async def _observe(self) -> Observations:
        self.checked_at.append(self.world.now)
        await trio.sleep(CHECK_S)
        if self.has_broken_check:
            raise KeyError("a bug")
        presence = self._presence()
        reachable = [host for host in self.site.hosts if host.name in presence.connected]
        nicknames = {peer: ip for peer, ip in self.core.nicknames().items() if peer not in self.core.removed_peers()}
        lost = [findings.Host(peer, ip) for peer, ip in nicknames.items() if peer not in presence.connected]
        return observe(
            nicknames,
            presence,
            [crash(host.finding_host) for host in reachable if host.has_crashed_database]
            + [codes.PEER_UNREACHABLE.finding(self.finding_host, other_host=host, peer=host) for host in lost]
            + [fault for host in reachable for fault in host.faults],
            Endpoints=[endpoint(host.finding_host) for host in reachable if not host.has_crashed_database],
        )

    async def _deliver(self, url: ReceiverUrl, body: Body | None) -> None:
        await trio.lowlevel.checkpoint()
        if not self.has_uplink:
            self.site.failed_at.append(self.world.now)
            raise EnvironmentFailure("cannot connect: network is unreachable")
        lines = [] if body is None else body.data.decode().splitlines()
        self.site.requests.append(Request(self.world.now, self, PurePosixPath(url.target).name, lines))

    def _carry_out(self, effect: Effect) -> None:
        match effect:
            case ChannelChanged(channels.NOTIFY) if self.controller is None:
                self._restored += effect.changes
            case ChannelChanged(channels.NOTIFY):
                self.notify.replica.receive(effect.changes)
            case PeersChanged() if self.controller is not None:
                self.registry.on_peers_changed(self.core.reachable_peers())
                before, self._last_presence = self._last_presence, self._presence()
                if before != self._last_presence:
                    self.notify.record_change()
            case _:
                super()._carry_out(effect)


class Site:
    """The hosts of one network, ordered by peer name, and the requests that the receivers have got."""

    def __init__(self, seed: int, size: int, nursery: trio.Nursery) -> None:
        self.world = World(seed)
        self.network = Network(self.world)
        self.nursery = nursery
        numbers = sorted(range(size), key=name_of)
        self.hosts = [Host(self, number) for number in numbers]
        self.requests: list[Request] = []
        self.failed_at: list[float] = []

    @property
    def running(self) -> list[Host]:
        return [host for host in self.hosts if host.controller is not None]

    async def start(self) -> None:
        for host in self.hosts:
            await host.power_on()
        await self.run(5)

    async def add_receiver(
        self, name: str = "phone", receiver_format: ReceiverFormat = ReceiverFormat.TEXT
    ) -> list[str]:
        warnings = await self.running[-1].notify.add(name, RECEIVER_URL + name, receiver_format)
        await self.run(10)
        return warnings

    async def run(self, seconds: float) -> list[Request]:
        """Let time pass, and return the requests of that time."""
        count, until = len(self.requests), self.world.now + seconds
        while self.world.now < until:
            await trio.sleep(STEP_S)
            self.world.run(self.world.now + STEP_S)
        return self.requests[count:]
