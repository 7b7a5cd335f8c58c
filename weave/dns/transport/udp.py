"""Answer DNS queries over UDP.

Queries are read and answered in batches on a plain socket, because a trio call for each query would take longer than
building the answer.

Each socket is bound to one IP, so that the source IP of a reply matches the destination IP of its query.
"""

import socket
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import trio

from weave.dns.responder import ForwardedQuery, Responder
from weave.dns.transport.datagram_batch import DatagramBatch, Source

type SendReply = Callable[[bytes], None]
type OnForward = Callable[[ForwardedQuery, bytes, SendReply], None]
"""A non-blocking callback that forwards a query. Takes the upstream query, the client's query and a reply callback."""


class UdpListener:
    """Answers the datagrams of one socket."""

    def __init__(self, sock: socket.socket, responder: Responder, on_forward: OnForward, drops: Counter[str]) -> None:
        self._sock = sock
        self._batch = DatagramBatch(sock, responder.native_cache)
        self._responder = responder
        self._on_forward = on_forward
        self._drop_counts = drops

    async def run(self) -> None:
        """Answer until cancelled; raise `OSError` if the socket fails."""
        while True:
            await trio.lowlevel.wait_readable(self._sock)
            self._answer_query_batch()

    def answer_queued_queries(self) -> None:
        """Answer the queued queries just before the socket is closed, so that their clients do not time out."""
        with suppress(OSError):
            self._answer_query_batch()

    def _answer_query_batch(self) -> None:
        """Answer the queued datagrams, up to a limit. Replies that cannot be sent at once are dropped and counted."""
        bursts = self._batch
        respond = self._responder.handle_datagram
        self._responder.flush_cache_if_stale()
        for place, data, source in bursts.receive(trio.current_time()):
            reply = respond(data, source)
            if isinstance(reply, bytes):
                bursts.queue_reply(place, reply)
            elif reply is not None:
                self._on_forward(reply, data, partial(self._send_to, bursts.source_address(place)))
        if lost := bursts.send():
            self._drop_counts["udp_replies"] += lost

    def _send_to(self, source: Source, reply: bytes) -> None:
        try:
            self._sock.sendto(reply, source)
        except OSError:
            self._drop_counts["udp_replies"] += 1
