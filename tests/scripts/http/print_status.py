"""Print the status of one request to port 8080. Arguments: the server, and the method."""

import http.client
import sys

connection = http.client.HTTPConnection(sys.argv[1], 8080, timeout=5)
connection.request(sys.argv[2], "/")
print(connection.getresponse().status)
