"""Presence on real mesh cores: what each host concludes about restarts, crashes, reboots and isolation.

A `Machine` is the ground truth of a host: its boot, and whether its kernel has containers.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import inf
from random import Random
from typing import cast

from tests.sim.cluster import Cluster, ip_of
from tests.sim.node import Node
from tests.sim.scenarios import Scenario, Summary
from tests.sim.scribe import CHANNELS, Scribe
from tests.sim.world import InvariantBroken, World
from weave.api.presence import HostState
from weave.controllers.presence import limits
from weave.controllers.presence.core import PresenceCore, Probes
from weave.controllers.presence.observations import (
    ANNOUNCEMENTS,
    BOOT_FEATURE,
    RESTART_KIND,
    STOP_KIND,
    Boot,
    observe_mesh,
)
from weave.controllers.presence.view import Presence
from weave.mesh.effects import PeersChanged
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.peers import MeshConfig
from weave.model.names import PeerName

EVENT_COUNT = 12
NEW_CONNECTIONS_MOVE_S = 10.0
FLOWS_MOVE_S = 15.0
RECONNECT_S = 130.0
"""Two of the longest pauses between dials."""
FLUSH_S = 0.05


@dataclass(slots=True)
class Machine:
    """What is true of a host, whatever its router does."""

    boot_number: int = 1
    has_containers: bool = False
    is_plugged: bool = True

    @property
    def container_key(self) -> bytes:
        """Return the gossip key of the container of this boot."""
        return b"container of boot %d" % self.boot_number


class Router(Scribe):
    """Publishes one container, and runs presence as the router's controller does."""

    def __init__(self, node: Node, site: Site) -> None:
        super().__init__(node)
        self.history: list[Presence] = []
        self._site = site
        self._wakes_at = inf
        self._answers = Probes()
        self._core = PresenceCore(node.name, self._has_entries_before, expects_peers=True)

    @property
    def presence(self) -> Presence:
        return self._core.snapshot()

    def start(self) -> None:
        node, machine = self.node, self._site.machines[self.node.name]
        if not machine.has_containers:
            node.core.schedule_stale_entry_sweep(node.world.now)
        machine.has_containers = True
        self.write("endpoints", machine.container_key)
        self._core.record_initial_sync(node.world.now)

    def changed(self, channel: str, changes: tuple[ChannelChange, ...]) -> None:
        super().changed(channel, changes)
        self._check_no_previous_boot_is_served()

    def delivered(self, source: PeerName, kind: str, payload: bytes) -> None:
        self._core.record_announcement(source, ANNOUNCEMENTS[kind], self.node.world.now)
        self._publish_snapshot()

    def peers_changed(self, effect: PeersChanged) -> None:
        self._core.observe(observe_mesh(self.node.core), self.node.world.now)
        self._publish_snapshot()

    def announce_stop(self, *, is_restart: bool) -> None:
        for peer in sorted(self.node.core.reachable_peers() - {self.node.name}):
            self.node.send(peer, RESTART_KIND if is_restart else STOP_KIND, b"")

    def _has_entries_before(self, peer: PeerName, incarnation: int) -> bool:
        return self.node.core.has_entries_before(peer, incarnation)

    def _tick(self, when: float) -> None:
        if not self.node.is_up or self.node.app is not self or when != self._wakes_at:
            return
        self._wakes_at = inf
        probes = self._core.tick(self._answers, self.node.world.now)
        is_plugged = self._site.machines[self.node.name].is_plugged
        answering = {peer for peer in probes.hosts if is_plugged and self._site.is_answering(peer)}
        self._answers = Probes(answering, probes.includes_lan and is_plugged)
        self._publish_snapshot()

    def _publish_snapshot(self) -> None:
        self.history.append(self._core.snapshot())
        self._check_no_previous_boot_is_served()
        if (deadline := self._core.deadline()) < self._wakes_at:
            self._wakes_at = deadline
            self.node.world.at(deadline, self._tick, deadline)

    def _check_no_previous_boot_is_served(self) -> None:
        presence = self.history[-1] if self.history else self.presence
        for peer, key in self.received["endpoints"]:
            machine = self._site.machines[peer]
            if peer in presence.reconnected & presence.serving and key != machine.container_key:
                raise InvariantBroken(f"{self.node.ip} serves the {key.decode()} of {peer}")


class Site:
    """Hosts on one LAN. With `has_hub`, only host 0 carries gossip, as a VPS does, but all tunnels are direct."""

    def __init__(self, world: World, size: int, *, has_hub: bool) -> None:
        self.world = world
        config = MeshConfig(channels=CHANNELS, durable_channels=frozenset(), discovery=not has_hub)
        self.cluster = Cluster(world, size, make_app=lambda node: Router(node, self), config=config)
        self.machines = {node.name: Machine() for node in self.cluster.nodes}
        for number, node in enumerate(self.cluster.nodes):
            if has_hub:
                node.targets = (f"{ip_of(0)}:6783",) if number else ()
            self.start_router(node)

    def is_answering(self, peer: PeerName) -> bool:
        return self.machines[peer].is_plugged and self.machines[peer].has_containers

    def start_router(self, node: Node) -> None:
        machine = self.machines[node.name]
        node.features[BOOT_FEATURE] = Boot(b"%d" % machine.boot_number, node.life + 1).encode()
        node.start()

    def stop_router(self, node: Node, *, is_restart: bool) -> None:
        router_of(node).announce_stop(is_restart=is_restart)
        self.run(FLUSH_S)
        node.crash()

    def set_plugged(self, node: Node, is_plugged: bool) -> None:
        self.machines[node.name].is_plugged = is_plugged
        self.cluster.network.partition(*([] if is_plugged else [[node.ip]]))

    def run(self, duration_s: float) -> None:
        self.world.run(self.world.now + duration_s)

    def observers(self, target: Node) -> list[Router]:
        """Return the other running routers."""
        return [router_of(node) for node in self.cluster.up if node is not target]

    def expect(self, target: Node, expectation: str, holds: Callable[[Presence], bool]) -> None:
        """Check what the other routers say now."""
        for router in self.observers(target):
            if not holds(router.presence):
                raise InvariantBroken(f"{router.node.ip}: {target.ip} must be {expectation}: {router.presence}")

    def settle(self, disturbed: Node | None) -> None:
        """Wait until all hosts are up. Check that no router has ever hidden a host other than `disturbed`."""
        self.cluster.run_until(self.cluster.is_connected, RECONNECT_S, step=0.5)
        self.run(10)
        for node in self.cluster.nodes:
            router = router_of(node)
            if router.presence.serving != self.machines.keys() or router.presence.failed:
                raise InvariantBroken(f"{node.ip} does not serve all hosts: {router.presence}")
            for presence in () if node is disturbed else router.history:
                if hidden := presence.states.keys() - presence.serving - {disturbed and disturbed.name}:
                    raise InvariantBroken(f"{node.ip} has hidden the working hosts {sorted(hidden)}")
            router.history.clear()


def router_of(node: Node) -> Router:
    return cast(Router, node.app)


def restart(site: Site, node: Node, rng: Random) -> None:
    """A restart hides nothing."""
    site.stop_router(node, is_restart=True)
    site.run(rng.uniform(2, 50))
    site.expect(node, "restarting", lambda presence: presence.state_of(node.name) is HostState.RESTARTING)
    site.start_router(node)
    site.settle(None)


def crash(site: Site, node: Node, rng: Random) -> None:
    """A crashed router hides nothing, however long it stays down."""
    node.crash()
    site.run(rng.uniform(2, 2 * limits.HOLD_S))
    site.expect(node, "up", lambda presence: presence.state_of(node.name) is HostState.UP)
    site.start_router(node)
    site.settle(None)


def stop(site: Site, node: Node, rng: Random) -> None:
    """A stopped host keeps its connections."""
    state = HostState.STOPPED
    site.stop_router(node, is_restart=False)
    site.run(rng.uniform(2, 2 * limits.HOLD_S))
    site.expect(node, state, lambda presence: presence.state_of(node.name) is state and node.name in presence.carrying)
    site.start_router(node)
    site.settle(node)


def reboot(site: Site, node: Node, rng: Random) -> None:
    """A host that loses power fails in time, and its boot voids its old containers."""
    machine = site.machines[node.name]
    if rng.random() < 0.5:
        site.stop_router(node, is_restart=rng.random() < 0.5)
    else:
        node.stop_silently()
    site.set_plugged(node, False)
    machine.has_containers = False
    machine.boot_number += 1
    site.run(NEW_CONNECTIONS_MOVE_S)
    site.expect(node, "out of service", lambda presence: node.name not in presence.serving)
    site.run(FLOWS_MOVE_S - NEW_CONNECTIONS_MOVE_S)
    site.expect(
        node, "failed, with its idle connections", lambda presence: node.name in presence.failed & presence.retained
    )
    site.set_plugged(node, True)
    site.run(rng.uniform(0, limits.HOLD_S))
    site.expect(node, "failed until its router starts", lambda presence: node.name in presence.failed)
    site.start_router(node)
    site.cluster.run_until(site.cluster.is_connected, RECONNECT_S, step=0.5)
    site.run(1)
    for router in site.observers(node):
        if not any(presence.state_of(node.name) is HostState.REBOOTED for presence in router.history):
            raise InvariantBroken(f"{router.node.ip} has missed the reboot of {node.ip}")
    site.settle(node)


def isolate(site: Site, node: Node, rng: Random) -> None:
    """An isolated host fails no peer, neither during the isolation nor after it."""
    site.set_plugged(node, False)
    site.run(rng.uniform(FLOWS_MOVE_S, 2 * limits.HOLD_S))
    router = router_of(node)
    if not router.presence.is_isolated or node.name not in router.presence.serving:
        raise InvariantBroken(f"{node.ip} must be isolated, and serve: {router.presence}")
    site.expect(node, "failed", lambda presence: node.name in presence.failed and not presence.is_isolated)
    site.set_plugged(node, True)
    site.cluster.run_until(site.cluster.is_connected, RECONNECT_S, step=0.5)
    if any(presence.failed or presence.retained != site.machines.keys() for presence in router.history):
        raise InvariantBroken(f"the isolated {node.ip} has given up a peer")
    site.settle(node)


EVENTS = (restart, crash, stop, reboot, isolate)


def run_events(world: World, peers: int, *, has_hub: bool = False) -> Summary:
    """Let each event, and then random events, befall random hosts."""
    site = Site(world, peers, has_hub=has_hub)
    site.settle(None)
    rng = world.rng("events")
    for event in [*rng.sample(EVENTS, len(EVENTS)), *rng.choices(EVENTS, k=EVENT_COUNT - len(EVENTS))]:
        is_hub_hit = has_hub and rng.random() < 0.5
        node = site.cluster.nodes[0] if is_hub_hit else rng.choice(site.cluster.nodes)
        world.note(event.__name__, node.ip)
        event(site, node, rng)
    return {"host_events": EVENT_COUNT}


PRESENCE_SCENARIOS: dict[str, Scenario] = {
    "presence-lan": run_events,
    "presence-hub": partial(run_events, has_hub=True),
}
