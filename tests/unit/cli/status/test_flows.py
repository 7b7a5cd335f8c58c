"""`weave flows`: the query to the router, and the output."""

import json
import re

import pytest

from tests.unit.api.fake import FLOWS, FakeControl
from tests.unit.cli.conftest import Run
from tests.unit.npc.flows import end, flow
from tests.unit.page.networks import healthy
from weave.api.monitoring.flows import add_dns_names
from weave.cli.tables import Terminal


def test_flows_are_shown_as_a_table(router: FakeControl, run: Run) -> None:
    result = run("flows")
    assert result.exit_code == 0
    assert "c2            shop/db  tcp/5432         1204  5.4 MB  2 s" in result.stdout
    assert "h3: is not reachable" in result.stdout


def test_flows_are_chosen(router: FakeControl, run: Run) -> None:
    words = ("flows", "--from", "c2", "--to", "shop/db", "--port", "tcp/5432", "--since", "1m", "-o", "json")
    assert json.loads(run(*words).stdout)["Flows"] == [FLOWS[0]]


def test_invalid_arguments_are_rejected(router: FakeControl, run: Run) -> None:
    assert "--since '9d' is too long; the maximum is 8d" in run("flows", "--since", "9d").stderr
    assert "'x' is not a valid port" in run("flows", "--port", "x").stderr
    assert run("flows", "-w", "--json").exit_code == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("word", "answer"),
    [
        ("web-1", "no container, service or host is called 'web-1'"),
        ("h22", "no container, service or host is called 'h22'; did you mean `h2`?"),
        ("h1", ""),
        ("c1.weave.local", ""),
        ("c0ffee", ""),
        ("198.51.100.0/24", ""),
    ],
)
def test_a_mistyped_name_is_an_error(word: str, answer: str, router: FakeControl, run: Run) -> None:
    done = run("flows", "--from", word, "--port", "9")
    assert done.stderr == (f"weave: {answer}\n" if answer else "")
    assert done.exit_code == (1 if answer else 0)
    assert ("no connections" in done.stdout) == (not answer)
    assert json.loads(run("flows", "--from", word, "--port", "9", "--json").stdout)["Flows"] == []


def test_only_a_terminal_groups_flows_by_workload(
    router: FakeControl, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    net = healthy()
    router.the_report = net.the_report
    monkeypatch.setattr(router.flows, "report", net.flows.report)
    for_scripts = run("flows").stdout
    assert len(for_scripts.splitlines()) == 81
    monkeypatch.setattr("weave.cli.status.flows.detect_terminal", Terminal)
    lines = [" ".join(line.split()) for line in run("flows").stdout.splitlines()]
    assert "web (9) on 3 hosts api (8) on 3 hosts tcp/8080 144 8.1 MB 1 s allowed" in lines
    assert lines[-1] == "Grouped by workload. To list all 80 flows, add --containers."
    assert len(lines) == 24
    by_container = run("flows", "--containers").stdout
    assert re.sub(r" on h\d", "", by_container).split() == for_scripts.split() != by_container.split()


def test_only_a_terminal_gets_the_protocol_first(
    router: FakeControl, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "tcp/5432" in run("flows").stdout
    monkeypatch.setattr("weave.cli.common.detect_terminal", Terminal)
    assert "shop/db  tcp/5432" in run("flows").stdout


@pytest.fixture
def named_flows(monkeypatch: pytest.MonkeyPatch) -> None:
    web = end("10.32.0.1", "web", "c0ffee", "h1")
    flows = [
        *(add_dns_names(flow(web, end(address)), ["b.example", "a.example"]) for address in ("192.0.2.1", "192.0.2.2")),
        flow(web, end("10.32.0.9", "h1", "weave:expose", "h1"), 53, protocol="udp"),
    ]
    monkeypatch.setattr("tests.unit.api.fake.FLOWS", flows)


@pytest.mark.usefixtures("router", "named_flows")
def test_a_terminal_merges_the_ips_of_a_name_and_hides_weave_dns(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    assert [run("flows").stdout.count(text) for text in (" a.example,b.example ", "udp/53")] == [2, 1]
    monkeypatch.setattr("weave.cli.status.flows.detect_terminal", Terminal)
    assert [run("flows").stdout.count(text) for text in (" a.example,b.example ", "udp/53")] == [1, 0]
    assert "udp/53" in run("flows", "--port", "53").stdout


@pytest.mark.usefixtures("router", "named_flows")
def test_a_domain_name_selects_flows(run: Run) -> None:
    assert run("flows", "--to", "b.example").stdout.count("tcp/80") == 2
    assert run("flows", "--to", "c.example").stdout.startswith("no connections")
