"""The events that the VIP lifecycle takes, and the effects that it returns. No I/O."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.traffic.vip.core.election import AnnouncerKind, VipClaim
from weave.traffic.vip.core.eligibility import Nic
from weave.traffic.vip.core.reasons import IneligibilityReason


@dataclass(frozen=True, slots=True)
class Candidacy:
    """This host's position in the election for one requested VIP."""

    offer: VipClaim
    """What this host can do for the VIP: a claim without a term, before any comparison with other hosts."""
    nic: Nic | None
    preferred_owners: frozenset[PeerName] = frozenset()
    are_backends_unreachable: bool = False


@dataclass(frozen=True, slots=True)
class HostStates:
    """The state of the hosts, from presence."""

    connected: frozenset[PeerName]
    """The hosts whose routers take part in the election, including this host."""
    restarting: frozenset[PeerName] = frozenset()
    is_isolated: bool = False
    """Whether this host reaches neither a peer nor its LAN."""
    is_alone: bool = False
    """Whether this router has peers, but has reached none since its start. It then knows no claims."""


@dataclass(frozen=True, slots=True)
class Observed:
    """A complete snapshot of the election's inputs."""

    hosts: HostStates
    candidacies: Mapping[IPAddress, Candidacy] = field(default_factory=dict)
    """The requested VIPs."""
    claims: Mapping[IPAddress, Mapping[PeerName, VipClaim]] = field(default_factory=dict)
    """The gossiped claims. This host's own claims are ignored."""
    peer_by_mac: Mapping[str, PeerName] = field(default_factory=dict)
    announced: Mapping[IPAddress, AnnouncerKind] = field(default_factory=dict)
    """What the announcers announce now. The layer 2 announcer drops a VIP when it loses the NIC or the lease."""
    is_synced: bool = False
    """Whether the initial gossip sync has ended."""


@dataclass(frozen=True, slots=True)
class Adopted:
    """The kernel still answers for VIPs of the previous router process."""

    offers: Mapping[IPAddress, VipClaim]
    until: float
    """The time at which a VIP that no feature has requested is released."""


@dataclass(frozen=True, slots=True)
class Tick:
    """The core's deadline has passed. The caller has already reported the answers to earlier probes."""


@dataclass(frozen=True, slots=True)
class ProbeAnswered:
    """Another machine has answered a `Probe`."""

    address: IPAddress
    mac: str
    sender_ip: IPAddress


@dataclass(frozen=True, slots=True)
class ConflictFound:
    """Another machine has answered the periodic probe of an owned VIP, up to `RENEWAL_S` ago."""

    vip: IPAddress
    mac: str


@dataclass(frozen=True, slots=True)
class WitnessReplied:
    """A peer has reported whether it claims a VIP or gets an answer from the VIP."""

    vip: IPAddress
    peer: PeerName
    is_answered: bool


@dataclass(frozen=True, slots=True)
class LanReached:
    """A `CheckLan` has succeeded."""

    nic: Nic


@dataclass(frozen=True, slots=True)
class DadProbed:
    """Another machine has sent a duplicate address detection (DAD) probe for a VIP that this host answers for."""

    vip: IPAddress
    mac: str


@dataclass(frozen=True, slots=True)
class HandoverStarted:
    """The first round of a `StartHandover` has ended, whether it was complete or not."""

    vips: tuple[IPAddress, ...]


@dataclass(frozen=True, slots=True)
class ProbeFailed:
    """A `Probe` could not be sent."""

    address: IPAddress
    error: str


@dataclass(frozen=True, slots=True)
class AnnounceFailed:
    """An `Announce` has failed."""

    vip: IPAddress
    error: str


@dataclass(frozen=True, slots=True)
class Stopping:
    """The router shuts down."""

    kept: frozenset[IPAddress]
    """The VIPs that stay with this host, because the router starts again."""


Event = (
    Observed
    | Adopted
    | Tick
    | ProbeAnswered
    | ConflictFound
    | WitnessReplied
    | LanReached
    | DadProbed
    | HandoverStarted
    | ProbeFailed
    | AnnounceFailed
    | Stopping
)


@dataclass(frozen=True, slots=True)
class Publish:
    """Gossip this host's claim. None withdraws the claim."""

    vip: IPAddress
    claim: VipClaim | None


@dataclass(frozen=True, slots=True)
class Announce:
    """Make an announcer attract the traffic of a VIP."""

    vip: IPAddress
    kind: AnnouncerKind


@dataclass(frozen=True, slots=True)
class Withdraw:
    """Make an announcer stop attracting the traffic of a VIP."""

    vip: IPAddress
    kind: AnnouncerKind
    reason: IneligibilityReason | None


@dataclass(frozen=True, slots=True)
class SendGratuitous:
    """Send a gratuitous ARP or an unsolicited neighbour advertisement, because clients may have another host's MAC."""

    vip: IPAddress


@dataclass(frozen=True, slots=True)
class Probe:
    """Send an ARP or NDP query, and report an answer as `ProbeAnswered`."""

    nic: Nic
    address: IPAddress
    with_dad: bool = False
    """Whether to add a DAD query, which the owner's router sees."""


@dataclass(frozen=True, slots=True)
class AskWitnesses:
    """Have these peers probe a VIP, and report each reply as `WitnessReplied`."""

    vip: IPAddress
    peers: tuple[PeerName, ...]


@dataclass(frozen=True, slots=True)
class CheckLan:
    """Report `LanReached` if the NIC's gateway answers. Without a gateway, any machine outside the mesh counts."""

    nic: Nic


@dataclass(frozen=True, slots=True)
class StartHandover:
    """Copy the connections of VIPs to their successors, then report `HandoverStarted`."""

    successors: Mapping[IPAddress, PeerName]


@dataclass(frozen=True, slots=True)
class FinishHandover:
    """Copy to the new owners of VIPs the connections that they do not have yet."""

    owners: Mapping[IPAddress, PeerName]


@dataclass(frozen=True, slots=True)
class ReportFailover:
    """Log that this host takes over the VIPs of a failed owner."""

    owner: PeerName
    vips: tuple[IPAddress, ...]


@dataclass(frozen=True, slots=True)
class ReportConflict:
    """Log that a machine outside the mesh uses a VIP."""

    vip: IPAddress
    mac: str


Effect = (
    Publish
    | Announce
    | Withdraw
    | SendGratuitous
    | Probe
    | AskWitnesses
    | CheckLan
    | StartHandover
    | FinishHandover
    | ReportFailover
    | ReportConflict
)
