"""Encode and decode the RPC messages with which routers query each other for flows.

    query     a `FlowQuery`
    reply     "e": endpoints [[name, address, nickname, container], ...]
              "f": flows [[client, server, protocol, port, connections, bytes or nil, tenths of a second ago, whether it
                   was denied, by which policy], ...]
              "r": HTTP requests [[policies, how many were allowed, how many refused], ...]
              "n": how many flows were left out; "w": why flows are missing, or empty
              "k": optional: the workloads of Compose containers [[index into "e", workload], ...]
              "i": optional: denials that claim to be probes of `weave check` [[index into "f", probe id], ...]
              "x": optional: the flows whose quota owner has lost other flows [index into "f", ...]
              "d": optional: the names that clients have resolved to servers [[index into "f", [name, ...]], ...]
              "t": optional: for how long the workloads have been recorded [[container, seconds], ...]
              "p": optional: unanswered probes that this router has sent [[protocol, probe id, `Probe.destination`,
                   port, tenths of a second ago], ...]; the list is complete from its oldest entry on

In a flow, the client and the server are indexes into the list "e". Unknown keys are skipped.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from weave.api.monitoring.flows import (
    FlowEndpointReport,
    FlowQuery,
    FlowReport,
    HttpRequestCountReport,
    build_flow_endpoint,
    collect_workloads,
    limit_flows,
    list_flow_containers,
)
from weave.features.flows.probes import MAX_PROBES, AgedProbe, Probe
from weave.model.dns.domain_names import MAX_NAMES_PER_IP
from weave.schema import BOOL, COUNT, PORT, Key, Record, integer, list_of, nullable, row, text
from weave.wire import Plain, WireError, pack

KIND = "flows"
MAX_BYTES = 60_000
"""The size limit of a reply. A mesh message has at most 64 KiB."""
MAX_FLOWS = 2000
"""The maximum number of flows per reply, limited by the message size."""
MAX_REQUEST_COUNTS = 100
"""The maximum number of HTTP request counters per reply, which leaves most of the message for flows."""
MAX_TEXT = 300
TENTHS = 10

_TEXT = text(MAX_TEXT, truncates=True)
_FILTER = text(MAX_TEXT)
QUERY = Record(
    FlowQuery,
    keyless=("source_backends", "destination_backends"),
    source=Key("f", _FILTER, if_missing=""),
    destination=Key("t", _FILTER, if_missing=""),
    port=Key("p", _FILTER, if_missing=""),
    since_s=Key("s", integer(1)),
    only_denied=Key("d", BOOL, if_missing=False),
)
_ENDPOINTS = list_of(row(_TEXT, _TEXT, _TEXT, _TEXT), 2 * MAX_FLOWS)
_FLOWS = list_of(row(COUNT, COUNT, _TEXT, PORT, COUNT, nullable(COUNT), COUNT, BOOL, _TEXT), MAX_FLOWS)
_REQUEST_COUNTS = list_of(row(_TEXT, COUNT, COUNT), MAX_REQUEST_COUNTS, truncates=True)
_WORKLOADS = list_of(row(COUNT, _TEXT), 2 * MAX_FLOWS)
_PROBE_IDS = list_of(row(COUNT, PORT), MAX_FLOWS)
_INCOMPLETE = list_of(COUNT, MAX_FLOWS)
_DNS_NAMES = list_of(row(COUNT, list_of(_TEXT, MAX_NAMES_PER_IP, truncates=True)), MAX_FLOWS)
_WATCHED = list_of(row(_TEXT, COUNT), 2 * MAX_FLOWS)
_PROBES = list_of(row(_TEXT, PORT, _TEXT, PORT, COUNT), MAX_PROBES)


def encode_flows(
    flows: Sequence[FlowReport],
    reason: str,
    requests: Sequence[HttpRequestCountReport] = (),
    probes: Sequence[AgedProbe] = (),
    watched_s: Mapping[str, int] | None = None,
) -> Mapping[str, Plain]:
    """Encode as many of the latest flows as fit into one RPC reply."""
    busiest = sorted(requests, key=lambda count: -count["Allowed"] - count["Refused"])
    counts = _REQUEST_COUNTS.encode(tuple((count["Policy"], count["Allowed"], count["Refused"]) for count in busiest))
    included = limit_flows(flows, MAX_FLOWS)
    while True:
        endpoints: dict[tuple[str, ...], int] = {}
        rows: list[Plain] = [
            [
                _intern_endpoint(flow["From"], endpoints),
                _intern_endpoint(flow["To"], endpoints),
                flow["Protocol"],
                flow["Port"],
                flow["Connections"],
                flow["Bytes"],
                int(flow["SecondsAgo"] * TENTHS),
                flow["Verdict"] == "denied",
                flow["Policy"][:MAX_TEXT],
            ]
            for flow in included
        ]
        answer: dict[str, Plain] = {
            "e": [list(endpoint) for endpoint in endpoints],
            "f": rows,
            "r": counts,
            "n": len(flows) - len(included),
            "w": reason[:MAX_TEXT],
        }
        if workloads := collect_workloads(endpoint for flow in included for endpoint in (flow["From"], flow["To"])):
            named = ((index, workloads[key[-1]]) for key, index in endpoints.items() if key[-1] in workloads)
            answer["k"] = _WORKLOADS.encode(tuple(named))
        if probe_ids := tuple((index, flow["ProbeID"]) for index, flow in enumerate(included) if "ProbeID" in flow):
            answer["i"] = _PROBE_IDS.encode(probe_ids)
        if names := tuple((index, flow["DNSNames"]) for index, flow in enumerate(included) if "DNSNames" in flow):
            answer["d"] = _DNS_NAMES.encode(names)
        if incomplete := tuple(index for index, flow in enumerate(included) if "Incomplete" in flow):
            answer["x"] = _INCOMPLETE.encode(incomplete)
        if watched_s:
            containers = list_flow_containers(included)
            answer["t"] = _WATCHED.encode(tuple(pair for pair in watched_s.items() if pair[0] in containers))
        if probes:
            answer["p"] = _PROBES.encode(tuple((*probe, int(age_s * TENTHS)) for probe, age_s in probes))
        if len(pack(answer)) <= MAX_BYTES:
            return answer
        included = limit_flows(included, len(included) * 3 // 4)
        probes = probes if included else ()


def _intern_endpoint(endpoint: FlowEndpointReport, endpoints: dict[tuple[str, ...], int]) -> int:
    names = endpoint["Name"], endpoint["Address"], endpoint["NickName"], endpoint["ContainerID"]
    return endpoints.setdefault(tuple(name[:MAX_TEXT] for name in names), len(endpoints))


def decode_http_request_counts(body: Mapping[str, object], host: str) -> list[HttpRequestCountReport]:
    """Decode a host's HTTP request counts; raise `WireError` if they are invalid."""
    return [
        {"Policy": policy, "Allowed": allowed, "Refused": refused, "Host": host}
        for policy, allowed, refused in _REQUEST_COUNTS.decode(body.get("r", []), "numbers of requests")
    ]


def decode_probes(body: Mapping[str, object]) -> list[AgedProbe]:
    """Decode a host's unanswered probes; raise `WireError` if they are invalid."""
    return [
        (Probe(protocol, probe_id, destination, port), tenths / TENTHS)
        for protocol, probe_id, destination, port, tenths in _PROBES.decode(body.get("p", []), "probes")
    ]


def decode_watched_seconds(body: Mapping[str, object]) -> Sequence[tuple[str, int]]:
    """Decode for how long a host has recorded each container; raise `WireError` if invalid."""
    return _WATCHED.decode(body.get("t", []), "recording times")


def decode_flows(body: Mapping[str, object], host: str) -> tuple[list[FlowReport], int, str]:
    """Decode a host's flows, the count of omitted flows, and any warning; raise `WireError` if invalid."""
    rows = _ENDPOINTS.decode(body.get("e"), "endpoints")
    by_index = dict(_WORKLOADS.decode(body.get("k", []), "workloads"))
    workloads = {columns[-1]: by_index[index] for index, columns in enumerate(rows) if index in by_index}
    endpoints = [build_flow_endpoint(columns, workloads) for columns in rows]
    flows = [_build_flow(columns, endpoints, host) for columns in _FLOWS.decode(body.get("f"), "flows")]
    for index, probe_id in _PROBE_IDS.decode(body.get("i", []), "probe ids"):
        if index >= len(flows) or flows[index]["Verdict"] != "denied":
            raise WireError("invalid probe id: it does not refer to a denied flow of the reply")
        flows[index]["ProbeID"] = probe_id
    for index, names in _DNS_NAMES.decode(body.get("d", []), "DNS names"):
        if index >= len(flows):
            raise WireError("invalid DNS names: they do not refer to a flow of the reply")
        flows[index]["DNSNames"] = list(names)
    for index in _INCOMPLETE.decode(body.get("x", []), "incomplete flows"):
        if index >= len(flows):
            raise WireError("invalid mark of an incomplete history: it does not refer to a flow of the reply")
        flows[index]["Incomplete"] = True
    return flows, COUNT.decode(body.get("n"), "a number of flows"), _TEXT.decode(body.get("w"), "a warning")


def _build_flow(columns: Sequence[Any], endpoints: Sequence[FlowEndpointReport], host: str) -> FlowReport:
    client, server, protocol, port, connections, byte_count, tenths, is_denied, policy = columns
    if max(client, server) >= len(endpoints):
        raise WireError("invalid flow: it refers to an endpoint missing from the reply's endpoint list")
    return {
        "From": endpoints[client],
        "To": endpoints[server],
        "Protocol": protocol,
        "Port": port,
        "Connections": connections,
        "Bytes": byte_count,
        "SecondsAgo": tenths / TENTHS,
        "Verdict": "denied" if is_denied else "allowed",
        "Policy": policy,
        "Host": host,
    }
