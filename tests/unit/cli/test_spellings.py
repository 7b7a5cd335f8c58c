"""The grouped help, the older spellings of commands, and the names and ports that commands accept."""

import json
import re
from pathlib import Path

import pytest

from tests.unit.api.fake import FakeControl
from tests.unit.cli.conftest import Run
from weave.api.codes import finding_types_by_code
from weave.api.text.formatting import put_protocol_first
from weave.api.traffic.services import parse_port
from weave.cli.app import COMMANDS, OLDER_SPELLINGS
from weave.cli.containers.resolve import resolve_container_or_raw_id
from weave.cli.diagnosis.explanations import EXPLANATIONS
from weave.cli.diagnosis.finding_help import explain_code
from weave.cli.lab import _parse_host_count
from weave.diagnosis.status import parse_status
from weave.diagnosis.trace.endpoints import find_endpoints
from weave.diagnosis.trace.path import parse_flow
from weave.model.containers.labels import NAMESPACE


@pytest.fixture
def shop(router: FakeControl) -> FakeControl:
    """Return a router with the workloads shop/web (two containers, one with two interfaces), shop/db and blog/web."""
    local = router.the_report["Router"]["Name"]
    router.the_report["Endpoints"] = [
        {
            "MAC": f"02:00:00:00:01:0{number}",
            "Addresses": [f"10.32.1.{number}/12"],
            "ContainerID": container,
            "Interface": f"ethwe{number}",
            "Peer": local if host == "h1" else host,
            "NickName": host,
            "Local": host == "h1",
            "Labels": {NAMESPACE: project, "app": app},
        }
        for number, (container, host, project, app) in enumerate(
            [
                ("aaa", "h1", "shop", "web"),
                ("aaa", "h1", "shop", "web"),
                ("bbb", "h9", "shop", "web"),
                ("ccc", "h1", "shop", "db"),
                ("ddd", "h1", "blog", "web"),
            ],
            1,
        )
    ]
    return router


def test_the_help_starts_with_the_everyday_commands_and_omits_older_spellings(run: Run) -> None:
    lines = run("help", "--all").stdout.partition("Everyday commands:\n")[2].rpartition("\n\n")[0].splitlines()
    listed = [line.split()[0] for line in lines if line.startswith("  ") and line[2] != " "]
    assert listed[:5] == ["status", "ps", "check", "logs", "ui"]
    assert listed == list(COMMANDS)
    assert "--undo" not in run("install", "--help").stdout


def test_the_help_fits_one_screen_with_the_next_prompt(run: Run) -> None:
    text = run("--help").stdout
    assert len(text.splitlines()) < 24
    assert max(map(len, text.splitlines())) <= 80
    assert "`weave help --all`" in text


def test_the_help_explains_each_code(run: Run) -> None:
    assert run("help", "peer-stopped").stdout.splitlines()[:3] == [
        "peer-stopped",
        "  meaning:   the router of the peer was stopped",
        "  severity:  a note, unless `weave check --verbose` names a rule",
    ]
    assert [code for code in finding_types_by_code() if code in COMMANDS or not explain_code(code)] == []


def test_the_help_of_a_code_has_no_placeholder() -> None:
    for code, kind in finding_types_by_code().items():
        template = f"{kind.cause} {kind.remedy} {kind.meaning}"
        placeholders = {field.upper() for field in re.findall(r"\{(\w+)", template)} - set(re.findall(r"\w+", template))
        words = set(re.findall(r"[\w{]+", explain_code(code)))
        assert not placeholders & words - {"IP", "MAC", "MTU", "URL", "VIP"}, code
        assert "{" not in explain_code(code), code


@pytest.mark.parametrize("code", EXPLANATIONS)
def test_a_frequent_code_links_to_a_section_of_the_manual(code: str) -> None:
    page, _, anchor = EXPLANATIONS[code][1].partition("#")
    headings = re.findall(r"^#+ (.*)", (Path(__file__).parents[3] / "docs" / page).read_text(), re.MULTILINE)
    assert anchor in [heading.lower().replace(" ", "-") for heading in headings]
    assert f"docs/{page}#{anchor}" in explain_code(code)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("web  db  5432/tcp  1", "web  db  tcp/5432  1"),
        ("80:8080/tcp,10-20/udp", "tcp/80:8080,udp/10-20"),
        ("run `ufw allow 80/tcp` for 80/tcp", "run `ufw allow 80/tcp` for tcp/80"),
        ("10.0.0.0/8:53/udp 192.0.2.1:53/udp GET /80/tcp", "10.0.0.0/8:53/udp 192.0.2.1:53/udp GET /80/tcp"),
    ],
)
def test_a_terminal_gets_the_protocol_before_the_port(text: str, expected: str) -> None:
    assert put_protocol_first(text) == expected


@pytest.mark.parametrize("group", ["policy", "sites", "sites domain", "cluster", "dns", "config", "lab"])
def test_the_help_of_a_group_truncates_no_summary(group: str, run: Run) -> None:
    summaries = run(*group.split(), "--help").stdout.partition("Commands:\n")[2]
    assert summaries
    assert "...\n" not in summaries


@pytest.mark.parametrize(("older", "current"), OLDER_SPELLINGS.items())
def test_an_older_spelling_is_the_same_command(older: str, current: str, run: Run) -> None:
    assert run(older, "--help").stdout.splitlines()[2:] == run(*current.split(), "--help").stdout.splitlines()[2:]


@pytest.mark.parametrize("path", ["status", "dns add", "config set"])
def test_help_takes_a_command(path: str, run: Run) -> None:
    assert run("help", *path.split()).stdout == run(*path.split(), "--help").stdout


@pytest.mark.parametrize("line", ["peers", "dns ls", "dns args", "ps --all", "report", "report -f Router.Name"])
def test_listing_commands_print_json(line: str, shop: FakeControl, run: Run) -> None:
    assert json.loads(run(*line.split(), "--json").stdout)


def test_ps_lists_each_container_of_all_hosts_once(shop: FakeControl, run: Run) -> None:
    assert [line.split() for line in run("ps", "--all", "shop/web").stdout.splitlines()] == [
        ["NAME", "WORKLOAD", "HOST", "ADDRESSES", "CONTAINER", "STATE"],
        ["aaa", "shop/web", "h1", "10.32.1.1/12,10.32.1.2/12", "aaa"],
        ["bbb", "shop/web", "h9", "10.32.1.3/12", "bbb", "unreachable"],
    ]
    assert run("ps", "--all", "shop/cache").exit_code == 1


def test_a_workload_is_an_endpoint_of_a_trace(shop: FakeControl) -> None:
    source, destination = find_endpoints(parse_status(shop.the_report), "shop/web", "shop/db")
    assert (str(source.address), str(destination.address)) == ("10.32.1.1", "10.32.1.4")


def test_a_workload_names_its_only_local_container(shop: FakeControl, run: Run) -> None:
    assert run("dns", "add", "10.32.1.4", "shop/db", "-h", "sql").exit_code == 0
    assert [name[:2] for name in shop.names] == [("ccc", "sql.weave.local.")]
    assert resolve_container_or_raw_id("/proc/1/ns/net").owner_id == "pid:1"


def test_a_workload_with_replicas_is_not_one_container(shop: FakeControl, run: Run) -> None:
    assert "shop/web has 2 containers; specify one" in run("service", "drain", "shop", "shop/web").stderr


@pytest.mark.parametrize(("first", "second"), [("80/tcp", "tcp/80"), ("53/UDP", "udp/53")])
def test_the_protocol_may_precede_or_follow_the_port(first: str, second: str) -> None:
    assert parse_flow(first) == parse_flow(second)
    assert parse_port(first) == parse_port(second)


@pytest.mark.parametrize(
    ("line", "count", "options"),
    [
        ("--password x", 3, "--password x"),
        ("--password 7", 3, "--password 7"),
        ("2 --mtu 1400", 2, "--mtu 1400"),
        ("--no-dns 2", 2, "--no-dns"),
    ],
)
def test_lab_up_needs_no_host_count_before_router_options(line: str, count: int, options: str) -> None:
    assert _parse_host_count(line.split()) == (count, options.split())
