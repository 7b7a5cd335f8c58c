"""List the encrypted tunnel types that two hosts both support, and explain why other types are unavailable. No I/O.

Each host announces its capabilities in gossiped, signed features: `wg` is its WireGuard key, `wgp` its WireGuard port,
and `esp` the address families with ESP. Both ends compute the same list, in the order of `KernelTunnel`.
"""

import enum
from collections.abc import Mapping
from dataclasses import dataclass

from weave.defaults import MAX_PORT
from weave.net.crypt import limits
from weave.net.crypt.keys import KEY_BYTES
from weave.wire import Plain, WireError, expect_bytes, expect_int, expect_list


class KernelTunnel(enum.IntEnum):
    """The kernel's encrypted tunnel types, in order of preference. The numbers are part of the wire format."""

    WIREGUARD = 1
    IPSEC = 2

    @property
    def link_mode(self) -> str:
        """Return the name of this tunnel type in a link's status, such as `vxlan+wireguard`."""
        return {KernelTunnel.WIREGUARD: "vxlan+wireguard", KernelTunnel.IPSEC: "vxlan+ipsec"}[self]


@dataclass(frozen=True, slots=True)
class KernelCapabilities:
    """The kernel's support for each tunnel type. A field is empty if supported, and otherwise gives the reason."""

    wireguard: str
    esp4: str
    esp6: str

    @property
    def max_encryption_overhead_bytes(self) -> int:
        """Return the maximum number of bytes that encryption adds to a VXLAN packet over IPv4.

        If the kernel can also encrypt over IPv6, the result includes the longer IPv6 header, because any link may use
        IPv6.
        """
        longer = limits.VXLAN_OVERHEAD[6] - limits.VXLAN_OVERHEAD[4]
        if not self.wireguard:
            return limits.WIREGUARD_OVERHEAD + longer
        if not self.esp6:
            return limits.ESP_OVERHEAD + longer
        return limits.ESP_OVERHEAD if not self.esp4 else 0


@dataclass(frozen=True, slots=True)
class TunnelSupport:
    """The encrypted tunnel types that a host advertises to its peers."""

    wireguard_key: bytes = b""
    """The host's WireGuard public key; empty if the host does not support WireGuard."""
    wireguard_port: int = 0
    esp: frozenset[int] = frozenset()
    """The underlay address families for which the host supports ESP."""


def build_tunnel_support(capabilities: KernelCapabilities, wireguard_key: bytes, wireguard_port: int) -> TunnelSupport:
    """Return the encrypted tunnel types that this host advertises to its peers."""
    families = {4: capabilities.esp4, 6: capabilities.esp6}
    return TunnelSupport(
        b"" if capabilities.wireguard else wireguard_key,
        wireguard_port,
        frozenset(version for version, unsupported_reason in families.items() if not unsupported_reason),
    )


def features_of(claim: TunnelSupport) -> Mapping[str, Plain]:
    """Return this host's tunnel capabilities for gossip; empty if there are none to announce."""
    features: dict[str, Plain] = {}
    if claim.wireguard_key:
        features |= {"wg": claim.wireguard_key, "wgp": claim.wireguard_port}
    if claim.esp:
        features["esp"] = sorted(claim.esp)
    return features


def read_features(features: Mapping[str, object]) -> TunnelSupport:
    """Decode the tunnel capabilities that a peer gossiped; raise `WireError` if they are invalid."""
    key = expect_bytes(features.get("wg", b""), "a WireGuard key", max_len=KEY_BYTES)
    if len(key) not in (0, KEY_BYTES):
        raise WireError(f"invalid WireGuard key: {len(key)} bytes, expected {KEY_BYTES}")
    families = [
        expect_int(family, "a family", 4, 6)
        for family in expect_list(features.get("esp", []), "families of ESP", max_len=2)
    ]
    port = expect_int(features.get("wgp"), "a port", 1, MAX_PORT) if key else 0
    return TunnelSupport(key, port, frozenset(families))


def common_tunnels(
    local: TunnelSupport, remote: TunnelSupport, version: int, *, is_behind_nat: bool
) -> tuple[KernelTunnel, ...]:
    """Return the tunnel types (WireGuard, IPsec) that both hosts support for this underlay IP version, best first.

    `is_behind_nat` means that there is NAT between the two hosts, which rules out IPsec.
    """
    tunnels = []
    if local.wireguard_key and remote.wireguard_key:
        tunnels.append(KernelTunnel.WIREGUARD)
    if version in local.esp & remote.esp and not is_behind_nat:
        tunnels.append(KernelTunnel.IPSEC)
    return tuple(tunnels)


def unsupported_reason(
    tunnel: KernelTunnel, local: TunnelSupport, remote: TunnelSupport, version: int, capabilities: KernelCapabilities
) -> str:
    """Return the reason why a tunnel type cannot be used between two hosts."""
    if tunnel is KernelTunnel.WIREGUARD:
        if not local.wireguard_key:
            return capabilities.wireguard
        return "" if remote.wireguard_key else "the peer has no WireGuard (run `weave status links` there to see why)"
    if version not in local.esp:
        return capabilities.esp4 if version == 4 else capabilities.esp6
    if version not in remote.esp:
        return "the peer has no ESP (run `weave status links` there to see why)"
    return "there is NAT between the two hosts, which ESP does not support"
