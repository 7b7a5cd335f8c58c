"""Decide whether this host is eligible to own a VIP, and through which NIC. No I/O.

Each check returns the reason why the host is ineligible; an empty reason means that the host is eligible. The reasons
are gossiped in the host's claims, and `weave status services` shows them next to the host's name.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from weave.addresses import IPAddress, IPNetwork
from weave.features.vip.election import VipRequest
from weave.netlink.constants import RT_SCOPE_UNIVERSE
from weave.netlink.replies import Address, NetworkDevice

NO_INTERFACE = "no interface in its subnet"
CUT_OFF = "the host is partitioned from all hosts with a backend; run `weave check`"
"""Peers compare this text: keep it."""
DRAINED = "the host is drained; to end the maintenance, run `weave drain --undo`"
EXCLUDED = "the host is excluded by --exclude-host, or by the node label exclude-from-external-load-balancers"
NEEDS_STRICT_ARP = "kube-proxy makes every node answer ARP for the address; set `ipvs.strictARP: true` in kube-proxy"
IPVS_DEVICE = "kube-ipvs0"
"""In IPVS mode, kube-proxy adds every LoadBalancer IP to this dummy interface on every node."""


@dataclass(frozen=True, slots=True)
class Nic:
    """An interface of this host in the subnet of a VIP."""

    index: int
    device: str
    mac: str
    address: IPAddress
    """The host's own address in that subnet."""


@dataclass(frozen=True, slots=True)
class HostState:
    """The host-wide conditions for eligibility to own a VIP."""

    subnets: frozenset[IPNetwork]
    """The container subnets in which the bridge has an address."""
    exposed: frozenset[int]
    """The IP versions for which the host is exposed."""
    forwarding: frozenset[int]
    """The IP versions that the host forwards."""
    is_drained: bool
    errors: Mapping[str, str]
    """The error of each feature whose nftables tables cannot be loaded."""


class Lan:
    """A snapshot of this host's interfaces and addresses."""

    def __init__(self, devices: Sequence[NetworkDevice], addresses: Sequence[Address], bridge: str) -> None:
        self._devices = {device.index: device for device in devices}
        self.bridge_index = next((device.index for device in devices if device.name == bridge), 0)
        self.expiring = [item for item in addresses if item.is_vip]
        """The lease address, and the VIPs that a graceful restart or an older release added to a NIC."""
        present = [item for item in addresses if not item.is_vip and item.index in self._devices]
        self.on_ipvs = frozenset(item.interface.ip for item in present if self._name(item) == IPVS_DEVICE)
        self.local = {item.interface.ip: self._name(item) for item in present if self._name(item) != IPVS_DEVICE}
        """The host's permanent addresses, with the interface name."""
        self._connected = [
            item for item in present if item.scope == RT_SCOPE_UNIVERSE and item.interface.ip in self.local
        ]
        addressed = [self._devices[item.index] for item in self._connected]
        self.macs = tuple(
            dict.fromkeys(
                device.mac
                for device in (*addressed, *devices)
                if len(device.mac) == 17 and not (device.master or device.is_loopback)
            )
        )
        """The MACs of all Ethernet interfaces except bridge and bond ports; interfaces with an address come first."""

    def _name(self, address: Address) -> str:
        return self._devices[address.index].name

    def find_nic(self, vip: IPAddress) -> Nic | str:
        """Return the NIC for a VIP, or the reason why there is none."""
        if vip in self.local:
            return f"the address is a permanent address of {self.local[vip]}"
        reason = NO_INTERFACE
        for item in self._connected:
            if vip not in item.interface.network:
                continue
            device = self._devices[item.index]
            if item.index == self.bridge_index:
                return "the address is in a container subnet"
            if role := self.reserved_role(vip):
                return f"the address is {role}"
            if not (device.is_up and device.has_carrier):
                reason = f"{device.name} has no carrier"
            elif not device.has_arp or device.is_loopback:
                reason = f"{device.name} does not use ARP or NDP"
            else:
                return Nic(device.index, device.name, device.mac, item.interface.ip)
        return reason

    def reserved_role(self, address: IPAddress) -> str:
        """Return text such as "the broadcast address of SUBNET" if a connected subnet reserves the address, or ""."""
        for network in (item.interface.network for item in self._connected):
            if network.num_addresses <= 2:  # a point-to-point link reserves no address (RFC 3021, RFC 6164)
                continue
            if address == network.network_address:
                return f"the {'network' if address.version == 4 else 'subnet-router anycast'} address of {network}"
            if address.version == 4 and address == network.broadcast_address:
                return f"the broadcast address of {network}"
        return ""


def forwarding_problem(version: int, defaults: Collection[IPNetwork], *, is_exposed: bool, is_forwarding: bool) -> str:
    """Return why this host cannot forward between the LAN and containers, or "". `defaults` are the default subnets."""
    subnet = next((subnet for subnet in defaults if subnet.version == version), None)
    if subnet is None:
        return f"the container network has no IPv{version} subnet"
    if not is_exposed:
        command = "weave expose" if version == 4 else f"weave expose net:{subnet}"
        return f"the host has no IPv{version} address on the container network; run `{command}`"
    if is_forwarding:
        return ""
    if version == 4:
        return "IPv4 forwarding is disabled; set net.ipv4.ip_forward=1"
    return (
        "IPv6 forwarding is disabled; first set accept_ra=2 on the uplink, so that the host keeps its default "
        "route, then set net.ipv6.conf.all.forwarding=1"
    )


def host_problem(vip: IPAddress, request: VipRequest, host: HostState, defaults: Collection[IPNetwork]) -> str:
    """Return why this host cannot forward to the backends of a VIP; empty if it can."""
    if problem := forwarding_problem(
        vip.version, defaults, is_exposed=vip.version in host.exposed, is_forwarding=vip.version in host.forwarding
    ):
        return problem
    needed = sorted((subnet for subnet in request.subnets if subnet.version == vip.version), key=str)
    if needed and host.subnets.isdisjoint(needed):
        return f"the host has no address in the service's subnet; run `weave expose net:{needed[0]}`"
    return ""
