"""Encode the requests and responses with which a router probes its published ports and proxies. No I/O.

operation  message   keys
ingress    request   "n": only this site and the ports of its proxies; "p": only this port, as in `tcp/192.0.2.1:80`;
                     "l": true to connect only from the host itself
           response  "r": list of [target, proxy, reason if untested, is optional, host of the fault, findings];
                     "b": for each row, the [IP, port] of the backends that have answered; "h": for each row, the peer
                     name of the fault's host. 4.0.0 sends neither key
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from weave.api import codes
from weave.api.diagnosis.findings import Host
from weave.diagnosis.observations import IngressProbe
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.messages import MAX_PODS, MAX_TEXT, decode_findings, encode_findings
from weave.schema import PACKED_IP, PORT, TEXT, list_of, row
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
    body: dict[str, list[Plain]] = {"r": [], "b": [], "h": []}
    size = 0
    for probe in sorted(probes, key=lambda probe: probe.fault is None):
        columns = _encode_columns(probe)
        size += len(pack(columns))
        is_full = size > MAX_RESPONSE_BYTES or len(body["r"]) == MAX_ROWS - 1
        if is_full:
            target = "further sites and ports"
            rest = codes.HOST_NOT_CHECKED.finding(probe.host, what=target, error=LIMIT_REACHED)
            columns = _encode_columns(IngressProbe(probe.host, target, fault=rest))
        for rows, column in zip(body.values(), columns, strict=True):
            rows.append(column)
        if is_full:
            break
    return body


def _encode_columns(probe: IngressProbe) -> list[Plain]:
    peer = "" if probe.fault is None else probe.fault.host.peer
    return [_encode_probe(probe), _BACKENDS.encode(tuple(probe.answering_backends)), peer]


def _encode_probe(probe: IngressProbe) -> Plain:
    texts = [text[:MAX_TEXT] for text in (probe.target, probe.proxy, probe.untested_reason)]
    if probe.fault is None:
        return [*texts, probe.is_optional, "", None]
    return [*texts, probe.is_optional, probe.fault.host.nickname, dict(encode_findings([probe.fault]))]


def decode_ingress_probes(response: Mapping[str, object], host: Host, status: RouterStatus) -> list[IngressProbe]:
    """Decode the response of a host; raise `WireError` if it is invalid."""
    probes = []
    rows = expect_list(response.get("r"), "probes", max_len=MAX_ROWS)
    backends = expect_list(response.get("b", [[]] * len(rows)), "backends", size=len(rows))
    peers = expect_list(response.get("h", [""] * len(rows)), "hosts of faults", size=len(rows))
    for columns, answering, peer in zip(rows, backends, peers, strict=True):
        *texts, is_optional, name, findings = expect_list(columns, "a probe", size=6)
        target, proxy, reason, nickname = (expect_str(text, "a text", max_len=MAX_TEXT) for text in (*texts, name))
        fault_host = status.find_host(nickname, TEXT.decode(peer, "a peer"))
        faults = [] if findings is None else decode_findings(expect_map(findings, "findings"), fault_host, status)
        probe = IngressProbe(host, target, proxy, next(iter(faults), None), reason, expect_bool(is_optional, "a flag"))
        probes.append(replace(probe, answering_backends=_BACKENDS.decode(answering, "backends")))
    return probes
