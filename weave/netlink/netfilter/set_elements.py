"""Read the elements of an nftables set with their counters. No I/O.

Twenty thousand elements take a tenth of a second; `nft -j list set` takes half a second and 70 MB for them.
Source: linux/netfilter/nf_tables.h.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from weave.netlink.codec import Message, read_attribute_list, read_attributes, string_attribute
from weave.netlink.netfilter.nftables import (
    GENERIC,
    NFNL_SUBSYS_NFTABLES,
    NFT_MSG_GETSETELEM,
    NFTA_COUNTER_BYTES,
    NFTA_COUNTER_PACKETS,
    NFTA_DATA_VALUE,
    NFTA_EXPR_DATA,
    NFTA_SET_ELEM_DATA,
    NFTA_SET_ELEM_EXPIRATION,
    NFTA_SET_ELEM_KEY,
    NFTA_SET_ELEM_LIST_ELEMENTS,
    NFTA_SET_ELEM_LIST_SET,
    NFTA_SET_ELEM_LIST_TABLE,
)

NFTA_SET_ELEM_FLAGS = 3
NFTA_SET_ELEM_EXPR = 7


class ElementWithCounters(NamedTuple):
    """An element of an nftables set, with its packet and byte counters."""

    key: bytes
    """The key in the kernel's encoding: each part is padded to four bytes."""
    packets: int
    bytes: int


def read_map_elements(body: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Decode one reply to `dump_elements` into (key, value) pairs. Only map elements have a non-empty value."""
    return ((key, value) for key, value, _ in read_expiring_map_elements(body))


def read_expiring_map_elements(body: bytes) -> Iterator[tuple[bytes, bytes, int]]:
    """Decode one reply to `dump_elements` into keys, values, and remaining lifetimes in milliseconds (0 for none)."""
    for encoded in _split_elements(body):
        element = read_attributes(encoded)
        key, value = (
            read_attributes(element.get(kind, b"")).get(NFTA_DATA_VALUE, b"")
            for kind in (NFTA_SET_ELEM_KEY, NFTA_SET_ELEM_DATA)
        )
        yield key, value, int.from_bytes(element.get(NFTA_SET_ELEM_EXPIRATION, b""))


def has_repeated_element(bodies: Iterable[bytes]) -> bool:
    """Return whether the replies to `dump_elements` list an element twice. Such a dump lacks other elements."""
    elements = (read_attributes(encoded) for body in bodies for encoded in _split_elements(body))
    # Counters and lifetimes change during a dump. The end of an interval can have the key of the next start.
    keys = [(element.get(NFTA_SET_ELEM_KEY), element.get(NFTA_SET_ELEM_FLAGS)) for element in elements]
    return len(set(keys)) < len(keys)


def _split_elements(body: bytes) -> Iterable[bytes]:
    return read_attribute_list(read_attributes(body, GENERIC.size).get(NFTA_SET_ELEM_LIST_ELEMENTS, b""))


def dump_elements(family: int, table: str, name: str) -> Message:
    """Request all elements of a set."""
    body = (
        GENERIC.pack(family, 0, 0)
        + string_attribute(NFTA_SET_ELEM_LIST_TABLE, table)
        + string_attribute(NFTA_SET_ELEM_LIST_SET, name)
    )
    return Message(NFNL_SUBSYS_NFTABLES << 8 | NFT_MSG_GETSETELEM, 0, body)


def read_elements(body: bytes) -> Iterator[ElementWithCounters]:
    """Decode one reply to `dump_elements`. An element without a counter reports a count of 0."""
    for encoded in _split_elements(body):
        element = read_attributes(encoded)
        key = read_attributes(element.get(NFTA_SET_ELEM_KEY, b"")).get(NFTA_DATA_VALUE, b"")
        expression = read_attributes(element.get(NFTA_SET_ELEM_EXPR, b""))
        counter = read_attributes(expression.get(NFTA_EXPR_DATA, b""))
        yield ElementWithCounters(
            key,
            int.from_bytes(counter.get(NFTA_COUNTER_PACKETS, b"")),
            int.from_bytes(counter.get(NFTA_COUNTER_BYTES, b"")),
        )
