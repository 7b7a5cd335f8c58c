"""Decide which of two hosts yields when both answer for a VIP, but the mesh does not connect them. No I/O.

The hosts cannot compare terms, so each host infers from the other's last known claim which host is the successor. The
predecessor yields first, because the clients have followed the successor's gratuitous ARP.

Each host yields in the end, because a peer that keeps answering may have taken the VIP as its own address. That peer
cannot reconnect and report the address until the owner stops answering, and removes its route to the VIP.
"""

from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.traffic.vip.core.election import VipClaim, rendezvous_hash
from weave.traffic.vip.limits import DEFEND_S, TIE_BREAK_S, YIELD_S


def wins_tie(vip: IPAddress, me: PeerName, rival: PeerName) -> bool:
    """Return whether this host comes before a rival in the same position."""
    return rendezvous_hash(vip, me) > rendezvous_hash(vip, rival)


def conflict_timeout_s(vip: IPAddress, me: PeerName, rival: PeerName, rival_claim: VipClaim | None) -> float:
    """Return how long an owner keeps a VIP for which an unreachable peer answers too."""
    is_successor = rival_claim is not None and rival_claim.term > 0  # a rival without a term has taken over since
    tie_break_s = TIE_BREAK_S if wins_tie(vip, me, rival) else 0.0
    return (DEFEND_S if is_successor else YIELD_S) + tie_break_s
