"""Compute the changes that bring the kernel from its actual state to the desired state. No I/O.

`bridge.devices`, `bridge.forwarding` and `containers.veth` translate the steps into netlink messages and apply them in
order. If nothing differs, there are no steps.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network, IPv6Network

from weave.model.addresses import EVERYWHERE, IPAddress, IPInterface, IPNetwork
from weave.net.model import AttachRequest, ForwardingEntries, Mac, Packed, Route

MULTICAST = IPv4Network("224.0.0.0/4")


# Devices


@dataclass(frozen=True, slots=True)
class DesiredDevice:
    """The desired state of a device. Options are raw values, keyed by netlink attribute number."""

    name: str
    kind: str
    mac: str
    mtu: int
    immutable_options: Mapping[int, bytes] = field(default_factory=dict)
    """Options that cannot be changed later: if one differs, the device is replaced."""
    unreported_options: Mapping[int, bytes] = field(default_factory=dict)
    """More fixed options, which the kernel does not show."""
    options: Mapping[int, bytes] = field(default_factory=dict)
    master: str | None = None
    port_options: Mapping[int, bytes] = field(default_factory=dict)
    disables_ipv6_link_local: bool = False
    """The device gets no link-local IPv6 address."""
    link_group: int | None = None
    """The device group; None accepts any group."""


@dataclass(frozen=True, slots=True)
class ActualDevice:
    """The actual state of a device."""

    index: int
    kind: str
    mac: str
    mtu: int
    is_up: bool
    master: str | None
    is_link_local_disabled: bool
    options: Mapping[int, bytes]
    port_options: Mapping[int, bytes]
    link_group: int = 0


@dataclass(frozen=True, slots=True)
class CreateDevice:
    """Create a device."""

    desired: DesiredDevice


@dataclass(frozen=True, slots=True)
class RemoveDevice:
    """Remove a device whose immutable options differ from the desired options."""

    name: str
    index: int


@dataclass(frozen=True, slots=True)
class DeviceNameConflict:
    """A name conflict: another program's device already has the desired name."""

    name: str
    actual_kind: str
    desired_kind: str


@dataclass(frozen=True, slots=True)
class AlterDevice:
    """Change a device. Fields that are None or empty stay unchanged."""

    name: str
    index: int
    kind: str
    mac: str | None = None
    mtu: int | None = None
    options: Mapping[int, bytes] = field(default_factory=dict)
    master: str | None = None
    port_options: Mapping[int, bytes] = field(default_factory=dict)
    remove_link_local: bool = False
    link_group: int | None = None
    up: bool = False


DeviceStep = CreateDevice | RemoveDevice | DeviceNameConflict | AlterDevice


def plan_devices(devices: Sequence[DesiredDevice], actual: Mapping[str, ActualDevice]) -> list[DeviceStep]:
    """Return the next steps toward the desired devices.

    Plan again after applying a `CreateDevice` or `RemoveDevice` step.
    """
    steps: list[DeviceStep] = []
    for desired in devices:
        device = actual.get(desired.name)
        if device is None:
            steps.append(CreateDevice(desired))
        elif device.kind != desired.kind:
            steps.append(DeviceNameConflict(desired.name, device.kind, desired.kind))
        elif _changed_options(desired.immutable_options, device.options):
            steps.append(RemoveDevice(desired.name, device.index))
        elif desired.master is None or desired.master in actual:
            steps += _plan_device_changes(desired, device)
    return steps


def _plan_device_changes(desired: DesiredDevice, device: ActualDevice) -> list[DeviceStep]:
    untouched = AlterDevice(desired.name, device.index, desired.kind)
    change = AlterDevice(
        desired.name,
        device.index,
        desired.kind,
        mac=desired.mac if desired.mac != device.mac else None,
        mtu=desired.mtu if desired.mtu != device.mtu else None,
        options=_changed_options(desired.options, device.options),
        master=desired.master if desired.master != device.master else None,
        port_options=_changed_options(desired.port_options, device.port_options),
        remove_link_local=desired.disables_ipv6_link_local and not device.is_link_local_disabled,
        link_group=desired.link_group if desired.link_group not in (None, device.link_group) else None,
        up=not device.is_up,
    )
    return [] if change == untouched else [change]


def _changed_options(desired: Mapping[int, bytes], actual: Mapping[int, bytes]) -> dict[int, bytes]:
    return {key: value for key, value in sorted(desired.items()) if actual.get(key) != value}


# Forwarding


@dataclass(frozen=True, slots=True)
class LocalMacsAndIps:
    """The MACs and IPs on this host. If a peer announces the same MAC or IP, the local entry takes priority."""

    macs: Container[Mac]
    container_macs_by_ip: Mapping[Packed, Mac]
    """Addresses of local containers."""
    bridge_addresses: frozenset[Packed]
    """Addresses of the bridge itself."""


@dataclass(frozen=True, slots=True)
class ForwardingChange:
    """The FDB and neighbour entries to add and to remove. Additions come first, to avoid packet loss."""

    flood_vteps: Sequence[Packed] = ()
    fdb_entries: Sequence[tuple[Mac, Packed]] = ()
    neighbours: Sequence[tuple[Packed, Mac]] = ()
    stale_neighbours: Sequence[tuple[Packed, Mac]] = ()
    stale_fdb_entries: Sequence[tuple[Mac, Packed]] = ()
    """Includes the old entry of a MAC that moves to the tunnel device of the other IP version."""
    stale_flood_vteps: Sequence[Packed] = ()
    multicast_entries: Sequence[tuple[Mac, Packed]] = ()
    stale_multicast_entries: Sequence[tuple[Mac, Packed]] = ()

    def __bool__(self) -> bool:
        return any(
            (
                self.flood_vteps,
                self.fdb_entries,
                self.neighbours,
                self.stale_neighbours,
                self.stale_fdb_entries,
                self.stale_flood_vteps,
                self.multicast_entries,
                self.stale_multicast_entries,
            )
        )


def plan_flood_and_multicast(
    floods: frozenset[Packed], groups: frozenset[tuple[Mac, Packed]], actual: ForwardingEntries
) -> ForwardingChange:
    """Return the changes to the flood list and to the multicast FDB entries, in a stable order."""
    return ForwardingChange(
        flood_vteps=sorted(floods - actual.flood_vteps),
        stale_flood_vteps=sorted(actual.flood_vteps - floods),
        multicast_entries=sorted(groups - actual.multicast_entries),
        stale_multicast_entries=sorted(actual.multicast_entries - groups),
    )


def merge_changes(changes: Iterable[ForwardingChange]) -> ForwardingChange:
    """Combine several FDB and neighbour changes into one change, so that all additions precede all removals."""
    parts = list(changes)
    return ForwardingChange(
        *([entry for part in parts for entry in getattr(part, name)] for name in ForwardingChange.__dataclass_fields__)
    )


# Inside a container


@dataclass(frozen=True, slots=True)
class MissingIpConfig:
    """The addresses and routes to add to a container's interface."""

    addresses: tuple[IPInterface, ...]
    routes: tuple[Route, ...]


def plan_missing_ip_config(
    request: AttachRequest, addresses: Iterable[IPInterface], routes: Iterable[Route]
) -> MissingIpConfig:
    """Return the requested addresses and routes that the interface does not have yet."""
    has = frozenset(addresses)
    known = frozenset(routes)
    desired = desired_routes(request, [*has, *request.addresses])
    return MissingIpConfig(
        addresses=tuple(dict.fromkeys(address for address in request.addresses if address not in has)),
        routes=tuple(route for route in desired if Route(route.destination, route.gateway) not in known),
    )


def desired_routes(request: AttachRequest, addresses: Sequence[IPInterface]) -> list[Route]:
    """Return the routes to add in a container, with an on-link host route for each off-subnet gateway."""
    routes = [*request.routes, *request.optional_routes]
    if request.gateway is not None:
        routes.append(Route(EVERYWHERE[request.gateway.version], request.gateway))
    if request.multicast_route and any(address.version == 4 for address in addresses):
        routes.append(Route(MULTICAST))
    links = [
        Route(_host_prefix(route.gateway))
        for route in routes
        if route.gateway is not None and not _is_on_link(route.gateway, addresses, routes)
    ]
    return list(dict.fromkeys([*links, *sorted(routes, key=lambda route: route.gateway is not None)]))


def _is_on_link(gateway: IPAddress, addresses: Sequence[IPInterface], routes: Sequence[Route]) -> bool:
    nets: list[IPNetwork] = [address.network for address in addresses]
    nets += [route.destination for route in routes if route.gateway is None and route.destination != MULTICAST]
    return any(gateway in net for net in nets)


def _host_prefix(address: IPAddress) -> IPNetwork:
    return IPv4Network(address) if isinstance(address, IPv4Address) else IPv6Network(address)
