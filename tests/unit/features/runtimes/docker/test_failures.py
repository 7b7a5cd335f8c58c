"""`weave check` reports Docker's failed starts, and the networks that the driver has refused."""

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock

from tests.unit.codes.assertions import assert_replayed
from tests.unit.features.runtimes.docker.cached import failures_of
from tests.unit.features.runtimes.docker.late_start_engine import Engine
from weave.api.findings import Severity
from weave.api.severity import BROKEN, WARNING
from weave.features.runtimes.docker.daemon import DockerDaemon
from weave.features.runtimes.docker.driver.ipam import DEFERRED
from weave.features.runtimes.docker.engine import JoiningContainer
from weave.features.runtimes.docker.events import ContainerEvent
from weave.features.runtimes.docker.failures import RECENT_S

ERROR = "driver failed programming external connectivity:\n port is already allocated"


def docker(policy: str = "no", error: str = "", network: str = "mesh", **description: Any) -> DockerDaemon:
    engine: Any = Engine(policy, error, network)
    engine.container |= {"Names": ["/web"], "Created": "2020-01-01T00:00:00.123456789Z", **description}
    return DockerDaemon(engine)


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
    failures = failures_of(docker(error=ERROR, Created=datetime.now(UTC).isoformat()), {})
    assert_replayed("container-start-failed", BROKEN, await failures.list_findings())


@pytest.mark.parametrize(
    "changes", [{}, {"error": ERROR, "network": "bridge"}, {"State": {"Error": "no such file", "ExitCode": 127}}]
)
async def test_other_stopped_containers_are_not_reported(changes: dict[str, Any], tmp_path: Path) -> None:
    daemon = docker("always", **changes)
    store_config(daemon, tmp_path, was_stopped=True)
    assert await failures_of(daemon, {}).list_findings() == []


async def test_a_restart_loop_is_a_warning() -> None:
    findings = await failures_of(docker(State="restarting", Status="Restarting (1) 3 s ago"), {}).list_findings()
    assert_replayed("container-not-running", WARNING, findings)


@pytest.mark.parametrize(
    ("policy", "exit_code", "was_stopped", "is_reported"),
    [
        ("on-failure", 1, False, True),
        ("on-failure", 1, True, False),
        ("on-failure", 0, False, False),
        ("no", 1, False, False),
    ],
)
async def test_only_a_crash_of_a_declared_container_is_a_warning(
    policy: str, exit_code: int, was_stopped: bool, is_reported: bool, tmp_path: Path
) -> None:
    daemon: Any = docker(policy, State={"ExitCode": exit_code}, Status=f"Exited ({exit_code}) 3 s ago")
    store_config(daemon, tmp_path, was_stopped=was_stopped)
    findings = await failures_of(daemon, {}).list_findings()
    assert [finding.code for finding in findings] == ["container-not-running"] * is_reported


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


@pytest.mark.parametrize(("status", "count"), [("Exited (0) 3 s ago", 0), ("Exited (1) 3 s ago", 1)])
async def test_a_possible_crash_beyond_the_limit_is_reported(
    status: str, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weave.features.runtimes.docker.failures.MAX_INSPECTED", 0)
    findings = await failures_of(docker(Status=status), {}).list_findings()
    assert [finding.code for finding in findings] == ["address-not-tested"] * count


async def test_a_stopped_docker_is_a_warning_only_if_it_has_weave_networks() -> None:
    daemon = DockerDaemon(docker().engine, lambda: False)
    assert await failures_of(daemon, {}).list_findings() == []
    assert_replayed("runtime-unresponsive", WARNING, await failures_of(daemon, {}, lambda: ["mesh"]).list_findings())


@pytest.mark.parametrize(("scope", "count"), [("global", 1), ("host", 0)])
async def test_a_project_that_lacks_the_driver_on_one_host_is_a_warning(scope: str, count: int) -> None:
    labels = {"com.docker.compose.project": "shop", "com.docker.compose.service": "db"}
    networks: Any = [{"Name": "shop_default", "Scope": scope}]
    daemon = docker(network="shop_default", State="running", Labels=labels)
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
    daemon = docker(network="bridge", State="running", HostConfig={"NetworkMode": "mesh"}, Labels=labels)
    assert len(await failures_of(daemon, {}).list_findings()) == is_from_compose


async def test_a_further_network_is_missing_until_its_join_succeeds() -> None:
    daemon = docker(network="bridge", State="running")
    failures = failures_of(daemon, {})
    daemon.on_joining(JoiningContainer("c1", "web", {}, None, (), is_running=False, is_network_internal=False), "n1")
    failures.handle_event(ContainerEvent("network-connect", "c1", "n2"))
    assert_replayed("container-network-missing", WARNING, await failures.list_findings())
    failures.handle_event(ContainerEvent("network-connect", "c1", "n1"))
    assert await failures.list_findings() == []


@pytest.mark.parametrize(
    ("status", "restarts", "expected"),
    [
        ("Up Less than a second", 5, ["container-not-running"]),
        ("Up 29 seconds", 2, ["container-not-running"]),
        ("Up 3 seconds", 1, []),
        ("Up 30 seconds", 5, []),
        ("Up 2 minutes (health: starting)", 0, ["still-starting"]),
    ],
)
async def test_a_running_container_may_be_in_a_restart_loop(status: str, restarts: int, expected: list[str]) -> None:
    findings = await failures_of(docker(State="running", Status=status, RestartCount=restarts), {}).list_findings()
    assert [finding.code for finding in findings] == expected
