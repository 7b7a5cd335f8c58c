"""Traefik's polls with 1,000 labelled containers: processor time of a poll without a change, and of a change.

The server is the router's, in this process, on a TCP connection. The client is another process.
"""

import argparse
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from ipaddress import ip_address, ip_interface
from typing import TYPE_CHECKING

import trio

from bench.harness import run
from bench.report import AT_MOST, Result, Row, Verdict
from bench.stats import median

if TYPE_CHECKING:
    from weave.features.traffic.sites.gossip import SiteContainer
    from weave.features.traffic.sites.view import SiteView

NAME = "sites"
MEASURED = "1,000 labelled containers: processor time of a poll of Traefik without a change, and of a change"
GOAL = "≤ 1 ms for a poll"

ROUNDS = 7
POLL_INTERVAL_S = 0.02
"""The server sleeps between two polls, as it does in a router."""
CLIENT = """
import http.client, sys, time
connection = http.client.HTTPConnection("127.0.0.1", int(sys.argv[1]))
for _ in range(int(sys.argv[2])):
    connection.request("GET", "/traefik", headers={"Accept-Encoding": "gzip", "User-Agent": "Go-http-client/1.1"})
    response = connection.getresponse()
    assert response.read() and response.status == 200
    time.sleep(float(sys.argv[3]))
"""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--containers", type=int, default=1000, help="labelled containers")
    parser.add_argument("--polls", type=int, default=50, help="polls in each round")


def measure(args: argparse.Namespace) -> Result:
    """Build the configuration, and answer polls for it."""
    from weave.api.sites import ProxyType
    from weave.controllers.lww import PerPeerMap
    from weave.controllers.presence.view import Presence
    from weave.features.traffic.sites.gossip import SiteContainer
    from weave.features.traffic.sites.state import SiteSettings
    from weave.features.traffic.sites.view import SiteView, parse_members
    from weave.model.names import PeerName
    from weave.model.networks import NetworkMap

    peer = PeerName("02:00:00:00:00:01")
    containers = PerPeerMap[str, SiteContainer]()
    for container in map(_container, range(args.containers)):
        containers.set(peer, container.container_id, container)
    settings = SiteSettings(proxies={"p0/web": ProxyType.TRAEFIK})
    members = parse_members(containers, {})
    changes = []
    for _ in range(ROUNDS):
        start = time.process_time()
        view = SiteView(parse_members(containers, members), settings, Presence.of_connected(peer), NetworkMap(), dict)
        document = view.traefik_document("0")
        assert document is not None
        sizes = f"the document has {len(document.body) // 1000} kB, and {len(document.compressed) // 1000} kB in gzip"
        changes.append((time.process_time() - start) * 1000)
    polls = [trio.run(_time_polls, view, args.polls) for _ in range(ROUNDS)]
    rows = [Row.of("poll without a change", polls, "ms"), Row.of("change", changes, "ms")]
    return Result(NAME, rows, [Verdict("poll", median(polls), 1, AT_MOST, "ms")], [sizes])


async def _time_polls(view: "SiteView", count: int) -> float:
    from weave.features.traffic.sites.provider import serve_polls

    with socket.create_server(("127.0.0.1", 0)) as server:
        arguments = map(str, (server.getsockname()[1], count, POLL_INTERVAL_S))
        with subprocess.Popen([sys.executable, "-c", CLIENT, *arguments]) as client:  # noqa: ASYNC220 - nothing else runs
            stream = trio.SocketStream(trio.socket.from_stdlib_socket(server.accept()[0]))
            start = time.process_time()
            await serve_polls(stream, lambda: view.traefik_document("0"))
            elapsed_s = time.process_time() - start
    assert client.returncode == 0
    return elapsed_s / count * 1000


def _container(number: int) -> "SiteContainer":
    from weave.features.traffic.sites.gossip import SiteContainer

    name = f"p{number}"
    labels = {
        "traefik.enable": "true",
        f"traefik.http.routers.{name}.rule": f"Host(`{name}.example.com`)",
        f"traefik.http.routers.{name}.entrypoints": "websecure",
        f"traefik.http.routers.{name}.tls.certresolver": "letsencrypt",
        f"traefik.http.routers.{name}.middlewares": name,
        f"traefik.http.middlewares.{name}.basicauth.users": f"admin:$2y$05${number**9:053}",
        f"traefik.http.services.{name}.loadbalancer.server.port": "8080",
    }
    addresses = ((ip_interface(f"{ip_address('10.32.0.1') + number}/12"), "proxy"),)
    return SiteContainer(str(number), f"{name}-web-1", name, "web", addresses=addresses, labels=tuple(labels.items()))
