"""Ordinary HTTP traffic for the differential test: a server, and a client that reports what both ends saw.

    python http_traffic.py serve PORT...
    python http_traffic.py send ADDRESS PORT       prints {kind: what client and server saw} as JSON

Header names are compared in lower case, and `Connection` is not compared: see docs/reference/http-proxy.md.
"""

import gzip
import hashlib
import json
import select
import socket
import sys
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from http.client import parse_headers
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from io import BufferedIOBase
from queue import SimpleQueue

DEADLINE_S = 20
LARGE = bytes(range(256)) * 8192
OK, CHUNKED = b"HTTP/1.1 200 OK\r\n", b"Transfer-Encoding: chunked\r\n\r\n"
LIBRARY = "User-Agent: test/1.0\r\nAccept: */*\r\n"


def sized(body: bytes, head: bytes = OK) -> bytes:
    return b"%sContent-Length: %d\r\n\r\n%s" % (head, len(body), body)


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)


RESPONSES = {
    "/large": sized(LARGE),
    "/chunked": OK + CHUNKED + chunk(b"one") + chunk(b"two") + chunk(b""),
    "/trailers": OK + b"Trailer: X-Sum\r\n" + CHUNKED + chunk(b"one") + b"0\r\nX-Sum: 1\r\n\r\n",
    "/gzip": sized(gzip.compress(b"text" * 99, mtime=0), OK + b"Content-Encoding: gzip\r\n"),
    "/cookies": sized(b"", OK + b"Set-Cookie: a=1; Path=/\r\nSet-Cookie: b=2\r\n"),
    "/redirect": sized(b"", b"HTTP/1.1 302 Found\r\nLocation: /a%2Fb?c\r\n"),
    "/range": sized(b"bc", b"HTTP/1.1 206 Partial Content\r\nContent-Range: bytes 1-2/9\r\n"),
    "/empty": b"HTTP/1.1 204 No Content\r\n\r\n",
    "/cached": b'HTTP/1.1 304 Not Modified\r\nETag: "1"\r\n\r\n',
    "/error": sized(b"later", b"HTTP/1.1 503 Back Soon\r\nRetry-After: 1\r\n"),
    "/hints": b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n" + sized(b"page"),
}
LAST_RESPONSES = {
    "/until-close": OK + b"\r\nno length",
    "/crash": b"",
    "/too-large": sized(b"", b"HTTP/1.1 413 Too Large\r\nConnection: close\r\n"),
}
"""The responses that the server sends without reading the body, before it closes the connection."""


def header_list(headers: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
    return [(name.lower(), value) for name, value in headers if name.lower() != "connection"]


def read_body(stream: BufferedIOBase, headers: dict[str, str], *, until_close: bool) -> tuple[bytes, object]:
    """Return the body and the trailers."""
    if "transfer-encoding" not in headers:
        return stream.read(int(headers.get("content-length", -until_close))), None
    body = b""
    while size := int(stream.readline(), 16):
        body += stream.read(size + 2)[:-2]
    return body, header_list(parse_headers(stream).items())


class Handler(BaseHTTPRequestHandler):
    """Answers with a canned response, or with a description of the request."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    signals: SimpleQueue[bytes] = SimpleQueue()

    def __getattr__(self, name: str) -> Callable[[], None]:
        if not name.startswith("do_"):
            raise AttributeError(name)
        return self.respond

    def respond(self) -> None:
        if self.path in LAST_RESPONSES:
            self.wfile.write(LAST_RESPONSES[self.path])
            self.close_connection = True
            return
        headers = header_list(self.headers.items())
        body, trailers = read_body(self.rfile, dict(headers), until_close=False)
        seen = json.dumps(
            [self.client_address[0], self.requestline, headers, hashlib.sha256(body).hexdigest(), trailers]
        ).encode()
        if self.path == "/websocket":
            self.wfile.write(
                b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
                b"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"
            )
            self.wfile.write(self.rfile.read(6))
        elif self.path == "/events":
            self.wfile.write(OK + b"Content-Type: text/event-stream\r\n" + CHUNKED + chunk(b"data: 1\n\n"))
            self.await_close()
        elif self.path == "/wait":
            self.signals.put(b"waiting")
            self.await_close()
        elif self.path == "/signal":
            self.wfile.write(sized(self.signals.get(timeout=DEADLINE_S)))
        else:
            response = RESPONSES.get(self.path, sized(seen))
            self.wfile.write(response.removesuffix(seen) if self.command == "HEAD" else response)

    def await_close(self) -> None:
        is_closed = select.select([self.connection], [], [], DEADLINE_S / 2)[0]
        self.signals.put(b"the client left" if is_closed else b"the client stayed")
        self.close_connection = True

    def log_message(self, *words: object, **named: object) -> None:  # type: ignore[override]
        pass


def request(line: str, headers: str = "", body: bytes | None = None) -> bytes:
    head = f"{line} HTTP/1.1\r\nHost: Api.Example:8080\r\n{LIBRARY}{headers}".encode()
    return head + b"\r\n" if body is None else sized(body, head)


class Connection:
    """One client connection."""

    def __init__(self) -> None:
        self.socket = socket.create_connection((sys.argv[2], int(sys.argv[3])), DEADLINE_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream = self.socket.makefile("rb")

    def send(self, data: bytes) -> Connection:
        self.socket.sendall(data)
        return self

    def response(self, *, has_body: bool = True) -> list[object]:
        status = self.stream.readline().decode()
        if not status:
            return ["closed"]
        headers = header_list(parse_headers(self.stream).items())
        if not has_body or status[9] == "1" or status[9:12] in ("204", "304"):
            return [status, headers]
        body, trailers = read_body(self.stream, dict(headers), until_close=True)
        return [
            status,
            headers,
            body.decode("latin-1") if len(body) < 999 else hashlib.sha256(body).hexdigest(),
            trailers,
        ]

    def close(self) -> None:
        self.stream.close()
        self.socket.close()


def exchange(data: bytes, responses: int = 1) -> list[object]:
    connection = Connection().send(data)
    return [connection.response(has_body=not data.startswith(b"HEAD")) for _ in range(responses)]


def half_close(data: bytes) -> list[object]:
    """Repeat the request, because the FIN races with the proxy."""
    seen = set()
    for _ in range(50):
        connection = Connection().send(data)
        connection.socket.shutdown(socket.SHUT_WR)
        seen.add(json.dumps([connection.response(), connection.stream.read().decode()]))
    return [*sorted(seen)]


def in_steps(*steps: bytes) -> list[object]:
    connection = Connection()
    return [connection.send(step).response() for step in steps]


def byte_by_byte() -> list[object]:
    connection = Connection()
    for byte in request("GET /"):
        connection.send(bytes([byte]))
    return connection.response()


def websocket() -> list[object]:
    connection = Connection().send(
        request(
            "GET /websocket",
            ("Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"),
        )
    )
    return [connection.response(), connection.send(b"\x89\x80mask").stream.read(6).hex()]


def leave_event_stream() -> list[object]:
    connection = Connection().send(request("GET /events"))
    seen = [connection.response(has_body=False), connection.stream.read(12).decode()]
    connection.close()
    return [*seen, exchange(request("GET /signal"))]


def leave_early() -> list[object]:
    connection = Connection().send(request("GET /wait"))
    exchange(request("GET /signal"))
    connection.close()
    return exchange(request("GET /signal"))


def rejected_upload() -> list[object]:
    connection = Connection()
    with suppress(ConnectionError):
        connection.send(request("PUT /too-large", body=LARGE * 4))
    return connection.response()


REQUESTS = {
    "plain": request("GET /a/b.html"),
    "query": request("GET /search?q=a+b%26c&&x=/../%2f"),
    "unescaped UTF-8": request("GET /café?name=Muñoz"),
    "encoded slash": request("GET /@acme%2ftool"),
    "encoded letters": request("GET /%7Euser/caf%C3%A9/a%20b"),
    "dot segments": request("GET /a/./b/../c"),
    "double slashes": request("GET //a//b/"),
    "semicolon and backslash": request("GET /a;v=1/b%5Cc"),
    "stray percent sign": request("GET /100%"),
    "long URL": request("GET /" + "a" * 8000),
    "HEAD": request("HEAD /"),
    "OPTIONS *": request("OPTIONS *"),
    "WebDAV": request("PROPFIND /dav/", "Depth: 1\r\n", b"<propfind/>"),
    "DELETE with a body": request("DELETE /a", body=b"{}"),
    "form": request("POST /", "Content-Type: application/x-www-form-urlencoded\r\n", b"a=1&b=2"),
    "empty POST": request("POST /", body=b""),
    "large upload": request("PUT /file", body=LARGE),
    "chunked upload": request("POST /", "Transfer-Encoding: chunked\r\n") + chunk(b"one") + b"0\r\nX-Sum: 1\r\n\r\n",
    "repeated and odd headers": request("GET /", "X-A: 1\r\nX_B:\r\nX-A: 2\r\nX-Name: café\r\nCookie: a=1; b=2\r\n"),
    "large token": request("GET /", f"Authorization: Bearer {'t' * 16000}\r\n"),
    "forwarded": request("GET /", "X-Forwarded-For: 192.0.2.1\r\nConnection: close\r\n"),
    "HTTP/1.0 without Host": b"GET / HTTP/1.0\r\n\r\n",
    **{f"response {path}": request(f"GET {path}") for path in (*RESPONSES, "/until-close", "/crash")},
}
DIALOGUES: dict[str, Callable[[], list[object]]] = {
    "keep-alive": lambda: in_steps(request("GET /1"), request("POST /2", body=b"x"), request("GET /3")),
    "pipelining": lambda: exchange(request("GET /1") + request("GET /2"), 2),
    "early hints": lambda: exchange(request("GET /hints"), 2),
    "100 Continue": lambda: in_steps(request("PUT /", "Expect: 100-continue\r\nContent-Length: 1\r\n"), b"x"),
    "half-close, HTTP/1.0": lambda: half_close(b"GET / HTTP/1.0\r\n\r\n"),
    "half-close, HTTP/1.1": lambda: half_close(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"),
    "byte by byte": byte_by_byte,
    "WebSocket": websocket,
    "client leaves an event stream": leave_event_stream,
    "client leaves before the response": leave_early,
    "server rejects an upload": rejected_upload,
}


def observe(kind: str, run: Callable[[], list[object]]) -> list[object]:
    try:
        return run()
    except OSError as exc:
        sys.exit(f"{kind}, port {sys.argv[3]}: {exc!r}")


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        for port in sys.argv[2:]:
            threading.Thread(target=ThreadingHTTPServer(("", int(port)), Handler).serve_forever).start()
        sys.stdout.write("ready\n")
        sys.stdout.flush()
    else:
        kinds = {kind: partial(exchange, data) for kind, data in REQUESTS.items()} | DIALOGUES
        json.dump({kind: observe(kind, run) for kind, run in kinds.items()}, sys.stdout)
