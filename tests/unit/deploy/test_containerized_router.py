"""The wrapper script and the Compose files give the router its host paths, also after a reboot with an empty /run."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.programs import PROJECT
from weave.features.runtimes.docker.controller import PLUGINS
from weave.features.runtimes.docker.driver.aliases import NAMES
from weave.features.runtimes.docker.late_start import DRIVER_FAILED
from weave.features.runtimes.podman.controller import NETWORK_FILES
from weave.net.host.inspection import NAMESPACE_DIRECTORIES

EXAMPLES = PROJECT / "examples" / "containers"
COMPOSE_FILES = {"docker": "compose.yaml", "podman": "compose.podman.yaml"}


def launch(root: Path, runtime: str) -> list[str]:
    """Run `weave launch` with the host's directories below `root`; return the arguments that start the router."""
    for directory in ("etc/systemd/system", "lib/modules"):
        (root / directory).mkdir(parents=True)
    (root / runtime).write_text(f'#!/bin/sh\necho "$@" >> {root}/calls\n[ "$1" != container ]\n')
    (root / runtime).chmod(0o755)
    script = re.sub(r"(?<=[ =])(?=/(etc|run|var|usr|lib)/)", str(root), (EXAMPLES / "weave").read_text())
    environment = {"RUNTIME": str(root / runtime), "PATH": "/usr/bin:/bin"}
    subprocess.run(["sh", "-c", script, "weave", "launch"], env=environment, check=True)
    calls = (root / "calls").read_text().replace(str(root), "").splitlines()
    return next(call.split() for call in calls if "--name=weave " in call)


def values(arguments: list[str], option: str) -> set[str]:
    return {argument.partition("=")[2] for argument in arguments if argument.startswith(f"{option}=")}


def mount_sources(arguments: list[str]) -> set[str]:
    return {volume.partition(":")[0] for volume in values(arguments, "--volume")}


@pytest.mark.parametrize("runtime", COMPOSE_FILES)
def test_the_compose_file_matches_the_wrapper(tmp_path, runtime):
    arguments = launch(tmp_path, runtime)
    router = yaml.safe_load((EXAMPLES / COMPOSE_FILES[runtime]).read_text())["services"]["router"]
    assert set(router["volumes"]) == values(arguments, "--volume")
    assert set(router["cap_add"]) == values(arguments, "--cap-add")
    assert {f"{name}={value}" for name, value in router["environment"].items()} == values(arguments, "--env")


@pytest.mark.parametrize(
    ("runtime", "paths"), [("docker", [PLUGINS, *NAMESPACE_DIRECTORIES]), ("podman", [NETWORK_FILES])]
)
def test_the_router_sees_the_directories_of_its_runtime(tmp_path, runtime, paths):
    sources = mount_sources(launch(tmp_path, runtime))
    assert [path for path in paths if not any(map(path.is_relative_to, sources))] == []


def test_docker_mounts_no_file_that_is_missing_at_boot(tmp_path):
    """Docker creates a missing mount source as a directory."""
    files = {source for source in mount_sources(launch(tmp_path, "docker")) if Path(source).suffix}
    assert files == {"/var/run/docker.sock"}


def test_podman_gets_its_driver_and_a_boot_unit_that_creates_all_mount_sources_in_run(tmp_path):
    sources = {source for source in mount_sources(launch(tmp_path, "podman")) if source.startswith("/run/")}
    unit = (tmp_path / "etc/systemd/system/podman-restart.service.wants/weave-containers.service").read_text()
    assert sources == set(re.findall(r"ExecStart=mkdir -p (.*)", unit.replace(str(tmp_path), ""))[0].split())
    assert (tmp_path / "usr/local/lib/netavark/weave").stat().st_mode & 0o111


@pytest.mark.parametrize("peers", [[], ["h2", "[fd00::7]:6783"]])
def test_podman_compose_passes_each_peer_as_one_argument(peers):
    """podman-compose substitutes variables after it has split the command."""
    command = yaml.safe_load((EXAMPLES / COMPOSE_FILES["podman"]).read_text())["services"]["router"]["command"]
    argv = [arg.replace("${WEAVE_PEERS:-}", " ".join(peers)).replace("weave-host", "printf '%s\\n'") for arg in command]
    assert subprocess.check_output(argv, text=True).splitlines() == ["--sleeve-apart", *peers]


def run_below(root: Path, script: Path, *arguments: str) -> None:
    """Run a script with the host's directories below `root`, and with a `weave` and a runtime that do nothing."""
    for name in ("weave", "mount", "docker"):
        (root / name).write_text("#!/bin/sh\n")
        (root / name).chmod(0o755)
    text = re.sub(r'(?<=[ ="])(?=/(etc|run|var|usr)/)', str(root), script.read_text())
    environment = {"PATH": f"{root}:{Path(sys.executable).parent}:/usr/bin:/bin", "RUNTIME": "docker"}
    subprocess.run(["sh", "-c", text, script.name, *arguments], env=environment, check=True)


def test_docker_fails_at_once_without_the_router_and_waits_for_a_starting_router(tmp_path):
    (tmp_path / "etc/docker/plugins").mkdir(parents=True)
    run_below(tmp_path, PROJECT / "deploy/weave-host")
    for name in NAMES:
        path = (tmp_path / f"etc/docker/plugins/{name}.spec").read_text().strip().removeprefix("unix://")
        assert len(path) > 108
        assert DRIVER_FAILED.search(path)
        assert (tmp_path / f"run/docker/plugins/{name}.sock").is_socket()


def test_uninstall_leaves_only_the_spec_files_of_other_plugins(tmp_path):
    foreign = tmp_path / "etc/docker/plugins/host-local.spec"
    foreign.parent.mkdir(parents=True)
    foreign.write_text("unix:///other.sock")
    run_below(tmp_path, PROJECT / "deploy/weave-host")
    run_below(tmp_path, EXAMPLES / "weave", "uninstall")
    assert [path.read_text() for path in foreign.parent.iterdir()] == ["unix:///other.sock"]


def test_a_new_container_does_not_wait_for_the_dns_standby_of_the_previous_one(tmp_path):
    marker = tmp_path / "run/weave/weave-dns-standby.4026"
    marker.parent.mkdir(parents=True)
    marker.touch()
    run_below(tmp_path, PROJECT / "deploy/weave-host")
    assert not marker.exists()
