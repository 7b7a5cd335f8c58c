"""List the queueing disciplines (qdiscs) of all devices. No I/O. Source: linux/rtnetlink.h, linux/pkt_sched.h."""

from struct import Struct
from typing import NamedTuple

from weave.netlink.codec import Message, read_attributes, read_fixed_header, read_text

RTM_GETQDISC = 38
TCA_KIND = 1
TCMSG = Struct("=B3xiIII")
"""Family, device, handle, parent, info."""


class Qdisc(NamedTuple):
    """A qdisc of a device."""

    ifindex: int
    kind: str


def dump_qdiscs() -> Message:
    """Request all qdiscs."""
    return Message(RTM_GETQDISC, 0, bytes(TCMSG.size))


def read_qdisc(body: bytes) -> Qdisc:
    """Decode one reply to `dump_qdiscs`."""
    return Qdisc(read_fixed_header(TCMSG, body)[1], read_text(read_attributes(body, TCMSG.size).get(TCA_KIND)))
