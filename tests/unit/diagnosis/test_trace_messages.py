"""The wire format of trace requests and responses."""

from dataclasses import replace
from ipaddress import ip_address

import pytest

from tests.unit.diagnosis.builders import finding, step
from tests.unit.diagnosis.hosts import HOST2, RECEIVER
from weave.api.diagnosis.findings import ContainerRef, Finding
from weave.controllers.rpc import MAX_BYTES
from weave.diagnosis.trace.messages import (
    MAX_STEPS,
    MAX_TEXT,
    TRACE_REQUEST,
    TraceRequest,
    decode_findings,
    decode_steps,
    encode_findings,
    encode_steps,
)
from weave.diagnosis.trace.path import ANY_FLOW, TracedFlow
from weave.wire import Plain, WireError, expect_map, pack, unpack

STEP: Finding = step("link", "doubt", "vxlan to 10.0.0.9")


@pytest.mark.parametrize(
    "flow",
    [
        ANY_FLOW,
        TracedFlow("icmp", 0, is_explicit_port=True, is_return_path=True),
        TracedFlow(
            transit_container_ip=ip_address("10.40.0.2"), lan_ingress_ip_and_port=(ip_address("192.0.2.50"), 443)
        ),
    ],
)
@pytest.mark.parametrize("address", ["10.32.0.1", "fd00::1"])
def test_a_request_round_trips(address: str, flow: TracedFlow) -> None:
    request = TraceRequest(ip_address(address), ip_address("10.40.0.1"), flow, ("web", "shop/db"))
    assert TRACE_REQUEST.from_map(expect_map(unpack(pack(TRACE_REQUEST.to_map(request))), "it")) == request


@pytest.mark.parametrize("steps", [[], [STEP, STEP]])
def test_a_response_round_trips(steps: list[Finding]) -> None:
    assert decode_steps(expect_map(unpack(pack(encode_steps(steps))), "it")) == steps


def test_a_response_is_truncated_to_the_limits() -> None:
    long: Finding = replace(STEP, cause="x" * (MAX_TEXT + 1))
    found = decode_steps(expect_map(unpack(pack(encode_steps([long] * (MAX_STEPS + 1)))), "it"))
    assert len(found) == MAX_STEPS
    assert found[0].text == "x" * MAX_TEXT


@pytest.mark.parametrize(
    "body",
    [
        {"f": None},
        {"f": b"abcde"},
        {"f": "10.32.0.1"},
        {"n": 65536},
        {"p": 6},
        {"b": 1},
        {"w": ["web"]},
        {"w": ["web", "\x1b[2J"]},
    ],
    ids=str,
)
def test_an_invalid_request_is_rejected(body: dict[str, object]) -> None:
    valid = TRACE_REQUEST.to_map(TraceRequest(ip_address("10.32.0.1"), ip_address("10.40.0.1")))
    with pytest.raises(WireError):
        TRACE_REQUEST.from_map(valid | body)


@pytest.mark.parametrize(
    "rows",
    [
        None,
        [["link", "ok"]],
        [["link", "fine", "text"]],
        [["link", ["ok"], "text"]],
        [["link", "ok", "\x1b[2J"]],
        [["link", "ok", "x" * (MAX_TEXT + 1)]],
        [["x" * 33, "ok", ""]],
        [["link", "ok", ""]] * (MAX_STEPS + 1),
    ],
    ids=str,
)
def test_an_invalid_response_is_rejected(rows: list[Plain] | None) -> None:
    with pytest.raises(WireError):
        decode_steps({**encode_steps([STEP] * len(rows or ())), "s": rows})


def test_a_finding_keeps_its_containers_on_the_wire() -> None:
    sent: list[Finding] = [
        finding("broken", "disk", "h2", "the disk is full"),
        replace(finding("broken", "container", "h2", "db has lost its interface"), container=ContainerRef("c0f", "db")),
        finding("broken", "sites", "h2", "no container serves the site").affecting("c0f", "c1f"),
    ]
    assert decode_findings(encode_findings(sent), HOST2, RECEIVER) == sent


def test_the_affected_containers_of_many_findings_fit_into_a_message() -> None:
    fault = finding("broken", "sites", "h2", "x" * 500).affecting(*(f"{number:064}" for number in range(100)))
    body = encode_findings([fault] * 100)
    assert len(pack(body)) < MAX_BYTES
    assert decode_findings(body, HOST2, RECEIVER)[0].affected_ids < fault.affected_ids
