"""Read the listeners and the requests of a container, and hold its SYNs. A stopped container has none of them."""

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

from weave.errors import LocalError
from weave.model.addresses import ip_address, unmap_ipv4
from weave.model.protocols import IPPROTO_TCP
from weave.net.host.namespace import namespace, run_in_netns_async
from weave.net.host.sysctl import enabled_ip_versions
from weave.netlink import sock_diag
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import AF_INET, AF_INET6
from weave.netlink.netfilter.conntrack import NETLINK_SOCK_DIAG
from weave.nft import runner as nft
from weave.nft.hooks import DRAIN
from weave.nft.kernel import Nftables
from weave.nft.managed import ADVICE
from weave.nft.table import IP, table_deletion_script, table_replacement_script
from weave.runtimes.docker.replacement import ruleset
from weave.runtimes.docker.replacement.state import Connection, Traffic

ACTIVE_S = 0.5
"""The longest pause within a streamed answer."""


class ContainerSockets:
    """The TCP sockets in the network namespace of one container."""

    def __init__(self, find_netns: Callable[[], Path | None], ports: Collection[int] = ()) -> None:
        """`ports` are the TCP ports to drain. Without them, the container gets no table."""
        self._find_netns = find_netns
        self._ports = ports

    async def list_listening_ports(self) -> frozenset[int]:
        """Return the ports that other containers can reach."""
        return await self._run(_list_listening_ports) or frozenset()

    async def track_requests(self) -> None:
        """Begin to record the requests."""
        await self._load(table_replacement_script(ruleset.drain_table(self._ports)))

    async def read_traffic(self) -> Traffic:
        """Return the connections that are in use."""
        return await self._run(partial(_read_traffic, self._ports)) or Traffic()

    async def hold_syns(self, seconds: int) -> None:
        """Drop SYNs for some time from now on."""
        await self._load(ruleset.hold_script(seconds))

    async def release(self) -> None:
        """End the hold and the recording."""
        await self._load(table_deletion_script(DRAIN))

    async def _load(self, script: str) -> None:
        if self._ports and (netns := self._find_netns()) is not None:
            with suppress(LocalError), namespace(netns) as descriptor:
                await nft.load(script, descriptor, f"update the nftables table {DRAIN} in a container", ADVICE)

    async def _run[T](self, job: Callable[[], T]) -> T | None:
        if (netns := self._find_netns()) is not None:
            with suppress(LocalError), namespace(netns) as descriptor:
                return await run_in_netns_async(descriptor, lambda _: job())
        return None


def _list_families() -> list[int]:
    return [AF_INET if version == 4 else AF_INET6 for version in enabled_ip_versions()]


def _list_listening_ports() -> frozenset[int]:
    with Netlink(NETLINK_SOCK_DIAG) as netlink:
        requests = [sock_diag.dump_listeners(family, IPPROTO_TCP) for family in _list_families()]
        bodies = [body for request in requests for body in netlink.dump(request, "list the listening sockets")]
    listeners = (sock_diag.read_listener(IPPROTO_TCP, body) for body in bodies)
    return frozenset(listener.port for listener in listeners if not listener.address.is_loopback)


def _read_traffic(ports: Collection[int]) -> Traffic:
    unanswered, active = set(_read_set(ruleset.UNANSWERED)), set()
    for connection, socket, activity in _list_accepted_sockets(ports):
        if activity.is_reply_pending and activity.has_received_data:  # the request may be older than the table
            unanswered.add(connection)
        if activity.idle_s < ACTIVE_S or socket.recv_and_send_queue_bytes:
            active.add(connection)
    return Traffic(frozenset(unanswered), frozenset(active), frozenset(_read_set(ruleset.REUSED)))


def _read_set(name: str) -> list[Connection]:
    keys = (key for version in IP for key in Nftables().element_keys(DRAIN, f"{name}{version}"))
    return list(map(ruleset.parse_connection, keys))


def _list_accepted_sockets(
    ports: Collection[int],
) -> Iterator[tuple[Connection, sock_diag.TcpSocket, sock_diag.TcpActivity]]:
    """Yield the sockets of the clients outside the container. A health check connects from the container's own IP."""
    with Netlink(NETLINK_SOCK_DIAG) as netlink:
        for family in _list_families():
            for socket in map(sock_diag.read_socket, netlink.dump(sock_diag.dump_sockets(family), "list the sockets")):
                if socket is None or socket.local_port not in ports or socket.remote_ip == socket.local_ip:
                    continue
                connection = Connection(unmap_ipv4(ip_address(socket.remote_ip)), socket.remote_port, socket.local_port)
                with suppress(NetlinkFailure):  # the socket has been closed since the dump
                    body = netlink.query(sock_diag.get_tcp_info(socket), "read a socket")
                    yield connection, socket, sock_diag.read_tcp_activity(body)
