"""The init container of Compose's `pre_start` gets the policy labels of its service."""

from dataclasses import replace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from store.memory import MemoryStore
from tests.unit.controllers.host import fake_host
from tests.unit.runtimes.docker.cached import cache_of
from tests.unit.runtimes.docker.driver_host import ENDPOINT, POOL, FakeEngine, call, made
from weave.errors import EnvironmentFailure
from weave.model.containers.labels import LABELS_UNKNOWN, Labels
from weave.model.containers.policy_labels import read_policy_labels
from weave.runtimes.docker.client.engine import JoiningContainer
from weave.runtimes.docker.containers.images import LabelOriginRecord
from weave.runtimes.docker.driver.policy_labels import read_start_labels
from weave.system.reconciler import BURST_DEBOUNCE_S

INIT = {
    "com.docker.compose.project": "shop",
    "com.docker.compose.service": "agent",
    "com.docker.compose.version": "5.3.0",
}
POLICY = {"weave.egress": "192.0.2.1:80"}
REPLICA = {**INIT, "com.docker.compose.config-hash": "1", "com.docker.compose.oneoff": "False", "app": "agent"}
OPEN = {"weave.egress": "proxy"}


def entry(name: str, labels: Labels, state: str = "created", created: int = 1) -> dict[str, object]:
    return {"Id": name, "Names": [f"/{name}"], "Labels": labels, "State": state, "Created": created, "ImageID": "i"}


class ComposeEngine(FakeEngine):
    """Docker while it starts the init container."""

    def __init__(self, *others: dict[str, object], labels: Labels = INIT, image_labels: Labels | None = None) -> None:
        super().__init__()
        self.containers = [entry("c0ffee", labels), *others]
        self.labels = labels
        self.image_labels = image_labels
        self.fails_to_list = False

    async def find_container_by_endpoint(self, network: str, endpoint: str) -> JoiningContainer:
        return replace(await super().find_container_by_endpoint(network, endpoint), labels=self.labels)

    async def inspect(self, *segments: str, **options: object) -> dict[str, object]:
        return {**await super().inspect(*segments, **options), "Config": {"Labels": self.image_labels}}

    async def call(self, method: str, *segments: str, **options: Any) -> object:
        if self.fails_to_list and segments == ("containers", "json"):
            raise EnvironmentFailure("timed out")
        return await super().call(method, *segments, **options)


async def start(engine: Any) -> Labels:
    joining = await engine.find_container_by_endpoint("network", "endpoint")
    origins = LabelOriginRecord(engine, cache_of(engine), MemoryStore())
    return await read_start_labels(engine, origins, joining, joining.labels)


@pytest.mark.parametrize(
    ("labels", "others", "inherited"),
    [
        (INIT, [entry("agent", REPLICA | POLICY)], POLICY),
        (INIT | {"com.docker.compose.version": ""}, [entry("agent", REPLICA | POLICY)], POLICY),
        (INIT, [entry("old", REPLICA | OPEN, "exited"), entry("agent", REPLICA | POLICY, created=2)], POLICY),
        (INIT, [entry("run", REPLICA | POLICY | {"com.docker.compose.oneoff": "True"})], {}),
        (INIT, [entry("agent", REPLICA | POLICY, "running")], {}),
        (INIT | {"com.docker.compose.version": "2.39.1"}, [entry("agent", REPLICA | POLICY)], {}),
        (REPLICA, [entry("agent", REPLICA | POLICY, created=2)], {}),
    ],
    ids=[
        "init container",
        "unversioned Compose",
        "newest replica",
        "one-off",
        "service runs",
        "older Compose",
        "replica",
    ],
)
async def test_only_an_init_container_inherits_and_only_the_policy_labels(
    labels: dict[str, str], others: list[dict[str, object]], inherited: dict[str, str]
) -> None:
    engine: Any = ComposeEngine(*others, labels=labels)
    assert await start(engine) == labels | inherited


@pytest.mark.parametrize(("image_labels", "expected"), [(OPEN, POLICY), (None, OPEN)])
async def test_the_label_of_the_service_replaces_only_that_of_the_image(
    image_labels: Labels | None, expected: Labels
) -> None:
    engine: Any = ComposeEngine(entry("agent", REPLICA | POLICY), labels=INIT | OPEN, image_labels=image_labels)
    assert read_policy_labels(await start(engine)) == expected


@pytest.mark.parametrize("is_late", [False, True])
async def test_an_init_container_is_restricted_from_its_start(autojump_clock: MockClock, is_late: bool) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine = ComposeEngine(entry("agent", REPLICA | POLICY), labels=INIT | OPEN, image_labels=OPEN)
        driver = made(home, engine)
        await nursery.start(driver.run)
        engine.address = str((await call(driver, "IpamDriver.RequestAddress", PoolID=POOL))["Address"])
        engine.fails_to_list = is_late
        await call(driver, "NetworkDriver.Join", NetworkID="n", EndpointID=ENDPOINT, SandboxKey="/s")
        [joined] = home.containers.attachments()
        assert read_policy_labels(joined.labels) == ({"weave.allow": "", "weave.egress": ""} if is_late else POLICY)
        assert (LABELS_UNKNOWN in joined.labels) == is_late, "`weave check` reports this mark as labels-unknown"
        engine.fails_to_list = False
        await trio.sleep(2 * BURST_DEBOUNCE_S)
        [resynced] = home.containers.attachments()
        assert read_policy_labels(resynced.labels) == POLICY
        assert LABELS_UNKNOWN not in resynced.labels
        nursery.cancel_scope.cancel()
