"""The NFQUEUE messages with which a process receives packets and returns verdicts. No I/O.

A verdict either accepts the packet (NF_ACCEPT), or replaces the packet and runs the hook again (NF_REPEAT).

Source: linux/netfilter/nfnetlink_queue.h.
"""

import errno
import os
import sys
from collections.abc import Sequence
from functools import cache
from struct import Struct
from typing import TypeAlias

from weave.netlink.codec import HEADER, Message, attribute, read_attributes, read_error, split_datagram
from weave.netlink.constants import NLM_F_REQUEST, NLMSG_ERROR
from weave.netlink.nftables import GENERIC

_SUBSYSTEM = 3 << 8
_PACKET = _SUBSYSTEM
_VERDICT = _SUBSYSTEM | 1
_CONFIG = _SUBSYSTEM | 2
_CFG_CMD = 1
_CFG_PARAMS = 2
_CFG_MAX_LENGTH = 3
_CFG_MASK = 4
_CFG_FLAGS = 5
_PACKET_HEADER = 1
_VERDICT_HEADER = 2
_PAYLOAD = 10
_BIND = 1
_COPY_PACKET = 2
_FAIL_OPEN = 1
NF_ACCEPT = 1
NF_REPEAT = 4
_COMMAND = Struct(">BxH")
_PARAMETERS = Struct(">IB")
_U32 = Struct(">I")
_ID_BYTES = 4
_TYPE_FIELD = slice(4, 6)
_PACKET_TYPE = _PACKET.to_bytes(2, sys.byteorder)
_ATTRIBUTES_AT = HEADER.size + GENERIC.size


QueuedPacket: TypeAlias = tuple[bytes, bytes]
"""The ID of a packet that waits for its verdict, and the packet from its IP header on."""


def bind_queue(queue: int, copied_bytes: int, max_waiting: int) -> Sequence[Message]:
    """Bind to an NFQUEUE. The queue fails open: when `max_waiting` packets are queued, further packets are accepted."""
    head = GENERIC.pack(0, 0, queue)
    return [
        Message(_CONFIG, NLM_F_REQUEST, head + attribute(_CFG_CMD, _COMMAND.pack(_BIND, 0))),
        Message(
            _CONFIG,
            NLM_F_REQUEST,
            head
            + attribute(_CFG_PARAMS, _PARAMETERS.pack(copied_bytes, _COPY_PACKET))
            + attribute(_CFG_MAX_LENGTH, _U32.pack(max_waiting)),
        ),
        Message(
            _CONFIG,
            NLM_F_REQUEST,
            head + attribute(_CFG_MASK, _U32.pack(_FAIL_OPEN)) + attribute(_CFG_FLAGS, _U32.pack(_FAIL_OPEN)),
        ),
    ]


def read_queued_packet(datagram: bytes) -> QueuedPacket | None:
    """Return the packet of a datagram, if it has one. The kernel sends each packet and each error separately.

    Raise `MalformedNetlink` if the datagram is invalid, and `OSError` if it reports an error.
    """
    if datagram[_TYPE_FIELD] == _PACKET_TYPE:
        attributes = read_attributes(datagram, _ATTRIBUTES_AT)
        return attributes.get(_PACKET_HEADER, b"")[:_ID_BYTES], attributes.get(_PAYLOAD, b"")
    for message in split_datagram(datagram):
        if message.message_type == NLMSG_ERROR and (code := read_error(message)[0]) not in (0, errno.ENOENT):
            raise OSError(code, os.strerror(code))  # ENOENT: a packet was removed before its verdict
    return None


def accept_packet(queue: int, packet_id: bytes) -> bytes:
    """Encode the verdict that accepts a packet unchanged."""
    return _encode_verdict(_verdict_prefix(queue, NF_ACCEPT) + packet_id)


def replace_packet(queue: int, packet_id: bytes, data: bytes) -> bytes:
    """Encode the verdict that replaces a packet with `data`, which needs valid checksums, and runs the hook again."""
    return _encode_verdict(_verdict_prefix(queue, NF_REPEAT) + packet_id + attribute(_PAYLOAD, data))


def _encode_verdict(body: bytes) -> bytes:
    return HEADER.pack(HEADER.size + len(body), _VERDICT, NLM_F_REQUEST, 0, 0) + body


@cache
def _verdict_prefix(queue: int, verdict: int) -> bytes:
    """Return the body of a verdict up to the packet's ID."""
    return GENERIC.pack(0, 0, queue) + attribute(_VERDICT_HEADER, _U32.pack(verdict) + bytes(_ID_BYTES))[:-_ID_BYTES]
