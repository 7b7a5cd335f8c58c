"""A trace as text."""

import pytest

from tests.unit.api.fake import a_trace
from weave.api.diagnosis.findings import Severity
from weave.api.diagnosis.trace import list_failed_steps, render_trace

TEXT = """\
c1 (10.32.0.9, ethwe on h1) -> 10.40.0.1, eth0 on h2

from h1
  ok      container   ethwe is up
  ok      link        vxlan to 10.0.0.9

and back, from h2
  {:<6}  container   eth0 it is

{}
"""
HINT = "No packet was sent; to send probes, run `weave check c1 10.40.0.1`."


@pytest.mark.parametrize(
    ("state", "symbol", "verdict"),
    [
        ("ok", "ok", "Compared and correct: container, link.\n" + HINT),
        ("doubt", "?", "Compared and correct: container, link. Steps marked ? are warnings.\n" + HINT),
        ("broken", "BROKEN", "Broken: h2, container."),
    ],
)
def test_a_trace_ends_with_the_worst_that_was_found(state: Severity, symbol: str, verdict: str) -> None:
    assert render_trace(a_trace("c1", "10.40.0.1", state)) == TEXT.format(symbol, verdict)


def test_only_broken_steps_are_listed() -> None:
    assert list_failed_steps(a_trace("c1", "c2", "doubt")) == []
    assert list_failed_steps(a_trace("c1", "c2", "broken")) == ["h2, container"]


def test_an_unused_address_is_rendered_without_a_host() -> None:
    trace = a_trace("c1", "10.32.0.99", "ok")
    trace["To"] = {
        "Word": "10.32.0.99",
        "Address": "10.32.0.99",
        "ContainerID": "",
        "Interface": "",
        "MAC": "",
        "Peer": "",
        "NickName": "",
    }
    assert render_trace(trace).startswith("c1 (10.32.0.9, ethwe on h1) -> 10.32.0.99\n")
