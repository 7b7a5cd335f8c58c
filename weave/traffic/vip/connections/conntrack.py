"""Read and write the conntrack entries of VIPs in the host's kernel. All functions block; call them in a thread.

After a move, each host sees only a part of a connection's packets. So the TCP window check is turned off for every
entry that is exported or imported; otherwise the kernel would treat later packets as invalid.
"""

import errno
import socket
from collections.abc import Collection, Iterable, Iterator, Sequence, Set
from contextlib import suppress
from itertools import chain, islice

from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.protocols import IPPROTO_TCP
from weave.net.host import inspection
from weave.net.host.sysctl import enabled_ip_versions
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.messages import get_route
from weave.netlink.netfilter import conntrack
from weave.netlink.netfilter.conntrack import FiveTuple, NatEntry
from weave.netlink.replies import read_route
from weave.nft.conntrack import StaleEntryFilter, delete_entries, delete_stale_on_host, read_entries
from weave.nft.hooks import HANDOVER_ZONE, INGRESS_ZONE
from weave.traffic.vip.connections import nat_entries
from weave.traffic.vip.connections.nat_entries import MAX_TIMEOUT_S, MAX_TRANSIENT_ENTRIES, TCP_CONNECTIONS, EntryClass


def export_entries(
    vips: Collection[IPAddress], ranges: Collection[IPNetwork], classes: Sequence[EntryClass], batch_size: int
) -> Iterator[list[NatEntry]]:
    """Yield the entries of the connections through these VIPs, class by class. `ranges` are the container ranges.

    Only the last batch is smaller than `batch_size`. The iterator reads conntrack as it advances, so it blocks.
    """
    local_addresses = _local_addresses()
    versions, packed_vips = {vip.version for vip in vips}, {vip.packed for vip in vips}

    def read(netlink: Netlink, entry_class: EntryClass) -> Iterator[NatEntry]:
        entries = (
            entry
            for entry in _read_class(netlink, entry_class, versions, packed_vips)
            if nat_entries.vip_of(entry) in vips and nat_entries.needs_handover(entry, local_addresses, ranges)
        )
        return islice(entries, MAX_TRANSIENT_ENTRIES if entry_class.is_transient else None)

    # The limit ends a dump early, which leaves the socket unusable. So a transient class must be the last one.
    assert not any(entry_class.is_transient for entry_class in classes[:-1])
    with Netlink(NETLINK_NETFILTER) as dump, Netlink(NETLINK_NETFILTER) as updates:
        entries = chain.from_iterable(read(dump, entry_class) for entry_class in classes)
        while batch := [*islice(entries, batch_size)]:
            _disable_window_checks(updates, batch)
            yield batch


def next_batch(batches: Iterator[list[NatEntry]]) -> list[NatEntry]:
    """Return the next batch of `export_entries`; an empty list after the last batch."""
    return next(batches, [])


def _read_class(
    netlink: Netlink, entry_class: EntryClass, versions: Iterable[int], packed_addresses: Set[bytes] | None
) -> Iterator[NatEntry]:
    """Yield the entries of a class that have one of the addresses. Only those are decoded, which is the slow part."""
    for version in sorted(versions):
        request = conntrack.dump_protocol_entries(version, entry_class.protocol, is_assured=entry_class.is_assured)
        for bodies, _ in netlink.dump_in_chunks(request, "list conntrack entries"):
            selected = (
                body
                for body in bodies
                if (packed_addresses is None or not packed_addresses.isdisjoint(conntrack.read_packed_tuple_ips(body)))
                and entry_class.includes(*conntrack.read_assurance_and_tcp_state(body))
            )
            yield from filter(None, map(conntrack.read_entry, selected))


def read_imported_snat_entries() -> list[NatEntry]:
    """Return the established connections whose backends send their replies to another host."""
    with Netlink(NETLINK_NETFILTER) as netlink:
        return [
            entry
            for entry in _read_class(netlink, TCP_CONNECTIONS, enabled_ip_versions(), None)
            if entry.reply_zone == HANDOVER_ZONE and nat_entries.is_established(entry)
        ]


def reset_connections(entries: Sequence[NatEntry]) -> None:
    """Delete the entries of TCP connections, and make each client send a segment, which then gets a reset."""
    with Netlink(NETLINK_NETFILTER) as netlink:
        delete_entries(netlink, entries)
    for version in {entry.client_address.version for entry in entries}:
        try:
            sender = socket.socket(
                socket.AF_INET if version == 4 else socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_RAW
            )
        except OSError as exc:
            raise EnvironmentFailure(f"cannot open a raw socket to reset connections: {exc.strerror}") from exc
        with sender:
            for entry in (entry for entry in entries if entry.client_address.version == version):
                with suppress(OSError):  # a client without a route is reset when it next sends
                    sender.sendto(nat_entries.encode_out_of_window_ack(entry), (str(entry.client_address), 0))


def select_snat_to_local_ip(entries: Iterable[NatEntry]) -> list[NatEntry]:
    """Return the established connections whose backends send their replies to an address of this host."""
    local_addresses = _local_addresses()
    return [entry for entry in entries if nat_entries.is_established(entry) and entry.snat_address in local_addresses]


def import_entries(entries: Sequence[NatEntry]) -> None:
    """Add the entries of another host. If this host has an entry for the same connection, the fresher entry wins."""
    local_addresses = _local_addresses()
    entries = [*_rewrite_snat_to_local_ip(entries)]

    def creation(entry: NatEntry) -> Message:
        # The replies go to the host that did the SNAT. On their way they must not match this entry (br_netfilter).
        is_one_way = nat_entries.is_masqueraded(entry) and entry.snat_address not in local_addresses
        timeout_s = min(entry.timeout_s, MAX_TIMEOUT_S)
        return conntrack.create_entry(entry, timeout_s, reply_zone=HANDOVER_ZONE if is_one_way else 0)

    with Netlink(NETLINK_NETFILTER) as netlink:
        for error in netlink.run_collecting_errors([creation(entry) for entry in entries]):
            if error.code != errno.EEXIST:
                raise NetlinkFailure("add a conntrack entry", error.code, error.reason)
            _resolve_tuple_collision(netlink, entries[error.message_index], creation(entries[error.message_index]))
        _disable_window_checks(netlink, entries)


def _rewrite_snat_to_local_ip(entries: Sequence[NatEntry]) -> Iterator[NatEntry]:
    """Give masqueraded UDP flows this host's source address. Omit a flow if this host has no route to its backend."""
    backends = {entry.server_address for entry in entries if nat_entries.needs_local_snat(entry)}
    with Netlink() as netlink:
        sources = {backend: _find_source_address(netlink, backend) for backend in backends}
    for entry in entries:
        if not nat_entries.needs_local_snat(entry):
            yield entry
        elif source := sources[entry.server_address]:
            yield entry._replace(snat_address=source, snat_port=0)


def _find_source_address(netlink: Netlink, backend: IPAddress) -> IPAddress | None:
    try:
        route = read_route(netlink.query(get_route(backend), f"look up the route to {backend}"))
    except NetlinkFailure as exc:
        if exc.code not in (errno.ENETUNREACH, errno.EHOSTUNREACH):
            raise
        return None
    return None if route is None else route.preferred_source


def _resolve_tuple_collision(netlink: Netlink, entry: NatEntry, creation: Message) -> None:
    """Keep, refresh or replace the local entry that has one of the tuples of another host's entry."""
    present = _find_entry(netlink, entry.original_tuple)
    if present is None:
        present = _find_entry(netlink, entry.reply_tuple)
        if present is None or present.has_nat:  # without NAT, it tracks this connection behind the other host's DNAT
            return
    elif not nat_entries.supersedes_local_entry(entry, present):
        return
    if nat_entries.has_same_nat(present, entry) and present.tcp_state == entry.tcp_state:
        _update_entries(netlink, [conntrack.set_timeout(entry.original_tuple, min(entry.timeout_s, MAX_TIMEOUT_S))])
    else:
        delete_entries(netlink, [present])
        _update_entries(netlink, [creation])


def delete_closed_entries(
    vips: Collection[IPAddress], ranges: Collection[IPNetwork], still_open: Collection[FiveTuple]
) -> None:
    """Delete the entries of external clients' masqueraded TCP connections to these VIPs, except those `still_open`."""
    local_addresses = _local_addresses()

    def is_closed(entry: NatEntry) -> bool:
        return (
            entry.original_destination in vips
            and nat_entries.is_masqueraded_tcp(entry)
            and nat_entries.needs_handover(entry, local_addresses, ranges)
            and entry.original_tuple not in still_open
        )

    delete_stale_on_host(StaleEntryFilter(is_closed, frozenset(vips), has_dnat=True))


def repair_br_netfilter_entries(backends: Collection[IPAddress]) -> None:
    """Repair the entries that br_netfilter has for these backends, after packets have passed without their zone."""
    with Netlink(NETLINK_NETFILTER) as netlink:
        entries = [*read_entries(netlink, addresses=backends, has_dnat=False)]
        delete_entries(netlink, nat_entries.find_br_netfilter_duplicates(entries))
        zoned = [entry for entry in entries if entry.zone == INGRESS_ZONE and entry.protocol == IPPROTO_TCP]
        _update_entries(netlink, [conntrack.set_tcp_liberal(entry.original_tuple, INGRESS_ZONE) for entry in zoned])


def delete_entries_blocking_snat(vips: Collection[IPAddress]) -> None:
    """Delete the entries that keep the connections of these egress IPs from their SNAT."""
    with Netlink(NETLINK_NETFILTER) as netlink:
        entries = [
            entry
            for entry in read_entries(netlink, addresses=vips, has_dnat=False)
            if entry.snat_address in vips
            and nat_entries.is_udp_or_open_tcp(entry)  # the kernel rejects a lookup of ICMP by ports
        ]
        matches = [(_find_entry(netlink, entry.original_tuple), entry) for entry in entries]
        delete_entries(
            netlink,
            [present for present, entry in matches if present and nat_entries.is_shadowing_snat_entry(present, entry)],
        )


def swap_entry_directions(test: StaleEntryFilter) -> None:
    """Replace each stale entry with an entry that has the same NAT, but the other endpoint as its client."""
    messages: list[Message] = []
    with Netlink(NETLINK_NETFILTER) as netlink:
        entries = read_entries(netlink, addresses=test.involved_addresses, has_dnat=test.has_dnat)
        for entry in filter(test.is_stale, entries):
            swapped = nat_entries.with_swapped_directions(entry)
            # The messages are adjacent, because a client's packet between them would be balanced again.
            messages.append(conntrack.delete_entry(entry))
            messages.append(conntrack.create_entry(swapped, min(entry.timeout_s, MAX_TIMEOUT_S)))
        _update_entries(netlink, messages)


def refresh_established_timeouts(entries: Sequence[NatEntry]) -> list[bool]:
    """Return whether each connection is established on this host, and restore the timeout of those that are.

    A host that sees only one direction takes all data for unacknowledged, and would drop the entry after five minutes.
    """
    with Netlink(NETLINK_NETFILTER) as netlink:
        present = [_find_entry(netlink, entry.original_tuple) for entry in entries]
        results = [entry is not None and nat_entries.is_established(entry) for entry in present]
        _update_entries(
            netlink, [*_build_refresh_messages(entry for entry, result in zip(entries, results, strict=True) if result)]
        )
    return results


def _disable_window_checks(netlink: Netlink, entries: Iterable[NatEntry]) -> None:
    _update_entries(
        netlink,
        [conntrack.set_tcp_liberal(*key) for entry in entries for key in nat_entries.tcp_tuples_and_zones(entry)],
    )


def _build_refresh_messages(entries: Iterable[NatEntry]) -> Iterator[Message]:
    for entry in entries:
        yield conntrack.set_tcp_liberal(entry.original_tuple)
        yield conntrack.set_timeout(entry.original_tuple, MAX_TIMEOUT_S)


def _find_entry(netlink: Netlink, five_tuple: FiveTuple) -> NatEntry | None:
    try:
        return conntrack.read_entry(netlink.query(conntrack.get_entry(five_tuple), "read a conntrack entry"))
    except NetlinkFailure as exc:
        if exc.code != errno.ENOENT:
            raise
        return None


def _update_entries(netlink: Netlink, messages: Sequence[Message]) -> None:
    for error in netlink.run_collecting_errors(messages):
        if error.code not in (errno.ENOENT, errno.EEXIST):  # the entry has just expired, or a packet has created it
            raise NetlinkFailure("update a conntrack entry", error.code, error.reason)


def _local_addresses() -> frozenset[IPAddress]:
    with Netlink() as netlink:
        return frozenset(address.cidr.ip for address in inspection.list_addresses(netlink))
