"""Remote procedure calls between routers, carried by unicast messages of the mesh.

    request   map {"q": request ID, ...}
    response  map {"a": request ID, ...}
    refusal   map {"a": 0, "restart": request ID}    no request has the ID 0

The caller defines the other keys. By default, a router handles at most `MAX_CONCURRENT` requests at a time and queues
`MAX_QUEUED` more. It drops and counts further requests, whose senders time out.
"""

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial

import trio

from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.errors import RemoteError
from weave.logs import fields
from weave.mesh.service import MeshService
from weave.model.names import PeerName
from weave.system.concurrency import gather
from weave.wire import Plain, WireError, expect_int, expect_map, pack, unpack

log = logging.getLogger("weave.router")

TRACE = "trace"
CHECK = "check"
"""The message kinds of `weave trace` and `weave check`."""
CAPTURE = "capture"
"""The message kind with which `weave check` counts its probes on a host of a joined cluster."""
MUST_RESTART = "cannot load its upgraded package; run `weave restart` on that host"
MAX_BYTES = 1 << 16
MAX_QUEUED = 16
MAX_CONCURRENT = 4
Body = Mapping[str, object]
Handler = Callable[[Body], Awaitable[Mapping[str, Plain]]]


class PeerMustRestartError(WireError):
    """A peer cannot handle a request, because its package was replaced while its router ran."""


def refuse_until_restart(mesh: MeshService | MultiClusterMeshView, kind: str, peer: PeerName, payload: bytes) -> None:
    """Refuse a request whose handler this router cannot load. Drop any other message."""
    with suppress(RemoteError):
        request = expect_map(unpack(payload, max_bytes=MAX_BYTES), "a request")
        mesh.send(peer, kind, pack({"a": 0, "restart": expect_int(request.get("q"), "a number")}))


async def call_all_hosts[T](
    hosts: Mapping[str, PeerName], call: Callable[[PeerName, str], Awaitable[T]], timeout_s: float
) -> tuple[dict[str, T], dict[str, str]]:
    """Call all hosts concurrently. Return their responses, and the error for each host that did not respond.

    `call` may raise `trio.TooSlowError` before the timeout.
    """
    responses: dict[str, T] = {}
    errors = dict.fromkeys(hosts, f"did not answer within {timeout_s:g} s")

    async def call_host(host: str) -> None:
        with trio.move_on_after(timeout_s):
            try:
                responses[host] = await call(hosts[host], host)
                del errors[host]
            except* trio.TooSlowError:
                log.debug("RPC to a peer timed out", extra=fields(host=host))
            except* PeerMustRestartError:
                errors[host] = MUST_RESTART
            except* RemoteError as exc:
                log.warning("cannot parse the RPC response of a peer", extra=fields(host=host, reason=exc))
                errors[host] = "answered in a form that this version does not understand"

    await gather(call_host, list(hosts))
    return responses, errors


class RpcChannel:
    """Sends RPC requests to other routers and handles their requests. Each channel has its own message type."""

    def __init__(
        self, mesh: MeshService | MultiClusterMeshView, kind: str, handler: Handler, concurrency: int = MAX_CONCURRENT
    ) -> None:
        self.dropped_message_counts: Counter[str] = Counter()
        self._mesh = mesh
        self._message_kind = kind
        self._handler = handler
        self._max_concurrent_requests = concurrency
        self._last_call_id = 0
        self._pending_calls: dict[tuple[PeerName, int], trio.MemorySendChannel[Body]] = {}
        self._send, self._receive = trio.open_memory_channel[tuple[PeerName, Body]](max(MAX_QUEUED, concurrency))

    async def call(self, peer: PeerName, request: Mapping[str, Plain]) -> Body:
        """Send a request to a peer and return the response. The caller sets the timeout."""
        self._last_call_id += 1
        key = (peer, self._last_call_id)
        send, receive = trio.open_memory_channel[Body](1)
        self._pending_calls[key] = send
        try:
            self._mesh.send(peer, self._message_kind, pack({**request, "q": self._last_call_id}))
            response = await receive.receive()
        finally:
            del self._pending_calls[key]
        if "restart" in response:
            raise PeerMustRestartError(f"the router {MUST_RESTART}")
        return response

    def receive_message(self, peer: PeerName, payload: bytes) -> None:
        """Process a message from a peer. Drop late responses, and drop requests while the queue is full."""
        try:
            body = expect_map(unpack(payload, max_bytes=MAX_BYTES), f"a message of kind {self._message_kind}")
            number = expect_int(body.get("q", body.get("restart", body.get("a"))), "a number")
        except RemoteError:
            self.dropped_message_counts[f"malformed {self._message_kind}"] += 1
            return
        try:
            if "q" in body:
                self._send.send_nowait((peer, body))
            elif (peer, number) in self._pending_calls:
                self._pending_calls[peer, number].send_nowait(body)
        except trio.WouldBlock:
            self.dropped_message_counts[f"too many questions of kind {self._message_kind}"] += 1

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Handle the requests of other routers until cancelled."""
        slots = trio.Semaphore(self._max_concurrent_requests)
        async with trio.open_nursery() as nursery:
            task_status.started()
            async for peer, request in self._receive:
                await slots.acquire()
                nursery.start_soon(partial(self._handle_request, peer, request, slots))

    async def _handle_request(self, peer: PeerName, request: Body, slots: trio.Semaphore) -> None:
        try:
            response = await self._handler(request)
            self._mesh.send(peer, self._message_kind, pack({**response, "a": expect_int(request["q"], "a number")}))
        except WireError:
            self.dropped_message_counts[f"malformed {self._message_kind}"] += 1
        except Exception:  # a supervisor: an error in a diagnosis must not end the router
            self.dropped_message_counts[f"failed {self._message_kind}"] += 1
            log.exception("cannot handle the RPC request of a peer", extra=fields(kind=self._message_kind, peer=peer))
        finally:
            slots.release()
