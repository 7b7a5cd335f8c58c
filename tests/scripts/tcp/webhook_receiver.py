"""Serve HTTPS at port 443, and append each request to the file `requests` as a line of JSON.

The working directory has `receiver.pem` and `receiver.key`. The path /moved redirects.
"""

import json
import ssl
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    def record(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        request = {"at": time.time(), "client": self.client_address[0], "method": self.command, "path": self.path}
        with open("requests", "a", encoding="utf-8") as requests:
            print(json.dumps({**request, "body": body}), file=requests)
        self.send_response(307 if self.path == "/moved" else 200)
        self.send_header("Location", "/elsewhere")
        self.end_headers()

    do_GET = do_POST = record  # noqa: N815 - the names of the base class

    def log_message(self, *_):
        pass


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("receiver.pem", "receiver.key")
server = ThreadingHTTPServer(("", 443), Handler)
server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
print("ready", flush=True)
server.serve_forever()
