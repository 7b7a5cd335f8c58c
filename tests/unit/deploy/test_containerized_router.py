"""The wrapper script and the Compose files give the router its host paths, also after a reboot with an empty /run."""

import os
import re
import stat
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.programs import PROJECT
from weave.net.host.inspection import NAMESPACE_DIRECTORIES
from weave.runtimes.docker.containers.late_start import DRIVER_FAILED
from weave.runtimes.docker.controller import PLUGINS
from weave.runtimes.docker.driver.aliases import NAMES
from weave.runtimes.podman.controller import NETWORK_FILES

EXAMPLES = PROJECT / "examples" / "containers"
COMPOSE_FILES = {"docker": "compose.yaml", "podman": "compose.podman.yaml"}


def launch(root: Path, runtime: str, propagation: str = "shared:1 ", **variables: str) -> list[str]:
    """Run `weave launch` with the host's directories below `root`; return the arguments that start the router."""
    for directory in ("etc/systemd/system", "lib/modules", "run/weave"):
        (root / directory).mkdir(parents=True)
    (root / runtime).write_text(f'#!/bin/sh\necho "$@" >> {root}/calls\n[ "$1" != container ] || echo true 0\n')
    os.mknod(root / "run/weave/weave.sock", stat.S_IFSOCK)
    (root / "mountinfo").write_text(f"22 1 8:1 / / rw {propagation}- ext4 /dev/sda1 rw\n")
    (root / runtime).chmod(0o755)
    script = re.sub(r"(?<=[ =-])(?=/(etc|run|var|usr|lib)/)", str(root), (EXAMPLES / "weave").read_text())
    script = script.replace("/proc/self/mountinfo", f"{root}/mountinfo")
    environment = {"RUNTIME": str(root / runtime), "PATH": "/usr/bin:/bin", **variables}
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
    assert {volume.removeprefix("${WEAVE_DIR:-}") for volume in router["volumes"]} == values(arguments, "--volume")
    assert set(router["cap_add"]) == values(arguments, "--cap-add")
    assert {f"{name}={value}" for name, value in router["environment"].items()} == values(arguments, "--env")


@pytest.mark.parametrize(
    ("runtime", "paths"), [("docker", [PLUGINS, *NAMESPACE_DIRECTORIES]), ("podman", [NETWORK_FILES])]
)
def test_the_router_sees_the_directories_of_its_runtime(tmp_path, runtime, paths):
    sources = mount_sources(launch(tmp_path, runtime))
    assert [path for path in paths if not any(map(path.is_relative_to, sources))] == []


@pytest.mark.parametrize("runtime", COMPOSE_FILES)
def test_a_host_with_private_mounts_gets_no_mount_that_needs_propagation(tmp_path, runtime):
    assert not any("rslave" in argument for argument in launch(tmp_path, runtime, propagation=""))


def test_one_directory_has_the_configuration_and_the_state(tmp_path):
    volumes = values(launch(tmp_path, "docker", WEAVE_DIR=f"{tmp_path}/pool/"), "--volume")
    assert {"/pool/etc/weave:/etc/weave", "/pool/var/lib/weave:/var/lib/weave"} <= volumes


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
    text = re.sub(r'(?<=[ ="-])(?=/(etc|run|var|usr|proc)/)', str(root), script.read_text())
    text = text.replace("python3 -P -m weave.install.founding", "true")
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


def test_the_router_uses_the_socket_in_the_host_s_directory_if_it_is_the_mounted_one(tmp_path):
    host_socket, mounted = tmp_path / "proc/1/root/run/docker.sock", tmp_path / "run/docker.sock"
    host_socket.parent.mkdir(parents=True)
    mounted.parent.mkdir()
    host_socket.touch()
    mounted.touch()
    run_below(tmp_path, PROJECT / "deploy/weave-host")
    assert not (tmp_path / "run/host-docker").exists()
    mounted.unlink()
    mounted.hardlink_to(host_socket)
    run_below(tmp_path, PROJECT / "deploy/weave-host")
    assert (tmp_path / "run/host-docker/docker.sock").readlink() == host_socket


def test_a_new_container_removes_the_dns_markers_of_the_previous_one(tmp_path):
    marker = tmp_path / "run/weave/weave-dns-standby.4026"
    marker.parent.mkdir(parents=True)
    marker.touch()
    run_below(tmp_path, PROJECT / "deploy/weave-host")
    assert not marker.exists()
