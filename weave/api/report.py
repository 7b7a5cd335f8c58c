"""The report: the full state of a router, as the JSON of `GET /report`.

Status pages, metrics and the command line all use this data model. The report keeps the JSON keys of Weave Net's report
and adds new keys. Lists are sorted. A section is `None` if its feature is disabled.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import NotRequired, TypedDict

from weave.api.clusters import ClusterReport
from weave.api.diagnosis.check import FindingReport
from weave.api.replacements import ReplacementReport
from weave.api.traffic.egress import EgressReport
from weave.api.traffic.services import ServiceReport
from weave.api.traffic.sites import SiteReport
from weave.api.traffic.vip import VipReport

MODE_VXLAN = "vxlan"
MODE_DIRECT = "direct"
MODE_WIREGUARD = "vxlan+wireguard"
MODE_SLEEVE = "sleeve"
MODE_NONE = "none"
"""The modes of a link. Modes that use an encrypted kernel tunnel begin with `vxlan+`."""
PLAIN = (MODE_VXLAN, MODE_DIRECT)
"""The modes without encryption. Broadcasts and everything but IP use VXLAN in both."""
SLEEVE_STARTS = "the sleeve looks for a path"
"""The prefix of a link's reason while the sleeve is starting, for a few seconds."""
NOT_DIRECT = "not direct"
"""Added to a link's reason if this host allows direct packets but the link cannot use them."""
VXLAN_FAILED = "VXLAN does not get through"
"""The prefix of a link's reason after a fallback to the sleeve."""
BEHIND_NAT = "one of the two hosts is behind a NAT"
"""Added to the reason if NAT is the cause."""


class LinkCondition(StrEnum):
    """A condition of a link. A link's `Reason` describes the same conditions as text."""

    SLEEVE_STARTING = "sleeve-starting"
    SLEEVE_UNANSWERED = "sleeve-unanswered"
    VXLAN_FAILED = "vxlan-failed"
    WIREGUARD_FAILED = "wireguard-failed"
    BEHIND_NAT = "behind-nat"
    PROBES_UNANSWERED = "probes-unanswered"
    LARGE_PROBES_LOST = "large-probes-lost"
    NOT_DIRECT = "not-direct"
    RELAYED = "relayed"
    KERNEL_PATH_KEPT = "kernel-path-kept"


class ConnectionFailureReport(TypedDict):
    """Why a mesh connection failed (`weave.model.connection_failures.ConnectionFailure`)."""

    Code: str
    Cause: str
    Remedy: str


class ConnectionReport(TypedDict):
    """One mesh connection of this router, or a peer address that the router is trying to connect to."""

    Address: str
    Outbound: bool
    State: str
    """established, pending, connecting, retrying, failed or waiting."""
    Info: str
    """The encryption, link mode and peer of an open connection; otherwise the error and the time of the next retry."""
    Reason: NotRequired[str]
    """Why an open connection has no data link, or empty. Only an open connection has this key."""
    Failure: NotRequired[ConnectionFailureReport]
    """The error that `Info` describes."""
    Name: str | None
    NickName: str | None
    Attrs: Mapping[str, object]
    """`encrypted`, `mode` (of the data link; also as `name`) and `mtu` among others."""


class TopologyConnectionReport(TypedDict):
    """One connection of any peer in the mesh, as published by that peer."""

    Name: str
    NickName: str
    Address: str
    Outbound: bool
    Established: bool


class PeerReport(TypedDict):
    """One peer of the mesh, which may be this router."""

    Name: str
    NickName: str
    UID: int
    Version: int
    Release: str
    """The version of weave that the peer runs; empty if unknown. `Version` is that of the protocol."""
    Reachable: bool
    """Whether the mesh reaches the peer's router."""
    State: str
    """The host's `HostState`."""
    CarriesTraffic: bool
    """Whether the host's router is connected, or its containers answer through the tunnel."""
    Connections: list[TopologyConnectionReport]


class UnicastRouteReport(TypedDict):
    """The next hop for unicast mesh messages to a peer."""

    Dest: str
    Via: str


class BroadcastRouteReport(TypedDict):
    """The neighbours to which broadcasts of a peer are relayed."""

    Source: str
    Via: list[str]


class RouterReport(TypedDict):
    """This router's view of the mesh: peers, connections and routes."""

    Protocol: str
    ProtocolMinVersion: int
    ProtocolMaxVersion: int
    Name: str
    NickName: str
    UID: int
    Port: int
    Encryption: bool
    """Whether container traffic is encrypted outside the trusted subnets; control connections always are."""
    MembersOnly: NotRequired[bool]
    """Whether the router has no password, and admits only the nodes of its Kubernetes cluster."""
    PeerDiscovery: bool
    Targets: list[str]
    TrustedSubnets: list[str]
    TerminationCount: int
    ConnLimit: int
    MetricsAddress: str
    """Where status, metrics and the web page are served; empty if they are off."""
    Connections: list[ConnectionReport]
    ClusterConnections: list[ConnectionReport]
    """The connections to other clusters, and the `--cluster-peer` addresses that are not connected."""
    Peers: list[PeerReport]
    Isolated: bool
    """Whether this host reaches neither a peer nor its LAN."""
    SecondsUnreachable: Mapping[str, int]
    """The time since this router lost each peer, by peer name. Omits the peers that were down at its start."""
    UnicastRoutes: list[UnicastRouteReport]
    BroadcastRoutes: list[BroadcastRouteReport]
    Refused: Mapping[str, int]
    """Records and handshakes that were refused, by reason."""
    Warnings: list[str]
    """Problems that need an operator, one sentence each."""
    Findings: list[FindingReport]
    """The same problems as `Warnings`, each with its code, severity and fix."""


class PaxosReport(TypedDict):
    """The state of the Paxos consensus that first divides the IPAM range among the peers."""

    Elector: bool
    KnownNodes: int
    Quorum: int
    Expected: int
    """The number of initial hosts."""


class RingEntryReport(TypedDict):
    """One address range of the IPAM ring."""

    Token: str
    Size: int
    Peer: str
    Nickname: str
    IsKnownPeer: bool
    Version: int


class RangeOwnerReport(TypedDict):
    """One peer's share of the IPAM ring."""

    Peer: str
    Nickname: str
    IPs: int
    Percent: float
    Active: int | None
    """Addresses in use. Known only for this router's own share; None for the others."""
    Reachable: bool


class PendingIpClaimReport(TypedDict):
    """A pending request for a static IP that lies in another peer's IPAM range."""

    Ident: str
    CIDR: str


class IpamReport(TypedDict):
    """The status of IP address management (IPAM)."""

    Status: str
    Code: str
    """`Status` as a code: ready, idle, awaiting-consensus, awaiting-network, syncing, waiting, owners-unreachable,
    conflict or cloned.
    """
    Range: str
    RangeNumIPs: int
    ActiveIPs: int
    DefaultSubnet: str
    Paxos: PaxosReport | None
    Entries: list[RingEntryReport]
    Owners: list[RangeOwnerReport]
    PendingAllocates: list[str]
    PendingSubnets: list[str]
    """The subnet of each entry of `PendingAllocates`."""
    PendingClaims: list[PendingIpClaimReport]
    Conflicts: list[str]
    AwaitedPeers: list[str]
    """The reachable hosts that have not answered a request for address space."""


class DnsRecordReport(TypedDict):
    """One DNS record: a name and an address."""

    Hostname: str
    Origin: str
    ContainerID: str
    Address: str
    Reachable: bool


class DnsReport(TypedDict):
    """The status of this host's DNS server."""

    Domain: str
    Upstream: list[str]
    Address: str
    SharedAddresses: list[str]
    """DNS addresses that are the same on all hosts. Another host answers at the second address."""
    ClusterDomain: str
    """The Kubernetes cluster domain that this router serves, or empty."""
    Services: int
    """The number of Kubernetes services in the cluster domain."""
    TTL: int
    Entries: list[DnsRecordReport]
    Counters: Mapping[str, int]


class EndpointReport(TypedDict):
    """One container interface on any host of the network."""

    MAC: str
    Addresses: list[str]
    ContainerID: str
    Interface: str
    Peer: str
    NickName: str
    Local: bool
    Labels: Mapping[str, str]
    Network: NotRequired[str]
    """The name of the interface's Docker or Podman network; absent if there is none, or the name is unknown."""


class LinkReport(TypedDict):
    """The status of the link that carries container traffic to one peer."""

    Peer: str
    NickName: str
    Mode: str
    Address: str
    MTU: int
    Reason: str
    """Why the link does not use a better mode; may be empty."""
    Codes: list[str]
    """The conditions (`LinkCondition`) that `Reason` describes."""
    Quality: LinkQualityReport | None
    """Measurements of an encrypted link; None for plain VXLAN, and until the link has a path."""


class LinkQualityReport(TypedDict):
    """The quality metrics of a link to a peer."""

    RTTms: float | None
    LossPercent: float
    DatagramBytes: int
    SentBytes: int
    ReceivedBytes: int


class BridgeReport(TypedDict):
    """The status of weave's bridge on this host."""

    Name: str
    MAC: str
    MTU: int
    MTUReason: str
    """The reason why the bridge MTU is lower than the local underlay allows, or empty."""
    Addresses: list[str]


class FlowCacheReport(TypedDict):
    """The status and counters of this host's flow cache, the eBPF fast path that bypasses the bridge and nftables."""

    Enabled: bool
    Reason: str
    """The reason why the flow cache is off, or empty."""
    Flows: int
    """The number of cached flows. Each direction of a connection is one flow."""
    Packets: int
    """The number of packets that the flow cache has forwarded since the router started."""


class BgpReport(TypedDict):
    """A BGP peer to which this host announces its routes."""

    Router: str
    AS: int
    State: str
    """established, connecting or failed."""
    Seconds: int
    """Seconds since the session entered this state."""
    Info: str
    """The cause and the fix of a failed session; otherwise empty."""
    Routes: list[str]
    Omitted: list[str]
    """One sentence for each prefix that is not announced, with the reason."""


class FeatureRows(TypedDict, total=False):
    """The keys that features add to the report. Every router reports `BGP`, `Services` and `Outside`."""

    FlowCache: FlowCacheReport
    BGP: list[BgpReport]
    Services: list[ServiceReport]
    """The services of all hosts."""
    Outside: list[VipReport]
    """All VIPs: external IPs of services, Kubernetes LoadBalancer IPs, and egress IPs."""
    Egress: list[EgressReport]
    Sites: list[SiteReport]
    """The host names that proxies serve. The key is absent until `weave sites` has a setting."""
    Drained: list[str]
    """The nicknames of the hosts that are drained by `weave drain`."""
    SiblingSubnets: dict[str, list[str]]
    """For each subnet of a network with several subnets, the other subnets. Absent if there is no such network."""
    WeaveNetDNS: str
    """The IP of Docker's bridge, if the router serves DNS there for the containers of Weave Net."""
    Replacements: list[ReplacementReport]
    """The Docker containers that are being replaced. Absent without Docker."""
    PermanentIPs: dict[str, list[str]]
    """The IPs that DNS has for each container name of this host, also for a removed one. Absent like `Replacements`."""
    PendingIPs: dict[str, list[str]]
    """The IPs that a container name of this host must still get from another host. Absent in a router of 4.0.0."""
    Revoked: list[str]
    """The names of the peers that `weave revoke` has revoked."""
    Clusters: list[ClusterReport]
    """The local cluster, then the other clusters; empty without `--cluster-name`."""


class Report(FeatureRows):
    """The full state of a router, as returned by `GET /report`."""

    Ready: bool
    Version: str
    Router: RouterReport
    IPAM: IpamReport | None
    IPAM6: IpamReport | None
    """The IPv6 range, if there is an IPv4 range too."""
    DNS: DnsReport | None
    Endpoints: list[EndpointReport]
    Links: list[LinkReport]
    Bridge: BridgeReport
    SlowPaths: list[str]
    """The components (`DNS`, `sleeve`) that run in Python because their C library is unavailable."""
