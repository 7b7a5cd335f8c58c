"""The VIP election: determine the eligible hosts, the owner, and this host's next action. No I/O.

Each host publishes a *claim* for each requested VIP: its announcer, whether it owns the VIP, and why it is ineligible.

    h1  term 3, owner       answers ARP and NDP for the VIP
    h2  eligible            the standby: monitors h1, and takes over with term 4
    h3  ineligible: no interface in 192.168.1.0/24

The claim with the highest term wins. So a host that returns after a failover finds its claim superseded, and releases
the VIP. Only a preferred host preempts an eligible owner, because open connections pass through the owner.
Only the layer 2 announcer needs an election: any number of hosts can advertise a VIP by BGP.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from hashlib import blake2b

from weave.api.traffic.vip import ANY_OWNER, VipOwnerPolicy
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.names import PeerName
from weave.traffic.vip.core.reasons import IneligibilityReason


@dataclass(frozen=True, slots=True)
class VipRequest:
    """A feature's request to elect an owner for a VIP."""

    display_name: str
    """The purpose of the VIP as shown in reports, such as `service shop`."""
    preferred_owners: frozenset[PeerName] = frozenset()
    """The preferred owners. If any of these hosts is eligible, only these hosts may own the VIP."""
    backend_hosts: frozenset[PeerName] = frozenset()
    """The hosts with a ready backend or an egress client, whether they are reachable or not."""
    backend_subnets: frozenset[IPNetwork] = frozenset()
    """The subnets of the backends. The owner needs an address in one of these subnets, if there are any."""
    owner_policy: VipOwnerPolicy = ANY_OWNER
    """The operator's choice of owners. Its preferred hosts take precedence over `preferred_owners`."""
    allows_bgp: bool = True
    """Whether hosts outside the VIP's subnet may advertise the VIP by BGP."""


class AnnouncerKind(Enum):
    """How a host attracts the traffic of a VIP."""

    LAYER2 = auto()
    """The VIP's owner answers ARP or NDP."""
    BGP = auto()
    """Each host with a backend advertises a route."""


@dataclass(frozen=True, slots=True)
class VipClaim:
    """A host's gossiped election state for one VIP: term, ownership and eligibility."""

    term: int = 0
    """The election term; positive while the host owns or is acquiring the VIP. Each new owner uses a higher term."""
    is_owner: bool = False
    """Whether the host already answers for the VIP."""
    ineligibility_reason: IneligibilityReason | None = None
    """Why the host is ineligible; None if it is eligible."""
    has_default_route: bool = False
    """Whether the host can reach clients beyond its LANs."""
    announcer: AnnouncerKind = AnnouncerKind.LAYER2
    reaches_gateway: bool | None = None
    """Whether the default gateway answers ARP or NDP. None if the host does not probe a gateway on the VIP's NIC."""
    is_cordoned: bool = False
    """Whether the host serves the VIP only if no other host can, because Kubernetes is draining its node."""
    is_provisional: bool = False
    """Whether the host may be isolated from the clients, so that its term must not displace another owner."""

    @property
    def is_candidate(self) -> bool:
        """Return whether the host is eligible to own the VIP on its LAN."""
        return self.ineligibility_reason is None and self.announcer is AnnouncerKind.LAYER2

    @property
    def is_anycast(self) -> bool:
        """Return whether the host is eligible to advertise the VIP by BGP."""
        return self.ineligibility_reason is None and self.announcer is AnnouncerKind.BGP


class ElectionAction(Enum):
    """A host's next action in the election for a VIP."""

    NONE = auto()
    ACQUIRE = auto()
    """The VIP has no owner, and this host is the first candidate."""
    MONITOR = auto()
    """Another host owns the VIP, and this host is the standby."""
    KEEP = auto()
    RELEASE = auto()


def merge_requests(requests: Sequence[VipRequest]) -> VipRequest:
    """Merge the requests of several services for one VIP. On a conflict, the first request takes precedence."""
    if len(requests) == 1:
        return requests[0]
    return VipRequest(
        requests[0].display_name,
        next((request.preferred_owners for request in requests if request.preferred_owners), frozenset()),
        frozenset(host for request in requests for host in request.backend_hosts),
        frozenset(subnet for request in requests for subnet in request.backend_subnets),
        VipOwnerPolicy(
            next(
                (request.owner_policy.preferred_hosts for request in requests if request.owner_policy.preferred_hosts),
                (),
            ),
            tuple(sorted({name for request in requests for name in request.owner_policy.excluded_hosts})),
        ),
        allows_bgp=any(request.allows_bgp for request in requests),
    )


def decide_election_action(
    vip: IPAddress,
    me: PeerName,
    claims: Mapping[PeerName, VipClaim],
    reachable: frozenset[PeerName],
    preferred: frozenset[PeerName] = frozenset(),
) -> ElectionAction:
    """Return this host's next action in the election for a requested VIP."""
    claimant = highest_term_claimant(vip, claims)
    if claims.get(me, VipClaim()).term:
        order = rank_candidates(vip, claims, reachable | {me}, preferred)
        return ElectionAction.KEEP if claimant == me and me in order else ElectionAction.RELEASE
    if select_successor(vip, claims, reachable | {me}, preferred, claimant) != me:
        return ElectionAction.NONE
    return ElectionAction.ACQUIRE if claimant is None else ElectionAction.MONITOR


def select_successor(
    vip: IPAddress,
    claims: Mapping[PeerName, VipClaim],
    reachable: frozenset[PeerName],
    preferred: frozenset[PeerName],
    owner: PeerName | None,
) -> PeerName | None:
    """Return the host that would own a VIP without `owner`. So the only preferred host has a standby too."""
    return next(iter(rank_candidates(vip, claims, reachable.difference({owner}), preferred)), None)


def rank_candidates(
    vip: IPAddress,
    claims: Mapping[PeerName, VipClaim],
    reachable: frozenset[PeerName],
    preferred: frozenset[PeerName] = frozenset(),
) -> list[PeerName]:
    """Return the hosts eligible to own a VIP, best first. If any preferred host is eligible, omit all other hosts.

    A host whose claim is superseded is not preferred until it has released the VIP. It has probably failed, and the
    mesh lists a failed host as reachable for several seconds.
    """
    claimant = highest_term_claimant(vip, claims) if preferred else None
    preferred -= {peer for peer, claim in claims.items() if claim.term and peer != claimant}
    eligible = {peer for peer, claim in claims.items() if peer in reachable and claim.is_candidate}
    return sorted(eligible & preferred or eligible, key=lambda peer: rendezvous_hash(vip, peer), reverse=True)


def highest_term_claimant(vip: IPAddress, claims: Mapping[PeerName, VipClaim]) -> PeerName | None:
    """Return the host whose claim for a VIP has the highest election term, even if that host has failed."""
    claimed = [peer for peer, claim in claims.items() if claim.term]
    return max(claimed, key=lambda peer: (claims[peer].term, rendezvous_hash(vip, peer)), default=None)


def owner_of(vip: IPAddress, claims: Mapping[PeerName, VipClaim]) -> PeerName | None:
    """Return the owner of a VIP, according to the claims."""
    return highest_term_claimant(vip, {peer: claim for peer, claim in claims.items() if claim.is_owner})


def next_term(claims: Mapping[PeerName, VipClaim]) -> int:
    """Return the election term for this host's next claim of a VIP."""
    return 1 + max((claim.term for claim in claims.values()), default=0)


def rendezvous_hash(vip: IPAddress, peer: PeerName) -> bytes:
    """Return the rendezvous hash that spreads the VIPs over the hosts."""
    return blake2b(vip.packed + peer.encode(), digest_size=8).digest()
