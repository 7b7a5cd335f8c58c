"""Messages for queueing disciplines (qdiscs), and for the eBPF filters of a clsact qdisc. No I/O.

Source: linux/rtnetlink.h, linux/pkt_sched.h, linux/pkt_cls.h.
"""

import sys
from enum import IntEnum
from struct import Struct
from typing import NamedTuple

from weave.netlink.codec import Message, nested, read_attributes, read_fixed_header, read_text, string_attribute, u32
from weave.netlink.constants import AF_UNSPEC, NLM_F_CREATE, NLM_F_EXCL

RTM_NEWQDISC = 36
RTM_DELQDISC = 37
RTM_GETQDISC = 38
RTM_NEWTFILTER = 44
RTM_DELTFILTER = 45
RTM_GETTFILTER = 46
TCA_KIND = 1
TCA_OPTIONS = 2
TCA_BPF_FD = 6
TCA_BPF_NAME = 7
TCA_BPF_FLAGS = 8
TCA_BPF_FLAGS_GEN = 9
TCA_BPF_FLAG_ACT_DIRECT = 1
TCA_CLS_FLAGS_SKIP_HW = 1
TC_H_CLSACT = 0xFFFFFFF1
TCMSG = Struct("=B3xiIII")
"""Family, device, handle, parent, info."""
WEAVE_FILTER_HANDLE = int.from_bytes(b"weav")
"""Distinguishes weave's filters from those of other programs, in every version of weave."""
_FILTER_PRIORITY = 0xFE57
"""Runs after other programs' filters, including those for which the kernel chooses the priority."""
_ALL_PROTOCOLS = int.from_bytes(b"\0\3", sys.byteorder)
_CLSACT_HANDLE = 0xFFFF0000


class ClsactHook(IntEnum):
    """The parent handles of the filters of a clsact qdisc."""

    INGRESS = 0xFFFFFFF2
    EGRESS = 0xFFFFFFF3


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


def add_clsact(ifindex: int) -> Message:
    """Add a clsact qdisc. This fails with EEXIST if the device has a clsact or an ingress qdisc."""
    return Message(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL, _clsact(ifindex))


def delete_clsact(ifindex: int) -> Message:
    """Delete a clsact qdisc with all its filters."""
    return Message(RTM_DELQDISC, 0, _clsact(ifindex))


def _clsact(ifindex: int) -> bytes:
    return TCMSG.pack(AF_UNSPEC, ifindex, _CLSACT_HANDLE, TC_H_CLSACT, 0) + string_attribute(TCA_KIND, "clsact")


def dump_filters(ifindex: int, hook: ClsactHook) -> Message:
    """Request the filters of one hook."""
    return Message(RTM_GETTFILTER, 0, TCMSG.pack(AF_UNSPEC, ifindex, 0, hook, 0))


def read_filter_handle(body: bytes) -> int:
    """Return the handle in one reply to `dump_filters`; 0 if the reply is only the header of a priority."""
    return read_fixed_header(TCMSG, body)[2]


def replace_weave_filter(ifindex: int, hook: ClsactHook, program: int) -> Message:
    """Add or replace weave's filter, which runs the eBPF program with this descriptor in direct-action mode."""
    options = nested(
        TCA_OPTIONS,
        u32(TCA_BPF_FD, program),
        string_attribute(TCA_BPF_NAME, "weave-flow-cache"),
        u32(TCA_BPF_FLAGS, TCA_BPF_FLAG_ACT_DIRECT),
        u32(TCA_BPF_FLAGS_GEN, TCA_CLS_FLAGS_SKIP_HW),
    )
    return Message(RTM_NEWTFILTER, NLM_F_CREATE, _weave_filter(ifindex, hook) + options)


def delete_weave_filter(ifindex: int, hook: ClsactHook) -> Message:
    """Delete weave's filter from one hook."""
    return Message(RTM_DELTFILTER, 0, _weave_filter(ifindex, hook))


def _weave_filter(ifindex: int, hook: ClsactHook) -> bytes:
    header = TCMSG.pack(AF_UNSPEC, ifindex, WEAVE_FILTER_HANDLE, hook, _FILTER_PRIORITY << 16 | _ALL_PROTOCOLS)
    return header + string_attribute(TCA_KIND, "bpf")
