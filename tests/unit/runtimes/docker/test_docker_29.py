"""Replay Docker 29.7's API responses, and the records of its network database.

The networks were created without a subnet, with a subnet, with a subnet and a gateway, and with a subnet of weave's
range. The container could not start because its published port was taken, and was then started again.
"""

import json
import os
from pathlib import Path
from typing import Any

import pytest
from trio.testing import MockClock

from tests.unit.codes.assertions import assert_replayed
from tests.unit.controllers.host import RANGE, fake_host
from tests.unit.controllers.networks.host import build_networks
from tests.unit.runtimes.docker.cached import failures_of
from tests.unit.runtimes.docker.driver_host import FakeEngine
from weave.api.diagnosis.severity import BROKEN, WARNING
from weave.controllers.networks.subnets import choose_subnet
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.client.network_store import DATABASE
from weave.runtimes.docker.driver.creation import NetworkProvisioner

RECORDED = json.loads(Path(__file__).with_name("docker_29.json").read_text(encoding="utf-8"))
RECORDS = "".join(RECORDED["database records"].values()).encode("latin-1")
AUTOMATIC = str(choose_subnet(RECORDED["networks"]["automatic"]["Name"], RANGE, [], []))


class RecordedEngine(FakeEngine):
    """Docker 29 with one network."""

    daemon_pid = os.getpid()

    def __init__(self, network: dict[str, Any], *containers: dict[str, object]) -> None:
        super().__init__()
        self.networks[network["Id"]] = network
        self.containers += containers

    async def inspect(self, *_segments: str, **_options: object) -> dict[str, object]:
        return {"Name": "/second", **RECORDED["inspected after a failed start"]}


async def provision(name: str, data_root: Path, database: bytes) -> tuple[list[object], str]:
    """Return the IPAM configuration with which a network is recreated, and the reason why it is unusable."""
    (data_root / DATABASE).parent.mkdir(parents=True)
    (data_root / DATABASE).write_bytes(database)
    engine = RecordedEngine(RECORDED["networks"][name])
    engine.info = {"DockerRootDir": str(data_root)}
    async with fake_host() as home:
        provisioner = NetworkProvisioner(DockerDaemon(engine), build_networks(home))
        await provisioner.provision(*engine.networks)
    created: list[Any] = engine.created
    return [pool for body in created for pool in body["IPAM"]["Config"]], "".join(
        provisioner.unusable_networks.values()
    )


@pytest.mark.parametrize(("name", "subnet"), [("automatic", AUTOMATIC), ("in-range", "10.32.0.64/28")])
async def test_dockers_own_choices_are_dropped(
    name: str, subnet: str, tmp_path: Path, autojump_clock: MockClock
) -> None:
    assert await provision(name, tmp_path, RECORDS) == ([{"Subnet": subnet}], "")


@pytest.mark.parametrize("name", ["chosen", "gateway"])
async def test_a_chosen_subnet_is_never_replaced(name: str, tmp_path: Path, autojump_clock: MockClock) -> None:
    pools, reason = await provision(name, tmp_path, RECORDS)
    assert (pools, "is not part of weave's range" in reason) == ([], True)


@pytest.mark.parametrize("database", [b"", RECORDS[:200]], ids=["empty", "truncated"])
async def test_an_unreadable_database_is_logged(
    database: bytes, tmp_path: Path, caplog: pytest.LogCaptureFixture, autojump_clock: MockClock
) -> None:
    assert await provision("automatic", tmp_path, database) == ([{"Subnet": AUTOMATIC}], "")
    assert "cannot find out whether the user has set" in caplog.text


async def test_a_failed_start_is_reported_with_the_advice_to_recreate_the_container() -> None:
    engine = RecordedEngine(RECORDED["weave network"], RECORDED["listed after a failed start"])
    [finding] = await failures_of(DockerDaemon(engine), {}).list_findings()
    assert_replayed("container-start-failed", BROKEN, [finding])
    assert ("shop_default" in finding.cause, "recreate" in finding.remedy) == (True, True)


async def test_a_container_that_runs_without_its_network_is_reported() -> None:
    engine = RecordedEngine(RECORDED["weave network"], RECORDED["listed after the next start"])
    assert_replayed("container-network-missing", WARNING, await failures_of(DockerDaemon(engine), {}).list_findings())
