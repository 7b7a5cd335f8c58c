"""Use nftables through netlink: change set elements, read tables, and receive change notifications.

The calls are synchronous, because changing a set element takes only about a millisecond. Each notification names the
socket that caused the change, which distinguishes the controller's changes from those of other processes.
"""

import errno
from collections.abc import Callable, Collection, Sequence
from socket import AF_INET, AF_INET6, IPPROTO_TCP, IPPROTO_UDP, inet_pton
from struct import error
from typing import Self

import trio

from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress, ip_address
from weave.netlink.codec import Message, attribute, nested, string_attribute
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_NETFILTER, NFNLGRP_NFTABLES, NLM_F_CREATE
from weave.netlink.listener import listen, receive_notifications
from weave.netlink.netfilter import nftables
from weave.netlink.netfilter.nftables import TableFingerprint
from weave.netlink.netfilter.set_elements import read_map_elements
from weave.nft.hooks import ADMISSION, POLICY, TableName
from weave.nft.presence import FAMILIES
from weave.nft.rules.foreign_ports import UNRELATED_PORTS, encode_ifindex
from weave.nft.set_dump import dump_set
from weave.npc.kernel.notrack import has_legacy_raw_table, is_foreign_chain_before_conntrack
from weave.npc.ruleset.changes import RulesetChange, SetElement
from weave.npc.ruleset.model import SetType
from weave.npc.ruleset.nft_text import DELAYING, DELAYING_S

DNS_PROTOCOLS = (IPPROTO_TCP, IPPROTO_UDP)
NFTA_SET_ELEM_TIMEOUT = 4
NOTICES_BYTES = 1 << 22
"""The receive buffer size, enough for the notifications of a full ruleset load. An overflow triggers a reload."""
States = tuple[TableFingerprint | None, TableFingerprint | None]
_IFNAME_BYTES = 16


class PolicyNetlink:
    """Changes nftables set elements through a netlink socket."""

    def __init__(self) -> None:
        self._netlink = Netlink(NETLINK_NETFILTER)
        self.port_id = self._netlink.port_id
        """The port id under which this socket appears in notifications."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._netlink.close()

    def update_set_elements(self, change: RulesetChange) -> None:
        """Change elements atomically; raise `NetlinkFailure` if the kernel rejects the change."""
        self._netlink.transact(encode_transaction(change), "update set elements in the policy tables")

    def renew_dns_diversion(self) -> None:
        """Refresh the expiring set elements that make the kernel divert DNS replies to the controller."""
        if not self._update_dns_diversion(removed=DNS_PROTOCOLS, added=DNS_PROTOCOLS):
            self._update_dns_diversion(added=DNS_PROTOCOLS)  # older kernels refuse to remove expired elements

    def stop_dns_diversion(self) -> None:
        """Make the kernel deliver DNS replies directly, without waiting until the set elements expire."""
        self._update_dns_diversion(removed=DNS_PROTOCOLS)

    def _update_dns_diversion(self, *, removed: Sequence[int] = (), added: Sequence[int] = ()) -> bool:
        """Change the diverted protocols. Return False if the set, or an element to remove, does not exist."""
        try:
            self._netlink.transact(_encode_dns_diversion_update(removed, added), "update the diversion of DNS replies")
        except NetlinkFailure as exc:
            if exc.code != errno.ENOENT:
                raise
            return False
        return True

    def read_set_addresses(self, name: str) -> list[IPAddress] | None:
        """Return the addresses in a set of the policy table; None if the set does not exist."""
        try:
            bodies = dump_set(self._netlink, POLICY, name)
        except NetlinkFailure as exc:
            if exc.code == errno.ENOENT:
                return None
            raise
        return [ip_address(key) for body in bodies for key, _ in read_map_elements(body) if len(key) in (4, 16)]

    def can_packets_bypass_conntrack(self) -> bool:
        """Return whether another program has a chain in which a `notrack` rule would work."""
        try:
            chains = self._netlink.dump(nftables.dump_chains(), "list the nftables chains")
        except NetlinkFailure as exc:
            if exc.code == errno.EAGAIN:  # the chains keep changing, and the header rules are right for any host
                return True
            raise
        return any(map(is_foreign_chain_before_conntrack, chains)) or has_legacy_raw_table()

    def table_fingerprint(self, table: TableName) -> TableFingerprint | None:
        """Return the handle and the object count of an nftables table; None if the table does not exist."""
        try:
            return nftables.read_table_fingerprint(
                self._netlink.query(
                    nftables.get_table(FAMILIES[table.family], table.name), f"read the nftables table {table}"
                )
            )
        except NetlinkFailure as exc:
            if exc.code == errno.ENOENT:
                return None
            raise

    def table_fingerprints(self) -> States:
        """Return the handles and the object counts of the tables `inet weave-npc` and `bridge weave-npc`."""
        return self.table_fingerprint(POLICY), self.table_fingerprint(ADMISSION)


class NftChangeWatcher:
    """Receives the kernel's notifications of nftables changes in this network namespace.

    This does not use `weave.nft.kernel.Nftables`, whose small buffer would overflow at every load of many policies.
    """

    def __init__(self, on_chain_before_conntrack: Callable[[], None]) -> None:
        self._on_chain_before_conntrack = on_chain_before_conntrack
        self._socket = listen(NETLINK_NETFILTER, (NFNLGRP_NFTABLES,), NOTICES_BYTES)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._socket.close()

    async def wait_for_external_change(self, own_ports: Collection[int]) -> None:
        """Wait until another process has changed the policy tables, or until notifications were lost.

        Changes from the netlink port IDs in `own_ports` are the controller's own, and are ignored. The caller may add
        IDs during the wait.
        """
        while True:
            await trio.lowlevel.wait_readable(self._socket)
            try:
                received = receive_notifications(self._socket)
            except OSError as exc:
                raise EnvironmentFailure(f"cannot receive nftables notifications: {exc.strerror}") from exc
            new_chains = (chain.body for chain in filter(nftables.is_new_chain, received or ()))
            if any(map(is_foreign_chain_before_conntrack, new_chains)):
                self._on_chain_before_conntrack()
            if received is None or any(
                notification.port_id not in own_ports
                and nftables.changed_table_name(notification) == POLICY.name
                and nftables.changed_set_name(notification) != UNRELATED_PORTS  # the router maintains this set
                for notification in received
            ):
                return


def encode_transaction(change: RulesetChange) -> list[Message]:
    """Encode a change of set elements as an nfnetlink transaction."""
    return nftables.element_transaction(
        _encode_elements(change.removed_elements), _encode_elements(change.added_elements)
    )


def _encode_elements(elements: Sequence[SetElement]) -> list[nftables.NftSetElement]:
    return [
        nftables.NftSetElement(
            FAMILIES[element.table.family],
            element.table.name,
            element.set_name,
            encode_element_key(element.kind, element.key),
            element.target_chain,
        )
        for element in elements
    ]


def encode_element_key(kind: SetType, key: str) -> bytes:
    """Return the key of an element in the kernel's format: each part is padded to a multiple of four bytes."""
    try:
        return b"".join(
            _encode_key_part(type_name, text)
            for type_name, text in zip(kind.value.split(" . "), key.split(" . "), strict=True)
        )
    except (ValueError, OSError, error) as exc:
        raise AssertionError(f"{key!r} is not a valid element for the nftables set type {kind.value}") from exc


def _encode_key_part(type_name: str, text: str) -> bytes:
    if type_name == "inet_service":
        return int(text).to_bytes(2, "big") + b"\0\0"
    if type_name == "ifname":
        return text.encode().ljust(_IFNAME_BYTES, b"\0")
    if type_name == "iface_index":
        return encode_ifindex(int(text))
    return inet_pton(AF_INET if type_name == "ipv4_addr" else AF_INET6, text)


def _encode_set_header(table: TableName, name: str) -> bytes:
    return (
        nftables.GENERIC.pack(FAMILIES[table.family], 0, 0)
        + string_attribute(nftables.NFTA_SET_ELEM_LIST_TABLE, table.name)
        + string_attribute(nftables.NFTA_SET_ELEM_LIST_SET, name)
    )


def _dns_diversion_element(protocol: int) -> bytes:
    """Return the set element, with its timeout, that diverts the DNS replies of one protocol."""
    return nested(
        nftables.NFTA_LIST_ELEM,
        nested(nftables.NFTA_SET_ELEM_KEY, attribute(nftables.NFTA_DATA_VALUE, bytes([protocol]))),
        attribute(NFTA_SET_ELEM_TIMEOUT, (1000 * DELAYING_S).to_bytes(8)),
    )


def _encode_dns_diversion_update(removed: Sequence[int], added: Sequence[int]) -> list[Message]:
    """Return the transaction that deletes and adds elements of `delaying`, the set that enables DNS interception."""
    head = _encode_set_header(POLICY, DELAYING)
    first, last = nftables.element_transaction([], [])
    middle = [
        Message(
            nftables.NFNL_SUBSYS_NFTABLES << 8 | kind,
            flags,
            head + nested(nftables.NFTA_SET_ELEM_LIST_ELEMENTS, *map(_dns_diversion_element, protocols)),
        )
        for kind, flags, protocols in (
            (nftables.NFT_MSG_DELSETELEM, 0, removed),
            (nftables.NFT_MSG_NEWSETELEM, NLM_F_CREATE, added),
        )
        if protocols
    ]
    return [first, *middle, last]
