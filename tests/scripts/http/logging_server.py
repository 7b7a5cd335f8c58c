"""Answer requests on port 80 with the client's address and the path. Argument: the log file."""

import socket
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        client = self.client_address[0].removeprefix("::ffff:")
        said = f"{client} {self.path} {self.headers.get('upgrade', '')}".encode()
        with open(sys.argv[1], "a") as log:
            print(self.command, self.path, file=log)
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(said), said))

    do_POST = do_GET  # noqa: N815 - the name that http.server calls

    def log_message(self, *words):
        pass


class Server(ThreadingHTTPServer):
    address_family = socket.AF_INET6  # and IPv4


server = Server(("::", 80), Handler)
print("ready", flush=True)
server.serve_forever()
