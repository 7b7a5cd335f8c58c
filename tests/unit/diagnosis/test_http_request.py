"""Requests to servers on the loopback interface."""

import ssl
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from tests.unit.kube.certificates import certificate
from weave.diagnosis.findings.site_responses import EntryPoint, HttpResponse, Page
from weave.diagnosis.gather import http
from weave.model.addresses import ip_address

LOOPBACK = ip_address("127.0.0.1")
UNAUTHORIZED = b"HTTP/1.1 401 Unauthorized\r\n\r\n"


@pytest.fixture(autouse=True)
def long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("CONNECT_TIMEOUT_S", "RESPONSE_TIMEOUT_S"):
        monkeypatch.setattr(http, name, 60)


async def request(nursery: trio.Nursery, answer: bytes, tls: ssl.SSLContext | None = None) -> HttpResponse:
    async def serve(stream: trio.abc.Stream) -> None:
        stream = stream if tls is None else trio.SSLStream(stream, tls, server_side=True)
        with suppress(trio.BrokenResourceError):
            assert (await stream.receive_some()).startswith(b"GET / HTTP/1.1\r\nHost: a.example.com\r\n")
            await stream.send_all(answer)

    listeners = await trio.open_tcp_listeners(0, host=str(LOOPBACK))
    await nursery.start(trio.serve_listeners, serve, listeners)
    port = listeners[0].socket.getsockname()[1]
    page = Page("a.example.com", EntryPoint(port, port))
    return await http.send_request(
        http.open_http_socket(LOOPBACK), LOOPBACK, port, page, uses_tls=bool(tls), headers={}
    )


def serve_certificate(directory: Path, name: str, days_left: float = 1) -> ssl.SSLContext:
    (directory / "pem").write_text("".join(certificate(name, days_left=days_left)[:2]))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(directory / "pem")
    return tls


@pytest.mark.parametrize(
    ("answer", "status"),
    [(b"HTTP/1.1 103 Early Hints\r\n\r\n" + UNAUTHORIZED, 401), (b"", 0), (b"SSH-2.0-x\r\n", 0), (b"x" * 99_999, 0)],
    ids=["interim", "closed", "ssh", "endless"],
)
async def test_only_a_final_response_has_a_status(nursery: trio.Nursery, answer: bytes, status: int) -> None:
    assert (await request(nursery, answer)).status == status


@pytest.mark.parametrize(("name", "is_valid"), [("a.example.com", True), ("*.example.com", True), ("*.com", False)])
async def test_a_certificate_must_have_the_name(
    nursery: trio.Nursery, tmp_path: Path, name: str, is_valid: bool
) -> None:
    response = await request(nursery, UNAUTHORIZED, serve_certificate(tmp_path, name))
    assert (response.status, not response.certificate_error) == (401, is_valid)


@pytest.mark.parametrize(("days_left", "state"), [(-0.5, (True, False)), (0.1, (False, True)), (0.5, (False, False))])
async def test_a_certificate_is_expired_or_overdue_by_its_own_lifetime(
    nursery: trio.Nursery, tmp_path: Path, days_left: float, state: tuple[bool, bool]
) -> None:
    response = await request(nursery, UNAUTHORIZED, serve_certificate(tmp_path, "a.example.com", days_left))
    assert (response.is_certificate_expired, bool(response.certificate_expires_on)) == state


async def test_a_response_keeps_all_its_cookies(nursery: trio.Nursery) -> None:
    response = await request(nursery, b"HTTP/1.1 302 Found\r\nSet-Cookie: a=1\r\nSet-Cookie: b=2\r\n\r\n")
    assert response.headers["set-cookie"].splitlines() == ["a=1", "b=2"]
