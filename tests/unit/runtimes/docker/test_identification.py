"""A container is closed while its labels are unknown, and is identified whenever Docker lists its endpoint."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from tests.unit.controllers.host import FakeHost, fake_host
from tests.unit.runtimes.docker.driver_host import ENDPOINT, FakeEngine, join, made
from weave.api.control import AttachSpec
from weave.model.containers.labels import LABELS_UNKNOWN, MAX_LABELS, Labels
from weave.model.containers.policy_labels import ALLOW_LABEL, EGRESS_LABEL
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.driver.network import DockerDriver
from weave.system.reconciler import running_reconcilers

UNKNOWN = {LABELS_UNKNOWN: "true"}
CLOSED = {**UNKNOWN, ALLOW_LABEL: "", EGRESS_LABEL: ""}
LABELS = {ALLOW_LABEL: "web"}


class SilentDocker(FakeEngine):
    """Docker that calls the driver, but does not answer on its API socket."""

    def __init__(self, *, is_new: bool) -> None:
        super().__init__()
        self.is_silent, self.is_new = True, is_new

    def serve(self, labels: Labels = LABELS, mac: str = "") -> None:
        networks = {"shop": {"EndpointID": ENDPOINT, "MacAddress": mac}}
        entry = {"Id": "c0ffee", "Names": ["/db"], "State": "running", "Labels": labels}
        self.containers = [{**entry, "NetworkSettings": {"Networks": networks}}]
        self.is_silent = False


@asynccontextmanager
async def running_driver(host: FakeHost, docker: SilentDocker) -> AsyncIterator[DockerDriver]:
    daemon = DockerDaemon(docker, lambda: not docker.is_silent, lambda: docker.is_new)  # type: ignore[arg-type]
    driver = made(host, docker, daemon=daemon)
    async with trio.open_nursery() as nursery:
        await nursery.start(driver.run)
        yield driver
        nursery.cancel_scope.cancel()


def only_container(host: FakeHost) -> tuple[str, Labels]:
    [attachment] = host.containers.attachments()
    return attachment.container, attachment.all_labels


def identification_error() -> str | None:
    return next(reconciler.error for reconciler in running_reconcilers() if reconciler.name == "docker-identity")


@pytest.mark.parametrize(("is_new", "labels"), [(True, UNKNOWN), (False, CLOSED)])
async def test_only_a_starting_docker_leaves_a_container_open_on_a_host_without_labels(
    autojump_clock: MockClock, is_new: bool, labels: Labels
) -> None:
    docker = SilentDocker(is_new=is_new)
    async with fake_host() as host, running_driver(host, docker) as driver:
        await join(driver)
        assert only_container(host)[1] == labels
        await trio.sleep(120)
        assert (only_container(host)[1], identification_error() is None) == (labels, is_new)
        docker.serve()
        await trio.sleep(10)
        assert (only_container(host), identification_error()) == (("c0ffee", LABELS), None)


async def test_a_restarted_router_closes_and_then_identifies_a_stored_attachment(autojump_clock: MockClock) -> None:
    docker = SilentDocker(is_new=True)
    async with fake_host() as host:
        async with running_driver(host, docker) as driver:
            await join(driver)
        docker.is_new = False
        async with running_driver(host, docker):
            await trio.sleep(10)
            assert only_container(host)[1] == CLOSED
            docker.serve()
            await trio.sleep(10)
            assert only_container(host) == ("c0ffee", LABELS)


async def test_a_further_interface_of_an_identified_container_gets_its_labels(autojump_clock: MockClock) -> None:
    docker = SilentDocker(is_new=False)
    async with fake_host() as host, running_driver(host, docker) as driver:
        await join(driver)
        docker.serve()
        await trio.sleep(10)
        docker.is_silent = True
        await join(driver, ENDPOINT[:-1] + "f")  # the same sandbox
        assert [(row.container, row.labels) for row in host.containers.attachments()] == [("c0ffee", LABELS)] * 2


async def test_a_container_with_too_many_labels_is_closed_and_reported(autojump_clock: MockClock) -> None:
    docker = SilentDocker(is_new=True)
    async with fake_host() as host, running_driver(host, docker) as driver:
        await join(driver)
        docker.serve({f"key{number}": "value" for number in range(MAX_LABELS + 1)})
        await trio.sleep(10)
        assert only_container(host)[1] == CLOSED
        assert "labels" in str(identification_error()).rpartition(": ")[2]


@pytest.mark.parametrize("is_driver_interface", [True, False])
async def test_an_interface_without_a_record_gets_dockers_labels_unless_weave_attach_created_it(
    autojump_clock: MockClock, is_driver_interface: bool
) -> None:
    docker = SilentDocker(is_new=False)
    async with fake_host() as host:
        attachment = await host.containers.attach(AttachSpec("c0ffee", Path("/proc/1/ns/net"), labels=UNKNOWN))
        docker.serve(mac=attachment.mac if is_driver_interface else "02:42:ac:11:00:02")
        async with running_driver(host, docker):
            await trio.sleep(1)
            assert only_container(host)[1] == (LABELS if is_driver_interface else UNKNOWN)
