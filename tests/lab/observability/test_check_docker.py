"""Plain `weave check` reports why containers cannot start in a Docker network, whichever step has failed."""

import operator
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.dockerd import IMAGE, DockerHosts, docker_hosts
from tests.lab.world import LAB
from weave.features.flows.history_file import history_path
from weave.lab import kernel
from weave.runtimes.docker.containers.desired_state import MIN_SERVER_RUN_S

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker")]
DEADLINE_S = 120.0


@pytest.fixture(scope="module")
def hosts() -> Iterator[DockerHosts]:
    with docker_hosts("checkdocker", hosts=("h1",)) as made:
        made.docker["h1"].create_network("shop", "--subnet=10.40.7.0/24")
        made.docker["h1"].run("run", "-d", "--name=db", "--network=shop", "--ip=10.40.7.9", IMAGE, "sleep", "3600")
        yield made


def expect(hosts: DockerHosts, status: int, *texts: str, args: tuple[str, ...] = ()) -> str:
    done = hosts.net.until(
        lambda: hosts.net.lab.execute("h1", "weave", "check", *args, timeout=DEADLINE_S),
        lambda done: done.returncode == status and all(text in done.stdout for text in texts),
        f"`weave check` does not exit with {status} and report {texts}",
        DEADLINE_S,
    )
    print(done.stdout)
    return done.stdout


@pytest.mark.parametrize(
    ("option", "step"),
    [("--ip=10.40.7.9", "IpamDriver.RequestAddress"), ("--publish=192.0.2.77:8080:80", "external connectivity")],
)
def test_a_failed_start_is_an_error_until_the_container_is_removed(hosts: DockerHosts, option: str, step: str) -> None:
    docker = hosts.docker["h1"]
    assert docker.call("run", "-d", "--name=web", "--network=shop", option, IMAGE, "sleep", "3600").returncode
    for args in ((), ("db", "web")):
        expect(hosts, 1, "BROKEN container on h1: Docker cannot start the container web in shop", step, args=args)
    docker.run("rm", "web")
    expect(hosts, 0)


@pytest.mark.exhaustive
def test_a_crash_is_an_error_and_a_stop_is_not(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    scripts = {"crashed": "exit 3", "stopped": "trap 'exit 3' TERM; sleep 3600 & wait"}
    compose = ("--label=com.docker.compose.project=shop", "--label=com.docker.compose.service=job")
    try:
        for name, script in scripts.items():
            docker.run("run", "-d", f"--name={name}", "--network=shop", *compose, IMAGE, "sh", "-c", script)
        docker.run("stop", "--time=1", "stopped")
        assert "container stopped" not in expect(hosts, 1, "BROKEN container on h1: the container crashed has crashed")
    finally:
        docker.call("rm", "-f", *scripts)


@pytest.mark.exhaustive
def test_a_restart_loop_is_an_error_and_a_repeated_job_is_not(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    options = ("run", "-d", "--network=shop", "--restart=always")
    try:
        docker.run(*options, "--name=job", IMAGE, "sleep", "1")
        docker.run(*options, "--name=app", IMAGE, "sh", "-c", "sleep 1; exit 3")
        assert "container job" not in expect(hosts, 1, "the container app is in a restart loop")
        docker.run("stop", "app")
        assert "container-not-running" not in expect(hosts, 0)
    finally:
        docker.call("rm", "-f", "job", "app")


@pytest.mark.exhaustive
def test_a_full_volume_is_a_warning(hosts: DockerHosts, tmp_path: Path) -> None:
    docker = hosts.docker["h1"]
    kernel.run(*docker.inside(), "mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", str(tmp_path))
    try:
        docker.run("run", "-d", "--name=store", "--network=shop", f"--volume={tmp_path}:/data", IMAGE, "sleep", "3600")
        assert "disk" not in expect(hosts, 0)
        assert "No space left" in docker.call("exec", "store", "sh", "-c", "cat /dev/zero > /data/rows").stderr
        expect(hosts, 0, f"the disk of {tmp_path} is full, so store cannot write")
    finally:
        docker.call("rm", "-f", "store")
        kernel.run(*docker.inside(), "umount", str(tmp_path))


@pytest.mark.exhaustive
def test_a_server_that_a_reboot_has_left_stopped_is_an_error_and_a_job_is_not(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    options = ("run", "-d", "--network=shop", "--label=com.docker.compose.project=shop", "--stop-timeout=1")
    services = {
        "store": ("no", "trap 'exit 0' TERM; httpd -f -h /bin & wait"),
        "backup": ("no", f"sleep {MIN_SERVER_RUN_S + 1}"),
        "app": ("always", "sleep 1; wget -qO /dev/null http://store/sh; sleep 3600"),
    }
    try:
        for name, (policy, script) in services.items():
            label = f"--label=com.docker.compose.service={name}"
            docker.run(*options, f"--name={name}", label, f"--restart={policy}", IMAGE, "sh", "-c", script)
        hosts.net.until(
            lambda: docker.run("ps", "-q", "--filter=name=backup"), operator.not_, "backup runs", DEADLINE_S
        )
        assert "container-not-running" not in expect(hosts, 0)
        history = history_path(hosts.net.lab.state_dir("h1") / "weave.db")
        hosts.net.until(lambda: history.exists() and "shop/store" in history.read_text(), bool, "no flow", DEADLINE_S)
        docker.stop()
        hosts.net.lab.kill("h1", signal.SIGTERM)
        hosts.net.lab.start("h1")
        docker.start()
        assert "backup" not in expect(hosts, 1, "the container store has ended, and Docker does not restart it")
    finally:
        docker.call("rm", "-f", *services)
        docker.run("start", "db")


def test_a_network_that_no_container_can_join_is_an_error(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    docker.run("network", "create", "-d", "weave", "--subnet=172.20.0.0/16", "moved")
    expect(hosts, 1, "no container can join the Docker network moved: 172.20.0.0/16 is not part of weave's range")
    docker.run("network", "rm", "moved")
    assert docker.call("network", "create", "-d", "weave", "--subnet=10.99.0.0/24", "moved").returncode
    expect(hosts, 0, "? network on h1: the last attempt to create a Docker network has failed")
