"""Access nftables in one network namespace, and report the changes that other programs make there.

One socket receives the kernel's notifications for all watchers. A notification carries the netlink port of the socket
that made the change. The port of `nft` is its pid, so changes made through `Nftables` are recognised and not reported.
"""

import socket
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Protocol

import trio

from weave.netlink.codec import KernelReply, Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_NETFILTER, NFNLGRP_NFTABLES
from weave.netlink.listener import ignore_changes_by, listen, receive_notifications
from weave.netlink.netfilter.nftables import (
    NOT_FOUND,
    RuleInfo,
    dump_rules,
    dump_sets,
    get_generation,
    read_generation,
    read_rule,
    read_set_name,
)
from weave.netlink.netfilter.set_elements import read_map_elements
from weave.nft import runner as nft
from weave.nft.hooks import TableName
from weave.nft.presence import FAMILIES, has_table
from weave.nft.set_dump import dump_set
from weave.nft.table import (
    REVISION,
    NftSet,
    SetUpdateMethod,
    Table,
    TableSchema,
    listing_has_desired_elements,
    parse_elements,
)

BATCH_S = 0.05
"""The minimum interval between two reads of notifications, so that a burst of changes costs few wake-ups."""
LARGE_TRANSACTION_BYTES = 1 << 14
"""The notifications of a larger transaction may overflow the listening socket."""

Watcher = Callable[[Sequence[KernelReply] | None], None]
"""Receives the notifications of foreign changes, or None if notifications were lost."""

_shared: trio.lowlevel.RunVar[Nftables | None] = trio.lowlevel.RunVar("nftables", default=None)


class RunInNetns(Protocol):
    """Calls a function in a network namespace."""

    def __call__[T](self, function: Callable[[], T], /) -> T:
        """Call `function` inside the network namespace that this callback enters, and return the function's result."""


def _call_in_current_netns[T](function: Callable[[], T], /) -> T:
    return function()


def host_nftables() -> Nftables:
    """Return the `Nftables` client for this process's network namespace. All tasks of the event loop share it."""
    if (nftables := _shared.get()) is None:
        _shared.set(nftables := Nftables())
    return nftables


class Nftables:
    """Owns the netfilter sockets of one network namespace. The sockets are open only while they are in use."""

    def __init__(self, namespace: int | None = None, run_in_namespace: RunInNetns = _call_in_current_netns) -> None:
        """Create the client; by default, for the network namespace of this process.

        For another network namespace, pass its file descriptor, and an `run_in_namespace` callback that runs a function
        in that namespace.
        """
        self.namespace = namespace
        self._run_in_namespace = run_in_namespace
        self._netlink: Netlink | None = None
        self._notification_socket: socket.socket | None = None
        self._socket_refcount = 0
        self._socket_exit_stack = ExitStack()
        self._watchers: list[Watcher] = []
        self._notification_lock = trio.Lock()
        self._own_netlink_port_ids: list[int] = []
        """The netlink ports whose changes are not foreign."""
        self._own_ruleset_generation: int | None = None
        """The ruleset generation after the latest large change of this process, if no other change came before it."""

    @contextmanager
    def keep_socket_open(self) -> Iterator[Netlink]:
        """Keep the request socket open during the `with` block, because closing it can block for milliseconds."""
        if self._netlink is None:
            self._netlink = self._socket_exit_stack.enter_context(
                self._run_in_namespace(partial(Netlink, NETLINK_NETFILTER))
            )
            self._own_netlink_port_ids = [self._netlink.port_id]
        self._socket_refcount += 1
        try:
            yield self._netlink
        finally:
            self._socket_refcount -= 1
            if not self._socket_refcount:
                self._netlink = None
                self._socket_exit_stack.close()

    @contextmanager
    def subscribe(self, watcher: Watcher) -> Iterator[None]:
        """Subscribe `watcher` to other programs' nftables changes, for `dispatch` or `poll_notifications`."""
        with self.keep_socket_open() as netlink:
            if self._notification_socket is None:
                self._notification_socket = self._run_in_namespace(
                    partial(listen, NETLINK_NETFILTER, (NFNLGRP_NFTABLES,))
                )
                ignore_changes_by(self._notification_socket, netlink.port_id)
            self._watchers.append(watcher)
            try:
                yield
            finally:
                self._watchers.remove(watcher)
                if not self._watchers:
                    self._notification_socket.close()
                    self._notification_socket = None

    async def dispatch_notifications(self) -> None:
        """Deliver notifications until cancelled. Several subscribers may run this task; they take turns reading."""
        async with self._notification_lock:
            while self._notification_socket is not None:
                await trio.lowlevel.wait_readable(self._notification_socket)
                self.poll_notifications()
                await trio.sleep(BATCH_S)

    def poll_notifications(self) -> None:
        """Pass the queued notifications of other programs' nftables changes to the subscribers, without blocking."""
        if self._notification_socket is None:
            return
        received = receive_notifications(self._notification_socket)
        if received is None and self._own_ruleset_generation == self._read_generation():
            return  # only the notifications of this process's own change were lost
        foreign = (
            None
            if received is None
            else [notification for notification in received if notification.port_id not in self._own_netlink_port_ids]
        )
        for watcher in dict.fromkeys(self._watchers) if foreign != [] else ():
            watcher(foreign)

    async def load(self, text: str, purpose: str, advice: str) -> None:
        """Run one transaction in nft's syntax. An error reads "cannot <purpose>: <reason>; <advice>"."""
        pids: list[int] = []

        def started(pid: int) -> None:
            pids.append(pid)
            self._own_netlink_port_ids.append(pid)

        with self.keep_socket_open():
            try:
                with self._ignore_notification_overflow():
                    await nft.load(text, self.namespace, purpose, advice, on_started=started)
            finally:
                self._own_netlink_port_ids = [port for port in self._own_netlink_port_ids if port not in pids]

    def transact(self, messages: Sequence[Message], purpose: str) -> None:
        """Run one nftables transaction over netlink (0.1 ms, compared with 20 ms for `nft`)."""
        with self.keep_socket_open() as netlink, ExitStack() as stack:
            if sum(len(message.body) for message in messages) > LARGE_TRANSACTION_BYTES:
                stack.enter_context(self._ignore_notification_overflow())
            netlink.transact(messages, purpose)

    def table_schema(self, table: TableName) -> TableSchema | None:
        """Read a table's set names, rule count per chain and stored `Table.digest`; None if the table is missing."""
        family = FAMILIES[table.family]
        purpose = f"read the nftables table {table}"
        with self.keep_socket_open() as netlink:
            if not has_table(netlink, table):
                return None
            rules = self.rules(table)
            sets = frozenset(map(read_set_name, _dump(netlink, dump_sets(family, table.name), purpose)))
        return TableSchema(
            frozenset(name for name in sets if not name.startswith("__")),  # "__set0" is anonymous
            Counter(rule.chain for rule in rules),
            next((rule.comment for rule in rules if rule.chain == REVISION), ""),
        )

    def rules(self, table: TableName) -> list[RuleInfo]:
        """Read the rules of a table. A missing table has no rules."""
        with self.keep_socket_open() as netlink:
            return [
                read_rule(body)
                for body in _dump(
                    netlink, dump_rules(FAMILIES[table.family], table.name), f"read the nftables table {table}"
                )
            ]

    def sum_rule_packet_counters(self, table: TableName) -> int:
        """Return the sum of the packet counters in the rules of a table."""
        return sum(rule.packet_count for rule in self.rules(table))

    async def elements_match(self, table: Table) -> bool:
        """Return whether the kernel's sets have exactly the elements that `table` defines.

        Return False without checking if `table` has a dynamic set, because listing such a set may take seconds.
        """
        if any(nft_set.update_method is SetUpdateMethod.DYNAMIC for nft_set in table.sets):
            return False  # listing dynamic sets may take seconds
        name = table.name
        return not table.sets or listing_has_desired_elements(
            await nft.run_nft_list(["table", name.family, name.name], self.namespace), table
        )

    def element_keys(self, table: TableName, name: str) -> list[bytes]:
        """Read the keys of a set in the kernel's encoding. A missing set has no keys."""
        return [key for key, _ in self.raw_elements(table, name)]

    def raw_elements(self, table: TableName, name: str) -> list[tuple[bytes, bytes]]:
        """Read the keys and values of a set or map in the kernel's encoding. A missing set has no elements."""
        with self.keep_socket_open() as netlink:
            try:
                bodies = dump_set(netlink, table, name)
            except NetlinkFailure as exc:
                if exc.code in NOT_FOUND:
                    return []
                raise
        return [element for body in bodies for element in read_map_elements(body)]

    async def elements(self, table: TableName, nft_set: NftSet) -> list[str]:
        """Return the elements that a set or map has in the kernel, in nft's syntax."""
        if not self.element_keys(table, nft_set.name):
            return []
        arguments = [nft_set.nft_keyword, table.family, table.name, nft_set.name]
        return parse_elements(await nft.run_nft_list(arguments, self.namespace))

    @contextmanager
    def _ignore_notification_overflow(self) -> Iterator[None]:
        """Wrap a large nftables transaction, so that the resulting notification overflow is not reported as drift."""
        generation = self._read_generation()
        self.poll_notifications()
        self._own_ruleset_generation = generation + 1
        try:
            yield
        except BaseException:
            self._own_ruleset_generation = None
            raise
        finally:
            self.poll_notifications()
            self._own_ruleset_generation = None

    def _read_generation(self) -> int:
        with self.keep_socket_open() as netlink:
            return read_generation(netlink.query(get_generation(), "use nftables, which the kernel may lack"))


def _dump(netlink: Netlink, request: Message, purpose: str) -> list[bytes]:
    """Return the replies to a dump request; an empty list if the table or set does not exist."""
    try:
        return netlink.dump(request, purpose)
    except NetlinkFailure as exc:
        if exc.code in NOT_FOUND:
            return []
        raise
