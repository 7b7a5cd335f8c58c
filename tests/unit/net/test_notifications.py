"""A kernel notification is drift only if a weave object was deleted or set down."""

from ipaddress import ip_address
from struct import Struct

import pytest

from weave.net.notifications import (
    NETCONFA_FORWARDING,
    NETCONFA_IFINDEX,
    NETCONFA_IFINDEX_ALL,
    RTM_NEWNETCONF,
    OverlayDevices,
    down_or_detached_port,
    is_firewall_drift,
    is_link_drift,
    is_multicast_membership_change,
    removed_ifindex,
)
from weave.netlink.codec import KernelReply, attribute, nested, string_attribute, u32
from weave.netlink.constants import (
    AF_BRIDGE,
    AF_INET,
    ETH_P_IP,
    ETH_P_IPV6,
    IFF_UP,
    IFLA_MASTER,
    IFLA_MTU,
    MDBA_MDB,
    MDBA_ROUTER,
    NEW_DEVICE,
    RT_SCOPE_HOST,
    RT_SCOPE_LINK,
    RTM_DELADDR,
    RTM_DELLINK,
    RTM_NEWADDR,
    RTM_NEWLINK,
)
from weave.netlink.messages import ADDRESS, BRIDGE_PORT, LINK
from weave.netlink.netfilter.nftables import (
    NF_INET_FORWARD,
    NFNL_SUBSYS_NFTABLES,
    NFT_MSG_DELRULE,
    NFT_MSG_NEWCHAIN,
    NFT_MSG_NEWRULE,
    NFTA_CHAIN_HOOK,
    NFTA_CHAIN_NAME,
    NFTA_HOOK_HOOKNUM,
    NFTA_RULE_CHAIN,
    NFTA_TABLE_NAME,
)

BRIDGE, VXLAN, OTHER = 7, 8, 99
MTU = 1410
RTM_NEWMDB = 84
NFT_MSG_DELTABLE, NFT_MSG_DELSETELEM = 2, 14
NF_INET_INPUT = 1


def link(kind: int, index: int, flags: int = IFF_UP, master: int = BRIDGE, mtu: int = MTU) -> KernelReply:
    return KernelReply(kind, 0, 0, LINK.pack(0, 0, index, flags, 0) + u32(IFLA_MASTER, master) + u32(IFLA_MTU, mtu))


DEVICES = OverlayDevices(BRIDGE, frozenset({VXLAN}), MTU)


def firewall(kind: int, table: str, subsystem: int = NFNL_SUBSYS_NFTABLES) -> KernelReply:
    return KernelReply(subsystem << 8 | kind, 0, 0, bytes(4) + attribute(NFTA_TABLE_NAME, table.encode() + b"\0"))


@pytest.mark.parametrize(
    ("notice", "damage"),
    [
        (link(RTM_DELLINK, BRIDGE), True),
        (link(RTM_DELLINK, VXLAN), True),
        (link(RTM_DELLINK, OTHER), False),
        (link(RTM_NEWLINK, VXLAN), False),
        (link(RTM_NEWLINK, VXLAN, flags=0), True),
        (link(RTM_NEWLINK, VXLAN, master=0), True),
        (link(RTM_NEWLINK, BRIDGE, master=0), False),
        (link(RTM_NEWLINK, OTHER, flags=0), False),
        (link(RTM_NEWLINK, BRIDGE, mtu=1300), True),
        (link(RTM_NEWLINK, VXLAN, mtu=1500), True),
        (link(RTM_NEWLINK, OTHER, mtu=1300), False),
        (KernelReply(RTM_DELADDR, 0, 0, ADDRESS.pack(AF_INET, 12, 0, 0, BRIDGE)), True),
        (KernelReply(RTM_NEWADDR, 0, 0, ADDRESS.pack(AF_INET, 12, 0, 0, BRIDGE)), False),
        (KernelReply(RTM_DELADDR, 0, 0, ADDRESS.pack(AF_INET, 24, 0, 0, OTHER)), True),
        (KernelReply(RTM_NEWADDR, 0, 0, ADDRESS.pack(AF_INET, 24, 0, 0, OTHER)), True),
        (KernelReply(RTM_NEWADDR, 0, 0, ADDRESS.pack(AF_INET, 24, 0, RT_SCOPE_LINK, OTHER)), False),
        (KernelReply(RTM_NEWADDR, 0, 0, ADDRESS.pack(AF_INET, 32, 0, RT_SCOPE_HOST, OTHER)), False),  # the VIP lease
    ],
)
def test_only_changes_of_overlay_devices_are_drift(notice: KernelReply, damage: bool) -> None:
    assert is_link_drift(notice, DEVICES) is damage


@pytest.mark.parametrize(
    ("notice", "damage"),
    [
        (firewall(NFT_MSG_DELTABLE, "weave"), True),
        (firewall(NFT_MSG_DELRULE, "weave_nat"), True),
        (firewall(NFT_MSG_NEWRULE, "weave"), True),
        (firewall(NFT_MSG_DELTABLE, "filter"), False),
        (firewall(NFT_MSG_DELTABLE, "weave", subsystem=1), False),
        (firewall(NFT_MSG_DELTABLE, "weave_ports"), True),
        (firewall(NFT_MSG_DELSETELEM, "weave"), True),
        (firewall(NFT_MSG_DELSETELEM, "weave-npc"), False),
    ],
)
def test_foreign_changes_of_the_datapath_tables_are_drift(notice: KernelReply, damage: bool) -> None:
    assert is_firewall_drift(notice) is damage


def chain(name: str, hook: int | None, table: str = "filter") -> KernelReply:
    hooked = b"" if hook is None else nested(NFTA_CHAIN_HOOK, attribute(NFTA_HOOK_HOOKNUM, hook.to_bytes(4)))
    reported = firewall(NFT_MSG_NEWCHAIN, table)
    return reported._replace(body=reported.body + string_attribute(NFTA_CHAIN_NAME, name) + hooked)


def rule(kind: int, name: str, table: str = "filter") -> KernelReply:
    reported = firewall(kind, table)
    return reported._replace(body=reported.body + string_attribute(NFTA_RULE_CHAIN, name))


@pytest.mark.parametrize(
    ("notice", "drops"),
    [
        (chain("FORWARD", NF_INET_FORWARD), True),
        (chain("fwd", NF_INET_FORWARD), True),
        (chain("FORWARD", NF_INET_FORWARD, "weave-npc"), False),
        (chain("INPUT", NF_INET_INPUT), True),
        (chain("DOCKER", None), False),
        (rule(NFT_MSG_NEWRULE, "DOCKER-USER"), True),
        (rule(NFT_MSG_DELRULE, "FORWARD"), True),
        (rule(NFT_MSG_DELRULE, "WEAVE-FORWARD"), True),
        (rule(NFT_MSG_DELRULE, "KUBE-SERVICES"), False),
        (rule(NFT_MSG_NEWRULE, "FORWARD", "weave-npc"), False),
        (firewall(NFT_MSG_DELTABLE, "filter"), False),
    ],
)
def test_foreign_firewall_change_that_may_drop_traffic_is_drift(notice: KernelReply, drops: bool) -> None:
    assert is_firewall_drift(notice, {"DOCKER-USER"}) is drops


@pytest.mark.parametrize(
    ("index", "forwards", "off"), [(NETCONFA_IFINDEX_ALL, 0, True), (NETCONFA_IFINDEX_ALL, 1, False), (5, 0, False)]
)
def test_disabled_ip_forwarding_is_drift(index: int, forwards: int, off: bool) -> None:
    body = bytes([AF_INET, 0, 0, 0]) + u32(NETCONFA_IFINDEX, index) + u32(NETCONFA_FORWARDING, forwards)
    assert is_link_drift(KernelReply(RTM_NEWNETCONF, 0, 0, body), DEVICES) is off


@pytest.mark.parametrize(
    ("kind", "family", "flags", "changed", "suspect"),
    [
        (RTM_NEWLINK, 0, 0, IFF_UP, 9),
        (RTM_NEWLINK, 0, IFF_UP, IFF_UP, None),
        (RTM_NEWLINK, 0, 0, 0, None),
        (RTM_DELLINK, AF_BRIDGE, IFF_UP, 0, 9),
        (RTM_DELLINK, 0, 0, 0, None),
        (RTM_NEWLINK, 0, 0, NEW_DEVICE, None),
    ],
)
def test_port_that_goes_down_or_leaves_the_bridge_is_checked(
    kind: int, family: int, flags: int, changed: int, suspect: int | None
) -> None:
    assert down_or_detached_port(KernelReply(kind, 0, 0, LINK.pack(family, 0, 9, flags, changed))) == suspect


@pytest.mark.parametrize(
    ("kind", "family", "removed"), [(RTM_DELLINK, 0, OTHER), (RTM_DELLINK, AF_BRIDGE, None), (RTM_NEWLINK, 0, None)]
)
def test_leaving_a_bridge_is_not_a_device_removal(kind: int, family: int, removed: int | None) -> None:
    assert removed_ifindex(KernelReply(kind, 0, 0, LINK.pack(family, 0, OTHER, 0, 0))) == removed


def group_notice(address: str) -> KernelReply:
    packed = ip_address(address).packed
    protocol = ETH_P_IP if len(packed) == 4 else ETH_P_IPV6
    member = Struct("=IBBH16s").pack(OTHER, 0, 0, 0, packed.ljust(16, b"\0")) + protocol.to_bytes(2) + bytes(2)
    group = nested(MDBA_MDB, nested(1, attribute(1, member)))
    return KernelReply(RTM_NEWMDB, 0, 0, BRIDGE_PORT.pack(AF_BRIDGE, BRIDGE) + group)


@pytest.mark.parametrize(
    ("notice", "matters"),
    [
        (group_notice("239.1.2.3"), True),
        (group_notice("ff15::8000:1"), True),
        (group_notice("224.0.0.251"), False),
        (group_notice("ff02::1:ff00:1"), False),
        (KernelReply(RTM_NEWMDB, 0, 0, BRIDGE_PORT.pack(AF_BRIDGE, BRIDGE) + nested(MDBA_ROUTER, u32(1, OTHER))), True),
    ],
)
def test_members_of_flooded_groups_are_ignored(notice: KernelReply, matters: bool) -> None:
    assert is_multicast_membership_change(notice) is matters
