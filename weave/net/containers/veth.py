"""Connect a container to the bridge. Blocking; the thread must be in the container's network namespace.

One netlink message creates the veth pair, with one end in the container's namespace and the other end on the bridge. If
a later step fails, the pair is removed. The arguments `host` and `inside` are netlink sockets in the host's namespace
and in the container's namespace.

    host                                   container
    weave (bridge)                         ethwe
      └── vethwe1a2b3c4d ════ veth ═════════┘   addresses, routes
"""

import errno
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass

from weave.errors import EnvironmentFailure, LocalError
from weave.model.addresses import EVERYWHERE, IPInterface, mac_bytes
from weave.net import limits, naming
from weave.net.containers.default_route import replace_default_route
from weave.net.containers.frames import gratuitous_arp_ndp_frame
from weave.net.containers.gratuitous import queue_gratuitous_arp_ndp
from weave.net.containers.shaping import BandwidthLimit, limit_bandwidth
from weave.net.host import sysctl
from weave.net.model import Attachment, AttachRequest, ContainerLinkState, Route, in_order
from weave.net.mtu import new_container_mtu
from weave.net.plan import MULTICAST, MissingIpConfig, plan_missing_ip_config
from weave.netlink import messages
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import (
    IFLA_BRPORT_FAST_LEAVE,
    IFLA_BRPORT_LEARNING,
    IFLA_BRPORT_MODE,
    IN6_ADDR_GEN_MODE_NONE,
    RT_TABLE_MAIN,
)
from weave.netlink.replies import NetworkDevice, read_address, read_link, read_route

NOT_FOUND = frozenset({errno.ENODEV, errno.ENOENT, errno.ESRCH, errno.EADDRNOTAVAIL, errno.ENXIO})
LOOPBACK = 1
"""The index of `lo` in every namespace."""
_Step = str | IPInterface | Route
"""A step that configures a container's interface: its description, or the address or route that it adds."""


@dataclass(frozen=True, slots=True)
class VethPairSpec:
    """The parameters of a veth pair to create: the attach request, with defaults filled in."""

    request: AttachRequest
    bridge_index: int
    mac: str
    host_mac: str
    """MAC of the host end."""
    mtu: int
    netns_descriptor: int
    """Descriptor of the container's network namespace."""
    has_anti_spoofing: bool
    """The port guard is enabled, so only the container itself can send through this port."""

    @property
    def host_interface(self) -> str:
        """Return the interface name of the veth pair's host end."""
        return naming.host_veth_name(self.request.container, self.request.interface)

    @property
    def bridge_port_options(self) -> dict[int, bytes]:
        """Return the bridge port options of the veth pair's host end."""
        return container_port_options(hairpin=self.request.hairpin, is_guarded=self.has_anti_spoofing)

    def __str__(self) -> str:
        return f"attach {self.request.interface} of container {naming.short_id(self.request.container)}"


def attach(veth_pair: VethPairSpec, host_netlink: Netlink, deferred: ExitStack) -> tuple[int, Attachment]:
    """Create the veth pair, or add missing addresses and routes to an existing pair. Roll back on failure.

    Return the index of the host end, and the attachment. The slow steps, gratuitous ARP and cleanup, run when the
    caller closes `deferred`.
    """
    with Netlink() as inside:
        present = _find_existing_container_veth(veth_pair, host_netlink, inside)
        if present is not None:
            current = _read_addresses(inside, present.index), _read_routes(inside, present.index)
            return _add_missing_ip_config(veth_pair, inside, present, deferred, *current)
        _create_veth_pair(veth_pair, host_netlink)
        try:
            return _add_missing_ip_config(veth_pair, inside, _find_container_veth(veth_pair, inside), deferred)
        except BaseException:
            remove(veth_pair.host_interface, host_netlink)
            raise


def create_on_host(veth_pair: VethPairSpec, host_netlink: Netlink) -> tuple[int, Attachment]:
    """Create a veth pair with both ends on the host. The container runtime then moves one end into the container."""
    remove(veth_pair.host_interface, host_netlink)
    _create_veth_pair(veth_pair, host_netlink)
    host_end = find_link(host_netlink, veth_pair.host_interface)
    if host_end is None:
        raise EnvironmentFailure(f"cannot {veth_pair}: another program removed the interface; try again")
    request = veth_pair.request
    return host_end.index, Attachment(
        request.container,
        request.interface,
        veth_pair.mac,
        in_order(request.addresses),
        veth_pair.mtu,
        veth_pair.host_interface,
    )


def remove(host_interface: str, host_netlink: Netlink) -> bool:
    """Remove a veth pair by the name of its host end; return whether it existed."""
    link = find_link(host_netlink, host_interface)
    if link is None:
        return False
    try:
        host_netlink.run([messages.delete_link(link.index)], f"remove {host_interface}")
    except NetlinkFailure as exc:
        if exc.code not in NOT_FOUND:
            raise
    return True


def remove_addresses(interface: str, addresses: Sequence[IPInterface]) -> None:
    """Remove addresses from an interface in the thread's namespace. Missing addresses are ignored."""
    with Netlink() as inside:
        link = find_link(inside, interface)
        if link is None:
            return
        for error in inside.run_collecting_errors(
            [messages.delete_address(link.index, address) for address in addresses]
        ):
            if error.code not in NOT_FOUND:
                subject = f"remove {addresses[error.message_index]} from {interface}"
                raise NetlinkFailure(subject, error.code, error.reason)


def read_container_link_state(
    host_interface: str, interface: str, bridge: int, host_netlink: Netlink
) -> ContainerLinkState | None:
    """Read the state of a container's interface in the thread's namespace; return None if it does not exist."""
    host_end = find_link(host_netlink, host_interface)
    with Netlink() as inside:
        link = find_link(inside, interface)
        if (
            host_end is None
            or link is None
            or link.veth_peer_index != host_end.index
            or host_end.veth_peer_index != link.index
        ):
            return None
        return ContainerLinkState(
            link.mac,
            link.mtu,
            link.is_up,
            frozenset(_read_addresses(inside, link.index)),
            frozenset(_read_routes(inside, link.index)),
            host_end.name,
            host_end.mac,
            host_end.master == bridge,
        )


def adjust_mtu(host_interface: str, interface: str, old_mtu: int, new_mtu: int, host_netlink: Netlink) -> int | None:
    """Adjust a container's interface to a new overlay MTU; return its MTU, or None if it no longer exists.

    The thread is in the container's namespace. The interface is found as the other end of the veth pair, because the
    container may have renamed it.
    """
    host_end = find_link(host_netlink, host_interface)
    with Netlink() as inside:
        link = (
            None
            if host_end is None
            else _query_link(inside, messages.get_link_by_index(host_end.veth_peer_index), interface)
        )
        if host_end is None or link is None or link.veth_peer_index != host_end.index:
            return None
        mtu = new_container_mtu(link.mtu, old_mtu, new_mtu)
        if mtu is None:
            return link.mtu
        no_link_local = [messages.disable_ipv6_link_local(host_end.index)] if _supports_ipv6(mtu) else []
        ends = [
            (host_netlink, [messages.set_mtu(host_end.index, mtu), *no_link_local]),
            (inside, [messages.set_mtu(link.index, mtu)]),
        ]
        for connection, batch in ends if mtu > link.mtu else reversed(ends):
            connection.run(batch, f"set the MTU of {interface} behind {host_interface}")
        if link.mtu < limits.MIN_MTU_V6 <= mtu:
            sysctl.configure_container_interface(link.name, ipv6=False)  # the kernel has just enabled IPv6
            inside.run(
                [_neighbour_timers_message(link.index, version) for version in _supported_ip_versions()],
                f"set up {interface}",
            )
        return mtu


def shape_traffic(
    host_interface: str,
    interface: str,
    to_container: BandwidthLimit,
    from_container: BandwidthLimit,
    host_netlink: Netlink,
) -> None:
    """Limit the bandwidth of a container; the calling thread must be in the container's namespace."""
    host_end = find_link(host_netlink, host_interface)
    with Netlink() as inside:
        link = find_link(inside, interface)
        if host_end is None or link is None:
            raise EnvironmentFailure(f"cannot limit the bandwidth of {interface}: the interface no longer exists")
        if to_container.rate:
            limit_bandwidth(host_netlink, host_end.index, host_end.name, to_container)
        if from_container.rate:
            limit_bandwidth(inside, link.index, link.name, from_container)


def _find_existing_container_veth(
    veth_pair: VethPairSpec, host_netlink: Netlink, container_netlink: Netlink
) -> NetworkDevice | None:
    """Return the container-side veth if the pair exists. First delete any stale pair with the same host-side name."""
    host_end = find_link(host_netlink, veth_pair.host_interface)
    if host_end is None:
        return None
    request = veth_pair.request
    if naming.parse_veth_owner(host_end.name, host_end.alias) not in (None, (request.container, request.interface)):
        raise EnvironmentFailure(f"cannot {veth_pair}: {host_end.name} belongs to {host_end.alias}; detach it first")
    link = find_link(container_netlink, request.interface)
    if link is not None and link.veth_peer_index == host_end.index and host_end.veth_peer_index == link.index:
        if not _is_host_veth_configured(veth_pair, host_end):
            host_netlink.run(
                [
                    messages.set_master(host_end.index, veth_pair.bridge_index),
                    _host_veth_setup_message(veth_pair, host_end.index),
                ],
                str(veth_pair),
            )
        return link
    remove(host_end.name, host_netlink)
    return None


def _find_container_veth(veth_pair: VethPairSpec, container_netlink: Netlink) -> NetworkDevice:
    link = find_link(container_netlink, veth_pair.request.interface)
    if link is None:
        raise EnvironmentFailure(f"cannot {veth_pair}: the interface was removed; the container may be stopping")
    return link


def _create_veth_pair(veth_pair: VethPairSpec, host_netlink: Netlink) -> None:
    """Create the veth pair and add its host end to the bridge, in one batch. Roll back on failure."""
    request = veth_pair.request
    create = messages.create_veth(
        veth_pair.host_interface,
        veth_pair.host_mac,
        master=veth_pair.bridge_index,
        mtu=veth_pair.mtu,
        peer=request.waits_as or request.interface,
        peer_mac=veth_pair.mac,
        namespace=veth_pair.netns_descriptor,
    )
    errors = host_netlink.run_collecting_errors([create, _host_veth_setup_message(veth_pair, 0)])
    if not errors:
        return
    first = errors[0]
    if first.message_index:
        remove(veth_pair.host_interface, host_netlink)
    elif first.code == errno.EEXIST:
        raise LocalError(f"cannot {veth_pair}: the container has another interface of that name; choose another name")
    raise NetlinkFailure(str(veth_pair), first.code, first.reason)


def _is_host_veth_configured(veth_pair: VethPairSpec, host_end: NetworkDevice) -> bool:
    alias = naming.veth_alias(veth_pair.request.container, veth_pair.request.interface)
    return (
        host_end.is_up
        and host_end.master == veth_pair.bridge_index
        and host_end.alias == alias
        and host_end.ipv6_addr_gen_mode in (None, IN6_ADDR_GEN_MODE_NONE)
        and veth_pair.bridge_port_options.items() <= host_end.bridge_port_options.items()
    )


def _host_veth_setup_message(veth_pair: VethPairSpec, index: int) -> Message:
    alias = naming.veth_alias(veth_pair.request.container, veth_pair.request.interface)
    return host_end_setup_message(
        veth_pair.mtu, index, veth_pair.bridge_port_options, veth_pair.host_interface, alias=alias
    )


def container_port_options(*, hairpin: bool, is_guarded: bool) -> dict[int, bytes]:
    """Return the options of a container's bridge port.

    Multicast fast leave is enabled only with anti-spoofing (`is_guarded`), which limits the port to one MAC. Without
    that limit, several group members could share the port.
    """
    return {
        IFLA_BRPORT_MODE: bytes([hairpin]),
        IFLA_BRPORT_FAST_LEAVE: bytes([is_guarded]),
        IFLA_BRPORT_LEARNING: b"\1",
    }


def host_end_setup_message(
    mtu: int, index: int, port: Mapping[int, bytes], name: str = "", *, alias: str | None = None
) -> Message:
    """Return the netlink message that makes a host-side veth (by index or name) a bridge port and brings it up."""
    return messages.set_bridge_port(index, port, name=name, alias=alias, link_local=not _supports_ipv6(mtu), up=True)


def _supports_ipv6(mtu: int) -> bool:
    return mtu >= limits.MIN_MTU_V6 and sysctl.kernel_supports_ipv6()


def _add_missing_ip_config(
    veth_pair: VethPairSpec,
    container_netlink: Netlink,
    link: NetworkDevice,
    deferred: ExitStack,
    addresses: Sequence[IPInterface] = (),
    routes: Sequence[Route] = (),
) -> tuple[int, Attachment]:
    """Add missing addresses and routes to the container-side veth, and announce the new addresses (ARP or NDP).

    `addresses` and `routes` are the current state of the interface. The returned attachment lists only the requested
    addresses, because the container may have added others itself.
    """
    missing = plan_missing_ip_config(veth_pair.request, addresses, routes)
    _write_sysctls(veth_pair, [*addresses, *missing.addresses])
    left_out = _configure_container_end(veth_pair, container_netlink, link, missing)
    mac = mac_bytes(link.mac)
    queue_gratuitous_arp_ndp(
        link.name, [gratuitous_arp_ndp_frame(mac, address.packed) for address in missing.addresses], deferred
    )
    return link.veth_peer_index, Attachment(
        container=veth_pair.request.container,
        interface=veth_pair.request.interface,
        mac=veth_pair.mac,
        addresses=in_order(veth_pair.request.addresses),
        mtu=link.mtu,
        host_interface=veth_pair.host_interface,
        left_out=left_out,
    )


def _write_sysctls(veth_pair: VethPairSpec, addresses: Sequence[IPInterface]) -> None:
    try:
        sysctl.configure_container_interface(
            veth_pair.request.interface, ipv6=any(address.version == 6 for address in addresses)
        )
    except OSError as exc:
        raise EnvironmentFailure(
            f"cannot {veth_pair}: cannot write {exc.filename}: {exc.strerror}; mount /proc/sys writable for the router"
        ) from exc


def _configure_container_end(
    veth_pair: VethPairSpec, container_netlink: Netlink, link: NetworkDevice, missing: MissingIpConfig
) -> tuple[Route, ...]:
    """Bring up the interface and add its missing addresses and routes; return the optional routes that were skipped.

    On failure, the new addresses are removed. The multicast route and the other optional routes are skipped if another
    interface of the container already has them.
    """
    left_out: list[Route] = []
    steps: list[tuple[_Step, Message]] = [
        ("bring up lo", messages.set_link_up(LOOPBACK)),
        (f"bring up {link.name}", messages.set_link_up_promote_secondaries(link.index)),
    ]
    steps += [
        ("set the neighbour timers", _neighbour_timers_message(link.index, version))
        for version in _supported_ip_versions(link.mtu)
    ]
    steps += [(address, messages.add_address(link.index, address)) for address in missing.addresses]
    steps += [
        (route, messages.add_route(link.index, route.destination, route.gateway, dict(route.options)))
        for route in missing.routes
    ]
    for error in container_netlink.run_collecting_errors([message for _, message in steps]):
        step, message = steps[error.message_index]
        if error.code == errno.EEXIST and isinstance(step, Route):
            gateway = veth_pair.request.gateway
            if gateway and step.destination == EVERYWHERE[gateway.version]:
                replace_default_route(container_netlink, message, gateway.version, str(veth_pair))
                continue
            optional = {route.destination: route for route in (Route(MULTICAST), *veth_pair.request.optional_routes)}
            if step.destination in optional:
                left_out.append(optional[step.destination])
                continue
        container_netlink.run_collecting_errors(
            [messages.delete_address(link.index, address) for address in missing.addresses]
        )
        raise NetlinkFailure(f"{veth_pair}: {_describe_step(step)}", error.code, error.reason)
    return tuple(left_out)


def _neighbour_timers_message(index: int, version: int) -> Message:
    return messages.set_neighbour_timers(
        index,
        version,
        reachable_s=limits.NEIGHBOUR_REACHABLE_S,
        first_probe_s=limits.NEIGHBOUR_FIRST_PROBE_S,
        unicast_probes=limits.NEIGHBOUR_UNICAST_PROBES,
    )


def _supported_ip_versions(mtu: int = limits.MIN_MTU_V6) -> tuple[int, ...]:
    """Return the IP versions that this kernel supports on an interface with that MTU."""
    return (4, 6) if _supports_ipv6(mtu) else (4,)


def _describe_step(step: _Step) -> str:
    if isinstance(step, Route):
        return f"add a route to {step.destination}"
    return step if isinstance(step, str) else f"add address {step}"


def find_link(connection: Netlink, name: str) -> NetworkDevice | None:
    """Return the device with this name, or None."""
    return _query_link(connection, messages.get_link(name), name)


def _query_link(connection: Netlink, request: Message, subject: str) -> NetworkDevice | None:
    try:
        return read_link(connection.query(request, f"look up {subject}"))
    except NetlinkFailure as exc:
        if exc.code == errno.ENODEV:
            return None
        raise


def _read_addresses(connection: Netlink, index: int) -> list[IPInterface]:
    """Return the addresses of a device, without link-local ones."""
    assigned = map(read_address, connection.dump(messages.dump_addresses(index), "list addresses"))
    return [address.cidr for address in assigned if address is not None and not address.cidr.ip.is_link_local]


def _read_routes(connection: Netlink, index: int) -> list[Route]:
    """Return the routes through a device."""
    routes = [
        read_route(body)
        for version in _supported_ip_versions()
        for body in connection.dump(messages.dump_routes(version), "list routes")
    ]
    return [
        Route(route.destination, route.gateway)
        for route in routes
        if route is not None and route.ifindex == index and route.table == RT_TABLE_MAIN
    ]
