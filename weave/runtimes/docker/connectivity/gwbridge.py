"""Create `docker_gwbridge` just before Docker would, if Docker's own would have the wrong MTU or too few IPs.

`docker network prune` removes an unused `docker_gwbridge`, so each container that needs the network checks for it.
After any failure, Docker creates the network itself, and `gwbridge_findings` reports what is wrong with it.
"""

import logging
import socket
from collections.abc import Callable, Sequence
from pathlib import Path

import trio

from weave.dns.forwarder.upstream import read_host_resolvers
from weave.errors import WeaveError
from weave.logs import fields
from weave.model.addresses import IPNetwork, parse_network
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY
from weave.net.host import inspection
from weave.netlink.connection import Netlink
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.connectivity.daemon_defaults import read_bridge_defaults
from weave.runtimes.docker.connectivity.gwbridge_spec import (
    DEFAULT_MTU,
    build_create_request,
    choose_subnet,
    find_daemon_mtu,
)
from weave.runtimes.docker.connectivity.listing import read_networks

log = logging.getLogger("weave.docker")

CREATE_TIMEOUT_S = 10.0
"""The timeout for the creation, which is part of a plugin request."""


class GwbridgeCreator:
    """Creates `docker_gwbridge` while a container joins a weave network."""

    def __init__(self, daemon: DockerDaemon, list_reserved_subnets: Callable[[], Sequence[IPNetwork]]) -> None:
        self._daemon = daemon
        self._list_reserved_subnets = list_reserved_subnets
        self._lock = trio.Lock()

    async def ensure(self) -> None:
        """Create the network if it is missing and Docker's defaults do not fit; log a failure."""
        try:
            with trio.fail_after(CREATE_TIMEOUT_S):
                async with self._lock:
                    if not _has_interface(DOCKER_GATEWAY):
                        await self._create_if_needed()
        except (WeaveError, trio.TooSlowError) as exc:
            log.warning(
                "cannot create docker_gwbridge; Docker creates it with its own MTU and subnet",
                extra=fields(reason=str(exc) or "timed out"),
            )

    async def _create_if_needed(self) -> None:
        engine = self._daemon.engine
        networks = await read_networks(engine)
        if any(network.name == DOCKER_GATEWAY for network in networks):
            return
        await self._daemon.ping_if_unresponsive()
        taken = [*self._list_reserved_subnets(), *(subnet for network in networks for subnet in network.subnets)]
        subnet = choose_subnet(await self._daemon.list_address_pools(), taken)
        defaults = read_bridge_defaults(engine.daemon_pid)
        mtu = find_daemon_mtu(defaults, networks)
        if subnet is not None or mtu != DEFAULT_MTU:
            request = build_create_request(mtu, subnet, defaults)
            await engine.call("POST", "networks", "create", body=request, deadline_s=CREATE_TIMEOUT_S)
            log.info("created docker_gwbridge", extra=fields(mtu=mtu, subnet=subnet or "automatic"))


def list_reserved_subnets(ipam_ranges: Sequence[IPNetwork], resolv_conf: Path) -> list[IPNetwork]:
    """Return weave's ranges, the host's nameservers, and the destinations of its IPv4 routes in all tables."""
    with Netlink() as netlink:
        routes = [route.destination for route in inspection.list_routes(netlink, 4) if route.destination.prefixlen]
    return [*ipam_ranges, *routes, *(parse_network(str(server)) for server in read_host_resolvers(resolv_conf))]


def _has_interface(name: str) -> bool:
    try:
        socket.if_nametoindex(name)
    except OSError:
        return False
    return True
