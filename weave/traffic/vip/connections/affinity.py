"""Read and write the session affinity entries of the host's load balancer tables. Call the functions in a thread.

An entry's key is a hash of the client and the VIP, so a handover cannot select the entries of one VIP. It sends all
entries, and the receiver keeps whichever entry of a client was used last.
"""

import errno
from collections.abc import Iterable, Sequence
from itertools import batched
from struct import Struct
from typing import NamedTuple

from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.netfilter.nftables import NFPROTO_INET, STALE, NftSetElement, element_transaction, get_element
from weave.netlink.netfilter.set_elements import dump_elements, read_expiring_map_elements
from weave.nft.hooks import INBOUND, VIP_DNAT
from weave.traffic.balancing.ruleset import AFFINITY
from weave.wire import WireError

TABLES = (VIP_DNAT.name, INBOUND.name)
"""The tables for external clients: of external IPs, and of routed service IPs."""
RECORD = Struct(">4s4sI")
ENTRIES_PER_TRANSACTION = 256
MAX_ATTEMPTS = 5
"""A transaction fails if a packet or a timeout has changed one of its entries since the entry was read."""


class AffinityEntry(NamedTuple):
    """The backend of one client of a sticky service."""

    client_hash: bytes
    backend_id: bytes
    expires_in_ms: int


def encode_affinity(entries: Iterable[AffinityEntry]) -> bytes:
    """Encode a batch of entries."""
    return b"".join(RECORD.pack(*entry) for entry in entries)


def decode_affinity(data: bytes) -> list[AffinityEntry]:
    """Decode a batch of entries; raise `WireError` if it is invalid."""
    if len(data) % RECORD.size:
        raise WireError(f"invalid affinity entries: expected records of {RECORD.size} bytes")
    return [AffinityEntry(*record) for record in RECORD.iter_unpack(data)]


def export_affinity(tables: Iterable[str]) -> dict[str, list[AffinityEntry]]:
    """Return the entries of each table. A table without sticky services has none."""
    with Netlink(NETLINK_NETFILTER) as netlink:
        return {table: _read_entries(netlink, table) for table in tables}


def _read_entries(netlink: Netlink, table: str) -> list[AffinityEntry]:
    request = dump_elements(NFPROTO_INET, table, AFFINITY.name)
    try:
        return [
            AffinityEntry(*element)
            for bodies, _ in netlink.dump_in_chunks(request, f"read the affinity entries of {table}")
            for body in bodies
            for element in read_expiring_map_elements(body)
        ]
    except NetlinkFailure as exc:
        if exc.code != errno.ENOENT:
            raise
        return []


def import_affinity(table: str, entries: Sequence[AffinityEntry]) -> None:
    """Add the entries of another host, unless this host has a more recent entry for a client, or no sticky service."""
    unique = [*{entry.client_hash: entry for entry in entries if entry.expires_in_ms}.values()]
    with Netlink(NETLINK_NETFILTER) as netlink:
        for batch in batched(unique, ENTRIES_PER_TRANSACTION):
            _import_batch(netlink, table, batch)


def _import_batch(netlink: Netlink, table: str, entries: Sequence[AffinityEntry]) -> None:
    for attempt in range(1, MAX_ATTEMPTS + 1):
        removed, added = [], []
        for entry in entries:
            element = NftSetElement(NFPROTO_INET, table, AFFINITY.name, entry.client_hash)
            present_ms = _read_expiration_ms(netlink, element)
            if present_ms is None or present_ms < entry.expires_in_ms:
                removed += [] if present_ms is None else [element]
                added.append(element._replace(value=entry.backend_id, expires_in_ms=entry.expires_in_ms))
        try:
            if added:
                netlink.transact(element_transaction(removed, added), f"add affinity entries to {table}")
        except NetlinkFailure as exc:
            if exc.code == errno.ENOENT and not removed:  # the map is missing
                return
            if exc.code not in STALE or attempt == MAX_ATTEMPTS:
                raise
        else:
            return


def _read_expiration_ms(netlink: Netlink, element: NftSetElement) -> int | None:
    try:
        body = netlink.query(get_element(element), "read an affinity entry")
    except NetlinkFailure as exc:
        if exc.code != errno.ENOENT:
            raise
        return None
    return next((expires_in_ms for _, _, expires_in_ms in read_expiring_map_elements(body)), None)
