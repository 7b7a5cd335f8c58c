"""Presents the allocators to the mesh, which identifies a network by its IPAM rings. No I/O."""

from collections.abc import Callable, Sequence

from weave.ipam.bootstrap.modes import InitMode, RejoinMode
from weave.ipam.core import IpamCore
from weave.ipam.encoding.entries import decode_ring_membership
from weave.mesh import channels
from weave.mesh.members.network_identity import RingRef
from weave.model.names import PeerName


class IpamAddressSpace:
    """Implements `weave.mesh.members.network_identity.AddressSpace`."""

    gossip_channel = channels.IPAM

    def __init__(self, allocators: Callable[[], Sequence[IpamCore]], init: InitMode) -> None:
        """`allocators` returns the allocator of each address family."""
        self._allocators = allocators
        self._init_mode = init

    def decode_ring(self, key: bytes, value: bytes) -> RingRef | None:
        """Return the ring of the peer that has published this gossip entry; None for any other entry."""
        membership = decode_ring_membership(key, value)
        return None if membership is None else RingRef(*membership)

    def rings(self) -> frozenset[RingRef]:
        """Return the rings of this peer."""
        initial = (core.ownership.initial_allocation for core in self._allocators() if core.ownership is not None)
        return frozenset(RingRef(ring.network.version, ring.ring_id, str(ring.network)) for ring in initial)

    def is_solo(self) -> bool:
        """Return whether this peer has created its rings alone, and has never had a peer."""
        with_ring = [core for core in self._allocators() if core.ownership is not None]
        return bool(with_ring) and all(core.is_solo for core in with_ring)

    def is_rejoining(self) -> bool:
        """Return whether this peer creates no ring, because it replaces a member of an existing network."""
        return isinstance(self._init_mode, RejoinMode)

    def owners(self) -> set[PeerName]:
        """Return the peers that own address space."""
        rings = (core.ownership.ring for core in self._allocators() if core.ownership is not None)
        return {segment.range.owner for ring in rings for segment in ring.segments()}
