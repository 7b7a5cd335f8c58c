"""Send HTTP requests to HOST:PORT until standard input closes, then print the counts and the errors as JSON.

Each round sends one request on a long-lived connection, and one on a new connection. The first round prints `started`.
"""

import json
import select
import sys
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException

TIMEOUT_S = 5.0
INTERVAL_S = 0.1


def request(connection: HTTPConnection) -> None:
    connection.request("GET", "/hostname")
    response = connection.getresponse()
    response.read()
    if response.status != 200 or response.will_close:
        raise HTTPException(f"status {response.status}, closing: {response.will_close}")


def connect(server: str) -> closing[HTTPConnection]:
    """Bind the source port, or the callers of two external IPs could share a port, and collide at a backend."""
    return closing(HTTPConnection(server, timeout=TIMEOUT_S, source_address=("", 0)))


def main(server: str) -> None:
    rounds, slowest_s, errors = 0, 0.0, []
    with connect(server) as kept:
        while not select.select([sys.stdin], [], [], INTERVAL_S)[0]:
            with connect(server) as new:
                for kind, connection in (("long-lived", kept), ("new", new)):
                    started_at = time.monotonic()
                    try:
                        request(connection)
                    except (OSError, HTTPException) as exc:
                        errors.append(f"{time.strftime('%X')} {kind} connection: {exc!r}")
                        connection.close()
                    slowest_s = max(slowest_s, time.monotonic() - started_at)
            rounds += 1
            if rounds == 1:
                print("started", flush=True)
    print(json.dumps({"rounds": rounds, "slowest_s": round(slowest_s, 2), "errors": errors}))


if __name__ == "__main__":
    main(sys.argv[1])
