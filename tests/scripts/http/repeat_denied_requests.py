"""Request paths that policy denies, until killed. Argument: the server."""

import http.client
import sys

print("asking", flush=True)
while True:
    for path in ("/secret", "/open/../secret"):
        connection = http.client.HTTPConnection(sys.argv[1], 80, timeout=0.2)
        try:
            connection.request("GET", path)
            connection.getresponse().read()
        except OSError, http.client.HTTPException:
            pass
        connection.close()
