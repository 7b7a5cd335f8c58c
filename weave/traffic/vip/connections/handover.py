"""Hand over conntrack entries to the hosts that are about to receive a VIP's packets (decision 0037).

1. `send_connections`: the sender copies its entries to the receivers, which then drop unknown TCP segments.
2. The caller moves the VIP: by gratuitous ARP, or by a BGP update.
3. `send_remaining_connections`: the sender copies what the receivers still lack, and counts what it cannot copy.

Each round streams the entries in the order of their value: TCP connections, the affinity table, and UDP flows. The VIP
moves even if a round fails or times out. The new host then balances the remaining connections again, as after a power
cut.

A masqueraded TCP connection keeps the sender's address as its source, so its replies still pass the sender. The sender
tracks these connections, and keeps their entries alive on both hosts. The sender does not see a client's reset, so it
deletes the entries that are missing when an owner hands the VIP back. A masqueraded UDP flow keeps only its backend.
"""

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field
from functools import partial
from itertools import batched
from typing import Protocol

import trio

from weave.api.monitoring.samples import Sample, SampleKind
from weave.controllers.component import Component
from weave.controllers.rpc import Body, RpcChannel, call_all_hosts
from weave.errors import EnvironmentFailure, WeaveError
from weave.hooks import Hook
from weave.logs import fields
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.names import PeerName
from weave.model.protocols import IPPROTO_UDP
from weave.netlink.netfilter.conntrack import FiveTuple, NatEntry
from weave.system.concurrency import gather
from weave.system.reconciler import Reconciler
from weave.traffic.vip.connections import affinity, conntrack
from weave.traffic.vip.connections.nat_entries import (
    SHORT_UDP_FLOWS,
    TCP_CONNECTIONS,
    TCP_HANDSHAKES,
    UDP_STREAMS,
    EntryClass,
    decode_entries,
    encode_entries,
    is_masqueraded_tcp,
    is_transient,
    is_unused_imported_entry,
    vip_of,
)
from weave.traffic.vip.gossip import decode_vip
from weave.wire import Plain, WireError, expect_bool, expect_bytes, expect_int, expect_list, expect_str

log = logging.getLogger("weave.vip")

CONNTRACK = "conntrack"
"""The message kind of the RPC."""
ROUND_TIMEOUT_S = 3.0
"""How long a round lasts at most during a shutdown, and how long a receiver may take for a request."""
LONG_ROUND_TIMEOUT_S = 10.0
"""How long a round lasts at most while the sender keeps running, and serves the VIP until the first round ends."""
EXCHANGE_TIMEOUT_S = 6.0
"""How long a round before or after a BGP update lasts at most. The update may be waiting to withdraw a dead backend."""
COUNT_TIMEOUT_S = 2.0
"""How long the last round goes on after its timeout, only to count the entries that it has not sent."""
EXCHANGE_MARGIN_S = 1.0
"""The time that another sender needs to report the end of its round."""
ENTRIES_PER_REQUEST = 500
AFFINITY_ENTRIES_PER_REQUEST = 2000
VIPS_PER_REQUEST = 1024
"""Each of these limits keeps a request below the mesh's limit of 64 KiB."""
MAX_RECEIVERS = 64
"""Few routers use more ECMP paths."""
REFRESH_INTERVAL_S = 60.0
"""How often the entries of masqueraded connections are refreshed. They would expire after five minutes."""
REBALANCE_DELAY_S = 0.5
"""Lets the batches of a handover share one scan for the UDP flows that must change their backend."""
SETTLE_S = 1.5
"""The time after which the previous owner of a VIP forwards no more packets, because the LAN has the new MAC."""

Receivers = Mapping[IPAddress, Set[PeerName]]
"""The hosts that receive the packets of each VIP."""


class ConntrackThreadRunner(Protocol):
    """Calls the blocking functions of `conntrack`."""

    async def __call__[*Args, R](self, function: Callable[[*Args], R], /, *args: *Args) -> R:
        """Call the function without blocking the event loop."""


async def run_sync_in_thread[*Args, R](function: Callable[[*Args], R], /, *args: *Args) -> R:
    """Call a blocking function in a worker thread."""
    return await trio.to_thread.run_sync(function, *args, abandon_on_cancel=True)


@dataclass(frozen=True, slots=True)
class IncompleteHandover:
    """The entries that a handover has not copied from or to one host."""

    host: str
    missed_count: int
    is_count_exact: bool
    reason: str

    @property
    def message(self) -> str:
        """Return the text that operators read."""
        count = f"{'' if self.is_count_exact else 'at least '}{self.missed_count}"
        return (
            f"incomplete handover: {count if self.missed_count else 'an unknown number of'} connections or affinity "
            f"entries were not copied, and their clients may be reset ({self.host}: {self.reason})"
        )


@dataclass(slots=True)
class _Round:
    """The progress of one round of a handover."""

    receivers: Receivers
    deadline: float
    with_copies: bool
    """Whether to send the entries that this host has imported and never used."""
    errors: dict[PeerName, str]
    """Why each receiver gets no more entries in this round."""
    missed_counts: Counter[PeerName] = field(default_factory=Counter)
    has_read_tcp: bool = False
    read_error: str = "reading conntrack timed out"
    """Why this host has not read all entries; empty once it has."""

    @property
    def peers(self) -> list[PeerName]:
        """Return all receivers."""
        return sorted({peer for peers in self.receivers.values() for peer in peers})


class ConnectionHandover:
    """Sends and receives the conntrack entries of VIPs that move."""

    def __init__(
        self,
        mesh: MeshService,
        me: PeerName,
        ranges: Collection[IPNetwork],
        run_in_thread: ConntrackThreadRunner = run_sync_in_thread,
    ) -> None:
        """`ranges` are the container ranges."""
        self._mesh = mesh
        self._local_peer = me
        self._container_ranges = ranges
        self._run_in_thread = run_in_thread
        self.on_inbound_handover = Hook[[Collection[IPAddress]]]()
        """Called with the VIPs whose packets are about to arrive, while some of their entries are still missing."""
        self.on_udp_flows_imported = Hook[[]]()
        """Called when UDP flows have been copied to this host. Their backends may be draining already."""
        self.on_masqueraded_connections_imported = Hook[[]]()
        """Called when TCP connections have been copied to this host whose replies still pass another host."""
        self.on_incomplete = Hook[[IncompleteHandover]]()
        self._missed_entry_count = 0
        self._max_round_s = LONG_ROUND_TIMEOUT_S
        self._rpc = RpcChannel(mesh, CONNTRACK, self._handle_conntrack_request)
        self._new_ingress_hosts_by_vip: dict[IPAddress, Set[PeerName]] = {}
        """The other hosts that receive the packets of each VIP, while this host may have entries for the VIP."""
        self._sent_keys_by_vip: dict[IPAddress, set[tuple[PeerName, bytes]]] = {}
        """The receiver and the key of each entry that the first round of a VIP's running handover has copied."""
        self._sent_affinity_keys: set[tuple[PeerName, str, bytes]] = set()
        self._imported_snat_tuples_by_vip: dict[IPAddress, set[FiveTuple]] = {}
        """The masqueraded TCP connections of each VIP that have arrived since the VIP's last handover."""
        self._vips_received_by_handover: set[IPAddress] = set()
        """The VIPs that came with a handover. After a failover, only the previous owner has the idle connections."""
        self._refresh_reconciler = Reconciler(
            "vip-handover",
            self._refresh_conntrack_timeouts,
            impact="connections that have moved to another host may stall",
        )
        self._vips_needing_conntrack_cleanup: set[IPAddress] = set()
        """The VIPs that have moved to this host since the last cleanup."""
        self._cleanup_reconciler = Reconciler(
            "vip-takeover", self._delete_entries_blocking_snat, impact="connections of an egress IP may stall"
        )

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for handovers."""
        return Component(
            name="connection handover",
            tasks=(self._rpc.run, self._refresh_reconciler.run, self._cleanup_reconciler.run),
            message_handlers={CONNTRACK: self._rpc.receive_message},
            metrics=self._metrics,
            rejected_message_counts=lambda: self._rpc.dropped_message_counts,
        )

    def _reachable_peers(self) -> frozenset[PeerName]:
        return self._mesh.core.reachable_peers() - {self._local_peer}

    def owner_changed(self, vip: IPAddress, owner: PeerName) -> None:
        """Record the new owner of a VIP. This also prepares this host's entries for a failback after a failover."""
        if owner == self._local_peer:
            self.cancel([vip])
            self._vips_needing_conntrack_cleanup.add(vip)
            self._cleanup_reconciler.trigger_at(trio.current_time() + SETTLE_S)
        else:
            self._new_ingress_hosts_by_vip[vip] = {owner}
            self._vips_received_by_handover.discard(vip)
            self._refresh_reconciler.trigger()

    def shorten_rounds(self) -> None:
        """Make the following handovers fit into the deadline of the router's shutdown."""
        self._max_round_s = ROUND_TIMEOUT_S

    def cancel(self, vips: Iterable[IPAddress]) -> None:
        """Forget the handover of VIPs that this host owns after all."""
        for vip in vips:
            self._new_ingress_hosts_by_vip.pop(vip, None)
            self._forget_sent_keys(vip)

    async def send_connections(self, receivers: Receivers) -> None:
        """Copy this host's entries before the VIPs that it owns move."""
        for vip in receivers:
            self._imported_snat_tuples_by_vip.pop(vip, None)
        await self._send_first_round(
            receivers, self._max_round_s, frozenset(self._vips_received_by_handover), with_copies=True
        )

    async def send_remaining_connections(self, receivers: Receivers) -> None:
        """Copy the entries that the receivers lack after VIPs have moved, and report those that cannot be copied."""
        await self._send_last_round(receivers, self._max_round_s, with_copies=True)

    async def _send_last_round(self, receivers: Receivers, timeout_s: float, *, with_copies: bool) -> int:
        """Return the number of entries that were not copied."""
        progress = self._start_round(receivers, timeout_s, with_copies=with_copies)
        await self._send_entries(progress, progress.deadline + COUNT_TIMEOUT_S)
        for vip in receivers:
            self._forget_sent_keys(vip)
        for peer in progress.peers:
            if progress.missed_counts[peer] or progress.read_error:
                reason = progress.errors.get(peer, progress.read_error)
                self._report_incomplete(peer, progress.missed_counts[peer], reason, is_exact=not progress.read_error)
        return progress.missed_counts.total()

    async def exchange_conntrack_entries(
        self, vips: Collection[IPAddress], senders: Set[PeerName], receivers: Set[PeerName], *, is_first: bool
    ) -> None:
        """Make each sender send its entries to all receivers, because ECMP may move any connection."""
        available = self._reachable_peers() | {self._local_peer}
        ordered = sorted(senders & available)
        targets = sorted(receivers & available)[:MAX_RECEIVERS]
        round_s = min(EXCHANGE_TIMEOUT_S, self._max_round_s)

        async def ask(sender: PeerName, _name: str) -> None:
            for chunk in batched([*vips], VIPS_PER_REQUEST):
                request: dict[str, Plain] = {
                    "send": [vip.packed for vip in chunk],
                    "to": [*targets],
                    "first": is_first,
                    "copies": sender == ordered[0],  # all senders have the same copies
                    "timeout": int(round_s),
                }
                if sender == self._local_peer:
                    await self._handle_conntrack_request(request)
                elif missed := expect_int((await self._rpc.call(sender, request)).get("missed", 0), "a count"):
                    self._report_incomplete(sender, missed, "see the log of that host", is_exact=False)

        timeout_s = round_s + EXCHANGE_MARGIN_S + (0 if is_first else COUNT_TIMEOUT_S)
        _, errors = await call_all_hosts({sender: sender for sender in ordered}, ask, timeout_s)
        for sender, reason in () if is_first else errors.items():
            self._report_incomplete(PeerName(sender), 0, reason, is_exact=False)

    async def count_transit_connections(self) -> Counter[IPAddress]:
        """Count, for each VIP, the TCP connections that have moved but whose replies still pass this host."""
        moved = dict(self._new_ingress_hosts_by_vip)
        if not moved:
            return Counter()
        entries: list[NatEntry] = []

        async def select(batch: Sequence[NatEntry]) -> None:
            entries.extend(await self._run_in_thread(conntrack.select_snat_to_local_ip, batch))

        await self._read_batches(moved, (TCP_CONNECTIONS,), select)
        closed: set[NatEntry] = set()

        async def ask(peer: PeerName) -> None:
            expected = [entry for entry in entries if peer in moved[vip_of(entry)]]
            closed.update(await self.find_closed_connections(peer, expected) or ())

        await gather(ask, sorted(self._reachable_peers() & {peer for peers in moved.values() for peer in peers}))
        still_open = [entry for entry in entries if entry not in closed]
        await self._run_in_thread(conntrack.refresh_established_timeouts, still_open)
        return Counter(map(vip_of, still_open))

    async def find_closed_connections(self, peer: PeerName, entries: Sequence[NatEntry]) -> list[NatEntry] | None:
        """Return the connections that are not established on a peer, and refresh the others there; None on failure."""

        async def ask(peer: PeerName, _name: str) -> list[NatEntry]:
            closed = []
            for batch in batched(entries, ENTRIES_PER_REQUEST):
                reply = await self._rpc.call(peer, {"refresh": encode_entries(batch)})
                results = expect_bytes(reply.get("established"), "the states of connections", size=len(batch))
                closed += [entry for entry, is_established in zip(batch, results, strict=True) if not is_established]
            return closed

        replies, _ = await call_all_hosts({peer: peer}, ask, ROUND_TIMEOUT_S)
        return replies.get(peer)

    async def _delete_entries_blocking_snat(self) -> None:
        """Clean up after the packets that the previous owner forwarded during the move."""
        if vips := frozenset(self._vips_needing_conntrack_cleanup):
            await self._run_in_thread(conntrack.delete_entries_blocking_snat, vips)
            self._vips_needing_conntrack_cleanup -= vips

    async def _refresh_conntrack_timeouts(self) -> None:
        if await self.count_transit_connections():
            self._refresh_reconciler.trigger_at(trio.current_time() + REFRESH_INTERVAL_S)

    async def _read_batches(
        self,
        vips: Collection[IPAddress],
        classes: Sequence[EntryClass],
        handle: Callable[[Sequence[NatEntry]], Awaitable[None]],
    ) -> None:
        """Pass each batch of these VIPs' entries to `handle`, before the next batch is read."""
        batches = await self._run_in_thread(
            conntrack.export_entries, frozenset(vips), self._container_ranges, classes, ENTRIES_PER_REQUEST
        )
        while batch := await self._run_in_thread(conntrack.next_batch, batches):
            await handle(batch)
            if len(batch) < ENTRIES_PER_REQUEST:
                return

    def _start_round(self, receivers: Receivers, timeout_s: float, *, with_copies: bool) -> _Round:
        progress = _Round(receivers, trio.current_time() + timeout_s, with_copies, {})
        for peer in {*progress.peers} - self._reachable_peers():
            progress.errors[peer] = "the router is unreachable, or its version accepts no connections"
        return progress

    async def _send_first_round(
        self, receivers: Receivers, timeout_s: float, complete_vips: Set[IPAddress], *, with_copies: bool
    ) -> None:
        """Send all entries, then announce the move. For `complete_vips`, this host has every open connection."""
        for vip in receivers:
            self._forget_sent_keys(vip)
        progress = self._start_round(receivers, timeout_s, with_copies=with_copies)
        capable = [peer for peer in progress.peers if peer not in progress.errors]
        if not capable:
            return
        await self._send_entries(progress, progress.deadline)

        async def announce_move(peer: PeerName, _name: str) -> None:
            is_complete = progress.has_read_tcp and peer not in progress.errors
            for vips in batched([vip for vip in receivers if peer in receivers[vip]], VIPS_PER_REQUEST):
                complete: list[Plain] = [vip.packed for vip in vips if is_complete and vip in complete_vips]
                await self._rpc.call(peer, {"incoming": [vip.packed for vip in vips], "complete": complete})

        # A receiver that has failed this round must not delay the move a second time.
        timeout_s = EXCHANGE_MARGIN_S if progress.errors or progress.read_error else ROUND_TIMEOUT_S
        await call_all_hosts({peer: peer for peer in capable}, announce_move, timeout_s)
        self._new_ingress_hosts_by_vip |= receivers
        self._refresh_reconciler.trigger_at(trio.current_time() + REFRESH_INTERVAL_S)

    async def _send_entries(self, progress: _Round, read_deadline: float) -> None:
        """Run the passes of a round. After the round's own deadline, the passes only count."""
        if not progress.peers:
            return

        async def send(batch: Sequence[NatEntry]) -> None:
            if batch[0].protocol == IPPROTO_UDP and is_transient(batch[0]):
                progress.read_error = ""  # only entries that would not be missed remain
            await gather(partial(self._send_batch, progress, batch), progress.peers)

        try:
            with trio.move_on_at(read_deadline):
                await self._read_batches(progress.receivers, (TCP_CONNECTIONS, TCP_HANDSHAKES), send)
                progress.has_read_tcp = True
                for table, clients in (await self._run_in_thread(affinity.export_affinity, affinity.TABLES)).items():
                    await self._send_affinity(progress, table, clients)
                await self._read_batches(progress.receivers, (UDP_STREAMS, SHORT_UDP_FLOWS), send)
                progress.read_error = ""
        except WeaveError as exc:
            progress.read_error = str(exc)

    async def _send_batch(self, progress: _Round, batch: Sequence[NatEntry], peer: PeerName) -> None:
        unsent = [
            entry
            for entry in batch
            if peer in progress.receivers[vip_of(entry)]
            and (progress.with_copies or not is_unused_imported_entry(entry))
            and (peer, entry.packed_identity_attributes) not in self._sent_keys_by_vip.get(vip_of(entry), ())
        ]
        if unsent and await self._try_request(progress, peer, {"add": encode_entries(unsent)}):
            for entry in unsent:
                self._sent_keys_by_vip.setdefault(vip_of(entry), set()).add((peer, entry.packed_identity_attributes))
        else:
            progress.missed_counts[peer] += sum(not is_transient(entry) for entry in unsent)

    async def _send_affinity(self, progress: _Round, table: str, entries: Sequence[affinity.AffinityEntry]) -> None:
        async def send_to(peer: PeerName) -> None:
            by_key = {(peer, table, entry.client_hash + entry.backend_id): entry for entry in entries}
            unsent = [key for key in by_key if key not in self._sent_affinity_keys]
            for keys in batched(unsent, AFFINITY_ENTRIES_PER_REQUEST):
                request: dict[str, Plain] = {"affinity": affinity.encode_affinity(map(by_key.__getitem__, keys))}
                if await self._try_request(progress, peer, request | {"table": table}):
                    self._sent_affinity_keys.update(keys)
                else:
                    progress.missed_counts[peer] += len(keys)

        await gather(send_to, sorted(self._reachable_peers().intersection(progress.peers)))

    async def _try_request(self, progress: _Round, peer: PeerName, request: Mapping[str, Plain]) -> bool:
        """Return whether a receiver has accepted a batch. After a failure, it gets no more batches in this round."""
        if trio.current_time() >= progress.deadline:
            progress.errors.setdefault(peer, "the handover timed out")
        if peer in progress.errors:
            return False

        async def call(peer: PeerName, _name: str) -> str:
            return expect_str((await self._rpc.call(peer, request)).get("error", ""), "an error")

        replies, errors = await call_all_hosts({peer: peer}, call, ROUND_TIMEOUT_S)
        if error := errors.get(peer) or replies[peer]:
            progress.errors[peer] = error
        return not error

    def _forget_sent_keys(self, vip: IPAddress) -> None:
        self._sent_keys_by_vip.pop(vip, None)
        self._sent_affinity_keys = set()

    def _report_incomplete(self, peer: PeerName, missed_count: int, reason: str, *, is_exact: bool) -> None:
        incomplete = IncompleteHandover(self._mesh.core.nicknames().get(peer) or peer, missed_count, is_exact, reason)
        self._missed_entry_count += missed_count
        log.warning("%s", incomplete.message)
        self.on_incomplete(incomplete)

    def _metrics(self) -> Iterator[Sample]:
        yield Sample(
            "weave_vip_handover_missed_total",
            "Conntrack and affinity entries that a planned move of a VIP or BGP route has not copied.",
            SampleKind.COUNTER,
            self._missed_entry_count,
        )

    async def _prepare_inbound_handover(
        self, vips: Collection[IPAddress], complete_vips: Collection[IPAddress]
    ) -> None:
        """Expect the packets of these VIPs. For `complete_vips`, the owner has sent every open connection."""
        self.on_inbound_handover(vips)
        self._vips_received_by_handover.update(vips)
        received = {five_tuple for vip in vips for five_tuple in self._imported_snat_tuples_by_vip.pop(vip, ())}
        if remote_vips := self._new_ingress_hosts_by_vip.keys() & complete_vips:
            await self._run_in_thread(conntrack.delete_closed_entries, remote_vips, self._container_ranges, received)

    async def _handle_conntrack_request(self, request: Body) -> Mapping[str, Plain]:
        try:
            return await self._execute_conntrack_request(request)
        except EnvironmentFailure as exc:
            log.warning("cannot accept the connections of a VIP", extra=fields(reason=exc))
            return {"error": "cannot update conntrack; see the log of that host"}

    async def _execute_conntrack_request(self, request: Body) -> Mapping[str, Plain]:
        if "add" in request:
            entries = _parse_entries(request["add"])
            await self._run_in_thread(conntrack.import_entries, entries)
            masqueraded = [*filter(is_masqueraded_tcp, entries)]
            for entry in masqueraded:
                self._imported_snat_tuples_by_vip.setdefault(entry.original_destination, set()).add(
                    entry.original_tuple
                )
            if masqueraded:
                self.on_masqueraded_connections_imported()
            if any(entry.protocol == IPPROTO_UDP and entry.is_dnat for entry in entries):
                self.on_udp_flows_imported()
        elif "affinity" in request:
            if (table := expect_str(request.get("table"), "an nftables table")) not in affinity.TABLES:
                raise WireError("unknown affinity table")
            clients = affinity.decode_affinity(expect_bytes(request["affinity"], "affinity entries"))
            await self._run_in_thread(affinity.import_affinity, table, clients)
        elif "incoming" in request:
            await self._prepare_inbound_handover(
                _parse_vips(request["incoming"]), _parse_vips(request.get("complete", []))
            )
        elif "refresh" in request:
            results = await self._run_in_thread(
                conntrack.refresh_established_timeouts, _parse_entries(request["refresh"])
            )
            return {"established": bytes(results)}
        elif "send" in request:
            return await self._send_on_request(request)
        else:
            raise WireError("unknown conntrack request")
        return {}

    async def _send_on_request(self, request: Body) -> Mapping[str, Plain]:
        names = expect_list(request.get("to"), "the receivers", max_len=MAX_RECEIVERS)
        peers = frozenset(PeerName(expect_str(name, "a receiver")) for name in names) - {self._local_peer}
        receivers = dict.fromkeys(_parse_vips(request["send"]), peers)
        timeout_s = min(expect_int(request.get("timeout", int(ROUND_TIMEOUT_S)), "a timeout"), self._max_round_s)
        if not expect_bool(request.get("first"), "the round of a handover"):
            return {"missed": await self._send_last_round(receivers, timeout_s, with_copies=False)}
        with_copies = expect_bool(request.get("copies"), "the flag for copies")
        await self._send_first_round(receivers, timeout_s, frozenset(), with_copies=with_copies)
        return {}


def _parse_entries(value: object) -> list[NatEntry]:
    return decode_entries(expect_bytes(value, "conntrack entries"))


def _parse_vips(value: object) -> list[IPAddress]:
    return [decode_vip(expect_bytes(vip, "a VIP")) for vip in expect_list(value, "VIPs", max_len=VIPS_PER_REQUEST)]
