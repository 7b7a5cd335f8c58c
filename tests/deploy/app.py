"""The programs in the containers of `tests.deploy.shop`. This file imports only the standard library.

serve VERSION START_S   listens after START_S, and exits at once on SIGTERM
load PATH...            sends ten POSTs a second on each path without retries, and prints each result

A path is `NAME`, `cached:NAME`, which is resolved once as nginx does, or `keep-alive:NAME`, which has one connection.
"""

import http.client
import http.server
import os
import signal
import socket
import socketserver
import struct
import sys
import threading
import time

SITE = "shop.example.com"
INTERVAL_S = 0.1
ANSWER_S = 0.2
REQUEST_TIMEOUT_S = 12
LAST_DATA_SENT = struct.Struct("44xI")
"""The field of `tcp_info` with the milliseconds since the last answer, or else since the handshake."""


class Handler(http.server.BaseHTTPRequestHandler):
    """Responds with the version, and with the time of the TCP handshake. The path `/N` takes N seconds."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self) -> None:
        info = self.connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, LAST_DATA_SENT.size)
        connected_at = time.time() - LAST_DATA_SENT.unpack(info)[0] / 1000
        time.sleep(float(self.path[1:]) if self.path[1:].isdigit() else ANSWER_S)
        body = sys.argv[2].encode()
        headers = f"Connected-At: {connected_at:.2f}\r\nContent-Length: {len(body)}\r\n"
        self.wfile.write(b"HTTP/1.1 200 OK\r\n%s\r\n%s" % (headers.encode(), body))

    do_GET = do_POST  # noqa: N815 - the name that http.server calls


class Server(socketserver.ThreadingTCPServer):
    request_queue_size = 1024
    allow_reuse_address = True


def request(path: str, connection: http.client.HTTPConnection) -> None:
    started_at, connected_at = time.time(), "0"
    try:
        connection.request("POST", "/", headers={"Host": SITE})
        response = connection.getresponse()
        body, connected_at = response.read().decode(), response.getheader("Connected-At", "0")
        result = f"ok {body}" if response.status == http.HTTPStatus.OK else f"lost {response.status}"
    except (OSError, http.client.HTTPException) as error:
        result = f"lost {type(error).__name__}"
    if result.startswith("lost") or not path.startswith("keep-alive:"):
        connection.close()
    os.write(1, f"{path} {result} {time.time() - started_at:.2f} {started_at:.2f} {connected_at}\n".encode())


def load(path: str) -> None:
    kind, _, name = path.rpartition(":")
    target = socket.gethostbyname(name) if kind == "cached" else name
    connection = http.client.HTTPConnection(target, timeout=REQUEST_TIMEOUT_S)
    while True:
        if kind == "keep-alive":
            request(path, connection)
        else:
            connection = http.client.HTTPConnection(target, timeout=REQUEST_TIMEOUT_S)
            threading.Thread(target=request, args=(path, connection)).start()
        time.sleep(INTERVAL_S)


def main(mode: str, *arguments: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    if mode == "serve":
        time.sleep(float(arguments[1]))
        with Server(("", 80), Handler) as server:
            print(time.time(), flush=True)
            server.serve_forever()
    for path in arguments:
        threading.Thread(target=load, args=(path,)).start()
    signal.pause()


if __name__ == "__main__":
    main(*sys.argv[1:])
