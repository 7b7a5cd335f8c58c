"""Build and read the messages of WireGuard's generic netlink family. No I/O.

The numbers are from linux/wireguard.h. A device is identified by its name, a peer by its public key. The kernel splits
a long list of peers, and even the addresses of one peer, into several replies. `read_device` reads one of them, and
`merge_devices` joins them.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address, IPv6Address
from itertools import batched
from struct import Struct

from weave.model.addresses import IPAddress, IPNetwork, ip_network
from weave.netlink import codec
from weave.netlink.codec import MalformedNetlink, Message, read_attribute_list, read_attributes, read_text
from weave.netlink.constants import AF_INET, AF_INET6
from weave.netlink.generic import GENERIC

FAMILY = "wireguard"
KIND = "wireguard"
"""The kind of link."""
VERSION = 1
WG_CMD_GET_DEVICE = 0
WG_CMD_SET_DEVICE = 1
WGDEVICE_A_IFNAME = 2
WGDEVICE_A_PRIVATE_KEY = 3
WGDEVICE_A_LISTEN_PORT = 6
WGDEVICE_A_PEERS = 8
WGPEER_A_PUBLIC_KEY = 1
WGPEER_A_PRESHARED_KEY = 2
WGPEER_A_FLAGS = 3
WGPEER_A_ENDPOINT = 4
WGPEER_A_KEEPALIVE = 5
WGPEER_A_LAST_HANDSHAKE_TIME = 6
WGPEER_A_RX_BYTES = 7
WGPEER_A_TX_BYTES = 8
WGPEER_A_ALLOWEDIPS = 9
WGPEER_F_REMOVE_ME = 1
WGPEER_F_REPLACE_ALLOWEDIPS = 2
WGALLOWEDIP_A_FAMILY = 1
WGALLOWEDIP_A_IPADDR = 2
WGALLOWEDIP_A_CIDR_MASK = 3
PEERS_IN_MESSAGE = 128
"""The peer limit per message: a nested attribute has at most 65,535 bytes, and a peer takes about 150."""
KEY_BYTES = 32
_ENDPOINT4 = Struct("=H2s4s8x")
_ENDPOINT6 = Struct("=H2sI16sI")
_TIMESPEC = Struct("=qq")
_U64 = Struct("=Q")
_U16 = Struct("=H")


@dataclass(frozen=True, slots=True)
class WireGuardPeer:
    """A peer of a WireGuard device, desired or actual."""

    public_key: bytes
    preshared_key: bytes = field(repr=False, default=bytes(KEY_BYTES))
    endpoint: tuple[IPAddress, int] | None = None
    allowed_ips: frozenset[IPNetwork] = frozenset()
    keepalive_s: int = 0
    """Interval of keepalives; 0 for none."""
    last_handshake_at: int = 0
    """The wall-clock time of the last handshake; 0 if there was no handshake."""
    received_bytes: int = 0
    """Bytes."""
    sent_bytes: int = 0


@dataclass(frozen=True, slots=True)
class WireGuardDevice:
    """A WireGuard device."""

    name: str
    private_key: bytes = field(repr=False)
    """The private key; empty if the device has no key."""
    port: int
    peers: tuple[WireGuardPeer, ...]


def get_device(family: int, name: str) -> Message:
    """Request a device and all its peers, as a dump."""
    return Message(
        family, 0, GENERIC.pack(WG_CMD_GET_DEVICE, VERSION) + codec.string_attribute(WGDEVICE_A_IFNAME, name)
    )


def set_device(family: int, name: str, private_key: bytes, port: int) -> Message:
    """Set the private key and the port of a device; its peers stay."""
    return _set_device_message(
        family, name, codec.attribute(WGDEVICE_A_PRIVATE_KEY, private_key), codec.u16(WGDEVICE_A_LISTEN_PORT, port)
    )


def set_peers(family: int, name: str, peers: Sequence[WireGuardPeer]) -> list[Message]:
    """Add or change peers. A peer without an endpoint keeps its current endpoint."""
    return _peer_messages(family, name, [_pack_peer(peer) for peer in peers])


def remove_peers(family: int, name: str, public_keys: Sequence[bytes]) -> list[Message]:
    """Remove peers with their keys and sessions."""
    remove_flag = codec.u32(WGPEER_A_FLAGS, WGPEER_F_REMOVE_ME)
    return _peer_messages(
        family, name, [codec.attribute(WGPEER_A_PUBLIC_KEY, key) + remove_flag for key in public_keys]
    )


def _peer_messages(family: int, name: str, peers: Sequence[bytes]) -> list[Message]:
    return [
        _set_device_message(
            family,
            name,
            codec.nested(WGDEVICE_A_PEERS, *(codec.nested(index, peer) for index, peer in enumerate(batch))),
        )
        for batch in batched(peers, PEERS_IN_MESSAGE)
    ]


def _set_device_message(family: int, name: str, *attributes: bytes) -> Message:
    return Message(
        family,
        0,
        GENERIC.pack(WG_CMD_SET_DEVICE, VERSION)
        + codec.string_attribute(WGDEVICE_A_IFNAME, name)
        + b"".join(attributes),
    )


def _pack_peer(peer: WireGuardPeer) -> bytes:
    allowed = sorted(peer.allowed_ips, key=lambda net: (net.version, net))
    endpoint = (
        b"" if peer.endpoint is None else codec.attribute(WGPEER_A_ENDPOINT, _pack_socket_address(*peer.endpoint))
    )
    return b"".join(
        (
            codec.attribute(WGPEER_A_PUBLIC_KEY, peer.public_key),
            codec.attribute(WGPEER_A_PRESHARED_KEY, peer.preshared_key),
            codec.u32(WGPEER_A_FLAGS, WGPEER_F_REPLACE_ALLOWEDIPS),
            endpoint,
            codec.u16(WGPEER_A_KEEPALIVE, peer.keepalive_s),
            codec.nested(
                WGPEER_A_ALLOWEDIPS, *(codec.nested(index, _pack_allowed_ip(net)) for index, net in enumerate(allowed))
            ),
        )
    )


def _pack_allowed_ip(network: IPNetwork) -> bytes:
    return b"".join(
        (
            codec.u16(WGALLOWEDIP_A_FAMILY, AF_INET if network.version == 4 else AF_INET6),
            codec.attribute(WGALLOWEDIP_A_IPADDR, network.network_address.packed),
            codec.u8(WGALLOWEDIP_A_CIDR_MASK, network.prefixlen),
        )
    )


def _pack_socket_address(address: IPAddress, port: int) -> bytes:
    if isinstance(address, IPv4Address):
        return _ENDPOINT4.pack(AF_INET, port.to_bytes(2), address.packed)
    return _ENDPOINT6.pack(AF_INET6, port.to_bytes(2), 0, address.packed, int(address.scope_id or 0))


def read_device(body: bytes) -> WireGuardDevice:
    """Decode one reply to `get_device`, which may contain only some of the device's peers."""
    codec.read_fixed_header(GENERIC, body)
    attributes = read_attributes(body, GENERIC.size)
    key = attributes.get(WGDEVICE_A_PRIVATE_KEY, b"")
    if len(key) not in (0, KEY_BYTES):
        raise MalformedNetlink(f"invalid WireGuard private key: {len(key)} bytes, expected {KEY_BYTES}")
    return WireGuardDevice(
        read_text(attributes.get(WGDEVICE_A_IFNAME)),
        b"" if key == bytes(KEY_BYTES) else key,
        _read_integer(_U16, attributes.get(WGDEVICE_A_LISTEN_PORT)),
        tuple(_read_peer(peer) for peer in read_attribute_list(attributes.get(WGDEVICE_A_PEERS, b""))),
    )


def merge_devices(partial_devices: Iterable[WireGuardDevice]) -> WireGuardDevice | None:
    """Merge the replies of a dump into one device with all its peers; None if there are no replies."""
    whole: WireGuardDevice | None = None
    peers: dict[bytes, WireGuardPeer] = {}
    for piece in partial_devices:
        whole = whole or piece
        for peer in piece.peers:
            known = peers.setdefault(peer.public_key, peer)
            if known is not peer:  # more addresses of the last peer
                peers[peer.public_key] = replace(known, allowed_ips=known.allowed_ips | peer.allowed_ips)
    return None if whole is None else replace(whole, peers=tuple(peers.values()))


def _read_peer(payload: bytes) -> WireGuardPeer:
    attributes = read_attributes(payload)
    key = attributes.get(WGPEER_A_PUBLIC_KEY, b"")
    preshared = attributes.get(WGPEER_A_PRESHARED_KEY, bytes(KEY_BYTES))
    if len(key) != KEY_BYTES or len(preshared) != KEY_BYTES:
        raise MalformedNetlink("WireGuard peer has a key that is not 32 bytes long")
    return WireGuardPeer(
        key,
        preshared,
        _read_socket_address(attributes.get(WGPEER_A_ENDPOINT)),
        frozenset(
            _read_allowed_ip(allowed_ip) for allowed_ip in read_attribute_list(attributes.get(WGPEER_A_ALLOWEDIPS, b""))
        ),
        _read_integer(_U16, attributes.get(WGPEER_A_KEEPALIVE)),
        _read_integer(_TIMESPEC, attributes.get(WGPEER_A_LAST_HANDSHAKE_TIME)),
        _read_integer(_U64, attributes.get(WGPEER_A_RX_BYTES)),
        _read_integer(_U64, attributes.get(WGPEER_A_TX_BYTES)),
    )


def _read_allowed_ip(payload: bytes) -> IPNetwork:
    attributes = read_attributes(payload)
    address = attributes.get(WGALLOWEDIP_A_IPADDR, b"")
    mask = attributes.get(WGALLOWEDIP_A_CIDR_MASK, b"")
    if len(address) not in (4, 16) or len(mask) != 1 or mask[0] > 8 * len(address):
        raise MalformedNetlink("WireGuard peer has an invalid address")
    try:
        return ip_network((address, mask[0]))
    except ValueError as exc:
        raise MalformedNetlink(f"invalid prefix length {mask[0]} in WireGuard allowed IPs") from exc


def _read_socket_address(payload: bytes | None) -> tuple[IPAddress, int] | None:
    if payload is None:
        return None
    if len(payload) == _ENDPOINT4.size:
        _, port, address = _ENDPOINT4.unpack(payload)
        return IPv4Address(address), int.from_bytes(port)
    if len(payload) == _ENDPOINT6.size:
        _, port, _, address, _ = _ENDPOINT6.unpack(payload)
        return IPv6Address(address), int.from_bytes(port)
    raise MalformedNetlink(f"invalid WireGuard endpoint: {len(payload)} bytes, not an IPv4 or IPv6 sockaddr")


def _read_integer(layout: Struct, payload: bytes | None) -> int:
    if payload is None:
        return 0
    if len(payload) != layout.size:
        raise MalformedNetlink(f"invalid WireGuard integer attribute: {len(payload)} bytes, expected {layout.size}")
    return int(layout.unpack(payload)[0])
