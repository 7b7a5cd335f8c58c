"""What the check reads from the runtimes: quotes, and the containers of a slow Docker (see `simulated_hosts`)."""

import pytest

from tests.unit.codes.simulated_hosts import NO_FINDINGS, Change, h1, h2, run_check, run_request
from weave.api.diagnosis.quotes import Quote
from weave.diagnosis.quotes import WITHHELD
from weave.errors import EnvironmentFailure
from weave.model.containers.runtime_containers import ContainerNetworking, RuntimeContainer

STATE, SECRET = Quote("state", "db is exited"), Quote("log", "password=hunter2")
PASSWORD = ("--password", "a-password-for-this-test")
OUTSIDE_WEAVE = RuntimeContainer(
    "c7", "open", {"weave.egress": "@internet"}, ContainerNetworking(network_names=("app",))
)


def read_quotes(container: str, *changes: Change) -> list[Quote]:
    return run_request(lambda diagnosis: diagnosis.quote_containers([container], 1.0), *changes)[container]


@pytest.mark.parametrize("container", ["c2", "stopped"])
def test_another_host_sends_a_log_only_in_a_network_with_a_password(container: str) -> None:
    assert read_quotes(container, h2(runtime_quotes=[STATE, SECRET], options=PASSWORD)) == [STATE, SECRET]
    assert read_quotes(container, h2(runtime_quotes=[STATE, SECRET])) == [STATE, Quote("log", WITHHELD)]


def test_a_local_log_needs_no_password() -> None:
    assert read_quotes("c1", h1(runtime_quotes=[STATE, SECRET])) == [STATE, SECRET]


@pytest.mark.parametrize(
    "response", [NO_FINDINGS, None, {"e": [["log", "\x1b[2J"]]}], ids=["4.0.0", "silent", "unescaped"]
)
def test_a_router_without_valid_quotes_costs_only_the_quotes(response: object) -> None:
    assert read_quotes("c2", h2(rpc_responses={"container": response})) == []


def test_a_failing_runtime_is_quoted_as_not_read() -> None:
    assert read_quotes("c2", h2(runtime_quotes=EnvironmentFailure("no answer"))) == [("state", "(not read: no answer)")]


@pytest.mark.parametrize(
    ("delay_s", "code"),
    [(0, "policy-label-not-enforced"), (1.5, "policy-label-not-enforced"), (60, "host-not-checked")],
)
def test_a_slow_docker_hides_no_finding(delay_s: float, code: str) -> None:
    report = run_check("", h2(runtime_containers=[OUTSIDE_WEAVE], runtime_delay_s=delay_s))
    assert code in {row["Code"] for row in report["Findings"] if row["Host"] == "h2"}
    assert report["Verdict"]["State"] != "ok"
