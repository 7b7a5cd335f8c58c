"""Print the response of the local status port. Argument: the path."""

import sys
import urllib.request

with urllib.request.urlopen("http://127.0.0.1:6782" + sys.argv[1], timeout=5) as answer:
    print(answer.status, answer.headers["Content-Type"])
    print(answer.read().decode(), end="")
