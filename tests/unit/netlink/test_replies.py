"""What the kernel answers, read back from what it would have packed; garbage raises one error only."""

from collections.abc import Callable
from ipaddress import IPv4Network, IPv6Address, ip_address, ip_interface
from struct import Struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.model.addresses import mac_bytes
from weave.netlink import codec, messages, replies
from weave.netlink import constants as nl
from weave.netlink.codec import MalformedNetlink

MAC = "02:11:22:33:44:55"
LINK = (
    messages.LINK.pack(0, 0, 12, nl.IFF_UP, 0)
    + codec.string_attribute(nl.IFLA_IFNAME, "vethwe1")
    + codec.u32(nl.IFLA_MTU, 1450)
    + codec.attribute(nl.IFLA_ADDRESS, mac_bytes(MAC))
    + codec.u32(nl.IFLA_MASTER, 3)
    + codec.u32(nl.IFLA_LINK, 2)
    + codec.u32(nl.IFLA_LINK_NETNSID, 4)
    + codec.string_attribute(nl.IFLA_IFALIAS, "c1 eth0")
    + codec.nested(nl.IFLA_AF_SPEC, codec.nested(nl.AF_INET6, codec.u8(nl.IFLA_INET6_ADDR_GEN_MODE, 1)))
    + codec.nested(
        nl.IFLA_LINKINFO,
        codec.attribute(nl.IFLA_INFO_KIND, b"veth"),
        codec.nested_from_mapping(nl.IFLA_INFO_SLAVE_DATA, {nl.IFLA_BRPORT_MODE: b"\1"}),
    )
)
READERS: list[Callable[[bytes], object]] = [
    replies.read_link,
    replies.read_address,
    replies.read_fdb_entry,
    replies.read_neighbour,
    replies.read_route,
    replies.read_namespace_id,
    replies.read_multicast_groups,
]


def test_a_link_is_read_with_its_port_and_its_far_end() -> None:
    link = replies.read_link(LINK)
    assert (link.index, link.name, link.kind, link.is_up) == (12, "vethwe1", "veth", True)
    assert (link.mtu, link.mac) == (1450, MAC)
    assert (link.master, link.veth_peer_index, link.peer_nsid, link.alias, link.ipv6_addr_gen_mode) == (
        3,
        2,
        4,
        "c1 eth0",
        1,
    )
    assert link.bridge_port_options == {nl.IFLA_BRPORT_MODE: b"\1"}


def test_a_link_cut_anywhere_is_read_or_refused() -> None:
    for end in range(len(LINK)):
        try:
            replies.read_link(LINK[:end])
        except MalformedNetlink:
            continue


@pytest.mark.parametrize("text", ["10.32.0.1/12", "fd00::1/64"])
def test_an_address_is_read_as_it_was_added(text: str) -> None:
    found = replies.read_address(messages.add_address(4, ip_interface(text)).body)
    assert found == replies.Address(4, ip_interface(text), nl.RT_SCOPE_UNIVERSE)


def test_device_and_bridge_entries_are_distinguished() -> None:
    vtep = ip_address("2001:db8::9")
    own = replies.read_fdb_entry(messages.set_vxlan_fdb(5, mac_bytes(MAC), vtep.packed).body)
    assert (own.ifindex, own.mac, own.vtep, own.is_bridge_entry) == (5, MAC, vtep, False)
    bridge = replies.read_fdb_entry(messages.set_bridge_fdb(5, mac_bytes(MAC)).body + codec.u32(nl.NDA_MASTER, 3))
    assert (bridge.vtep, bridge.is_bridge_entry, bridge.flags & nl.NTF_EXT_LEARNED) == (None, True, nl.NTF_EXT_LEARNED)


def test_neighbour_is_read_with_its_protocol() -> None:
    address = IPv6Address("fd00::2")
    found = replies.read_neighbour(messages.set_neighbour(4, address.packed, mac_bytes(MAC)).body)
    assert found == replies.Neighbour(4, address, MAC, nl.NUD_PERMANENT, messages.PROTOCOL)


def test_a_route_is_read_as_it_was_added() -> None:
    found = replies.read_route(messages.add_route(4, IPv4Network("0.0.0.0/0"), ip_address("10.0.0.1")).body)
    assert found == replies.KernelRoute(nl.RT_TABLE_MAIN, IPv4Network("0.0.0.0/0"), ip_address("10.0.0.1"), 4, 0)


def test_a_namespace_without_an_id_is_none() -> None:
    assert replies.read_namespace_id(bytes(4) + codec.u32(nl.NETNSA_NSID, 0xFFFFFFFF)) is None
    assert replies.read_namespace_id(bytes(4) + codec.u32(nl.NETNSA_NSID, 3)) == 3


@pytest.mark.slow
@given(st.binary(max_size=120), st.sampled_from(READERS))
def test_garbage_raises_one_error_only(data: bytes, reader: Callable[[bytes], object]) -> None:
    try:
        reader(data)
    except MalformedNetlink:
        return


def group_of(port: int, address: str, protocol: int) -> bytes:
    """Return a list of groups with one entry, as the kernel lays it out."""
    packed = ip_address(address).packed.ljust(16, b"\0")
    entry = Struct("=IBBH16s").pack(port, 0, 0, 0, packed) + protocol.to_bytes(2) + bytes(2)
    return listed(1, entry + codec.u32(1, 100))


def listed(kind: int, entry: bytes) -> bytes:
    inside = codec.attribute(1, entry)
    return messages.BRIDGE_PORT.pack(7, 3) + codec.nested(kind, codec.nested(1, inside) if kind == 1 else inside)


@pytest.mark.parametrize(
    ("body", "members", "routers"),
    [
        (group_of(5, "239.1.2.3", 0x0800), ((5, ip_address("239.1.2.3")),), ()),
        (group_of(5, "ff15::8000:1", 0x86DD), ((5, ip_address("ff15::8000:1")),), ()),
        (group_of(5, "239.1.2.3", 0), (), ()),
        (listed(2, Struct("=I").pack(6) + codec.u32(1, 100)), (), (6,)),
    ],
)
def test_groups_are_read_by_port_and_routers_too(
    body: bytes, members: tuple[object, ...], routers: tuple[int, ...]
) -> None:
    found = replies.read_multicast_groups(body)
    assert (found.bridge_index, found.mdb_entries, found.router_ports) == (3, members, routers)


def test_a_member_that_is_cut_is_refused() -> None:
    with pytest.raises(MalformedNetlink):
        replies.read_multicast_groups(listed(1, bytes(20)))
