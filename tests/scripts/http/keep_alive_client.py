"""Request each path from standard input on one connection, and print the statuses. Argument: the server."""

import http.client
import sys

connection = http.client.HTTPConnection(sys.argv[1], 80, timeout=5)
connection.connect()
port = connection.sock.getsockname()[1]
print("connected", flush=True)
for line in sys.stdin:
    connection.request("GET", line.strip())
    answer = connection.getresponse()
    answer.read()
    print(answer.status if connection.sock.getsockname()[1] == port else "another connection", flush=True)
