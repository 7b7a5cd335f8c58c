"""Wait for the IPv6 addresses that a test has added. `weave.net.host.ipv6_readiness` explains the kernel's delay."""

import json
from collections.abc import Callable

from weave.lab.probes import wait_for

DEADLINE_S = 20.0


def list_pending_addresses(run: Callable[..., str]) -> set[str]:
    """Return the global IPv6 addresses without a local route. `run` executes a command in their namespace."""
    links = json.loads(run("ip", "-j", "-6", "address"))
    routes = json.loads(run("ip", "-j", "-6", "route", "show", "table", "all"))
    ips = {address["local"] for link in links for address in link["addr_info"] if address["scope"] == "global"}
    return ips - {route["dst"] for route in routes if route.get("type") == "local"}


def wait_for_ipv6_addresses(run: Callable[..., str]) -> None:
    """Wait until the kernel accepts packets for all global IPv6 addresses of a namespace."""
    wait_for(lambda: not list_pending_addresses(run), bool, "an IPv6 address gets no local route", DEADLINE_S)
