"""Who takes over what deleted nodes had: agents that crash, pause and race, on one record."""

from dataclasses import replace
from random import Random

import pytest

from weave.kube import limits
from weave.kube.node.nodes import NodeView
from weave.kube.node.record.membership import (
    MAX_TOMBSTONES,
    add_member,
    claim_member_takeover,
    create_record,
    finalize_ipam_seed,
    finish_takeover,
)
from weave.kube.node.record.reclaim import (
    ClaimPeerRanges,
    IpRangeReclaimer,
    LocalPeerRemoved,
    MeshView,
    RejoinCluster,
    TakeOverPeerRanges,
    WaitForClusterChange,
    WriteTombstones,
)

NO_PEERS = frozenset()


def cluster(*peers):
    record = create_record("b", "10.32.0.0/12")
    for peer in peers:
        record = add_member(record, peer, f"n{peer}")
    return finalize_ipam_seed(record, {f"n{peer}" for peer in peers})


def node(peer, *, is_ready=True):
    return {f"n{peer}": NodeView(f"n{peer}", "uid", (), is_ready=is_ready, runs_weave=True, identity=f"{peer} key")}


def mesh(reachable, owners, *, admits_only_nodes=True):
    return MeshView(set(reachable), dict.fromkeys(owners, ""), admits_only_nodes)


def next_step(agent, record, node_names, also_reachable, now):
    """Return the step of an agent that owns addresses, and reaches the routers of all nodes."""
    peers = [name.removeprefix("n") for name in node_names]
    nodes = {name: view for peer in peers for name, view in node(peer).items()}
    return agent.next_step(record, nodes, mesh({*peers, *also_reachable}, [agent.local_peer]), now)


def test_deleted_node_is_claimed_taken_over_and_removed():
    record, agent = cluster("a", "b"), IpRangeReclaimer("a", "na")
    assert next_step(agent, record, {"na", "nb"}, NO_PEERS, 0.0) == WaitForClusterChange()
    assert next_step(agent, record, {"na"}, NO_PEERS, 1.0) == ClaimPeerRanges("b", "nb")
    record = claim_member_takeover(record, "b", "a")
    agent.record_own_takeover_claim("b", 1.0)
    assert next_step(agent, record, {"na"}, NO_PEERS, 2.0) == TakeOverPeerRanges("b")
    agent.record_own_takeover("b")
    assert next_step(agent, record, {"na"}, NO_PEERS, 2.5) == WriteTombstones(("b",))
    assert isinstance(next_step(agent, finish_takeover(record, "b"), {"na"}, NO_PEERS, 3.0), WaitForClusterChange)


def test_deleted_node_keeps_its_addresses_while_it_is_reachable():
    record, agent, other = cluster("a", "b", "c"), IpRangeReclaimer("a", "na"), IpRangeReclaimer("b", "nb")
    assert isinstance(next_step(agent, record, {"na", "nc"}, {"b"}, 0.0), WaitForClusterChange)
    assert isinstance(
        next_step(other, record, {"na", "nb", "nc"}, NO_PEERS, 1.0), WaitForClusterChange
    )  # it is no outcast
    assert next_step(agent, record, {"na"}, {"b"}, 2.0) == ClaimPeerRanges("c", "nc")  # and others do not wait for it
    assert next_step(agent, record, {"na", "nc"}, NO_PEERS, 60.0) == ClaimPeerRanges("b", "nb")


def test_claim_of_another_agent_is_respected_until_it_stalls():
    record, agent = claim_member_takeover(cluster("a", "b", "c"), "c", "b"), IpRangeReclaimer("a", "na")
    nodes = {"na", "nb"}
    assert isinstance(next_step(agent, record, nodes, NO_PEERS, 0.0), WaitForClusterChange)
    assert isinstance(next_step(agent, record, nodes, NO_PEERS, limits.LEASE_S - 1), WaitForClusterChange)
    moved = claim_member_takeover(record, "c", "b")
    assert isinstance(next_step(agent, moved, nodes, NO_PEERS, limits.LEASE_S), WaitForClusterChange)
    assert next_step(agent, moved, nodes, NO_PEERS, 2 * limits.LEASE_S) == ClaimPeerRanges("c", "")


def test_claim_of_a_removed_agent_is_taken_over_immediately():
    record = claim_member_takeover(claim_member_takeover(cluster("a", "b", "c"), "c", "b"), "b", "a")
    agent = IpRangeReclaimer("a", "na")
    agent.record_own_takeover_claim("b", 0.0)
    assert next_step(agent, finish_takeover(record, "b"), {"na"}, NO_PEERS, 1.0) == ClaimPeerRanges("c", "")


def test_restarted_agent_renews_its_claim_before_acting():
    record = claim_member_takeover(cluster("a", "b"), "b", "a")
    assert next_step(IpRangeReclaimer("a", "na"), record, {"na"}, NO_PEERS, 0.0) == ClaimPeerRanges("b", "")


def test_claim_is_not_acted_on_late():
    record, agent = claim_member_takeover(cluster("a", "b"), "b", "a"), IpRangeReclaimer("a", "na")
    agent.record_own_takeover_claim("b", 0.0)
    assert next_step(agent, record, {"na"}, NO_PEERS, limits.CLAIM_VALID_S) == ClaimPeerRanges("b", "")


def test_claimed_peer_that_returns_is_left_alone_and_rejoins_after_the_lease():
    record, agent = claim_member_takeover(cluster("a", "b"), "b", "a"), IpRangeReclaimer("a", "na")
    agent.record_own_takeover_claim("b", 0.0)
    assert next_step(agent, record, {"na"}, {"b"}, 1.0) == WaitForClusterChange()
    returned = IpRangeReclaimer("b", "nb")
    assert next_step(returned, record, {"na", "nb"}, NO_PEERS, 1.0) == WaitForClusterChange()
    assert next_step(returned, record, {"na", "nb"}, NO_PEERS, 1.0 + limits.LEASE_S) == RejoinCluster()


def test_agent_never_reclaims_itself_and_stops_only_for_its_tombstone():
    record, agent = cluster("a", "b"), IpRangeReclaimer("a", "na")
    assert next_step(agent, record, {"nb"}, NO_PEERS, 0.0) == WaitForClusterChange()
    assert next_step(agent, replace(record, members={}), {"nb"}, NO_PEERS, 0.0) == RejoinCluster()
    assert next_step(agent, add_member(record, "a", "clone"), {"nb"}, NO_PEERS, 0.0) == RejoinCluster()
    assert next_step(agent, finish_takeover(record, "a"), {"nb"}, NO_PEERS, 0.0) == LocalPeerRemoved()


@pytest.mark.parametrize(
    ("is_ready", "owners", "is_claimed"),
    [
        pytest.param(True, "abc", False, id="partition"),
        pytest.param(False, "abc", True, id="node is down"),
        pytest.param(False, "bc", False, id="node is down, and the local router is new"),
    ],
)
def test_an_unconnected_node_postpones_a_takeover(is_ready, owners, is_claimed):
    nodes = node("a") | node("b", is_ready=is_ready)
    step = IpRangeReclaimer("a", "na").next_step(cluster("a", "b", "c"), nodes, mesh("a", owners), 0.0)
    assert step == ClaimPeerRanges("c", "nc") if is_claimed else "the node nb" in step.reason


@pytest.mark.parametrize(
    ("view", "expected"),
    [
        pytest.param(mesh("ab", "abx"), ClaimPeerRanges("x", ""), id="orphan"),
        pytest.param(mesh("abx", "abx"), WaitForClusterChange(), id="reachable"),
        pytest.param(mesh("a", "abx"), WaitForClusterChange(), id="a node is down"),
        pytest.param(mesh("ab", "abx", admits_only_nodes=False), WaitForClusterChange(), id="host with the password"),
        pytest.param(MeshView({"a", "b"}, {"a": "", "x": "nb"}, False), ClaimPeerRanges("x", ""), id="former router"),
    ],
)
def test_an_owner_that_the_record_does_not_list(view, expected):
    nodes = node("a") | node("b", is_ready=False)
    assert IpRangeReclaimer("a", "na").next_step(cluster("a", "b"), nodes, view, 0.0) == expected


def test_a_tombstone_that_a_restore_erased_is_written_again_unless_the_record_is_full():
    older, agent = cluster("a", "b"), IpRangeReclaimer("a", "na")
    assert next_step(agent, finish_takeover(older, "b"), {"na"}, NO_PEERS, 0.0) == WaitForClusterChange()
    assert next_step(agent, older, {"na", "nb"}, NO_PEERS, 1.0) == WriteTombstones(("b",))
    full = replace(older, tombstones=tuple(map(str, range(MAX_TOMBSTONES))))
    assert next_step(agent, full, {"na", "nb"}, NO_PEERS, 2.0) == WaitForClusterChange()


def test_agent_rejoins_a_restored_record():
    recreated = add_member(create_record("other", "10.32.0.0/12", ("a", "b")), "b", "nb")
    assert next_step(IpRangeReclaimer("a", "na"), recreated, {"na", "nb"}, NO_PEERS, 0.0) == RejoinCluster()


class Simulation:
    """Agents on one record, and a ring in which owning is what counts."""

    def __init__(self, seed):
        self.rng = Random(seed)
        self.peers = [f"p{number}" for number in range(6)]
        self.record, self.version, self.now = cluster(*self.peers), 0, 0.0
        self.nodes = {f"n{peer}" for peer in self.peers}
        self.owner = {peer: peer for peer in self.peers}
        self.alive = set(self.peers)
        self.agents = {peer: IpRangeReclaimer(peer, f"n{peer}") for peer in self.peers}
        self.plans = {}
        self.acting = {}
        self.busy = set()
        self.stopped_until = dict.fromkeys(self.peers, 0.0)
        self.ends = {}

    def delete(self, peer):
        """Delete a node, whose machine may run on for a while."""
        self.nodes.discard(f"n{peer}")
        self.ends[peer] = self.now + self.rng.choice([0.0, 10.0, 200.0])

    def end(self, peer):
        del self.ends[peer]
        self.alive.discard(peer)
        self.plans.pop(peer, None)
        self.acting.pop(peer, None)

    def write(self, record, version):
        if version != self.version:
            return False
        self.record, self.version = record, version + 1
        return True

    def turn(self, me):
        agent, plan = self.agents[me], self.plans.pop(me, None)
        if plan is not None:  # finish what was begun: the router has taken over, the record does not know yet
            self.acting.pop(me, None)
            self.write(finish_takeover(self.record, plan), self.version)
            return
        record, version, asked = self.record, self.version, self.now
        step = next_step(agent, record, self.nodes, self.alive, asked)
        if self.rng.random() < 0.1:
            self.now += self.rng.uniform(0, 5)  # other agents act in the meantime
            others = sorted(self.alive - self.busy)
            if others:
                self.busy.add(other := self.rng.choice(others))
                self.turn(other)
                self.busy.discard(other)
        match step:
            case LocalPeerRemoved():
                raise AssertionError(f"{me} still runs, and was put out")
            case ClaimPeerRanges(peer, _) if self.write(claim_member_takeover(record, peer, me), version):
                agent.record_own_takeover_claim(peer, asked)
            case TakeOverPeerRanges(peer) if me in self.alive:
                assert peer not in self.alive
                others = {other for other, busy in self.acting.items() if busy == peer and other in self.alive}
                assert not others, f"{me} and {others} take over {peer} at once"
                self.acting[me] = peer
                for piece, owner in self.owner.items():
                    if owner == peer:
                        self.owner[piece] = me
                self.plans[me] = peer

    def crash(self, me):
        self.plans.pop(me, None)
        self.acting.pop(me, None)
        self.agents[me] = IpRangeReclaimer(me, f"n{me}")
        self.stopped_until[me] = self.now + self.rng.choice([1.0, 30.0, 2 * limits.LEASE_S])

    def run(self, until, crashes):
        while self.now < until:
            self.now += self.rng.uniform(0.1, 3.0)
            for peer in [peer for peer, at in self.ends.items() if at <= self.now]:
                self.end(peer)
            ready = [peer for peer in sorted(self.alive) if self.stopped_until[peer] <= self.now]
            if not ready:
                continue
            me = self.rng.choice(ready)
            if self.rng.random() < crashes:
                self.crash(me)
            else:
                self.busy = {me}
                self.turn(me)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_what_deleted_nodes_had_is_somebodys_though_agents_crash_at_any_step(seed):
    simulation = Simulation(seed)
    for gone in simulation.rng.sample(simulation.peers, 4):
        simulation.run(simulation.now + simulation.rng.uniform(0, 200), 0.1)
        simulation.delete(gone)
    simulation.run(simulation.now + 20 * limits.LEASE_S, 0.0)
    assert simulation.record.leaving_members == {}
    assert set(simulation.record.members) == simulation.alive
    assert set(simulation.owner.values()) <= simulation.alive
