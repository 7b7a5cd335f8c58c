"""URLs and requests. No test opens a socket: the resolver is a fake, and the connections are in memory."""

import socket
from typing import Any

import pytest
import trio
import trio.testing

from weave.errors import EnvironmentFailure, LocalError
from weave.features.notify import delivery
from weave.features.notify.messages import Body
from weave.features.notify.url import ReceiverUrl, parse_url

URL = parse_url("http://user:p%40ss@secret.example.com:8080/secret/ü?auth=secret#fragment")


class FakeNetwork:
    """Resolves every name to the same addresses, and records each attempt to connect instead of making it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *addresses: str) -> None:
        self.addresses = addresses
        self.attempts: list[str] = []
        monkeypatch.setattr(trio.socket, "getaddrinfo", self._resolve)
        monkeypatch.setattr(trio, "open_tcp_stream", self._connect)

    async def _resolve(self, host: str, port: int, **_options: object) -> list[Any]:
        if not self.addresses:
            raise socket.gaierror(socket.EAI_NONAME, host)
        return [(0, 0, 0, "", (address, port)) for address in self.addresses]

    async def _connect(self, address: str, _port: int) -> None:
        self.attempts.append(address)
        raise OSError(f"all attempts to connect to {address} failed") from ConnectionRefusedError(111, "refused")


async def exchange(response: bytes, body: Body | None = None, url: ReceiverUrl = URL) -> bytes:
    client, server = trio.testing.memory_stream_pair()
    await server.send_all(response)
    await server.send_eof()
    await delivery.send_request(client, url, body)
    return bytes(await server.receive_some())


@pytest.mark.parametrize(
    "address", ["127.0.0.1", "127.8.9.1", "::1", "0.0.0.0", "::", "169.254.1.1", "fe80::1%eth0", "::ffff:127.0.0.1"]
)
async def test_loopback_and_link_local_are_refused_after_resolution(
    monkeypatch: pytest.MonkeyPatch, address: str
) -> None:
    network = FakeNetwork(monkeypatch, "192.0.2.1", address)
    with pytest.raises(LocalError, match=r"resolves to a (loopback|link-local) address"):
        await delivery.deliver(URL, None)
    assert network.attempts == []


async def test_each_address_is_tried(monkeypatch: pytest.MonkeyPatch) -> None:
    network = FakeNetwork(monkeypatch, "2001:db8::1", "192.168.1.20")
    with pytest.raises(EnvironmentFailure, match=r"^cannot connect: connection refused$"):
        await delivery.deliver(URL, None)
    assert network.attempts == ["2001:db8::1", "192.168.1.20"]


async def test_an_unknown_host_is_not_quoted(monkeypatch: pytest.MonkeyPatch) -> None:
    FakeNetwork(monkeypatch)
    with pytest.raises(EnvironmentFailure, match=r"^cannot resolve the URL's host$"):
        await delivery.deliver(URL, None)


async def test_a_silent_receiver_times_out(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    async def connect(_address: str, _port: int) -> trio.abc.Stream:
        return trio.testing.memory_stream_pair()[0]

    FakeNetwork(monkeypatch, "192.0.2.1")
    monkeypatch.setattr(trio, "open_tcp_stream", connect)
    with pytest.raises(EnvironmentFailure, match="no response in 35 s"):
        await delivery.deliver(URL, None)


async def test_a_message_is_posted_with_the_credentials_of_the_url() -> None:
    request = await exchange(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n", Body("text/plain", b"hi"))
    lines = request.decode().split("\r\n")
    assert (lines[0], lines[-1]) == ("POST /secret/%C3%BC?auth=secret HTTP/1.1", "hi")
    assert {"Host: secret.example.com:8080", "Authorization: Basic dXNlcjpwQHNz", "Content-Length: 2"} <= {*lines}


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (b"HTTP/1.1 302 Found\r\nLocation: /secret\r\n\r\n", "follows no redirect"),
        (b"HTTP/1.1 404 secret\r\n\r\nsecret", "HTTP 404"),
        (b"secret\r\n\r\n", "no HTTP response"),
        (b"HTTP/1.1 200 OK\r\nX: " + b"secret" * 50_000, "no HTTP response"),
        (b"", "no HTTP response"),
    ],
    ids=["redirect", "error", "garbage", "endless header", "closed"],
)
async def test_a_failure_quotes_nothing(response: bytes, reason: str) -> None:
    with pytest.raises(EnvironmentFailure, match=reason) as raised:
        await exchange(response)
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    "url",
    [
        "secret.example.com/topic",
        "file:///secret",
        "https:///secret",
        "https://secret:port/",
        "https://secret:0/",
        "https://[secret/",
        "https://a..secret/",
        "https://secret/\r\nHost: other",
        "https://secret/" + "x" * 1024,
    ],
)
def test_an_invalid_url_is_not_quoted(url: str) -> None:
    with pytest.raises(LocalError) as raised:
        parse_url(url)
    assert "secret" not in str(raised.value) + repr(URL)


@pytest.mark.parametrize("silent_servers", [1, 2])
async def test_silent_name_servers_only_delay_a_delivery(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock, silent_servers: int
) -> None:
    client, server = trio.testing.memory_stream_pair()

    async def resolve(_host: str, port: int, **_options: object) -> list[Any]:
        await trio.sleep(5.01 * silent_servers)
        return [(0, 0, 0, "", ("192.0.2.1", port))]

    async def connect(_address: str, _port: int) -> trio.abc.Stream:
        return client

    monkeypatch.setattr(trio.socket, "getaddrinfo", resolve)
    monkeypatch.setattr(trio, "open_tcp_stream", connect)
    await server.send_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n")  # the body never arrives
    await delivery.deliver(URL, None)
    assert (await server.receive_some()).startswith(b"GET ")


@pytest.mark.parametrize("path", ["/notify/home", "/apprise/notify/home/?tag=all", "/notify"])
async def test_apprise_without_targets_is_a_failure(path: str) -> None:
    url, body = parse_url(f"http://apprise.example{path}"), Body("application/json", b"{}")
    await exchange(b"HTTP/1.1 200 OK\r\n\r\n", body, url)
    with pytest.raises(EnvironmentFailure, match="Apprise has notified no one"):
        await exchange(b"HTTP/1.1 204 No Content\r\n\r\n", body, url)


@pytest.mark.parametrize(
    "rest",
    [
        b"Content-Length: 14\r\n\r\nOK (not found)",
        b"Transfer-Encoding: chunked\r\n\r\n2\r\nOK\r\nc\r\n (not found)\r\n0\r\n\r\n",
        b"\r\nOK (rate limited)",
    ],
)
async def test_a_ping_that_healthchecks_ignores_is_a_failure(rest: bytes) -> None:
    await exchange(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nOK")
    with pytest.raises(EnvironmentFailure, match="the ping was ignored"):
        await exchange(b"HTTP/1.1 200 OK\r\n" + rest)


@pytest.mark.parametrize(
    ("written", "host"),
    [("Straße.example", "xn--strae-oqa.example"), ("my_ntfy.lan.", "my_ntfy.lan."), ("[2001:db8::1]", "2001:db8::1")],
)
def test_a_host_name_is_encoded_as_browsers_do(written: str, host: str) -> None:
    assert parse_url(f"https://{written}/a").host == host
