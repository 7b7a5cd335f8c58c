"""Echo gRPC streams and WebSocket messages on port 50051."""

import socket
import threading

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
