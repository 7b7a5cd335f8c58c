"""Encode and decode the RPC messages of `weave trace` and `weave check`.

    request   "f": source IP; "t": destination IP; "p": protocol; "n": port; "c": whether the user chose the port;
              "b": whether this is the return path; "r": whether to repair first; "w": the user's names for both ends;
              "d": whether to resolve the destination's name; "h": whether all probes have passed;
              "l": whether TCP probes use the long timeout;
              "k": `Flow.transit_container_ip` or nil; "e": `Flow.lan_ingress_ip_and_port` as [IP, port] or nil
    response  "s": list of [step, state, text]; "d": for each step an empty list, or [cause, remedy, command, seen];
              "k": the code of each step or finding; "y": of each probe verdict. Older routers send no codes.
              "u": the qualifiers of each finding; "z": for each flow, the [IP, port] of the pods behind a ClusterIP;
              "j": for each step nil, or its lookup: [client IP, name, IPs, unresponsive nameservers, whether TCP]

Unknown keys are ignored. A request requires only the addresses. Strings that are shown to users must be printable and
are limited in length.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TypeVar

from weave.api import codes
from weave.api.check import LABELS
from weave.api.findings import Basis, ContainerRef, Finding, NameLookup, Qualifier
from weave.api.legacy_text import (
    HOP_LABELS,
    parse_hop_label,
    parse_legacy_finding,
    parse_legacy_trace_step,
    upgrade_legacy_finding,
)
from weave.api.severity import NOTE, OK, as_reported, severity_of
from weave.api.trace import SYMBOLS
from weave.defaults import MAX_PORT
from weave.diagnosis.facts import ComparedHostSettings
from weave.diagnosis.results import CapturePoint, HopPacketCounts, ProbeResult
from weave.diagnosis.trace.path import ANY_FLOW, TracedFlow
from weave.model.addresses import IPAddress, ip_address
from weave.wire import Plain, WireError, expect_bool, expect_bytes, expect_int, expect_list, expect_str

T = TypeVar("T", bound=str)
MAX_STEPS = 16
MAX_NAME = 32
MAX_CODE = 48
MAX_TEXT = 512
MAX_FLOWS = 4
MAX_FINDINGS = 64
MAX_FINDINGS_CHARACTERS = 40_000
"""The total size limit for the findings of one host. A message has at most 64 KiB."""
MAX_HOPS = 16
MAX_PORTS = 16
MAX_PODS = 8
MAX_ADDRESSES = 32
MAX_QUALIFIERS = 32
MAX_MACS = 16
MAX_NICS = 64
_FINDING_SEVERITIES = tuple(severity for severity in LABELS if severity != OK)


@dataclass(frozen=True, slots=True)
class TraceRequest:
    """A request to trace a packet from an address on the receiving host to another address."""

    source: IPAddress
    destination: IPAddress
    flow: TracedFlow = ANY_FLOW
    source_and_destination_args: tuple[str, str] = ("", "")
    """The source and destination as the user specified them, for use in the messages of the response."""


def encode_request(request: TraceRequest) -> Mapping[str, Plain]:
    """Encode a trace request."""
    flow, frontend = request.flow, request.flow.lan_ingress_ip_and_port
    return {
        "f": request.source.packed,
        "t": request.destination.packed,
        "p": flow.protocol,
        "n": flow.port,
        "c": flow.is_explicit_port,
        "b": flow.is_return_path,
        "r": flow.should_repair_datapath,
        "d": flow.runs_extra_tests,
        "h": flow.all_probes_succeeded,
        "l": flow.uses_long_timeout,
        "k": flow.transit_container_ip.packed if flow.transit_container_ip else None,
        "e": frontend and [frontend[0].packed, frontend[1]],
        "w": [arg[:MAX_TEXT] for arg in request.source_and_destination_args],
    }


def decode_request(body: Mapping[str, object]) -> TraceRequest:
    """Decode a peer's trace request; raise `WireError` if it is invalid."""
    address, port = expect_list(body.get("e") or [None, 0], "a frontend", size=2)
    flow = TracedFlow(
        expect_str(body.get("p", "tcp"), "a protocol", max_len=MAX_NAME),
        expect_int(body.get("n", 0), "a port", high=MAX_PORT),
        expect_bool(body.get("c", False), "whether a port was chosen"),
        expect_bool(body.get("b", False), "whether it is a reply"),
        expect_bool(body.get("r", False), "whether to repair"),
        expect_bool(body.get("d", True), "whether to resolve the name"),
        expect_bool(body.get("h", False), "whether the probes passed"),
        None if body.get("k") is None else decode_address(body["k"]),
        None if address is None else (decode_address(address), expect_int(port, "a port", high=MAX_PORT)),
        expect_bool(body.get("l", False), "whether to use the long timeout"),
    )
    one, other = expect_list(body.get("w", ["", ""]), "two names", size=2)
    args = expect_str(one, "a name", max_len=MAX_TEXT), expect_str(other, "a name", max_len=MAX_TEXT)
    return TraceRequest(decode_address(body.get("f")), decode_address(body.get("t")), flow, args)


def encode_steps(steps: Sequence[Finding]) -> Mapping[str, Plain]:
    """Encode the steps of a trace response. Strings and lists above the limits are truncated."""
    shown = steps[:MAX_STEPS]
    return {
        "s": [_encode_step(step) for step in shown],
        "d": [_encode_step_fix(step) for step in shown],
        "k": [step.code for step in shown],
        "j": [None if step.lookup is None else _encode_lookup(step.lookup) for step in shown],
    }


def _encode_lookup(lookup: NameLookup) -> Plain:
    addresses, servers = encode_addresses(lookup.addresses), encode_addresses(lookup.unresponsive_servers)
    return [lookup.client.packed, lookup.name[:MAX_TEXT], addresses, servers, lookup.uses_tcp]


def _decode_lookup(value: object) -> NameLookup:
    client, name, addresses, servers, uses_tcp = expect_list(value, "a lookup", size=5)
    return NameLookup(
        decode_address(client),
        expect_str(name, "a name", max_len=MAX_TEXT),
        decode_addresses(addresses),
        decode_addresses(servers),
        expect_bool(uses_tcp, "whether the query used TCP"),
    )


def encode_addresses(addresses: Sequence[IPAddress]) -> Plain:
    """Encode a list of IPs, truncated to the limit."""
    return [address.packed for address in addresses[:MAX_ADDRESSES]]


def decode_addresses(value: object) -> tuple[IPAddress, ...]:
    """Decode a list of IPs; raise `WireError` if it is invalid."""
    return tuple(map(decode_address, expect_list(value, "addresses", max_len=MAX_ADDRESSES)))


def _encode_step(step: Finding) -> Plain:
    return [step.subject, severity_of(step), step.text[:MAX_TEXT]]


def _encode_step_fix(step: Finding) -> Plain:
    if not step.has_fix:
        return []
    return [text[:MAX_TEXT] for text in (step.cause, step.remedy, step.fix_command, step.evidence)]


def decode_steps(body: Mapping[str, object]) -> list[Finding]:
    """Decode the steps of a peer's response; raise `WireError` if they are invalid."""
    rows = expect_list(body.get("s"), "steps", max_len=MAX_STEPS)
    fields = expect_list(body.get("d", [[]] * len(rows)), "parts of steps", size=len(rows))
    lookups = expect_list(body.get("j", [None] * len(rows)), "lookups of steps", size=len(rows))
    return [
        replace(_decode_step(row, fix, code), lookup=None if lookup is None else _decode_lookup(lookup))
        for row, fix, code, lookup in zip(rows, fields, _decode_finding_codes(body, len(rows)), lookups, strict=True)
    ]


def _decode_finding_codes(body: Mapping[str, object], count: int, key: str = "k") -> list[str]:
    """Decode the codes of `count` results. The codes are empty if an older router sent the message."""
    listed = expect_list(body.get(key, [""] * count), "codes", size=count)
    return [expect_str(code, "a code", max_len=MAX_CODE) for code in listed]


def encode_probe_results(packets: Sequence[ProbeResult]) -> Mapping[str, Plain]:
    """Encode probe results. "v": `[flow, sent, answered, microseconds or nil, hops, step]`; "x": the steps' parts."""
    return {
        "v": [
            [
                probes.flow_name,
                probes.sent_count,
                probes.answered_count,
                None if probes.rtt_ms is None else int(probes.rtt_ms * 1000),
                [[hop.host, *encode_hop_counters(hop)] for hop in probes.hops[:MAX_HOPS]],
                _encode_step(probes.verdict),
            ]
            for probes in packets
        ],
        "x": [_encode_step_fix(probes.verdict) for probes in packets],
        "y": [probes.verdict.code for probes in packets],
        "z": [[[pod.packed, port] for pod, port in probes.pod_targets] for probes in packets],
    }


def decode_probe_results(body: Mapping[str, object]) -> list[ProbeResult]:
    """Decode the packet counts of another router; raise `WireError` if they are invalid."""
    rows = expect_list(body.get("v"), "packets", max_len=MAX_FLOWS)
    fields = expect_list(body.get("x", [[]] * len(rows)), "parts of verdicts", size=len(rows))
    pods = expect_list(body.get("z", [[]] * len(rows)), "pods of flows", size=len(rows))
    return [
        _decode_probe_result(*columns)
        for columns in zip(rows, fields, _decode_finding_codes(body, len(rows), "y"), pods, strict=True)
    ]


def encode_findings(
    findings: Sequence[Finding], *, structured: bool, with_untested: bool = False
) -> Mapping[str, Plain]:
    """Encode the findings of a host. Strings and lists above the limits are truncated.

    If `structured` is false (an older router sent the request), each finding's text is one string.
    Notes are omitted, except those about what was not tested if `with_untested` is set.
    """
    known = [
        finding for finding in findings if severity_of(finding) != NOTE or (with_untested and _is_untested(finding))
    ][:MAX_FINDINGS]
    if not structured:
        return {
            "f": [[severity_of(finding), finding.subject, finding.host, finding.text[:MAX_TEXT]] for finding in known]
        }
    rows: list[list[str]] = []
    for finding in known:
        texts = (finding.cause, finding.remedy, finding.fix_command, finding.evidence, finding.other_host)
        rows.append([severity_of(finding), finding.subject, *(text[:MAX_TEXT] for text in texts)])
        if sum(len(text) for row in rows for text in row) > MAX_FINDINGS_CHARACTERS:
            rows.pop()
            break
    return {
        "g": [list(row) for row in rows],
        "k": [finding.code for finding in known[: len(rows)]],
        "u": [[*sorted(map(str, finding.qualifiers))] for finding in known[: len(rows)]],
        "c": [
            [number, finding.container.container_id, finding.container.name]
            for number, finding in enumerate(known[: len(rows)])
            if finding.container is not None
        ],
    }


def decode_findings(body: Mapping[str, object], host: str) -> list[Finding]:
    """Decode the findings of another host; raise `WireError` if they are invalid.

    Omit the faults that an older router has repaired, which count as notes.
    """
    if "g" in body:
        findings = _decode_structured_findings(body, host)
    else:
        rows = expect_list(body.get("f"), "findings", max_len=MAX_FINDINGS)
        findings = [_decode_legacy_finding(row, host) for row in rows]
    return [finding for finding in findings if severity_of(finding) != NOTE or _is_untested(finding)]


def _is_untested(finding: Finding) -> bool:
    return codes.basis_of(finding) is Basis.NOT_TESTED


def _decode_structured_findings(body: Mapping[str, object], host: str) -> list[Finding]:
    rows = expect_list(body["g"], "findings", max_len=MAX_FINDINGS)
    qualifiers = expect_list(body.get("u", [[]] * len(rows)), "qualifiers of findings", size=len(rows))
    findings = [
        _decode_finding(host, *columns)
        for columns in zip(rows, _decode_finding_codes(body, len(rows)), qualifiers, strict=True)
    ]
    for row in expect_list(body.get("c", []), "containers", max_len=len(findings)):
        number, container_id, name = expect_list(row, "a container", size=3)
        index = expect_int(number, "the index of a finding", high=len(findings) - 1)
        container = ContainerRef(
            expect_str(container_id, "a container id", max_len=MAX_TEXT), expect_str(name, "a name", max_len=MAX_TEXT)
        )
        findings[index] = replace(findings[index], container=container)
    return findings


def _decode_qualifiers(value: object) -> frozenset[Qualifier]:
    """Decode the qualifiers of a finding, without those that only a newer router knows."""
    names = expect_list(value, "qualifiers", max_len=MAX_QUALIFIERS)
    return frozenset(qualifier for qualifier in Qualifier if qualifier in names)


def _decode_finding(host: str, value: object, code: str, qualifiers: object) -> Finding:
    raw, raw_subject, *texts = expect_list(value, "a finding", size=7)
    cause, remedy, command, seen, other = (
        expect_str(text, "the text of a finding", max_len=MAX_TEXT) for text in texts
    )
    subject = expect_str(raw_subject, "a subject", max_len=MAX_NAME)
    finding = Finding(
        code, subject, cause, remedy, command, seen, host, other, qualifiers=_decode_qualifiers(qualifiers)
    )
    return as_reported(upgrade_legacy_finding(finding), _expect_choice(_FINDING_SEVERITIES, raw, "finding severity"))


def _decode_legacy_finding(value: object, host: str) -> Finding:
    raw, subject, _, text = expect_list(value, "a finding", size=4)
    return parse_legacy_finding(
        _expect_choice(_FINDING_SEVERITIES, raw, "finding severity"),
        expect_str(subject, "a subject", max_len=MAX_NAME),
        expect_str(text, "the text of a finding", max_len=MAX_TEXT),
        host,
    )


def _expect_choice(choices: Collection[T], raw: object, what: str) -> T:
    if (choice := next((known for known in choices if known == raw), None)) is None:
        raise WireError(f"invalid {what}: expected one of {', '.join(choices)}")
    return choice


def _decode_probe_result(value: object, fields: object, code: str, pods: object) -> ProbeResult:
    flow, sent, answered, rtt_us, hops, verdict = expect_list(value, "packets of one flow", size=6)
    return ProbeResult(
        expect_str(flow, "a flow", max_len=MAX_NAME),
        expect_int(sent, "a number of packets"),
        expect_int(answered, "a number of answers"),
        None if rtt_us is None else expect_int(rtt_us, "a time") / 1000,
        [decode_hop(row) for row in expect_list(hops, "hops", max_len=MAX_HOPS)],
        _decode_step(verdict, fields, code),
        tuple(map(_decode_pod_target, expect_list(pods, "pods", max_len=MAX_PODS))),
    )


def _decode_pod_target(value: object) -> tuple[IPAddress, int]:
    address, port = expect_list(value, "a pod", size=2)
    return decode_address(address), expect_int(port, "a port", low=1, high=MAX_PORT)


def encode_host_settings(settings: ComparedHostSettings) -> Mapping[str, Plain]:
    """Encode settings. "i": `[VXLAN port, DNS domain, MACs]`; "m": all NICs' MACs; "r": default routes' IP versions."""
    return {
        "i": [settings.vxlan_port, settings.dns_domain, list(settings.underlay_macs[:MAX_MACS])],
        "m": list(settings.nic_macs[:MAX_NICS]),
        "r": None if settings.default_route_ip_versions is None else [*sorted(settings.default_route_ip_versions)],
    }


def decode_host_settings(body: Mapping[str, object]) -> ComparedHostSettings | None:
    """Decode the settings of another host; None if its version does not send them."""
    if body.get("i") is None:
        return None
    port, domain, macs = expect_list(body["i"], "settings", size=3)
    default_routes = None
    if body.get("r") is not None:
        default_routes = frozenset(
            expect_int(version, "an IP version") for version in expect_list(body["r"], "IP versions", max_len=2)
        )
    return ComparedHostSettings(
        expect_int(port, "a port", high=MAX_PORT),
        expect_str(domain, "a domain"),
        _decode_macs(macs, MAX_MACS),
        _decode_macs(body.get("m", []), MAX_NICS),
        default_routes,
    )


def _decode_macs(value: object, max_count: int) -> tuple[str, ...]:
    return tuple(expect_str(mac, "a MAC", max_len=17) for mac in expect_list(value, "MACs", max_len=max_count))


def decode_listening_ports(value: object) -> list[tuple[str, int]]:
    """Decode the open ports of another host as protocol and port; raise `WireError` if they are invalid."""
    pairs = [expect_list(row, "a port", size=2) for row in expect_list(value, "ports", max_len=MAX_PORTS)]
    return [
        (expect_str(protocol, "a protocol", max_len=MAX_NAME), expect_int(port, "a port", low=1, high=MAX_PORT))
        for protocol, port in pairs
    ]


def encode_hop_counters(hop: HopPacketCounts) -> list[Plain]:
    """Encode the counters of one interface: `[interface, probes, replies]`."""
    return [HOP_LABELS[hop.capture_point.kind] + hop.capture_point.name, hop.probe_count, hop.reply_count]


def decode_hop(value: object) -> HopPacketCounts:
    """Decode the counters of one interface: `[host, interface, probes, replies]`."""
    host, label, probes, replies = expect_list(value, "a hop", size=4)
    return HopPacketCounts(
        expect_str(host, "a host"),
        CapturePoint(*parse_hop_label(expect_str(label, "an interface"))),
        expect_int(probes, "a count"),
        expect_int(replies, "a count"),
    )


def decode_address(value: object) -> IPAddress:
    """Decode an address."""
    packed = expect_bytes(value, "an address", max_len=16)
    if len(packed) not in (4, 16):
        raise WireError(f"invalid address: {len(packed)} bytes, expected 4 or 16")
    return ip_address(packed)


def _decode_step(value: object, fields: object, code: str) -> Finding:
    raw_subject, raw_severity, raw_text = expect_list(value, "a step", size=3)
    severity = _expect_choice(SYMBOLS, raw_severity, "trace step state")
    subject = expect_str(raw_subject, "the name of a step", max_len=MAX_NAME)
    text = expect_str(raw_text, "the text of a step", max_len=MAX_TEXT)
    if fields == []:
        step = Finding(code, subject, text)
        return as_reported(step, severity) if code else parse_legacy_trace_step(severity, subject, text)
    cause, remedy, command, evidence = (
        expect_str(part, "a part of a step", max_len=MAX_TEXT)
        for part in expect_list(fields, "the parts of a step", size=4)
    )
    return as_reported(upgrade_legacy_finding(Finding(code, subject, cause, remedy, command, evidence)), severity)
