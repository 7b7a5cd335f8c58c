"""How rules match a client whose address a proxy or SNAT has replaced. No I/O.

Such a client may be any machine or container, so its verdict must hold for every address. It matches each deny rule
that lists addresses, and only the allow rules without an address restriction. It never matches as a host or a pod.
"""

from collections.abc import Sequence

from weave.npc.policy.model import CidrPeer, ExternalPeer, Peer


def matches_unknown_client(peers: Sequence[Peer] | None, family: int, *, is_deny: bool) -> bool:
    """Return whether the peers of an ingress rule match an unknown client that connects over this IP family."""
    if peers is None:
        return True
    blocks = [block for block in map(_to_cidr_block, peers) if block is not None]
    if is_deny:  # the proxy may have changed the family too
        return bool(blocks)
    return any(block.cidr.version == family and not block.cidr.prefixlen and not block.excepts for block in blocks)


def _to_cidr_block(peer: Peer) -> CidrPeer | None:
    block = peer.cidr_or_domain if isinstance(peer, ExternalPeer) and not peer.stands_for_unknown_pods else peer
    return block if isinstance(block, CidrPeer) else None
