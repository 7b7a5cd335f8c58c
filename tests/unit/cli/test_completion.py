"""The shell completes words of the command line, and what the router and the runtimes of this host know."""

from pathlib import Path
from typing import get_args

import pytest
from click.testing import CliRunner

from tests.unit.api.fake import FakeControl
from weave.api.text import completion as report_candidates
from weave.cli.app import weave
from weave.cli.completion import CandidateKind
from weave.cli.containers import resolve


def complete(words: str) -> set[str]:
    """Return what is offered for the last word."""
    done = CliRunner().invoke(
        weave,
        [],
        prog_name="weave",
        env={"_WEAVE_COMPLETE": "bash_complete", "COMP_WORDS": words, "COMP_CWORD": str(words.count(" "))},
    )
    return {line.partition(",")[2] for line in done.stdout.splitlines()} - {""}


@pytest.mark.parametrize(
    ("words", "found"),
    [
        ("weave st", {"stop", "status"}),
        ("weave status ip", {"ipam"}),
        ("weave policy tr", {"trace", "try"}),
        ("weave status --wa", {"--watch"}),
        ("weave launch --log-", {"--log-file", "--log-level", "--log-format"}),
        ("weave launch --wi", set()),
        ("weave router --dns-d", {"--dns-domain"}),
    ],
)
def test_the_shell_completes(words: str, found: set[str]) -> None:
    assert complete(words) == found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "found"),
    [
        ("weave detach ", {"c0ffee"}),
        ("weave ps c0", {"c0ffee"}),
        ("weave flows --from ", {"beefbeefbeef", "c0ffee", "c1", "c2", "h1", "h2"}),
        ("weave check h1 c", {"c0ffee", "c1", "c2"}),
        ("weave dns-lookup c", {"c1", "c2"}),
        ("weave status dns c1", {"c1"}),
        ("weave dns-remove -h c", {"c1", "c2"}),
        ("weave policy trace c1 h", {"h1", "h2"}),
        ("weave forget ", {"10.0.0.9", "10.0.0.10"}),
        ("weave rmpeer h", {"h1", "h2"}),
        ("weave rmpeer x", set()),
    ],
)
def test_the_shell_completes_hosts_containers_and_names(words: str, found: set[str], router: FakeControl) -> None:
    assert complete(words) == found


@pytest.mark.parametrize("kind", get_args(CandidateKind))
def test_each_kind_of_candidate_names_a_function(kind: str) -> None:
    assert callable(getattr(report_candidates, kind))


def test_without_a_router_nothing_is_offered(socket_path: Path) -> None:
    assert complete("weave rmpeer ") == set()


def test_what_runs_can_be_attached(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "blue").touch()
    monkeypatch.setattr(resolve, "NAMED_NAMESPACES", (str(tmp_path), str(tmp_path / "nowhere")))
    monkeypatch.setattr(resolve, "RUNTIME_SOCKETS", {})
    assert complete("weave attach 10.32.0.7/12 b") == {"blue"}
