"""Reset a client's connections to the HTTP proxy after the server has closed the proxy's connections.

haproxy passes on neither the FIN of an idle connection nor a GOAWAY, and has no setting to do so. A connection pool
would keep an *orphaned* connection, and send its next request to a server that may have shut down.

haproxy does not report which upstream connection belongs to which client connection. So a client's connections to a
server are orphaned only when no upstream connection from that client to that server is left.

A busy haproxy can hold a request for seconds before it connects. So an HTTP/1 connection with an unanswered request is
reset only if the server ignores SYNs. Otherwise haproxy forwards the response, or closes the connection itself.

After a GOAWAY, the upstream connections of open streams remain while the server refuses new connections. haproxy logs
the refusal with the client's port, and that client connection is reset too, although this aborts its open streams.

A policy change resets the connections that it denies. The kernel drops their packets, but haproxy may already have
received further requests, and its connections to local servers bypass the nftables rules.
"""

import errno
import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache, partial

import trio

from weave.errors import EnvironmentFailure
from weave.model.addresses import ip_address
from weave.netlink import sock_diag
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import AF_INET, AF_INET6
from weave.netlink.netfilter.conntrack import NETLINK_SOCK_DIAG
from weave.netlink.sock_diag import TcpSocket, TcpState
from weave.npc.http.config import HTTP1_MARK, HTTP2_MARK, MASQUERADED_MARK
from weave.npc.http.denial_log import UpstreamConnectFailure
from weave.npc.policy.model import Direction, Protocol
from weave.npc.ruleset.interpreter import NewConnectionPacket, simulate_packet
from weave.npc.ruleset.model import PolicyRuleset
from weave.npc.ruleset.steering import PORT_INVERSION_MASK
from weave.system.linux.netns import run_on_new_thread, setns_and_run

POLL_INTERVAL_S = 0.5
POLL_INTERVAL_PER_SOCKET_S = 0.0002
"""The interval grows with the number of sockets, which keeps the polling below 5% of a CPU."""
MIN_IDLE_S = 0.2
"""A connection with more recent traffic may carry a request for which haproxy is about to connect."""
_SOCKET_IS_GONE = (errno.ENOENT, errno.ESTALE)


def restore_server_port(socket: TcpSocket) -> TcpSocket:
    """Return the socket of a masqueraded client with the port and the mark that it would have without masquerading."""
    if not socket.mark & MASQUERADED_MARK:
        return socket
    return socket._replace(local_port=socket.local_port ^ PORT_INVERSION_MASK, mark=socket.mark ^ MASQUERADED_MARK)


def find_orphaned_connections(sockets: Sequence[TcpSocket], host_ips: Mapping[str, str]) -> list[TcpSocket]:
    """Return the client connections that have forwarded a request, and have no upstream connection and no queued data.

    `host_ips` maps a server's IP to the IP from which the proxy connects for a masqueraded client.
    """
    upstreams = defaultdict(list)
    for socket in sockets:
        upstreams[socket.local_ip, socket.remote_ip, socket.remote_port].append(socket)
    snat_ips = {ip_address(server).packed: ip_address(host).packed for server, host in host_ips.items()}
    return [
        client
        for client in sockets
        if client.mark in (HTTP1_MARK, HTTP2_MARK) and not client.recv_and_send_queue_bytes
        if not any(
            _is_server_reachable(upstreams.get((source_ip, client.local_ip, client.local_port), []))
            for source_ip in (client.remote_ip, snat_ips.get(client.local_ip, b""))
        )
    ]


def _is_server_reachable(upstreams: Sequence[TcpSocket]) -> bool:
    """Return whether a connection to the server is open, or is being opened and the server has ignored no SYN."""
    if any(upstream.state != TcpState.SYN_SENT for upstream in upstreams):
        return True
    return bool(upstreams) and not any(upstream.retransmissions for upstream in upstreams)


def find_unresponsive_servers(sockets: Sequence[TcpSocket]) -> set[tuple[bytes, int]]:
    """Return the IP and port of each server to which the proxy has retransmitted a SYN."""
    return {
        (socket.remote_ip, socket.remote_port)
        for socket in sockets
        if socket.state == TcpState.SYN_SENT and socket.retransmissions
    }


def find_refused_connections(
    sockets: Sequence[TcpSocket], clients: Iterable[UpstreamConnectFailure]
) -> list[TcpSocket]:
    """Return the HTTP/2 connections of the refused clients."""
    refused = {(client.source.packed, client.source_port, client.destination.packed, client.port) for client in clients}
    return [
        socket
        for socket in sockets
        if socket.mark == HTTP2_MARK
        if (socket.remote_ip, socket.remote_port, socket.local_ip, socket.local_port) in refused
    ]


def find_denied_connections(sockets: Sequence[TcpSocket], rules: PolicyRuleset) -> list[TcpSocket]:
    """Return the HTTP connections from clients to local servers that the nftables rules deny."""
    redirects = rules.proxy_redirects
    local_ips = (*redirects.local_container_ips, *redirects.foreign_redirect_by_ip) if redirects else ()
    servers = {ip_address(address).packed for address in local_ips}

    @cache
    def is_allowed(client: bytes, server: bytes, port: int) -> bool:
        packet = NewConnectionPacket(ip_address(client), ip_address(server), Protocol.TCP, port)
        return all(simulate_packet(rules, packet, direction).is_allowed for direction in Direction)

    return [
        socket
        for socket in sockets
        if socket.mark in (HTTP1_MARK, HTTP2_MARK) and socket.local_ip in servers
        if not is_allowed(socket.remote_ip, socket.local_ip, socket.local_port)
    ]


def reset_denied_connections(pid: int, rules: PolicyRuleset) -> None:
    """Reset the connections that `rules` deny, in the network namespace of a process."""
    with _open_sock_diag(pid) as netlink:
        for denied in find_denied_connections(_list_sockets(netlink), rules):
            _reset_if_idle(netlink, denied, min_idle_s=0.0)


async def reset_orphaned_connections(
    pid: int,
    get_host_ips: Callable[[], Mapping[str, str] | None],
    refused_clients: trio.MemoryReceiveChannel[UpstreamConnectFailure],
) -> None:
    """Keep resetting the orphaned connections in the network namespace of a process; never returns.

    `get_host_ips` returns None while the IPs are unknown. An HTTP/2 connection is also reset while it is busy, if two
    polls find it orphaned: a gRPC client would retry its refused streams on that connection forever.
    """
    with _open_sock_diag(pid) as netlink:
        previous: set[bytes] = set()
        while True:
            polled_at = trio.current_time()
            sockets = _list_sockets(netlink)
            host_ips = get_host_ips()
            orphans = [] if host_ips is None else find_orphaned_connections(sockets, host_ips)
            unresponsive = find_unresponsive_servers(sockets)
            for orphan in orphans:
                is_stuck = orphan.mark == HTTP2_MARK and orphan.inet_diag_sockid in previous
                min_idle_s = 0.0 if is_stuck else trio.current_time() - polled_at + MIN_IDLE_S
                may_get_reply = orphan.mark == HTTP1_MARK and (orphan.local_ip, orphan.local_port) not in unresponsive
                _reset_if_idle(netlink, orphan, min_idle_s, may_get_reply=may_get_reply)
            previous = {orphan.inet_diag_sockid for orphan in orphans}
            with trio.move_on_after(POLL_INTERVAL_S + len(sockets) * POLL_INTERVAL_PER_SOCKET_S):
                await _reset_refused_connections(netlink, refused_clients)


async def _reset_refused_connections(
    netlink: Netlink, clients: trio.MemoryReceiveChannel[UpstreamConnectFailure]
) -> None:
    """Reset each refused client's connection at once, so that its next call already reconnects; never returns."""
    while True:
        batch = [await clients.receive()]
        batch += [clients.receive_nowait() for _ in range(clients.statistics().current_buffer_used)]
        sockets = _list_sockets(netlink)
        for refused in find_refused_connections(sockets, batch):
            _reset_if_idle(netlink, refused, min_idle_s=0.0)
        await trio.sleep(len(sockets) * POLL_INTERVAL_PER_SOCKET_S)


def _open_sock_diag(pid: int) -> Netlink:
    namespace = os.open(f"/proc/{pid}/ns/net", os.O_RDONLY | os.O_CLOEXEC)
    try:
        return run_on_new_thread(partial(setns_and_run, namespace, partial(Netlink, NETLINK_SOCK_DIAG)))
    finally:
        os.close(namespace)


def _list_sockets(netlink: Netlink) -> list[TcpSocket]:
    return [
        restore_server_port(socket)
        for family in (AF_INET, AF_INET6)
        for body in netlink.dump(sock_diag.dump_sockets(family), "list the sockets of the HTTP proxy")
        if (socket := sock_diag.read_socket(body))
    ]


def _reset_if_idle(netlink: Netlink, orphan: TcpSocket, min_idle_s: float, *, may_get_reply: bool = False) -> None:
    subject = "reset a connection of the HTTP proxy"
    try:
        activity = sock_diag.read_tcp_activity(netlink.query(sock_diag.get_tcp_info(orphan), subject))
        if activity.idle_s >= min_idle_s and not (may_get_reply and activity.is_reply_pending):
            netlink.run([sock_diag.reset_socket(orphan)], subject)
    except NetlinkFailure as exc:
        if exc.code == errno.EOPNOTSUPP:
            raise EnvironmentFailure("this kernel was built without CONFIG_INET_DIAG_DESTROY") from exc
        if exc.code not in _SOCKET_IS_GONE:
            raise
