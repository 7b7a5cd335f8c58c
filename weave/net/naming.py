"""Derive stable device names and MACs from the container id, the interface name and the peer name. No I/O."""

import re
from functools import lru_cache
from hashlib import blake2s

from weave.errors import LocalError
from weave.model.addresses import mac_bytes
from weave.model.names import PeerName
from weave.net.limits import MAX_CONTAINER_CHARACTERS, MAX_INTERFACE_CHARACTERS

HOST_PREFIX = "vethwe"
_MAC = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")
_LONG_ID = re.compile(r"[0-9a-f]{64}")
_LOCAL = 0x02
_MULTICAST = 0x01


@lru_cache(maxsize=128)  # one attach needs the name seven times
def host_veth_name(container: str, interface: str) -> str:
    """Return the deterministic, 14-character name of a container interface's host-side veth."""
    return HOST_PREFIX + _hash_strings(container, interface)[:4].hex()


def host_veth_mac(host_interface: str, peer: PeerName) -> str:
    """Return the MAC for the host end of a veth pair. No packets are ever sent to this MAC."""
    return _locally_administered_mac(
        _hash_strings("near end", host_interface, peer)
    )  # changing this text would change the MAC


def veth_alias(container: str, interface: str) -> str:
    """Return the ifalias for the host-side veth, which shows the container and interface in `ip link`."""
    return f"{container} {interface}"


def parse_veth_owner(name: str, device_alias: str) -> tuple[str, str] | None:
    """Return the container and interface of a host-side veth; None if weave did not create the device."""
    container, _, interface = device_alias.rpartition(" ")
    if not container or host_veth_name(container, interface) != name:
        return None
    return container, interface


def short_id(container: str) -> str:
    """Shorten a 64-digit container id to 12 digits for display. Other ids are returned unchanged."""
    return container[:12] if _LONG_ID.fullmatch(container) else container


def container_mac(container: str, interface: str, peer: PeerName) -> str:
    """Return the MAC for a container's interface on this host."""
    return _locally_administered_mac(_hash_strings("container", container, interface, peer))


def tunnel_mac(device: str, peer: PeerName) -> str:
    """Return the MAC for a VXLAN device. No packets are ever sent to this MAC."""
    return _locally_administered_mac(_hash_strings("tunnel", device, peer))


def bridge_mac(peer: PeerName) -> str:
    """Return the MAC for the bridge: the 48-bit peer name, as a locally administered unicast address."""
    return _locally_administered_mac(mac_bytes(peer))


def validate_container_id(container: str) -> None:
    """Raise `LocalError` for a container id that does not fit into an interface alias (ifalias)."""
    if not 0 < len(container.encode()) <= MAX_CONTAINER_CHARACTERS or not container.isprintable() or " " in container:
        raise LocalError(
            f"{container!r} is not a valid container id: use 1 to {MAX_CONTAINER_CHARACTERS} characters without spaces"
        )


def validate_interface_name(interface: str) -> None:
    """Raise `LocalError` for a name that the kernel does not accept for an interface."""
    usable = (
        0 < len(interface.encode()) <= MAX_INTERFACE_CHARACTERS
        and interface.isprintable()
        and not set(interface) & set(" /:%")
        and interface not in (".", "..", "lo", "all", "default")
    )
    if not usable:
        raise LocalError(
            f"{interface!r} is not a valid interface name: use 1 to {MAX_INTERFACE_CHARACTERS} "
            "characters, no space, slash, colon or percent sign; try eth0 or ethwe"
        )


def normalize_unicast_mac(mac: str) -> str:
    """Return a MAC in lower case; raise `LocalError` if it is not a valid unicast MAC."""
    lowered = mac.strip().lower().replace("-", ":")
    if not _MAC.fullmatch(lowered) or int(lowered[:2], 16) & _MULTICAST or not int(lowered.replace(":", ""), 16):
        raise LocalError(f"{mac!r} is not a valid MAC for an interface; write it like 7a:9f:eb:b6:0c:6e")
    return lowered


def derive_peer_mac(purpose: str, peer: PeerName) -> str:
    """Return a MAC hashed from a label (`purpose`) and a peer name, so that every host computes the same MAC."""
    return _locally_administered_mac(_hash_strings(purpose, peer))


def _locally_administered_mac(data: bytes) -> str:
    return bytes([data[0] & ~_MULTICAST & 0xFF | _LOCAL, *data[1:6]]).hex(":")


def _hash_strings(*parts: str) -> bytes:
    return blake2s("\0".join(parts).encode()).digest()


def is_literal_in_rules(interface: str) -> bool:
    """Return whether an interface's name has no character that nft or iptables treats as syntax or as a wildcard."""
    return interface.isascii() and all(character.isalnum() or character in "_.@-" for character in interface)
