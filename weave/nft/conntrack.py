"""Delete the conntrack entries that disagree with a NAT table.

NAT rules see only the first packet of a flow; conntrack repeats their result for as long as packets keep coming. So a
steady UDP flow that began while a table was missing or outdated would never be translated correctly. Once its entry is
deleted, its next packet passes the rules again.

The owner of a NAT table supplies only the test for a stale entry. A `ManagedTable` runs a `ConntrackCleaner` with that
test after every load. For a table in another network namespace, call `delete_stale` there.
"""

import errno
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass

import trio

from weave.model.addresses import IPAddress
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.netfilter.conntrack import (
    NatEntry,
    delete_entry,
    dump_entries,
    get_entry_count,
    read_entry,
    read_entry_count,
    read_packed_tuple_ips,
)
from weave.system.reconciler import Reconciler

DEBOUNCE_S = 0.1
"""Lets a burst of loads share one scan, and lets the packets that have passed the old rules confirm their entries."""
RETRY_WINDOW_S = 60.0
"""How long the scans delete the entries of a removed rule. This covers the retries of a failed scan."""

IsStale = Callable[[NatEntry], bool]
"""Returns whether an entry disagrees with the table. It runs in a worker thread, so it must use only immutable data."""


@dataclass(frozen=True, slots=True)
class StaleEntryFilter:
    """The test for stale entries, and the filters of `read_entries` that every stale entry passes."""

    is_stale: IsStale
    involved_addresses: frozenset[IPAddress] | None = None
    has_dnat: bool | None = None


def read_entries(
    netlink: Netlink, *, addresses: Iterable[IPAddress] | None = None, has_dnat: bool | None = None
) -> Iterator[NatEntry]:
    """Yield the conntrack entries of the socket's network namespace. The socket is in use until the iteration ends.

    Decoding an entry takes ten times as long as dumping it, so two filters come first: the kernel applies `has_dnat`,
    and an entry is decoded only if one of its tuples has one of the `addresses`. Do not collect all entries: with
    100,000 of them, a garbage collection pauses the event loop noticeably.
    """
    if not read_entry_count(netlink.query(get_entry_count(), "count conntrack entries")):
        return  # a dump walks the hash table of all namespaces, which takes 10 ms
    packed = None if addresses is None else {address.packed for address in addresses}
    for bodies, _ in netlink.dump_in_chunks(dump_entries(has_dnat=has_dnat), "list conntrack entries"):
        selected = (body for body in bodies if packed is None or not packed.isdisjoint(read_packed_tuple_ips(body)))
        yield from (entry for entry in map(read_entry, selected) if entry and has_dnat in (None, entry.is_dnat))


def delete_entries(netlink: Netlink, entries: Iterable[NatEntry]) -> None:
    """Delete conntrack entries. An entry that has expired in the meantime is not an error."""
    for error in netlink.run_collecting_errors([delete_entry(entry) for entry in entries]):
        if error.code != errno.ENOENT:
            raise NetlinkFailure("delete a conntrack entry", error.code, error.reason)


def delete_stale(netlink: Netlink, test: StaleEntryFilter) -> None:
    """Delete the stale conntrack entries of the socket's network namespace."""
    entries = read_entries(netlink, addresses=test.involved_addresses, has_dnat=test.has_dnat)
    delete_entries(netlink, filter(test.is_stale, entries))


def delete_stale_on_host(test: StaleEntryFilter) -> None:
    """Delete the stale conntrack entries of the host. This blocks for up to several seconds."""
    with Netlink(NETLINK_NETFILTER) as netlink:
        delete_stale(netlink, test)


class ConntrackCleaner[Rule: Hashable]:
    """Scans the host's conntrack entries in the background after a NAT table has changed, and retries on failure.

    A `Rule` identifies a NAT rule to the owner of its table, such as a published port or an egress IP.
    """

    def __init__(self, name: str, stale_test: Callable[[frozenset[Rule]], StaleEntryFilter | None]) -> None:
        """Set up the cleaner of one table.

        `stale_test` gets the recently removed rules. It returns the test for the table as it is loaded now, or None if
        no entry can be stale.
        """
        self._build_stale_filter = stale_test
        self._scan_until_by_removed_rule: dict[Rule, float] = {}
        """Each removed rule, with the time until which the scans delete its entries."""
        self._is_scan_due = False
        self._reconciler = Reconciler(
            f"{name}-conntrack",
            self._delete_stale_entries,
            impact="open flows may keep an outdated NAT",
            debounce_s=DEBOUNCE_S,
        )

    def record_removed_rules(self, rules: Iterable[Rule]) -> None:
        """Remember rules that the next load removes or replaces, for `RETRY_WINDOW_S`."""
        self._scan_until_by_removed_rule |= dict.fromkeys(rules, trio.current_time() + RETRY_WINDOW_S)

    def trigger(self) -> None:
        """Request a scan."""
        self._is_scan_due = True
        self._reconciler.trigger()

    async def run(self) -> None:
        """Scan after each trigger, until cancelled."""
        await self._reconciler.run()

    async def _delete_stale_entries(self) -> None:
        now = trio.current_time()
        self._scan_until_by_removed_rule = {
            rule: until for rule, until in self._scan_until_by_removed_rule.items() if now < until
        }
        if (
            self._is_scan_due
            and (test := self._build_stale_filter(frozenset(self._scan_until_by_removed_rule))) is not None
        ):
            await trio.to_thread.run_sync(delete_stale_on_host, test, abandon_on_cancel=True)
