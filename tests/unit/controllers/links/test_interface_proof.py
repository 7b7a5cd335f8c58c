"""On which interfaces an address in `--trusted-subnets` may get plain VXLAN."""

from ipaddress import ip_address, ip_network

import pytest

from weave.controllers.links.interface_proof import POLL_INTERVAL_S, REQUIRED_POLLS, InterfaceProofs
from weave.controllers.links.proof_store import ProvedInterfaceStore
from weave.mesh.limits import HOST_DEAD_AFTER_S
from weave.net.model import UnderlayRoute

PEER, WITNESSED = ip_address("100.64.0.1"), ip_address("100.64.0.2")
VPN = UnderlayRoute(frozenset({"tailscale0"}), is_default=False)
LAN = UnderlayRoute(frozenset({"eth0"}), is_default=False)
GATEWAY = UnderlayRoute(frozenset({"eth0"}), is_default=True)
ECMP = UnderlayRoute(frozenset({"eth0", "eth1"}), is_default=False)


@pytest.mark.parametrize(
    ("routes", "interval_s", "expected"),
    [
        pytest.param([VPN, *[GATEWAY] * REQUIRED_POLLS], 1, {"tailscale0"}, id="VPN down"),
        pytest.param([VPN, GATEWAY] * 50, 1, {"tailscale0"}, id="flapping VPN"),
        pytest.param([VPN, *[GATEWAY] * 50], 0.01, {"tailscale0"}, id="burst of updates"),
        pytest.param([VPN, GATEWAY, GATEWAY], 600, {"tailscale0"}, id="suspended router"),
        pytest.param([VPN, *[LAN] * (REQUIRED_POLLS + 1)], 1, {"tailscale0", "eth0"}, id="working new route"),
        pytest.param([LAN, ECMP], 1, {"eth0", "eth1"}, id="further next hop"),
    ],
)
def test_only_a_working_connection_proves_an_interface(routes, interval_s, expected) -> None:
    proofs = InterfaceProofs({})
    for poll, route in enumerate(routes):
        proofs.observe_connections({PEER: route}, poll * interval_s)
    assert proofs.interfaces_by_address == {PEER: expected}


def test_a_dead_connection_closes_before_it_proves_an_interface() -> None:
    assert REQUIRED_POLLS * POLL_INTERVAL_S > 2 * HOST_DEAD_AFTER_S


@pytest.mark.parametrize(
    ("stored", "connection", "route", "expected"),
    [
        ({}, VPN, VPN, {"tailscale0"}),
        ({}, LAN, GATEWAY, None),
        ({PEER: VPN.interfaces}, GATEWAY, GATEWAY, None),
        ({WITNESSED: VPN.interfaces}, GATEWAY, GATEWAY, {"tailscale0"}),
        ({WITNESSED: LAN.interfaces}, ECMP, ECMP, {"eth0", "eth1"}),
    ],
)
def test_a_witnessed_address_follows_only_a_proved_connection_with_its_route(stored, connection, route, expected):
    proofs = InterfaceProofs(stored)
    proofs.observe_connections({PEER: connection}, 0)
    proofs.follow_connections([WITNESSED], {PEER: connection}, lambda _: route)
    assert proofs.interfaces_by_address.get(WITNESSED) == expected


def test_a_restart_while_the_vpn_is_down_proves_nothing(tmp_path) -> None:
    for route in (VPN, GATEWAY):
        store = ProvedInterfaceStore(tmp_path / "weave.sock", lambda *_, route=route: route)
        store.load([ip_network("100.64.0.0/10")])
        store.update({PEER: None}, (), (), 0)
        assert store.proofs.interfaces_by_address == {PEER: {"tailscale0"}}
    store.load([])
    assert not any(path.is_file() for path in tmp_path.rglob("*"))
