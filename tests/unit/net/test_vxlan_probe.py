"""Plain VXLAN is used until probes say that it does not get through, and again when both ends have proven it."""

import random
from collections.abc import Callable
from ipaddress import ip_address
from itertools import pairwise
from math import inf

import pytest

from weave.model.names import PeerName
from weave.net.limits import VXLAN_GRACE_S
from weave.net.vxlan_probe.core import SendVxlanProbe, VxlanPath, VxlanProbeCore
from weave.net.vxlan_probe.probe import ANSWER, REQUEST, VxlanProbe, decode, encode
from weave.wire import WireError

A, B = PeerName("02:00:00:00:00:0a"), PeerName("02:00:00:00:00:0b")
ADDRESS = {A: ip_address("192.0.2.1"), B: ip_address("192.0.2.2")}
OTHER = {A: B, B: A}
VNI, MTU = 6784, 1450
SETTLED_S, LEFT_S, RETURNED_S, LONGEST_PAUSE_S = 15.0, 15.0, 40.0, 150.0
VXLAN_BYTES, ETHERNET_BYTES, SMALL = 8, 14, 200

Passes = Callable[[PeerName, bytes], bool]


def everything(_source: PeerName, _datagram: bytes) -> bool:
    return True


def nothing(_source: PeerName, _datagram: bytes) -> bool:
    return False


def small(_source: PeerName, datagram: bytes) -> bool:
    return len(datagram) < SMALL


def large_from_b(source: PeerName, datagram: bytes) -> bool:
    return source == B or len(datagram) < SMALL


def only_from_a(source: PeerName, _datagram: bytes) -> bool:
    return source == A


def only_from_b(source: PeerName, _datagram: bytes) -> bool:
    return source == B


class Hosts:
    """Two hosts and what is between them, under a clock of their own."""

    def __init__(self, *, doubted: bool = False) -> None:
        self.now = 0.0
        self.passes: Passes = everything
        dice = random.Random(1)
        self.proofs = {name: VxlanProbeCore(name, VNI, dice.randbytes) for name in (A, B)}
        for name, proof in self.proofs.items():
            proof.mtu = MTU
            if doubted:
                proof.mark_broken([OTHER[name]])
            self.set_paths(name)

    def set_paths(self, name: PeerName, *, reachable: bool = True) -> None:
        path = VxlanPath(ADDRESS[OTHER[name]], reachable)
        self.carry(name, self.proofs[name].set_paths({OTHER[name]: path}, self.now))

    def carry(self, source: PeerName, emits: list[SendVxlanProbe]) -> None:
        for emit in emits:
            assert emit.vtep_address == ADDRESS[OTHER[source]]
            if self.passes(source, emit.datagram):
                target = OTHER[source]
                self.carry(target, self.proofs[target].handle_frame(emit.datagram[VXLAN_BYTES:], self.now))

    def run(self, seconds: float) -> None:
        until = self.now + seconds
        while (due := min(proof.next_tick_at() for proof in self.proofs.values())) <= until:
            self.now = max(self.now, due)
            for name, proof in self.proofs.items():
                self.carry(name, proof.tick(self.now))
        self.now = until

    def broken(self) -> set[PeerName]:
        """Return the hosts that do not use VXLAN."""
        return {name for name, proof in self.proofs.items() if proof.broken_path_reasons}


def test_vxlan_is_used_immediately_and_stays_in_use() -> None:
    hosts = Hosts()
    assert hosts.broken() == set()
    hosts.run(1000.0)
    assert hosts.broken() == set()


def test_local_stall_at_startup_extends_the_grace_period() -> None:
    proof = VxlanProbeCore(A, VNI, random.Random(1).randbytes)
    proof.set_paths({B: VxlanPath(ADDRESS[B], reachable=True)}, 0.0)
    for stalled_until in (20.0, 40.0, 60.0):
        proof.tick(stalled_until)
    assert not proof.broken_path_reasons


@pytest.mark.parametrize(
    ("passes", "says"),
    [
        (nothing, "no longer answered"),
        (small, "large packets vanish"),
        (large_from_b, "large packets vanish"),
        (only_from_a, "no longer answered"),
    ],
)
def test_peers_avoid_a_broken_path_until_it_recovers(passes: Passes, says: str) -> None:
    hosts = Hosts()
    hosts.run(SETTLED_S)
    hosts.passes = passes
    hosts.run(LEFT_S + (15.0 if "large" in says else 0.0))
    assert hosts.broken() == {A, B}
    assert says in hosts.proofs[A].broken_path_reasons[B]
    hosts.passes = everything
    hosts.run(RETURNED_S)
    assert hosts.broken() == set()


def losing(share: float, seed: int) -> Passes:
    dice = random.Random(seed)
    return lambda _source, _datagram: dice.random() >= share


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("share", [0.3, 0.5])
def test_peers_avoid_a_lossy_path_until_it_recovers(share: float, seed: int) -> None:
    hosts = Hosts()
    hosts.run(SETTLED_S)
    hosts.passes = losing(share, seed)
    used_s = 0.0
    for _ in range(600):
        hosts.run(1.0)
        used_s += len(hosts.broken()) < 2
    assert used_s < 120.0
    hosts.passes = everything
    hosts.run(LONGEST_PAUSE_S)
    assert hosts.broken() == set()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_path_with_low_loss_is_kept(seed: int) -> None:
    hosts = Hosts()
    hosts.run(SETTLED_S)
    hosts.passes = losing(0.02, seed)
    for _ in range(600):
        hosts.run(1.0)
        assert hosts.broken() == set()


@pytest.mark.parametrize("is_missed", [True, False])
def test_restarted_router_gets_a_grace_period(*, is_missed: bool) -> None:
    hosts = Hosts()
    hosts.run(SETTLED_S)
    if is_missed:
        hosts.set_paths(A, reachable=False)
        hosts.run(3.0)
    proof = hosts.proofs[B] = VxlanProbeCore(B, VNI, random.Random(2).randbytes)
    proof.mtu = MTU
    hosts.passes = only_from_b  # which is too busy yet to read what comes
    hosts.set_paths(A)
    hosts.set_paths(B)
    broken = []
    for tenth in range(200):
        hosts.passes = only_from_b if tenth < 20 else everything
        hosts.run(0.1)
        broken.append(hosts.broken())
    assert broken == [set()] * 200


@pytest.mark.parametrize("passes", [nothing, small, large_from_b, only_from_a])
def test_path_that_never_worked_is_avoided_by_both(passes: Passes) -> None:
    hosts = Hosts()
    hosts.passes = passes
    hosts.run(VXLAN_GRACE_S + 1.0)
    assert hosts.broken() == {A, B}


def test_path_broken_before_a_restart_is_unused_until_proven() -> None:
    hosts = Hosts(doubted=True)
    hosts.passes = nothing
    assert hosts.broken() == {A, B}
    hosts.run(5.0)
    assert hosts.broken() == {A, B}
    hosts.passes = everything
    hosts.run(RETURNED_S)
    assert hosts.broken() == set()


def test_probes_are_not_missed_while_the_other_router_is_away() -> None:
    hosts = Hosts()
    hosts.run(SETTLED_S)
    hosts.passes = nothing
    hosts.set_paths(A, reachable=False)
    hosts.run(1000.0)
    assert A not in hosts.broken()
    hosts.passes = everything
    hosts.set_paths(A)
    hosts.run(5.0)
    assert A not in hosts.broken()


def test_a_peer_that_leaves_in_its_grace_period_leaves_no_expired_deadline() -> None:
    core = VxlanProbeCore(A, VNI, random.Random(1).randbytes)
    core.mtu = MTU
    core.set_paths({B: VxlanPath(ADDRESS[B], reachable=True)}, 0.0)
    core.set_paths({B: VxlanPath(ADDRESS[B], reachable=False)}, 0.1)
    while (now := core.next_tick_at()) < LONGEST_PAUSE_S:
        core.tick(now)
        assert core.next_tick_at() > now
    assert not core.broken_path_reasons


def test_unlisted_peer_is_neither_probed_nor_answered() -> None:
    hosts = Hosts()
    hosts.run(SETTLED_S)
    proof = hosts.proofs[A]
    assert proof.set_paths({}, hosts.now) == []
    assert (proof.next_tick_at(), proof.broken_path_reasons) == (inf, {})
    probe = encode(VxlanProbe(REQUEST, has_sender_verified_path=True, echo_token=b"t" * 8), A, B, vni=VNI)
    assert proof.handle_frame(probe[VXLAN_BYTES:], hosts.now) == []
    assert proof.invalid_frame_count == 1


def test_with_many_peers_each_is_probed_less_often() -> None:
    proof = VxlanProbeCore(A, VNI, random.Random(1).randbytes)
    peers = [PeerName(f"02:00:00:00:01:{number:02x}") for number in range(80)]
    proof.set_paths({peer: VxlanPath(ADDRESS[B], reachable=True) for peer in peers}, 0.0)
    assert {proof._path_states[peer].tunnel_monitor.probe_interval_factor for peer in peers} == {40.0}


@pytest.mark.parametrize(("peer_count", "slot_s"), [(2, 1), (3, 3), (5, 3), (6, 6), (28, 6), (29, 30)])
def test_probes_are_sent_in_batches_and_at_most_5_percent_late(peer_count: int, slot_s: int) -> None:
    core = VxlanProbeCore(A, VNI, random.Random(1).randbytes)
    peers = [PeerName(f"02:00:00:00:01:{number:02x}") for number in range(peer_count)]
    probed_at: dict[PeerName, list[float]] = {peer: [] for peer in peers}
    now = 0.4
    probes = core.set_paths(dict.fromkeys(peers, VxlanPath(ADDRESS[B], reachable=True)), now)
    while now < 120:
        for probe in probes:  # each reply can cause further probes
            probed_at[probe.peer].append(now)
            reply = encode(VxlanProbe(ANSWER, True, probe.echo_token), A, probe.peer, vni=VNI)
            probes += core.handle_frame(reply[VXLAN_BYTES:], now)
        now = core.next_tick_at()
        probes = core.tick(now)
    for times in probed_at.values():
        assert {at % slot_s for at in times if at > 1} == {0}
        assert max(later - earlier for earlier, later in pairwise(times)) <= 1.05 * peer_count


def test_path_is_probed_immediately_when_the_control_connection_breaks() -> None:
    hosts = Hosts()
    proof, path = hosts.proofs[A], VxlanPath(ADDRESS[B], reachable=True, connected=True)
    proof.set_paths({B: path}, 0.0)
    hosts.run(SETTLED_S)
    hosts.now += 0.1
    assert proof.set_paths({B: path}, hosts.now) == []
    [emit] = proof.set_paths({B: VxlanPath(ADDRESS[B], reachable=True)}, hosts.now)
    assert emit.peer == B


def test_a_probe_travels_as_vxlan_does() -> None:
    probe = VxlanProbe(ANSWER, has_sender_verified_path=True, echo_token=b"12345678")
    data = encode(probe, B, A, vni=VNI, packet=MTU)
    assert data[:VXLAN_BYTES].hex() == "08000000001a8000"
    assert len(data) == VXLAN_BYTES + ETHERNET_BYTES + MTU
    assert data[VXLAN_BYTES:][:12].hex() == "02000000000b02000000000a"
    assert decode(data[VXLAN_BYTES:]) == (A, probe)


@pytest.mark.parametrize("frame", [b"", bytes(23), bytes(24), bytes(60), bytes(12) + b"\x88\xb5\3" + bytes(20)])
def test_anything_else_is_no_probe(frame: bytes) -> None:
    with pytest.raises(WireError):
        decode(frame)
