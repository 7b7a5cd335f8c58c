"""Configure the kernel's datapath: bridge, VXLAN, forwarding entries, firewall and container interfaces.

`Datapath` is the entry point: `async with Datapath.open(config) as datapath`, then `set_remotes`, `set_endpoints` and
`attach`. Names are imported when they are first used, so that importing the package costs nothing.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from weave.net.bridge.groups import MulticastMembership, Receivers, is_pruned
    from weave.net.bridge.groups import MulticastMembership as Membership
    from weave.net.containers.dns_redirect import redirect_dns
    from weave.net.containers.gateway import use_gateways
    from weave.net.containers.shaping import BandwidthLimit
    from weave.net.containers.shaping import BandwidthLimit as Limit
    from weave.net.crypt.candidates import KernelCapabilities, TunnelSupport, features_of, read_features
    from weave.net.crypt.candidates import KernelCapabilities as KernelAbility
    from weave.net.crypt.candidates import TunnelSupport as Claim
    from weave.net.crypt.capability import probe_kernel
    from weave.net.crypt.cleanup import wipe_links
    from weave.net.crypt.effects import SecureLink, TunnelQuality
    from weave.net.crypt.key_messages import Way
    from weave.net.crypt.keys import INNER_NETWORK, inner_address
    from weave.net.crypt.peer import TunnelPeer
    from weave.net.crypt.peer import TunnelPeer as Counterpart
    from weave.net.crypt.service import CryptConfig, SecureLinks
    from weave.net.datapath import Datapath
    from weave.net.direct.lan import DirectPeer
    from weave.net.direct.service import DirectLinks
    from weave.net.model import (
        AssignedAddresses,
        Attachment,
        AttachRequest,
        BridgeState,
        ContainerLinkState,
        DatapathConfig,
        Endpoint,
        ForeignRoute,
        Mac,
        NextHop,
        Remote,
        Route,
        in_order,
    )
    from weave.net.model import AssignedAddresses as Grant
    from weave.net.model import ContainerLinkState as InsideState
    from weave.net.mtu import SegmentMtu, read_claim
    from weave.net.sleeve.control.client import SleeveClient, SleeveConfig, end_sleeve
    from weave.net.sleeve.control.messages import Keys
    from weave.net.sleeve.io.tap import has_tap
    from weave.net.sleeve.model import PeerConfig, PeerStatus
    from weave.net.sleeve.protocol.keys import sleeve_psk
    from weave.net.sleeve.protocol.wire import Key
    from weave.net.vxlan_probe.core import VxlanWay
    from weave.net.vxlan_probe.prober import VxlanProber
    from weave.net.vxlan_probe.prober import VxlanProber as VxlanProver

_MODULES = {
    "Datapath": "datapath",
    "BandwidthLimit": "containers.shaping",
    "SleeveClient": "sleeve.control.client",
    "SleeveConfig": "sleeve.control.client",
    "end_sleeve": "sleeve.control.client",
    "sleeve_psk": "sleeve.protocol.keys",
    "Keys": "sleeve.control.messages",
    "TunnelSupport": "crypt.candidates",
    "features_of": "crypt.candidates",
    "read_features": "crypt.candidates",
    "KernelCapabilities": "crypt.candidates",
    "probe_kernel": "crypt.capability",
    "SecureLink": "crypt.effects",
    "TunnelQuality": "crypt.effects",
    "MulticastMembership": "bridge.groups",
    "Receivers": "bridge.groups",
    "is_pruned": "bridge.groups",
    "SegmentMtu": "mtu",
    "read_claim": "mtu",
    "INNER_NETWORK": "crypt.keys",
    "inner_address": "crypt.keys",
    "Way": "crypt.key_messages",
    "TunnelPeer": "crypt.peer",
    "CryptConfig": "crypt.service",
    "SecureLinks": "crypt.service",
    "wipe_links": "crypt.cleanup",
    "PeerConfig": "sleeve.model",
    "PeerStatus": "sleeve.model",
    "has_tap": "sleeve.io.tap",
    "Key": "sleeve.protocol.wire",
    "VxlanWay": "vxlan_probe.core",
    "VxlanProber": "vxlan_probe.prober",
    "redirect_dns": "containers.dns_redirect",
    "use_gateways": "containers.gateway",
    "DirectPeer": "direct.lan",
    "DirectLinks": "direct.service",
}
__all__ = [
    "INNER_NETWORK",
    "AssignedAddresses",
    "AttachRequest",
    "Attachment",
    "BandwidthLimit",
    "BridgeState",
    "Claim",
    "ContainerLinkState",
    "Counterpart",
    "CryptConfig",
    "Datapath",
    "DatapathConfig",
    "DirectLinks",
    "DirectPeer",
    "Endpoint",
    "ForeignRoute",
    "Grant",
    "InsideState",
    "KernelAbility",
    "KernelCapabilities",
    "Key",
    "Keys",
    "Limit",
    "Mac",
    "Membership",
    "MulticastMembership",
    "NextHop",
    "PeerConfig",
    "PeerStatus",
    "Receivers",
    "Remote",
    "Route",
    "SecureLink",
    "SecureLinks",
    "SegmentMtu",
    "SleeveClient",
    "SleeveConfig",
    "TunnelPeer",
    "TunnelQuality",
    "TunnelSupport",
    "VxlanProber",
    "VxlanProver",
    "VxlanWay",
    "Way",
    "WayState",
    "end_sleeve",
    "features_of",
    "has_tap",
    "in_order",
    "inner_address",
    "is_pruned",
    "probe_kernel",
    "read_claim",
    "read_features",
    "redirect_dns",
    "sleeve_psk",
    "use_gateways",
    "wipe_links",
]
_RENAMED = {
    "Claim": "TunnelSupport",
    "Counterpart": "TunnelPeer",
    "Grant": "AssignedAddresses",
    "InsideState": "ContainerLinkState",
    "KernelAbility": "KernelCapabilities",
    "Limit": "BandwidthLimit",
    "Membership": "MulticastMembership",
    "VxlanProver": "VxlanProber",
    "WayState": "NextHop",
}
"""Backward-compatible aliases, each mapped to its current name."""


def __getattr__(name: str) -> object:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    name = _RENAMED.get(name, name)
    return getattr(import_module(f"weave.net.{_MODULES.get(name, 'model')}"), name)
