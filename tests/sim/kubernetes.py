"""Kubernetes nodes on day two: the real decisions of registration and agent, with the real allocator.

Nodes join, crash, and are cloned, reinstalled and deleted. The mesh is partitioned, and etcd is restored from a backup.
The invariants:

    no IP is assigned to two pods, unless one of them has run on a node while it was deleted and disconnected
    no two machines run one identity
    a router's own state is deleted only after a takeover of its space
    in the end, each live node starts pods, all rings are equal, and only the routers of live nodes own space
"""

from dataclasses import dataclass, field, replace
from functools import reduce
from ipaddress import ip_network

from tests.sim.world import InvariantBroken, World
from tests.unit.ipam.cluster import Cluster, Host, peer
from weave.api.members import MemberList
from weave.errors import LocalError
from weave.ipam.bootstrap.modes import SeedMode
from weave.ipam.effects import Outcome
from weave.kube import limits
from weave.kube.node.member_sync import list_members
from weave.kube.node.nodes import NodeView
from weave.kube.node.record import join, reclaim
from weave.kube.node.record.membership import (
    ClusterMembershipRecord,
    add_member,
    claim_member_takeover,
    finish_takeover,
)
from weave.model.names import PeerName

RANGE = ip_network("10.32.0.0/26")
"""Small enough that nodes ask each other for space, and use the space that they took over."""
MAX_MACHINES = 5
MAX_PODS = 8
BURST_PODS = 30
"""So many pods make a node use the space that it took over."""
TURN_S = 5.0
"""The longest interval between two turns of a machine."""
SETTLE_S = 2.5 * limits.LEASE_S


@dataclass(eq=False)
class Machine:
    node: str
    saved: join.SavedMembership
    number: int
    """The number of the peer whose state is on the disk."""
    side: int = 0
    is_on: bool = False
    is_registered: bool = False
    started_at: float = 0.0
    reclaimer: reclaim.IpRangeReclaimer | None = None
    """None until the registration has started the router."""
    next_poll_at: float = 0.0
    pods: list[str] = field(default_factory=list)

    @property
    def peer(self) -> PeerName:
        return peer(self.number)


class Mesh(Cluster):
    """The allocators. Routers connect if their Nodes publish their keys, and no partition separates them."""

    def __init__(self, world: World) -> None:
        super().__init__(world, (), network=RANGE)
        self.admitted: set[PeerName] = set()

    def connected(self, one: PeerName, other: PeerName) -> bool:
        return super().connected(one, other) and (one == other or {one, other} <= self.admitted)

    def _check_owners(self) -> None:
        """Allow stale rings: a peer learns of the takeover of its space only later."""

    def update(self, admitted: set[PeerName], sides: dict[PeerName, int]) -> None:
        if (admitted, self.sides | sides) != (self.admitted, self.sides):
            self.admitted = admitted
            self.sides |= sides
            self._notice()
        for host in self.alive():
            host.is_dead = host.name not in admitted

    def receive_endpoints(self, host: Host) -> None:
        """Give an allocator the IPs of the pods of its connected peers, as gossip does."""
        assert host.core is not None
        users: dict[int, frozenset[PeerName]] = dict.fromkeys(map(int, RANGE), frozenset())
        for other in self.alive():
            if self.connected(host.name, other.name):
                for address in set[int]().union(*other.held.values()):
                    users[address] |= {other.name}
        self._feed(host, host.core.record_remotely_used_ips(users.items(), self.world.now))

    def excuse_pods_of_deleted_node(self, name: PeerName) -> None:
        """Stop checking the IPs that a deleted node had at its takeover, even if a restore brings the Node back."""
        if name in self.hosts and name not in self.admitted:
            self.hosts[name].held.clear()

    def take_over(self, number: int, dead: str, on_done) -> None:
        self._request(number, lambda core, request, now: core.takeover(request, PeerName(dead), now), on_done)


class Simulation:
    def __init__(self, seed: int) -> None:
        self.world = World(seed)
        self.rng = self.world.rng("kubernetes")
        self.mesh = Mesh(self.world)
        self.machines: list[Machine] = []
        self.record: ClusterMembershipRecord | None = None
        self.identities: dict[str, str] = {}
        """The annotation of each Node."""
        self.backups: list[tuple[ClusterMembershipRecord | None, dict[str, str]]] = []
        self.creators: dict[int, Machine] = {}
        self.taken_over: set[str] = set()
        self.count = 0
        self.are_pods_changing = True

    def run(self, events: int = 12) -> None:
        for _ in range(self.rng.randint(1, 3)):
            self.add_machine()
        self.world.run(60.0)
        self.back_up()
        kinds = (self.add_machine, self.clone, self.reinstall, self.crash, self.power_on, self.delete_node)
        disasters = (self.partition, self.heal, self.back_up, self.restore, self.undo_removal)
        for _ in range(events):
            event = self.rng.choice((*kinds, *disasters))
            self.world.note(event.__name__)
            event()
            self.world.run(self.world.now + self.rng.choice((2.0, 20.0, 90.0)))
        self.repair()
        self.world.run(self.world.now + SETTLE_S)
        self.are_pods_changing = False
        self.world.run(self.world.now + 60.0)
        self.check_end()

    # --- events

    def add_machine(self, original: Machine | None = None) -> None:
        if len(self.machines) >= MAX_MACHINES:
            return
        machine = Machine(f"n{len(self.machines)}", join.SavedMembership("", (), "", ""), 0)
        if original is None:
            self.format_disk(machine)
        else:
            machine.saved, machine.number = original.saved, original.number
        self.machines.append(machine)
        self.boot(machine)
        self.take_turn(machine)

    def clone(self) -> None:
        self.add_machine(self.rng.choice(self.machines))

    def reinstall(self) -> None:
        machine = self.rng.choice(self.machines)
        self.power_off(machine)
        self.format_disk(machine)
        self.boot(machine)

    def crash(self) -> None:
        self.power_off(self.rng.choice(self.machines))

    def power_on(self) -> None:
        """Boot a machine that is off, or restart the kubelet of a machine whose Node is deleted."""
        if absent := [machine for machine in self.machines if not machine.is_on or machine.node not in self.identities]:
            self.boot(self.rng.choice(absent))

    def delete_node(self) -> None:
        machine = self.rng.choice(self.machines)
        self.identities.pop(machine.node, None)
        if self.rng.random() < 0.5:
            self.power_off(machine)

    def partition(self) -> None:
        for machine in self.machines:
            machine.side = self.rng.randrange(2)

    def heal(self) -> None:
        for machine in self.machines:
            machine.side = 0

    def back_up(self) -> None:
        self.backups.append((self.record, dict(self.identities)))

    def restore(self) -> None:
        self.record, identities = self.rng.choice(self.backups)
        self.identities = dict(identities)

    def undo_removal(self) -> None:
        """Remove a node, and restore a record without its tombstone. The node then returns, but reaches no peer."""
        machine = self.rng.choice(self.machines)
        self.back_up()
        backup = self.rng.choice((self.backups[0], self.backups[-1]))  # the first backup may not list the node
        self.identities.pop(machine.node, None)
        self.power_off(machine)
        self.world.run(self.world.now + 2 * limits.POLL_RECORD_S)
        for other in self.machines:
            if other.reclaimer is not None and other.node in self.identities:
                for _ in range(BURST_PODS):
                    self.start_pod(other)
        self.world.run(self.world.now + 2 * TURN_S)
        self.record, self.identities = backup[0], dict(backup[1])
        machine.side = max(other.side for other in self.machines) + 1
        self.boot(machine)
        self.world.run(self.world.now + limits.POLL_RECORD_S)

    def repair(self) -> None:
        """End the partition, and either boot or delete each node that is off."""
        self.heal()
        for machine in self.machines:
            if machine.is_on or machine is self.machines[0] or self.rng.random() < 0.5:
                self.boot(machine)
            else:
                self.identities.pop(machine.node, None)

    # --- a machine

    def format_disk(self, machine: Machine) -> None:
        self.count += 1
        machine.number = self.count
        machine.saved = join.SavedMembership("", (), str(RANGE), "", machine.node)
        machine.is_registered = False
        self.creators[machine.number] = machine

    def boot(self, machine: Machine) -> None:
        self.identities.setdefault(machine.node, "")
        if not machine.is_on:
            machine.is_on, machine.is_registered, machine.started_at = True, False, self.world.now

    def power_off(self, machine: Machine) -> None:
        if machine.reclaimer is not None:
            self.mesh.crash(machine.number)
            self.mesh[machine.number].held.clear()
        machine.is_on, machine.reclaimer = False, None

    def take_turn(self, machine: Machine) -> None:
        self.world.after(self.rng.uniform(0.5, TURN_S), self.take_turn, machine)
        if machine.reclaimer is not None:
            self.publish_identity(machine)
            self.write_members_file(machine)
            self.mesh.receive_endpoints(self.mesh[machine.number])
            if self.are_pods_changing:
                self.run_kubelet(machine)
            self.run_agent(machine, machine.reclaimer)
        elif machine.is_on:
            self.register(machine)
        self.mesh.update(
            {PeerName(identity) for identity in self.identities.values()},
            {other.peer: other.side for other in self.machines if other.reclaimer is not None},
        )

    def publish_identity(self, machine: Machine) -> None:
        if machine.node in self.identities:
            self.identities[machine.node] = machine.peer

    def write_members_file(self, machine: Machine) -> None:
        members = MemberList(list_members(self.list_nodes(), {}).values())
        self.mesh.set_nodes(machine.number, members.ready_peers, members.peers)

    def list_nodes(self) -> dict[str, NodeView]:
        running = {machine.node for machine in self.machines if machine.reclaimer is not None}
        return {
            name: NodeView(name, name, (), is_ready=name in running, runs_weave=bool(identity), identity=identity)
            for name, identity in self.identities.items()
        }

    def register(self, machine: Machine) -> None:
        nodes = self.list_nodes()
        inputs = join.JoinInputs(
            local_peer=machine.peer,
            node=machine.node,
            ipam_range=str(RANGE),
            saved_membership=machine.saved,
            membership_record=self.record,
            node_names=nodes.keys(),
            other_ready_nodes={name for name, node in nodes.items() if node.is_ready},
            is_local_peer_registered=machine.is_registered,
            seconds_since_start=self.world.now - machine.started_at,
            new_record_id="id",
        )
        match join.decide_join_step(inputs):
            case join.WriteClusterRecord(record, adds_local_peer):
                self.record = record
                machine.is_registered |= adds_local_peer
            case join.ResetRouterState(reason):
                is_own_state = self.creators[machine.number] is machine and machine.saved.ipam_seed_peers
                if is_own_state and machine.peer not in self.taken_over:
                    raise InvariantBroken(f"{machine.node} is wiped, although its space is its own: {reason}")
                self.format_disk(machine)
            case join.StartRouter(seed):
                self.start_router(machine, seed)
            case join.RefuseJoin(reason):
                raise InvariantBroken(f"{machine.node} needs an operator: {reason}")

    def start_router(self, machine: Machine, seed: tuple[str, ...]) -> None:
        if self.creators[machine.number] is not machine:
            raise InvariantBroken(f"{machine.node} runs with the identity of {self.creators[machine.number].node}")
        self.world.note("start", machine.node, machine.peer)
        machine.saved = replace(machine.saved, peer_name=machine.peer, ipam_seed_peers=seed)
        machine.reclaimer = reclaim.IpRangeReclaimer(machine.peer, machine.node)
        machine.next_poll_at = self.world.now + limits.SETTLE_S
        self.publish_identity(machine)
        self.mesh.hosts.setdefault(machine.peer, Host(machine.peer, SeedMode(tuple(map(PeerName, seed)))))
        self.mesh.sides[machine.peer] = machine.side
        self.mesh.start(machine.number)
        self.write_members_file(machine)
        self.mesh.prime(machine.number)
        while machine.pods:
            self.mesh.release(machine.number, machine.pods.pop())

    def run_kubelet(self, machine: Machine) -> None:
        """Start or delete a pod. A deleted node gets no new pods."""
        if len(machine.pods) < MAX_PODS and machine.node in self.identities and self.rng.random() < 0.7:
            self.start_pod(machine)
        elif machine.pods:
            self.mesh.release(machine.number, machine.pods.pop(self.rng.randrange(len(machine.pods))))

    def start_pod(self, machine: Machine) -> None:
        machine.pods.append(f"pod-{self.world.events}-{len(machine.pods)}")
        self.mesh.allocate(machine.number, machine.pods[-1])

    def run_agent(self, machine: Machine, reclaimer: reclaim.IpRangeReclaimer) -> None:
        if self.world.now < machine.next_poll_at:
            return
        assert self.record is not None
        host = self.mesh[machine.number]
        view = reclaim.MeshView(host.reachable, dict.fromkeys(self.ring_owners(host), ""), admits_only_nodes=True)
        step = reclaimer.next_step(self.record, self.list_nodes(), view, self.world.now)
        match step:
            case reclaim.RejoinCluster():
                self.record = add_member(self.record, machine.peer, machine.node)
            case reclaim.ClaimPeerRanges(dead):
                self.record = claim_member_takeover(self.record, dead, machine.peer)
                reclaimer.record_own_takeover_claim(dead, self.world.now)
            case reclaim.TakeOverPeerRanges(dead):
                self.mesh.take_over(machine.number, dead, lambda _host, outcome: self.finish(reclaimer, dead, outcome))
            case reclaim.WriteTombstones(peers):
                self.record = reduce(finish_takeover, peers, self.record)
            case reclaim.LocalPeerRemoved():
                self.power_off(machine)
                machine.is_on, machine.is_registered, machine.started_at = True, False, self.world.now
            case reclaim.WaitForClusterChange():
                machine.next_poll_at = self.world.now + limits.POLL_RECORD_S
                return
        self.world.note("agent", machine.node, step)

    def finish(self, reclaimer: reclaim.IpRangeReclaimer, dead: str, outcome: Outcome) -> None:
        if not isinstance(outcome, LocalError):
            self.taken_over.add(dead)
            self.mesh.excuse_pods_of_deleted_node(PeerName(dead))
            reclaimer.record_own_takeover(dead)

    def ring_owners(self, host: Host) -> list[str]:
        assert host.core is not None
        return [owner.peer for owner in host.core.view().owners]

    def check_end(self) -> None:
        assert self.record is not None
        live = [machine for machine in self.machines if machine.is_on]
        members = {name: member.node for name, member in self.record.members.items()}
        if members != {machine.peer: machine.node for machine in live} or self.record.leaving_members:
            raise InvariantBroken(f"the record does not list exactly the live nodes: {self.record}")
        self.mesh.check_converged()
        requests = {machine.node: self.mesh.allocate(machine.number, "last") for machine in live}
        self.world.run(self.world.now + 60.0)
        for machine in live:
            if isinstance(self.mesh.outcomes.get(requests[machine.node]), LocalError | None):
                raise InvariantBroken(f"{machine.node} starts no pod")
            if lost := set(self.ring_owners(self.mesh[machine.number])) - members.keys():
                raise InvariantBroken(f"{sorted(lost)} still own space")
