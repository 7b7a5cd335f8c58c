"""Configure the WireGuard device `weave-wg`. Blocking, not a hot path.

The device has this host's tunnel address, and a route to the tunnel addresses of all peers. WireGuard drops a packet
whose source is not the sender's tunnel address. The keys exist only in the kernel and in this process.
"""

import errno
import time
from ipaddress import IPv6Interface

from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress
from weave.net.bridge import devices
from weave.net.crypt.keys import INNER_NETWORK, inner_address
from weave.net.host import inspection, sysctl
from weave.net.host.namespace import run_in_netns
from weave.net.model import WIREGUARD_DEVICE as NAME
from weave.net.model import DatapathConfig
from weave.net.wireguard.plan import DesiredWireGuardDevice, WireGuardDeviceChange, plan_device
from weave.netlink import codec, messages
from weave.netlink import constants as nl
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.generic import get_family, read_family_id
from weave.netlink.replies import NetworkDevice
from weave.netlink.tunnels.wireguard import (
    FAMILY,
    KIND,
    WireGuardDevice,
    get_device,
    merge_devices,
    read_device,
    remove_peers,
    set_device,
    set_peers,
)


def create_device_message(name: str) -> Message:
    """Create a WireGuard device. It is down and has no MAC."""
    body = messages.LINK.pack(nl.AF_UNSPEC, 0, 0, 0, 0) + codec.string_attribute(nl.IFLA_IFNAME, name)
    info = codec.nested(nl.IFLA_LINKINFO, codec.attribute(nl.IFLA_INFO_KIND, KIND.encode()))
    return Message(nl.RTM_NEWLINK, nl.NLM_F_CREATE | nl.NLM_F_EXCL, body + info)


def explain_disabled_ipv6() -> str:
    """Return why the device cannot have its IPv6 address in the calling thread's namespace; empty if it can."""
    cause = "IPv6 is disabled on this host, but weave uses IPv6 inside WireGuard"
    if not sysctl.kernel_supports_ipv6():
        return f"{cause}; boot without ipv6.disable=1"
    interface = NAME if sysctl.supports_ipv6(NAME) else "default"
    if not sysctl.is_ipv6_enabled(interface):
        return f"{cause}; set the sysctl net.ipv6.conf.{interface}.disable_ipv6 to 0, and run `weave restart`"
    return ""


class WireGuardDeviceManager:
    """Own the WireGuard device of one network namespace."""

    def __init__(self, config: DatapathConfig, mtu: int, netlink: Netlink, namespace: int | None) -> None:
        self._inner_address = IPv6Interface((inner_address(config.peer), INNER_NETWORK.prefixlen))
        self._mtu = mtu
        self._netlink = netlink
        self._netns_fd = namespace
        self._generic_netlink = run_in_netns(namespace, lambda: Netlink(nl.NETLINK_GENERIC))
        self._cached_genl_family_id = 0

    @property
    def exists(self) -> bool:
        """Return whether a device with this name exists."""
        return devices.find_device(self._netlink, NAME) is not None

    def close(self) -> None:
        """Close the socket. The device keeps working."""
        self._generic_netlink.close()

    def reconcile(self, desired: DesiredWireGuardDevice) -> WireGuardDeviceChange:
        """Make the device match `desired`; return the changes."""
        self._reconcile_link()
        actual = self.read_state()
        if actual is None:
            raise EnvironmentFailure(f"the device {NAME} has disappeared; weave will create it again")
        change = plan_device(desired, actual, time.time())
        subject = f"configure {NAME}"
        if change.removed_peer_keys:
            self._generic_netlink.run(remove_peers(self._genl_family_id(), NAME, change.removed_peer_keys), subject)
        if change.private_key_and_port is not None:
            self._generic_netlink.run([set_device(self._genl_family_id(), NAME, *change.private_key_and_port)], subject)
        if change.peers_to_set:
            self._generic_netlink.run(set_peers(self._genl_family_id(), NAME, change.peers_to_set), subject)
        return change

    def read_state(self) -> WireGuardDevice | None:
        """Return the device's state; None if it does not exist."""
        try:
            bodies = self._generic_netlink.dump(get_device(self._genl_family_id(), NAME), f"read {NAME}")
        except NetlinkFailure as exc:
            if exc.code in (errno.ENODEV, errno.ENOENT):
                return None
            raise
        return merge_devices(map(read_device, bodies))

    def delete_device(self) -> None:
        """Remove the device with all keys and sessions."""
        link = devices.find_device(self._netlink, NAME)
        if link is not None and link.kind == KIND:
            self._netlink.run([messages.delete_link(link.index)], f"remove {NAME}")

    def addresses(self, index: int) -> list[IPAddress]:
        """Return the addresses of the device."""
        return [interface.ip for interface in inspection.interface_addresses(self._netlink, index)]

    def _reconcile_link(self) -> None:
        link = devices.find_device(self._netlink, NAME)
        if link is None:
            self._netlink.run([create_device_message(NAME)], f"create {NAME}")
            link = devices.find_device(self._netlink, NAME)
        if link is None or link.kind != KIND:
            raise EnvironmentFailure(
                f"cannot create {NAME}: a non-WireGuard device has this name; remove it (ip link delete {NAME})"
            )
        steps = self._link_change_messages(link)
        if steps:
            if ipv6_error := run_in_netns(self._netns_fd, explain_disabled_ipv6):
                raise EnvironmentFailure(ipv6_error)
            self._netlink.run(steps, f"set up {NAME}")

    def _link_change_messages(self, link: NetworkDevice) -> list[Message]:
        steps = []
        if link.ipv6_addr_gen_mode not in (None, nl.IN6_ADDR_GEN_MODE_NONE):
            steps.append(messages.disable_ipv6_link_local(link.index))
        if link.mtu != self._mtu:
            steps.append(messages.set_mtu(link.index, self._mtu))
        if not link.is_up:
            steps.append(messages.set_link_up(link.index))
        if self._inner_address.ip not in self.addresses(link.index):
            steps.append(messages.add_address(link.index, self._inner_address))
        return steps

    def _genl_family_id(self) -> int:
        if not self._cached_genl_family_id:
            self._cached_genl_family_id = read_family_id(
                self._generic_netlink.query(get_family(FAMILY), "find WireGuard in this kernel")
            )
        return self._cached_genl_family_id
