"""`HEAD /` against servers on the loopback interface."""

import ssl
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from tests.unit.kube.certificates import certificate
from weave.diagnosis.findings.site_responses import HttpResponse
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
            assert (await stream.receive_some()).startswith(b"HEAD / HTTP/1.1\r\nHost: a.example.com\r\n")
            await stream.send_all(answer)

    listeners = await trio.open_tcp_listeners(0, host=str(LOOPBACK))
    await nursery.start(trio.serve_listeners, serve, listeners)
    port = listeners[0].socket.getsockname()[1]
    return await http.send_request(
        http.open_http_socket(LOOPBACK), LOOPBACK, port, "a.example.com", uses_tls=bool(tls), method="HEAD"
    )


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
    (tmp_path / "pem").write_text("".join(certificate(name)[:2]))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "pem")
    response = await request(nursery, UNAUTHORIZED, tls)
    assert (response.status, not response.certificate_error) == (401, is_valid)
