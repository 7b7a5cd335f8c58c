"""The responses to Traefik's polls, and the Caddyfiles."""

import gzip
import socket
from pathlib import Path

import pytest
import trio

from weave.features.sites.caddyfiles import REWRITE_AFTER_S, CaddyfileWriter, caddyfile_path
from weave.features.sites.provider import Document, serve_polls


async def poll(path: str, header: str) -> tuple[bytes, bytes]:
    client, server = socket.socketpair()
    with client:
        client.sendall(f"GET {path} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n{header}\r\n\r\n".encode())
        await serve_polls(trio.SocketStream(trio.socket.from_stdlib_socket(server)), lambda: Document(b"{}"))
        head, _, body = client.recv(4096).partition(b"\r\n\r\n")
    return head.split()[1], body


async def test_a_poll_is_compressed_on_request() -> None:
    assert await poll("/traefik", "Accept: */*") == (b"200", b"{}")
    assert gzip.decompress((await poll("/traefik", "Accept-Encoding: gzip"))[1]) == b"{}"


@pytest.mark.parametrize(("path", "status"), [("/traefik", b"403"), ("/other", b"404")])
async def test_a_request_that_the_proxy_forwards_gets_no_configuration(path: str, status: bytes) -> None:
    assert await poll(path, "X-Forwarded-Host: a.example.com") == (status, b"")


def test_a_caddyfile_is_written_again_after_a_caddy_starts_and_is_deleted_with_its_proxy(tmp_path: Path) -> None:
    writer, path = CaddyfileWriter(tmp_path), caddyfile_path(tmp_path, "edge/caddy")
    writer.write({"edge/caddy": "text"}, ["mac"], 0)
    path.write_text("unchanged")
    writer.write({"edge/caddy": "text"}, ["mac"], 1)
    assert path.read_text() == "unchanged"
    writer.write({"edge/caddy": "text"}, ["mac"], REWRITE_AFTER_S)
    assert path.read_text() == "text"
    writer.write({}, [], 9)
    assert not path.exists()
