"""Build the router's status report from the state of its components, on each request.

`weave.api.report` defines the report's format. Each component supplies its own explanations, such as why a link does
not use a faster mode, or why a connection is being retried. This module only combines them.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from weave.api.diagnosis.check import finding_to_json
from weave.api.diagnosis.findings import Finding
from weave.api.report import (
    MODE_NONE,
    MODE_SLEEVE,
    SLEEVE_STARTS,
    BridgeReport,
    ConnectionFailureReport,
    ConnectionReport,
    DnsRecordReport,
    DnsReport,
    IpamReport,
    LinkCondition,
    LinkQualityReport,
    LinkReport,
    PeerReport,
    RouterReport,
    TopologyConnectionReport,
)
from weave.api.text.formatting import format_rtt
from weave.api.text.hosts import is_link_encrypted
from weave.config.settings import Settings
from weave.controllers.links.link_manager import LinkManager
from weave.controllers.links.underlay import LinkDecision
from weave.controllers.presence.view import Presence
from weave.dns.records.record_store import RecordStore
from weave.dns.server import DnsServer
from weave.ipam.views import IpamView
from weave.mesh.dialing.attempts import DialTargetView
from weave.mesh.handshake.preamble import PROTOCOL_MAX, PROTOCOL_MIN
from weave.mesh.service import MeshService
from weave.mesh.views import ConnectionView
from weave.model.addresses import join_host_port
from weave.model.clusters import CLUSTER
from weave.model.connection_failures import ConnectionFailure
from weave.model.names import PeerName
from weave.net.datapath import Datapath
from weave.net.mtu import SegmentMtu
from weave.net.sleeve.model import PeerStatus
from weave.net.sleeve.path_quality import PathQuality

if TYPE_CHECKING:
    from weave.net.crypt.effects import TunnelQuality

REFUSAL_SHOWN_S = 120.0
"""How long a refused inbound connection is shown in `weave status connections`."""


def router_report(
    settings: Settings,
    mesh: MeshService,
    link_manager: LinkManager,
    presence: Presence,
    *,
    name: PeerName,
    uid: int,
    mtu: int,
    refused: Mapping[str, int],
    warnings: Sequence[Finding],
    now: float,
) -> RouterReport:
    """Return the mesh section of the status report."""
    core = mesh.core
    findings = [*core.warnings(), *warnings]
    return {
        "Protocol": "weave",
        "ProtocolMinVersion": PROTOCOL_MIN,
        "ProtocolMaxVersion": PROTOCOL_MAX,
        "Name": name,
        "NickName": settings.nickname,
        "UID": uid,
        "Port": settings.port,
        "Encryption": settings.encrypts,
        "MembersOnly": settings.admits_only_members,
        "PeerDiscovery": not settings.no_discovery,
        "Targets": sorted(target.address for target in core.dial_targets() if target.is_user_configured),
        "TrustedSubnets": [str(subnet) for subnet in settings.trusted_subnets],
        "TerminationCount": mesh.closed_connection_count,
        "ConnLimit": settings.conn_limit,
        "MetricsAddress": "" if settings.metrics_addr is None else join_host_port(*settings.metrics_addr),
        "Connections": _connection_rows(settings, mesh, link_manager, mtu, now),
        "ClusterConnections": inter_cluster_connection_rows(
            settings, mesh, link_manager.links_with_direct_routing_state(), mtu, now
        ),
        "Peers": _peer_rows(mesh, presence),
        "Isolated": presence.is_isolated,
        "SecondsUnreachable": {
            peer: round(now - unreachable_since) for peer, unreachable_since in core.unreachable_since().items()
        },
        "UnicastRoutes": [{"Dest": route.destination, "Via": route.via} for route in core.unicast_routes()],
        "BroadcastRoutes": [{"Source": route.source, "Via": list(route.via)} for route in core.broadcast_routes()],
        "Refused": dict(
            sorted(
                (
                    core.message_rejection_counts
                    + link_manager.rejected_endpoint_counts
                    + mesh.handshake_failure_counts
                    + Counter(refused)
                ).items()
            )
        ),
        "Warnings": [finding.text for finding in findings],
        "Findings": [*map(finding_to_json, findings)],
    }


def _connection_rows(
    settings: Settings, mesh: MeshService, link_manager: LinkManager, mtu: int, now: float
) -> list[ConnectionReport]:
    """Return the rows for open connections, unconnected targets and refused inbound connections, in that order."""
    links = {link.peer: link for link in link_manager.links_with_direct_routing_state()}
    live = mesh.core.connections()
    rows = [_active_connection_row(settings, view, links.get(view.peer), mtu) for view in live]
    rows += [_dial_target_row(target, now) for target in mesh.core.dial_targets() if target.state != "connected"]
    shown: set[str] = set()
    for refusal in reversed(mesh.inbound_refusals):
        host = refusal.address.rpartition(":")[0]
        if now - refusal.refused_at <= REFUSAL_SHOWN_S and host not in shown:
            shown.add(host)
            rows.append(
                {
                    "Address": refusal.address,
                    "Outbound": False,
                    "State": "failed",
                    "Info": str(refusal.failure),
                    "Failure": _failure_to_json(refusal.failure),
                    "Name": None,
                    "NickName": None,
                    "Attrs": {},
                }
            )
    return rows


def inter_cluster_connection_rows(
    settings: Settings, mesh: MeshService, links: Iterable[LinkDecision], mtu: int, now: float
) -> list[ConnectionReport]:
    """Return the rows for open connections to other clusters, and for unconnected `--cluster-peer` addresses."""
    if mesh.inter_cluster_mesh is None:
        return []
    core = mesh.inter_cluster_mesh.core
    by_peer = {link.peer: link for link in links}
    rows: list[ConnectionReport] = []
    for view in core.connections():
        if (cluster := view.features.get(CLUSTER)) != str(settings.cluster):
            row = _active_connection_row(settings, view, by_peer.get(view.peer), mtu)
            rows.append({**row, "Attrs": {**row["Attrs"], "cluster": str(cluster).partition(" ")[0]}})
    return rows + [
        _dial_target_row(target, now)
        for target in core.dial_targets()
        if target.state != "connected" and target.address in settings.cluster_peer
    ]


def _active_connection_row(
    settings: Settings, view: ConnectionView, link: LinkDecision | None, mtu: int
) -> ConnectionReport:
    mode = link.mode if link is not None else MODE_NONE
    attributes: dict[str, object] = {"mode": mode, "name": mode, "mtu": mtu}
    is_sealed = is_link_encrypted(mode, has_password=settings.encrypts)
    if is_sealed is not None:
        attributes["encrypted"] = is_sealed
    if view.rtt_s is not None:
        attributes["rtt_ms"] = round(view.rtt_s * 1000, 2)
    reason = link.reason if link is not None and link.mode == MODE_NONE else ""
    info = f"{mode:<6} {view.peer}({view.nickname}) {reason}".rstrip()  # Weave Net's format, which scripts parse
    if settings.encrypts:
        encryption = "unencrypted" if is_sealed is False else "encrypted"
        info = f"{encryption:<11} {info}"
    return {
        "Address": view.address,
        "Outbound": view.outbound,
        "State": "established" if view.established else "pending",
        "Info": info,
        "Reason": reason,
        "Name": view.peer,
        "NickName": view.nickname,
        "Attrs": attributes,
    }


def _dial_target_row(target: DialTargetView, now: float) -> ConnectionReport:
    row: ConnectionReport = {
        "Address": target.address,
        "Outbound": True,
        "State": target.state,
        "Info": target.describe(now),
        "Name": None,
        "NickName": None,
        "Attrs": {} if target.peer is None else {"peer": target.peer},
    }
    return row if target.failure is None else {**row, "Failure": _failure_to_json(target.failure)}


def _failure_to_json(failure: ConnectionFailure) -> ConnectionFailureReport:
    return {"Code": str(failure.code), "Cause": failure.cause_with_detail, "Remedy": failure.remedy}


def _peer_rows(mesh: MeshService, presence: Presence) -> list[PeerReport]:
    return [
        {
            "Name": peer.name,
            "NickName": peer.nickname,
            "UID": peer.uid,
            "Version": peer.protocol_max,
            "Release": peer.version,
            "Reachable": peer.reachable,
            "State": presence.state_of(peer.name).value,
            "CarriesTraffic": peer.name in presence.carrying,
            "Connections": [
                TopologyConnectionReport(
                    Name=link.peer,
                    NickName=link.nickname,
                    Address=link.address,
                    Outbound=link.outbound,
                    Established=link.established,
                )
                for link in peer.links
            ],
        }
        for peer in mesh.core.peers()
    ]


def link_reports(
    links: Iterable[LinkDecision],
    statuses: Mapping[str, PeerStatus],
    tunnels: Mapping[PeerName, TunnelQuality],
    mtu: int,
    segment_mtu: SegmentMtu,
    starting: Collection[PeerName] = (),
) -> list[LinkReport]:
    """Return the link rows of the status report, one per peer. `statuses` has the state of each sleeve tunnel."""
    known = list(links)
    nicknames = {str(link.peer): link.nickname for link in known}
    rows = [
        _link_row(
            link,
            statuses.get(link.peer) if link.mode == MODE_SLEEVE else None,
            tunnels.get(link.peer),
            nicknames,
            mtu,
            is_starting=link.peer in starting,
        )
        for link in known
    ]
    for row in rows:
        if row["Peer"] == segment_mtu.weakest:
            row["Reason"] += f"; that host limits the MTU of the network; this host supports {segment_mtu.own}"
    return rows


def _link_row(
    link: LinkDecision,
    status: PeerStatus | None,
    tunnel: TunnelQuality | None,
    nicknames: Mapping[str, str],
    mtu: int,
    *,
    is_starting: bool,
) -> LinkReport:
    address = str(link.underlay_address) if link.underlay_address is not None else ""
    if status is not None and status.helper:
        helper = nicknames.get(status.helper) or status.helper
        address = f"via {helper}"
    elif status is not None and status.address is not None:
        address = join_host_port(*status.address)
    reason = link.reason
    conditions = (
        [*link.reason_codes, LinkCondition.RELAYED] if status is not None and status.helper else [*link.reason_codes]
    )
    if link.mode == MODE_SLEEVE and is_starting and (status is None or status.rtt_s is None):
        reason = f"{SLEEVE_STARTS}; {reason}"
        conditions.append(LinkCondition.SLEEVE_STARTING)
    elif link.mode == MODE_SLEEVE and (status is None or not status.established):
        reason = f"no answer to the sleeve yet, is UDP let through? {reason}"
        conditions.append(LinkCondition.SLEEVE_UNANSWERED)
    elif status is not None and status.idle:
        reason = f"idle until the next packet; {reason}"
    elif status is not None and status.helper:
        reason = f"{_relay_reason(status, helper)}; {reason}"
    measured = status or tunnel
    return {
        "Peer": link.peer,
        "NickName": link.nickname,
        "Mode": link.mode,
        "MTU": mtu,
        "Address": address,
        "Reason": reason,
        "Codes": [condition.value for condition in conditions],
        "Quality": None if measured is None else _link_quality_report(measured),
    }


def _relay_reason(status: PeerStatus, relay: str) -> str:
    """Return the reason why a peer is reached through a relay."""
    if status.direct is None:
        return "the direct path is being measured"
    if status.direct.rtt_s is None:
        return "there is no answer on the direct path"
    through = f", via {relay} {describe_path_quality(status.through)}" if status.through is not None else ""
    return f"directly {describe_path_quality(status.direct)}{through}"


def describe_path_quality(quality: PathQuality) -> str:
    """Describe the measurements of a sleeve path for `weave status`."""
    rtt = "" if quality.rtt_s is None else f", the others take {format_rtt(quality.rtt_s * 1000, 3)}"
    return f"{quality.loss_ratio:.0%} of round trips are lost{rtt}"


def _link_quality_report(status: PeerStatus | TunnelQuality) -> LinkQualityReport:
    return {
        "RTTms": None if status.rtt_s is None else round(status.rtt_s * 1000, 3),
        "LossPercent": round(status.loss * 100, 2),
        "DatagramBytes": status.size,
        "SentBytes": status.sent,
        "ReceivedBytes": status.received,
    }


def bridge_report(datapath: Datapath, why_mtu: str) -> BridgeReport:
    """Return the bridge section of the status report."""
    state = datapath.bridge_state()
    return {
        "Name": state.name,
        "MAC": state.mac,
        "MTU": state.mtu,
        "MTUReason": why_mtu,
        "Addresses": [str(address) for address in state.addresses],
    }


def components_on_python_fallback(server: DnsServer | None, *, has_fast_sleeve: bool) -> list[str]:
    """Return the components that run in Python because their C library is unavailable."""
    is_fast = {"DNS": server is None or server.has_fast_path, "sleeve": has_fast_sleeve}
    return [name for name in is_fast if not is_fast[name]]


def dns_report(
    server: DnsServer, record_store: RecordStore, settings: Settings, names: list[DnsRecordReport]
) -> DnsReport:
    """Return the DNS section of the status report."""
    shared = settings.dns_addresses
    bound = sorted(server.bound_addresses.items(), key=lambda entry: (entry[0] in shared, entry[0].version, entry[0]))
    places = [join_host_port(str(address), port) for address, port in bound]
    return {
        "Domain": record_store.domain,
        "Upstream": list(server.upstreams),
        "Address": places[0] if places else "",
        "SharedAddresses": [str(address) for address in shared if address in server.bound_addresses],
        "ClusterDomain": settings.dns_cluster_domain,
        "Services": 0 if record_store.cluster is None else record_store.cluster.service_count,
        "TTL": settings.dns_ttl,
        "Counters": server.counters(),
        "Entries": names,
    }


def ipam_report(view: IpamView, stored_nicknames: Mapping[PeerName, str]) -> IpamReport:
    """Return the IPAM section of the status report. A restarted mesh lacks the nicknames of unreachable hosts."""
    return {
        "Status": view.status,
        "Code": view.code,
        "Range": str(view.network),
        "RangeNumIPs": view.network.num_addresses,
        "ActiveIPs": view.active,
        "DefaultSubnet": str(view.default_subnet),
        "Paxos": None
        if view.paxos is None
        else {
            "Elector": view.paxos.elector,
            "KnownNodes": view.paxos.known,
            "Quorum": view.paxos.quorum,
            "Expected": view.paxos.expected,
        },
        "Entries": [
            {
                "Token": str(range_.token),
                "Size": range_.size,
                "Peer": range_.peer,
                "Nickname": range_.nickname or stored_nicknames.get(range_.peer, ""),
                "IsKnownPeer": range_.is_known,
                "Version": range_.version,
            }
            for range_ in view.ranges
        ],
        "Owners": [
            {
                "Peer": owner.peer,
                "Nickname": owner.nickname or stored_nicknames.get(owner.peer, ""),
                "IPs": owner.size,
                "Percent": owner.percent,
                "Active": owner.active,
                "Reachable": owner.reachable,
            }
            for owner in view.owners
        ],
        "PendingAllocates": list(view.pending_allocates),
        "PendingSubnets": [*map(str, view.pending_subnets)],
        "PendingClaims": [{"Ident": ident, "CIDR": cidr} for ident, cidr in view.pending_claims],
        "Conflicts": list(view.conflicts),
        "AwaitedPeers": list(view.awaited),
    }
