"""Netlink messages for frequent operations on nftables: change elements, list tables, read events. No I/O.

    message   header | family u8 | version u8 | resource u16, network order | attributes
    BEGIN | DELSETELEM … | NEWSETELEM … | END          one transaction; the kernel acknowledges the message before END

Whole tables are loaded by `nft`, which takes at least 10 ms. These messages take 0.1 ms. Source:
linux/netfilter/nfnetlink.h, nf_tables.h.
"""

import errno
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import batched, groupby
from struct import Struct
from typing import NamedTuple

from weave.netlink.codec import (
    KernelReply,
    Message,
    attribute,
    nested,
    read_attribute_list,
    read_attributes,
    read_text,
    string_attribute,
)
from weave.netlink.constants import NLM_F_CREATE

NFNL_SUBSYS_NFTABLES = 10
NFNL_MSG_BATCH_BEGIN = 16
NFNL_MSG_BATCH_END = 17
NFT_MSG_GETTABLE = 1
NFT_MSG_DELTABLE = 2
NFT_MSG_NEWCHAIN = 3
NFT_MSG_GETCHAIN = 4
NFT_MSG_NEWRULE = 6
NFT_MSG_DELRULE = 8
NFT_MSG_NEWSETELEM = 12
NFT_MSG_GETSETELEM = 13
NFT_MSG_DELSETELEM = 14
NFT_MSG_NEWGEN = 15
NFT_MSG_GETGEN = 16
NFT_MSG_DESTROYTABLE = 26
NFPROTO_UNSPEC = 0
NFPROTO_INET = 1
NFPROTO_IPV4 = 2
NFPROTO_ARP = 3
NFPROTO_NETDEV = 5
NFPROTO_BRIDGE = 7
NFPROTO_IPV6 = 10
NFTA_TABLE_NAME = 1
NFTA_TABLE_USE = 3
NFTA_TABLE_HANDLE = 4
"""Chains, rules, sets and elements use the same attribute number for the name of their table."""
NFTA_RULE_CHAIN = 2
NFTA_CHAIN_TABLE = 1
NFTA_CHAIN_NAME = 3
NFTA_CHAIN_HOOK = 4
NFTA_HOOK_HOOKNUM = 1
NFTA_HOOK_PRIORITY = 2
NF_INET_LOCAL_IN = 1
NF_INET_FORWARD = 2
NFTA_SET_ELEM_LIST_TABLE = 1
NFTA_SET_ELEM_LIST_SET = 2
NFTA_SET_ELEM_LIST_ELEMENTS = 3
NFTA_LIST_ELEM = 1
NFTA_SET_ELEM_KEY = 1
NFTA_SET_ELEM_DATA = 2
NFTA_SET_ELEM_EXPIRATION = 5
NFTA_GEN_ID = 1
NFTA_DATA_VALUE = 1
NFTA_DATA_VERDICT = 2
NFTA_VERDICT_CODE = 1
NFTA_VERDICT_CHAIN = 2
NFT_GOTO = -4
GENERIC = Struct(">BBH")
"""nfgenmsg: family, version, resource; the resource of a batch is its subsystem."""
NOT_FOUND = frozenset({errno.ENOENT})
STALE = frozenset({errno.ENOENT, errno.EEXIST, errno.EBUSY})
"""The errnos which indicate that an element update was based on stale table state."""
NFT_MSG_GETRULE = 7
NFT_MSG_GETSET = 10
NFTA_SET_NAME = 2
NFTA_RULE_EXPRESSIONS = 4
NFTA_RULE_USERDATA = 7
NFTNL_UDATA_RULE_COMMENT = 0
NFTA_EXPR_NAME = 1
NFTA_EXPR_DATA = 2
NFTA_COUNTER_BYTES = 1
NFTA_COUNTER_PACKETS = 2
ELEMENTS_PER_MESSAGE = 256
"""The element limit per message. An attribute holds 64 KiB; 256 verdict map elements need half as much."""
_VERDICT = Struct(">i")


class NftSetElement(NamedTuple):
    """One element of a set or map. In a verdict map, `goto_chain` names the target chain."""

    family: int
    table: str
    set_name: str
    """The name of the set."""
    key: bytes
    """The key in the kernel's encoding: each part is padded to a multiple of four bytes."""
    goto_chain: str | None = None
    value: bytes = b""
    """The value of a map element. A removal omits it."""
    expires_in_ms: int = 0
    """The remaining lifetime in a set with a timeout; 0 for the whole timeout."""


class TableFingerprint(NamedTuple):
    """A table's handle and object count, used to detect that the table was replaced or flushed."""

    handle: bytes
    packed_object_count: bytes
    """How many chains, sets and other objects the table contains."""


class RuleInfo(NamedTuple):
    """The chain, the comment and the packet counter of a rule."""

    chain: str
    comment: str
    packet_count: int


def element_transaction(removed: Sequence[NftSetElement], added: Sequence[NftSetElement]) -> list[Message]:
    """Return an nfnetlink transaction that changes set elements. The elements must be grouped by set.

    Adding an element that already exists is not an error. On newer kernels, removing a missing element is not an error
    either. A missing table or set is an error (ENOENT).
    """
    return wrap_in_batch([*delete_elements(removed), *add_elements(added)])


def wrap_in_batch(changes: Sequence[Message]) -> list[Message]:
    """Wrap nftables messages in the batch delimiters that make them one transaction."""
    edge = GENERIC.pack(0, 0, NFNL_SUBSYS_NFTABLES)
    return [Message(NFNL_MSG_BATCH_BEGIN, 0, edge), *changes, Message(NFNL_MSG_BATCH_END, 0, edge)]


def delete_elements(elements: Sequence[NftSetElement]) -> list[Message]:
    """Return the netlink messages that remove these elements from their nftables sets."""
    return [Message(_message_type(NFT_MSG_DELSETELEM), 0, body) for body in _element_list_bodies(elements)]


def add_elements(elements: Sequence[NftSetElement]) -> list[Message]:
    """Return the netlink messages that add these elements to their nftables sets."""
    return [Message(_message_type(NFT_MSG_NEWSETELEM), NLM_F_CREATE, body) for body in _element_list_bodies(elements)]


def flush_set(family: int, table: str, name: str) -> Message:
    """Return the netlink message that removes all elements of a set."""
    return Message(_message_type(NFT_MSG_DELSETELEM), 0, _pack_set_header(family, table, name))


def get_element(element: NftSetElement) -> Message:
    """Request one element of a set."""
    return Message(_message_type(NFT_MSG_GETSETELEM), 0, next(_element_list_bodies([element])))


def get_chain(family: int, table: str, name: str) -> Message:
    """Request one chain, without its rules."""
    attributes = string_attribute(NFTA_CHAIN_TABLE, table) + string_attribute(NFTA_CHAIN_NAME, name)
    return Message(_message_type(NFT_MSG_GETCHAIN), 0, GENERIC.pack(family, 0, 0) + attributes)


def dump_chains() -> Message:
    """Request the chains of all tables, without their rules."""
    return Message(_message_type(NFT_MSG_GETCHAIN), 0, GENERIC.pack(0, 0, 0))


def read_chain_table_and_priority(body: bytes) -> tuple[str, int | None]:
    """Return the name of a chain's table, and the chain's priority (None unless it is a base chain)."""
    attributes = read_attributes(body, GENERIC.size)
    priority = read_attributes(attributes.get(NFTA_CHAIN_HOOK, b"")).get(NFTA_HOOK_PRIORITY)
    table = read_text(attributes.get(NFTA_CHAIN_TABLE))
    return table, None if priority is None else int.from_bytes(priority, signed=True)


def is_new_chain(notification: KernelReply) -> bool:
    """Return whether a notification announces a chain."""
    return notification.message_type == _message_type(NFT_MSG_NEWCHAIN)


def get_table(family: int, name: str) -> Message:
    """Request one table."""
    return Message(
        _message_type(NFT_MSG_GETTABLE), 0, GENERIC.pack(family, 0, 0) + string_attribute(NFTA_TABLE_NAME, name)
    )


def dump_tables() -> Message:
    """Request the tables of all families."""
    return Message(_message_type(NFT_MSG_GETTABLE), 0, GENERIC.pack(NFPROTO_UNSPEC, 0, 0))


def read_table_family_and_name(body: bytes) -> tuple[int, str]:
    """Decode one reply to `dump_tables`."""
    return GENERIC.unpack_from(body)[0], read_text(read_attributes(body, GENERIC.size).get(NFTA_TABLE_NAME))


def delete_table(family: int, name: str) -> Message:
    """Return the netlink message that deletes a table."""
    return Message(
        _message_type(NFT_MSG_DELTABLE), 0, GENERIC.pack(family, 0, 0) + string_attribute(NFTA_TABLE_NAME, name)
    )


def read_table_fingerprint(body: bytes) -> TableFingerprint:
    """Read the reply to `get_table`."""
    attributes = read_attributes(body, GENERIC.size)
    return TableFingerprint(attributes.get(NFTA_TABLE_HANDLE, b""), attributes.get(NFTA_TABLE_USE, b""))


def dump_rules(family: int, table: str) -> Message:
    """Request all rules of a table."""
    return Message(
        _message_type(NFT_MSG_GETRULE), 0, GENERIC.pack(family, 0, 0) + string_attribute(NFTA_TABLE_NAME, table)
    )


def read_rule(body: bytes) -> RuleInfo:
    """Decode one reply to `dump_rules`. nft stores a rule's comment in the rule's user data: type, length, text."""
    attributes = read_attributes(body, GENERIC.size)
    data = attributes.get(NFTA_RULE_USERDATA, b"")
    comment = read_text(data[2:]) if data[:1] == bytes([NFTNL_UDATA_RULE_COMMENT]) else ""
    expressions = map(read_attributes, read_attribute_list(attributes.get(NFTA_RULE_EXPRESSIONS, b"")))
    packets = sum(
        int.from_bytes(read_attributes(expression.get(NFTA_EXPR_DATA, b"")).get(NFTA_COUNTER_PACKETS, b""))
        for expression in expressions
        if read_text(expression.get(NFTA_EXPR_NAME)) == "counter"
    )
    return RuleInfo(read_text(attributes.get(NFTA_RULE_CHAIN)), comment, packets)


def dump_sets(family: int, table: str) -> Message:
    """Request all sets of a table, without their elements."""
    return Message(
        _message_type(NFT_MSG_GETSET), 0, GENERIC.pack(family, 0, 0) + string_attribute(NFTA_TABLE_NAME, table)
    )


def read_set_name(body: bytes) -> str:
    """Decode the set name from a `dump_sets` reply or from a set element message."""
    return read_text(read_attributes(body, GENERIC.size).get(NFTA_SET_NAME))


def changed_set_name(notification: KernelReply) -> str | None:
    """Return the name of the set whose elements changed; None for a notification of any other change."""
    is_element = notification.message_type in (_message_type(NFT_MSG_NEWSETELEM), _message_type(NFT_MSG_DELSETELEM))
    return read_set_name(notification.body) if is_element else None


def get_generation() -> Message:
    """Request the generation ID of the network namespace's nftables ruleset."""
    return Message(_message_type(NFT_MSG_GETGEN), 0, GENERIC.pack(0, 0, 0))


def read_generation(body: bytes) -> int:
    """Read the reply to `get_generation`: the ruleset generation ID, which each transaction increments."""
    return int.from_bytes(read_attributes(body, GENERIC.size).get(NFTA_GEN_ID, b""))


def changed_table_name(notification: KernelReply) -> str:
    """Return the name of the table in a notification; empty if the notification names no table."""
    if notification.message_type >> 8 != NFNL_SUBSYS_NFTABLES or notification.message_type & 0xFF == NFT_MSG_NEWGEN:
        return ""
    return read_text(read_attributes(notification.body, GENERIC.size).get(NFTA_TABLE_NAME))


@lru_cache(maxsize=1)
def changed_tables_and_sets(notifications: tuple[KernelReply, ...]) -> frozenset[tuple[bytes, str, str | None]]:
    """Return the family octet, `changed_table_name` and `changed_set_name` of each notification.

    All managed tables receive the same batch. Decoding it for each table would block the event loop, and delay DNS.
    """
    return frozenset(
        (notification.body[:1], changed_table_name(notification), changed_set_name(notification))
        for notification in notifications
    )


def changed_chain_and_hook(notification: KernelReply) -> tuple[str, int | None]:
    """Return the chain name in a rule or chain notification, and the chain's hook number (None if absent)."""
    attributes = read_attributes(notification.body, GENERIC.size)
    if notification.message_type & 0xFF in (NFT_MSG_NEWRULE, NFT_MSG_DELRULE):
        return read_text(attributes.get(NFTA_RULE_CHAIN)), None
    hook = read_attributes(attributes.get(NFTA_CHAIN_HOOK, b"")).get(NFTA_HOOK_HOOKNUM)
    return read_text(attributes.get(NFTA_CHAIN_NAME)), None if hook is None else int.from_bytes(hook)


def _message_type(message: int) -> int:
    return NFNL_SUBSYS_NFTABLES << 8 | message


def _element_list_bodies(elements: Sequence[NftSetElement]) -> Iterator[bytes]:
    for (family, table, name), group in groupby(elements, lambda element: element[:3]):
        packed = [_pack_element(element) for element in group]
        head = _pack_set_header(family, table, name)
        for batch in batched(packed, ELEMENTS_PER_MESSAGE):
            yield head + nested(NFTA_SET_ELEM_LIST_ELEMENTS, *batch)


@lru_cache(maxsize=32)
def _pack_set_header(family: int, table: str, name: str) -> bytes:
    return (
        GENERIC.pack(family, 0, 0)
        + string_attribute(NFTA_SET_ELEM_LIST_TABLE, table)
        + string_attribute(NFTA_SET_ELEM_LIST_SET, name)
    )


def _pack_element(element: NftSetElement) -> bytes:
    parts = nested(NFTA_SET_ELEM_KEY, attribute(NFTA_DATA_VALUE, element.key))
    if element.value:
        parts += nested(NFTA_SET_ELEM_DATA, attribute(NFTA_DATA_VALUE, element.value))
    if element.expires_in_ms:
        parts += attribute(NFTA_SET_ELEM_EXPIRATION, element.expires_in_ms.to_bytes(8))
    if element.goto_chain is not None:
        verdict = attribute(NFTA_VERDICT_CODE, _VERDICT.pack(NFT_GOTO)) + string_attribute(
            NFTA_VERDICT_CHAIN, element.goto_chain
        )
        parts += nested(NFTA_SET_ELEM_DATA, nested(NFTA_DATA_VERDICT, verdict))
    return nested(NFTA_LIST_ELEM, parts)
