"""The codes that the command `weave check` derives itself: about a router that does not respond, and about sites."""

from collections.abc import Sequence
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.unit.api import fake
from tests.unit.codes.assertions import assert_checked, case
from tests.unit.codes.simulated_hosts import run_check
from tests.unit.diagnosis.host_facts import FINE
from tests.unit.traffic.sites.builders import SETTINGS, member, table_of
from weave.api.client import NotRunning, Unreachable
from weave.api.diagnosis.check import finding_to_json
from weave.api.diagnosis.findings import Severity
from weave.api.diagnosis.severity import BROKEN, WARNING
from weave.api.traffic.sites import NO_SITES, BackendState
from weave.cli.diagnosis import liveness, site_check
from weave.diagnosis.facts import HostFacts, ProcessFacts
from weave.diagnosis.findings.hosts.offline import status_without_router
from weave.diagnosis.judge.verdict import build_report
from weave.diagnosis.observations import SiteObservations
from weave.diagnosis.status import Bridge
from weave.errors import EnvironmentFailure
from weave.traffic.sites.status.report import list_sites

STOPPED, CRASHED = "weave.router: stopped", "weave router: port 6783 is in use"


def router_process(socket: Path, *, is_running: bool) -> Any:
    """Return the client of a router that answers no request."""

    def server_pid() -> int:
        if not is_running:
            raise NotRunning(f"no router listens at {socket}")
        return 7

    def request(*_args: str, **_kwargs: float) -> None:
        raise Unreachable("the router does not respond")

    return SimpleNamespace(socket_path=str(socket), server_pid=server_pid, request=request)


@pytest.mark.parametrize(
    ("code", "verdict", "inputs"),
    [
        # The end of the log, the CPU seconds of the router (None if it has exited), and the state of the kernel.
        case("router-not-running", BROKEN, STOPPED, None, FINE),
        case("router-exited", BROKEN, CRASHED, None, FINE),
        case("router-hung", BROKEN, "", 0, FINE),
        case("router-busy", WARNING, "", 9, FINE),
        case("forwarding-without-router", WARNING, "", 9, FINE),
        case("bridge-missing", WARNING, "", 9, HostFacts()),
        case("kernel-not-checked", WARNING, "", 9, EnvironmentFailure("nft is not installed")),
    ],
)
def test_an_unresponsive_router_is_reported_and_replayed(
    code: str, verdict: Severity, inputs: Sequence[Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    log, cpu_s, facts = inputs
    cpu_times = count(0, cpu_s or 0)

    def read_host_state(host: str, _directory: Path) -> object:
        if isinstance(facts, Exception):
            raise facts
        return status_without_router(host, Bridge("weave"), []), facts

    (tmp_path / "router.log").write_text(log, encoding="utf-8")
    monkeypatch.setenv("WEAVE_STATE_DIR", str(tmp_path))
    monkeypatch.setattr(liveness, "read_host_state", read_host_state)
    monkeypatch.setattr(liveness, "read_process_facts", lambda pid: ProcessFacts(pid, "S"))
    monkeypatch.setattr(liveness, "read_cpu_times", lambda _pid: (next(cpu_times), 0))
    monkeypatch.setattr(liveness, "time", SimpleNamespace(monotonic=count(0, 11).__next__))
    cause = liveness.diagnose_router(router_process(tmp_path / "weave.sock", is_running=cpu_s is not None))
    assert cause is not None
    assert_checked(code, verdict, liveness.check_host_while_router_down(cause, record=True))


PROXY, SITE = member(1, "edge", {}), {"weave.site": "a.example.com"}
HEALTHY, UNHEALTHY = member(2, "shop", SITE), member(3, "shop", SITE, state=BackendState.UNHEALTHY)
RESTARTING: dict[str, Any] = {"state": BackendState.UNHEALTHY, "is_restarting": True, "addresses": ()}


@pytest.mark.parametrize(
    ("code", "verdict", "containers"),
    [
        case("site-down", BROKEN, PROXY, UNHEALTHY),
        case("site-backend-down", WARNING, PROXY, HEALTHY, UNHEALTHY),
        case("site-backend-down", WARNING, PROXY, HEALTHY, member(3, "shop", SITE, **RESTARTING)),
        case("site-proxy-restarting", BROKEN, member(1, "edge", {}, **RESTARTING), HEALTHY),
        case("site-proxy-restarting", WARNING, PROXY, member(4, "edge", {}, **RESTARTING), HEALTHY),
        case("site-without-proxy", BROKEN, HEALTHY),
    ],
)
def test_the_check_of_a_site_reports_its_containers(
    code: str, verdict: Severity, containers: Sequence[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    sites = list_sites(table_of(*containers), SETTINGS, {PROXY.peer: "h1"})
    findings = [{"Sites": row.host_names, "Finding": finding_to_json(row.finding)} for row in sites.problems]
    proxies = [{"Workload": "edge/traefik", "Hosts": ["h1"] * (PROXY in containers)}]
    monkeypatch.setattr(
        site_check, "fetch_sites", lambda: {**NO_SITES, "Sites": sites.rows, "Findings": findings, "Proxies": proxies}
    )
    monkeypatch.setattr(site_check, "request_path_diagnosis", lambda *_, **__: run_check("c1 c2 80"))
    router = SimpleNamespace(
        report=fake.report,
        request_json=lambda *_, **__: build_report(SiteObservations("a.example.com", ()), record=True),
    )
    monkeypatch.setattr(site_check, "router_client", lambda: router)
    assert_checked(code, verdict, build_report(site_check.observe_site("a.example.com"), record=True))
