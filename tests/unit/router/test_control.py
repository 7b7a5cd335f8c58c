"""Control API operations on routers with unusual components: no IPAM, other clusters, duplicate nicknames."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from store import MemoryStore
from weave.api.errors import Conflict, RouterNotReady
from weave.router.control import RouterControl


@pytest.fixture
def components() -> Any:
    """The components of a router without peers."""
    components = Mock(state_store=MemoryStore(), settings=SimpleNamespace(port=6783))
    components.core = components
    components.hosts.nicknames = components.mesh.core.nicknames = dict
    components.mesh.core.is_local_peer_cloned.return_value = False
    components.store_writer.reconciler.reconcile_now = AsyncMock()
    return components


async def test_a_forgotten_target_is_not_dialled_as_a_peer_of_another_cluster(components: Any) -> None:
    await RouterControl(components, Mock()).forget_peer_targets(["192.0.2.7"])
    components.mesh.remove_dial_targets.assert_called_once_with(["192.0.2.7"])
    components.inter_cluster.remove_dial_targets.assert_called_once_with(["192.0.2.7"])


async def test_a_duplicate_nickname_selects_a_peer_only_if_exactly_one_is_dead(components: Any) -> None:
    owners = [SimpleNamespace(peer=peer, nickname="h1", reachable=False) for peer in ("new", "old")]
    ipam = components.address_manager.ipam
    ipam.views.return_value = [SimpleNamespace(owners=owners)]
    ipam.take_over_ranges = AsyncMock()
    control = RouterControl(components, Mock())
    with pytest.raises(Conflict, match="2 peers are called h1: new, old"):
        await control.take_over_ranges("h1")
    owners[0].reachable = True
    await control.take_over_ranges("h1")
    ipam.take_over_ranges.assert_awaited_once_with("old")


async def test_rmpeer_of_the_local_nickname_lists_the_dead_peers_without_a_nickname(components: Any) -> None:
    components.local_peer = "new"
    components.mesh.core.nicknames = Mock(return_value={"new": "h1"})
    owners = [SimpleNamespace(peer="old", nickname="", reachable=False)]
    components.address_manager.ipam.views.return_value = [SimpleNamespace(owners=owners)]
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
