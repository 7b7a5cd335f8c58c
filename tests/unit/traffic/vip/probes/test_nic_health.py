"""An owner whose NIC loses the LAN but keeps its carrier."""

from ipaddress import ip_address
from types import SimpleNamespace

import pytest
import trio

from weave.mesh.gossip.entries import ChannelChange
from weave.model.names import PeerName
from weave.traffic.vip.core.claims import VipClaimTable
from weave.traffic.vip.core.election import VipClaim
from weave.traffic.vip.core.eligibility import Nic
from weave.traffic.vip.core.reasons import DRAINED, IneligibilityCode, IneligibilityReason
from weave.traffic.vip.gossip import encode_claim
from weave.traffic.vip.probes.nic_health import CHECK_INTERVAL_S, NicHealthMonitor
from weave.traffic.vip.probes.witnesses import ProbeResponse

VIP = ip_address("192.0.2.50")
IPS = {name: ip_address(f"192.0.2.{number}") for number, name in enumerate(("owner", "h2", "h3", "client"), 1)}
PEERS = {PeerName("02:00:00:00:00:02"): "h2", PeerName("02:00:00:00:00:03"): "h3"}
NIC = Nic(3, "eth1", "02:00:00:00:01:01", IPS["owner"])
DISCONNECTED = IneligibilityReason(IneligibilityCode.NIC_DISCONNECTED, ("eth1",))


class Lan:
    """A LAN as segments, such as "owner | h2 h3 client". The owner's neighbour table has the client."""

    def __init__(self, segments, *, hides_peer_ips=False):
        self.segments = segments
        self.hides_peer_ips = hides_peer_ips
        mesh = SimpleNamespace(publish=lambda *_: None)
        self.claims = VipClaimTable(mesh, PeerName("02:00:00:00:00:01"), lambda: None)
        self.claims.publish(VIP, VipClaim(1, is_owner=True))
        self.set_peer_claims(VipClaim())
        peers = frozenset(peer for peer, name in PEERS.items() if name in segments)
        self.monitor = NicHealthMonitor(self, self.claims, lambda: peers, self.request_probe, lambda: None)

    def set_peer_claims(self, claim):
        self.claims.receive([ChannelChange(peer, VIP.packed, encode_claim(claim)) for peer in PEERS])

    def reaches(self, sender, address):
        [segment] = (segment.split() for segment in self.segments.split("|") if sender in segment)
        return any(IPS[name] == (IPS["owner"] if address == VIP else address) for name in segment if name != sender)

    def nic(self, _vip):
        return NIC

    def list_neighbours(self, _nic):
        return [IPS["client"]]

    async def is_any_address_answered(self, _nic, addresses):
        return any(self.reaches("owner", address) for address in addresses)

    async def request_probe(self, peer, address):
        return ProbeResponse(self.reaches(PEERS[peer], address), None if self.hides_peer_ips else IPS[PEERS[peer]])

    async def verdict(self):
        self.monitor.suspect(VIP)
        await trio.sleep(2 * CHECK_INTERVAL_S)
        return self.monitor.ineligibility_reason(NIC)


@pytest.mark.parametrize(
    ("segments", "hides_peer_ips", "reason"),
    [
        ("owner | h2 h3 client", False, DISCONNECTED),
        ("owner | h2 h3 client", True, DISCONNECTED),
        ("owner | h2 client", False, DISCONNECTED),
        ("owner | h2 h3", False, DISCONNECTED),
        ("owner h3 | h2 client", True, None),
        ("owner client | h2 h3", False, None),
        ("owner client | h2", False, None),
        ("owner | h2 | h3 | client", False, None),
    ],
)
async def test_an_owner_gives_up_only_if_it_reaches_no_neighbour_and_a_peer_reaches_one(
    segments, hides_peer_ips, reason, nursery, autojump_clock
):
    lan = Lan(segments, hides_peer_ips=hides_peer_ips)
    await nursery.start(lan.monitor.reconciler.run)
    assert await lan.verdict() == reason


async def test_a_disconnected_nic_recovers_when_a_neighbour_answers(nursery, autojump_clock):
    lan = Lan("owner | h2 h3 client")
    await nursery.start(lan.monitor.reconciler.run)
    assert await lan.verdict() == DISCONNECTED
    lan.claims.publish(VIP, VipClaim(ineligibility_reason=DISCONNECTED))
    assert await lan.verdict() == DISCONNECTED
    lan.segments = "owner h2 h3 client"
    assert await lan.verdict() is None


async def test_the_last_eligible_host_stays_eligible(nursery, autojump_clock):
    lan = Lan("owner | h2 h3 client")
    await nursery.start(lan.monitor.reconciler.run)
    assert await lan.verdict() == DISCONNECTED
    lan.set_peer_claims(VipClaim(ineligibility_reason=DRAINED))
    assert await lan.verdict() is None
