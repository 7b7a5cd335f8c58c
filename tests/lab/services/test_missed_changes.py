"""A steady UDP flow follows the changes that a router has missed while it was down."""

import signal
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.lab.services.egress_probes import probing
from tests.lab.world import LAB, World, world
from tests.scripts import read_script
from weave.lab.names import SWITCH, underlay_address
from weave.lab.probes import run_in_background

pytestmark = [*LAB, pytest.mark.exhaustive, pytest.mark.timeout(600)]
SERVER = (sys.executable, "-ISc", read_script("udp/wildcard_echo_server"))
CLIENT = (sys.executable, "-ISc", read_script("udp/exchange"))
SERVICE_IPS = {"51": "10.32.9.1", "52": "10.32.9.2"}


def wait_for_backends(net: World, *expected: str) -> None:
    """Wait until these backends answer the two services' flows, both at h1's address and at the service IPs."""

    def query(location: str) -> tuple[str, ...]:
        servers = dict.fromkeys(SERVICE_IPS, str(underlay_address(1))) if location == SWITCH else SERVICE_IPS
        return tuple(net.inside(location, *CLIENT, ip, port, "1").partition(" ")[0] for port, ip in servers.items())

    with ThreadPoolExecutor() as pool:
        net.until(lambda: {*pool.map(query, (SWITCH, "client"))}, {expected}.__eq__, "wrong backends", 90.0)


def add_service(net: World, name: str, port: str, backend: str) -> None:
    options = (f"--of={backend}", f"--address={SERVICE_IPS[port]}/12", "--publish=h1", "--check=none")
    net.weave("h2", "service", "add", name, f"{port}:5000/udp", *options)


def test_udp_flows_leave_a_former_backend_and_a_removed_service() -> None:
    with world("missed", 2) as net, probing(net):
        for host, name in (("h1", "client"), ("h1", "old"), ("h2", "new")):
            net.container(host, name, "--default-route")
        with (
            run_in_background(net.lab, "old", *SERVER, "old", "5000"),
            run_in_background(net.lab, "new", *SERVER, "new", "5000"),
        ):
            add_service(net, "changed", "51", "old")
            add_service(net, "removed", "52", "old")
            wait_for_backends(net, "old", "old")

            net.lab.kill("h1", signal.SIGTERM)
            add_service(net, "changed", "51", "new")
            net.weave("h2", "service", "rm", "removed")
            wait_for_backends(net, "old", "old")

            net.lab.start("h1")
            wait_for_backends(net, "new", "")
