"""Print the HTTP status of a POST to the local status port. Argument: the path."""

import sys
import urllib.error
import urllib.request

try:
    print(urllib.request.urlopen("http://127.0.0.1:6782" + sys.argv[1], b"", timeout=5).status)
except urllib.error.HTTPError as exc:
    print(exc.code)
    exc.close()
