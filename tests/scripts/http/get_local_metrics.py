"""Print the metrics of the local router."""

import urllib.request

with urllib.request.urlopen("http://127.0.0.1:6782/metrics", timeout=10) as answer:
    print(answer.read().decode())
