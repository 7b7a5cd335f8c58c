"""Compute the changes to a WireGuard device from its desired and its actual state. No I/O.

After a handshake the kernel manages the peer's endpoint, because WireGuard's roaming is faster than gossip. The
endpoint is set only initially, after the session has expired, and if a tunnel has failed whose peer has another IP.
Roaming misses that change behind NAT, which drops the packets from the peer's new IP.
"""

from dataclasses import dataclass, replace

from weave.model.addresses import IPAddress, ip_network
from weave.net.crypt.limits import HANDSHAKE_STALE_S
from weave.netlink.tunnels.wireguard import WireGuardDevice, WireGuardPeer


@dataclass(frozen=True, slots=True)
class DesiredWireGuardPeer:
    """The desired state of a peer."""

    public_key: bytes
    preshared_key: bytes
    inner_address: IPAddress
    endpoint: tuple[IPAddress, int] | None
    keepalive_s: int = 0
    has_failed: bool = False
    """Whether the tunnel's probes have failed."""


@dataclass(frozen=True, slots=True)
class DesiredWireGuardDevice:
    """The desired state of the device."""

    private_key: bytes
    port: int
    peers: tuple[DesiredWireGuardPeer, ...]
    preserved_peer_keys: frozenset[bytes] = frozenset()
    """The public keys of WireGuard peers from before the router restart; kept until gossip identifies the peers."""


@dataclass(frozen=True, slots=True)
class WireGuardDeviceChange:
    """The changes to a WireGuard device. Removals come first, because an allowed IP belongs to only one peer."""

    removed_peer_keys: tuple[bytes, ...] = ()
    private_key_and_port: tuple[bytes, int] | None = None
    """The private key and the port."""
    peers_to_set: tuple[WireGuardPeer, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.removed_peer_keys or self.private_key_and_port or self.peers_to_set)


def plan_device(desired: DesiredWireGuardDevice, actual: WireGuardDevice, unix_time_s: float) -> WireGuardDeviceChange:
    """Return the changes that bring the WireGuard device to its desired state.

    `unix_time_s` is the current time, which is compared with each peer's last handshake to detect expired sessions.
    """
    has = {peer.public_key: peer for peer in actual.peers}
    by_key = {peer.public_key: peer for peer in desired.peers}
    changes = (_plan_peer(by_key[key], has.get(key), unix_time_s) for key in sorted(by_key))
    is_same = actual.private_key == desired.private_key and actual.port == desired.port
    return WireGuardDeviceChange(
        removed_peer_keys=tuple(sorted(has.keys() - by_key.keys() - desired.preserved_peer_keys)),
        private_key_and_port=None if is_same else (desired.private_key, desired.port),
        peers_to_set=tuple(change for change in changes if change is not None),
    )


def _plan_peer(desired: DesiredWireGuardPeer, peer: WireGuardPeer | None, unix_time_s: float) -> WireGuardPeer | None:
    allowed = frozenset({ip_network(desired.inner_address)})
    update = WireGuardPeer(desired.public_key, desired.preshared_key, desired.endpoint, allowed, desired.keepalive_s)
    if peer is None:
        return update
    if _keeps_endpoint(desired, peer, unix_time_s):
        update = replace(update, endpoint=None)
    same = (
        peer.preshared_key == update.preshared_key
        and peer.allowed_ips == allowed
        and peer.keepalive_s == update.keepalive_s
        and update.endpoint is None
    )
    return None if same else update


def _keeps_endpoint(desired: DesiredWireGuardPeer, peer: WireGuardPeer, unix_time_s: float) -> bool:
    if desired.endpoint is None or desired.endpoint == peer.endpoint:
        return True
    if peer.endpoint is None:
        return False
    # With the same IP, the kernel's endpoint is the better one: it has the port of the peer's NAT mapping.
    if desired.has_failed and desired.endpoint[0] != peer.endpoint[0]:
        return False
    return unix_time_s - peer.last_handshake_at < HANDSHAKE_STALE_S
