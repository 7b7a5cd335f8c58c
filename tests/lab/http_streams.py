"""A gRPC stream and a websocket go on while HTTP rules change again and again.

    .venv/bin/python -m tests.lab.http_streams --changes 100 --pause 36     # an hour

Both are to one server, through the proxy. After every change, the client sends a message over each and waits for the
echo.
"""

import argparse
import tempfile
import time
from pathlib import Path

from tests.lab.policy import Controllers, controllers
from tests.lab.web import address, program
from tests.scripts import read_script

SERVE = read_script("http/stream_echo_server")
TALK = read_script("http/stream_echo_client")


def policy(number: int) -> object:
    """Return rules for both streams, with others that change each time."""
    patterns = [{"method": "POST", "path": "/demo\\.Echo/.*"}, {"method": "GET", "path": "/chat"}]
    patterns[number % 3 : number % 3] = [{"path": f"/change{number}/{index}"} for index in range(number % 7)]
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "echo"},
        "spec": {
            "endpointSelector": {"matchLabels": {"app": "api"}},
            "ingress": [
                {
                    "fromEndpoints": [{}],
                    "toPorts": [{"ports": [{"port": "50051", "protocol": "TCP"}], "rules": {"http": patterns}}],
                }
            ],
        },
    }


def keep_streams(running: Controllers, host: str, client: str, changes: int, pause_s: float = 0.0) -> None:
    """Change the rules for the container `api` of h1 while a client talks to it."""
    running.set(policy(0))
    running.until("h1", lambda status: status["http"]["servers"], "does not judge requests")
    with program(running, "h1", "api", SERVE) as (_, served):
        assert served.readline() == "ready\n"
        with program(running, host, client, TALK, address(running, "api")) as (wanted, reported):
            assert reported.readline() == "connected\n"
            for number in range(1, changes + 1):
                running.set(policy(number))
                print(f"message {number}", file=wanted, flush=True)
                assert reported.readline() == f"message {number}\n", f"a stream ended after {number} changes"
                time.sleep(pause_s)


def main() -> None:
    """Run it as long as one likes."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--changes", type=int, default=100, help="changes of the rules")
    parser.add_argument("--pause", type=float, default=6.0, help="seconds between them")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, controllers("httpsoak", 1, Path(directory)) as running:
        for name in ("api", "client"):
            running.world.container("h1", name, "--label", f"app={name}")
        start = time.monotonic()
        keep_streams(running, "h1", "client", given.changes, given.pause)
        print(f"both streams went on through {given.changes} changes in {(time.monotonic() - start) / 60:.1f} minutes")


if __name__ == "__main__":
    main()
