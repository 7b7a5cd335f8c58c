"""The data types that the router, the sleeve process and the sleeve's state machine exchange."""

from dataclasses import dataclass

from weave.net.sleeve.path_quality import PathQuality
from weave.net.sleeve.protocol.wire import Address, Key


@dataclass(frozen=True, slots=True)
class PeerConfig:
    """A peer to exchange container traffic with."""

    name: str
    key: Key
    addresses: tuple[Address, ...]
    """The peer's configured addresses. The source of its newest datagram takes precedence."""
    standby: bool = False
    """The peer only relays, or is only reached through other peers; no bridge frames are sent to the peer."""
    other_cluster: bool = False
    """The peer is in another cluster, and gets no IGMP, MLD or router solicitations (see `protocol.cluster_scope`)."""
    on_demand: bool = False
    """The link may become idle while it carries no frames (see `idle`)."""
    rendezvous: bool = False
    """The peer is a rendezvous relay: all hosts keep their link to it active, so that it can wake idle links."""


@dataclass(frozen=True, slots=True)
class PeerStatus:
    """The state of the path to a peer."""

    name: str
    established: bool
    address: Address | None
    rtt_s: float | None
    loss: float
    size: int
    """The largest datagram size that the path carries."""
    sent: int
    received: int
    """The bytes of frames received; `sent` counts those sent."""
    helper: str = ""
    """The peer that relays all datagrams; empty while the direct path is in use."""
    direct: PathQuality | None = None
    """Recent quality of the unused direct path; None if it does not answer."""
    through: PathQuality | None = None
    """Quality of the path through the relay, measured simultaneously with the direct path."""
    idle: bool = False
    """The link has no session until the next frame. It counts as established, and shows its last measurements."""
