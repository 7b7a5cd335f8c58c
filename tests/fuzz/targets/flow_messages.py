"""What another router asks or answers of flows. Allowed: values that survive the wire, `WireError`."""

from contextlib import suppress

from weave.api.monitoring.flows import FlowQuery, merge_flows
from weave.api.text.flows import render_flows
from weave.features.flows.messages import (
    QUERY,
    decode_flows,
    decode_http_request_counts,
    decode_watched_seconds,
    encode_flows,
)
from weave.wire import WireError, expect_map, pack, unpack


def target(data: bytes) -> None:
    try:
        body = expect_map(unpack(data), "a message")
    except WireError:
        return
    with suppress(WireError):
        query = QUERY.from_map(body)
        assert QUERY.from_map(dict(QUERY.to_map(query))) == query
    with suppress(WireError):
        flows, left_out, why = decode_flows(body, "h1")
        requests = decode_http_request_counts(body, "h1")
        answer = dict(encode_flows(flows, why, requests, watched_s=dict(decode_watched_seconds(body))))
        reported, more, _ = decode_flows(answer, "h1")
        assert sorted(map(str, decode_http_request_counts(answer, "h1"))) == sorted(map(str, requests))
        assert len(reported) + more == len(flows)
        assert render_flows(merge_flows(flows, {"h1": why}, left_out)).replace("\n", "").isprintable()


_END = ["web", "10.32.0.1", "h1", "c0ffee"]
SEEDS: list[bytes] = [
    pack(QUERY.to_map(FlowQuery("web", "10.32.0.0/16", "tcp/80", 60))),
    pack(
        {
            "e": [_END, ["10.0.0.1", "10.0.0.1", "", ""]],
            "n": 0,
            "w": "",
            "d": [[0, ["a.example", "b.example"]]],
            "t": [["c0ffee", 60]],
            "r": [["x/y", 7, 1]],
            "f": [[0, 1, "tcp", 80, 7, 900, 12, False, ""], [1, 0, "udp", 53, 1, None, 0, True, "x/y"]],
        }
    ),
]
