"""A forwarding entry or neighbour counts as altered if the latest notice of it is not what we wrote."""

import pytest

from weave.net.altered_entries import ForwardingDriftTracker
from weave.net.model import Mac, Packed
from weave.netlink.codec import KernelReply, attribute, u8, u32
from weave.netlink.constants import (
    AF_BRIDGE,
    AF_INET,
    NDA_DST,
    NDA_LLADDR,
    NDA_MASTER,
    NDA_PROTOCOL,
    NDA_VLAN,
    NTF_EXT_LEARNED,
    NUD_NOARP,
    NUD_PERMANENT,
    RTM_DELNEIGH,
    RTM_NEWNEIGH,
)
from weave.netlink.messages import NEIGHBOUR, PROTOCOL

BRIDGE, VXLAN, OTHER = 7, 8, 99
HELD, RELEASED = Packed(bytes([10, 32, 0, 1])), Packed(bytes([10, 32, 0, 2]))
PEER, FORMER_PEER = Packed(bytes([192, 0, 2, 1])), Packed(bytes([192, 0, 2, 2]))
OWNED, FORGOTTEN = Mac(bytes.fromhex("020000000001")), Mac(bytes.fromhex("020000000002"))
LEARNED, FAILED = 0x02, 0x20


class Entries:
    """What is held: one neighbour, and one MAC behind one peer, of which there is half an entry in each table."""

    def neighbour_mac(self, address: Packed) -> Mac | None:
        return OWNED if address == HELD else None

    def has_fdb_entry(self, mac: Mac, vtep: Packed | None) -> bool:
        return mac == OWNED and vtep in (None, PEER)


def is_altered(*notices: KernelReply) -> bool:
    """Say whether anything is altered after these notices."""
    altered = ForwardingDriftTracker(Entries())
    for notice in notices:
        altered.handle_notification(notice, BRIDGE, frozenset({VXLAN}))
    return bool(altered)


def forward(kind: int, device: int, state: int, mac: Mac = OWNED, vtep: Packed | None = None) -> KernelReply:
    body = NEIGHBOUR.pack(AF_BRIDGE, device, state, 0, 0) + attribute(NDA_LLADDR, mac)
    return KernelReply(kind, 0, 0, body if vtep is None else body + attribute(NDA_DST, vtep))


def address(
    kind: int, device: int, protocol: int, ip: Packed = HELD, state: int = FAILED, mac: bytes = b""
) -> KernelReply:
    """Return a notice of the neighbour table; the kernel marks an entry as failed before it removes it."""
    body = NEIGHBOUR.pack(AF_INET, device, state, 0, 0) + attribute(NDA_DST, ip) + attribute(NDA_LLADDR, mac)
    return KernelReply(kind, 0, 0, body + u8(NDA_PROTOCOL, protocol))


def learned(device: int, mac: Mac, flags: int = 0) -> KernelReply:
    """Return a notice that the bridge has a MAC behind one of its ports."""
    body = NEIGHBOUR.pack(AF_BRIDGE, device, LEARNED, flags, 0) + attribute(NDA_LLADDR, mac)
    return KernelReply(RTM_NEWNEIGH, 0, 0, body + u32(NDA_MASTER, BRIDGE))


@pytest.mark.parametrize(
    ("notice", "damage"),
    [
        (forward(RTM_NEWNEIGH, VXLAN, NUD_NOARP, vtep=PEER), False),
        (forward(RTM_NEWNEIGH, VXLAN, NUD_NOARP, vtep=FORMER_PEER), True),
        (forward(RTM_NEWNEIGH, VXLAN, NUD_NOARP, Mac(bytes(6)), FORMER_PEER), True),
        (forward(RTM_NEWNEIGH, OTHER, NUD_NOARP, vtep=FORMER_PEER), False),
        (learned(VXLAN, OWNED, NTF_EXT_LEARNED), False),
        (learned(VXLAN, FORGOTTEN, NTF_EXT_LEARNED), True),
        (learned(OTHER, OWNED), True),
        (learned(OTHER, FORGOTTEN), False),
        (learned(VXLAN, FORGOTTEN), False),
        (address(RTM_NEWNEIGH, BRIDGE, PROTOCOL, state=NUD_PERMANENT, mac=OWNED), False),
        (address(RTM_NEWNEIGH, BRIDGE, PROTOCOL, state=NUD_PERMANENT, mac=FORGOTTEN), True),
        (address(RTM_NEWNEIGH, BRIDGE, 0, state=NUD_PERMANENT, mac=OWNED), True),
        (address(RTM_NEWNEIGH, BRIDGE, PROTOCOL, RELEASED, NUD_PERMANENT, OWNED), True),
        (address(RTM_NEWNEIGH, BRIDGE, 0, RELEASED, LEARNED, OWNED), False),
        (address(RTM_NEWNEIGH, BRIDGE, PROTOCOL, RELEASED), False),
        (address(RTM_NEWNEIGH, OTHER, 0, state=LEARNED, mac=FORGOTTEN), False),
        (forward(RTM_DELNEIGH, VXLAN, NUD_NOARP), True),
        (forward(RTM_DELNEIGH, VXLAN, NUD_NOARP, vtep=PEER), True),
        (forward(RTM_DELNEIGH, VXLAN, NUD_NOARP, FORGOTTEN), False),
        (forward(RTM_DELNEIGH, VXLAN, NUD_NOARP, vtep=FORMER_PEER), False),
        (forward(RTM_DELNEIGH, VXLAN, LEARNED), False),
        (forward(RTM_DELNEIGH, OTHER, NUD_NOARP), False),
        (address(RTM_DELNEIGH, BRIDGE, PROTOCOL), True),
        (address(RTM_DELNEIGH, BRIDGE, PROTOCOL, RELEASED), False),
        (address(RTM_DELNEIGH, OTHER, PROTOCOL), False),
        (address(RTM_DELNEIGH, BRIDGE, 0), False),
        (forward(RTM_NEWNEIGH, VXLAN, NUD_NOARP), False),
    ],
)
def test_an_entry_counts_if_it_is_not_as_we_wrote_it(notice: KernelReply, damage: bool) -> None:
    assert is_altered(notice) is damage


def test_latest_notification_of_an_entry_counts() -> None:
    """OverlayDevices are read a moment after we wrote: by then a container can be gone, or at another host."""
    written = forward(RTM_NEWNEIGH, VXLAN, NUD_NOARP, vtep=FORMER_PEER)
    assert not is_altered(written, forward(RTM_NEWNEIGH, VXLAN, NUD_NOARP, vtep=PEER))
    short = forward(RTM_NEWNEIGH, VXLAN, NUD_NOARP, FORGOTTEN, PEER)
    assert is_altered(short)
    assert not is_altered(short, forward(RTM_DELNEIGH, VXLAN, NUD_NOARP, FORGOTTEN, PEER))
    flood = forward(RTM_NEWNEIGH, VXLAN, NUD_NOARP, Mac(bytes(6)), FORMER_PEER)
    assert is_altered(flood, forward(RTM_DELNEIGH, VXLAN, NUD_NOARP, Mac(bytes(6)), PEER))


def test_the_kernels_copy_for_vlan_1_neither_is_nor_hides_drift() -> None:
    def in_vlan(mac: Mac) -> KernelReply:
        return KernelReply(RTM_NEWNEIGH, 0, 0, learned(VXLAN, mac, NTF_EXT_LEARNED).body + attribute(NDA_VLAN, b"\1\0"))

    assert not is_altered(in_vlan(FORGOTTEN))
    assert is_altered(learned(OTHER, OWNED), in_vlan(OWNED))


def test_a_repeated_notification_without_the_vtep_hides_no_drift() -> None:
    assert is_altered(
        forward(RTM_NEWNEIGH, VXLAN, NUD_NOARP, vtep=FORMER_PEER), forward(RTM_NEWNEIGH, VXLAN, NUD_NOARP)
    )
