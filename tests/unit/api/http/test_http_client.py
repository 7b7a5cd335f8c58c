"""One request on a stream in memory."""

import pytest
import trio
from trio.testing import memory_stream_pair

from weave.api.http.http1 import InvalidResponseError, NoResponseError, encode_request
from weave.api.http.http_client import MAX_HEAD_BYTES, fetch_head, fetch_response

REQUEST = encode_request("GET", "/")
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


async def responding(response: bytes) -> trio.abc.Stream:
    """Return a connection to a server that has sent this response, and closed its side."""
    client, server = memory_stream_pair()
    await server.send_all(response)
    await server.send_eof()
    return client


async def test_a_body_is_returned_as_it_arrives() -> None:
    client, server = memory_stream_pair()
    await server.send_all(b"HTTP/1.1 103 Early Hints\r\n\r\n" + CHUNKED)
    head, body = await fetch_head(client, REQUEST)
    assert (head.status, await server.receive_some()) == (200, REQUEST)
    for sent, received in [(b"2\r\nab\r\n", b"ab"), (b"1\r\nc\r\n", b"c"), (b"0\r\n\r\n", b"")]:
        await server.send_all(sent)
        assert await body.receive_some() == received


async def test_a_malformed_body_does_not_affect_the_head() -> None:
    head, body = await fetch_head(await responding(CHUNKED + b"garbage\r\n"), REQUEST)
    assert head.headers == {"transfer-encoding": "chunked"}
    with pytest.raises(InvalidResponseError, match="not HTTP"):
        await body.receive_some()


async def test_a_body_may_reach_its_limit_but_not_exceed_it() -> None:
    response = b"HTTP/1.0 200 OK\r\n\r\n1234"
    assert (await fetch_response(await responding(response), REQUEST, max_body_bytes=4)).body == b"1234"
    with pytest.raises(InvalidResponseError, match="limit of 3 bytes"):
        await fetch_response(await responding(response), REQUEST, max_body_bytes=3)


async def test_an_endless_head_is_refused_while_the_connection_is_open() -> None:
    client, server = memory_stream_pair()
    await server.send_all(b"HTTP/1.1 200 OK\r\nX: " + b"x" * MAX_HEAD_BYTES)
    with trio.fail_after(5), pytest.raises(InvalidResponseError, match="too long"):
        await fetch_head(client, REQUEST)


@pytest.mark.parametrize("length", range(len(CHUNKED)))
async def test_a_truncated_head_differs_from_no_response(length: int) -> None:
    with pytest.raises(InvalidResponseError) as raised:
        await fetch_head(await responding(CHUNKED[:length]), REQUEST)
    assert isinstance(raised.value, NoResponseError) == (length == 0)
