"""Shape a container's traffic with a token bucket filter at each end of its veth pair. Blocking.

    host                        container
    vethwe...  ═══════ veth ═══ eth0
    tbf: to the container       tbf: from the container

A veth device has no queue, so each end gets the kernel's queueing discipline `tbf`. The egress limit is inside the
container, so a container with CAP_NET_ADMIN can remove it.
"""

import errno
import sys
from dataclasses import dataclass
from struct import Struct

from weave.errors import EnvironmentFailure
from weave.netlink import codec
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import AF_UNSPEC, NLM_F_CREATE, NLM_F_REPLACE

QUEUE_S = 0.1
"""The maximum queueing delay. A longer delay adds latency; a shorter delay slows down TCP at low rates."""
QUEUE_BYTES = 1 << 17
"""Added to every queue: room for two of the largest packets of segmentation offload, each of which is queued whole."""
MIN_BURST_BYTES = 4096
"""A bucket must have room for a whole frame, or no frame ever passes."""
_U32_MAX = (1 << 32) - 1
_RTM_NEWQDISC = 36
_TC_ROOT = 0xFFFFFFFF
_HANDLE = 1 << 16
_KIND = 1
_OPTIONS = 2
_PARAMETERS = 1
_RATE64 = 4
_BURST = 6
_TCMSG = Struct("=B3xiIII")
_RATE = "BBHhHI"
_TBF = Struct(f"={_RATE}{_RATE}III")
_ETHERNET = 1
_NANOSECONDS_A_TICK = 64
_UNKNOWN_QDISC = frozenset({errno.ENOENT, errno.EOPNOTSUPP})


@dataclass(frozen=True, slots=True)
class BandwidthLimit:
    """A token bucket: rate in bytes per second, and burst size in bytes. A rate of 0 means no limit."""

    rate: int
    burst: int


def limit_bandwidth(netlink: Netlink, index: int, name: str, bucket: BandwidthLimit) -> None:
    """Limit the egress bandwidth of an interface; `netlink` is a socket in the interface's namespace."""
    for error in netlink.run_collecting_errors([_tbf_message(index, bucket)]):
        if error.code not in _UNKNOWN_QDISC:
            raise NetlinkFailure(f"limit the bandwidth of {name}", error.code, error.reason)
        raise EnvironmentFailure(
            f"cannot limit the bandwidth of {name}: this kernel lacks the qdisc tbf; "
            "load the module sch_tbf, or set no bandwidth limit"
        )


def _tbf_message(index: int, bucket: BandwidthLimit) -> Message:
    """Return the netlink message that adds or updates the `tbf` qdisc of an interface."""
    burst = min(max(bucket.burst, MIN_BURST_BYTES), _U32_MAX)
    size = min(int(bucket.rate * QUEUE_S) + QUEUE_BYTES, _U32_MAX)
    ticks = min(burst * 1_000_000_000 // bucket.rate // _NANOSECONDS_A_TICK, _U32_MAX)
    parameters = _TBF.pack(0, _ETHERNET, 0, 0, 0, min(bucket.rate, _U32_MAX), 0, 0, 0, 0, 0, 0, size, ticks, 0)
    rate64 = bucket.rate.to_bytes(8, sys.byteorder) if bucket.rate > _U32_MAX else b""
    options = codec.nested(
        _OPTIONS,
        codec.attribute(_PARAMETERS, parameters),
        codec.u32(_BURST, burst),
        codec.attribute(_RATE64, rate64) if rate64 else b"",
    )
    return Message(
        _RTM_NEWQDISC,
        NLM_F_CREATE | NLM_F_REPLACE,
        _TCMSG.pack(AF_UNSPEC, index, _HANDLE, _TC_ROOT, 0) + codec.string_attribute(_KIND, "tbf") + options,
    )
