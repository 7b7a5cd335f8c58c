"""`weave check` reports the containers that should run but do not, and the networks that the driver has refused."""

import fcntl
import json
import os
import time
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock

from tests.unit.codes.assertions import assert_replayed
from tests.unit.runtimes.docker.cached import failures_of
from tests.unit.runtimes.docker.late_start_engine import Engine
from weave.api.diagnosis.findings import Qualifier, Severity
from weave.api.diagnosis.severity import BROKEN, NOTE, OK, WARNING
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.client.engine import JoiningContainer
from weave.runtimes.docker.client.events import ContainerEvent, parse_event
from weave.runtimes.docker.containers.container import Inspection, parse_container
from weave.runtimes.docker.containers.desired_state import DesiredState
from weave.runtimes.docker.driver.ipam import DEFERRED
from weave.runtimes.docker.failures import RECENT_S

ERROR = "driver failed programming external connectivity:\n port is already allocated"


def docker(
    policy: str = "no", error: str = "", network: str = "mesh", state: str = "exited", **description: Any
) -> DockerDaemon:
    engine: Any = Engine(policy, error, network)
    engine.container |= {"Names": ["/web"], "Created": 1, **description}
    engine.state = state
    return DockerDaemon(engine)


def service(name: str) -> dict[str, str]:
    return {"com.docker.compose.project": "shop", "com.docker.compose.service": name}


def store_config(daemon: Any, data_root: Path, *, was_stopped: bool) -> None:
    daemon.engine.data_root = str(data_root)
    (data_root / "containers/c1").mkdir(parents=True)
    (data_root / "containers/c1/config.v2.json").write_text(json.dumps({"HasBeenManuallyStopped": was_stopped}))


@pytest.mark.parametrize(
    ("policy", "error", "verdict"), [("always", ERROR, BROKEN), ("no", ERROR, WARNING), ("always", DEFERRED, WARNING)]
)
async def test_a_failed_start_is_an_error_if_the_container_must_run(policy: str, error: str, verdict: Severity) -> None:
    assert_replayed("container-start-failed", verdict, await failures_of(docker(policy, error), {}).list_findings())


async def test_a_recent_failed_start_is_an_error() -> None:
    failures = failures_of(docker(error=ERROR, Created=int(time.time())), {})
    assert_replayed("container-start-failed", BROKEN, await failures.list_findings())


@pytest.mark.parametrize(
    "changes", [{}, {"error": ERROR, "network": "bridge"}, {"State": {"Error": "no such file", "ExitCode": 127}}]
)
async def test_other_stopped_containers_count_only_with_a_restart_policy(changes: dict[str, Any]) -> None:
    assert await failures_of(docker("no", **changes), {}).list_findings() == []
    findings = await failures_of(docker("always", **changes), {}).list_findings()
    assert [finding.code for finding in findings] == ["container-not-running"] * bool(changes)


async def test_a_restart_loop_is_an_error() -> None:
    findings = await failures_of(docker(state="restarting", Status="Restarting (1) 3 s ago"), {}).list_findings()
    assert_replayed("container-not-running", BROKEN, findings)


async def test_an_oom_kill_is_named(tmp_path: Path) -> None:
    daemon = docker("on-failure", Status="Exited (137) 3 s ago", State={"ExitCode": 137, "OOMKilled": True})
    store_config(daemon, tmp_path, was_stopped=False)
    [finding] = await failures_of(daemon, {}).list_findings()
    assert "web was OOM-killed: Exited (137) 3 s ago; raise its memory limit" in finding.text


async def test_a_job_that_exits_with_0_is_well() -> None:
    daemon = docker("always", state="restarting", Status="Restarting (0) 3 s ago")
    assert await failures_of(daemon, {}).list_findings() == []


@pytest.mark.parametrize(
    ("policy", "exit_code", "was_stopped", "is_reported"),
    [
        ("on-failure", 1, False, True),
        ("on-failure", 1, True, False),
        ("on-failure", 0, False, False),
        ("no", 1, False, False),
    ],
)
async def test_only_a_crash_of_a_declared_container_is_reported(
    policy: str, exit_code: int, was_stopped: bool, is_reported: bool, tmp_path: Path
) -> None:
    daemon: Any = docker(policy, State={"ExitCode": exit_code}, Status=f"Exited ({exit_code}) 3 s ago")
    store_config(daemon, tmp_path, was_stopped=was_stopped)
    findings = await failures_of(daemon, {}).list_findings()
    assert [finding.code for finding in findings] == ["container-not-running"] * is_reported


@pytest.mark.parametrize(
    ("finished_at", "was_stopped", "is_reported"),
    [("09:30:00", False, True), ("09:30:00", True, False), ("08:00:20", False, False)],
)
async def test_a_container_that_has_ended_with_0_may_be_a_server(
    finished_at: str, was_stopped: bool, is_reported: bool, tmp_path: Path
) -> None:
    times = {"StartedAt": "2027-01-08T08:00:00.123456789Z", "FinishedAt": f"2027-01-08T{finished_at}.5Z"}
    daemon: Any = docker(State=times, Status="Exited (0) 3 s ago", Labels=service("db"))
    store_config(daemon, tmp_path, was_stopped=was_stopped)
    failures = failures_of(daemon, {})
    await failures._cache.inspect("c1")
    findings = [(finding.code, finding.qualifiers) for finding in await failures.list_findings()]
    assert findings == [("container-not-running", {Qualifier.UNUSED})] * is_reported


async def test_an_unreadable_data_directory_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    daemon: Any = docker("on-failure", State={"ExitCode": 1}, Status="Exited (1) 3 s ago")
    daemon.engine.data_root = str(tmp_path)
    [crash] = await failures_of(daemon, {}).list_findings()
    assert f"the container web was not tested: cannot read in {tmp_path} whether it has crashed" in crash.text

    with monkeypatch.context() as patch:  # root may read every directory
        patch.setattr(Path, "stat", Mock(side_effect=PermissionError))
        _, directory = await failures_of(daemon, {}).list_findings()
    assert f"Docker's directory {tmp_path} was not tested" in directory.text
    assert_replayed("address-not-tested", WARNING, [directory])


async def test_each_of_many_crashed_compose_services_is_an_error(tmp_path: Path) -> None:
    daemon: Any = docker(State={"ExitCode": 137}, Status="Exited (137) 3 s ago", Labels=service("db"))
    store_config(daemon, tmp_path, was_stopped=False)
    call = daemon.engine.call

    async def list_many(method: str, *segments: str, **options: object) -> object:
        response = await call(method, *segments, **options)
        return [{**response[0], "Id": f"c{n}"} for n in range(40)] if segments == ("containers", "json") else response

    daemon.engine.call = list_many
    for number in {*range(40)} - {1}:
        (tmp_path / f"containers/c{number}").symlink_to("c1")
    findings = await failures_of(daemon, {}).list_findings()
    assert len(findings) == 40
    assert_replayed("container-not-running", BROKEN, findings[-1:])


def deploy(projects: Path, **services: object) -> Path:
    (directory := projects / "shop/.weave").mkdir(parents=True)
    (directory / "compose.json").write_text(json.dumps({"services": services}))
    return directory


async def list_workloads(daemon: DockerDaemon, projects: Path) -> list[str]:
    findings = await failures_of(daemon, {}, projects=projects).list_findings()
    return [finding.container.workload for finding in findings if finding.container]


async def test_a_deployed_service_needs_its_containers_until_the_project_is_down(tmp_path: Path) -> None:
    web = {"depends_on": {"migrate": {"condition": "service_completed_successfully"}}}
    directory = deploy(tmp_path, web=web, db={}, migrate={}, debug={"profiles": ["tools"]}, idle={"scale": 0})
    daemon = docker(state="running", Labels=service("web"))
    assert await list_workloads(daemon, tmp_path) == ["shop/db"]
    assert_replayed("container-not-running", BROKEN, await failures_of(daemon, {}, projects=tmp_path).list_findings())
    (directory / "compose.json").unlink()
    assert await list_workloads(daemon, tmp_path) == []


async def test_a_deployment_in_progress_may_lack_containers(tmp_path: Path) -> None:
    directory, daemon = deploy(tmp_path, web={}, db={}), docker(state="created", Labels=service("web"))
    descriptor = os.open(directory, os.O_RDONLY)
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    assert await list_workloads(daemon, tmp_path) == []
    os.close(descriptor)
    (directory / "lease").touch()
    assert await list_workloads(daemon, tmp_path) == []
    os.utime(directory / "lease", (1, 1))
    assert await list_workloads(daemon, tmp_path) == ["shop/web", "shop/db"]


async def test_an_unreadable_release_is_not_tested(tmp_path: Path) -> None:
    (deploy(tmp_path) / "compose.json").write_text("{")
    assert_replayed(
        "address-not-tested", (OK, NOTE), await failures_of(docker(), {}, projects=tmp_path).list_findings()
    )


@pytest.mark.parametrize(
    ("age_s", "dependency", "is_overdue"),
    [
        (60, {"Status": "Up 1 minute"}, True),
        (5, {"Status": "Up 1 minute"}, False),
        (60, {"Status": "Up 1 minute (health: starting)"}, False),
        (60, {"Labels": service("migrate")}, False),
    ],
)
def test_a_created_container_may_wait_for_a_dependency(
    age_s: int, dependency: dict[str, Any], is_overdue: bool
) -> None:
    edges = {"com.docker.compose.depends_on": "db:service_healthy:false,migrate:service_completed_successfully:false"}
    entry = {"Id": "c1", "State": "created", "Labels": service("web") | edges}
    web = parse_container(entry, Inspection(has_restart_policy=True))
    other = parse_container({"Id": "c2", "State": "running", "Labels": service("db"), **dependency})
    assert DesiredState([web, other], {}, ()).is_overdue(web, age_s) is is_overdue


async def test_a_stopped_docker_is_a_warning_only_if_it_has_weave_networks() -> None:
    daemon = DockerDaemon(docker().engine, lambda: False)
    assert await failures_of(daemon, {}).list_findings() == []
    assert_replayed("runtime-unresponsive", WARNING, await failures_of(daemon, {}, lambda: ["mesh"]).list_findings())


@pytest.mark.parametrize(("scope", "count"), [("global", 1), ("host", 0)])
async def test_a_project_that_lacks_the_driver_on_one_host_is_a_warning(scope: str, count: int) -> None:
    labels = {"com.docker.compose.project": "shop", "com.docker.compose.service": "db"}
    networks: Any = [{"Name": "shop_default", "Scope": scope}]
    daemon = docker(network="shop_default", state="running", Labels=labels)
    findings = await failures_of(daemon, {}, tuple, lambda: networks).list_findings()
    assert [finding.code for finding in findings] == ["container-outside-weave"] * count


async def test_an_unusable_network_is_an_error_while_it_exists() -> None:
    [finding] = await failures_of(docker(), {"n1": "its subnet is taken", "removed": "too"}).list_findings()
    assert_replayed("docker-network-unusable", BROKEN, [finding])


async def test_a_refused_network_is_reported_until_the_next_success() -> None:
    failures = failures_of(docker(), {})
    failures.record_response("NetworkDriver.CreateNetwork", {"NetworkID": "n2"}, "the subnets overlap")
    failures.record_response("IpamDriver.ReleasePool", {}, "")
    assert_replayed("docker-network-refused", WARNING, await failures.list_findings())
    failures.record_response("NetworkDriver.CreateNetwork", {"NetworkID": "n3"}, "")
    assert await failures.list_findings() == []


async def test_the_refusal_of_a_removed_container_expires(autojump_clock: MockClock) -> None:
    failures = failures_of(docker(), {})
    failures.record_response("NetworkDriver.Join", {"NetworkID": "n1"}, "the MAC is in use")
    assert_replayed("docker-join-refused", WARNING, await failures.list_findings())
    await trio.sleep(RECENT_S)
    assert await failures.list_findings() == []


async def test_a_container_that_cannot_be_inspected_is_not_tested() -> None:
    assert_replayed("address-not-tested", WARNING, await failures_of(docker(State=None), {}).list_findings())


@pytest.mark.parametrize("is_from_compose", [False, True])
async def test_only_composes_containers_must_stay_in_their_first_network(is_from_compose: bool) -> None:
    labels = {"com.docker.compose.project": "shop", "com.docker.compose.service": "web"} if is_from_compose else {}
    daemon = docker(network="bridge", state="running", HostConfig={"NetworkMode": "mesh"}, Labels=labels)
    assert len(await failures_of(daemon, {}).list_findings()) == is_from_compose


async def test_a_further_network_is_missing_until_its_join_succeeds() -> None:
    daemon = docker(network="bridge", state="running")
    failures = failures_of(daemon, {})
    daemon.on_joining(JoiningContainer("c1", "web", {}, None, (), is_running=False, is_network_internal=False), "n1")
    failures.handle_event(ContainerEvent("network-connect", "c1", "n2"))
    assert_replayed("container-network-missing", WARNING, await failures.list_findings())
    failures.handle_event(ContainerEvent("network-connect", "c1", "n1"))
    assert await failures.list_findings() == []


@pytest.mark.parametrize(
    ("exit_codes", "run_s", "uptime_s", "is_looping"),
    [
        ((1, 1), 0.1, 9, True),
        ((1, 1), 0.1, 11, False),
        ((1, 137), 45, 60, True),
        ((1, 1), 3600, 1, False),
        ((0, 1), 1, 1, False),
        ((1, 1, 0), 1, 1, False),
        ((0, 0, 0), 20, 1, False),
    ],
)
async def test_a_running_container_may_be_in_a_restart_loop(
    exit_codes: tuple[int, ...], run_s: float, uptime_s: float, is_looping: bool, mock_clock: MockClock
) -> None:
    failures = failures_of(docker(state="running", RestartCount=len(exit_codes)), {})
    await failures._cache.inspect("c1")
    for exit_code in exit_codes:
        failures.handle_event(ContainerEvent("start", "c1"))
        mock_clock.jump(run_s)
        die = {"Action": "die", "Actor": {"ID": "c1", "Attributes": {"exitCode": str(exit_code)}}}
        failures.handle_event(parse_event(json.dumps(die).encode()))
    failures.handle_event(ContainerEvent("start", "c1"))
    mock_clock.jump(uptime_s)
    assert [finding.code for finding in await failures.list_findings()] == ["container-not-running"] * is_looping


async def test_a_container_in_its_start_period_is_still_starting() -> None:
    daemon = docker(state="running", Status="Up 2 minutes (health: starting)")
    assert [finding.code for finding in await failures_of(daemon, {}).list_findings()] == ["still-starting"]
