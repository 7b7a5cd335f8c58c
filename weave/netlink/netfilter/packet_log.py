"""The NFLOG messages with which a process receives copies of packets. No I/O.

Source: linux/netfilter/nfnetlink_log.h.
"""

from collections.abc import Iterator, Sequence
from struct import Struct

from weave.netlink.codec import Message, attribute, read_attributes, split_datagram
from weave.netlink.constants import NLM_F_REQUEST
from weave.netlink.netfilter.nftables import GENERIC

ULOG_PACKET = 4 << 8
PAYLOAD = 9
PREFIX = 10
RECEIVE_BYTES = 1 << 17
"""The size of the largest datagram."""
FLUSH_CENTISECONDS = 10
"""The longest time for which the kernel collects packets in one datagram."""
_CONFIG = ULOG_PACKET | 1
_CFG_CMD = 1
_CFG_MODE = 2
_CFG_TIMEOUT = 4
_CFG_THRESHOLD = 5
_BIND = 1
_UNBIND = 2
_COPY_PACKET = 2
_MODE = Struct(">IBx")
_U32 = Struct(">I")


def bind_log_group(group: int, copied_bytes: int, *, is_unbatched: bool = False) -> Sequence[Message]:
    """Bind to an NFLOG group. With `is_unbatched`, the kernel delivers each packet immediately."""
    batching = (_CFG_THRESHOLD, 1) if is_unbatched else (_CFG_TIMEOUT, FLUSH_CENTISECONDS)
    return [
        _configure(group, _CFG_CMD, bytes([_BIND])),
        _configure(group, _CFG_MODE, _MODE.pack(copied_bytes, _COPY_PACKET)),
        _configure(group, batching[0], _U32.pack(batching[1])),
    ]


def unbind_log_group(group: int) -> Message:
    """Unbind from an NFLOG group. The kernel first delivers the packets that it has collected."""
    return _configure(group, _CFG_CMD, bytes([_UNBIND]))


def _configure(group: int, kind: int, value: bytes) -> Message:
    return Message(_CONFIG, NLM_F_REQUEST, GENERIC.pack(0, 0, group) + attribute(kind, value))


def parse_nflog_packets(data: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the logged packets in one datagram, each with the prefix of its rule."""
    for notice in split_datagram(data):
        if notice.message_type == ULOG_PACKET:
            parts = read_attributes(notice.body, GENERIC.size)
            yield parts.get(PREFIX, b""), parts.get(PAYLOAD, b"")
