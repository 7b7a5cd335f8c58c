"""Write the text of `weave status` from the report, in the format of Weave Net. No I/O.

Columns have Weave Net's widths and grow for longer values, such as IPv6 addresses. Every list is sorted, so that two
outputs can be compared.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from weave.api.clusters import summarise_clusters
from weave.api.report import (
    BridgeReport,
    ConnectionReport,
    FlowCacheReport,
    IpamReport,
    LinkReport,
    PeerReport,
    RangeOwnerReport,
    Report,
    RouterReport,
)
from weave.api.text.formatting import align_columns, format_age
from weave.api.text.ids import SHORT_CHARACTERS, short_id
from weave.api.traffic.services import render_services
from weave.api.traffic.vip import vip_candidate_rows
from weave.model.containers.policy_labels import decode_policy_labels

ADDRESS_WIDTH = 21
"""Fits `255.255.255.255:65535`; a longer address widens the whole column."""
PEER_WIDTH = 37
STATE_WIDTH = 11
MODE_WIDTH = 6
_STATES = ("established", "pending", "retrying", "failed", "connecting", "waiting")


@dataclass(frozen=True, slots=True)
class StatusPage:
    """One page of `weave status`."""

    render_lines: Callable[[Report], Iterable[str]]
    extract_json: Callable[[Report], object]
    """Return the data of the page as JSON, None if the service is off."""
    required_feature_name: str


def render_overview(report: Report) -> str:
    """Return the text of `weave status`."""
    blocks = [
        [("Version", report["Version"]), *([("Versions", mixed)] if (mixed := format_mixed_versions(report)) else [])],
        _router_status_fields(report),
        _ipam_status_fields(report["IPAM"]),
        _ipam_status_fields(report["IPAM6"]),
        _dns_status_fields(report),
        _bridge_status_fields(report),
    ]
    text = "\n".join("".join(f"{key:>15}: {value}\n" for key, value in block) for block in blocks if block)
    findings = report["Router"]["Findings"]
    return text + "".join(f"\n        WARNING: {row['Text']} [{row['Code']}]\n" for row in findings)


def format_mixed_versions(report: Report) -> str:
    """Return the reachable hosts of each version of weave; empty if all have the same version."""
    hosts: dict[str, list[str]] = {}
    for peer in report["Router"]["Peers"]:
        if peer["Reachable"] and (version := "".join(filter(str.isprintable, peer["Release"]))):
            hosts.setdefault(version, []).append(peer["NickName"] or peer["Name"])
    groups = [f"{version} on {', '.join(sorted(names))}" for version, names in sorted(hosts.items())]
    return "; ".join(groups) if len(groups) > 1 else ""


def _router_status_fields(report: Report) -> list[tuple[str, str]]:
    router = report["Router"]
    connections = Counter(connection["State"] for connection in router["Connections"])
    directed = Counter(
        "established" if connection["Established"] else "pending"
        for peer in router["Peers"]
        for connection in peer["Connections"]
    )
    admitted = _describe_admission(router)
    encryption = "enabled" if router["Encryption"] else f"disabled (no password: {admitted} may join)"
    return [
        ("Service", "router"),
        ("Protocol", f"{router['Protocol']} {router['ProtocolMinVersion']}..{router['ProtocolMaxVersion']}"),
        ("Name", f"{router['Name']}({router['NickName']})"),
        ("Encryption", encryption),
        ("Admission", admitted),
        ("PeerDiscovery", "enabled" if router["PeerDiscovery"] else "disabled"),
        ("Targets", str(len(router["Targets"]))),
        ("Connections", f"{len(router['Connections'])}{_format_state_counts(connections, '({})')}"),
        ("Peers", f"{len(router['Peers'])}{_format_state_counts(directed, '(with {} connections)')}"),
        ("TrustedSubnets", ", ".join(router["TrustedSubnets"]) or "none"),
        *([("Drained", ", ".join(drained))] if (drained := report.get("Drained")) else []),
        *([("Clusters", summarise_clusters(clusters))] if (clusters := report.get("Clusters")) else []),
    ]


def _describe_admission(router: RouterReport) -> str:
    if router.get("MembersOnly"):
        return "only the cluster's nodes"
    return "hosts with the password" if router["Encryption"] else "everyone who can connect"


def _format_state_counts(counts: Counter[str], frame: str) -> str:
    """Format counts by state, such as ` (2 established, 1 failed)`; empty if there is nothing to count."""
    known = [f"{counts[state]} {state}" for state in _STATES if counts[state]]
    others = [f"{count} {state}" for state, count in sorted(counts.items()) if state not in _STATES]
    return " " + frame.format(", ".join(known + others)) if counts else ""


def _ipam_status_fields(ipam: IpamReport | None) -> list[tuple[str, str]]:
    if ipam is None:
        return []
    return [
        ("Service", "ipam"),
        ("Status", ipam["Status"]),
        ("Range", ipam["Range"]),
        ("DefaultSubnet", ipam["DefaultSubnet"]),
    ]


def _dns_status_fields(report: Report) -> list[tuple[str, str]]:
    dns = report["DNS"]
    if dns is None:
        return []
    shared = ", ".join(dns["SharedAddresses"])
    return [
        ("Service", "dns"),
        ("Domain", dns["Domain"]),
        *([("On all hosts", f"at {shared}")] if shared else []),
        *([("Cluster", f"{dns['ClusterDomain']} ({dns['Services']} services)")] if dns["ClusterDomain"] else []),
        ("Upstream", ", ".join(dns["Upstream"]) or "none"),
        ("TTL", str(dns["TTL"])),
        ("Entries", str(len(dns["Entries"]))),
    ]


def _bridge_status_fields(report: Report) -> list[tuple[str, str]]:
    bridge = report["Bridge"]
    modes = Counter(link["Mode"] for link in report["Links"])
    by_mode = ", ".join(f"{count} {mode}" for mode, count in sorted(modes.items()))
    return [
        ("Service", "bridge"),
        ("Device", bridge["Name"]),
        ("MTU", _format_mtu(bridge)),
        ("Addresses", ", ".join(bridge["Addresses"]) or "none"),
        ("Links", f"{len(report['Links'])}" + (f" ({by_mode})" if by_mode else "")),
        ("Endpoints", str(len(report["Endpoints"]))),
        *([("FlowCache", format_flow_cache_state(cache))] if (cache := report.get("FlowCache")) else []),
    ]


def format_flow_cache_state(cache: FlowCacheReport) -> str:
    """Return `on` with the number of cached flows, or `off` with the reason."""
    if not cache["Enabled"]:
        return f"off ({cache['Reason']})"
    return f"on ({cache['Flows']} flow{'' if cache['Flows'] == 1 else 's'})"


def _format_mtu(bridge: BridgeReport) -> str:
    reason = bridge["MTUReason"]
    return f"{bridge['MTU']} ({reason})" if reason else str(bridge["MTU"])


def _peer_target_lines(report: Report) -> Iterable[str]:
    return sorted(report["Router"]["Targets"], key=_natural_sort_key)


def all_control_connections(report: Report) -> list[ConnectionReport]:
    """Return the control connections within the local cluster, followed by the connections to other clusters."""
    return [*report["Router"]["Connections"], *report["Router"]["ClusterConnections"]]


def _connection_lines(report: Report) -> Iterable[str]:
    connections = sorted(all_control_connections(report), key=_connection_sort_key)
    width = _column_width((connection["Address"] for connection in connections), ADDRESS_WIDTH)
    for connection in connections:
        direction = "->" if connection["Outbound"] else "<-"
        state = connection["State"]
        details = _connection_details(connection)
        yield f"{direction} {connection['Address']:<{width}} {state:<{STATE_WIDTH}} {details}".rstrip()


def _connection_sort_key(connection: ConnectionReport) -> tuple[object, ...]:
    return (
        not connection["Outbound"],
        _natural_sort_key(connection["Address"]),
        connection["Name"] or "",
        connection["State"],
    )


def _connection_details(connection: ConnectionReport) -> str:
    """Format the details of a mesh connection: encryption, link mode, peer, any failure reason, and attributes."""
    attributes = dict(connection["Attrs"])
    mode = attributes.pop("mode", None)
    words = []
    if connection["Name"] is not None and mode is not None:
        words.append(f"{_format_encryption(attributes.get('encrypted')):<{STATE_WIDTH}}")
    if mode is not None:
        words.append(f"{mode!s:<{MODE_WIDTH}}")
    if connection["Name"] is not None:
        words.append(f"{connection['Name']}({connection['NickName'] or ''})")
    if reason := connection.get("Reason", connection["Info"]):
        words.append(reason)
    words += [
        f"{key}={_format_connection_attribute(value)}"
        for key, value in sorted(attributes.items())
        if key not in ("name", "peer")
    ]
    return " ".join(words)


def _format_encryption(is_encrypted: object) -> str:
    """Return `encrypted` or `unencrypted` for the link to a peer; `-` if there is no link."""
    if is_encrypted is None:
        return "-"
    return "encrypted" if is_encrypted else "unencrypted"


def _format_connection_attribute(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _peer_page_lines(report: Report) -> Iterable[str]:
    peers = sorted(report["Router"]["Peers"], key=lambda peer: peer["Name"])
    width = _column_width((c["Address"] for peer in peers for c in peer["Connections"]), ADDRESS_WIDTH)
    for peer in peers:
        yield from _peer_lines(peer, width)


def _peer_lines(peer: PeerReport, width: int) -> Iterable[str]:
    yield f"{peer['Name']}({peer['NickName']})" + ("" if peer["Reachable"] else " - unreachable!")
    for connection in sorted(peer["Connections"], key=lambda c: (c["Name"], c["Address"])):
        direction = "->" if connection["Outbound"] else "<-"
        name = f"{connection['Name']}({connection['NickName']})"
        state = "established" if connection["Established"] else "pending"
        yield f"   {direction} {connection['Address']:<{width}} {name:<{PEER_WIDTH}} {state}"


def _dns_lines(report: Report) -> Iterable[str]:
    dns = report["DNS"]
    assert dns is not None
    rows = [
        (
            entry["Hostname"].removesuffix("." + dns["Domain"]),
            entry["Address"],
            short_id(entry["ContainerID"]),
            entry["Origin"] + ("" if entry["Reachable"] else " - unreachable!"),
        )
        for entry in dns["Entries"]
    ]
    rows.sort(key=lambda row: (row[0], _natural_sort_key(row[1]), row[2:]))
    return _format_columns(rows, (12, 15, SHORT_CHARACTERS))


def _ipam_lines(report: Report) -> Iterable[str]:
    rings = [ipam for ipam in (report["IPAM"], report["IPAM6"]) if ipam is not None]
    for ipam in rings:
        if len(rings) > 1:
            yield f"{ipam['Range']}:"
        yield from _ipam_ring_lines(ipam)


def _ipam_ring_lines(ipam: IpamReport) -> Iterable[str]:
    owners = sorted(ipam["Owners"], key=lambda owner: (owner["Active"] is None, owner["Peer"]))
    for owner in owners:
        name = f"{owner['Peer']}({owner['Nickname']})"
        share = f"({owner['Percent']:04.1f}% of total)"
        yield f"{name:<{PEER_WIDTH}} {owner['IPs']:8d} IPs {share} {_format_range_owner_state(owner)}".rstrip()
    yield from _ipam_warning_lines(ipam)


def _ipam_not_ready_lines(ipam: IpamReport) -> Iterable[str]:
    """Yield the IPAM status line, unless IPAM is ready or a conflict is reported separately."""
    status = ipam["Status"]
    paxos = ipam["Paxos"]
    if (code := ipam["Code"]) == "ready" or (code in ("conflict", "cloned") and ipam["Conflicts"]):
        return
    votes = ""
    if paxos is not None and code != "awaiting-consensus":  # that status has the votes
        votes = f" (quorum: {paxos['Quorum']}, known: {paxos['KnownNodes']})"
    yield f"status: {status}{votes}"


def _format_range_owner_state(owner: RangeOwnerReport) -> str:
    active = "" if owner["Active"] is None else f"({owner['Active']} active)"
    return active if owner["Reachable"] else f"{active} - unreachable!".strip()


def _ipam_warning_lines(ipam: IpamReport) -> Iterable[str]:
    yield from _ipam_not_ready_lines(ipam)
    for pending in sorted(ipam["PendingAllocates"]):
        yield f"waiting for an address: {pending}"
    for owner_id, cidr in sorted((claim["Ident"], claim["CIDR"]) for claim in ipam["PendingClaims"]):
        yield f"waiting to claim: {owner_id} {cidr}"
    for conflict in sorted(ipam["Conflicts"]):
        yield f"conflict: {conflict}"


def _endpoint_lines(report: Report) -> Iterable[str]:
    rows = [
        (
            endpoint["MAC"],
            ",".join(endpoint["Addresses"]) or "-",
            short_id(endpoint["ContainerID"]) or "-",
            endpoint["Interface"] or "-",
            f"{endpoint['Peer']}({endpoint['NickName']})"
            + (" local" if endpoint["Local"] else "")
            + "".join(map(_format_label, decode_policy_labels(endpoint["Labels"]).items())),
        )
        for endpoint in report["Endpoints"]
    ]
    rows.sort(key=lambda row: (_natural_sort_key(row[1]), row[0]))
    return _format_columns(rows, (17, 18, SHORT_CHARACTERS, 5))


def _format_label(label: tuple[str, str]) -> str:
    key, value = label
    return f' {key}="{value}"' if " " in value else f" {key}={value}"


def _link_lines(report: Report) -> Iterable[str]:
    rows = [
        (
            f"{link['Peer']}({link['NickName']})",
            link["Mode"],
            link["Address"],
            f"mtu={link['MTU']}",
            " ".join(filter(None, (_format_link_quality(link), link["Reason"]))),
        )
        for link in report["Links"]
    ]
    return _format_columns(sorted(rows), (PEER_WIDTH, MODE_WIDTH, 15, 8))


def _format_link_quality(link: LinkReport) -> str:
    quality = link["Quality"]
    if quality is None:
        return ""
    rtt = "?" if quality["RTTms"] is None else f"{quality['RTTms']:g}"
    return (
        f"rtt_ms={rtt} loss={quality['LossPercent']:g}% sent={quality['SentBytes']} "
        f"received={quality['ReceivedBytes']} datagram={quality['DatagramBytes']}"
    )


def bgp_route_lines(report: Report) -> Iterable[str]:
    """Yield the BGP peers, each with its advertised routes."""
    for bgp_peer in sorted(report["BGP"], key=lambda bgp_peer: _natural_sort_key(bgp_peer["Router"])):
        yield " ".join(
            filter(
                None,
                (
                    f"{bgp_peer['Router']} AS {bgp_peer['AS']} {bgp_peer['State']} "
                    f"for {format_age(bgp_peer['Seconds'])}",
                    bgp_peer["Info"] and f"({bgp_peer['Info']})",
                ),
            )
        )
        yield from (f"    {route}" for route in sorted(bgp_peer["Routes"], key=_natural_sort_key))
        yield from (f"    {message}" for message in bgp_peer["Omitted"])


def _format_columns(rows: Sequence[tuple[str, ...]], min_widths: tuple[int, ...]) -> Iterable[str]:
    """Pad all table columns except the last. `min_widths` gives the minimum width of each column."""
    widths = [_column_width((row[i] for row in rows), width) for i, width in enumerate(min_widths)]
    for row in rows:
        cells = [f"{cell:<{width}}" for cell, width in zip(row, widths, strict=False)]
        yield " ".join([*cells, *row[len(widths) :]]).rstrip()


def _column_width(texts: Iterable[str], min_width: int) -> int:
    return max([min_width, *map(len, texts)])


def _natural_sort_key(text: str) -> tuple[tuple[int, int, str], ...]:
    """Return a natural sort key, which orders 10.0.0.9 before 10.0.0.10."""
    return tuple((0, int(word), "") if word.isdigit() else (1, 0, word) for word in re.findall(r"[0-9]+|[^0-9]+", text))


def _service_and_vip_lines(report: Report) -> list[str]:
    """Return the tables of the services, and of the VIPs that belong to no service."""
    shown = {vip["Address"] for service in report["Services"] for vip in service["Outside"]}
    others = [
        row
        for vip in report["Outside"]
        if vip["Address"] not in shown
        for row in vip_candidate_rows(", ".join(vip["For"]), [vip])
    ]
    lines = render_services(report["Services"]).splitlines()
    return [*lines, "", *align_columns([("FOR", "OUTSIDE", "HOST", "STATE"), *others])] if others else lines


PARTS = {
    "targets": StatusPage(_peer_target_lines, lambda report: report["Router"]["Targets"], "targets"),
    "connections": StatusPage(_connection_lines, all_control_connections, "connections"),
    "peers": StatusPage(_peer_page_lines, lambda report: report["Router"]["Peers"], "peers"),
    "dns": StatusPage(_dns_lines, lambda report: report["DNS"], "a name service (--no-dns)"),
    "ipam": StatusPage(_ipam_lines, lambda report: report["IPAM"], "address allocation (--ipalloc-range none)"),
    "endpoints": StatusPage(_endpoint_lines, lambda report: report["Endpoints"], "endpoints"),
    "links": StatusPage(_link_lines, lambda report: report["Links"], "links"),
    "routes": StatusPage(bgp_route_lines, lambda report: report["BGP"] or None, "BGP (--bgp)"),
    "services": StatusPage(_service_and_vip_lines, lambda report: report["Services"], "services"),
}


def status_page_to_json(report: Report, name: str) -> object:
    """Return the data of one status page; None if the page's feature is disabled."""
    return PARTS[name].extract_json(report)


def render_status_page(report: Report, name: str) -> str:
    """Render one status page. The page's feature must be enabled."""
    return "".join(f"{line}\n" for line in PARTS[name].render_lines(report))
