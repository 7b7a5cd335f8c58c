"""A handshake ends in time, whatever the other end does not do."""

from typing import cast

import pytest
import trio
import trio.testing

from tests.unit.mesh.handshake.pairs import ALICE, BOB, End
from weave.mesh.handshake.exchange import Handshake, HandshakeRefused
from weave.mesh.handshake.reasons import RefusalReason
from weave.mesh.transport.link import ConnectionClosed, run_handshake


class Slow(trio.abc.Stream):
    """A stream to an initiator that reads a number of messages and then stalls."""

    def __init__(self, takes: int) -> None:
        self.initiator = End(ALICE).handshake(initiator=True)
        self._unread_bytes = self.initiator.start()
        self._takes = takes

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await trio.lowlevel.checkpoint()
        if data and self._takes == 0:
            await trio.sleep_forever()
        if data:
            self._takes -= 1
            self._unread_bytes += self.initiator.receive(bytes(data))

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        if not self._unread_bytes:
            await trio.sleep_forever()
        await trio.lowlevel.checkpoint()
        taken, self._unread_bytes = self._unread_bytes, b""
        return taken

    async def aclose(self) -> None:
        await trio.lowlevel.checkpoint()


async def answer(stream: Slow, handshake: Handshake) -> None:
    await run_handshake(cast(trio.SocketStream, stream), handshake)


async def test_client_that_does_not_read_the_verdict_loses_the_connection(
    autojump_clock: trio.testing.MockClock,
) -> None:
    handshake = End(BOB).handshake(initiator=False)
    with pytest.raises(ConnectionClosed, match="did not complete within"):
        await answer(Slow(takes=1), handshake)
    assert handshake.result is not None


async def test_stalled_client_gets_a_timeout(autojump_clock: trio.testing.MockClock) -> None:
    stream = Slow(takes=2)
    stream._unread_bytes = stream._unread_bytes[:-1]
    with pytest.raises(HandshakeRefused) as caught:
        await answer(stream, End(BOB).handshake(initiator=False))
    assert caught.value.reason is RefusalReason.TIMEOUT
