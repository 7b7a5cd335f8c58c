"""Extract length-prefixed DNS messages from TCP streams (RFC 7766). No I/O."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from weave.npc.domains.packets import ParsedPacket

MAX_STREAMS = 1024
"""The limit on tracked connections. The oldest is evicted, and its addresses are not learned."""
MAX_EARLY_SEGMENTS = 64
LENGTH_BYTES = 2


@dataclass(slots=True)
class _TcpStream:
    next_sequence: int
    """The sequence number of the next byte."""
    buffer: bytearray = field(default_factory=bytearray)
    out_of_order: dict[int, bytes] = field(default_factory=dict)
    """Out-of-order segments, by sequence number."""


class TcpReassembler:
    """Reassembles the TCP streams from DNS servers."""

    def __init__(self) -> None:
        self._streams: dict[bytes, _TcpStream] = {}

    def feed(self, packet: ParsedPacket) -> Iterator[bytes]:
        """Add a TCP segment to its stream, and yield the DNS messages that are now complete."""
        stream = self._streams.get(packet.stream_id)
        if stream is None or packet.is_syn:
            self._streams.pop(packet.stream_id, None)
            if len(self._streams) >= MAX_STREAMS:
                del self._streams[next(iter(self._streams))]
            stream = self._streams[packet.stream_id] = _TcpStream(packet.tcp_sequence_number)
        payload = packet.payload
        if payload and len(stream.out_of_order) < MAX_EARLY_SEGMENTS:
            stream.out_of_order[packet.tcp_sequence_number] = payload
        while stream.next_sequence in stream.out_of_order:
            part = stream.out_of_order.pop(stream.next_sequence)
            stream.buffer += part
            stream.next_sequence = stream.next_sequence + len(part) & 0xFFFFFFFF
        yield from _pop_complete_messages(stream.buffer)


def _pop_complete_messages(buffer: bytearray) -> Iterator[bytes]:
    """Remove the complete messages from the start of a buffer, and yield them."""
    while len(buffer) >= LENGTH_BYTES:
        end = LENGTH_BYTES + int.from_bytes(buffer[:LENGTH_BYTES])
        if len(buffer) < end:
            return
        yield bytes(buffer[LENGTH_BYTES:end])
        del buffer[:end]
