"""Encode the requests and responses with which a router probes its published ports and proxies. No I/O.

operation  message   keys
ingress    request   "n": only this site and the ports of its proxies; "p": only this port, as in `tcp/192.0.2.1:80`;
                     "l": true to connect only from the host itself
           response  "r": list of [target, proxy, reason if untested, is optional, host of the fault, findings];
                     "b": for each row, the [IP, port] of the backends that have answered
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from weave.api import codes
from weave.diagnosis.observations import IngressProbe
from weave.diagnosis.trace.messages import MAX_PODS, MAX_TEXT, decode_findings, encode_findings
from weave.schema import PACKED_IP, PORT, list_of, row
from weave.wire import Plain, expect_bool, expect_list, expect_map, expect_str, pack

MAX_ROWS = 512
MAX_RESPONSE_BYTES = 56_000
"""Less than the limit of an RPC message."""
LIMIT_REACHED = "the check has reached its limit"
_BACKENDS = list_of(row(PACKED_IP, PORT), MAX_PODS, truncates=True)


@dataclass(frozen=True, slots=True)
class Scope:
    """What a host probes. By default, all its published ports and all sites."""

    site: str = ""
    port: str = ""
    is_local_only: bool = False


def encode_scope(scope: Scope) -> Mapping[str, Plain]:
    """Encode a request."""
    return {"o": "ingress", "n": scope.site, "p": scope.port, "l": scope.is_local_only}


def decode_scope(request: Mapping[str, object]) -> Scope:
    """Decode a request; raise `WireError` if it is invalid."""
    site, port = (expect_str(request.get(key, ""), "a probe target", max_len=MAX_TEXT) for key in "np")
    return Scope(site, port, request.get("l") is True)


def encode_ingress_probes(probes: Sequence[IngressProbe]) -> Mapping[str, Plain]:
    """Encode a response. Faults come first, and one row stands for the rows that do not fit."""
    rows: list[Plain] = []
    backends: list[Plain] = []
    size = 0
    for probe in sorted(probes, key=lambda probe: probe.fault is None):
        encoded, answering = _encode_probe(probe), _BACKENDS.encode(tuple(probe.answering_backends))
        size += len(pack([encoded, answering]))
        if size > MAX_RESPONSE_BYTES or len(rows) == MAX_ROWS - 1:
            target = "further sites and ports"
            rest = codes.HOST_NOT_CHECKED.finding(probe.host, what=target, error=LIMIT_REACHED)
            return {"r": [*rows, _encode_probe(IngressProbe(probe.host, target, fault=rest))], "b": [*backends, []]}
        rows.append(encoded)
        backends.append(answering)
    return {"r": rows, "b": backends}


def _encode_probe(probe: IngressProbe) -> Plain:
    texts = [text[:MAX_TEXT] for text in (probe.target, probe.proxy, probe.untested_reason)]
    if probe.fault is None:
        return [*texts, probe.is_optional, "", None]
    return [*texts, probe.is_optional, probe.fault.host, dict(encode_findings([probe.fault]))]


def decode_ingress_probes(response: Mapping[str, object], host: str) -> list[IngressProbe]:
    """Decode the response of a host; raise `WireError` if it is invalid."""
    probes = []
    rows = expect_list(response.get("r"), "probes", max_len=MAX_ROWS)
    backends = expect_list(response.get("b", [[]] * len(rows)), "backends", size=len(rows))
    for columns, answering in zip(rows, backends, strict=True):
        *texts, is_optional, fault_host, findings = expect_list(columns, "a probe", size=6)
        target, proxy, reason, place = (expect_str(text, "a text", max_len=MAX_TEXT) for text in (*texts, fault_host))
        faults = [] if findings is None else decode_findings(expect_map(findings, "findings"), place)
        probe = IngressProbe(host, target, proxy, next(iter(faults), None), reason, expect_bool(is_optional, "a flag"))
        probes.append(replace(probe, answering_backends=_BACKENDS.decode(answering, "backends")))
    return probes
