"""Find the former backends of external IPs to which this host still carries a TCP connection.

A container that a service no longer selects keeps its open connections, so it stays in the return path tables. The
ingress host knows such a connection from conntrack, and the container's host from the container's sockets.
"""

from collections.abc import Collection, Iterable, Mapping
from pathlib import Path

import trio

from weave.api.control import ContainerAttachment
from weave.model.addresses import IPAddress
from weave.net.host.namespace import namespace, run_in_netns_async
from weave.netlink.connection import Netlink
from weave.netlink.constants import NETLINK_NETFILTER
from weave.nft.conntrack import read_entries
from weave.system.linux.proc_net import TCP_LISTEN, TCP_TIME_WAIT
from weave.system.linux.tcp_sockets import TcpSocket, read_tcp_sockets
from weave.traffic.balancing.pools import BackendAddress, Frontend


async def find_connected_backends(
    former: Mapping[Frontend, frozenset[BackendAddress]], attachments: Iterable[ContainerAttachment]
) -> set[IPAddress]:
    """Return the IPs of the former backends that may have open connections; raise `WeaveError` if that is unknown."""
    ports: dict[IPAddress, list[range]] = {}
    for frontend, targets in former.items():
        for target in targets:
            ports.setdefault(target.address, []).append(range(target.port, (frontend.last_port or target.port) + 1))
    connected = await trio.to_thread.run_sync(_find_backends_in_conntrack, ports.keys()) & ports.keys()
    for attachment in attachments:
        for address in {interface.ip for interface in attachment.addresses} & ports.keys():
            if attachment.netns is None or _has_port_in_ranges(
                await _read_connected_ports(attachment.netns), ports[address]
            ):
                connected.add(address)
    return connected


def local_ports_of_connections(sockets: Iterable[TcpSocket]) -> set[int]:
    """Return the local ports of the sockets that may still carry data, including half-closed connections."""
    return {tcp_socket.local_port for tcp_socket in sockets if tcp_socket.state not in (TCP_LISTEN, TCP_TIME_WAIT)}


def _has_port_in_ranges(ports: Collection[int], ranges: Iterable[range]) -> bool:
    return any(port in port_range for port_range in ranges for port in ports)


def _find_backends_in_conntrack(addresses: Collection[IPAddress]) -> set[IPAddress]:
    with Netlink(NETLINK_NETFILTER) as netlink:
        entries = read_entries(netlink, addresses=addresses, has_dnat=True)
        return {entry.server_address for entry in entries if entry.is_tcp_with_reply}


async def _read_connected_ports(netns: Path) -> set[int]:
    with namespace(netns) as descriptor:
        return local_ports_of_connections(await run_in_netns_async(descriptor, lambda _cleanup: read_tcp_sockets()))
