"""`RouterStatus`: the parts of a router's report that the diagnosis evaluates, parsed once. No I/O.

Each nickname is unique (`weave.api.nicknames`), so `find_host` identifies the host of a row that has no peer name.
The IPs of endpoints and DNS records stay strings, because parsing thousands of IPs is slow.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from weave.api.diagnosis.check import parse_finding
from weave.api.diagnosis.findings import NO_HOST, Finding, Host
from weave.api.diagnosis.subjects import Workloads, list_workloads
from weave.api.monitoring.workloads import compose_workload_of
from weave.api.nicknames import list_configured_nicknames, list_unique_nicknames
from weave.api.presence import HostState, state_of
from weave.api.report import (
    MODE_NONE,
    MODE_SLEEVE,
    ConnectionReport,
    DnsReport,
    EndpointReport,
    IpamReport,
    LinkCondition,
    LinkReport,
    PaxosReport,
    PeerReport,
    Report,
)
from weave.api.text.hosts import EXPOSE
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, ip_address, ip_interface, ip_network, parse_host_ip
from weave.model.connection_failures import ConnectionFailure
from weave.model.names import PeerName
from weave.model.networks import Siblings


@dataclass(frozen=True, slots=True)
class Peer:
    """A peer of the mesh, which may be this router."""

    name: PeerName
    nickname: str
    is_local: bool
    is_reachable: bool
    local_ip_seen_by_peer: IPAddress | None
    """This host's IP in its mesh connection with the peer, as the peer sees it."""
    state: HostState = HostState.UP

    @property
    def host(self) -> Host:
        """Return the peer's host."""
        return Host(self.name, self.nickname)


@dataclass(frozen=True, slots=True)
class MeshConnection:
    """A mesh connection of this router, or an attempt to open one."""

    address: str
    remote_ip: IPAddress | None
    nickname: str
    is_outbound: bool
    state: str
    failure: ConnectionFailure | None
    last_seen_peer: str
    """The peer that last answered at the address of a failing connection; empty if unknown."""


@dataclass(frozen=True, slots=True)
class PeerLink:
    """The link that carries container traffic to one peer."""

    peer: str
    nickname: str
    mode: str
    remote_ip: IPAddress | None
    """The peer's underlay IP; None if the link is relayed."""
    address: str = ""
    """The remote address or the relay, for messages."""
    mtu: int = 0
    mode_reason: str = ""
    condition_codes: Collection[str] = ()
    """The `LinkCondition` of each condition that `mode_reason` describes."""
    rtt_ms: float | None = None
    loss_percent: float | None = None
    """None if the link is not measured, as for plain VXLAN."""

    @property
    def host(self) -> Host:
        """Return the host at the other end."""
        return Host(PeerName(self.peer), self.nickname)

    @property
    def is_tunnel_up(self) -> bool:
        """Return whether the link's tunnel carries packets, as far as the router knows."""
        has_replies = self.rtt_ms is not None and LinkCondition.SLEEVE_UNANSWERED not in self.condition_codes
        return self.mode != MODE_NONE and (self.mode != MODE_SLEEVE or has_replies)


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The interface of a container, or the bridge of a host."""

    container_id: str
    interface: str
    mac: str
    cidrs: Sequence[str]
    peer: str
    nickname: str
    is_local: bool
    labels: Mapping[str, str]

    @property
    def host(self) -> Host:
        """Return the host that has the interface."""
        return Host(PeerName(self.peer), self.nickname or self.peer)

    @property
    def is_host(self) -> bool:
        """Return whether the endpoint is the bridge of a host."""
        return self.container_id == EXPOSE

    @property
    def workload(self) -> str:
        """Return PROJECT/SERVICE; empty if Compose did not create the container."""
        return compose_workload_of(self.labels)

    @property
    def ips(self) -> list[str]:
        """Return the addresses without their prefix lengths."""
        return [cidr.partition("/")[0] for cidr in self.cidrs]

    @property
    def addresses(self) -> list[IPInterface]:
        """Return the parsed addresses."""
        return [*map(ip_interface, self.cidrs)]

    def to_json(self) -> EndpointReport:
        """Return the endpoint as the router's components know it."""
        return {
            "MAC": self.mac,
            "Addresses": list(self.cidrs),
            "ContainerID": self.container_id,
            "Interface": self.interface,
            "Peer": self.peer,
            "NickName": self.nickname,
            "Local": self.is_local,
            "Labels": self.labels,
        }


@dataclass(frozen=True, slots=True)
class Bridge:
    """weave's bridge on this host."""

    name: str
    mtu: int = 0
    addresses: Sequence[IPInterface] = ()

    @property
    def ips(self) -> list[IPAddress]:
        """Return the addresses without their prefix lengths."""
        return [address.ip for address in self.addresses]


@dataclass(frozen=True, slots=True)
class DnsRecord:
    """A name in weave DNS, and one of its IPs."""

    hostname: str
    peer: str
    container_id: str
    ip: str
    is_peer_reachable: bool


@dataclass(frozen=True, slots=True)
class DnsStatus:
    """This host's DNS server."""

    domain: str
    cluster_domain: str
    upstream_servers: Sequence[str]
    anycast_server_ips: Sequence[str]
    records: Sequence[DnsRecord]
    is_upstream_in_use: bool
    """Clients depend on the upstream servers. A health check, such as CoreDNS's query for `. NS`, does not count."""
    has_only_upstream_failures: bool = False
    """Forwarded queries have failed, and no upstream server has ever answered a forwarded query."""


@dataclass(frozen=True, slots=True)
class RangeOwner:
    """A peer's share of the IPAM ring."""

    peer: str
    display_name: str
    ip_count: int
    is_reachable: bool

    @property
    def host(self) -> Host:
        """Return the peer's host."""
        return Host(PeerName(self.peer), self.display_name)


@dataclass(frozen=True, slots=True)
class RingEntry:
    """One address range of the IPAM ring."""

    first_ip: str
    address_count: int
    owner_name: str


@dataclass(frozen=True, slots=True)
class IpamConsensusStatus:
    """The progress of the initial IPAM consensus."""

    known_router_count: int
    quorum: int


@dataclass(frozen=True, slots=True)
class IpamStatus:
    """The allocator of one IP version."""

    status_code: str
    message: str
    range: IPNetwork
    default_subnet: str
    consensus: IpamConsensusStatus | None
    ring: Sequence[RingEntry]
    owners: Sequence[RangeOwner]
    pending_request_subnets: Sequence[str]
    """The subnet of each request that waits for an address."""
    pending_claim_count: int
    conflict_messages: Sequence[str]
    hosts_yet_to_reply: Sequence[str]


@dataclass(frozen=True, slots=True)
class EgressIp:
    """An egress IP, the nickname of its owner (empty if it has none), and the IPs of the containers that use it."""

    address: IPAddress
    owner: str
    client_ips: Sequence[str]
    via_host: str = ""
    """The host whose own address the containers use. `address` is then only the key of the rule."""

    @property
    def display_name(self) -> str:
        """Return the text that follows "the egress IP" in a message."""
        return f"of the host {self.via_host}" if self.via_host else str(self.address)


@dataclass(frozen=True, slots=True)
class RouterStatus:
    """A router's view of the network."""

    peer_name: str
    nickname: str
    bridge: Bridge
    control_port: int
    is_ready: bool = False
    is_isolated: bool = False
    """Whether the host reaches neither a peer nor its LAN."""
    drained_hosts: Collection[str] = ()
    """The nicknames of the drained hosts, whether they are reachable or not."""
    warnings: Sequence[Finding] = ()
    peers: Sequence[Peer] = ()
    configured_nicknames: Mapping[str, str] = field(default_factory=dict)
    """By peer name. Several hosts may have the same."""
    revoked_peers: Collection[str] = ()
    connections: Sequence[MeshConnection] = ()
    links: Sequence[PeerLink] = ()
    endpoints: Sequence[Endpoint] = ()
    dns: DnsStatus | None = None
    ipam_statuses: Sequence[IpamStatus] = ()
    vip_owners: Mapping[IPAddress, str] = field(default_factory=dict)
    """The nickname of the owner of each VIP; empty for a VIP without an owner."""
    egress_ips: Sequence[EgressIp] = ()
    bgp_routes: Collection[str] = ()
    """The prefixes that this host advertises to any BGP peer."""
    sibling_subnets: Siblings = field(default_factory=dict)
    workloads: Workloads = field(default_factory=dict)
    raw_report: Report | None = None
    """The unparsed report, for the lookups of services, clusters and names that other commands share."""

    @property
    def host(self) -> Host:
        """Return the router's own host."""
        return Host(PeerName(self.peer_name), self.nickname)

    @property
    def dns_records(self) -> Sequence[DnsRecord]:
        """Return the records of weave DNS; there are none if DNS is disabled."""
        return () if self.dns is None else self.dns.records

    def find_host(self, nickname: str, peer: str = "") -> Host:
        """Return the host with a peer name, or else with a nickname. Another router may use another unique nickname."""
        if not (nickname or peer):
            return NO_HOST
        owners = (owner for ipam in self.ipam_statuses for owner in ipam.owners)
        for host in (self.host, *(row.host for row in self.peers), *(owner.host for owner in owners)):
            if host.peer == peer or (not peer and host.nickname == nickname):
                return host
        return Host(PeerName(peer or nickname), nickname)

    def is_reachable(self, peer_name: str) -> bool:
        """Return whether the mesh has a path to a peer's router."""
        return any(peer.name == peer_name and peer.is_reachable for peer in self.peers)


def parse_status(report: Report) -> RouterStatus:
    """Parse the report of a router."""
    router, bridge, dns = report["Router"], report["Bridge"], report["DNS"]
    nicknames = list_unique_nicknames(report)
    return RouterStatus(
        peer_name=router["Name"],
        nickname=nicknames.get(router["Name"], router["NickName"]),
        bridge=Bridge(bridge["Name"], bridge["MTU"], [*map(ip_interface, bridge["Addresses"])]),
        control_port=router["Port"],
        is_ready=report["Ready"],
        is_isolated=router["Isolated"],
        drained_hosts=report.get("Drained", ()),
        warnings=[*map(parse_finding, router["Findings"])],
        peers=[_parse_peer(row, nicknames[row["Name"]], router["Name"]) for row in router["Peers"]],
        configured_nicknames=list_configured_nicknames(report),
        revoked_peers=report.get("Revoked", ()),
        connections=[_parse_connection(row, nicknames) for row in router["Connections"]],
        links=[_parse_link(row, nicknames) for row in report["Links"]],
        endpoints=[parse_endpoint(row, nicknames) for row in report["Endpoints"]],
        dns=None if dns is None else _parse_dns(dns),
        ipam_statuses=[parse_ipam(ipam, nicknames) for ipam in (report["IPAM"], report["IPAM6"]) if ipam is not None],
        vip_owners={ip_address(vip["Address"]): vip["Holder"] for vip in report["Outside"]},
        egress_ips=[
            EgressIp(
                ip_address(rule["Address"]),
                rule["Holder"],
                [client["Address"] for client in rule["Clients"]],
                rule.get("Via", ""),
            )
            for rule in report.get("Egress", ())
        ],
        bgp_routes={route for session in report.get("BGP", ()) for route in session["Routes"]},
        sibling_subnets={
            ip_network(subnet): tuple(map(ip_network, others))
            for subnet, others in report.get("SiblingSubnets", {}).items()
        },
        workloads=list_workloads(report),
        raw_report=report,
    )


def parse_endpoint(row: EndpointReport, nicknames: Mapping[str, str] = frozendict()) -> Endpoint:
    """Parse one endpoint of a report. `nicknames` has the unique nicknames, and lacks the hosts of other clusters."""
    return Endpoint(
        row["ContainerID"],
        row["Interface"],
        row["MAC"],
        row["Addresses"],
        row["Peer"],
        nicknames.get(row["Peer"], row["NickName"]),
        row["Local"],
        row["Labels"],
    )


def parse_ipam(ipam: IpamReport, nicknames: Mapping[str, str] = frozendict()) -> IpamStatus:
    """Parse the IPAM section of a report."""
    return IpamStatus(
        status_code=ipam["Code"],
        message=ipam["Status"],
        range=ip_network(ipam["Range"], strict=False),
        default_subnet=ipam["DefaultSubnet"],
        consensus=_parse_consensus(ipam["Paxos"]),
        ring=[RingEntry(row["Token"], row["Size"], row["Nickname"] or row["Peer"]) for row in ipam["Entries"]],
        owners=[
            RangeOwner(
                row["Peer"], nicknames.get(row["Peer"]) or row["Nickname"] or row["Peer"], row["IPs"], row["Reachable"]
            )
            for row in ipam["Owners"]
        ],
        pending_request_subnets=ipam["PendingSubnets"],
        pending_claim_count=len(ipam["PendingClaims"]),
        conflict_messages=ipam["Conflicts"],
        hosts_yet_to_reply=ipam["AwaitedPeers"],
    )


def _parse_consensus(paxos: PaxosReport | None) -> IpamConsensusStatus | None:
    return None if paxos is None else IpamConsensusStatus(paxos["KnownNodes"], paxos["Quorum"])


def _parse_peer(row: PeerReport, nickname: str, local_name: str) -> Peer:
    local_ips = (
        parse_host_ip(connection["Address"]) for connection in row["Connections"] if connection["Name"] == local_name
    )
    return Peer(
        PeerName(row["Name"]),
        nickname,
        row["Name"] == local_name,
        row["Reachable"],
        next(local_ips, None),
        state_of(row),
    )


def _parse_connection(row: ConnectionReport, nicknames: Mapping[str, str]) -> MeshConnection:
    failure = row.get("Failure")
    return MeshConnection(
        row["Address"],
        parse_host_ip(row["Address"]),
        nicknames.get(row["Name"] or "") or row["NickName"] or "",
        row["Outbound"],
        row["State"],
        None if failure is None else ConnectionFailure(failure["Cause"], failure["Code"], failure["Remedy"]),
        str(row["Attrs"].get("peer", "")),
    )


def _parse_link(row: LinkReport, nicknames: Mapping[str, str]) -> PeerLink:
    quality = row["Quality"]
    return PeerLink(
        row["Peer"],
        nicknames.get(row["Peer"]) or row["NickName"] or row["Peer"],
        row["Mode"],
        parse_host_ip(row["Address"]),
        row["Address"],
        row["MTU"],
        row["Reason"],
        row["Codes"],
        None if quality is None else quality["RTTms"],
        None if quality is None else quality["LossPercent"],
    )


def _parse_dns(dns: DnsReport) -> DnsStatus:
    return DnsStatus(
        dns["Domain"],
        dns["ClusterDomain"],
        dns["Upstream"],
        dns["SharedAddresses"],
        [
            DnsRecord(row["Hostname"], row["Origin"], row["ContainerID"], row["Address"], row["Reachable"])
            for row in dns["Entries"]
        ],
        bool(dns["Counters"].get("upstream_address_queries", 0)),
        bool(dns["Counters"].get("upstream_failed")) and not dns["Counters"].get("upstream_answered"),
    )
