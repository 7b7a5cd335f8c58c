"""Servers and clients for HTTP and TLS, which run in containers."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO

from tests.lab.policy import Controllers
from tests.scripts import read_script
from weave.lab import kernel
from weave.lab.names import namespace

SERVE = read_script("http/logging_server")
ASK = read_script("http/send_requests")
CONNECT = read_script("tcp/connect")
FROM_ONE_PORT = read_script("http/request_from_one_port")
FROM_MANY_PORTS = read_script("http/request_from_many_ports")
HEAR = read_script("tcp/tls_port_server")
GREET = read_script("tcp/send_client_hello")
KEEP = read_script("http/keep_alive_client")
CAPTURE = read_script("packets/capture_requests")
INSIST = read_script("http/repeat_denied_requests")


@contextmanager
def program(
    running: Controllers, host: str, container: str, script: str, *words: str
) -> Iterator[tuple[IO[str], IO[str]]]:
    """Run a process in a container, or on the host (""), during the block; yield its input and its output."""
    place = namespace(running.world.lab.name, *filter(None, (host, container)))
    command = kernel.inside(place, sys.executable, "-c", script, *words)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            yield process.stdin, process.stdout
        finally:
            process.kill()


def address(running: Controllers, name: str, family: int = 4) -> str:
    """Return an address of a container."""
    shown = running.world.inside(name, "ip", "-j", f"-{family}", "address", "show", "dev", "ethwe", "scope", "global")
    return str(json.loads(shown)[0]["addr_info"][0]["local"])
