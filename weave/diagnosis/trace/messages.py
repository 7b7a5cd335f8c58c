"""Encode and decode the RPC messages of `weave trace` and `weave check`.

    request   a `TraceRequest`
    response  "s": list of [step, state, text]; "d": for each step an empty list, or [cause, remedy, command, seen];
              "k": the code of each step or finding; "y": of each probe verdict.
              "u": the qualifiers of each finding; "z": for each flow, the [IP, port] of the pods behind a ClusterIP;
              "c": list of [index of a finding, container id, name]; "cw": the workload of each such container;
              "ca": for each finding, the ids of the affected containers; "cs": the sites that fail with it;
              "cp": for each finding, the peer name of the remote host. 4.0.0 sends only the nickname;
              "j": for each step nil, or its lookup: [client IP, name, IPs, unresponsive nameservers, whether TCP]

Unknown keys are ignored. Strings that are shown to users must be printable and are limited in length.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from weave.api import codes
from weave.api.diagnosis.check import LABELS, HopKind
from weave.api.diagnosis.findings import Basis, ContainerRef, Finding, Host, NameLookup, Qualifier
from weave.api.diagnosis.severity import NOTE, OK, as_reported, severity_of
from weave.api.diagnosis.subjects import with_workload
from weave.api.diagnosis.trace import SYMBOLS
from weave.defaults import MAX_PORT
from weave.diagnosis.facts import ComparedHostSettings
from weave.diagnosis.results import CapturePoint, HopPacketCounts, ProbeResult
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.path import ANY_FLOW, TracedFlow
from weave.model.addresses import IPAddress
from weave.schema import (
    BOOL,
    COUNT,
    PACKED_IP,
    PORT,
    TEXT,
    Key,
    Record,
    integer,
    list_of,
    nullable,
    one_of,
    row,
    row_of,
    set_of,
    text,
)
from weave.wire import Plain, expect_list, expect_str

MAX_STEPS = 16
MAX_NAME = 32
MAX_CODE = 48
MAX_TEXT = 512
MAX_FLOWS = 4
MAX_FINDINGS = 64
MAX_FINDINGS_CHARACTERS = 40_000
"""The total size limit for the findings of one host. A message has at most 64 KiB."""
MAX_AFFECTED = 16
"""The affected containers of one finding. Further containers are usually replicas of the listed ones."""
MAX_SITES = 64
MAX_HOPS = 16
MAX_PORTS = 16
MAX_PODS = 8
MAX_ADDRESSES = 32
MAX_QUALIFIERS = 32
MAX_MACS = 16
MAX_NICS = 64
_FINDING_SEVERITIES = tuple(severity for severity in LABELS if severity != OK)
_HOP_LABELS = {
    HopKind.VETH: "the veth of ",
    HopKind.BRIDGE: "the bridge",
    HopKind.TUNNEL: "tunnel ",
    HopKind.PROXY: "the HTTP proxy",
    HopKind.LAN: "the LAN",
    HopKind.EGRESS_IP: "the egress IP ",
    HopKind.OTHER: "",
}
"""The prefix that encodes the kind of a capture point. The name of the interface follows."""


@dataclass(frozen=True, slots=True)
class TraceRequest:
    """A request to trace a packet from an address on the receiving host to another address."""

    source: IPAddress
    destination: IPAddress
    flow: TracedFlow = ANY_FLOW
    source_and_destination_args: tuple[str, str] = ("", "")
    """The source and destination as the user specified them, for use in the messages of the response."""


def _parse_capture_point(label: str) -> CapturePoint:
    kind = next(kind for kind, prefix in _HOP_LABELS.items() if label.startswith(prefix))
    return CapturePoint(kind, label.removeprefix(_HOP_LABELS[kind]))


_SHORT_TEXT = text(MAX_NAME)
_LONG_TEXT = text(MAX_TEXT, truncates=True)
_MAC = text(17)
_OPEN_PORT = integer(1, MAX_PORT)
ADDRESSES = list_of(PACKED_IP, MAX_ADDRESSES, truncates=True)
IP_AND_PORT = nullable(row(PACKED_IP, PORT))
LISTENING_PORTS = list_of(row(_SHORT_TEXT, _OPEN_PORT), MAX_PORTS)
"""The protocol and the port of each server."""
TRACE_REQUEST = Record(
    TraceRequest,
    source=Key("f", PACKED_IP),
    destination=Key("t", PACKED_IP),
    flow=Record(
        TracedFlow,
        protocol=Key("p", _SHORT_TEXT),
        port=Key("n", PORT),
        is_explicit_port=Key("c", BOOL),
        is_return_path=Key("b", BOOL),
        should_repair_datapath=Key("r", BOOL),
        runs_extra_tests=Key("d", BOOL),
        all_probes_succeeded=Key("h", BOOL),
        uses_long_timeout=Key("l", BOOL),
        transit_container_ip=Key("k", nullable(PACKED_IP)),
        lan_ingress_ip_and_port=Key("e", IP_AND_PORT),
    ),
    source_and_destination_args=Key("w", row(_LONG_TEXT, _LONG_TEXT)),
)
_LOOKUP = nullable(
    row_of(
        NameLookup,
        client=PACKED_IP,
        name=_LONG_TEXT,
        addresses=ADDRESSES,
        unresponsive_servers=ADDRESSES,
        uses_tcp=BOOL,
    )
)
_STEP = row(_SHORT_TEXT, one_of(SYMBOLS), _LONG_TEXT)
_STEP_FIX = row(_LONG_TEXT, _LONG_TEXT, _LONG_TEXT, _LONG_TEXT)
_FINDING = row(one_of(_FINDING_SEVERITIES), _SHORT_TEXT, *[_LONG_TEXT] * 5)
_CAPTURE_POINT = TEXT.convert(_parse_capture_point, lambda point: _HOP_LABELS[point.kind] + point.name)
HOP = row_of(HopPacketCounts, host=TEXT, capture_point=_CAPTURE_POINT, probe_count=COUNT, reply_count=COUNT)
_RTT_MS = nullable(COUNT.convert(lambda rtt_us: rtt_us / 1000, lambda rtt_ms: int(rtt_ms * 1000)))
_PROBES = row(_SHORT_TEXT, COUNT, COUNT, _RTT_MS, list_of(HOP, MAX_HOPS, truncates=True), _STEP)
_POD_TARGETS = list_of(row(PACKED_IP, _OPEN_PORT), MAX_PODS)
_HOST_SETTINGS = row(PORT, TEXT, list_of(_MAC, MAX_MACS, truncates=True))
_NIC_MACS = list_of(_MAC, MAX_NICS, truncates=True)
_SITES = list_of(_LONG_TEXT, MAX_SITES, truncates=True)
_IP_VERSIONS = set_of(COUNT, 2)


def encode_steps(steps: Sequence[Finding]) -> Mapping[str, Plain]:
    """Encode the steps of a trace response. Strings and lists above the limits are truncated."""
    shown = steps[:MAX_STEPS]
    return {
        "s": [_STEP.encode(_step_row(step)) for step in shown],
        "d": [_encode_step_fix(step) for step in shown],
        "k": [step.code for step in shown],
        "j": [_LOOKUP.encode(step.lookup) for step in shown],
    }


def _step_row(step: Finding) -> tuple[str, str, str]:
    return step.category, severity_of(step), step.text


def _encode_step_fix(step: Finding) -> Plain:
    return _STEP_FIX.encode((step.cause, step.remedy, step.fix_command, step.evidence)) if step.has_fix else []


def decode_steps(body: Mapping[str, object]) -> list[Finding]:
    """Decode the steps of a peer's response; raise `WireError` if they are invalid."""
    rows = list_of(_STEP, MAX_STEPS).decode(body.get("s"), "steps")
    fields = expect_list(body.get("d"), "parts of steps", size=len(rows))
    lookups = expect_list(body.get("j"), "lookups of steps", size=len(rows))
    return [
        replace(_decode_step(step, fix, code), lookup=_LOOKUP.decode(lookup, "a lookup"))
        for step, fix, code, lookup in zip(rows, fields, _decode_finding_codes(body, len(rows)), lookups, strict=True)
    ]


def _decode_finding_codes(body: Mapping[str, object], count: int, key: str = "k") -> list[str]:
    """Decode the codes of `count` results."""
    listed = expect_list(body.get(key), "codes", size=count)
    return [expect_str(code, "a code", max_len=MAX_CODE) for code in listed]


def encode_probe_results(packets: Sequence[ProbeResult]) -> Mapping[str, Plain]:
    """Encode probe results. "v": `[flow, sent, answered, microseconds or nil, hops, step]`; "x": the steps' parts."""
    rows = [
        (
            probes.flow_name,
            probes.sent_count,
            probes.answered_count,
            probes.rtt_ms,
            probes.hops,
            _step_row(probes.verdict),
        )
        for probes in packets
    ]
    return {
        "v": [*map(_PROBES.encode, rows)],
        "x": [_encode_step_fix(probes.verdict) for probes in packets],
        "y": [probes.verdict.code for probes in packets],
        "z": [_POD_TARGETS.encode(tuple(probes.pod_targets)) for probes in packets],
    }


def decode_probe_results(body: Mapping[str, object]) -> list[ProbeResult]:
    """Decode the packet counts of another router; raise `WireError` if they are invalid."""
    rows = list_of(_PROBES, MAX_FLOWS).decode(body.get("v"), "packets")
    fields = expect_list(body.get("x"), "parts of verdicts", size=len(rows))
    pods = expect_list(body.get("z"), "pods of flows", size=len(rows))
    return [
        _decode_probe_result(*columns)
        for columns in zip(rows, fields, _decode_finding_codes(body, len(rows), "y"), pods, strict=True)
    ]


def encode_findings(findings: Sequence[Finding], *, with_untested: bool = False) -> Mapping[str, Plain]:
    """Encode the findings of a host. Strings and lists above the limits are truncated.

    Notes are omitted, except those about what was not tested if `with_untested` is set.
    """
    known = [
        finding for finding in findings if severity_of(finding) != NOTE or (with_untested and _is_untested(finding))
    ][:MAX_FINDINGS]
    rows: list[list[str]] = []
    affected = [sorted(finding.affected_ids)[:MAX_AFFECTED] for finding in known]
    for finding in known:
        texts = (finding.cause, finding.remedy, finding.fix_command, finding.evidence, finding.other_host.nickname)
        rows.append([severity_of(finding), finding.category, *(part[:MAX_TEXT] for part in texts)])
        if sum(len(part) for columns in (*rows, *affected[: len(rows)]) for part in columns) > MAX_FINDINGS_CHARACTERS:
            rows.pop()
            break
    sent = known[: len(rows)]
    containers = {number: finding.container for number, finding in enumerate(sent) if finding.container is not None}
    body: dict[str, Plain] = {
        "g": rows,
        "k": [finding.code for finding in sent],
        "u": [[*sorted(map(str, finding.qualifiers))] for finding in sent],
        "c": [[number, container.container_id, container.name] for number, container in containers.items()],
    }
    if any(container.workload for container in containers.values()):
        body["cw"] = [container.workload[:MAX_TEXT] for container in containers.values()]
    if any(finding.sites for finding in sent):
        body["cs"] = [_SITES.encode(tuple(sorted(finding.sites))) for finding in sent]
    if any(finding.other_host for finding in sent):
        body["cp"] = [finding.other_host.peer for finding in sent]
    if any(affected):
        body["ca"] = affected[: len(rows)]
    return body


def _is_untested(finding: Finding) -> bool:
    return codes.basis_of(finding) is Basis.NOT_TESTED


def decode_findings(body: Mapping[str, object], host: Host, status: RouterStatus) -> list[Finding]:
    """Decode the findings of another host, with the hosts and workloads of `status`; raise `WireError` if invalid."""
    rows = expect_list(body.get("g"), "findings", max_len=MAX_FINDINGS)
    qualifiers = expect_list(body.get("u"), "qualifiers of findings", size=len(rows))
    remote_peers = expect_list(body.get("cp", [""] * len(rows)), "remote peers", size=len(rows))
    findings = [
        _decode_finding(status, host, *columns)
        for columns in zip(rows, _decode_finding_codes(body, len(rows)), qualifiers, remote_peers, strict=True)
    ]
    containers = list_of(row(integer(0, len(findings) - 1), _LONG_TEXT, _LONG_TEXT), len(findings))
    named = containers.decode(body.get("c"), "containers")
    workloads = expect_list(body.get("cw", [""] * len(named)), "workloads", size=len(named))
    for (index, container_id, name), workload in zip(named, workloads, strict=True):
        container = ContainerRef(container_id, name, _LONG_TEXT.decode(workload, "a workload"))
        findings[index] = replace(findings[index], container=container)
    affected = expect_list(body.get("ca", [[]] * len(rows)), "affected containers", size=len(rows))
    sites = expect_list(body.get("cs", [[]] * len(rows)), "failing sites", size=len(rows))
    findings = [
        replace(
            finding,
            affected_ids=frozenset(list_of(_LONG_TEXT, MAX_AFFECTED).decode(ids, "container ids")),
            sites=frozenset(_SITES.decode(names, "sites")),
        )
        for finding, ids, names in zip(findings, affected, sites, strict=True)
    ]
    return [with_workload(finding, status.workloads) for finding in findings]


def _decode_qualifiers(value: object) -> frozenset[Qualifier]:
    """Decode the qualifiers of a finding, without those that only a newer router knows."""
    names = expect_list(value, "qualifiers", max_len=MAX_QUALIFIERS)
    return frozenset(qualifier for qualifier in Qualifier if qualifier in names)


def _decode_finding(
    status: RouterStatus, host: Host, value: object, code: str, qualifiers: object, peer: object
) -> Finding:
    severity, category, cause, remedy, command, seen, nickname = _FINDING.decode(value, "a finding")
    other = status.find_host(nickname, TEXT.decode(peer, "a peer"))
    finding = Finding(
        code, category, cause, remedy, command, seen, host, other, qualifiers=_decode_qualifiers(qualifiers)
    )
    return as_reported(finding, severity)


def _decode_probe_result(probes: Sequence[Any], fields: object, code: str, pods: object) -> ProbeResult:
    flow, sent, answered, rtt_ms, hops, step = probes
    verdict = _decode_step(step, fields, code)
    return ProbeResult(flow, sent, answered, rtt_ms, list(hops), verdict, _POD_TARGETS.decode(pods, "pods"))


def encode_host_settings(settings: ComparedHostSettings) -> Mapping[str, Plain]:
    """Encode settings. "i": `[VXLAN port, DNS domain, MACs]`; "m": all NICs' MACs; "r": default routes' IP versions."""
    return {
        "i": _HOST_SETTINGS.encode((settings.vxlan_port, settings.dns_domain, settings.underlay_macs)),
        "m": _NIC_MACS.encode(settings.nic_macs),
        "r": _IP_VERSIONS.encode(settings.default_route_ip_versions),
    }


def decode_host_settings(body: Mapping[str, object]) -> ComparedHostSettings:
    """Decode the settings of another host; raise `WireError` if they are invalid."""
    port, domain, macs = _HOST_SETTINGS.decode(body.get("i"), "settings")
    nic_macs = _NIC_MACS.decode(body.get("m"), "MACs")
    return ComparedHostSettings(port, domain, macs, nic_macs, _IP_VERSIONS.decode(body.get("r"), "IP versions"))


def encode_hop_counters(hop: HopPacketCounts) -> list[Plain]:
    """Encode the counters of one interface: `[interface, probes, replies]`."""
    return [_CAPTURE_POINT.encode(hop.capture_point), hop.probe_count, hop.reply_count]


def decode_address(value: object) -> IPAddress:
    """Decode an address."""
    return PACKED_IP.decode(value, "an address")


def _decode_step(step: Sequence[Any], fields: object, code: str) -> Finding:
    category, severity, message = step
    parts = (message,) if fields == [] else _STEP_FIX.decode(fields, "the parts of a step")
    return as_reported(Finding(code, category, *parts), severity)
