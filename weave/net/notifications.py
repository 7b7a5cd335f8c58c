"""Detect drift of weave's devices and firewall rules from kernel notifications. No I/O.

Any removal of a weave device or address is drift, even if the router removed it. An unnecessary resync costs
milliseconds, while a missed resync costs packets. `altered_entries` handles forwarding entries.
"""

from collections.abc import Collection
from dataclasses import dataclass

from weave.net.bridge.groups import is_pruned, multicast_mac
from weave.net.host_firewall.nftables import WEAVE_TABLES
from weave.net.host_firewall.rules import WEAVE_CHAINS, NetfilterHook
from weave.netlink.codec import ALIGNMENT, KernelReply, read_attributes, read_fixed_header, read_u32
from weave.netlink.constants import (
    AF_BRIDGE,
    AF_INET,
    IFF_UP,
    NEW_DEVICE,
    RT_SCOPE_HOST,
    RT_SCOPE_LINK,
    RTM_DELADDR,
    RTM_DELLINK,
    RTM_NEWADDR,
    RTM_NEWLINK,
)
from weave.netlink.messages import ADDRESS, LINK
from weave.netlink.netfilter.nftables import (
    NF_INET_FORWARD,
    NF_INET_LOCAL_IN,
    NFT_MSG_DELRULE,
    NFT_MSG_NEWCHAIN,
    NFT_MSG_NEWRULE,
    changed_chain_and_hook,
    changed_table_name,
)
from weave.netlink.replies import read_link, read_multicast_groups
from weave.nft.hooks import GUARD, NAT, PORTS

RTM_NEWNETCONF = 80
NETCONFA_IFINDEX = 1
NETCONFA_FORWARDING = 2
NETCONFA_IFINDEX_ALL = 0xFFFFFFFF
"""Source: linux/netconf.h."""
RTNLGRP_IPV4_NETCONF = 24
_DATAPATH_TABLES = frozenset(table.name for table in (GUARD, NAT, PORTS))
_CHAINS_OF_HOOKS = frozenset(hook.value for hook in NetfilterHook)


@dataclass(frozen=True, slots=True)
class OverlayDevices:
    """The bridge and its tunnel devices, by interface index."""

    bridge_index: int
    """Index of the bridge."""
    tunnel_indexes: frozenset[int]
    """Indexes of the tunnel devices."""
    mtu: int
    """The MTU of the bridge and its tunnel devices."""

    @property
    def all_indexes(self) -> frozenset[int]:
        """Return the interface indexes of the bridge and its tunnel devices."""
        return self.tunnel_indexes | {self.bridge_index}


def is_link_drift(notification: KernelReply, overlay: OverlayDevices) -> bool:
    """Return whether an rtnetlink notification reports that one of weave's devices or addresses has changed.

    A change of this host's underlay addresses also counts.
    """
    if notification.message_type in (RTM_NEWLINK, RTM_DELLINK):
        return _is_device_drift(notification, overlay)
    if notification.message_type in (RTM_NEWADDR, RTM_DELADDR):
        *_, scope, device = read_fixed_header(ADDRESS, notification.body)
        if device in overlay.all_indexes:
            return notification.message_type == RTM_DELADDR and device == overlay.bridge_index
        return scope not in (RT_SCOPE_LINK, RT_SCOPE_HOST)  # other hosts may need a new underlay address
    return is_forwarding_off(notification)


def is_forwarding_off(notification: KernelReply) -> bool:
    """Return whether another program disabled IPv4 forwarding, as `sysctl --system` may do."""
    if notification.message_type != RTM_NEWNETCONF or notification.body[:1] != bytes([AF_INET]):
        return False
    attributes = read_attributes(notification.body, ALIGNMENT)
    return (
        read_u32(attributes.get(NETCONFA_IFINDEX)) == NETCONFA_IFINDEX_ALL
        and read_u32(attributes.get(NETCONFA_FORWARDING), 1) == 0
    )


def removed_ifindex(notification: KernelReply) -> int | None:
    """Return the index of the device that was removed; None if the notification is about something else."""
    if notification.message_type != RTM_DELLINK:
        return None
    family, _, index, *_ = read_fixed_header(LINK, notification.body)
    return None if family == AF_BRIDGE else int(index)


def down_or_detached_port(notification: KernelReply) -> int | None:
    """Return the ifindex of a device that went down or left a bridge; None for other notifications.

    A container that stops causes the same notification, so the caller checks the device a little later.
    """
    if notification.message_type not in (RTM_NEWLINK, RTM_DELLINK):
        return None
    family, _, index, flags, changed = read_fixed_header(LINK, notification.body)
    is_off_bridge = notification.message_type == RTM_DELLINK and family == AF_BRIDGE
    is_set_down = (
        notification.message_type == RTM_NEWLINK and changed != NEW_DEVICE and changed & IFF_UP and not flags & IFF_UP
    )
    return int(index) if is_off_bridge or is_set_down else None


def is_multicast_membership_change(notification: KernelReply) -> bool:
    """Return whether a bridge MDB notification affects which hosts must receive multicast traffic.

    That is the case if it names a multicast router port, or a group that is sent only to hosts with members.
    """
    groups = read_multicast_groups(notification.body)
    return bool(groups.router_ports) or any(is_pruned(multicast_mac(group)) for _, group in groups.mdb_entries)


def _is_device_drift(notification: KernelReply, overlay: OverlayDevices) -> bool:
    if read_fixed_header(LINK, notification.body)[2] not in overlay.all_indexes:
        return False  # the device of a container; there can be hundreds of such notifications, so they are not decoded
    link = read_link(notification.body)
    is_detached = link.index in overlay.tunnel_indexes and link.master != overlay.bridge_index
    resized = link.mtu not in (0, overlay.mtu)  # 0: the notification does not have it
    return notification.message_type == RTM_DELLINK or not link.is_up or is_detached or resized


def is_firewall_drift(notification: KernelReply, deciding_chains: Collection[str] = ()) -> bool:
    """Return whether another program's nftables change affects the datapath's tables, or may drop weave's traffic.

    Packets may be dropped when an input or forward chain is created or gets another policy. They may also be dropped
    when a rule changes in weave's chains of the host's firewall, in a built-in chain of iptables, or in one of the
    `deciding_chains` chains, which all packets pass.
    """
    table = changed_table_name(notification)
    kind = notification.message_type & 0xFF
    if not table or table.startswith(WEAVE_TABLES):
        return table in _DATAPATH_TABLES
    if kind not in (NFT_MSG_NEWCHAIN, NFT_MSG_NEWRULE, NFT_MSG_DELRULE):
        return False
    chain, hook = changed_chain_and_hook(notification)
    if kind == NFT_MSG_NEWCHAIN:
        return hook in (NF_INET_LOCAL_IN, NF_INET_FORWARD)
    return chain in deciding_chains or chain in WEAVE_CHAINS or chain.upper() in _CHAINS_OF_HOOKS
