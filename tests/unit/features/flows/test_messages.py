"""The wire format of flows between routers."""

from copy import deepcopy

import pytest

from tests.unit.api.fake import FLOWS
from weave.api.monitoring.flows import FlowQuery, FlowReport, HttpRequestCountReport
from weave.features.flows.messages import (
    MAX_BYTES,
    QUERY,
    decode_flows,
    decode_http_request_counts,
    decode_probes,
    encode_flows,
)
from weave.features.flows.probes import Probe
from weave.wire import WireError, expect_map, pack, unpack


def test_flows_arrive_as_they_were_sent() -> None:
    body = expect_map(unpack(pack(encode_flows(FLOWS, "some are missing"))), "an answer")
    flows, left_out, why = decode_flows(body, "h7")
    assert flows == [{**flow, "Host": "h7"} for flow in FLOWS]
    assert (left_out, why) == (0, "some are missing")


def test_numbers_of_requests_arrive_and_older_versions_send_none() -> None:
    counts: list[HttpRequestCountReport] = [{"Policy": "shop/cilium:api", "Allowed": 2**40, "Refused": 3, "Host": "h1"}]
    body = expect_map(unpack(pack(encode_flows(FLOWS, "", counts))), "an answer")
    assert decode_http_request_counts(body, "h1") == counts
    assert decode_http_request_counts({name: value for name, value in body.items() if name != "r"}, "h1") == []


def test_probes_travel_in_keys_that_older_versions_skip_and_omit() -> None:
    denial: FlowReport = {**FLOWS[0], "Verdict": "denied", "Host": "h1"}
    sent = [(Probe("tcp", 40_000, "10.32.0.2", 80), 1.5), (Probe("icmp", 7, "", 0), 2.0)]
    body = expect_map(unpack(pack(encode_flows([{**denial, "ProbeID": 40_000}], "", (), sent))), "an answer")
    assert (decode_flows(body, "h1")[0], decode_probes(body)) == ([{**denial, "ProbeID": 40_000}], sent)
    older = {key: value for key, value in body.items() if key not in ("i", "p")}
    assert older == encode_flows([denial], "")
    assert (decode_flows(older, "h1")[0], decode_probes(older)) == ([denial], [])
    with pytest.raises(WireError):
        decode_flows({**body, "i": [[1, 40_000]]}, "h1")


@pytest.mark.slow
def test_what_does_not_fit_is_counted() -> None:
    flows = [deepcopy(FLOWS[0]) for _ in range(3000)]
    for number, flow in enumerate(flows):
        flow["SecondsAgo"], flow["From"]["ContainerID"] = float(number), f"{number:064}"
    answer = encode_flows(flows, "")
    assert len(pack(answer)) <= MAX_BYTES
    reported, left_out, _ = decode_flows(expect_map(unpack(pack(answer)), "an answer"), "h1")
    assert len(reported) + left_out == 3000
    assert reported[-1]["SecondsAgo"] == len(reported) - 1
    assert len(reported) > 300


def test_query_round_trips() -> None:
    query = FlowQuery("web", "10.32.0.0/16", "tcp/80", 60)
    assert QUERY.from_map(QUERY.to_map(query)) == query


@pytest.mark.parametrize("body", [{}, {"s": 0}, {"s": 5, "p": "x"}, {"s": 5, "f": 7}])
def test_a_malformed_query_is_refused(body: dict[str, object]) -> None:
    with pytest.raises(WireError):
        QUERY.from_map(body)


@pytest.mark.parametrize(
    "change", [{"f": [[0, 9, "tcp", 80, 1, 1, 1]]}, {"f": [[0]]}, {"e": [["a\n", "", "", ""]]}, {"n": -1}, {"w": None}]
)
def test_an_answer_that_makes_no_sense_is_refused(change: dict[str, object]) -> None:
    with pytest.raises(WireError):
        decode_flows({**encode_flows(FLOWS, ""), **change}, "h1")


def test_a_flow_with_an_unlisted_endpoint_is_refused() -> None:
    with pytest.raises(WireError, match="endpoint missing"):
        decode_flows({**encode_flows(FLOWS, ""), "e": []}, "h1")


def test_workloads_travel_in_a_key_that_older_versions_skip() -> None:
    flow = deepcopy(FLOWS[0])
    flow["To"]["Workload"] = "blog/db"
    body = expect_map(unpack(pack(dict(encode_flows([flow], "")))), "a reply")
    assert decode_flows(body, flow["Host"])[0] == [flow]
    assert body["e"] == encode_flows(FLOWS[:1], "")["e"]
