"""Format the pages of `weave status` for a terminal: a verdict, tables with nicknames, then problems. No I/O.

If the output is not a terminal, the pages have the format for scripts (`weave.api.text.status`).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

from weave.api.clusters import summarise_clusters
from weave.api.codes import advised_router_option
from weave.api.diagnosis.check import LABELS, pluralise
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.severity import is_broken, severity_of
from weave.api.presence import HostState, state_of
from weave.api.report import MODE_NONE, ConnectionReport, LinkReport, Report
from weave.api.text.formatting import format_rtt
from weave.api.text.hosts import EXPOSE, HostRow, host_rows, is_link_encrypted, link_rtt_and_loss
from weave.api.text.ids import short_id
from weave.api.text.status import (
    all_control_connections,
    bgp_route_lines,
    format_flow_cache_state,
    format_mixed_versions,
)
from weave.cli.common import router_option_hint
from weave.cli.service_tables import render_service_tables
from weave.cli.tables import Cell, Terminal, Value
from weave.diagnosis.findings.hosts.mesh import mesh_findings, unreachable_hosts
from weave.diagnosis.judge.causes import merge_host_findings
from weave.diagnosis.status import parse_status
from weave.model.addresses import parse_host_ip

_STATES = {"established": "ok", "pending": "warning", "connecting": "warning", "waiting": "faint"}
_HOST_STATES = {"connected": "ok", "no path": "bad", "unreachable": "bad"}
_TUNNEL_ONLY = "tunnel only"
_SEVERITY_COLOURS = {"broken": "bad", "doubt": "warning", "note": "ok"}


def render_page(report: Report, page_name: str | None, screen: Terminal) -> str:
    """Render one page of `weave status` for a terminal; render the overview if `page_name` is None."""
    lines = _render_overview(report, screen) if page_name is None else PAGES[page_name](report, screen)
    return "".join(f"{line}\n" for line in lines)


def _render_overview(report: Report, screen: Terminal) -> Iterable[str]:
    status = parse_status(report)
    findings = [finding for finding in merge_host_findings(mesh_findings(status)) if not finding.explained_by]
    broken = sum(is_broken(finding) for finding in findings)
    others = [peer for peer in report["Router"]["Peers"] if peer["Name"] != report["Router"]["Name"]]
    reached = sum(peer["Reachable"] for peer in others)
    verdict = screen.colourise("ok", "ok")
    if broken:
        verdict = screen.colourise(pluralise(broken, "problem"), "bad")
    elif unreachable := unreachable_hosts(status):
        verdict = screen.colourise(f"{pluralise(len(unreachable), 'host')} unreachable", "warning")
    yield (
        f"{screen.colourise(report['Router']['NickName'], 'bold')}: {verdict}, {reached} of {len(others)} other "
        f"host{'' if len(others) == 1 else 's'} connected, weave {report['Version']}"
    )
    yield ""
    yield from render_hosts_table(report, screen)
    yield ""
    yield from screen.wrap_paragraph(_summarise_encryption(report), "  ")
    yield from _render_link_mode_reasons(report, screen, only_degraded=True)
    yield from screen.wrap_paragraph(_summarise_network(report))
    if versions := format_mixed_versions(report):
        yield from screen.wrap_paragraph(f"Versions: {versions}.")
    if clusters := report.get("Clusters"):
        yield from screen.wrap_paragraph(f"Clusters: {summarise_clusters(clusters)}.")
    if cache := report.get("FlowCache"):
        yield from screen.wrap_paragraph(f"Flow cache: {format_flow_cache_state(cache)}.")
    if drained := report.get("Drained"):
        yield from screen.wrap_paragraph(f"Drained for maintenance: {', '.join(drained)}.")
    if slow := report["SlowPaths"]:
        yield from screen.wrap_paragraph(
            f"The slower Python path is in use for: {', '.join(slow)}. Install OpenSSL 3 and a "
            "build of weave with its C libraries (docs/install.md)."
        )
    for finding in findings:
        yield ""
        yield from finding_lines(finding, screen)
    for option in dict.fromkeys(advised_router_option(finding.code) for finding in findings):
        if hint := router_option_hint(option):
            yield from screen.wrap_paragraph(hint)
    if broken:
        yield ""
        yield from screen.wrap_paragraph("Run `weave check` to diagnose all hosts.")


def render_hosts_table(report: Report, screen: Terminal) -> list[str]:
    """Return the lines of the table of hosts."""
    headings = ("HOST", "ADDRESS", "STATE", "PATH", "RTT", "LOSS", "CONTAINERS")
    return screen.render_table(headings, [_host_table_row(row) for row in host_rows(report)])


def finding_lines(finding: Finding, screen: Terminal) -> list[str]:
    """Return the wrapped lines of a finding, with its label in colour."""
    label = LABELS[severity_of(finding)]
    where = f" on {finding.host}" if finding.host else ""
    first, *others = screen.wrap_paragraph(f"{label} {finding.category}{where}: {finding.text} [{finding.code}]", "  ")
    return [screen.colourise(label, _SEVERITY_COLOURS[severity_of(finding)]) + first[len(label) :], *others]


def _host_table_row(row: HostRow) -> Sequence[Value]:
    rtt, loss = _format_rtt_and_loss(row["RTTms"], row["LossPercent"])
    state = _host_state_cell(row)
    containers = "-" if row["State"] == "unreachable" else str(row["Containers"])
    return row["Name"], row["Address"] or "-", state, row["Path"] or "-", rtt or "-", loss or "-", containers


def _host_state_cell(row: HostRow) -> Value:
    """Return the presence of a host, or the state of its link if the host is up and its router is connected."""
    if row["State"] == "this host":
        return row["State"]
    if row["State"] != "unreachable" and row["Presence"] == HostState.UP:
        return Cell(row["State"], _HOST_STATES[row["State"]])
    return _absent_router_cell(row["Presence"])


def _absent_router_cell(state: str) -> Cell:
    return Cell(_TUNNEL_ONLY if state == HostState.UP else state, _HOST_STATES.get(state, "warning"))


def _format_rtt_and_loss(rtt_ms: float | None, loss_percent: float | None) -> tuple[str, str]:
    rtt = "" if rtt_ms is None else format_rtt(rtt_ms, 2)
    return rtt, "" if loss_percent is None else f"{loss_percent:g}%"


def _render_link_mode_reasons(report: Report, screen: Terminal, *, only_degraded: bool = False) -> Iterable[str]:
    """Yield the lines that explain why links to other hosts use a slower mode, such as sleeve.

    Sleeve is the user-space tunnel. Hosts with the same link mode and reason are listed together. `only_degraded`
    omits the links that work as configured.
    """
    reachable = {peer["Name"] for peer in report["Router"]["Peers"] if peer["Reachable"]}
    links = [link for link in report["Links"] if link["Reason"] and link["Peer"] in reachable]
    hosts: dict[tuple[str, str], list[str]] = {}
    for link in links:
        if not only_degraded or link["Codes"] or link["Mode"] == MODE_NONE:
            for clause in _link_mode_reasons(link):
                hosts.setdefault((link["Mode"], clause), []).append(link["NickName"] or link["Peer"])
    paragraphs: dict[tuple[str, tuple[str, ...]], list[str]] = {}
    for (mode, clause), names in hosts.items():
        paragraphs.setdefault((mode, tuple(names)), []).append(clause)
    for (mode, about), clauses in sorted(paragraphs.items(), key=lambda paragraph: -len(paragraph[0][1])):
        scope = "all hosts" if len(about) == len(links) and len(about) > 1 else ", ".join(about)
        yield from screen.wrap_paragraph(f"{mode} to {scope}: {'; '.join(clauses)}", "  ")


def _link_mode_reasons(link: LinkReport) -> Iterable[str]:
    """Split the text that explains a link's mode at its semicolons.

    The peer's IP is replaced with "its address", so that the same reason compares equal for different peers.
    """
    address = parse_host_ip(link["Address"])
    reason = link["Reason"] if address is None else link["Reason"].replace(str(address), "its address")
    return reason.split("; ")


def _summarise_encryption(report: Report) -> str:
    """Summarise the encryption of container traffic between hosts; empty if there is no link."""
    reachable = {peer["Name"] for peer in report["Router"]["Peers"] if peer["Reachable"]}
    has_password = report["Router"]["Encryption"]
    encrypted = {
        link["NickName"] or link["Peer"]: is_link_encrypted(link["Mode"], has_password=has_password)
        for link in report["Links"]
        if link["Peer"] in reachable and link["Mode"] != MODE_NONE
    }
    plain = [name for name, is_on in encrypted.items() if not is_on]
    if len(plain) == len(encrypted):
        return "encrypted: no" if plain else ""
    return f"encrypted: yes, but not to {', '.join(plain)}" if plain else "encrypted: yes"


def _summarise_network(report: Report) -> str:
    """Summarise the network in one sentence."""
    rings = [ipam["Range"] for ipam in (report["IPAM"], report["IPAM6"]) if ipam is not None]
    words = [f"Containers get addresses of {' and '.join(rings)}" if rings else "Addresses are assigned manually"]
    if report["DNS"] is not None:
        domains = [report["DNS"]["Domain"], report["DNS"]["ClusterDomain"]]
        words.append(f"names end in {' or '.join(domain.rstrip('.') for domain in domains if domain)}")
    if report["Router"].get("MembersOnly"):
        words.append("only the cluster's nodes may join")
    elif not report["Router"]["Encryption"]:
        words.append("no password is set, so any machine that can connect may join")
    return "; ".join(words) + "."


# -- the parts --------------------------------------------------------------------------------------------------------


def _render_peer_targets(report: Report, screen: Terminal) -> Iterable[str]:
    return screen.render_table(("TARGET",), [(target,) for target in sorted(report["Router"]["Targets"])])


def _render_connections(report: Report, screen: Terminal) -> Iterable[str]:
    rows = sorted(
        all_control_connections(report),
        key=lambda connection: (connection["NickName"] is None, connection["NickName"] or "", connection["Address"]),
    )
    yield from screen.render_table(
        ("HOST", "ADDRESS", "STATE", "BY", "PATH", "RTT"), [_connection_table_row(row) for row in rows]
    )
    reasons = ((row["NickName"] or row["Address"], row.get("Reason", row["Info"])) for row in rows)
    yield from _render_footnotes(reasons, screen)


def _connection_table_row(row: ConnectionReport) -> Sequence[Value]:
    rtt = row["Attrs"].get("rtt_ms")
    cluster = row["Attrs"].get("cluster")
    host = (row["NickName"] or "?") + ("" if cluster is None else f" ({cluster})")
    return (
        host,
        row["Address"],
        Cell(row["State"], _STATES.get(row["State"], "bad")),
        "this host" if row["Outbound"] else "that host",
        str(row["Attrs"].get("mode", "")),
        "" if rtt is None else f"{rtt} ms",
    )


def _render_peers(report: Report, screen: Terminal) -> Iterable[str]:
    return screen.render_table(
        ("HOST", "NAME", "STATE", "CONNECTED TO"),
        [
            (
                peer["NickName"],
                peer["Name"],
                Cell("reachable", "ok") if peer["Reachable"] else _absent_router_cell(state_of(peer)),
                ", ".join(
                    sorted({row["NickName"] or row["Name"] for row in peer["Connections"] if row["Established"]})
                ),
            )
            for peer in sorted(report["Router"]["Peers"], key=lambda peer: (peer["NickName"], peer["Name"]))
        ],
    )


def _render_dns(report: Report, screen: Terminal) -> Iterable[str]:
    dns = report["DNS"]
    names = _nickname_by_peer(report)
    entries = [] if dns is None else sorted(dns["Entries"], key=lambda row: (row["Hostname"], row["Address"]))
    return screen.render_table(
        ("NAME", "ADDRESS", "CONTAINER", "HOST", "STATE"),
        [
            (
                row["Hostname"].rstrip("."),
                row["Address"],
                short_id(row["ContainerID"]),
                names.get(row["Origin"], row["Origin"]),
                "" if row["Reachable"] else Cell("unreachable", "bad"),
            )
            for row in entries
        ],
    )


def _render_ipam(report: Report, screen: Terminal) -> Iterable[str]:
    for ipam in (report["IPAM"], report["IPAM6"]):
        if ipam is None:
            continue
        yield f"{ipam['Range']}: {ipam['Status']}"
        yield from screen.render_table(
            ("HOST", "ADDRESSES", "SHARE", "IN USE", "STATE"),
            [
                (
                    owner["Nickname"] or owner["Peer"],
                    str(owner["IPs"]),
                    f"{owner['Percent']:.1f}%",
                    "" if owner["Active"] is None else str(owner["Active"]),
                    "" if owner["Reachable"] else Cell("unreachable", "bad"),
                )
                for owner in ipam["Owners"]
            ],
        )
        waiting = [*ipam["PendingAllocates"], *(claim["Ident"] for claim in ipam["PendingClaims"])]
        yield from _render_footnotes(
            [
                *(("waiting for an address", name) for name in waiting),
                *(("conflict", text) for text in ipam["Conflicts"]),
            ],
            screen,
        )


def _render_endpoints(report: Report, screen: Terminal) -> Iterable[str]:
    rows = sorted(report["Endpoints"], key=lambda row: (row["NickName"], row["ContainerID"], row["Interface"]))
    return screen.render_table(
        ("HOST", "CONTAINER", "ADDRESSES", "INTERFACE", "MAC"),
        [
            (
                row["NickName"] or row["Peer"],
                "the host" if row["ContainerID"] == EXPOSE else short_id(row["ContainerID"]),
                ", ".join(row["Addresses"]),
                row["Interface"],
                row["MAC"],
            )
            for row in rows
        ],
    )


def _render_links(report: Report, screen: Terminal) -> Iterable[str]:
    rows = sorted(report["Links"], key=lambda link: (link["NickName"], link["Peer"]))
    yield from screen.render_table(
        ("HOST", "PATH", "ADDRESS", "MTU", "RTT", "LOSS"),
        [
            (
                link["NickName"] or link["Peer"],
                Cell(link["Mode"], "bad" if link["Mode"] == MODE_NONE else "ok"),
                link["Address"],
                str(link["MTU"]),
                *_format_rtt_and_loss(*link_rtt_and_loss(report, link)),
            )
            for link in rows
        ],
    )
    yield from _render_link_mode_reasons(report, screen)


def _render_services(report: Report, screen: Terminal) -> Iterable[str]:
    return render_service_tables(report["Services"], report["Outside"], screen)


def _render_footnotes(notes: Iterable[tuple[str, str]], screen: Terminal) -> Iterable[str]:
    for name, text in notes:
        if text:
            yield from screen.wrap_paragraph(f"{name}: {text}", "  ")


def _nickname_by_peer(report: Report) -> Mapping[str, str]:
    return {peer["Name"]: peer["NickName"] for peer in report["Router"]["Peers"]}


PAGES: Mapping[str, Callable[[Report, Terminal], Iterable[str]]] = {
    "targets": _render_peer_targets,
    "connections": _render_connections,
    "peers": _render_peers,
    "dns": _render_dns,
    "ipam": _render_ipam,
    "endpoints": _render_endpoints,
    "links": _render_links,
    "services": _render_services,
    "routes": lambda report, screen: [
        part for line in bgp_route_lines(report) for part in screen.wrap_paragraph(line, " " * 8)
    ],
}
