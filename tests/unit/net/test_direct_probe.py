"""Packets travel directly only while both ends have proven that they arrive."""

import random
from collections.abc import Callable
from ipaddress import ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.model.addresses import mac_bytes
from weave.model.names import PeerName
from weave.net.direct.core import DirectProbeCore, SendDirectProbe
from weave.net.direct.probe import decode, encode
from weave.net.vxlan_probe.probe import REQUEST, VxlanProbe
from weave.system.checksum import MOST, ones_complement_sum
from weave.wire import WireError

A, B = PeerName("02:00:00:00:00:0a"), PeerName("02:00:00:00:00:0b")
OTHER = {A: B, B: A}
NETWORKS = (ip_network("10.32.0.0/12"), ip_network("fd00:32::/64"))
MTU, SMALL = 1450, 200
PROVEN_S, DOUBTED_S, FAILED_S, RETURNED_S = 3.0, 3.0, 15.0, 40.0
ETHERNET_BYTES = 14
IP_BYTES = {4: 20, 6: 40}

Passes = Callable[[PeerName, bytes], bool]


class Hosts:
    """Two hosts and what is between them, under a clock of their own."""

    def __init__(self) -> None:
        self.now = 0.0
        self.passes: Passes = lambda _source, _frame: True
        dice = random.Random(1)
        self.proofs = {name: DirectProbeCore(name, NETWORKS[0], dice.randbytes) for name in (A, B)}
        for name, proof in self.proofs.items():
            proof.overlay_mtu = MTU
            self.carry(name, proof.set_peers([OTHER[name]], self.now))

    def carry(self, source: PeerName, sends: list[SendDirectProbe]) -> None:
        for send in sends:
            if self.passes(source, send.frame):
                self.carry(OTHER[source], self.proofs[OTHER[source]].handle_frame(send.frame, self.now))

    def run(self, seconds: float) -> None:
        until = self.now + seconds
        while (due := min(proof.deadline() for proof in self.proofs.values())) <= until:
            self.now = max(self.now, due)
            for name, proof in self.proofs.items():
                self.carry(name, proof.tick(self.now))
        self.now = until

    def using(self) -> set[PeerName]:
        """Return the hosts that send directly."""
        return {name for name, proof in self.proofs.items() if proof.usable_peers(self.now)}


def test_nothing_is_used_before_both_ends_have_proven_it() -> None:
    hosts = Hosts()
    hosts.passes = lambda source, _frame: source == A
    hosts.run(PROVEN_S)
    assert hosts.using() == set()
    hosts.passes = lambda _source, _frame: True
    hosts.run(RETURNED_S)
    assert hosts.using() == {A, B}


@pytest.mark.parametrize(
    ("passes", "says"),
    [
        (lambda _source, _frame: False, "no longer answered"),
        (lambda source, _frame: source == A, "no longer answered"),
        (lambda _source, frame: len(frame) < SMALL, "large packets vanish"),
    ],
)
def test_both_ends_stop_when_packets_are_lost_and_return(passes: Passes, says: str) -> None:
    hosts = Hosts()
    hosts.run(PROVEN_S)
    assert hosts.using() == {A, B}
    hosts.passes = passes
    hosts.run(FAILED_S * (2 if "large" in says else 1))
    assert hosts.using() == set()
    assert says in hosts.proofs[A].probe_failure_reason(B)
    hosts.passes = lambda _source, _frame: True
    hosts.run(RETURNED_S)
    assert hosts.using() == {A, B}


def test_both_ends_stop_within_seconds_and_return_after_a_short_interruption() -> None:
    hosts = Hosts()
    hosts.run(PROVEN_S)
    hosts.passes = lambda _source, _frame: False
    hosts.run(DOUBTED_S)
    assert hosts.using() == set()
    assert "not answered" in hosts.proofs[A].probe_failure_reason(B)
    hosts.passes = lambda _source, _frame: True
    hosts.run(PROVEN_S)
    assert hosts.using() == {A, B}


def test_both_ends_stop_as_soon_among_many_hosts() -> None:
    hosts = Hosts()
    others = [PeerName(f"02:00:00:00:01:{number:02x}") for number in range(50)]
    hosts.passes = lambda source, frame: frame.startswith(mac_bytes(OTHER[source]))
    for name, proof in hosts.proofs.items():
        hosts.carry(name, proof.set_peers([OTHER[name], *others], hosts.now))
    hosts.run(RETURNED_S)
    assert hosts.using() == {A, B}
    hosts.passes = lambda _source, _frame: False
    hosts.run(DOUBTED_S)
    assert hosts.using() == set()


def test_removed_peer_must_be_verified_again() -> None:
    hosts = Hosts()
    hosts.run(PROVEN_S)
    hosts.proofs[A].set_peers([], hosts.now)
    assert hosts.proofs[A].usable_peers(hosts.now) == frozenset()
    hosts.proofs[A].set_peers([B], hosts.now)
    assert hosts.proofs[A].usable_peers(hosts.now) == frozenset()


@pytest.mark.parametrize("network", NETWORKS, ids=str)
@pytest.mark.parametrize("packet", [0, MTU, MTU + 1])
def test_probe_is_a_valid_ip_packet_of_the_requested_size(network: object, packet: int) -> None:
    assert network in NETWORKS
    known = next(item for item in NETWORKS if item == network)
    probe = VxlanProbe(REQUEST, has_sender_verified_path=True, echo_token=b"12345678")
    frame = encode(probe, B, A, known, packet=packet)
    assert decode(frame) == (A, probe)
    ip, header = frame[ETHERNET_BYTES:], IP_BYTES[known.version]
    assert packet in (0, len(ip))
    if known.version == 4:
        assert ones_complement_sum(ip[:header]) == MOST
    else:
        udp = ip[header:] + b"\0" * (len(ip) % 2)
        assert ones_complement_sum(ip[8:header] + len(ip[header:]).to_bytes(4) + (17).to_bytes(4) + udp) == MOST


@given(st.binary(max_size=100))
def test_any_frame_is_decoded_or_refused(frame: bytes) -> None:
    try:
        decode(frame)
    except WireError:
        assert DirectProbeCore(A, NETWORKS[0], random.Random(1).randbytes).handle_frame(frame, 0.0) == []
