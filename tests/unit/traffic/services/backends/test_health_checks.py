"""An HTTP health check evaluates the status of the final response."""

import pytest
import trio
from trio.testing import MemoryReceiveStream, MemorySendStream

from weave.api.http.http_client import MAX_STATUS_SEARCH_BYTES
from weave.dns.message import encode_error, parse_query
from weave.traffic.services.backends.health_checks import DNS_QUERY, dns_response_error, http_check_error, tls_context

HINTS = b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\n"


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (OK, ""),
        (HINTS * 40 + OK, ""),
        (b"HTTP/1.1 100 Continue\n\n" + OK, ""),
        (HINTS + b"HTTP/1.1 503 Busy\r\n", "HTTP status 503"),
        (b"HTTP/1.1 101 Switching Protocols\r\n\r\n" + OK, "HTTP status 101"),
        (HINTS, "no HTTP response"),
        (OK + b"bad header\0\r\nContent-Length: x\r\n\r\n", ""),
    ],
    ids=["plain", "hints", "bare newlines", "failure", "upgrade", "no final response", "malformed headers"],
)
@pytest.mark.parametrize("segment_bytes", [7, MAX_STATUS_SEARCH_BYTES])
async def test_interim_responses_are_skipped(response: bytes, error: str, segment_bytes: int) -> None:
    segments = (response[start : start + segment_bytes] for start in range(0, len(response), segment_bytes))

    async def deliver() -> None:
        if segment := next(segments, b""):
            stream.put_data(segment)
        else:
            stream.put_eof()

    stream = MemoryReceiveStream(deliver)
    assert await http_check_error(trio.StapledStream(MemorySendStream(), stream), "shop", "/") == error


async def test_endless_interim_responses_fail_the_check() -> None:
    async def deliver() -> None:
        stream.put_data(HINTS)

    stream = MemoryReceiveStream(deliver)
    assert await http_check_error(trio.StapledStream(MemorySendStream(), stream), "shop", "/") == "no HTTP response"


def test_an_https_check_offers_rsa_key_exchange() -> None:
    assert "AES128-GCM-SHA256" in {cipher["name"] for cipher in tls_context().get_ciphers()}


def test_any_dns_response_passes_but_an_echo_does_not() -> None:
    assert not parse_query(DNS_QUERY).edns
    assert dns_response_error(encode_error(DNS_QUERY, 5)[:12]) == ""
    assert dns_response_error(DNS_QUERY[:12]) == dns_response_error(b"") == "no DNS response"
