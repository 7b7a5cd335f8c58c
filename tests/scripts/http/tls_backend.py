"""Serve HTTPS health checks, and send a name on port 80. Arguments: the name, and the certificate file."""

import socket
import ssl
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(1.2 if self.path == "/slow" else 0)
        self.send_response_only(200 if self.headers["Host"] == "shop.example" else 404)
        self.end_headers()


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(sys.argv[2])
https = ThreadingHTTPServer(("", 443), Handler, bind_and_activate=False)
https.socket = context.wrap_socket(socket.create_server(("", 443)), server_side=True)
threading.Thread(target=https.serve_forever, daemon=True).start()
server = socket.create_server(("", 80))
print("up", flush=True)
while True:
    with server.accept()[0] as client:
        client.sendall(sys.argv[1].encode() + b"\n" * 5)
