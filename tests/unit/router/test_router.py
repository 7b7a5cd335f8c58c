"""Peers accept what a router publishes about itself."""

from ipaddress import ip_address
from types import SimpleNamespace

import trio

from store import MemoryStore
from weave.config.settings import parse_settings
from weave.controllers.mesh_config import build_mesh_core
from weave.controllers.peer_state import load_local_peer_state
from weave.mesh.limits import MAX_ADDRESSES


def test_a_host_with_many_addresses_advertises_the_likeliest() -> None:
    async def scenario() -> None:
        here = tuple(ip_address(f"192.0.2.{number}") for number in range(MAX_ADDRESSES + 9))
        datapath = SimpleNamespace(underlay_addresses=lambda: here, carries=1450)
        state = await load_local_peer_state(MemoryStore())
        core = build_mesh_core(parse_settings([], {}), state, 1, datapath, None)  # type: ignore[arg-type]
        core.add_features({"counts": True})
        core.start(trio.current_time())
        [me] = core.peers()
        assert me.features.items() >= {"counts": True, "encrypted": False}.items()
        assert me.addresses == tuple(map(str, here[:MAX_ADDRESSES]))

    trio.run(scenario)
