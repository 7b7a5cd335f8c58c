"""The NFQUEUE messages with which a process receives packets and returns verdicts. No I/O.

A verdict either accepts the packet (NF_ACCEPT), or replaces the packet and runs the hook again (NF_REPEAT).

Source: linux/netfilter/nfnetlink_queue.h.
"""

from collections.abc import Iterator, Sequence
from struct import Struct
from typing import NamedTuple

from weave.netlink.codec import Message, attribute, read_attributes, split_datagram
from weave.netlink.constants import NLM_F_REQUEST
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


class QueuedPacket(NamedTuple):
    """A packet that waits for its verdict."""

    packet_id: bytes
    data: bytes
    """The packet, starting at the IP header."""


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


def read_queued_packets(datagram: bytes) -> Iterator[QueuedPacket]:
    """Yield the packets of a datagram; raise `MalformedNetlink` if it is invalid."""
    for notification in split_datagram(datagram):
        if notification.message_type == _PACKET:
            parts = read_attributes(notification.body, GENERIC.size)
            yield QueuedPacket(parts.get(_PACKET_HEADER, b"")[:_ID_BYTES], parts.get(_PAYLOAD, b""))


def accept_packet(queue: int, packet: QueuedPacket) -> Message:
    """Accept a packet unchanged."""
    return _verdict_message(queue, packet, NF_ACCEPT)


def replace_packet(queue: int, packet: QueuedPacket, data: bytes) -> Message:
    """Replace a packet with `data`, which needs valid checksums, and run the netfilter hook again (NF_REPEAT)."""
    return _verdict_message(queue, packet, NF_REPEAT, attribute(_PAYLOAD, data))


def _verdict_message(queue: int, packet: QueuedPacket, verdict: int, extra_attributes: bytes = b"") -> Message:
    return Message(
        _VERDICT,
        NLM_F_REQUEST,
        GENERIC.pack(0, 0, queue)
        + attribute(_VERDICT_HEADER, _U32.pack(verdict) + packet.packet_id)
        + extra_attributes,
    )
