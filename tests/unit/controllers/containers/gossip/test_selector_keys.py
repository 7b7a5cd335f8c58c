"""A label of Traefik's configuration leaves its host only while a selector names it."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from tests.unit.controllers.host import FakeHost, FakeMesh, fake_host, fake_router, spec
from weave.controllers.component import restore_component_states, start_component_tasks
from weave.controllers.containers.gossip.selector_keys import FEATURE, SelectorKeyController
from weave.controllers.containers.records import read_attachments
from weave.controllers.containers.runtime_labels import labels_for_policy_selectors
from weave.errors import LocalError
from weave.hooks import Hook
from weave.model.containers.labels import LABELS_UNKNOWN, MAX_LABELS, Labels, check_labels

KEY = "traefik.http.routers.admin.entrypoints"
TOKENS = {f"traefik.tcp.middlewares.m{number}.token": "s3cret" for number in range(2 * MAX_LABELS)}
LABELS = labels_for_policy_selectors({"app": "admin", KEY: "internal", **TOKENS})
WITHHELD, SELECTED = {"app": "admin"}, {"app": "admin", KEY: "internal"}
SYNCED: Any = SimpleNamespace(is_finished=lambda: True, wait=trio.lowlevel.checkpoint)


class MeshWithPeer(FakeMesh):
    def __init__(self) -> None:
        self.on_peers_changed = Hook[[]]()
        self.advertised: dict[str, object] = {}
        self.add_features, self.set_feature = self.advertised.update, self.advertised.__setitem__
        self.peer = SimpleNamespace(is_self=False, features={FEATURE: []})

    def peers(self) -> list[Any]:
        return [self.peer]


@asynccontextmanager
async def running(host: FakeHost) -> AsyncIterator[tuple[SelectorKeyController, Any]]:
    mesh: Any = MeshWithPeer()
    keys = SelectorKeyController(host.store, [mesh], host.containers, SYNCED, lambda: False)
    await restore_component_states(keys.component.parts)
    await host.containers.recovery.reconcile_after_restart()
    async with trio.open_nursery() as nursery:
        await start_component_tasks(nursery, [keys.component])
        if not host.containers.attachments():
            await host.containers.attach(replace(spec(), labels=LABELS))
        yield keys, mesh
        nursery.cancel_scope.cancel()


async def gossiped(host: FakeHost) -> Labels:
    await trio.sleep(1)
    [endpoint] = [row for row in host.endpoint_publisher.local_endpoints() if row.container == "blue"]
    assert [row.labels for row in await read_attachments(host.store)] == [endpoint.labels]
    return check_labels(endpoint.labels)


async def test_a_label_is_gossiped_while_a_feature_selects_on_it(autojump_clock: object) -> None:
    async with fake_host() as host, running(host) as (keys, _):
        assert await gossiped(host) == WITHHELD
        for named, expected in ([KEY, "app"], SELECTED), ([], WITHHELD):
            keys.set_feature_keys("egress", named)
            assert await gossiped(host) == expected


async def test_a_label_for_the_policy_of_a_peer_stays_while_its_keys_are_unknown(autojump_clock: object) -> None:
    async with fake_host() as host, running(host) as (_, mesh):
        for advertised, expected in ([KEY], SELECTED), (None, SELECTED), ([7], SELECTED), ([], WITHHELD):
            mesh.peer.features[FEATURE] = advertised
            mesh.on_peers_changed()
            assert await gossiped(host) == expected


async def test_the_keys_of_policies_and_the_withheld_labels_outlast_a_restart(autojump_clock: object) -> None:
    async with fake_host() as host:
        async with running(host) as (keys, _):
            keys.set_policy_keys([KEY])
            await trio.sleep(1)
        async with fake_router(host.store, host.kernel, host.copies) as restarted, running(restarted) as (_, mesh):
            assert (await gossiped(restarted), mesh.advertised) == (SELECTED, {FEATURE: [KEY]})
            assert restarted.containers.attachments()[0].all_labels == LABELS


async def test_a_container_fails_closed_while_its_selected_labels_exceed_the_limit(autojump_clock: object) -> None:
    async with fake_host() as host, running(host) as (keys, _):
        keys.set_policy_keys([*TOKENS])
        assert {LABELS_UNKNOWN, "app"} <= (await gossiped(host)).keys()
        keys.set_policy_keys([])
        assert await gossiped(host) == WITHHELD
        with pytest.raises(LocalError, match="at most 8192 characters"):
            keys.set_policy_keys([f"traefik.http.routers.r{number}.rule" for number in range(400)])


async def test_other_keys_of_selectors_are_known_but_not_advertised(autojump_clock: object) -> None:
    async with fake_host() as host, running(host) as (keys, mesh):
        keys.set_policy_keys(["team", KEY])
        keys.set_feature_keys("services", ["zone"])
        await gossiped(host)
        assert keys.all_keys == {"team", "zone", KEY}
        assert mesh.advertised == {FEATURE: [KEY]}, "as 4.0.0 requires"
