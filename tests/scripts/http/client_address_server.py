"""Answer each GET on port 80 with the client's address. Argument: the listen address."""

import http.server
import sys


class Caller(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.client_address[0].encode())


http.server.ThreadingHTTPServer((sys.argv[1], 80), Caller).serve_forever()
