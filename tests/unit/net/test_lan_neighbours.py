"""The machines that presence probes to decide whether this host reaches its LAN."""

from types import SimpleNamespace
from typing import Any

from weave.model.addresses import ip_network, parse_address, parse_ip_interface
from weave.net.host.uplink import MAX_LAN_NEIGHBOURS, lan_neighbours
from weave.netlink.constants import NUD_FAILED, NUD_NOARP, RT_SCOPE_UNIVERSE, RT_TABLE_MAIN
from weave.netlink.replies import Address, KernelRoute, Neighbour

MAC = "02:00:00:00:00:01"
ADDRESSES = [
    Address(2, parse_ip_interface("192.0.2.10/24"), RT_SCOPE_UNIVERSE),
    Address(3, parse_ip_interface("172.17.0.1/16"), RT_SCOPE_UNIVERSE),
]
ROUTES = [KernelRoute(RT_TABLE_MAIN, ip_network("0.0.0.0/0"), parse_address("192.0.2.254"), 2, 0)]


def device(index: int, name: str, kind: str = "", mac: str = MAC) -> Any:
    return SimpleNamespace(index=index, name=name, kind=kind, mac=mac, is_up=True, is_loopback=False, master=0)


def neighbour(index: int, address: str, state: int = 0) -> Neighbour:
    return Neighbour(index, parse_address(address), MAC, state, 0)


def probed(*neighbours: Neighbour) -> list[str]:
    targets = lan_neighbours([device(2, "eth0"), device(3, "docker0", "bridge")], ADDRESSES, ROUTES, neighbours, ())
    assert targets is not None
    return [str(target.address) for target in targets]


def test_the_gateway_comes_first_and_local_containers_do_not_count() -> None:
    assert probed(
        neighbour(2, "192.0.2.1", NUD_FAILED),
        neighbour(2, "192.0.2.2"),
        neighbour(2, "224.0.0.1", NUD_NOARP),
        neighbour(3, "172.17.0.2"),
    ) == ["192.0.2.254", "192.0.2.2", "192.0.2.1"]


def test_the_number_of_neighbours_is_bounded() -> None:
    assert len(probed(*(neighbour(2, f"192.0.2.{number}") for number in range(100, 200)))) == MAX_LAN_NEIGHBOURS


def test_an_uplink_without_arp_cannot_be_probed() -> None:
    assert lan_neighbours([device(2, "ppp0", "ppp", "")], ADDRESSES, ROUTES, (), ()) is None
