"""A collector that is slow or fails loses only its own facts, and says so (see `simulated_hosts`)."""

from collections.abc import Callable

import pytest
import trio
from trio.testing import MockClock

from tests.unit.codes.simulated_hosts import Change, c2, everywhere, h1, h2, listener, run_check
from tests.unit.diagnosis.hosts import HOST1
from weave.api import codes
from weave.api.diagnosis.check import CheckReport, finding_to_json
from weave.api.report import Report
from weave.controllers.component import CheckInputs, Component
from weave.diagnosis import collectors
from weave.diagnosis.collectors import BLOCKED_S, CollectorSupervisor
from weave.diagnosis.facts import DiskFacts
from weave.diagnosis.paths.prober import TIMEOUT_S
from weave.errors import EnvironmentFailure, LocalError
from weave.nft.foreign.ruleset import FirewallRuleset
from weave.system.readings import CommandTimeout

NOT_FORWARDING = {"host_netns": {"sysctls": {"ipv4.ip_forward": "0"}}}
HUNG = Component(name="hung", check=CheckInputs(inspect_containers=trio.sleep_forever))


def list_codes(report: CheckReport) -> set[str]:
    return {finding["Code"] for finding in report["Findings"]}


@pytest.mark.parametrize("host", [h1, h2], ids=["local", "remote"])
@pytest.mark.parametrize(
    ("readings", "code", "what"),
    [
        ({"read_ruleset": CommandTimeout("`nft` did not finish in 3 s")}, "host-check-timed-out", "the firewall"),
        ({"read_ruleset": FirewallRuleset(is_incomplete=True)}, "firewall-not-checked", "the firewall"),
        ({"read_disk_facts": OSError("stale file handle")}, "host-not-checked", "the disk"),
        ({"read_tc_and_xfrm_state": EnvironmentFailure("no qdiscs")}, "host-not-checked", "the tc filters"),
        ({"nic_macs": ValueError("a bug")}, "host-not-checked", "the uplinks"),
        ({"component": HUNG}, "host-check-timed-out", "the containers' configuration"),
    ],
)
def test_a_failed_collector_hides_no_other_fault(
    host: Callable[..., Change], readings: dict[str, object], code: str, what: str
) -> None:
    report = run_check("", host(**readings, **NOT_FORWARDING))
    assert list_codes(report) == {"forwarding-disabled", code}
    assert any(what in finding["Cause"] for finding in report["Findings"])


def test_unreadable_routes_hide_neither_the_disk_nor_the_containers() -> None:
    host = h2(find_routes=EnvironmentFailure("no reply"), read_disk_facts=DiskFacts("/", 0, is_read_only=False))
    report = run_check("", host, c2(read_listeners=[listener(recv_queue_length=6)]))
    assert list_codes(report) == {"host-not-checked", "disk-full", "server-not-accepting"}


@pytest.mark.parametrize(
    ("error", "is_reported"), [(EnvironmentFailure("permission denied"), True), (LocalError("no such file"), False)]
)
def test_a_container_that_cannot_be_read_is_reported_unless_it_has_exited(error: Exception, is_reported: bool) -> None:
    findings = run_check("", c2(read_interface_state=error))["Findings"]
    expected = ("doubt", "the network namespace of c2 was not tested: permission denied")
    assert [(finding["State"], finding["Cause"]) for finding in findings] == [expected] * is_reported


def test_a_sample_of_the_containers_is_a_note(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(collectors, "MAX_SAMPLE", 0)
    report = run_check("")
    assert report["Verdict"]["State"] == "ok"
    assert sorted((finding["Host"], finding["Cause"].partition(" of ")[0]) for finding in report["Findings"]) == [
        ("h1, h2", "the resolver"),
        ("h1, h2", "the traffic"),
    ]


def test_a_collector_that_cannot_be_cancelled_delays_no_check_and_is_not_started_again() -> None:
    supervisor, starts = CollectorSupervisor(), []

    async def block() -> None:
        starts.append(trio.current_time())
        with trio.CancelScope(shield=True):
            await trio.sleep(1000)

    async def check() -> str:
        async with supervisor.open_batch(HOST1, 5) as batch:
            assert await batch.start("the disk", block, "unknown")() == "unknown"
        [failure] = batch.failures
        return failure.cause

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(supervisor.run)
            assert "no result in 5 s" in await check()
            await trio.sleep(BLOCKED_S)
            assert "still blocked" in await check()
            assert (trio.current_time(), len(starts)) == (5 + BLOCKED_S, 1)
            nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0))


def test_another_host_reports_that_its_pods_bypass_weave() -> None:
    warning = finding_to_json(codes.CNI_CONFIG_OVERRIDDEN.finding(file="10-flannel.conflist"))
    report = run_check("", h2(edit_report=lambda report: report["Router"]["Findings"].append(warning)))
    assert [(finding["Code"], finding["Host"]) for finding in report["Findings"]] == [("cni-config-overridden", "h2")]


def test_a_connection_whose_client_has_no_router_is_not_reported_as_failed() -> None:
    def lose_h2(report: Report) -> None:
        next(peer for peer in report["Router"]["Peers"] if peer["NickName"] == "h2")["Reachable"] = False

    report = run_check("c2 c1 80", h1(edit_report=lose_h2), h2(rpc_responses={"path": None, "trace": None}))
    assert report["Verdict"]["State"] == "doubt"
    assert "does not reach" not in report["Verdict"]["Text"]


@pytest.mark.parametrize(("rtt_s", "waits"), [(0.001, False), (0.3, True)], ids=["LAN", "slow path"])
def test_a_denied_ping_is_waited_for_only_on_a_slow_path(rtt_s: float, waits: bool) -> None:
    traced_at = []

    def record_trace(*_args: object) -> bool:
        traced_at.append(trio.current_time())
        return True

    denied = everywhere(probe_outcomes={"icmp": ""}, rtt_s=rtt_s)
    report = run_check("c1 c2 80", denied, h1(are_admitted=record_trace))
    assert (report["Verdict"]["State"], traced_at[0] >= TIMEOUT_S) == ("ok", waits)
