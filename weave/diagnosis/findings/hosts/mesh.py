"""Find the problems in a router's report: peers, links, addresses, names. No I/O."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.findings import NO_HOST, Finding, FindingType, Host, Qualifier
from weave.api.presence import HostState
from weave.api.report import MODE_NONE, MODE_SLEEVE, LinkCondition
from weave.api.text.formatting import abbreviate_list
from weave.diagnosis.findings.hosts.ipam import ipam_findings
from weave.diagnosis.status import MeshConnection, Peer, PeerLink, RangeOwner, RouterStatus
from weave.model.connection_failures import ConnectionFailure, FailureCode

MAX_LISTED = 3
WARNING_LOSS_PERCENT = 5.0
"""The packet loss that triggers a warning. Lower loss is normal: an overloaded host drops some sleeve packets."""
BROKEN_LOSS_PERCENT = 50.0
"""The packet loss above which a link is reported as broken."""
NO_ROUTER = (FailureCode.UNRESOLVED, FailureCode.REFUSED, FailureCode.NO_ROUTE, FailureCode.TIMEOUT)
"""The connection failures that an address gives before its host is installed."""
NO_ANSWER = (FailureCode.UNRESOLVED, FailureCode.NO_ROUTE, FailureCode.TIMEOUT, FailureCode.DEAD)
"""The connection failures that a host causes while it is off. Any other failure is an answer of the host."""
NETWORK_FAULTS = (codes.SITE_PROXY_MISSING,)
"""The warnings that every router has, and that are about none of the hosts."""
FINDING_TYPE_BY_FAILURE: Mapping[str, FindingType] = {
    FailureCode.UNRESOLVED: codes.PEER_NAME_UNRESOLVED,
    FailureCode.REFUSED: codes.PEER_REFUSES_CONNECTION,
    FailureCode.NO_ROUTE: codes.PEER_NO_ROUTE,
    FailureCode.TIMEOUT: codes.PEER_CONNECT_TIMEOUT,
    FailureCode.DEAD: codes.PEER_CONNECTION_DEAD,
}
FINDING_TYPE_BY_STATE = {
    HostState.UP: codes.PEER_TUNNEL_ONLY,
    HostState.RESTARTING: codes.PEER_RESTARTING,
    HostState.STOPPED: codes.PEER_STOPPED,
    HostState.UNREACHABLE: codes.PEER_DOWN,
}
"""What presence adds to the finding that a peer's router cannot be reached."""


def mesh_findings(status: RouterStatus, answering_hosts: Collection[Host] = ()) -> Iterator[Finding]:
    """Yield all findings that follow from a router's status.

    `answering_hosts` have just answered probes. Earlier packet loss to these hosts is ignored.
    """
    findings = [
        *_router_status_findings(status),
        *_peer_findings(status),
        *_presence_findings(status),
        *_duplicate_nickname_findings(status),
        *(finding for link in status.links for finding in _link_findings(status, link, answering_hosts)),
    ]
    for ipam in status.ipam_statuses:
        if not (ipam.status_code == "cloned" and _is_host_cloned(status)):  # the router's warning says the same
            findings += ipam_findings(ipam)
    if status.dns is not None and status.dns.is_upstream_in_use and not status.dns.upstream_servers:
        findings.append(codes.DNS_NO_UPSTREAM.finding())
    return (
        replace(finding, host=NO_HOST if finding.has_code(*NETWORK_FAULTS) else status.host) for finding in findings
    )


def _router_status_findings(status: RouterStatus) -> Iterator[Finding]:
    if not status.is_ready:
        yield codes.ROUTER_STARTING.finding()
    if status.nickname in status.drained_hosts:
        yield codes.HOST_DRAINED.finding()
    yield from status.warnings


def _is_host_cloned(status: RouterStatus) -> bool:
    return any(warning.has_code(codes.HOST_CLONED) for warning in status.warnings)


# -- peers and links --------------------------------------------------------------------------------------------------


def are_all_peers_unreachable(status: RouterStatus) -> bool:
    """Return whether this host has peers but can reach none of them. A refused client or revoked host is no peer."""
    others = [peer for peer in peers_excluding_removed(status) if peer.name != status.peer_name]
    is_dialling = any(
        connection.is_outbound and failure.code != FailureCode.REVOKED
        for connection, failure in _failing_connections(status)
    )
    return bool(others or is_dialling) and not any(peer.is_reachable for peer in others)


def peers_excluding_removed(status: RouterStatus) -> list[Peer]:
    """Return all peers except those that have left by `weave rmpeer` or `weave reset`."""
    return [peer for peer in status.peers if peer.state is not HostState.REMOVED]


def _range_owners_not_in_topology(status: RouterStatus) -> list[RangeOwner]:
    """Return the unreachable peers that own IPAM ranges but are not in the topology, as after a router restart."""
    in_topology = {peer.name for peer in status.peers}
    owners = {
        owner.peer: owner
        for ipam in status.ipam_statuses
        for owner in ipam.owners
        if owner.ip_count and not owner.is_reachable and owner.peer not in in_topology
    }
    return [owners[name] for name in sorted(owners)]


def unreachable_hosts(status: RouterStatus) -> list[Host]:
    """Return the unreachable hosts that were not removed."""
    return [
        *(peer.host for peer in peers_excluding_removed(status) if not peer.is_reachable),
        *(owner.host for owner in _range_owners_not_in_topology(status) if owner.peer not in status.revoked_peers),
    ]


def hosts_possibly_off_on_purpose(status: RouterStatus) -> set[Host]:
    """Return the unreachable hosts that are drained, or that have no known container.

    A router that has reached no peer since its start does not know the containers of the hosts in its IPAM ring.
    """
    in_use = {endpoint.peer for endpoint in status.endpoints if not endpoint.is_host}
    needed = {peer.host for peer in status.peers if peer.name in in_use and not peer.is_reachable}
    reaches_no_peer = not any(peer.is_reachable and peer.name != status.peer_name for peer in status.peers)
    needed |= {owner.host for owner in _range_owners_not_in_topology(status) if reaches_no_peer or owner.peer in in_use}
    return set(unreachable_hosts(status)) - {host for host in needed if host.nickname not in status.drained_hosts}


def _is_alone_by_design(status: RouterStatus) -> bool:
    """Return whether this host owns the whole IPAM ring, and no router runs at the addresses that it dials."""
    owners = {owner.peer for ipam in status.ipam_statuses for owner in ipam.owners if owner.ip_count}
    return owners == {status.peer_name} and all(
        failure.code in NO_ROUTER for _, failure in _failing_connections(status)
    )


def _peer_findings(status: RouterStatus) -> Iterator[Finding]:
    failing, unused = _failing_connections(status), hosts_possibly_off_on_purpose(status)
    if are_all_peers_unreachable(status):
        hosts = unreachable_hosts(status)
        is_harmless = unused.issuperset(hosts) if hosts else _is_alone_by_design(status)
        isolated = codes.MESH_ISOLATED.finding(other_host=next(iter(hosts), NO_HOST), port=status.control_port)
        if hosts:
            isolated = replace(isolated, cause=f"{isolated.cause} ({abbreviate_list([*map(str, hosts)], MAX_LISTED)})")
        isolated = isolated.qualified_if(is_harmless, Qualifier.UNUSED)
        causes = [(connection, failure) for connection, failure in failing if failure.code != FailureCode.REVOKED]
        yield isolated.with_root_cause(_connection_finding(status, *causes[0])) if causes else isolated
        return
    remote_ips = {link.peer: link.remote_ip for link in status.links if link.remote_ip is not None}
    for peer in (peer for peer in peers_excluding_removed(status) if not peer.is_reachable):
        remote_ip = remote_ips.get(peer.name)
        causes = [
            (connection, failure) for connection, failure in failing if remote_ip and connection.remote_ip == remote_ip
        ]
        failing = [pair for pair in failing if pair not in causes]
        if _is_replaced(status, peer):
            yield _replaced_peer_finding(status, peer.host, unused)
            continue
        unreachable = codes.PEER_UNREACHABLE.finding(other_host=peer.host, peer=peer.nickname).qualified_if(
            peer.host in unused, Qualifier.UNUSED
        )
        yield unreachable.with_root_cause(_connection_finding(status, *causes[0])) if causes else unreachable
    for owner in _range_owners_not_in_topology(status):
        if owner.peer in status.revoked_peers:
            yield codes.RANGE_OWNER_REVOKED.finding(peer=owner.display_name, ips=owner.ip_count, name=owner.peer)
        elif _is_nickname_taken(status, owner.peer):
            yield _replaced_peer_finding(status, owner.host, unused)
        else:
            yield codes.RANGE_OWNER_UNREACHABLE.finding(
                other_host=owner.host, peer=owner.display_name, ips=owner.ip_count
            ).qualified_if(owner.host in unused, Qualifier.UNUSED)
    for connection, failure in failing:
        yield _connection_finding(status, connection, failure)


def _is_replaced(status: RouterStatus, peer: Peer) -> bool:
    """Return whether an unreachable peer is the former identity of a rebuilt host."""
    return peer.state not in (HostState.UP, HostState.RESTARTING) and _is_nickname_taken(status, peer.name)


def _is_nickname_taken(status: RouterStatus, unreachable_peer: str) -> bool:
    nickname = status.configured_nicknames[unreachable_peer]
    return nickname in _list_reachable_nicknames(status)


def _list_reachable_nicknames(status: RouterStatus) -> list[str]:
    return [*filter(None, (status.configured_nicknames[peer.name] for peer in status.peers if peer.is_reachable))]


def _replaced_peer_finding(status: RouterStatus, host: Host, unused_hosts: Collection[Host]) -> Finding:
    finding = codes.PEER_REPLACED.finding(other_host=host, peer=status.configured_nicknames[host.peer], name=host.peer)
    return finding.qualified_if(host in unused_hosts, Qualifier.UNUSED)


def _presence_findings(status: RouterStatus) -> Iterator[Finding]:
    """Yield what presence knows about the routers that cannot be reached."""
    if status.is_isolated:
        yield codes.LAN_UNREACHABLE.finding()
    for peer in peers_excluding_removed(status):
        if peer.is_reachable or peer.state not in FINDING_TYPE_BY_STATE:
            continue
        if not (_is_replaced(status, peer) or _is_presence_refuted(status, peer)):
            yield FINDING_TYPE_BY_STATE[peer.state].finding(other_host=peer.host, peer=peer.nickname)


def _is_presence_refuted(status: RouterStatus, peer: Peer) -> bool:
    """Return whether newer evidence explains a router's absence: its host answers, or this host is isolated."""
    if peer.state is HostState.UNREACHABLE and status.is_isolated:
        return True
    expected = NO_ANSWER if peer.state is HostState.UNREACHABLE else (*NO_ANSWER, FailureCode.REFUSED)
    return peer.state is not HostState.UP and any(
        failure.code not in expected
        for connection, failure in _failing_connections(status)
        if connection.last_seen_peer in ("", peer.name)
    )


def _duplicate_nickname_findings(status: RouterStatus) -> Iterator[Finding]:
    """Yield a finding for each nickname that several hosts share."""
    for name, hosts in sorted(Counter(_list_reachable_nicknames(status)).items()):
        if hosts > 1:
            yield codes.NICKNAME_DUPLICATE.finding(hosts=hosts, peer=name)


def _failing_connections(status: RouterStatus) -> list[tuple[MeshConnection, ConnectionFailure]]:
    """Return the failing mesh connections, except those to removed peers and to hosts that are connected anyway."""
    unreachable = {peer.name for peer in peers_excluding_removed(status) if not peer.is_reachable}
    connected = {connection.remote_ip for connection in status.connections if connection.state == "established"}
    connected |= {link.remote_ip for link in status.links if link.peer not in unreachable}
    connected.discard(None)
    peers = {peer.name for peer in status.peers}
    ignored = {FailureCode.SELF_CONNECTION}  # a peer list may include the local host
    if _is_host_cloned(status):
        ignored.add(FailureCode.CLONED)
    return [
        (connection, connection.failure)
        for connection in status.connections
        if connection.failure is not None
        and connection.failure.code not in ignored
        and connection.remote_ip not in connected
        # A connected host also publishes addresses that only its own site can reach.
        and not (
            connection.failure.code in (*NO_ROUTER, FailureCode.DEAD) and status.is_reachable(connection.last_seen_peer)
        )
        and (not connection.last_seen_peer or connection.last_seen_peer in peers)
    ]


def _connection_finding(status: RouterStatus, connection: MeshConnection, failure: ConnectionFailure) -> Finding:
    finding = FINDING_TYPE_BY_FAILURE.get(failure.code, codes.PEER_CONNECTION_FAILED).finding(
        direction="to" if connection.is_outbound else "from",
        address=connection.address,
        host=connection.address.rpartition(":")[0] or connection.address,
        port=status.control_port,
        reason=failure.cause,
        remedy=failure.remedy,
    )
    if failure.code == FailureCode.UNRESOLVED and unreachable_hosts(status):  # the name may be that of such a host
        return replace(finding, remedy="check this host's uplink and name servers, and the host name", fix_command="")
    return finding


def _link_findings(status: RouterStatus, link: PeerLink, answering_hosts: Collection[Host]) -> Iterator[Finding]:
    """Yield the finding about a degraded link to a reachable peer."""
    name, is_sleeve = link.host, link.mode == MODE_SLEEVE
    if not status.is_reachable(link.peer) or (is_sleeve and LinkCondition.SLEEVE_STARTING in link.condition_codes):
        return
    is_fallback = is_sleeve and LinkCondition.VXLAN_FAILED in link.condition_codes
    if link.mode == MODE_NONE:
        yield codes.LINK_DOWN.finding(other_host=name, peer=name, reason=link.mode_reason)
    elif not link.is_tunnel_up and name not in answering_hosts:
        yield sleeve_no_reply_finding(link, status.control_port)
    elif name not in answering_hosts and (loss_percent := link.loss_percent or 0) >= WARNING_LOSS_PERCENT:
        yield codes.LINK_LOSS.finding(
            other_host=name, loss_percent=loss_percent, peer=name, remedy=link_loss_remedy(link, status.control_port)
        ).qualified_if(loss_percent < BROKEN_LOSS_PERCENT, Qualifier.DEGRADED)
    elif is_fallback and LinkCondition.RELAYED in link.condition_codes:
        yield codes.LINK_RELAYED.finding(other_host=name, peer=name, address=link.address, port=status.control_port)
    elif is_sleeve and LinkCondition.BEHIND_NAT in link.condition_codes:
        yield codes.LINK_BEHIND_NAT.finding(other_host=name, peer=name)
    elif is_fallback:
        advice = "allow UDP 6784 on both hosts" if LinkCondition.PROBES_UNANSWERED in link.condition_codes else ""
        yield codes.LINK_ON_SLEEVE.finding(other_host=name, peer=name, reason=link.mode_reason, remedy=advice)
    elif LinkCondition.NOT_DIRECT in link.condition_codes:
        yield codes.LINK_NOT_DIRECT.finding(other_host=name, peer=name, reason=link.mode_reason)


def link_loss_remedy(link: PeerLink, port: int) -> str:
    """Return the fix for packet loss on a link. The loss rate of a blocked sleeve port only approaches 100%."""
    if link.mode == MODE_SLEEVE and (link.loss_percent or 0) >= BROKEN_LOSS_PERCENT:
        return f"allow UDP {port} on both hosts"
    return "check the NICs, switch ports and load between the hosts"


def sleeve_no_reply_finding(link: PeerLink, port: int) -> Finding:
    """Return the finding for a sleeve link that receives no replies."""
    name = link.host
    if LinkCondition.LARGE_PROBES_LOST in link.condition_codes:
        return codes.LINK_PATH_MTU.finding(other_host=name, peer=name)
    return codes.LINK_NO_REPLY.finding(other_host=name, peer=name, port=port)
