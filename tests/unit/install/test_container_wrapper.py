"""The container wrapper script passes files and input to commands, and `weave uninstall` undoes `weave prepare-host`.

The script runs with its paths moved to a temporary directory, and with stubs of the runtime and of systemctl.
"""

import re
import subprocess
from pathlib import Path

import pytest

WRAPPER = Path(__file__).parents[3] / "examples" / "containers" / "weave"
STUB = """#!/bin/sh
echo "${0##*/} $*" >> "${0%/*}/calls"
if [ "$1" = ps ]; then cat "${0%/*}/containers"; fi
"""
SYSTEM_DIRECTORIES = (
    "etc/systemd/system",
    "etc/containers/networks",
    "etc/docker",
    "run/systemd/system",
    "run/netns",
    "run/podman",
    "usr/local/lib",
    "var/lib",
)


class Host:
    def __init__(self, directory: Path) -> None:
        self.root = directory / "root"
        self.bin = directory / "bin"
        for path in (self.bin, *(self.root / name for name in SYSTEM_DIRECTORIES)):
            path.mkdir(parents=True)
        for name in ("podman", "docker", "systemctl"):
            (self.bin / name).write_text(STUB)
            (self.bin / name).chmod(0o755)
        (self.bin / "containers").write_text("web\nweave\nweave-sleeve\nweave-ui\n")
        (self.bin / "weave").write_text(
            re.sub(r"(?<![\w/])(?=/(etc|run|usr|var)/)", str(self.root), WRAPPER.read_text())
        )

    def weave(self, *args: str, runtime: str = "podman", **variables: str) -> subprocess.CompletedProcess[str]:
        environment = {"PATH": f"{self.bin}:/usr/bin:/bin", "RUNTIME": str(self.bin / runtime), **variables}
        return subprocess.run(
            ["sh", self.bin / "weave", *args], env=environment, capture_output=True, text=True, check=False
        )

    def files(self) -> set[Path]:
        return set(self.root.rglob("*"))

    def calls(self) -> list[str]:
        return (self.bin / "calls").read_text().splitlines()


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


@pytest.mark.parametrize("runtime", ["podman", "docker"])
def test_uninstall_leaves_nothing_behind(host: Host, runtime: str) -> None:
    before = host.files()
    assert host.weave("prepare-host", runtime=runtime).returncode == 0
    assert host.files() > before
    (host.root / "etc/weave/started").touch()
    assert (host.weave("uninstall", runtime=runtime).returncode, host.files()) == (0, before)
    assert [call for call in host.calls() if " rm " in call] == [f"{runtime} rm weave", f"{runtime} rm weave-sleeve"]
    assert ("systemctl daemon-reload" in host.calls()) == (runtime == "podman")


@pytest.mark.parametrize("command", ["launch", "stop", "reset"])
def test_help_changes_no_container(host: Host, command: str) -> None:
    assert host.weave(command, "--help").returncode == 0
    assert {call.split()[1] for call in host.calls()} == {"ps", "container", "image", "run"}
    assert host.calls()[-1].endswith(f"weave {command} --help")


def test_a_new_directory_does_not_replace_the_state(host: Host) -> None:
    (host.bin / "containers").write_text("weave\n")
    host.weave("prepare-host")
    (host.root / "var/lib/weave/weave.db").touch()
    done = host.weave("launch", WEAVE_DIR=str(host.root / "pool"))
    assert (done.returncode, f"move {host.root}/etc/weave to" in done.stderr) == (1, True)


def test_uninstall_does_nothing_on_a_host_without_weave(host: Host) -> None:
    (host.bin / "containers").write_text("web\n")
    done = host.weave("uninstall")
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


def test_uninstall_keeps_and_reports_the_state_and_the_password(host: Host) -> None:
    host.weave("prepare-host")
    kept = {host.root / "var/lib/weave/weave.db", host.root / "etc/weave/password"}
    for path in kept:
        path.touch()
    output = host.weave("uninstall").stdout
    assert kept <= host.files()
    assert "weave reset --force" in output
    assert f"kept {host.root}/etc/weave" in output


def test_uninstall_removes_nothing_if_it_has_arguments_or_the_runtime_fails(host: Host) -> None:
    host.weave("prepare-host")
    installed = host.files()
    assert host.weave("uninstall", "--help").returncode == 2
    (host.bin / "containers").unlink()
    assert host.weave("uninstall").returncode == 1
    assert host.files() == installed


@pytest.mark.parametrize("lines", [["-n", "5"], ["-n5"], ["--lines=5"], ["--tail", "5"]])
def test_logs_come_from_the_runtime(host: Host, lines: list[str]) -> None:
    host.weave("logs", "-f", *lines)
    assert host.calls()[0].replace("=", " ") == "podman logs -f --tail 5 weave"


@pytest.mark.parametrize(
    ("command", "has_input"),
    [("policy apply -", True), ("cluster join h1", True), ("password --rotate", True), ("ps", False)],
)
def test_only_a_command_that_reads_input_consumes_it(host: Host, command: str, has_input: bool) -> None:
    host.weave(*command.split())
    assert ("--interactive=true" in host.calls()[-1]) == has_input


def test_a_policy_file_is_mounted_once_at_its_own_path(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(host.root)
    policy = host.root / "my policy.yaml"
    policy.touch()
    host.weave("policy", "apply", policy.name, str(policy))
    assert host.calls()[-1].count(f"--volume={policy}:{policy}:ro ") == 1
    assert host.calls()[-1].endswith(f" {host.root} apply {policy.name} {policy}")
