"""A peer that resets a connection the moment it is made costs that connection, not the router."""

import pytest
import trio

from weave.mesh.transport.link import ConnectionClosed
from weave.mesh.transport.sockets import remote_host


async def test_a_connection_that_was_reset_is_closed() -> None:
    with trio.socket.socket() as sock, pytest.raises(ConnectionClosed, match="not connected"):
        remote_host(trio.SocketStream(sock))
