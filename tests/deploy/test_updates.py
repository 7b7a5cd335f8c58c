"""Updates of a server on h2, while a client on h1 sends requests."""

import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from tests.deploy.operator import Operator, operator_with_hosts
from tests.deploy.shop import CLIENT, PYTHON, SERVICE_NAME, SETTLE_S, count_lost, send_load, server
from tests.lab.world import LAB
from weave.api.replacements import Phase
from weave.runtimes.docker.replacement.switch import HOLD_S

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker"), pytest.mark.timeout(600)]
PATHS = ("web", SERVICE_NAME, "cached:web")
PLACEMENT = {"h2": ["web"], "h1": ["client"]}
NO_MONITOR = {"update_config": {"monitor": "0s"}}
VERSIONS = (f"v{number}" for number in count(1))


@pytest.fixture(scope="module")
def operator() -> Iterator[Operator]:
    with operator_with_hosts("updates") as made:
        yield made


def write_release(operator: Operator, placement: dict = PLACEMENT, **keys: object) -> str:
    version = next(VERSIONS)
    operator.write_project(placement, {"web": server(version, **{"deploy": NO_MONITOR, **keys}), "client": CLIENT})
    return version


def deploy(operator: Operator, placement: dict = PLACEMENT, **keys: object) -> str:
    version = write_release(operator, placement, **keys)
    print(operator.run("up"))
    return version


def list_containers(operator: Operator) -> list[str]:
    return operator.hosts.docker["h2"].run("ps", "--all", "--format={{.Names}} {{.State}}").splitlines()


def ensure_deployed(operator: Operator) -> None:
    if list_containers(operator) != ["shop-web-1 running"]:
        deploy(operator)


def list_phases(operator: Operator) -> list[str]:
    rows = operator.hosts.net.lab.client("h2").request_json("GET", "replacements")
    return [row["Phase"] for row in rows if row["Phase"] != Phase.ENDED]


def find_pid(operator: Operator) -> str:
    return operator.hosts.docker["h2"].run("inspect", "--format={{.State.Pid}}", "shop-web-1")


def run_nft(pid: str, command: str) -> str:
    return subprocess.run(["nsenter", "-nt", pid, "nft", command], capture_output=True, text=True, check=False).stdout


def is_holding(pid: str) -> bool:
    return "expires" in run_nft(pid, "list set inet weave_drain hold")


def assert_one_serving_copy(operator: Operator) -> None:
    assert list_containers(operator) == ["shop-web-1 running"]
    assert list_phases(operator) == []
    assert "weave_drain" not in run_nft(find_pid(operator), "list tables")


def test_updates_and_a_rollback_lose_no_request(operator: Operator) -> None:
    first = deploy(operator)
    with send_load(operator.hosts.docker["h1"], *PATHS, "shop-web-1") as load:
        load.wait_for_version(first)
        second = deploy(operator)
        assert not count_lost(load.wait_for_version(second))
    operator.hosts.net.lab.kill("h2")
    operator.hosts.net.lab.start("h2")
    operator.hosts.net.connected("h1", "h2")
    with send_load(operator.hosts.docker["h1"], *PATHS) as load:  # the IP that DNS has after an update stays valid
        load.wait_for_version(second)
        assert not count_lost(load.wait_for_version(deploy(operator)))
        assert "replace web start-first" in operator.run("rollback")
        assert not count_lost(load.wait_for_version(second))
    assert_one_serving_copy(operator)


def test_a_service_keeps_its_ip_and_its_requests_when_it_changes_hosts(operator: Operator) -> None:
    first = deploy(operator)
    with send_load(operator.hosts.docker["h1"], *PATHS) as load:
        load.wait_for_version(first)
        on_h1, on_both = {"h2": [], "h1": ["web", "client"]}, {"h2": ["web"], "h1": ["web", "client"]}
        for placement in (on_h1, on_both, PLACEMENT):
            assert not count_lost(load.wait_for_version(deploy(operator, placement)))
        operator.hosts.docker["h2"].run("restart", "shop-web-1")
        load.wait_for_version(deploy(operator))
    assert_one_serving_copy(operator)


def list_ips(operator: Operator) -> set[str]:
    script = "import socket; print(*socket.gethostbyname_ex('web')[2])"
    return set(operator.hosts.docker["h1"].run("exec", "shop-client-1", PYTHON[0], "-Sc", script).split())


def test_the_next_command_completes_a_move_of_two_replicas_that_a_partition_has_stopped(operator: Operator) -> None:
    deploy(operator)
    deploy(operator)
    deploy(operator, scale=2)
    ips = list_ips(operator)
    write_release(operator, {"h2": [], "h1": ["web", "client"]}, scale=2)
    with operator.start("up") as command:
        assert any(line.startswith("h1: create web") for line in command.stdout)
        operator.hosts.net.lab.cut("h1", "h2")
        output = command.stdout.read()
    operator.hosts.net.lab.heal()
    assert (command.returncode, "has not released it" in output) == (1, True), output
    operator.hosts.net.connected("h1", "h2")
    assert "give web the IPs that it had on h2" in operator.run("up")
    assert list_ips(operator) == ips


def test_a_renamed_service_serves_until_its_successor_is_ready(operator: Operator) -> None:
    old = deploy(operator)
    with send_load(operator.hosts.docker["h1"], SERVICE_NAME) as load:
        load.wait_for_version(old)
        operator.write_project({"h2": ["app"], "h1": ["client"]}, {"app": server("renamed", 3), "client": CLIENT})
        print(operator.run("up"))
        assert not count_lost(load.wait_for_version("renamed"))
    assert list_containers(operator) == ["shop-app-1 running"]


def test_a_request_from_before_the_update_is_answered(operator: Operator) -> None:
    old = deploy(operator, stop_grace_period="60s")
    wget = ["exec", "shop-client-1", "wget", "-qO-", "http://web/20"]
    write_release(operator, start_s=0)
    with operator.start("up") as command:
        assert operator.hosts.docker["h1"].run(*wget) == old
        output = command.communicate()[0]
    assert command.returncode == 0, output


def test_a_health_check_does_not_wait_for_its_interval(operator: Operator) -> None:
    ensure_deployed(operator)
    deploy(operator, healthcheck={"test": ["CMD", "wget", "-qO-", "http://127.0.0.1/"], "interval": "1h"})
    assert "h2: no change" in operator.run("up")


def test_a_single_replica_that_stops_first_keeps_its_name_and_its_ip(operator: Operator) -> None:
    ensure_deployed(operator)
    with send_load(operator.hosts.docker["h1"], "cached:web") as load:
        for keys in ({}, {"ports": ["80"]}, {}):
            load.wait_for_version(deploy(operator, **keys))
    assert_one_serving_copy(operator)


def test_a_single_replica_that_exits_after_the_switch_is_restored_with_its_ip(operator: Operator) -> None:
    old = deploy(operator)
    with send_load(operator.hosts.docker["h1"], "cached:web") as load:
        write_release(operator, command=["timeout", "4", *PYTHON, "serve", "short-lived", "0"])
        output = operator.run("up", status=1)
        print(output)
        assert "has exited" in output
        load.wait_for_version(old)
    assert_one_serving_copy(operator)


def test_a_release_that_never_becomes_ready_gets_no_request(operator: Operator) -> None:
    old = deploy(operator)
    with send_load(operator.hosts.docker["h1"], *PATHS) as load:
        load.wait_for_version(old)
        check = {"test": ["CMD-SHELL", "exit 1"], "interval": "1s", "retries": 10}
        write_release(operator, start_s=0, healthcheck=check)
        with operator.start("up") as command:
            operator.hosts.net.until(lambda: list_phases(operator), bool, "no standby", SETTLE_S)
            time.sleep(2)
            assert "shop-web" not in operator.hosts.net.weave("h1", "check")
            assert "the new container is unhealthy" in command.communicate()[0]
        write_release(operator, command=[*PYTHON[:1], "-c", "raise SystemExit('no database')"])
        assert "web | no database" in operator.run("up", status=1)
        assert {response.text for response in load.wait_for_version(old)} == {old}
    assert_one_serving_copy(operator)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((), "name an old container"),
        (("--old=shop-web-1", "--new=shop-web-1"), "two different containers"),
        (("--old=shop-web-1", "--new=absent"), "no container 'absent'"),
    ],
)
def test_an_invalid_replacement_changes_nothing(operator: Operator, arguments: tuple[str, ...], message: str) -> None:
    ensure_deployed(operator)
    assert message in operator.hosts.net.refused("h2", "replace", *arguments)
    assert_one_serving_copy(operator)


def list_descendants(pid: int) -> list[int]:
    children: list[int] = []
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):  # the thread has ended
            children += map(int, path.read_text().split())
    return [*children, *(descendant for child in children for descendant in list_descendants(child))]


def wait_for_step(operator: Operator, step: str, old_pid: str) -> None:
    """Return in a step of the update, or in a later step if the machine is too busy to see a short one."""
    order = list(Phase)
    has_begun, deadline = False, time.monotonic() + SETTLE_S
    while time.monotonic() < deadline:
        phases = list_phases(operator)
        if step == "created":
            is_reached = len(list_containers(operator)) > 1
        elif step == "hold":
            is_reached = phases == [Phase.STOPPING] or (phases == [Phase.DRAINING] and is_holding(old_pid))
        else:
            is_reached = any(order.index(phase) >= order.index(step) for phase in phases)
        if is_reached or (has_begun and not phases):
            return
        has_begun |= bool(phases)
        time.sleep(0.01)
    pytest.fail(f"the update does not reach the step {step}")


def kill(operator: Operator, victim: str, command: subprocess.Popen[str], old_pid: str) -> None:
    """Kill a process. The step that runs on the host has a session of its own, so it outlasts the command and ssh."""
    if victim == "router":
        operator.hosts.net.lab.kill("h2")
        operator.hosts.net.until(lambda: not is_holding(old_pid), bool, "the hold does not expire", HOLD_S + 15)
        operator.hosts.net.lab.start("h2")
        return
    descendants = list_descendants(command.pid)
    for pid in {"command": [command.pid], "ssh": descendants, "all": [command.pid, *descendants]}[victim]:
        with suppress(ProcessLookupError):
            if victim != "ssh" or os.getpgid(pid) == command.pid:
                os.kill(pid, signal.SIGKILL)


@pytest.mark.parametrize("victim", ["command", "ssh", "all", "router"])
@pytest.mark.parametrize("step", ["created", "starting", "switching", "draining", "hold", "stopping"])
def test_a_repetition_finishes_an_interrupted_update(operator: Operator, step: str, victim: str) -> None:
    ensure_deployed(operator)
    old_pid = find_pid(operator)
    with send_load(operator.hosts.docker["h1"], *PATHS, "keep-alive:web") as load:
        version = write_release(operator, start_s=0)
        with operator.start("up") as command:
            wait_for_step(operator, step, old_pid)
            kill(operator, victim, command, old_pid)
            print(command.communicate()[0])
        for host in PLACEMENT:  # as if the lease had expired; a step that still runs keeps the lock
            (operator.state_directory(host) / "lease").unlink(missing_ok=True)
        print(operator.run("up"))
        lost = count_lost(load.wait_for_version(version))
    assert_one_serving_copy(operator)
    assert victim == "router" or lost.keys() <= {"keep-alive:web"}


def test_replicas_are_replaced_one_at_a_time(operator: Operator) -> None:
    placement = {"h2": ["web"], "h1": ["web", "client"]}
    old = deploy(operator, placement, scale=2)
    with send_load(operator.hosts.docker["h1"], *PATHS) as load:
        load.wait_for_version(old)
        assert not count_lost(load.wait_for_version(deploy(operator, placement, scale=2)))
    with send_load(operator.hosts.docker["h1"], "web", SERVICE_NAME) as load:
        for scale in (2, 1, 1):
            version = write_release(operator, placement, scale=scale, ports=["80"])
            assert "another replica takes the connections while it restarts, but its published" in operator.run("up")
            assert not count_lost(load.wait_for_version(version))
    assert_one_serving_copy(operator)
