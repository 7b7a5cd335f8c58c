"""A gRPC stream and a websocket go on while HTTP rules change again and again.

    .venv/bin/python -m tests.lab.http_streams --changes 100 --pause 36     # an hour

Both are to one server, through the proxy. After every change, the client sends a message over each and waits for the
echo.
"""

import argparse
import tempfile
import time
from pathlib import Path

from tests.lab.policy import Controllers, controllers
from tests.lab.web import address, program

SERVE = """
import socket, threading
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, RequestReceived
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, Message, Request

def serve(connection):
    data = connection.recv(65536)
    (grpc if data.startswith(b"PRI ") else websocket)(connection, data)

def grpc(connection, data):
    http = H2Connection(H2Configuration(client_side=False))
    http.initiate_connection()
    while data:
        for event in http.receive_data(data):
            if isinstance(event, RequestReceived):
                http.send_headers(event.stream_id, [(":status", "200"), ("content-type", "application/grpc")])
            if isinstance(event, DataReceived):
                http.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                http.send_data(event.stream_id, event.data)
        connection.sendall(http.data_to_send())
        data = connection.recv(65536)

def websocket(connection, data):
    talk = WSConnection(ConnectionType.SERVER)
    while data:
        talk.receive_data(data)
        for event in talk.events():
            if isinstance(event, Request):
                connection.sendall(talk.send(AcceptConnection()))
            if isinstance(event, Message):
                connection.sendall(talk.send(event))
        data = connection.recv(65536)

listener = socket.create_server(("0.0.0.0", 50051))
print("ready", flush=True)
while True:
    threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()
"""

TALK = """
import socket, sys
from h2.connection import H2Connection
from h2.events import DataReceived
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, Message, Request, TextMessage

def connect():
    return socket.create_connection((sys.argv[1], 50051), timeout=30)

grpc, http = connect(), H2Connection()
http.initiate_connection()
stream = http.get_next_available_stream_id()
http.send_headers(stream, [(":method", "POST"), (":scheme", "http"), (":path", "/demo.Echo/Chat"),
                           (":authority", "echo"), ("content-type", "application/grpc"), ("te", "trailers")])
web, talk = connect(), WSConnection(ConnectionType.CLIENT)
web.sendall(talk.send(Request(host="echo", target="/chat")))
talk.receive_data(web.recv(65536))
assert isinstance(next(talk.events()), AcceptConnection)
print("connected", flush=True)
for line in sys.stdin:
    word = line.strip()
    message = b"\\0" + len(word).to_bytes(4, "big") + word.encode()
    http.send_data(stream, message)
    grpc.sendall(http.data_to_send())
    heard = b""
    while heard != message:
        data = grpc.recv(65536)
        assert data, "the gRPC stream ended"
        for event in http.receive_data(data):
            if isinstance(event, DataReceived):
                http.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                heard += event.data
        grpc.sendall(http.data_to_send())
    web.sendall(talk.send(TextMessage(word)))
    heard = ""
    while heard != word:
        data = web.recv(65536)
        assert data, "the websocket ended"
        talk.receive_data(data)
        heard += "".join(event.data for event in talk.events() if isinstance(event, Message))
    print(word, flush=True)
"""


def policy(number: int) -> object:
    """Return rules for both streams, with others that change each time."""
    patterns = [{"method": "POST", "path": "/demo\\.Echo/.*"}, {"method": "GET", "path": "/chat"}]
    patterns[number % 3 : number % 3] = [{"path": f"/change{number}/{index}"} for index in range(number % 7)]
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "echo"},
        "spec": {
            "endpointSelector": {"matchLabels": {"app": "api"}},
            "ingress": [
                {
                    "fromEndpoints": [{}],
                    "toPorts": [{"ports": [{"port": "50051", "protocol": "TCP"}], "rules": {"http": patterns}}],
                }
            ],
        },
    }


def keep_streams(running: Controllers, host: str, client: str, changes: int, pause_s: float = 0.0) -> None:
    """Change the rules for the container `api` of h1 while a client talks to it."""
    running.set(policy(0))
    running.until("h1", lambda status: status["http"]["servers"], "does not judge requests")
    with program(running, "h1", "api", SERVE) as (_, served):
        assert served.readline() == "ready\n"
        with program(running, host, client, TALK, address(running, "api")) as (wanted, reported):
            assert reported.readline() == "connected\n"
            for number in range(1, changes + 1):
                running.set(policy(number))
                print(f"message {number}", file=wanted, flush=True)
                assert reported.readline() == f"message {number}\n", f"a stream ended after {number} changes"
                time.sleep(pause_s)


def main() -> None:
    """Run it as long as one likes."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--changes", type=int, default=100, help="changes of the rules")
    parser.add_argument("--pause", type=float, default=6.0, help="seconds between them")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, controllers("httpsoak", 1, Path(directory)) as running:
        for name in ("api", "client"):
            running.world.container("h1", name, "--label", f"app={name}")
        start = time.monotonic()
        keep_streams(running, "h1", "client", given.changes, given.pause)
        print(f"both streams went on through {given.changes} changes in {(time.monotonic() - start) / 60:.1f} minutes")


if __name__ == "__main__":
    main()
