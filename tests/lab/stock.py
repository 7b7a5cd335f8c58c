"""The features that every distribution's kernel has, and that a development machine's kernel may lack."""

import subprocess
from functools import cache

import pytest

from weave.api.report import MODE_SLEEVE
from weave.net.crypt.candidates import KernelTunnel
from weave.net.crypt.capability import probe_kernel

CREATE_VLAN_BRIDGE = ("unshare", "--net", "ip", "link", "add", "trial", "type", "bridge", "vlan_filtering", "1")


@cache
def describe_missing_feature() -> str:
    """Return a feature of a stock kernel that this kernel lacks; empty if it lacks none."""
    capabilities = probe_kernel()
    if reason := capabilities.wireguard or capabilities.esp4 or capabilities.esp6:
        return reason
    if subprocess.run(CREATE_VLAN_BRIDGE, capture_output=True, check=False, timeout=60).returncode:
        return "the kernel lacks CONFIG_BRIDGE_VLAN_FILTERING"
    return ""


def require_stock_kernel() -> None:
    """Skip the running test if this kernel lacks a feature."""
    if reason := describe_missing_feature():
        pytest.skip(f"{reason}; use `make test-stock`")


@cache
def encrypted_link_mode() -> str:
    """Return the mode that two hosts with a password must choose on this kernel, if no NAT is between them."""
    capabilities = probe_kernel()
    if not capabilities.wireguard:
        return KernelTunnel.WIREGUARD.link_mode
    return MODE_SLEEVE if capabilities.esp4 else KernelTunnel.IPSEC.link_mode


def mtu_with_password(plain_mtu: int = 1450) -> int:
    """Return the documented container MTU of hosts with a password on this kernel, over a 1500-byte underlay."""
    return {"vxlan+wireguard": 1350, "vxlan+ipsec": 1390}.get(encrypted_link_mode(), plain_mtu)
