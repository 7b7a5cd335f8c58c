"""The rules for this host as data, which can be compared, printed and simulated.

The base chains of the table `inet weave-npc` look up a connection's source in the map `egress4/6`, then its destination
in the map `ingress4/6`. An address in neither map is unrestricted. The map `unknown_client4/6` replaces `ingress4/6`
for a client whose address a proxy has replaced, and the map `snat_client4/6` does so after another host's SNAT.

    map ──► profile ──► tier Admin ──► policies ──► deny, or tier Baseline

If policies of several origins select a pod, its profile first jumps to a chain for each origin but the last. Such a
chain never accepts: it denies, or returns to the profile.

A profile is the ordered set of policies for a pod in one direction. Pods with the same policies share it. The name of
each chain or set that the maps refer to, directly or indirectly, contains a hash of its contents. So equal names mean
equal contents, and a changed chain is added under a new name before the old one is removed. Set elements are strings in
nft syntax.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from hashlib import blake2s

from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.npc.policy.model import Direction, Protocol

DIGEST_BYTES = 8
"""The hash length in chain and set names. Among a million names, the collision probability is 1 in 30 million."""


class SetType(Enum):
    """The type of a set's elements, in the syntax of nft."""

    IPV4 = "ipv4_addr"
    IPV6 = "ipv6_addr"
    IPV4_PAIR = "ipv4_addr . ipv4_addr"
    IPV6_PAIR = "ipv6_addr . ipv6_addr"
    IPV4_PORT = "ipv4_addr . inet_service"
    IPV6_PORT = "ipv6_addr . inet_service"
    PORT = "inet_service"
    INTERFACE = "iface_index"
    INTERFACE_NAME = "ifname"
    INTERFACE_IPV4 = "iface_index . ipv4_addr"
    INTERFACE_IPV6 = "iface_index . ipv6_addr"


class ConnectionSide(Enum):
    """A side of a connection (source or destination), independent of the packet's direction."""

    SOURCE = "source"
    DESTINATION = "destination"


@dataclass(frozen=True, slots=True)
class PolicySet:
    """A set in the kernel."""

    kind: SetType
    elements: frozenset[str]
    is_interval: bool = False
    """The elements are ranges. Such a set never changes."""


# Conditions of a rule


@dataclass(frozen=True, slots=True)
class AddressInSetMatch:
    """Matches if the connection's source or destination address is in a set."""

    side: ConnectionSide
    name: str


@dataclass(frozen=True, slots=True)
class PortRangeMatch:
    """Matches a protocol, and a destination port in this range (None: any port)."""

    protocol: Protocol
    ports: tuple[int, int] | None


@dataclass(frozen=True, slots=True)
class PortSetMatch:
    """Matches a protocol, and a destination port that is in a named set.

    Anonymous sets are not used, because the kernel's time to load them grows quadratically with their number.
    """

    protocol: Protocol
    name: str


@dataclass(frozen=True, slots=True)
class NamedPortMatch:
    """Matches a protocol, and a destination `address . port` pair in a set."""

    protocol: Protocol
    name: str


@dataclass(frozen=True, slots=True)
class IcmpTypeMatch:
    """Matches a connection that started with an ICMP or ICMPv6 request of this type."""

    number: int


@dataclass(frozen=True, slots=True)
class HairpinMatch:
    """Matches a packet from a pod of this host to itself."""


@dataclass(frozen=True, slots=True)
class NotInSet:
    """Matches if the connection's source or destination address is not in a set."""

    side: ConnectionSide
    name: str


@dataclass(frozen=True, slots=True)
class HttpProxyMarkMatch:
    """Matches a connection that is marked as going to or coming from the HTTP proxy."""


@dataclass(frozen=True, slots=True)
class NotMasqueradedMatch:
    """Matches a connection that is not masqueraded, and so can be redirected to the HTTP proxy at a bridge port."""

    pod_set_name: str
    """The name of the set of all pod IPs."""


Match = (
    HttpProxyMarkMatch
    | NotMasqueradedMatch
    | AddressInSetMatch
    | NotInSet
    | PortRangeMatch
    | PortSetMatch
    | NamedPortMatch
    | IcmpTypeMatch
    | HairpinMatch
)


# Verdicts of a rule


@dataclass(frozen=True, slots=True)
class Accept:
    """Allow the packet in this direction."""


@dataclass(frozen=True, slots=True)
class Return:
    """Return to the calling chain."""


@dataclass(frozen=True, slots=True)
class Jump:
    """Evaluate another chain, and continue here if it has no verdict."""

    chain: str


@dataclass(frozen=True, slots=True)
class Goto:
    """Continue in another chain, and do not return to this chain (nftables `goto`)."""

    chain: str


@dataclass(frozen=True, slots=True)
class LogAction:
    """Log the packet with a tag, subject to a rate limit, and continue with the next rule."""

    tag: str


@dataclass(frozen=True, slots=True)
class CountAndDrop:
    """Count and drop the packet."""

    direction: Direction


RuleAction = Accept | Return | Jump | Goto | LogAction | CountAndDrop


@dataclass(frozen=True, slots=True)
class NftRule:
    """An nftables rule: the verdict for packets that meet all of its conditions."""

    matches: tuple[Match, ...]
    verdict: RuleAction
    comment: str = ""


@dataclass(frozen=True, slots=True)
class PolicyChain:
    """An ordered list of nftables rules for one IP family."""

    family: int
    rules: tuple[NftRule, ...]


@dataclass(frozen=True, slots=True)
class DenialReason:
    """The reason for a denial, for the log. The kernel's NFLOG message identifies the reason by a tag."""

    direction: Direction | None
    """None if the packet was dropped in whichever direction a policy applies."""
    policy_names: str
    """The names of the policies."""


@dataclass(frozen=True, slots=True)
class ForeignRedirect:
    """The devices through which the HTTP proxy exchanges packets with a foreign interface."""

    interface: ForeignInterface
    port: str
    """The name of the interface's host end."""
    transmit_device: str
    """A frame that is transmitted on this device enters the interface's bridge."""


@dataclass(frozen=True, slots=True)
class ProxyRedirects:
    """The connections that are redirected to the HTTP proxy."""

    proxy_mac: str
    """The proxy's MAC, which changes at each start."""
    bridge_port_ifindexes: Mapping[str, int]
    """The ifindex of each bridge port except the proxy's, by name. A recreated port needs new rules."""
    bypass_ranges_by_server: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """For each local server (`address . port`), the client ranges that bypass the proxy."""
    bridge: str = "weave"
    proxied_ranges_by_client: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """For each client and server port (`address . port`), the server ranges that it reaches through the proxy."""
    gateway_mac: str = ""
    """The MAC of the bridge, to which containers send packets for external destinations."""
    local_container_ips: tuple[str, ...] = ()
    """The addresses of the local containers."""
    host_ip_by_container_ip: Mapping[str, str] = field(default_factory=dict)
    """For each local container address, the host's address in the same subnet: the source of masqueraded clients."""
    tls_ports: tuple[int, ...] = ()
    """The server ports on which a rule allows TLS by server name."""
    bridge_port_by_server: Mapping[str, str] = field(default_factory=dict)
    """The bridge port of each local server (`address . port`), where it is known."""
    foreign_redirects: tuple[ForeignRedirect, ...] = ()

    @property
    def foreign_redirect_by_ip(self) -> Mapping[str, ForeignRedirect]:
        """Return the redirect for each IP of a foreign interface."""
        return {str(ip): redirect for redirect in self.foreign_redirects for ip in redirect.interface.addresses}

    @property
    def container_bridge_ports(self) -> list[str]:
        """Return the names of the containers' bridge ports, sorted."""
        return sorted(name for name in self.bridge_port_ifindexes if name.startswith("vethwe"))


@dataclass(frozen=True, slots=True)
class PolicyRuleset:
    """The complete ruleset for this host."""

    sets: Mapping[str, PolicySet] = field(default_factory=dict)
    chains: Mapping[str, PolicyChain] = field(default_factory=dict)
    """The chains, ordered so that each chain follows its jump targets."""
    dispatch_maps: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    """For each map, the profile of each address."""
    policy_selected_addresses: Mapping[int, frozenset[str]] = field(default_factory=dict)
    """For each family, the addresses to which a policy applies in any direction."""
    bridge_allowlist_ips: Mapping[int, frozenset[str]] = field(default_factory=dict)
    """For each family, the addresses of this host that are admitted."""
    denial_reasons: Mapping[str, DenialReason] = field(default_factory=dict)
    """The reasons for denials, by tag."""
    pod_ips_with_domain_rules: Mapping[int, frozenset[str]] = field(default_factory=dict)
    """For each family, the addresses with rules by domain name. DNS replies to them are delayed."""
    set_names_by_domain: Mapping[tuple[str, int], tuple[str, ...]] = field(default_factory=dict)
    """The sets with the addresses of each name or wildcard, by family."""
    foreign_port_sets: Mapping[str, PolicySet] = field(default_factory=dict)
    """The sets of the table `bridge weave-npc` for the foreign interfaces (`foreign_ports`)."""
    dns_denied_sets: Mapping[str, PolicySet] = field(default_factory=dict)
    """The sets of that table with the IPs whose egress policies allow no DNS (`dns_access`)."""
    holds_new_ports: bool = False
    """New ports of Docker's and Podman's bridges are blocked until they are identified (`foreign_ports`)."""
    snat_source_ips: Mapping[int, frozenset[str]] = field(default_factory=dict)
    """For each family, the host IPs that may stand for an unknown client (`snat_clients`)."""
    ingress_restricted_ports: frozenset[str] = frozenset()
    """The names of the bridge ports of the pods that an ingress policy selects."""
    logs_denials: bool = True
    """False if the kernel does not support NFLOG."""

    proxy_redirects: ProxyRedirects | None = None
    """The connections that are redirected to the HTTP proxy; None while the proxy is not running."""

    @property
    def diverts_dns_replies(self) -> bool:
        """Return whether DNS replies are diverted to the controller, which domain name rules require."""
        return any(self.pod_ips_with_domain_rules.values())


FAMILIES = (4, 6)
INGRESS_RESTRICTED_PORTS = "ingress_restricted_ports"
ADDRESS = {4: SetType.IPV4, 6: SetType.IPV6}
PAIR = {4: SetType.IPV4_PAIR, 6: SetType.IPV6_PAIR}
ADDRESS_PORT = {4: SetType.IPV4_PORT, 6: SetType.IPV6_PORT}
INTERFACE_ADDRESS = {4: SetType.INTERFACE_IPV4, 6: SetType.INTERFACE_IPV6}


def peer_side(direction: Direction) -> ConnectionSide:
    """Return the peer's side of a connection: the destination for egress, the source for ingress."""
    return ConnectionSide.DESTINATION if direction is Direction.EGRESS else ConnectionSide.SOURCE


def dispatch_map_name(direction: Direction, family: int) -> str:
    """Return the name of the nftables map from a pod's address to the chain of the pod's policies."""
    return f"{direction.value}{family}"


def unknown_client_map_name(family: int) -> str:
    """Return the name of the nftables map from a pod's address to its ingress chain for unknown clients."""
    return f"unknown_client{family}"


def snat_client_map_name(family: int) -> str:
    """Return the name of the nftables map from a pod's address to its ingress chain for SNATed clients."""
    return f"snat_client{family}"


def snat_source_set_name(family: int) -> str:
    """Return the name of the nftables set of the IPs to which hosts SNAT clients."""
    return f"snat_sources{family}"


def list_dispatch_map_names(family: int) -> tuple[str, ...]:
    """Return the names of all nftables maps from an address of this family to a chain."""
    return (
        *(dispatch_map_name(direction, family) for direction in Direction),
        unknown_client_map_name(family),
        snat_client_map_name(family),
    )


def resolver_set_name(family: int) -> str:
    """Return the name of the nftables set of the host's resolvers, and of the DNS servers that rules name by IP."""
    return f"resolvers{family}"


def hairpin_set_name(family: int) -> str:
    """Return the name of the nftables set that matches a pod's traffic to itself (`address . address`)."""
    return f"itself{family}"


def domain_rule_pods_set_name(family: int) -> str:
    """Return the name of the nftables set of pod addresses that have domain name rules."""
    return f"resolving{family}"


def dns_server_set_name(family: int) -> str:
    """Return the name of the nftables set that lists the cluster's DNS servers."""
    return f"nameservers{family}"


def bridge_allowlist_set_name(family: int) -> str:
    """Return the name of the nftables set of local IPs that may send and receive on the containers' bridge ports."""
    return f"admitted{family}"


def short_hash(value: object) -> str:
    """Return a short hash of a value's representation."""
    return blake2s(repr(value).encode(), digest_size=DIGEST_BYTES).hexdigest()
