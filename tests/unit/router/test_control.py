"""Control API operations on routers with unusual components: no IPAM, other clusters, duplicate nicknames."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import MockClock

from store import MemoryStore
from tests.unit.controllers.presence.fakes import ScriptedPresence
from tests.unit.controllers.presence.snapshots import connected_presence
from weave.api.errors import Conflict, RouterNotReady
from weave.api.presence import RMPEER_DEADLINE_S, HostState
from weave.controllers.presence.observations import RESTART_KIND
from weave.errors import LocalError
from weave.ipam.encoding.entries import encode_free_space
from weave.mesh.limits import HOST_DEAD_AFTER_S
from weave.router.control import RouterControl


@pytest.fixture
def components() -> Any:
    """The components of a router without peers."""
    components = Mock(state_store=MemoryStore(), settings=SimpleNamespace(port=6783))
    components.core = components
    components.hosts.nicknames = components.mesh.core.nicknames = dict
    components.ipam_controller.ring_owners = set
    components.presence.current = connected_presence("me")
    components.mesh.core.is_local_peer_cloned.return_value = False
    components.store_writer.reconciler.reconcile_now = AsyncMock()
    return components


async def test_a_forgotten_target_is_not_dialled_as_a_peer_of_another_cluster(components: Any) -> None:
    await RouterControl(components, Mock()).forget_peer_targets(["192.0.2.7"])
    components.mesh.remove_dial_targets.assert_called_once_with(["192.0.2.7"])
    components.inter_cluster.remove_dial_targets.assert_called_once_with(["192.0.2.7"])


async def test_a_duplicate_nickname_selects_a_peer_only_if_exactly_one_is_dead(components: Any) -> None:
    components.hosts.nicknames = lambda: {"new": "h1", "old": "h1"}
    owners = [SimpleNamespace(peer=peer) for peer in ("new", "old")]
    ipam = components.ipam
    ipam.views.return_value = [SimpleNamespace(owners=owners)]
    ipam.take_over_ranges = AsyncMock()
    control = RouterControl(components, Mock())
    with pytest.raises(Conflict, match="2 peers are called h1: new, old"):
        await control.take_over_ranges("h1")
    components.presence.current = connected_presence("new")
    await control.take_over_ranges("h1")
    ipam.take_over_ranges.assert_awaited_once_with("old")
    components.mesh.remove_peer.assert_called_once_with("old")


async def test_rmpeer_without_ipam_removes_only_an_unreachable_host_without_a_ring(
    components: Any, autojump_clock: MockClock
) -> None:
    components.ipam = None
    components.hosts.nicknames = lambda: {"up": "h1", "in-ring": "h2", "plain": "h3"}
    components.presence.current = connected_presence("up")
    hint = SimpleNamespace(key=b"free4", value=encode_free_space(bytes(8), 3))
    components.mesh.core.gossip_entries_of = lambda _channel, peer: [hint] if peer == "in-ring" else []
    control = RouterControl(components, Mock())
    for nickname, error in (("h1", "is reachable"), ("h2", "on a host that does")):
        with pytest.raises(LocalError, match=error):
            await control.take_over_ranges(nickname)
    assert await control.take_over_ranges("h3") == 0
    components.mesh.remove_peer.assert_called_once_with("plain")


@pytest.mark.parametrize(("state", "error"), [(HostState.UP, "still answers"), (HostState.RESTARTING, "is restarting")])
async def test_rmpeer_refuses_a_host_that_is_alive_without_its_router(
    components: Any, autojump_clock: MockClock, state: HostState, error: str
) -> None:
    components.ipam = None
    components.mesh.core.gossip_entries_of.return_value = []
    components.presence.current = replace(components.presence.current, states={"alive": state})
    control = RouterControl(components, Mock())
    with pytest.raises(Conflict, match=error):
        await control.take_over_ranges("alive")
    assert await control.take_over_ranges("alive", force=True) == 0


@pytest.fixture
async def presence(components: Any, nursery: trio.Nursery) -> ScriptedPresence:
    """The presence of a router without IPAM that is connected to h2."""
    components.ipam = None
    components.mesh.core.gossip_entries_of.return_value = []
    components.presence = presence = ScriptedPresence("me")
    await nursery.start(presence.run)
    presence.reach("h2")
    return presence


async def reach_later(presence: ScriptedPresence, delay_s: float, *peers: str) -> None:
    await trio.sleep(delay_s)
    presence.reach(*peers)


@pytest.mark.parametrize("has_announced_restart", [False, True])
async def test_rmpeer_waits_for_the_verdict_on_a_host_that_was_just_switched_off(
    components: Any,
    presence: ScriptedPresence,
    autojump_clock: MockClock,
    nursery: trio.Nursery,
    has_announced_restart: bool,
) -> None:
    if has_announced_restart:
        presence.receive(RESTART_KIND, "h2")
    nursery.start_soon(reach_later, presence, HOST_DEAD_AFTER_S)
    with trio.fail_after(RMPEER_DEADLINE_S):
        assert await RouterControl(components, Mock()).take_over_ranges("h2") == 0


async def test_rmpeer_refuses_a_restarting_host_without_containers_when_it_returns(
    components: Any, presence: ScriptedPresence, autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    presence.receive(RESTART_KIND, "h2")
    presence.reach()
    nursery.start_soon(reach_later, presence, 50, "h2")
    with pytest.raises(LocalError, match="is reachable"):
        await RouterControl(components, Mock()).take_over_ranges("h2")


async def test_rmpeer_of_the_local_nickname_lists_the_dead_peers_without_a_nickname(components: Any) -> None:
    components.local_peer = "new"
    components.mesh.core.nicknames = Mock(return_value={"new": "h1"})
    components.presence.current = connected_presence("new")
    components.ipam_controller.ring_owners = lambda: {"old"}
    with pytest.raises(Conflict, match="without a known nickname: old"):
        await RouterControl(components, Mock()).take_over_ranges("h1")


async def test_a_router_without_ipam_refuses_a_handover_only_while_a_clone_runs(components: Any) -> None:
    components.ipam = None
    control = RouterControl(components, Mock())
    await control.hand_over_ranges()
    components.mesh.core.is_local_peer_cloned.return_value = True
    with pytest.raises(Conflict, match="another machine runs with the key of this peer"):
        await control.hand_over_ranges()


async def test_the_dns_server_has_no_address_without_ipam_or_an_exposed_address(components: Any) -> None:
    components.address_manager.ensure_bridge_ip = AsyncMock(return_value=None)
    components.datapath.bridge_addresses = list
    with pytest.raises(RouterNotReady, match="assign one with `weave expose ADDRESS`"):
        await RouterControl(components, Mock()).ensure_dns_server_address()
