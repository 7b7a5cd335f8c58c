"""Which advertised addresses may receive plain VXLAN.

a .2 ─── b .3 ─── c .4        the local LAN, 192.168.1.0/24
└─ NAT ── relay ── NAT ── x .3 ─── y .5       another site with the same subnet
"""

from ipaddress import ip_address, ip_network

import pytest

from weave.controllers.links.address_proof import verified_peer_addresses
from weave.controllers.links.proof_store import VerifiedAddressStore
from weave.mesh.views import LinkView, PeerView
from weave.model.names import PeerName

LAN = "192.168.1."
RELAY = "198.51.100.1"


def view(name: str, address: str, **neighbours: str) -> PeerView:
    links = tuple(LinkView(PeerName(peer), peer, f"{host}:6783", True, True) for peer, host in neighbours.items())
    return PeerView(PeerName(name), name, 1, "", name == "a", True, 6783, 3, 3, (address,), (), {}, links)


VIEWS = [
    view("a", LAN + "2", b=LAN + "3", relay=RELAY),
    view("b", LAN + "3", a=LAN + "2", c=LAN + "4"),
    view("c", LAN + "4", b=LAN + "3"),
    view("relay", RELAY, a="198.51.100.101", x="198.51.100.102"),
    view("x", LAN + "3", relay=RELAY, y=LAN + "5"),
    view("y", LAN + "5", x=LAN + "3"),
]


@pytest.mark.parametrize("trusted", ["192.168.1.0/24", "0.0.0.0/0"])
def test_only_hosts_that_are_connected_without_nat_prove_their_address(trusted: str) -> None:
    proved = verified_peer_addresses(VIEWS, [ip_network(trusted)], {})
    assert proved == {"b": ip_address(LAN + "3"), "c": ip_address(LAN + "4")}


def test_a_proof_lasts_until_the_peer_is_forgotten_or_advertises_another_address() -> None:
    trusted = [ip_network("192.168.1.0/24")]
    before = verified_peer_addresses(VIEWS, trusted, {})
    alone = view("a", LAN + "2")
    assert verified_peer_addresses([alone, *VIEWS[1:]], trusted, before) == before
    assert verified_peer_addresses([alone, view("b", LAN + "9")], trusted, before) == {}


@pytest.mark.parametrize(("address", "is_kept"), [(LAN + "3", True), (LAN + "9", False)])
def test_a_proof_outlasts_restarts_while_the_peer_is_down(tmp_path, address: str, is_kept: bool) -> None:
    trusted = [ip_network("192.168.1.0/24")]
    VerifiedAddressStore(tmp_path / "weave.sock").update(VIEWS, trusted)
    alone = view("a", LAN + "2")
    for _ in range(2):
        restarted = VerifiedAddressStore(tmp_path / "weave.sock")
        restarted.load_stored_addresses(trusted)
        restarted.update([alone], trusted)
    restarted.update([alone, view("b", address)], trusted)
    assert restarted.verified_address_by_peer == ({"b": ip_address(address)} if is_kept else {})


def test_a_router_without_trusted_subnets_deletes_the_stored_proofs(tmp_path) -> None:
    VerifiedAddressStore(tmp_path / "weave.sock").update(VIEWS, [ip_network("192.168.1.0/24")])
    assert list(tmp_path.iterdir()) != []
    VerifiedAddressStore(tmp_path / "weave.sock").load_stored_addresses([])
    assert list(tmp_path.iterdir()) == []
