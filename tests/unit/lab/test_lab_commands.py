"""The commands of a lab, without namespaces: their environment and their errors."""

import os
from pathlib import Path

import pytest
from click.testing import CliRunner

from weave.cli.app import weave
from weave.errors import EnvironmentFailure, LocalError
from weave.lab import probes
from weave.lab.lab import Lab, encryption_warning
from weave.lab.names import MAX_HOSTS
from weave.lab.page import proxy_web_ui
from weave.lab.programs import DEMO_PROGRAMS, add_sbin_to_path, require_programs
from weave.lab.state import LabHost, LabProcess, LabState, lock_state, start_time


@pytest.fixture
def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Lab:
    """A lab that has only a state file."""
    monkeypatch.setattr("weave.lab.state.LABS_DIR", tmp_path)
    (tmp_path / "lab").mkdir()
    with lock_state("lab") as state:
        state.hosts["h1"] = LabHost(1, [], None, ["web"])
        state.hosts["h2"] = LabHost(2, ["--password", "secret"], LabProcess(1, 1))
    return Lab()


@pytest.mark.parametrize(("place", "home"), [("h1", "h1"), ("web", "h1"), ("net", "net")])
def test_a_lab_command_cannot_reach_the_machines_router(
    place: str, home: str, lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`weave reset --force` in a lab removed the state of the machine's router."""
    for name in ("WEAVE_SOCKET", "WEAVE_STATE_DIR", "WEAVE_NPC_SOCKET"):
        monkeypatch.setenv(name, "/the/machines/own")
    _, environment = lab.command(place, ["weave", "reset", "--force"])
    files = {name: environment[f"WEAVE_{name}"] for name in ("SOCKET", "STATE_DIR", "NPC_SOCKET")}
    base = tmp_path / "lab" / home
    assert files == {"SOCKET": f"{base}/weave.sock", "STATE_DIR": f"{base}/state", "NPC_SOCKET": f"{base}/npc.sock"}


def test_options_for_routers_that_are_up_already_are_refused(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    """The options would otherwise be ignored silently."""
    monkeypatch.setattr("weave.lab.lab.is_privileged", lambda: True)
    monkeypatch.setattr("weave.lab.lab.require_programs", lambda: None)
    with pytest.raises(LocalError, match="options apply only to new hosts"):
        lab.up(2, options=["--password", "other"])


def test_a_container_is_removed_though_the_router_of_its_host_does_not_run(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    removed: list[str] = []
    monkeypatch.setattr("weave.lab.kernel.delete_namespace", removed.append)
    monkeypatch.setattr("weave.lab.kernel.pids_in", lambda _: [])
    lab.remove("web")
    assert removed == ["weavelab-lab-h1.web"]
    assert [host.containers for host in lab.hosts()] == [(), ()]


def test_a_command_that_fails_in_a_lab_is_quoted_without_its_own_name(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lab, "command", lambda *_: (["sh", "-c", "echo weave: no >&2; false"], {}))
    with pytest.raises(EnvironmentFailure, match=r"`weave detach` on h1: no$"):
        lab.weave("h1", "detach")


def test_missing_programs_are_listed_with_the_install_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda program: None if program in ("dig", "nft") else "/bin/x")
    with pytest.raises(EnvironmentFailure) as failure:
        require_programs(DEMO_PROGRAMS)
    assert str(failure.value) == (
        "these programs are missing: nft, dig; on Debian, `apt install bind9-dnsutils nftables` installs them"
    )


def test_advice_names_the_lab_that_is_meant(lab: Lab) -> None:
    with pytest.raises(LocalError, match="`weave lab start h1`"):
        lab.kill("h1")
    with pytest.raises(LocalError, match="`weave lab --lab other ls`"):
        Lab("other").command("h1", ["true"])


def test_hosts_of_different_clusters_are_not_peers() -> None:
    options = (["--cluster-name", "west"], ["--cluster-name=west"], ["--mtu=1400", "--cluster-name=east"], [])
    state = LabState("lab", {f"h{number}": LabHost(number, words) for number, words in enumerate(options, 1)})
    assert [[peer.number for peer in state.peers_of(name)] for name in state.hosts] == [[2, 4], [1, 4], [4], [1, 2, 3]]


def test_start_replaces_the_options_only_if_any_are_given(monkeypatch: pytest.MonkeyPatch) -> None:
    started: list[object] = []
    monkeypatch.setattr("weave.lab.userns.is_privileged", lambda: True)
    monkeypatch.setattr(Lab, "start", lambda _self, _host, options: started.append(options))
    for words in ([], ["--mtu", "1400"]):
        CliRunner().invoke(weave, ["lab", "start", "h1", *words], catch_exceptions=False)
    assert started == [None, ("--mtu", "1400")]


@pytest.mark.parametrize("count", [0, MAX_HOSTS + 1])
def test_the_host_count_is_bounded(lab: Lab, count: int) -> None:
    with pytest.raises(LocalError, match=f"from 1 to {MAX_HOSTS} hosts, not {count}"):
        lab.up(count)


def test_an_unprivileged_process_is_advised_to_use_sudo(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weave.lab.lab.is_privileged", lambda: False)
    monkeypatch.setattr("weave.lab.lab.require_programs", lambda: None)
    with pytest.raises(LocalError, match="use sudo"):
        lab.up(3)


def test_a_partition_is_stored_once_and_needs_two_hosts(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    partition_counts: list[int] = []
    monkeypatch.setattr("weave.lab.kernel.set_partitions", lambda _, pairs: partition_counts.append(len(pairs)))
    lab.cut("h1", "h2")
    lab.cut("h2", "h1")
    with pytest.raises(LocalError, match="cannot partition a host from itself"):
        lab.cut("h1", "h1")
    lab.heal()
    assert partition_counts == [1, 1, 0]


def test_a_running_router_is_not_started_again(lab: Lab) -> None:
    with lock_state("lab") as state:
        state.hosts["h1"].router = LabProcess(os.getpid(), start_time(os.getpid()) or 0)
    with pytest.raises(LocalError, match=f"already running .pid {os.getpid()}"):
        lab.start("h1")


def test_down_removes_only_the_leftovers_of_its_lab(lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weave.lab.kernel.NETNS_DIR", tmp_path / "netns")
    monkeypatch.setattr("weave.lab.lab.ETC_NETNS", tmp_path / "etc")
    for name in ("weavelab-lab-h1.web", "weavelab-lab-2-h1.web"):
        (tmp_path / "etc" / name).mkdir(parents=True)
    assert lab.down() == 0
    assert [path.name for path in tmp_path.rglob("*")] == ["etc", "weavelab-lab-2-h1.web"]


def test_an_invalid_status_report_is_refused(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weave.api.client.Client.request_json", lambda *_: [])
    with pytest.raises(EnvironmentFailure, match="the router of h1 sent an invalid status report"):
        lab.report("h1")


def test_a_disabled_web_ui_is_not_forwarded(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lab, "report", lambda _: {"Router": {"MetricsAddress": ""}})
    with pytest.raises(LocalError, match="h1 has its web UI disabled"):
        proxy_web_ui(lab, "h1", pytest.fail)


@pytest.mark.parametrize(
    ("options", "has_tap", "warns"),
    [
        (["--password=secret"], False, True),
        (["--password=secret"], True, False),
        (["--password-file", "file", "--trusted-subnets=198.51.100.0/24"], False, False),
        ([], False, False),
    ],
)
def test_encryption_without_tap_devices_causes_a_warning(
    options: list[str], has_tap: bool, warns: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weave.lab.lab.has_tap", lambda: has_tap)
    assert bool(encryption_warning(options)) == warns


def test_sbin_is_added_to_a_path_without_nft(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    add_sbin_to_path()
    assert os.environ["PATH"] == f"{tmp_path}:/usr/sbin:/sbin"


def test_a_failed_probe_quotes_its_last_output_line(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lab, "command", lambda *_: (["sh", "-c", "echo first; echo last; false"], {}))
    with pytest.raises(EnvironmentFailure, match=r"^`ping db` in web: last$"):
        probes.run(lab, "web", "ping", "db")


def test_a_poll_that_times_out_reports_its_last_error() -> None:
    with pytest.raises(EnvironmentFailure, match=r"^no DNS within 0 s \(.* has no section DNS\)$"):
        probes.wait_for(lambda: probes.report_section({}, "DNS"), bool, "no DNS", 0)
