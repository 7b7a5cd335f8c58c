"""What another router asks or answers for a trace. Allowed: values that survive the wire, `WireError`."""

from contextlib import suppress
from ipaddress import ip_address

from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.trace import render_trace, step_to_json
from weave.diagnosis.ingress.messages import decode_ingress_probes, decode_scope, encode_ingress_probes, encode_scope
from weave.diagnosis.observations import IngressProbe
from weave.diagnosis.status import Bridge, RouterStatus
from weave.diagnosis.trace.messages import TRACE_REQUEST, TraceRequest, decode_steps, encode_steps
from weave.wire import WireError, expect_map, pack, unpack

_STATUS = RouterStatus("7a:9f:eb:b6:0c:6e", "h1", Bridge("weave"), 6783)
_EMPTY_END = {"Word": "", "Address": "", "ContainerID": "", "Interface": "", "MAC": "", "Peer": "", "NickName": ""}


def target(data: bytes) -> None:
    try:
        body = expect_map(unpack(data), "a message")
    except WireError:
        return
    with suppress(WireError):
        request = TRACE_REQUEST.from_map(body)
        assert TRACE_REQUEST.from_map(dict(TRACE_REQUEST.to_map(request))) == request
    with suppress(WireError):
        scope = decode_scope(body)
        assert decode_scope(encode_scope(scope)) == scope
    with suppress(WireError):
        probes = decode_ingress_probes(body, _STATUS.host, _STATUS)
        decode_ingress_probes(encode_ingress_probes(probes), _STATUS.host, _STATUS)
    with suppress(WireError):
        steps = decode_steps(body)
        assert decode_steps(dict(encode_steps(steps))) == steps
        shown = render_trace(
            {
                "From": _EMPTY_END,
                "To": _EMPTY_END,
                "Legs": [  # type: ignore[typeddict-item]
                    {"Peer": "", "NickName": "", "Steps": [*map(step_to_json, steps)]}
                ],
            }
        )
        assert shown.replace("\n", "").isprintable()


SEEDS: list[bytes] = [
    pack(
        encode_ingress_probes(
            [IngressProbe(_STATUS.host, "a.test", "e/t", Finding("site-not-routed", "sites", "no route"))]
        )
    ),
    pack(TRACE_REQUEST.to_map(TraceRequest(ip_address("10.32.0.1"), ip_address("10.40.0.1")))),
    pack(TRACE_REQUEST.to_map(TraceRequest(ip_address("fd00::1"), ip_address("fd00::2")))),
    pack(
        encode_steps(
            (Finding("interface-ok", "container", "ethwe is up"), Finding("no-link", "link", "there is no link"))
        )
    ),
]
