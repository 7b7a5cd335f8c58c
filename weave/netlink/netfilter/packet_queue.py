"""The NFQUEUE messages with which a process receives packets and returns verdicts. No I/O.

A verdict accepts or drops the packet. It never replaces the packet, which current kernels forbid in a user namespace.

Source: linux/netfilter/nfnetlink_queue.h.
"""

from collections.abc import Iterator, Sequence
from struct import Struct
from typing import NamedTuple

from weave.netlink.codec import Message, attribute, read_attributes, split_datagram
from weave.netlink.constants import NLM_F_REQUEST
from weave.netlink.netfilter.nftables import GENERIC

_SUBSYSTEM = 3 << 8
_PACKET = _SUBSYSTEM
_VERDICT = _SUBSYSTEM | 1
_CONFIG = _SUBSYSTEM | 2
_CFG_CMD = 1
_CFG_PARAMS = 2
_CFG_MAX_LENGTH = 3
_PACKET_HEADER = 1
_VERDICT_HEADER = 2
_PAYLOAD = 10
_BIND = 1
_COPY_PACKET = 2
NF_DROP = 0
NF_ACCEPT = 1
_COMMAND = Struct(">BxH")
_PARAMETERS = Struct(">IB")
_U32 = Struct(">I")
_ID_BYTES = 4


class QueuedPacket(NamedTuple):
    """A packet that waits for its verdict."""

    queue: int
    packet_id: bytes
    data: bytes
    """The packet, starting at the IP header."""


def bind_queue(queue: int, copied_bytes: int, max_waiting: int) -> Sequence[Message]:
    """Bind to an NFQUEUE. When `max_waiting` packets are queued, further packets are dropped."""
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
    ]


def read_queued_packets(datagram: bytes) -> Iterator[QueuedPacket]:
    """Yield the packets of a datagram; raise `MalformedNetlink` if it is invalid."""
    for notification in split_datagram(datagram):
        if notification.message_type == _PACKET:
            parts = read_attributes(notification.body, GENERIC.size)
            _, _, queue = GENERIC.unpack_from(notification.body)
            yield QueuedPacket(queue, parts.get(_PACKET_HEADER, b"")[:_ID_BYTES], parts.get(_PAYLOAD, b""))


def set_verdict(packet: QueuedPacket, verdict: int) -> Message:
    """Accept (`NF_ACCEPT`) or drop (`NF_DROP`) a packet."""
    header = attribute(_VERDICT_HEADER, _U32.pack(verdict) + packet.packet_id)
    return Message(_VERDICT, NLM_F_REQUEST, GENERIC.pack(0, 0, packet.queue) + header)
