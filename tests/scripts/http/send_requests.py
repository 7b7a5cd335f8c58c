"""Send requests with an upgrade header, and print the responses. Arguments: the server, and each `METHOD PATH`."""

import http.client
import sys

for asked in sys.argv[2:]:
    method, path = asked.split(" ", 1)
    connection = http.client.HTTPConnection(sys.argv[1], 80, timeout=5)
    try:
        connection.request(method, path, headers={"Connection": "Upgrade", "Upgrade": "h2c"})
        answer = connection.getresponse()
        print(answer.status, answer.read().decode().strip())
    except OSError:
        print("nothing")
