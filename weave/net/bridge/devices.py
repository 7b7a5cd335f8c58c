"""Create and configure the bridge, its VXLAN devices and the sleeve's TAP device. Blocking; runs rarely.

    containers ── veth ──┐
    host's addresses ── weave ──┬── vxlan-6784    peers with an IPv4 underlay address
                                ├── vxlan6-6784   peers with an IPv6 underlay address (created on demand)
                                └── weave-sleeve  peers reached through the sleeve (created on demand)

The tunnel ports use port isolation, so the bridge never forwards a frame from one peer to another.

The bridge snoops IGMP and MLD to learn which containers are members of a multicast group. A weave router sends the
queries; if no router does, the bridge sends them. The host itself receives all multicast. Otherwise it could miss a
neighbour solicitation for a new address, before the bridge has seen the host's MLD report. The tunnel ports also
receive all multicast; `forwarding` selects the hosts that get a copy.
"""

import errno
import sys
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from functools import partial

from weave.errors import EnvironmentFailure
from weave.net import limits, naming
from weave.net.host.namespace import run_in_netns
from weave.net.model import DEFAULT_BRIDGE, SLEEVE_VERSION, DatapathConfig
from weave.net.plan import (
    ActualDevice,
    AlterDevice,
    CreateDevice,
    DesiredDevice,
    DeviceNameConflict,
    DeviceStep,
    RemoveDevice,
    plan_devices,
)
from weave.net.sleeve.io import tap
from weave.netlink import constants as nl
from weave.netlink import messages
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.replies import NetworkDevice, read_link
from weave.nft.hooks import TUNNELS

TAP_KIND = "tun"
"""The kernel's name for this kind of device."""
_ON = b"\1"
_OFF = b"\0"
_ALWAYS = b"\2"
_UNSPECIFIED = bytes(16)

BRIDGE_OPTIONS = {
    nl.IFLA_BR_STP_STATE: bytes(4),
    nl.IFLA_BR_MCAST_ROUTER: _ALWAYS,
    nl.IFLA_BR_MCAST_SNOOPING: _ON,
    nl.IFLA_BR_MCAST_QUERIER: _ON,
    nl.IFLA_BR_MCAST_STARTUP_QUERY_INTVL: limits.STARTUP_QUERIES_CS.to_bytes(8, sys.byteorder),
    nl.IFLA_BR_MCAST_MEMBERSHIP_INTVL: limits.MEMBERSHIP_TIMEOUT_CS.to_bytes(8, sys.byteorder),
}
_NO_DEFAULT_VLAN = {nl.IFLA_BR_VLAN_DEFAULT_PVID: bytes(2)}
"""With a default VLAN, the kernel stores and reports each FDB entry twice. An existing bridge keeps its VLAN, because
the copies could not be deleted without it."""
TUNNEL_PORT = {
    nl.IFLA_BRPORT_MODE: _OFF,
    nl.IFLA_BRPORT_LEARNING: _OFF,
    nl.IFLA_BRPORT_UNICAST_FLOOD: _ON,
    nl.IFLA_BRPORT_MULTICAST_ROUTER: _ALWAYS,
    nl.IFLA_BRPORT_MCAST_FLOOD: _ON,
    nl.IFLA_BRPORT_BCAST_FLOOD: _ON,
    nl.IFLA_BRPORT_NEIGH_SUPPRESS: _ON,
    nl.IFLA_BRPORT_ISOLATED: _ON,
}


@dataclass(frozen=True, slots=True)
class DeviceReconcileResult:
    """The result of reconciling the bridge and its tunnel devices: the working devices, and the errors."""

    ready_devices: Mapping[str, NetworkDevice]
    """The devices that are in the desired state, by name."""
    errors: Mapping[str, EnvironmentFailure]
    """The devices that could not be set up, each with the reason."""
    change_count: int
    """Number of changes that were made."""


def desired_devices(config: DatapathConfig, mtu: int, versions: Collection[int], *, ipv6: bool) -> list[DesiredDevice]:
    """Return the desired devices: the bridge, and a tunnel device for each item of `versions`.

    An item is an IP version of the underlay (for a VXLAN device) or `SLEEVE_VERSION` (for the sleeve's TAP device).
    """
    bridge = DesiredDevice(
        config.bridge,
        "bridge",
        naming.bridge_mac(config.peer),
        mtu,
        options=BRIDGE_OPTIONS,
        unreported_options=_NO_DEFAULT_VLAN,
    )
    tunnels = [
        _sleeve_device(config, mtu, no_link_local=ipv6)
        if version == SLEEVE_VERSION
        else _vxlan_device(config, version, mtu, no_link_local=ipv6)
        for version in sorted(versions)
    ]
    return [bridge, *tunnels]


def _sleeve_device(config: DatapathConfig, mtu: int, *, no_link_local: bool) -> DesiredDevice:
    """Return the desired state of the sleeve process's TAP device, which has the overlay MTU."""
    return DesiredDevice(
        config.sleeve,
        TAP_KIND,
        naming.tunnel_mac(config.sleeve, config.peer),
        mtu,
        master=config.bridge,
        port_options=TUNNEL_PORT,
        disables_ipv6_link_local=no_link_local,
        link_group=TUNNELS,
    )


def _vxlan_device(config: DatapathConfig, version: int, mtu: int, *, no_link_local: bool) -> DesiredDevice:
    """Return the desired state of a VXLAN device, with MAC learning disabled.

    The device keeps the kernel's default for IPv4, which does not set DF. If the underlay MTU is smaller than expected,
    large frames are then fragmented instead of lost. A sender that sets DF itself gets an ICMP error with the smaller
    MTU. IPv6 packets are never fragmented, so large frames are lost unless path MTU discovery works. The MTU must
    therefore be correct on an IPv6 underlay.
    """
    name = config.tunnel_device_names[version]
    fixed = {
        nl.IFLA_VXLAN_ID: config.vni.to_bytes(4, sys.byteorder),
        nl.IFLA_VXLAN_PORT: config.port.to_bytes(2),
        nl.IFLA_VXLAN_LEARNING: _OFF,
        nl.IFLA_VXLAN_UDP_CSUM: _OFF,
        nl.IFLA_VXLAN_UDP_ZERO_CSUM6_RX: _ON,
        nl.IFLA_VXLAN_COLLECT_METADATA: _OFF,
    }
    return DesiredDevice(
        name,
        "vxlan",
        naming.tunnel_mac(name, config.peer),
        mtu,
        immutable_options=fixed,
        unreported_options={nl.IFLA_VXLAN_LOCAL6: _UNSPECIFIED} if version == 6 else {},
        master=config.bridge,
        port_options=TUNNEL_PORT,
        disables_ipv6_link_local=no_link_local,
        link_group=TUNNELS,
    )


def reconcile_devices(targets: list[DesiredDevice], netlink: Netlink, namespace: int | None) -> DeviceReconcileResult:
    """Create and change devices until they are in the desired state.

    Raise `EnvironmentFailure` if the bridge cannot be configured. An error on a bridge port is reported in the result,
    and does not affect the other ports. TAP devices are created in the network namespace `namespace` (None: the calling
    thread's namespace).
    """
    applied = 0
    ports = {desired.name for desired in targets if desired.master is not None}
    failed: dict[str, EnvironmentFailure] = {}
    for _ in range(limits.DEVICE_ROUNDS):
        links = {desired.name: link for desired in targets if (link := find_device(netlink, desired.name)) is not None}
        steps = [
            step
            for step in plan_devices(targets, _to_actual_devices(links))
            if _device_name_of_step(step) not in failed
        ]
        if not steps:
            return DeviceReconcileResult(
                {name: link for name, link in links.items() if name not in failed}, failed, applied
            )
        for step in steps:
            try:
                _apply_step(step, netlink, links, namespace)
            except EnvironmentFailure as exc:
                if _device_name_of_step(step) not in ports:
                    raise
                failed[_device_name_of_step(step)] = exc
            else:
                applied += 1
    names = ", ".join(desired.name for desired in targets)
    raise EnvironmentFailure(
        f"cannot set up {names}: another program keeps changing them; does another network "
        "manager or router run in this network namespace?"
    )


def find_device(netlink: Netlink, name: str) -> NetworkDevice | None:
    """Return the device of that name, or None."""
    try:
        return read_link(netlink.query(messages.get_link(name), f"look up {name}"))
    except NetlinkFailure as exc:
        if exc.code == errno.ENODEV:
            return None
        raise


def _to_actual_devices(links: Mapping[str, NetworkDevice]) -> dict[str, ActualDevice]:
    names = {link.index: name for name, link in links.items()}
    return {
        name: ActualDevice(
            index=link.index,
            kind=link.kind,
            mac=link.mac,
            mtu=link.mtu,
            is_up=link.is_up,
            master=names.get(link.master, str(link.master)) if link.master else None,
            is_link_local_disabled=link.ipv6_addr_gen_mode in (None, nl.IN6_ADDR_GEN_MODE_NONE),
            options=link.info_data,
            port_options=link.bridge_port_options,
            link_group=link.link_group,
        )
        for name, link in links.items()
    }


def _device_name_of_step(step: DeviceStep) -> str:
    return step.desired.name if isinstance(step, CreateDevice) else step.name


def _apply_step(step: DeviceStep, netlink: Netlink, links: Mapping[str, NetworkDevice], namespace: int | None) -> None:
    match step:
        case DeviceNameConflict(name, kind, desired_kind):
            raise EnvironmentFailure(
                f"cannot create the {desired_kind} {name}: the name is taken by a device of kind "
                f"{kind or 'unknown'}; {_name_conflict_advice(name, desired_kind)}"
            )
        case RemoveDevice(name, index):
            netlink.run([messages.delete_link(index)], f"remove {name}")
        case CreateDevice(desired) if desired.kind == TAP_KIND:
            run_in_netns(namespace, partial(tap.ensure_tap, desired.name))
        case CreateDevice(desired):
            data = {**desired.immutable_options, **desired.unreported_options, **desired.options}
            create = messages.create_link(desired.name, desired.kind, desired.mac, data)
            netlink.run([create], f"create the {desired.kind} {desired.name}")
        case AlterDevice():
            netlink.run(_reconfigure_link_messages(step, links), f"set up {step.name}")


def _name_conflict_advice(name: str, kind: str) -> str:
    """Return the suggested fix for a device name conflict: delete the other device, or choose another bridge name."""
    other_name = "choose another name with --bridge"
    if kind != "bridge":
        return f"remove it (ip link delete {name})"
    return f"{other_name}, or remove it (ip link delete {name})" if name == DEFAULT_BRIDGE else other_name


def _reconfigure_link_messages(step: AlterDevice, links: Mapping[str, NetworkDevice]) -> list[Message]:
    """Return the netlink messages that reconfigure a device. The last message brings the link up, if needed."""
    changes: list[Message] = []
    if step.mac is not None:
        changes.append(messages.set_mac(step.index, step.mac))
    if step.mtu is not None:
        changes.append(messages.set_mtu(step.index, step.mtu))
    if step.options:
        changes.append(messages.set_link_info_data(step.index, step.kind, step.options))
    if step.remove_link_local:
        changes.append(messages.disable_ipv6_link_local(step.index))
    if step.link_group is not None:
        changes.append(messages.set_group(step.index, step.link_group))
    if step.master is not None and step.master in links:
        changes.append(messages.set_master(step.index, links[step.master].index))
    if step.port_options:
        changes.append(messages.set_bridge_port(step.index, step.port_options))
    if step.up:
        changes.append(messages.set_link_up(step.index))
    return changes
