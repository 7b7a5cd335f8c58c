"""`weave check` reports Docker's failed starts, and the networks that the driver has refused."""

from datetime import UTC, datetime
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.unit.codes.assertions import assert_replayed
from tests.unit.features.runtimes.docker.late_start_engine import Engine
from weave.api.severity import BROKEN, WARNING, Severity
from weave.features.runtimes.docker.daemon import DockerDaemon
from weave.features.runtimes.docker.driver.ipam import DEFERRED
from weave.features.runtimes.docker.engine import JoiningContainer
from weave.features.runtimes.docker.events import ContainerEvent
from weave.features.runtimes.docker.failures import RECENT_S, DockerFailures

ERROR = "driver failed programming external connectivity:\n port is already allocated"


def docker(policy: str = "no", error: str = "", network: str = "mesh", **description: Any) -> DockerDaemon:
    engine: Any = Engine(policy, error, network)
    engine.container |= {"Names": ["/web"], "Created": "2020-01-01T00:00:00.123456789Z", **description}
    return DockerDaemon(engine)


@pytest.mark.parametrize(
    ("policy", "error", "verdict"), [("always", ERROR, BROKEN), ("no", ERROR, WARNING), ("always", DEFERRED, WARNING)]
)
async def test_a_failed_start_is_an_error_if_the_container_must_run(policy: str, error: str, verdict: Severity) -> None:
    assert_replayed("container-start-failed", verdict, await DockerFailures(docker(policy, error), {}).list_findings())


async def test_a_recent_failed_start_is_an_error() -> None:
    failures = DockerFailures(docker(error=ERROR, Created=datetime.now(UTC).isoformat()), {})
    assert_replayed("container-start-failed", BROKEN, await failures.list_findings())


@pytest.mark.parametrize(
    "changes", [{}, {"error": ERROR, "network": "bridge"}, {"State": {"Error": "no such file", "ExitCode": 127}}]
)
async def test_other_stopped_containers_are_not_reported(changes: dict[str, Any]) -> None:
    assert await DockerFailures(docker("always", **changes), {}).list_findings() == []


async def test_an_unusable_network_is_an_error_while_it_exists() -> None:
    [finding] = await DockerFailures(docker(), {"n1": "its subnet is taken", "removed": "too"}).list_findings()
    assert_replayed("docker-network-unusable", BROKEN, [finding])


async def test_a_refused_network_is_reported_until_the_next_success() -> None:
    failures = DockerFailures(docker(), {})
    failures.record_response("NetworkDriver.CreateNetwork", {"NetworkID": "n2"}, "the subnets overlap")
    failures.record_response("IpamDriver.ReleasePool", {}, "")
    assert_replayed("docker-network-refused", WARNING, await failures.list_findings())
    failures.record_response("NetworkDriver.CreateNetwork", {"NetworkID": "n3"}, "")
    assert await failures.list_findings() == []


async def test_the_refusal_of_a_removed_container_expires(autojump_clock: MockClock) -> None:
    failures = DockerFailures(docker(), {})
    failures.record_response("NetworkDriver.Join", {"NetworkID": "n1"}, "the MAC is in use")
    assert_replayed("docker-join-refused", WARNING, await failures.list_findings())
    await trio.sleep(RECENT_S)
    assert await failures.list_findings() == []


async def test_a_container_that_cannot_be_inspected_is_not_tested() -> None:
    assert_replayed("address-not-tested", WARNING, await DockerFailures(docker(State=None), {}).list_findings())


@pytest.mark.parametrize("is_from_compose", [False, True])
async def test_only_composes_containers_must_stay_in_their_first_network(is_from_compose: bool) -> None:
    labels = {"com.docker.compose.project": "shop", "com.docker.compose.service": "web"} if is_from_compose else {}
    daemon = docker(network="bridge", State="running", HostConfig={"NetworkMode": "mesh"}, Labels=labels)
    assert len(await DockerFailures(daemon, {}).list_findings()) == is_from_compose


async def test_a_further_network_is_missing_until_its_join_succeeds() -> None:
    daemon = docker(network="bridge", State="running")
    failures = DockerFailures(daemon, {})
    daemon.on_joining(JoiningContainer("c1", "web", {}, None, (), is_running=False, is_network_internal=False), "n1")
    await failures.handle_event(ContainerEvent("network-connect", "c1", "n2"))
    assert_replayed("container-network-missing", WARNING, await failures.list_findings())
    await failures.handle_event(ContainerEvent("network-connect", "c1", "n1"))
    assert await failures.list_findings() == []
