"""The router's policy components on real mesh cores, under trio's mock clock. Only `weave-npc` and nftables are fakes.

Each host has one container, which every policy selects.
"""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import trio

from store import MemoryStore
from tests.sim.cluster import ip_of, name_of
from tests.sim.network import End, Network
from tests.sim.node import Node
from tests.sim.scribe import Scribe
from tests.sim.world import InvariantBroken, World
from weave.controllers.component import ComponentRegistry
from weave.controllers.synced import InitialGossipSync
from weave.features.policy.policy_set.controller import PolicySetController
from weave.features.policy.policy_set.gossip import FEATURE
from weave.features.policy.policy_set.hold.controller import PolicyHoldController
from weave.features.policy.policy_set.hold.storage import LagStorage
from weave.features.policy.policy_set.hosts import PolicyHostsClient
from weave.features.policy.policy_set.state import Author, PolicySet
from weave.features.policy.policy_set.storage import ReplicaStorage
from weave.hooks import Hook
from weave.mesh import channels
from weave.mesh.effects import ChannelChanged, DeliverUnicast, Effect, PeersChanged, PolicyStatusChanged
from weave.mesh.peers import MeshConfig, RemotePeer
from weave.mesh.routing.network import RouteCache
from weave.model.addresses import ip_interface
from weave.net.model import Endpoint
from weave.wire import Plain

STEP_S = 0.02
FINE_STEPS_S = 1.0
"""After this time, `Site.run` takes coarse steps."""
COARSE_STEP_S = 0.25


class Mesh:
    """What the policy components use of `MeshService` and its core, for one router process."""

    def __init__(self, host: Host) -> None:
        self.core = self
        self.on_peers_changed, self.on_policy_status_changed = Hook[[]](), Hook[[]]()
        self.on_connections_changed = Hook[[]]()
        self.publish, self.send = host.publish, host.send
        self.is_reachable, self.reachable_peers = host.core.is_reachable, host.core.reachable_peers
        self.peers, self.set_feature = host.core.peers, host.set_feature

    def add_features(self, features: Mapping[str, Plain]) -> None:
        self.set_feature(FEATURE, features[FEATURE])


class Router:
    """One router process, with its `weave-npc`."""

    def __init__(self, host: Host) -> None:
        site, self._host = host.site, host
        self.mesh: Any = Mesh(host)
        npc: Any = self
        synced = InitialGossipSync(host.name, expects_peers=True)
        self.replica = PolicySetController(
            self.mesh,
            host.name,
            Author(host.me.uid, host.ip),
            ReplicaStorage(host.store, site.directory / host.ip / "weave.sock", is_outdated=False),
            synced,
            set,
            **dict.fromkeys(("expects_peers", "has_lost_state", "creates_ring_alone", "is_kubernetes_node"), False),
        )
        self.client = PolicyHostsClient(self.mesh, host.name, self.replica, npc, npc, site.members, tuple)
        self.hold = PolicyHoldController(
            self.mesh,
            self.replica,
            npc,
            LagStorage(host.store),
            synced,
            members=site.members,
            remote_endpoints=lambda: [other.endpoint for other in site.hosts if other is not host],
            local_addresses=list,
        )
        self.registry = ComponentRegistry(
            [synced.component, self.replica.component, self.client.component, self.hold.component]
        )
        self.scope = trio.CancelScope()

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        with self.scope:
            async with trio.open_nursery() as nursery:
                for part in (part for component in self.registry.components for part in component.parts):
                    assert part.restore_state is not None
                    await part.restore_state()
                for task in (task for component in self.registry.components for task in component.tasks):
                    await nursery.start(task)
                changed = trio.Semaphore(1)
                self.replica.on_changed.subscribe(changed.release)
                task_status.started()
                while True:
                    await changed.acquire()
                    await self._enforce(self.replica.policies)

    async def _enforce(self, policies: PolicySet) -> None:
        await trio.sleep(self._host.compile_s)
        self._host.enforced_sets.append(policies)
        self.replica.record_enforced_version(policies.version)

    async def wait_until_enforced(self) -> str:
        while not self.replica.is_enforced:  # noqa: ASYNC110 - the clock is virtual
            await trio.sleep(STEP_S)
        return ""

    async def query(self, _path: str, body: Mapping[str, Any]) -> object:
        return {"ingress": list(body["containers"]), "egress": []}


class Host(Node):
    """A machine, whose state file and loaded rules outlast its routers."""

    def __init__(self, site: Site, number: int) -> None:
        super().__init__(
            world=site.world,
            network=site.network,
            name=name_of(number),
            ip=ip_of(number),
            make_app=Scribe,
            config=MeshConfig(negotiated_channels=frozenset({channels.POLICY})),
            targets=tuple(f"{ip_of(other)}:6783" for other in range(number)),
            memo=RouteCache(),
        )
        self.site, self.store = site, MemoryStore()
        self.endpoint = Endpoint("", (ip_interface(f"10.32.0.{number + 1}/12"),), self.ip, "ethwe", self.name)
        self.enforced_sets = [PolicySet()]
        self.compile_s = 0.05
        self.record_count = 0
        self.router: Router | None = None

    async def start_router(self) -> None:
        self.network.suspended.discard(self.ip)
        self.start()
        self.router = Router(self)
        await self.site.nursery.start(self.router.run)

    def stop_router(self, *, is_silent: bool = False) -> None:
        if self.router is not None:
            self.router.scope.cancel()
        self.router = None
        if is_silent:
            self.stop_silently()
            self.network.suspended.add(self.ip)  # its kernel stops answering
            self.network.paths_changed()
        else:
            self.crash()

    @property
    def running(self) -> Router:
        assert self.router is not None
        return self.router

    def holds(self, other: Host) -> bool:
        return bool(self.running.hold.component.check.explain_unreachable(None, other.endpoint.addresses[0].ip, ""))

    def set_feature(self, name: str, value: Plain) -> None:
        self.record_count += 1
        self._run(self.core.set_feature(name, value, self.world.now))

    def on_connected(self, end: End, remote: RemotePeer, target: str | None) -> None:
        super().on_connected(end, remote, target)
        if self.router is not None:
            self.router.mesh.on_connections_changed()

    def on_closed(self, end: End, reason: str) -> None:
        super().on_closed(end, reason)
        if self.router is not None:
            self.router.mesh.on_connections_changed()

    def _carry_out(self, effect: Effect) -> None:
        match effect, self.router:
            case ChannelChanged() as changed, Router() as router:
                router.registry.dispatch_gossip_changes(changed.channel, changed.changes)
            case DeliverUnicast() as message, Router() as router:
                router.registry.dispatch_message(message.kind, message.source, message.payload)
            case PeersChanged(), Router() as router:
                router.mesh.on_peers_changed()
                router.registry.on_peers_changed(self.core.reachable_peers())
            case PolicyStatusChanged(), Router() as router:
                router.mesh.on_policy_status_changed()
            case _:
                super()._carry_out(effect)


class Site:
    """The hosts of one network."""

    def __init__(self, seed: int, size: int, nursery: trio.Nursery, directory: Path) -> None:
        self.world = World(seed)
        self.network = Network(self.world)
        self.nursery, self.directory = nursery, directory
        self.hosts = [Host(self, number) for number in range(size)]
        self._edit_count = 0

    def members(self) -> dict[Any, str]:
        return {host.name: host.ip for host in self.hosts}

    @property
    def policy_hosts(self) -> list[Host]:
        return [host for host in self.hosts if host.router is not None]

    async def start(self) -> None:
        """Start all routers, and let them enforce a first policy."""
        for host in self.hosts:
            await host.start_router()
        await self.run(3)
        await self.edit(self.policy_hosts[0])
        await self.run(3)

    async def edit(self, host: Host) -> None:
        self._edit_count += 1
        await host.running.replica.change({f"policy {self._edit_count}": "{}"})

    async def run(self, seconds: float, check: Callable[[], None] = lambda: None) -> None:
        """Let time pass, and check after each step that no host believes a false confirmation."""
        start = self.world.now
        while self.world.now < start + seconds:
            step_s = STEP_S if self.world.now < start + FINE_STEPS_S else COARSE_STEP_S
            await trio.sleep(step_s)
            self.world.run(self.world.now + step_s)
            self._check_confirmations()
            check()

    def _check_confirmations(self) -> None:
        digests = {host.name: {policies.digest for policies in host.enforced_sets} for host in self.hosts}
        for host in self.policy_hosts:
            for peer, summary in host.running.replica.summaries.by_peer().items():
                if summary.is_enforced and summary.digest not in digests[peer]:
                    raise InvariantBroken(f"{host.ip} believes that {peer} has enforced version {summary.version}")

    def check_missed_changes_are_held(self) -> None:
        for host in self.policy_hosts:
            manifests = host.running.replica.manifests().items()
            for other in self.hosts:
                if not manifests <= other.enforced_sets[-1].manifests().items() and not host.holds(other):
                    raise InvariantBroken(f"{host.ip} does not hold {other.ip}, which has missed a change")

    def check_nothing_is_held(self) -> None:
        for host in self.policy_hosts:
            if held := [other.ip for other in self.hosts if host.holds(other)]:
                raise InvariantBroken(f"{host.ip} holds {held}")

    def check_converged(self) -> None:
        self.check_nothing_is_held()
        if len({host.enforced_sets[-1].digest for host in self.policy_hosts}) != 1:
            raise InvariantBroken("the hosts enforce different sets")
