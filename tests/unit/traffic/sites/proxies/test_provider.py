"""The responses to Traefik's polls, and the Caddyfiles."""

import gzip
import socket
from pathlib import Path

import pytest
import trio

from weave.traffic.sites.proxies.caddyfiles import CaddyfileWriter, caddyfile_path
from weave.traffic.sites.proxies.provider import serve_polls
from weave.traffic.sites.proxies.revisions import Document


async def poll(path: str, header: str, loaded: list[str] | None = None) -> tuple[bytes, bytes]:
    client, server = socket.socketpair()
    with client:
        client.sendall(f"GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{header}\r\n\r\n".encode())
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(server))
        await serve_polls(stream, lambda: Document(b"{}"), ([] if loaded is None else loaded).append)
        head, _, body = client.recv(4096).partition(b"\r\n\r\n")
    return head.split()[1], body


async def test_a_poll_is_compressed_on_request() -> None:
    assert await poll("/traefik", "Accept: */*") == (b"200", b"{}")
    assert gzip.decompress((await poll("/traefik", "Accept-Encoding: gzip"))[1]) == b"{}"


@pytest.mark.parametrize(("path", "status"), [("/traefik", b"403"), ("/other", b"404")])
async def test_a_request_that_the_proxy_forwards_gets_no_configuration(path: str, status: bytes) -> None:
    assert await poll(path, "X-Forwarded-Host: a.example.com") == (status, b"")


async def test_only_a_health_check_confirms_a_revision() -> None:
    loaded: list[str] = []
    assert await poll("/loaded/1a", "Accept: */*", loaded) == (b"202", b"")
    assert await poll("/loaded/2b", "X-Forwarded-Host: a.example.com", loaded) == (b"403", b"")
    assert loaded == ["1a"]


def test_a_caddyfile_is_written_only_after_a_change_and_is_deleted_with_its_proxy(tmp_path: Path) -> None:
    writer, path = CaddyfileWriter(tmp_path), caddyfile_path(tmp_path, "edge/caddy")
    writer.write({"edge/caddy": "text"})
    path.write_text("unchanged")
    writer.write({"edge/caddy": "text"})
    assert path.read_text() == "unchanged"
    writer.write({"edge/caddy": "new"})
    assert path.read_text() == "new"
    writer.write({})
    assert not path.exists()
