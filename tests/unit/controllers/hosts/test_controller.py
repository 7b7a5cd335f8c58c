"""The directory forgets a dead host, unless a component needs that host."""

from contextlib import nullcontext

import pytest
import trio
from trio.testing import MockClock

from store import MemoryStore
from tests.unit.controllers.host import FakeMesh
from tests.unit.controllers.presence.fakes import ScriptedPresence
from weave.controllers.disk import BackgroundStoreWriter
from weave.controllers.hosts import controller as hosts
from weave.controllers.hosts.directory import HostRecord
from weave.controllers.synced import InitialGossipSync
from weave.hooks import Hook
from weave.mesh.limits import FORGET_AFTER_S
from weave.model.names import PeerName

LOCAL, NEEDED, OTHER = map(PeerName, ("p1", "p2", "p3"))


async def test_a_needed_host_outlasts_the_memory_of_the_mesh(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hosts, "Netlink", nullcontext)
    monkeypatch.setattr(hosts.inspection, "list_addresses", lambda _netlink: [])
    monkeypatch.setattr(FakeMesh, "removed_peers", lambda _mesh: frozenset(), raising=False)
    store = MemoryStore()
    controller = hosts.HostController(
        FakeMesh(),
        ScriptedPresence(LOCAL),
        "h1",
        "weave",
        targets=(),
        store=store,
        persister=BackgroundStoreWriter(store),
        synced=InitialGossipSync(LOCAL, expects_peers=False),
        ring_owners=tuple,
        on_changed=Hook(),
        stop_dialling=Hook(),
    )
    controller.directory.restore({peer: HostRecord(peer, frozenset()) for peer in (NEEDED, OTHER)})
    controller.needed_hosts.subscribe(lambda: [NEEDED])
    await trio.sleep(FORGET_AFTER_S + 1)
    await controller._merge_peer_records()
    assert controller.nicknames().keys() & {NEEDED, OTHER} == {NEEDED}
