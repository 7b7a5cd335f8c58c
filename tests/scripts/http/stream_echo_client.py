"""Send each line of input over a gRPC stream and a WebSocket, and print its echo. Argument: the server."""

import socket
import sys

from h2.connection import H2Connection
from h2.events import DataReceived
from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, Message, Request, TextMessage


def connect():
    return socket.create_connection((sys.argv[1], 50051), timeout=30)


grpc, http = connect(), H2Connection()
http.initiate_connection()
stream = http.get_next_available_stream_id()
http.send_headers(
    stream,
    [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/demo.Echo/Chat"),
        (":authority", "echo"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ],
)
web, talk = connect(), WSConnection(ConnectionType.CLIENT)
web.sendall(talk.send(Request(host="echo", target="/chat")))
talk.receive_data(web.recv(65536))
assert isinstance(next(talk.events()), AcceptConnection)
print("connected", flush=True)
for line in sys.stdin:
    word = line.strip()
    message = b"\0" + len(word).to_bytes(4, "big") + word.encode()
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
