"""Serve HTTP at port 8080, and append the body of each POST request to a file, as a line of JSON."""

import json
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        with open(sys.argv[1], "a", encoding="utf-8") as requests:
            print(json.dumps(body), file=requests)
        self.send_response(200)
        self.end_headers()


HTTPServer(("", 8080), Handler).serve_forever()
