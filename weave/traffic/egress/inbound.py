"""Recover the inbound connections of egress clients that the egress tables have not seen begin.

The tables recognise an inbound connection by its first packet, and redirect all other traffic of a client to its egress
IP. They lack the connections from before a firewall reload, and from before the container became a client. Conntrack
has the connections that this host DNATs. Only the container's sockets show those that enter at another host.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence, Set
from itertools import batched

import trio

from weave.api.control import ContainerAttachment
from weave.api.text.ids import short_id
from weave.errors import WeaveError
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.model.protocols import IPPROTO_TCP
from weave.net.host.namespace import namespace, run_in_netns_async
from weave.netlink.connection import Netlink
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.netfilter.conntrack import FiveTuple, NatEntry
from weave.netlink.netfilter.nftables import NftSetElement, element_transaction
from weave.nft.conntrack import read_entries
from weave.nft.hooks import EGRESS_REDIRECT, INGRESS_ZONE, TRANSIT_ZONE
from weave.nft.managed import ManagedTable
from weave.system.daemon.resources import raise_if_out_of_resources
from weave.system.linux.proc_net import TCP_LISTEN, TCP_TIME_WAIT
from weave.system.linux.tcp_sockets import TcpSocket, read_tcp_sockets
from weave.system.reconciler import Reconciler
from weave.traffic.egress.ruleset import EgressTableContents, inbound_set_element
from weave.traffic.vip.connections.nat_entries import is_masqueraded, is_udp_or_open_tcp

log = logging.getLogger("weave.egress")

ELEMENTS_PER_TRANSACTION = 500
"""Keeps a transaction within the netlink socket's buffer, and the event loop responsive."""


def find_inbound_connections(
    state: EgressTableContents,
    clients: Collection[IPAddress],
    sockets: Sequence[TcpSocket],
    entries: Iterable[NatEntry],
) -> set[FiveTuple]:
    """Return the tuples of the replies that these clients send on inbound connections from external machines.

    `sockets` are the sockets on listening ports. With SO_REUSEPORT, such a socket may be outbound. Conntrack then shows
    that the socket uses the egress IP.
    """
    dnatted = set[FiveTuple]()
    ingress = set[FiveTuple]()
    outbound = set[FiveTuple]()
    for entry in entries:
        if entry.is_dnat:
            if entry.server_address in clients and is_udp_or_open_tcp(entry) and not is_masqueraded(entry):
                dnatted.add(entry.reply_tuple)
        elif entry.zone == INGRESS_ZONE:
            ingress.update((entry.original_tuple, entry.reply_tuple))
        elif entry.zone == TRANSIT_ZONE or entry.snat_address == state.egress_ip_by_client.get(entry.client_address):
            outbound.update((entry.original_tuple, entry.reply_tuple))
    return dnatted | ({*_external_connections(state, clients, sockets)} - (outbound - ingress))


def _external_connections(
    state: EgressTableContents, clients: Collection[IPAddress], sockets: Sequence[TcpSocket]
) -> Iterator[FiveTuple]:
    for local_address, local_port, remote_address, remote_port, _ in sockets:
        if local_address in clients and not any(remote_address in network for network in state.exempt_networks):
            yield local_address.packed, remote_address.packed, IPPROTO_TCP, local_port, remote_port


def filter_accepted_sockets(sockets: Sequence[TcpSocket]) -> list[TcpSocket]:
    """Return the connected sockets of one network namespace whose local port has a listener."""
    ports = {tcp_socket.local_port for tcp_socket in sockets if tcp_socket.state == TCP_LISTEN}
    return [
        tcp_socket
        for tcp_socket in sockets
        if tcp_socket.local_port in ports and tcp_socket.state not in (TCP_LISTEN, TCP_TIME_WAIT)
    ]


class InboundConnectionRestorer:
    """Adds the open inbound connections of local clients to the egress tables."""

    def __init__(self, tables: ManagedTable, attachments: Callable[[], Iterable[ContainerAttachment]]) -> None:
        self._egress_tables = tables
        self._attachments = attachments
        self._table_contents = EgressTableContents()
        self._restored_client_ips = set[IPAddress]()
        """The clients whose inbound connections the tables have, or get in the pass that is running."""
        self.reconciler = Reconciler(
            "egress-inbound",
            self._restore_connections,
            impact="open connections to containers with an egress IP may hang",
        )
        tables.on_drift.subscribe(lambda _table: self.set_table_contents(EgressTableContents(), frozenset()))

    def set_table_contents(self, state: EgressTableContents, attaching: Set[IPAddress]) -> None:
        """Record the content of the tables after a load. The `attaching` containers have no connections yet."""
        self._table_contents = state
        self._restored_client_ips = (self._restored_client_ips | attaching) & state.gateway_mac_by_client.keys()
        self.reconciler.trigger()

    def rescan_all_client_connections(self) -> None:
        """Read the connections of all local clients again."""
        self._restored_client_ips = set()
        self.reconciler.trigger()

    async def _restore_connections(self) -> None:
        state = self._table_contents
        clients = state.gateway_mac_by_client.keys() - self._restored_client_ips
        if not clients:
            return
        self._restored_client_ips |= clients
        try:
            sockets = await self._read_accepted_sockets(clients)
            elements = await trio.to_thread.run_sync(
                _read_inbound_set_elements, state, clients, sockets, abandon_on_cancel=True
            )
            for batch in batched(elements, ELEMENTS_PER_TRANSACTION):
                self._egress_tables.update_elements(element_transaction([], batch))
                await trio.lowlevel.checkpoint()
        except WeaveError:
            self._restored_client_ips -= clients
            raise
        if self._egress_tables.loaded_table(EGRESS_REDIRECT) is None:  # a load is due, which may drop the elements
            self._restored_client_ips -= clients

    async def _read_accepted_sockets(self, clients: Collection[IPAddress]) -> list[TcpSocket]:
        accepted = list[TcpSocket]()
        for attachment in [*self._attachments()]:
            if attachment.netns is None or not any(address.ip in clients for address in attachment.addresses):
                continue
            try:
                with namespace(attachment.netns) as descriptor:
                    accepted += filter_accepted_sockets(
                        await run_in_netns_async(descriptor, lambda _cleanup: read_tcp_sockets())
                    )
            except WeaveError as exc:  # the container has probably stopped
                raise_if_out_of_resources(exc)
                log.info(
                    "cannot read the inbound connections of a container",
                    extra=fields(container=short_id(attachment.container), reason=exc),
                )
        return accepted


def _read_inbound_set_elements(
    state: EgressTableContents, clients: Collection[IPAddress], sockets: Sequence[TcpSocket]
) -> list[NftSetElement]:
    with Netlink(NETLINK_NETFILTER) as netlink:
        connections = find_inbound_connections(state, clients, sockets, read_entries(netlink, addresses=clients))
    return sorted(map(inbound_set_element, connections))
