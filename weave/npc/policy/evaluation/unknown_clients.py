"""How rules match a client whose address a proxy or SNAT has replaced. No I/O.

Such a client may be any machine or container, so its verdict must hold for every address. It matches each deny rule
that lists addresses, and only the allow rules without an address restriction. It never matches as a host or a pod.
"""

from weave.npc.policy.model import CidrPeer, ExternalPeer, Peer


def matches_unknown_client(peer: Peer, family: int, *, is_deny: bool) -> bool:
    """Return whether the peer of an ingress rule matches an unknown client that connects over this IP family."""
    block = peer.cidr_or_domain if isinstance(peer, ExternalPeer) and not peer.stands_for_unknown_pods else peer
    if not isinstance(block, CidrPeer):
        return False
    # A deny matches in both families, because a proxy may have changed the family too.
    return is_deny or (block.cidr.version == family and not block.cidr.prefixlen and not block.excepts)
