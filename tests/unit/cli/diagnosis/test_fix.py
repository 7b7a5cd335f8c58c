"""`weave check --fix` runs what is safe, after the operator agreed, and shows the rest."""

from pathlib import Path

from click.testing import CliRunner

from tests.unit.diagnosis.builders import check_report, finding
from weave.cli.diagnosis.check import prompt_and_run_fixes


def asked(answers: str, *commands: str, safe: bool = True) -> tuple[int, str]:
    """Return how many commands succeeded, and what the operator saw."""
    found = [finding("broken", "container", "h1", "ethwe is down", "", command, safe=safe) for command in commands]
    with CliRunner().isolation(input=answers) as streams:
        count = prompt_and_run_fixes(check_report(found, hosts=["h1"], unresponsive=(), summary=""))
        return count, streams[0].getvalue().decode()


def test_only_what_the_operator_agreed_to_is_run(tmp_path: Path) -> None:
    count, output = asked("y\nn\n", f"touch {tmp_path}/one", f"touch {tmp_path}/two")
    assert (count, [item.name for item in tmp_path.iterdir()]) == (1, ["one"])
    assert "ethwe is down (on h1)" in output


def test_what_is_not_safe_is_shown(tmp_path: Path) -> None:
    count, output = asked("y\n", f"touch {tmp_path}/one", safe=False)
    assert (count, list(tmp_path.iterdir())) == (0, [])
    assert f"fix this manually: `touch {tmp_path}/one`" in output


def test_no_shell_reads_a_command(tmp_path: Path) -> None:
    assert asked("y\n", f"touch {tmp_path}/$HOME")[0] == 1
    assert [item.name for item in tmp_path.iterdir()] == ["$HOME"]


def test_a_failed_command_reports_why() -> None:
    count, output = asked("y\n", "ls /nowhere")
    assert count == 0
    assert "failed: " in output
    assert "/nowhere" in output
