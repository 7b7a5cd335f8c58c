"""Hand over conntrack entries to the hosts that are about to receive a VIP's packets (decision 0037).

1. `send_conntrack_entries`: the sender copies its entries to the receivers, which then drop unknown TCP segments.
2. The caller moves the VIP: by gratuitous ARP, or by a BGP update.
3. `send_new_conntrack_entries`: the sender copies the entries of the connections that began between the steps 1 and 2.

A handover that fails or times out is logged, and the VIP moves anyway. The new host then balances the remaining
connections again, as after a power cut.

A masqueraded TCP connection keeps the sender's address as its source, so its replies still pass the sender. The sender
tracks these connections, and keeps their entries alive on both hosts. The sender does not see a client's reset, so it
deletes the entries that are missing when an owner hands the VIP back. A masqueraded UDP flow keeps only its backend.
"""

import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence, Set
from typing import Protocol, TypeVar, TypeVarTuple

import trio

from weave.addresses import IPAddress, IPNetwork
from weave.controllers.component import Component
from weave.controllers.rpc import Body, RpcChannel, call_all_hosts
from weave.errors import EnvironmentFailure, WeaveError
from weave.features.vip import conntrack
from weave.features.vip.gossip import decode_vip
from weave.features.vip.nat_entries import (
    decode_entries,
    encode_entries,
    is_masqueraded_tcp,
    is_unused_imported_entry,
    vip_of,
)
from weave.hooks import Hook
from weave.logs import fields
from weave.mesh.service import MeshService
from weave.names import PeerName
from weave.netlink.conntrack import IPPROTO_UDP, FiveTuple, NatEntry
from weave.system.reconciler import Reconciler
from weave.wire import Plain, WireError, expect_bool, expect_bytes, expect_list, expect_str

log = logging.getLogger("weave.vip")

CONNTRACK = "conntrack"
"""The message kind of the RPC, and the capability of the routers that handle it."""
ROUND_TIMEOUT_S = 3.0
"""How long the entries may delay the move of a VIP."""
ENTRIES_PER_REQUEST = 500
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

T = TypeVar("T")
R = TypeVar("R")
Args = TypeVarTuple("Args")
Receivers = Mapping[IPAddress, Set[PeerName]]
"""The hosts that receive the packets of each VIP."""


class ConntrackThreadRunner(Protocol):
    """Calls the blocking functions of `conntrack`."""

    async def __call__(self, function: Callable[[*Args], R], /, *args: *Args) -> R:
        """Call the function without blocking the event loop."""


async def _run_sync_in_thread(function: Callable[[*Args], R], /, *args: *Args) -> R:
    return await trio.to_thread.run_sync(function, *args, abandon_on_cancel=True)


class ConnectionHandover:
    """Sends and receives the conntrack entries of VIPs that move."""

    def __init__(
        self,
        mesh: MeshService,
        me: PeerName,
        ranges: Collection[IPNetwork],
        run_in_thread: ConntrackThreadRunner = _run_sync_in_thread,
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
        self._rpc = RpcChannel(mesh, CONNTRACK, self._handle_conntrack_request)
        self._new_ingress_hosts_by_vip: dict[IPAddress, Set[PeerName]] = {}
        """The other hosts that receive the packets of each VIP, while this host may have entries for the VIP."""
        self._sent_conntrack_keys: set[tuple[PeerName, bytes]] = set()
        """The receiver and the key of each entry that the last `send_conntrack_entries` has copied."""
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
            capabilities={CONNTRACK: True},
            rejected_message_counts=lambda: self._rpc.dropped_message_counts,
        )

    def handover_capable_peers(self) -> frozenset[PeerName]:
        """Return the other reachable hosts whose routers support handovers."""
        return frozenset(
            peer.name
            for peer in self._mesh.core.peers()
            if peer.reachable and peer.name != self._local_peer and peer.features.get(CONNTRACK) is True
        )

    def owner_changed(self, vip: IPAddress, owner: PeerName) -> None:
        """Record the new owner of a VIP. This also prepares this host's entries for a failback after a failover."""
        if owner == self._local_peer:
            self._new_ingress_hosts_by_vip.pop(vip, None)
            self._vips_needing_conntrack_cleanup.add(vip)
            self._cleanup_reconciler.trigger_at(trio.current_time() + SETTLE_S)
        else:
            self._new_ingress_hosts_by_vip[vip] = {owner}
            self._vips_received_by_handover.discard(vip)
            self._refresh_reconciler.trigger()

    async def send_conntrack_entries(self, receivers: Receivers) -> None:
        """Copy this host's entries before the VIPs that it owns move."""
        for vip in receivers:
            self._imported_snat_tuples_by_vip.pop(vip, None)
        await self._send_conntrack_entries(
            receivers, is_first=True, with_copies=True, complete_vips=frozenset(self._vips_received_by_handover)
        )

    async def send_new_conntrack_entries(self, receivers: Receivers) -> None:
        """Copy the entries that are newer than the last `send_conntrack_entries`, after VIPs have moved."""
        await self._send_conntrack_entries(receivers, is_first=False, with_copies=False)
        self._sent_conntrack_keys = set()

    async def exchange_conntrack_entries(
        self, vips: Collection[IPAddress], senders: Set[PeerName], receivers: Set[PeerName], *, is_first: bool
    ) -> None:
        """Make each sender send its entries to all receivers, because ECMP may move any connection."""
        available = self.handover_capable_peers() | {self._local_peer}
        ordered = sorted(senders & available)
        targets = sorted(receivers & available)[:MAX_RECEIVERS]

        async def ask(sender: PeerName, _name: str) -> None:
            for chunk in _chunks([*vips], VIPS_PER_REQUEST):
                request: dict[str, Plain] = {
                    "send": [vip.packed for vip in chunk],
                    "to": [*targets],
                    "first": is_first,
                    "copies": sender == ordered[0],  # all senders have the same copies
                }
                await (
                    self._handle_conntrack_request(request)
                    if sender == self._local_peer
                    else self._rpc.call(sender, request)
                )

        _, errors = await call_all_hosts({sender: sender for sender in ordered}, ask, ROUND_TIMEOUT_S)
        self._log_handover_errors(errors)

    async def count_transit_connections(self) -> Counter[IPAddress]:
        """Count, for each VIP, the TCP connections that have moved but whose replies still pass this host."""
        moved = dict(self._new_ingress_hosts_by_vip)
        if not moved:
            return Counter()
        entries = await self._run_in_thread(conntrack.select_snat_to_local_ip, await self._export_entries(moved))
        closed: set[NatEntry] = set()

        async def ask(peer: PeerName, _name: str) -> None:
            for batch in _chunks([entry for entry in entries if peer in moved[vip_of(entry)]], ENTRIES_PER_REQUEST):
                reply = await self._rpc.call(peer, {"refresh": encode_entries(batch)})
                results = expect_bytes(reply.get("established"), "the states of connections", size=len(batch))
                closed.update(entry for entry, is_established in zip(batch, results, strict=True) if not is_established)

        await call_all_hosts({peer: peer for peer in self._handover_capable_receivers(moved)}, ask, ROUND_TIMEOUT_S)
        still_open = [entry for entry in entries if entry not in closed]
        await self._run_in_thread(conntrack.refresh_established_timeouts, still_open)
        return Counter(map(vip_of, still_open))

    async def _delete_entries_blocking_snat(self) -> None:
        """Clean up after the packets that the previous owner forwarded during the move."""
        if vips := frozenset(self._vips_needing_conntrack_cleanup):
            await self._run_in_thread(conntrack.delete_entries_blocking_snat, vips)
            self._vips_needing_conntrack_cleanup -= vips

    async def _refresh_conntrack_timeouts(self) -> None:
        if await self.count_transit_connections():
            self._refresh_reconciler.trigger_at(trio.current_time() + REFRESH_INTERVAL_S)

    async def _export_entries(self, vips: Collection[IPAddress]) -> list[NatEntry]:
        return await self._run_in_thread(conntrack.export_entries, frozenset(vips), self._container_ranges)

    def _handover_capable_receivers(self, receivers: Receivers) -> frozenset[PeerName]:
        return self.handover_capable_peers() & {peer for peers in receivers.values() for peer in peers}

    async def _send_conntrack_entries(
        self, receivers: Receivers, *, is_first: bool, with_copies: bool, complete_vips: Set[IPAddress] = frozenset()
    ) -> None:
        if is_first:
            self._sent_conntrack_keys = set()
        peers = self._handover_capable_receivers(receivers)
        if not peers:
            return
        deadline = trio.current_time() + ROUND_TIMEOUT_S
        try:
            with trio.fail_at(deadline):
                entries = [
                    entry
                    for entry in await self._export_entries(receivers)
                    if with_copies or not is_unused_imported_entry(entry)
                ]
        except (WeaveError, trio.TooSlowError) as exc:
            self._log_handover_errors({self._local_peer: str(exc) or "reading conntrack timed out"})
            return

        async def send_to(peer: PeerName, _name: str) -> None:
            unsent = [
                entry
                for entry in entries
                if peer in receivers[vip_of(entry)]
                and (peer, entry.packed_identity_attributes) not in self._sent_conntrack_keys
            ]
            for batch in _chunks(unsent, ENTRIES_PER_REQUEST):
                reply = await self._rpc.call(peer, {"add": encode_entries(batch)})
                if "error" in reply:
                    self._log_handover_errors({peer: expect_str(reply["error"], "an error")})
                    return
                self._sent_conntrack_keys.update((peer, entry.packed_identity_attributes) for entry in batch)
            for vips in _chunks([vip for vip in receivers if is_first and peer in receivers[vip]], VIPS_PER_REQUEST):
                complete: list[Plain] = [vip.packed for vip in vips if vip in complete_vips]
                await self._rpc.call(peer, {"incoming": [vip.packed for vip in vips], "complete": complete})

        _, errors = await call_all_hosts(
            {peer: peer for peer in peers}, send_to, max(0.0, deadline - trio.current_time())
        )
        self._log_handover_errors(errors)
        self._new_ingress_hosts_by_vip |= {vip: hosts - {self._local_peer} for vip, hosts in receivers.items()}
        self._refresh_reconciler.trigger_at(trio.current_time() + REFRESH_INTERVAL_S)

    def _log_handover_errors(self, errors: Mapping[str, str]) -> None:
        nicknames = self._mesh.core.nicknames() if errors else {}
        for peer, reason in errors.items():
            log.warning(
                "incomplete handover of a VIP's conntrack entries; open connections may be reset",
                extra=fields(host=nicknames.get(PeerName(peer)) or peer, reason=reason),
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
            self._log_handover_errors({self._local_peer: str(exc)})
            return {"error": "cannot update conntrack; see the log of that host"}

    async def _execute_conntrack_request(self, request: Body) -> Mapping[str, Plain]:
        if "add" in request:
            entries = _parse_entries(request["add"])
            await self._run_in_thread(conntrack.import_entries, entries)
            for entry in filter(is_masqueraded_tcp, entries):
                self._imported_snat_tuples_by_vip.setdefault(entry.original_destination, set()).add(
                    entry.original_tuple
                )
            if any(entry.protocol == IPPROTO_UDP and entry.is_dnat for entry in entries):
                self.on_udp_flows_imported()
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
            names = expect_list(request.get("to"), "the receivers", max_len=MAX_RECEIVERS)
            peers = frozenset(PeerName(expect_str(name, "a receiver")) for name in names)
            receivers = dict.fromkeys(_parse_vips(request["send"]), peers)
            if expect_bool(request.get("first"), "the round of a handover"):
                with_copies = expect_bool(request.get("copies"), "the flag for copies")
                await self._send_conntrack_entries(receivers, is_first=True, with_copies=with_copies)
            else:
                await self.send_new_conntrack_entries(receivers)
        else:
            raise WireError("unknown conntrack request")
        return {}


def _parse_entries(value: object) -> list[NatEntry]:
    return decode_entries(expect_bytes(value, "conntrack entries"))


def _parse_vips(value: object) -> list[IPAddress]:
    return [decode_vip(expect_bytes(vip, "a VIP")) for vip in expect_list(value, "VIPs", max_len=VIPS_PER_REQUEST)]


def _chunks(items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    return (items[start : start + size] for start in range(0, len(items), size))
