"""Decide whether this host is eligible to own a VIP, and through which NIC. No I/O.

Each check returns the reason why the host is ineligible; no reason means that the host is eligible. The reasons
are gossiped in the host's claims, and `weave status services` shows them next to the host's name.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from weave.model.addresses import IPAddress, IPNetwork
from weave.netlink.constants import RT_SCOPE_UNIVERSE
from weave.netlink.policy_routing import Rule
from weave.netlink.replies import Address, KernelRoute, NetworkDevice
from weave.traffic.vip.core.election import VipClaim, VipRequest
from weave.traffic.vip.core.reasons import (
    CORDONED,
    GATEWAY_UNREACHABLE,
    NO_INTERFACE,
    IneligibilityCode,
    IneligibilityReason,
)

IPVS_DEVICE = "kube-ipvs0"
"""In IPVS mode, kube-proxy adds every LoadBalancer IP to this dummy interface on every node."""


@dataclass(frozen=True, slots=True)
class Nic:
    """An interface of this host in the subnet of a VIP."""

    ifindex: int
    ifname: str
    mac: str
    address: IPAddress
    """The host's own address in that subnet."""

    def gateway_of(self, route: KernelRoute | None) -> IPAddress | None:
        """Return the next hop of a route, if the route uses this NIC."""
        return route.gateway if route is not None and route.ifindex == self.ifindex else None


@dataclass(frozen=True, slots=True)
class HostEligibilityState:
    """The host-wide conditions for eligibility to own a VIP."""

    bridge_subnets: frozenset[IPNetwork]
    """The container subnets in which the bridge has an address."""
    exposed_ip_versions: frozenset[int]
    """The IP versions for which the host is exposed."""
    forwarding_ip_versions: frozenset[int]
    """The IP versions that the host forwards."""
    is_drained: bool
    nft_table_errors: Mapping[str, str]
    """The error of each feature whose nftables tables cannot be loaded."""
    default_routes: Mapping[int, KernelRoute] = field(default_factory=dict)
    """The route to the Internet, for each IP version that has one."""


class LanSnapshot:
    """A snapshot of this host's interfaces, addresses and source routing."""

    def __init__(
        self,
        devices: Sequence[NetworkDevice],
        addresses: Sequence[Address],
        bridge: str,
        routes: Sequence[KernelRoute] = (),
        rules: Sequence[Rule] = (),
    ) -> None:
        """`routes` add on-link subnets. With stateful DHCPv6, the address is a /128 and only a route has the prefix."""
        self._devices = {device.index: device for device in devices}
        self._source_routing_tables = [(rule.source, rule.table) for rule in rules if rule.source is not None]
        self.bridge_ifindex = next((device.index for device in devices if device.name == bridge), 0)
        self.vip_and_lease_addresses = [address for address in addresses if address.is_vip]
        """The lease address, and the VIPs that a graceful restart has added to a NIC."""
        present = [address for address in addresses if not address.is_vip and address.ifindex in self._devices]
        self.ipvs_addresses = frozenset(
            address.cidr.ip for address in present if self._interface_name(address) == IPVS_DEVICE
        )
        self.permanent_addresses = {
            address.cidr.ip: self._interface_name(address)
            for address in present
            if self._interface_name(address) != IPVS_DEVICE
        }
        """The host's permanent addresses, with the interface name."""
        self._global_nic_addresses = [
            address
            for address in present
            if address.scope == RT_SCOPE_UNIVERSE and address.cidr.ip in self.permanent_addresses
        ]
        self._subnets = [(address.cidr.network, address) for address in self._global_nic_addresses]
        self._subnets += [
            (route.destination, address)
            for route in routes
            for address in self._global_nic_addresses
            if route.gateway is None
            and route.destination.prefixlen
            and (route.ifindex, route.destination.version) == (address.ifindex, address.cidr.version)
            and address.cidr.network.num_addresses == 1
            and address.cidr.ip in route.destination
        ]
        addressed = [self._devices[address.ifindex] for address in self._global_nic_addresses]
        self.local_macs = tuple(
            dict.fromkeys(
                device.mac
                for device in (*addressed, *devices)
                if len(device.mac) == 17 and not (device.master or device.is_loopback)
            )
        )
        """The MACs of all Ethernet interfaces except bridge and bond ports; interfaces with an address come first."""

    def _interface_name(self, address: Address) -> str:
        return self._devices[address.ifindex].name

    def find_nic(self, vip: IPAddress) -> Nic | IneligibilityReason:
        """Return the NIC for a VIP, or the reason why there is none."""
        if vip in self.permanent_addresses:
            return IneligibilityReason(IneligibilityCode.PERMANENT_ADDRESS, (self.permanent_addresses[vip],))
        reason = NO_INTERFACE
        for subnet, address in self._subnets:
            if vip not in subnet:
                continue
            device = self._devices[address.ifindex]
            if address.ifindex == self.bridge_ifindex:
                return IneligibilityReason(IneligibilityCode.CONTAINER_SUBNET)
            if role := self.describe_reserved_address(vip):
                return IneligibilityReason(IneligibilityCode.RESERVED_ADDRESS, (role,))
            if not (device.is_up and device.has_carrier):
                reason = IneligibilityReason(IneligibilityCode.NO_CARRIER, (device.name,))
            elif not device.has_arp or device.is_loopback:
                reason = IneligibilityReason(IneligibilityCode.NO_ARP, (device.name,))
            else:
                return Nic(device.index, device.name, device.mac, address.cidr.ip)
        return reason

    def find_source_routing_table(self, vip: IPAddress, nic: Nic) -> int | None:
        """Return the table of the first rule `from PREFIX lookup TABLE` for a VIP, or else for its NIC's address."""
        return next(
            (
                table
                for address in (vip, nic.address)
                for source, table in self._source_routing_tables
                if address in source
            ),
            None,
        )

    def describe_reserved_address(self, address: IPAddress) -> str:
        """Return text such as "the broadcast address of SUBNET" if a connected subnet reserves the address, or ""."""
        for network, _ in self._subnets:
            if network.num_addresses <= 2:  # a point-to-point link reserves no address (RFC 3021, RFC 6164)
                continue
            if address == network.network_address:
                return f"the {'network' if address.version == 4 else 'subnet-router anycast'} address of {network}"
            if address.version == 4 and address == network.broadcast_address:
                return f"the broadcast address of {network}"
        return ""


def forwarding_ineligibility_reason(
    vip: IPAddress, request: VipRequest, host: HostEligibilityState, defaults: Collection[IPNetwork]
) -> IneligibilityReason | None:
    """Return why this host cannot forward to the backends of a VIP, or None. `defaults` are the default subnets."""
    version = vip.version
    default = next((subnet for subnet in defaults if subnet.version == version), None)
    if default is None:
        return IneligibilityReason(IneligibilityCode.NO_CONTAINER_SUBNET, (str(version),))
    if version not in host.exposed_ip_versions:
        command = "weave expose" if version == 4 else f"weave expose net:{default}"
        return IneligibilityReason(IneligibilityCode.NOT_EXPOSED, (str(version), command))
    if version not in host.forwarding_ip_versions:
        return IneligibilityReason(
            IneligibilityCode.IPV4_FORWARDING_OFF if version == 4 else IneligibilityCode.IPV6_FORWARDING_OFF
        )
    needed = sorted((subnet for subnet in request.backend_subnets if subnet.version == version), key=str)
    if needed and host.bridge_subnets.isdisjoint(needed):
        return IneligibilityReason(IneligibilityCode.NOT_IN_SERVICE_SUBNET, (str(needed[0]),))
    return None


def outranked_reason(
    vip: IPAddress, offer: VipClaim, rivals: Collection[VipClaim], *, has_lost_gateway: bool
) -> IneligibilityReason | None:
    """Return why an eligible host leaves a VIP to one of the `rivals`, which are eligible too; None if it does not.

    Reaching the clients comes before a cordon. So the best host is never outranked, and the VIP keeps an owner.
    """
    if not offer.has_default_route and any(rival.has_default_route for rival in rivals):
        return IneligibilityReason(IneligibilityCode.NO_DEFAULT_ROUTE, (str(vip.version),))
    routed = [rival for rival in rivals if rival.has_default_route >= offer.has_default_route]
    connected = [rival for rival in routed if rival.reaches_gateway is not False]
    if has_lost_gateway and connected:
        return GATEWAY_UNREACHABLE
    if offer.is_cordoned and not all(
        rival.is_cordoned for rival in (routed if offer.reaches_gateway is False else connected)
    ):
        return CORDONED
    return None


def is_outranked(claim: VipClaim) -> bool:
    """Return whether a host is ineligible only while a better host is eligible."""
    return claim.ineligibility_reason is not None and claim.ineligibility_reason.code in (
        IneligibilityCode.NO_DEFAULT_ROUTE,
        IneligibilityCode.GATEWAY_UNREACHABLE,
        IneligibilityCode.CORDONED,
    )
