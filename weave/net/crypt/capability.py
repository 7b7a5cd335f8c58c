"""Find out whether this kernel supports WireGuard and ESP. Blocking.

Both are tested in a temporary network namespace, so nothing on this host changes, except that the kernel may load the
modules. A test is more reliable than version numbers or module lists.
"""

import errno
import os
from collections.abc import Callable
from contextlib import closing

from weave.errors import EnvironmentFailure
from weave.model.addresses import ip_address
from weave.net.crypt.candidates import KernelCapabilities
from weave.net.crypt.keys import ESP_KEY_BYTES
from weave.net.host.namespace import new_namespace, run_in_netns
from weave.net.wireguard.device import create_device_message, explain_disabled_ipv6
from weave.netlink import constants as nl
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.generic import get_family
from weave.netlink.tunnels.wireguard import FAMILY
from weave.netlink.tunnels.xfrm import SecurityAssociation, add_association

_ABSENT = frozenset(
    {errno.EOPNOTSUPP, errno.EPROTONOSUPPORT, errno.ENOENT, errno.ENOSYS, errno.EAFNOSUPPORT, errno.ENOPROTOOPT}
)
_TRIAL_SPI = 0x100
_TRIAL_ENDS = {4: ("192.0.2.1", "192.0.2.2"), 6: ("2001:db8::1", "2001:db8::2")}


def probe_kernel() -> KernelCapabilities:
    """Test whether this kernel supports WireGuard, ESP over IPv4 and ESP over IPv6."""
    ipv6_error = explain_disabled_ipv6()  # the temporary namespace does not inherit the host's IPv6 sysctls
    try:
        scratch = new_namespace()
    except (EnvironmentFailure, OSError) as exc:
        return KernelCapabilities(*[f"cannot test this kernel: {exc}"] * 3)
    try:
        return run_in_netns(
            scratch,
            lambda: KernelCapabilities(
                ipv6_error or _try_kernel_feature("WireGuard", "wireguard", _probe_wireguard_support),
                _try_kernel_feature("ESP with AES-GCM", "esp4", lambda: _probe_esp_support(4)),
                _try_kernel_feature("ESP with AES-GCM over IPv6", "esp6", lambda: _probe_esp_support(6)),
            ),
        )
    finally:
        os.close(scratch)


def _probe_wireguard_support() -> None:
    with closing(Netlink()) as netlink, closing(Netlink(nl.NETLINK_GENERIC)) as generic:
        netlink.run([create_device_message("wg0")], "create a WireGuard device")
        generic.query(get_family(FAMILY), "find WireGuard")


def _probe_esp_support(version: int) -> None:
    source, destination = map(ip_address, _TRIAL_ENDS[version])
    with closing(Netlink(nl.NETLINK_XFRM)) as netlink:
        netlink.run(
            [add_association(SecurityAssociation(source, destination, _TRIAL_SPI, os.urandom(ESP_KEY_BYTES)))],
            "add an ESP association",
        )


def _try_kernel_feature(subject: str, module: str, attempt: Callable[[], None]) -> str:
    try:
        attempt()
    except NetlinkFailure as exc:
        if exc.code in _ABSENT:
            return (
                f"the kernel {os.uname().release} of this host has no {subject}: it is not built in, and the module "
                f"{module} cannot be loaded"
            )
        return str(exc)
    except EnvironmentFailure as exc:
        return str(exc)
    return ""
