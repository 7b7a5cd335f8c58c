"""No call of Docker's plugin protocol and no answer of its daemon ends the router: each is refused or does its work.

odd requests ──► plugin ──► driver ──► engine ──► a daemon that gives odd answers
"""

import json
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
import trio.testing

from tests.unit.controllers.host import RANGE, fake_host
from tests.unit.runtimes.docker.driver_host import made
from weave.runtimes.docker.client.engine import DockerApiClient
from weave.runtimes.docker.driver.network import DockerDriver
from weave.runtimes.docker.driver.protocol import build_plugin_app

NETWORK, ENDPOINT, CONTAINER = "a" * 64, "e" * 64, "c" * 64
SUBNET = {"Subnet": "172.18.0.0/16", "Gateway": "172.18.0.1"}
INTERFACE = {"Address": "10.32.0.9/24", "AddressIPv6": "", "MacAddress": "02:00:00:00:00:09"}
REQUESTS: Mapping[str, dict[str, object]] = {
    "NetworkDriver.CreateNetwork": {
        "NetworkID": NETWORK,
        "Options": {"com.docker.network.generic": {"a": "b"}},
        "IPv4Data": [{"AddressSpace": "default", "Pool": "172.18.0.0/16"}],
        "IPv6Data": [],
    },
    "NetworkDriver.DeleteNetwork": {"NetworkID": NETWORK},
    "NetworkDriver.CreateEndpoint": {
        "NetworkID": NETWORK,
        "EndpointID": ENDPOINT,
        "Interface": INTERFACE,
        "Options": {"com.docker.network.portmap": []},
    },
    "NetworkDriver.Join": {
        "NetworkID": NETWORK,
        "EndpointID": ENDPOINT,
        "SandboxKey": "/run/docker/netns/x",
        "Options": {"com.docker.network.portmap": []},
    },
    "NetworkDriver.Leave": {"NetworkID": NETWORK, "EndpointID": ENDPOINT},
    "NetworkDriver.DeleteEndpoint": {"NetworkID": NETWORK, "EndpointID": ENDPOINT},
    "IpamDriver.RequestPool": {"AddressSpace": "weave", "Pool": str(RANGE), "SubPool": "", "Options": {}, "V6": False},
    "IpamDriver.RequestAddress": {"PoolID": str(RANGE), "Address": "10.32.0.9", "Options": {"RequestAddressType": ""}},
    "IpamDriver.ReleaseAddress": {"PoolID": str(RANGE), "Address": "10.32.0.9"},
    "IpamDriver.ReleasePool": {"PoolID": str(RANGE)},
}
NETWORK_ANSWER = {
    "Id": NETWORK,
    "Name": "mesh",
    "Internal": False,
    "IPAM": {"Driver": "default", "Config": [SUBNET]},
    "EnableIPv6": False,
    "Options": {},
    "Labels": {},
    "Containers": {
        CONTAINER: {
            "Name": "web",
            "EndpointID": ENDPOINT,
            "MacAddress": "02:00:00:00:00:09",
            "IPv4Address": "10.32.0.9/24",
            "IPv6Address": "",
        }
    },
}
LIST_ANSWER = [{"Id": CONTAINER, "Names": ["/web"], "Labels": {"app": "shop"}, "State": "created"}]
CONTAINER_ANSWER = {
    "Id": CONTAINER,
    "Name": "/web",
    "State": {"Pid": 1 << 30},
    "Config": {"Labels": {}},
    "NetworkSettings": {"Networks": {"mesh": {"EndpointID": ENDPOINT, "Aliases": ["web", "shop"]}}},
}
JOBS_END_S = 100.0
"""What follows a call has ended after this time."""
ODD = (None, True, -1, 1e300, "", "x", "10.32.0.300/99", "é" * 300, "\ud800", [], [None], [[]], {}, {"": None})
FEW_ODD = (None, 7, "x", [None])
ODD_BODIES = (
    b"",
    b"{",
    b"null",
    b"7",
    b"[]",
    b'"x"',
    b"NaN",
    b"\xff\xfe{}",
    b"[" * 20000,
    b'{"a":' + b"9" * 5000 + b"}",
    b'{"NetworkID": "\\ud800"}',
    b" " * 70000,
)


def variants(value: object, odd_things: Sequence[object] = ODD) -> Iterator[object]:
    """Yield the value with each of its parts left out, and with each replaced by each odd thing."""
    yield from odd_things
    if isinstance(value, dict):
        for key, part in value.items():
            yield {name: other for name, other in value.items() if name != key}
            yield from ({**value, key: odd} for odd in variants(part, odd_things))
    elif isinstance(value, list):
        yield from ([odd] for part in value for odd in variants(part, odd_things))


class Daemon:
    """A Docker daemon whose answers can be replaced."""

    def __init__(self) -> None:
        self.network: object = NETWORK_ANSWER
        self.listed: object = LIST_ANSWER
        self.container: object = CONTAINER_ANSWER

    async def serve(self, stream: trio.SocketStream) -> None:
        path = (await stream.receive_some()).split()[1].decode().partition("?")[0]
        answer = (
            self.listed
            if path.endswith("/containers/json")
            else self.network
            if "/networks" in path
            else self.container
        )
        body = answer if isinstance(answer, bytes) else json.dumps(answer).encode()
        head = b"HTTP/1.1 200 OK\r\nApi-Version: 1.43\r\nContent-Length: %d\r\n\r\n" % len(body)
        await stream.send_all(head + body)


async def call(driver: DockerDriver, method: str, body: bytes) -> Mapping[str, object]:
    """Return what the plugin answers, which is a JSON object whatever it was asked."""
    response = bytearray()
    messages = iter([{"type": "http.request", "body": body}])

    async def receive() -> dict[str, object]:
        return next(messages, {"type": "http.disconnect"})

    async def send(message: Mapping[str, object]) -> None:
        response.extend(message.get("body", b""))  # type: ignore[arg-type]

    scope = {"type": "http", "path": f"/{method}"}
    with trio.fail_after(30):
        await build_plugin_app(driver.handlers_by_plugin_method)(scope, receive, send)  # type: ignore[arg-type]
    answer = json.loads(response)
    assert isinstance(answer, dict)
    return answer


@asynccontextmanager
async def running_driver(directory: Path, clock: trio.testing.MockClock) -> AsyncIterator[tuple[DockerDriver, Daemon]]:
    """Run a driver and a fake daemon during the block. An exception in any task of the driver fails the test."""
    clock.autojump_threshold = 0.005  # leave time for real socket I/O
    daemon = Daemon()
    listener = trio.socket.socket(trio.socket.AF_UNIX)
    await listener.bind(str(directory / "docker.sock"))
    listener.listen(1000)
    async with fake_host() as home, trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, daemon.serve, [trio.SocketListener(listener)])
        driver = made(home, DockerApiClient(directory / "docker.sock"))  # type: ignore[arg-type]
        await nursery.start(driver.run)
        yield driver, daemon
        await trio.sleep(JOBS_END_S)
        assert "Implements" in await call(driver, "Plugin.Activate", b"")
        nursery.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("method", REQUESTS)
async def test_odd_requests_are_answered(tmp_path: Path, method: str, mock_clock: trio.testing.MockClock) -> None:
    async with running_driver(tmp_path, mock_clock) as (driver, _daemon):
        for body in (*ODD_BODIES, *(json.dumps(odd).encode() for odd in variants(REQUESTS[method]))):
            await call(driver, method, body)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "answer"),
    [
        ("NetworkDriver.CreateNetwork", "network"),
        ("NetworkDriver.Join", "network"),
        ("NetworkDriver.Join", "listed"),
        ("NetworkDriver.Join", "container"),
    ],
)
async def test_odd_answers_of_the_daemon_end_nothing(
    tmp_path: Path, method: str, answer: str, mock_clock: trio.testing.MockClock
) -> None:
    async with running_driver(tmp_path, mock_clock) as (driver, daemon):
        for odd in (*ODD_BODIES, *variants(getattr(daemon, answer), FEW_ODD)):
            setattr(daemon, answer, odd)
            await call(driver, method, json.dumps(REQUESTS[method]).encode())
            await call(driver, "NetworkDriver.Leave", json.dumps(REQUESTS[method]).encode())
