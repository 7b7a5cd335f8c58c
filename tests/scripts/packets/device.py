"""Serve a directory by HTTP at port 445, and echo at TCP port 2049 and UDP port 5000. Argument: the directory."""

import socketserver
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler


class Files(SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


class StreamEcho(socketserver.BaseRequestHandler):
    def handle(self):
        while data := self.request.recv(4096):
            self.request.sendall(data)


class DatagramEcho(socketserver.BaseRequestHandler):
    def handle(self):
        data, sock = self.request
        sock.sendto(data, self.client_address)


socketserver.ThreadingTCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer.request_queue_size = 64
for server in (
    socketserver.ThreadingTCPServer(("", 445), partial(Files, directory=sys.argv[1])),
    socketserver.ThreadingTCPServer(("", 2049), StreamEcho),
    socketserver.UDPServer(("", 5000), DatagramEcho),
):
    threading.Thread(target=server.serve_forever).start()
print("ready", flush=True)
