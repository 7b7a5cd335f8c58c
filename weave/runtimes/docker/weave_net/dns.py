"""Serve DNS at the IP of Docker's bridge, which is the name server of containers that were created for Weave Net.

The sockets are bound to `docker0`, so the LAN and Docker's other networks get no answer. Docker creates that device
after the router has started, and may recreate it. The server runs only while the device exists.
"""

import socket
from collections.abc import Sequence
from pathlib import Path

import trio

from weave.api.report import FeatureRows
from weave.clock import sleep_aligned_to_second
from weave.dns.records.record_store import RecordStore
from weave.dns.server import DnsConfig, DnsServer
from weave.model.addresses import IPInterface, ip_network
from weave.model.protocols import DNS_PORT
from weave.net.host.inspection import interface_addresses
from weave.net.host_firewall.rules import HostRule
from weave.net.host_firewall.service import HostFirewall
from weave.netlink.connection import Netlink

DOCKER_BRIDGE = "docker0"
POLL_INTERVAL_S = 1.0


class DockerBridgeDns:
    """Owns the DNS server on Docker's bridge, and its rules in the host's firewall."""

    def __init__(self, record_store: RecordStore, resolv_conf: Path, host_firewall: HostFirewall) -> None:
        self._record_store = record_store
        self._resolv_conf = resolv_conf
        self._host_firewall = host_firewall
        self._address: IPInterface | None = None
        self._is_enabled = trio.Event()
        self._server: DnsServer | None = None

    async def enable(self, address: IPInterface) -> None:
        """Serve at this address of Docker's bridge."""
        self._address = address
        self._is_enabled.set()
        await self._host_firewall.set_extra_input_rules(
            tuple(
                HostRule(
                    "accept",
                    in_device=DOCKER_BRIDGE,
                    destination=ip_network(address.ip),
                    protocol=protocol,
                    port=DNS_PORT,
                )
                for protocol in ("udp", "tcp")
            )
        )

    def report_rows(self) -> FeatureRows:
        """Return the listen address, if there is one."""
        return {} if self._address is None else {"WeaveNetDNS": str(self._address.ip)}

    def list_errors(self) -> list[str]:
        """Return the reason why the server cannot listen, if any."""
        problems = [] if self._server is None else self._server.problems
        return [f"{problem}; if no container needs weave DNS there, use --no-weave-net-dns" for problem in problems]

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled."""
        task_status.started()
        await self._is_enabled.wait()
        assert self._address is not None
        config = DnsConfig(
            port=DNS_PORT, clients=(self._address.network,), resolv_conf=self._resolv_conf, interface=DOCKER_BRIDGE
        )
        while True:
            ifindex = _find_bridge_ifindex()
            async with trio.open_nursery() as nursery:
                if ifindex is not None:
                    self._server = DnsServer(self._record_store, config)
                    self._server.listen([self._address.ip])
                    await nursery.start(self._server.run)
                while _find_bridge_ifindex() == ifindex:
                    await sleep_aligned_to_second(POLL_INTERVAL_S)
                nursery.cancel_scope.cancel()
            self._server = None


def read_docker_bridge_ips() -> Sequence[IPInterface]:
    """Return the IPv4 addresses of Docker's bridge, the primary address first."""
    if (ifindex := _find_bridge_ifindex()) is None:
        return ()
    with Netlink() as netlink:
        return [address for address in interface_addresses(netlink, ifindex) if address.version == 4]


def _find_bridge_ifindex() -> int | None:
    try:
        return socket.if_nametoindex(DOCKER_BRIDGE)
    except OSError:
        return None
