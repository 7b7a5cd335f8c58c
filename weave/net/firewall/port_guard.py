"""The nftables table that drops container traffic with a spoofed source MAC or IP. No I/O.

    table bridge weave_ports
        senders4  port . MAC . IPv4 address   accepts most packets after a single lookup
        macs      port . MAC                  the MAC of each port; other source MACs are dropped
        sources4  port . IPv4 address         allowed source addresses, in IPv4 and in ARP
        sources6  port . IPv6 address         allowed source addresses
        targets6  port . IPv6 address         allowed addresses in neighbour advertisements (RFC 4861)

All packets of a port that is in no set are dropped, so a port is added to the sets before its veth pair is created. A
port without addresses may send from the unspecified and link-local addresses. Packets with a VLAN tag are dropped. For
protocols other than IPv4, IPv6 and ARP, only the MAC is checked.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass

from weave.model.addresses import ip_address, mac_bytes
from weave.net.model import Attachment, Mac, Packed
from weave.net.naming import HOST_PREFIX
from weave.netlink.netfilter.nftables import NFPROTO_BRIDGE, NftSetElement
from weave.nft.hooks import PORTS, TUNNELS
from weave.nft.rules.mark_boundary import tunnel_boundary_chain
from weave.nft.table import Chain, NftSet, SetUpdateMethod, Table, base_chain, commented_rule

SENDERS4 = "senders4"
MACS = "macs"
SOURCES4 = "sources4"
SOURCES6 = "sources6"
TARGETS6 = "targets6"
GUARD = "guard"
_IPV4_BYTES = 4
_NAME_BYTES = 16
"""Size of an interface name in a key, padded with zeros."""
_MAC_PADDING = bytes(2)
"""Each part of a key is padded to a multiple of four bytes."""
_TAGS = "{ 0x8100, 0x88a8 }"
"""802.1Q and 802.1ad. A receiving kernel strips a tag of VLAN 0 and processes the inner packet. It supports no other
tags."""
_ICMPV6 = 58
_ADVERTISEMENT = 136
"""Numbers, because `nft` looks up the names in /etc/protocols, which a container image may lack."""

_RULES = (
    ("from another host", f"meta iifgroup {TUNNELS} accept"),
    ("IPv4 from its own MAC and address", f"ether type ip iifname . ether saddr . ip saddr @{SENDERS4} accept"),
    ("not from a container", f'iifname != "{HOST_PREFIX}*" accept'),
    ("VLAN tag, which hides the packet", f"ether type {_TAGS} counter drop"),
    ("wrong MAC", f"iifname . ether saddr != @{MACS} counter drop"),
    ("ARP probe for a free address (RFC 5227)", "ether type arp arp saddr ip 0.0.0.0 accept"),
    ("wrong address in ARP", f"ether type arp iifname . arp saddr ip != @{SOURCES4} counter drop"),
    ("has no IPv4 address yet", "ether type ip ip saddr 0.0.0.0 accept"),
    ("wrong IPv4 address", f"ether type ip iifname . ip saddr != @{SOURCES4} counter drop"),
    ("not IPv6", "ether type != ip6 accept"),
    (
        "wrong IPv6 address, not link-local",
        f"ip6 saddr != {{ ::, fe80::/10 }} iifname . ip6 saddr != @{SOURCES6} counter drop",
    ),
    ("not ICMPv6", f"meta l4proto != {_ICMPV6} accept"),
    ("not the first fragment", "frag frag-off != 0 accept"),
    ("not a neighbour advertisement", f"icmpv6 type != {_ADVERTISEMENT} accept"),
    ("advertisement without extension headers", f"ip6 nexthdr {_ICMPV6} icmpv6 type {_ADVERTISEMENT} jump advertised"),
    ("advertises a wrong address, or one that cannot be checked", "counter drop"),
)
"""An advertisement behind extension headers is dropped, because receiving kernels skip most of these headers. So is a
first fragment that is too short to show whether it is an advertisement. Receivers ignore advertisements in fragments
(RFC 6980), but br_netfilter reassembles fragments in transit."""
_ADVERTISED = (
    ("link-local", "@th,64,16 & 0xffc0 == 0xfe80 accept"),
    ("own address", f"iifname . @th,64,128 @{TARGETS6} accept"),
)
"""These rules have a separate chain, in which `nft` cannot infer that the field belongs to ICMPv6. Otherwise newer
versions list the field by name and its value as an address, and cannot load their own listing."""
_UNCHECKED = (("not checked, because nft is too old", "accept"),)
_TYPES = {
    SENDERS4: "ether_addr . ipv4_addr",
    MACS: "ether_addr",
    SOURCES4: "ipv4_addr",
    SOURCES6: "ipv6_addr",
    TARGETS6: "ipv6_addr",
}
_RAW_SETS_VERSION = (1, 0, 3)
"""The first version of `nft` that supports sets of raw header fields (@th,64,128)."""


@dataclass(frozen=True, slots=True)
class GuardedPort:
    """A container's bridge port, with its allowed source MAC and source IPs."""

    name: str
    mac: Mac
    addresses: frozenset[Packed]


def guarded_port_of(attachment: Attachment) -> GuardedPort:
    """Return the bridge port of a container interface, with its allowed source MAC and IPs."""
    return GuardedPort(
        attachment.host_interface,
        Mac(mac_bytes(attachment.mac)),
        frozenset(Packed(address.packed) for address in attachment.addresses),
    )


def anti_spoofing_elements(port: GuardedPort) -> list[NftSetElement]:
    """Return the nftables set elements that allow a port's source MAC and addresses, in a stable order."""
    name = port.name.encode().ljust(_NAME_BYTES, b"\0")
    packed = sorted(port.addresses, key=lambda address: (len(address), address))
    four = [address for address in packed if len(address) == _IPV4_BYTES]
    six = [address for address in packed if len(address) != _IPV4_BYTES]
    mac = port.mac + _MAC_PADDING
    allowed = [_nft_element(MACS, name + mac)]
    allowed += [_nft_element(SENDERS4, name + mac + address) for address in four]
    allowed += [_nft_element(SOURCES4, name + address) for address in four]
    return allowed + [_nft_element(kind, name + address) for kind in (SOURCES6, TARGETS6) for address in six]


def _nft_element(name: str, key: bytes) -> NftSetElement:
    return NftSetElement(NFPROTO_BRIDGE, PORTS.name, name, key)


def can_match_nd_target(version: str) -> bool:
    """Return whether this `nft` version can match the target address of a neighbour advertisement."""
    match = re.search(r"v(\d+)\.(\d+)\.(\d+)", version)
    return match is None or tuple(map(int, match.groups())) >= _RAW_SETS_VERSION


def anti_spoofing_table(ports: Iterable[GuardedPort], *, match_nd_target: bool = True) -> Table:
    """Return the anti-spoofing table for these bridge ports.

    With `match_nd_target`, the table also checks the target address of IPv6 neighbour advertisements.
    """
    members: dict[str, set[str]] = {name: set() for name in _TYPES}
    for element in (element for port in ports for element in anti_spoofing_elements(port)):
        port_name, value = _element_to_text(element)
        if element.set_name == TARGETS6 and match_nd_target:
            value = hex(int.from_bytes(element.key[_NAME_BYTES:]))
        members[element.set_name].add(f'"{port_name}" . {value}')
    sets = [
        NftSet(
            name,
            "typeof iifname . @th,64,128;" if name == TARGETS6 and match_nd_target else f"type ifname . {kind};",
            frozenset(members[name]),
            SetUpdateMethod.NETLINK,
        )
        for name, kind in _TYPES.items()
    ]
    advertised = [commented_rule(text, comment) for comment, text in (_ADVERTISED if match_nd_target else _UNCHECKED)]
    return Table(
        PORTS,
        sets,
        [
            Chain("advertised", advertised),
            base_chain(PORTS, GUARD, (commented_rule(text, comment) for comment, text in _RULES)),
            tunnel_boundary_chain(),
        ],
    )


def _element_to_text(element: NftSetElement) -> tuple[str, str]:
    port = element.key[:_NAME_BYTES].rstrip(b"\0").decode()
    rest = element.key[_NAME_BYTES:]
    if element.set_name not in (MACS, SENDERS4):
        return port, str(ip_address(rest))
    mac = rest[:6].hex(":")
    address = rest[6 + len(_MAC_PADDING) :]
    return port, f"{mac} . {ip_address(address)}" if address else mac
