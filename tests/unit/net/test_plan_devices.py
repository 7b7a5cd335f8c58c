"""What to do about the bridge and the VXLAN device, for every state they can be found in."""

from dataclasses import replace

import pytest

from weave.model.names import PeerName
from weave.net.bridge.devices import desired_devices
from weave.net.model import DatapathConfig
from weave.net.plan import (
    ActualDevice,
    AlterDevice,
    CreateDevice,
    DeviceNameConflict,
    DeviceStep,
    RemoveDevice,
    plan_devices,
)
from weave.netlink import constants as nl
from weave.nft.hooks import TUNNELS

BRIDGE, TUNNEL = DESIRED = desired_devices(DatapathConfig(PeerName("02:00:00:00:00:0a")), 1450, {4}, ipv6=True)
AS_WANTED = {
    "weave": ActualDevice(3, "bridge", BRIDGE.mac, 1450, True, None, False, BRIDGE.options, {}),
    "vxlan-6784": ActualDevice(
        4,
        "vxlan",
        TUNNEL.mac,
        1450,
        True,
        "weave",
        True,
        {**TUNNEL.immutable_options, 99: b"x"},
        TUNNEL.port_options,
        TUNNELS,
    ),
}


def changed(name: str, **values: object) -> dict[str, ActualDevice]:
    return {**AS_WANTED, name: replace(AS_WANTED[name], **values)}  # type: ignore[arg-type]


def test_desired_state_needs_no_steps() -> None:
    assert plan_devices(DESIRED, AS_WANTED) == []


def test_what_is_missing_is_made_bridge_first() -> None:
    assert plan_devices(DESIRED, {}) == [CreateDevice(BRIDGE), CreateDevice(TUNNEL)]


@pytest.mark.parametrize(
    ("actual", "step"),
    [
        (changed("weave", mtu=1500), AlterDevice("weave", 3, "bridge", mtu=1450)),
        (changed("weave", mac="02:00:00:00:00:ff"), AlterDevice("weave", 3, "bridge", mac=BRIDGE.mac)),
        (changed("weave", is_up=False), AlterDevice("weave", 3, "bridge", up=True)),
        (
            changed("weave", options={**BRIDGE.options, nl.IFLA_BR_MCAST_SNOOPING: b"\0"}),
            AlterDevice("weave", 3, "bridge", options={nl.IFLA_BR_MCAST_SNOOPING: b"\1"}),
        ),
        (changed("vxlan-6784", master="docker0"), AlterDevice("vxlan-6784", 4, "vxlan", master="weave")),
        (changed("vxlan-6784", link_group=0), AlterDevice("vxlan-6784", 4, "vxlan", link_group=TUNNELS)),
        (
            changed("vxlan-6784", is_link_local_disabled=False),
            AlterDevice("vxlan-6784", 4, "vxlan", remove_link_local=True),
        ),
        (
            changed("vxlan-6784", port_options={**TUNNEL.port_options, nl.IFLA_BRPORT_LEARNING: b"\1"}),
            AlterDevice("vxlan-6784", 4, "vxlan", port_options={nl.IFLA_BRPORT_LEARNING: b"\0"}),
        ),
        (
            changed("vxlan-6784", options={**TUNNEL.immutable_options, nl.IFLA_VXLAN_PORT: b"\x12\xb5"}),
            RemoveDevice("vxlan-6784", 4),
        ),
        (changed("weave", kind="dummy"), DeviceNameConflict("weave", "dummy", "bridge")),
    ],
)
def test_each_difference_has_its_step(actual: dict[str, ActualDevice], step: DeviceStep) -> None:
    assert plan_devices(DESIRED, actual) == [step]


def test_ipv6_underlay_gets_a_device_of_its_own_isolated_like_the_other() -> None:
    both = desired_devices(DatapathConfig(PeerName("02:00:00:00:00:0a")), 1430, {4, 6}, ipv6=True)
    assert [desired.name for desired in both] == ["weave", "vxlan-6784", "vxlan6-6784"]
    assert all(desired.port_options[nl.IFLA_BRPORT_ISOLATED] == b"\1" for desired in both[1:])
    assert nl.IFLA_VXLAN_LOCAL6 in both[2].unreported_options
