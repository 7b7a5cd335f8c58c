"""The reset of orphaned connections, with real sockets. The test plays a proxy that is slow to connect."""

import socket
import subprocess
from pathlib import Path

import pytest
import trio

from tests.lab.world import LAB
from weave.net.host.namespace import namespace, run_in_netns
from weave.npc.http.config import HTTP1_MARK
from weave.npc.http.orphans import MIN_IDLE_S, reset_orphaned_connections

pytestmark = LAB
# With the redirect, the client's socket does not count as an upstream connection.
SETUP = """ip link set lo up
nft 'table ip test { chain output { type nat hook output priority 0; tcp dport 81 redirect to :80; }; }'
echo ready
exec cat"""


@pytest.fixture
def connection():
    """Yield the pid of a process in the proxy's namespace, the client's socket, and the proxy's socket."""
    command = ["unshare", "--net", "sh", "-ec", SETUP]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"ready\n"
        with (
            namespace(Path(f"/proc/{process.pid}/ns/net")) as netns,
            run_in_netns(netns, lambda: socket.create_server(("127.0.0.1", 80))) as listener,
            run_in_netns(netns, lambda: socket.create_connection(("127.0.0.1", 81), timeout=10)) as client,
            listener.accept()[0] as proxy,
        ):
            proxy.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, HTTP1_MARK)
            yield process.pid, client, proxy


async def poll_when_idle(pid):
    await trio.sleep(2 * MIN_IDLE_S)
    _, refused_clients = trio.open_memory_channel(0)
    with trio.move_on_after(0):  # the first poll precedes the first checkpoint
        await reset_orphaned_connections(pid, dict, refused_clients)


async def test_a_connection_is_reset_only_after_its_response(connection):
    pid, client, proxy = connection
    for request in (b"first", b"second"):
        client.send(request)
        assert proxy.recv(100) == request
        await poll_when_idle(pid)
        proxy.send(b"response")
        assert client.recv(100) == b"response"
        await trio.sleep(0.02)  # `tcp_info` counts in jiffies

    await poll_when_idle(pid)
    with pytest.raises(ConnectionResetError):
        client.recv(100)
