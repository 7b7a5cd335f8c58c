"""Runs the IPAM state machine on trio, with a store and a clock. The router has one service per address family.

Requests and mesh events go to the state machine (the core). One task executes the core's effects in order, and another
task runs its timers. While a commit runs, the effects of later events are collected, and the next commit stores all
their changes together (group commit). No answer is sent before its changes are durable.
"""

import logging
import random
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf

import trio

from store import Store, StoreError
from store.changes import Change
from weave.errors import CannotStore, EnvironmentFailure, LocalError
from weave.ipam.bootstrap.modes import InitMode
from weave.ipam.core import IpamCore
from weave.ipam.effects import Effect, Outcome, Persist, Publish, RequestCompleted, SendTo
from weave.ipam.encoding.rows import table_names
from weave.ipam.views import IpamView
from weave.logs import RateLimit, fields
from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.model.names import PeerName

log = logging.getLogger("weave.ipam")

FULL_RETRY_S = 2.0
"""The retry interval for a commit while the disk rejects writes."""

type Submit = Callable[[IpamCore, int, float], list[Effect]]
"""A callback that submits a request to the core, given the request number and the current time."""

STATUS_INTERVAL_S = 1.0
"""The minimum interval between two log lines about the status."""

_STOPPED = "address allocation has stopped; is the router shutting down?"


class _PendingRequest:
    """A pending request to the allocator's state machine, and its outcome."""

    def __init__(self) -> None:
        self.outcome: Outcome | EnvironmentFailure = None
        self.has_outcome = False
        """Whether the core has answered; the answer is final, but perhaps not durable yet."""
        self.done = trio.Event()
        """Set when the outcome is durable."""


@dataclass(frozen=True, slots=True)
class Reservation:
    """An address allocation that is in progress."""

    decided: IPInterface | None
    """The address, if it is known already. Until it is durable, use it only on this host."""
    settled: Callable[[], Awaitable[IPInterface]]
    """Waits until the address is durable, and returns it. Cancelling the wait abandons the request."""
    abandon: Callable[[], None]
    """Cancels the request, so that `settled` raises. An address that is already assigned stays allocated."""


class IpamService:
    """Runs the address allocator of one IP range."""

    def __init__(
        self,
        *,
        me: PeerName,
        range_: IPNetwork,
        default_subnet: IPNetwork | None,
        init: InitMode,
        store: Store,
        publish: Callable[[bytes, bytes | None], None],
        send: Callable[[PeerName, bytes], None],
        rng: random.Random | None = None,
        is_copied: bool = False,
    ) -> None:
        self.core: IpamCore | None = None
        """The core; None until `run` has read the store."""
        self._make_core: Callable[[Mapping[str, Mapping[bytes, bytes]]], IpamCore] = lambda stored: IpamCore(
            me=me,
            range_=range_,
            default_subnet=default_subnet,
            init=init,
            rng=rng or random.SystemRandom(),
            stored=stored,
            is_copied=is_copied,
        )
        self._table_names = table_names(range_.version)
        self._store = store
        self._publish = publish
        self._send = send
        self._effects: deque[Effect] = deque()
        self._pending_requests: dict[int, _PendingRequest] = {}
        self._next_request_id = 1
        self._effects_queued = trio.Event()
        self._wakeup = trio.Event()
        self._next_wakeup_at = inf
        self._events_queued_before_start: list[Callable[[IpamCore, float], list[Effect]]] = []
        self._log_rate_limit = RateLimit()
        self._store_error: CannotStore | None = None
        """The error of the last commit, while the disk rejects writes."""
        self._has_stopped = False
        self._last_logged_status = ""
        self._status_logged_at = -inf

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Read the store, then run until cancelled; raise `LocalError` if the stored state is invalid.

        If the store fails, raise `EnvironmentFailure` here and in all waiting calls.
        """
        core = self._make_core({table: await self._store.read(table) for table in self._table_names})
        self.core = core
        self._queue_effects(core, core.start(trio.current_time()))
        early = self._events_queued_before_start
        self._events_queued_before_start = []
        for event in early:
            self._queue_effects(core, event(core, trio.current_time()))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._run_timers, core)
            task_status.started()
            try:
                await self._run_effects()
            finally:
                self._has_stopped = True
                self._fail_all_requests(EnvironmentFailure(_STOPPED))

    # --- requests ------------------------------------------------------------------------------------------------

    async def allocate(self, ident: str, subnet: IPNetwork | None = None) -> IPInterface:
        """Allocate and store an address for `ident`, usually a container ID. This call may block forever.

        If `subnet` is None, the address comes from the default subnet.
        """
        return await self.reserve(ident, subnet).settled()

    def reserve(self, ident: str, subnet: IPNetwork | None = None) -> Reservation:
        """Start allocating an address for `ident`, usually a container ID.

        The caller may configure the chosen address on a local interface before the allocation is on disk.
        """
        self._require_writable_store(is_known=bool(self.lookup(ident, subnet)))
        return self._submit_reservation(lambda core, request, now: core.allocate(request, ident, subnet, now))

    async def claim(self, ident: str, interface: IPInterface) -> None:
        """Allocate one specific address to `ident`, usually a container ID. This call may block forever.

        Raise `AddressTaken` if the address is in use.
        """
        await self.reserve_specific_address(ident, interface).settled()

    def reserve_specific_address(self, ident: str, interface: IPInterface) -> Reservation:
        """Start allocating one specific address; see `reserve`."""
        self._require_writable_store(is_known=interface in self.lookup(ident))
        return self._submit_reservation(
            lambda core, request, now: core.claim(request, ident, interface, now), interface
        )

    async def release(self, ident: str, address: IPAddress | None = None) -> None:
        """Release one or all addresses of `ident`, usually a container ID.

        Raise `AddressNotHeld` if `address` is not allocated to `ident`.
        """
        self._require_writable_store(is_known=not self.lookup(ident))
        await self._submit_and_wait(lambda core, request, now: core.release(request, ident, address, now))

    def start_release(self, ident: str, address: IPAddress) -> None:
        """Release an address without waiting for the disk. The release is durable before any later allocation."""
        self._require_writable_store()
        self._submit(lambda core, request, now: core.release(request, ident, address, now))

    async def prime(self) -> None:
        """Wait until the peers have agreed how to divide the IPAM range; may block forever."""
        await self._submit_and_wait(IpamCore.prime)

    async def take_over_ranges(self, peer: PeerName) -> int:
        """Take over all IP ranges of a dead peer; return the number of addresses."""
        self._require_writable_store()
        return _expect_address_count(
            await self._submit_and_wait(lambda core, request, now: core.takeover(request, peer, now))
        )

    async def hand_over(self) -> int:
        """Transfer all local IP ranges to another peer before leaving the network; return the number of addresses."""
        self._require_writable_store()
        return _expect_address_count(await self._submit_and_wait(IpamCore.hand_over))

    def lookup(self, ident: str, subnet: IPNetwork | None = None) -> list[IPInterface]:
        """Return the addresses of `ident`, in one subnet or all."""
        return self._require_core().lookup(ident, subnet)

    def owned(self) -> dict[str, list[IPInterface]]:
        """Return all addresses allocated on this host, keyed by ident (usually a container id)."""
        return self._require_core().owned()

    def view(self) -> IpamView:
        """Return a snapshot of the allocator's state for status reports."""
        return self._require_core().view()

    # --- events of the mesh ----------------------------------------------------------------------------------------

    def gossip_entries_changed(self, changes: Sequence[tuple[PeerName, bytes, bytes | None]]) -> None:
        """Process changed entries of the gossip channel `ipam`."""
        self._dispatch(lambda core, now: core.entries_changed(changes, now))

    def handle_message(self, source: PeerName, payload: bytes) -> None:
        """Process a unicast message of kind `ipam`."""
        self._dispatch(lambda core, now: core.handle_unicast(source, payload, now))

    def peers_changed(self, reachable: frozenset[PeerName], nicknames: Mapping[PeerName, str]) -> None:
        """Update the set of reachable peers and the nicknames of all known peers."""
        self._dispatch(lambda core, now: core.peers_changed(reachable, nicknames, now))

    def targets_changed(self, targets: frozenset[PeerName]) -> None:
        """Update the set of peers that the operator configured this peer to connect to."""
        self._dispatch(lambda core, now: core.targets_changed(targets, now))

    def nodes_changed(self, peers: frozenset[PeerName], ready: frozenset[PeerName]) -> None:
        """Update the set of peers that are Kubernetes nodes, and the subset whose nodes are Ready."""
        self._dispatch(lambda core, now: core.nodes_changed(peers, ready, now))

    def set_exclusions(
        self, networks: Collection[IPNetwork], fixed: Collection[IPAddress], last_resort: Collection[IPAddress] = ()
    ) -> None:
        """Exclude the subnets of isolated networks and the static IPs from automatic allocation."""
        self._dispatch(lambda core, now: core.set_exclusions(networks, fixed, now, last_resort))

    def assume_standalone(self) -> None:
        """Record that no peers are configured, so that allocation need not wait for a ring sync at startup."""
        self._dispatch(lambda core, now: core.assume_standalone(now))

    def record_remotely_used_ips(self, announced: Sequence[tuple[int, frozenset[PeerName]]]) -> None:
        """Record the addresses that remote peers announce as in use, and exclude them from allocation."""
        self._dispatch(lambda core, now: core.record_remotely_used_ips(announced, now))

    def resync(self) -> None:
        """Suspend allocation until the ring is synced with another peer; call this after a system suspend."""
        self._dispatch(lambda core, now: core.resync(now))

    def mark_state_file_stale(self, in_use: Sequence[int]) -> None:
        """Mark the state file as stale: restored from a backup, or copied to another machine.

        `in_use` lists the IPs that other peers report as in use on this host.
        """
        self._dispatch(lambda core, now: core.mark_state_file_stale(in_use, now))

    def switch_ring(self, ring_id: bytes) -> None:
        """Give up this host's solo ring, and join the ring `ring_id`."""
        self._dispatch(lambda core, now: core.switch_ring(ring_id, now))

    def set_clone_running(self, has_clone: bool) -> None:
        """Set whether a clone (another machine with this peer's key) is running."""
        self._dispatch(lambda core, now: core.clone_seen(has_clone, now))

    # --- calling the core ------------------------------------------------------------------------------------------

    def _require_core(self) -> IpamCore:
        if self.core is None:
            raise EnvironmentFailure("address allocation has not started yet")
        return self.core

    def _dispatch(self, event: Callable[[IpamCore, float], list[Effect]]) -> None:
        """Pass an event to the allocator's state machine, or queue it until the state file has been read."""
        if self.core is None:
            self._events_queued_before_start.append(event)
        else:
            self._queue_effects(self.core, event(self.core, trio.current_time()))

    def _queue_effects(self, core: IpamCore, effects: Sequence[Effect]) -> None:
        self._effects.extend(effects)
        needs_no_disk = self._store_error is not None and not any(isinstance(effect, Persist) for effect in effects)
        for effect in effects:
            if isinstance(effect, RequestCompleted) and effect.request in self._pending_requests:
                call = self._pending_requests[effect.request]
                call.outcome = effect.outcome
                call.has_outcome = True
                if needs_no_disk:
                    self._complete_request(effect.request, effect.outcome)
        if effects:
            self._effects_queued.set()
        is_report_due = trio.current_time() >= self._status_logged_at + STATUS_INTERVAL_S
        if core.deadline() < self._next_wakeup_at or is_report_due:
            self._wakeup.set()

    async def _submit_and_wait(self, submit: Submit) -> IPInterface | int | None:
        """Pass a request to the allocator and wait for the result. Cancelling the wait cancels the request.

        If an allocation is cancelled after the allocator has chosen the address, the address stays allocated. A new
        request for the same container returns that address, and `release` frees it.
        """
        return await self._wait_for_outcome(*self._submit(submit))

    def _submit(self, submit: Submit) -> tuple[int, _PendingRequest]:
        core = self._require_core()
        if self._has_stopped:  # a caller that is shielded from cancellation would wait forever
            raise EnvironmentFailure(_STOPPED)
        request = self._next_request_id
        call = _PendingRequest()
        self._next_request_id += 1
        self._pending_requests[request] = call
        self._queue_effects(core, submit(core, request, trio.current_time()))
        return request, call

    def _submit_reservation(self, submit: Submit, claimed: IPInterface | None = None) -> Reservation:
        request, call = self._submit(submit)

        async def settled() -> IPInterface:
            answer = await self._wait_for_outcome(request, call)
            address = claimed or answer
            assert not isinstance(address, int), "an allocation ends with an address"
            assert address is not None, "an allocation ends with an address"
            return address

        if call.outcome is None or isinstance(call.outcome, LocalError | EnvironmentFailure | int):
            decided = None
        else:
            decided = claimed or call.outcome
        return Reservation(decided, settled, partial(self._cancel_request, request, call))

    async def _wait_for_outcome(self, request: int, call: _PendingRequest) -> IPInterface | int | None:
        try:
            await call.done.wait()
        finally:
            self._cancel_request(request, call)
        if isinstance(call.outcome, LocalError | EnvironmentFailure):
            raise call.outcome
        return call.outcome

    def _cancel_request(self, request: int, call: _PendingRequest) -> None:
        """Cancel a request, unless the allocator has already answered it."""
        if call.has_outcome or self._pending_requests.pop(request, None) is None:
            return
        call.outcome = EnvironmentFailure("the request for this address was cancelled")
        call.done.set()
        self._dispatch(lambda core, now: core.cancel(request, now))

    # --- effects ---------------------------------------------------------------------------------------------------

    async def _run_effects(self) -> None:
        """Execute the allocator's queued I/O actions. Database writes come first, in one transaction."""
        while True:
            await self._effects_queued.wait()
            self._effects_queued = trio.Event()
            batch = list(self._effects)
            self._effects.clear()
            rows = [change for effect in batch if isinstance(effect, Persist) for change in effect.changes]
            if rows:
                await self._commit(rows)
            for effect in batch:
                self._perform_effect(effect)

    async def _commit(self, rows: Sequence[Change]) -> None:
        """Write rows to the state file, and retry for as long as the disk rejects writes.

        If the disk rejects a write, the requests that are waiting for the write fail.
        """
        try:
            while not await self._try_commit(rows):  # noqa: ASYNC110 - no event signals free disk space
                await trio.sleep(FULL_RETRY_S)
        except StoreError as exc:
            failure = EnvironmentFailure(f"cannot store the address allocation: {exc}")
            self._fail_all_requests(failure)
            raise failure from exc

    async def _try_commit(self, rows: Sequence[Change]) -> bool:
        try:
            await self._store.commit(rows)
        except CannotStore as exc:
            if self._store_error is None:
                self._store_error = exc
                self._roll_back(rows, exc)
            return False
        self._store_error = None
        return True

    def _roll_back(self, rows: Sequence[Change], failure: CannotStore) -> None:
        """Fail the requests whose results are not committed to disk, and roll back their allocations.

        The uncommitted rows stay queued. When the disk recovers, they are stored, followed by the changes that release
        the rolled-back IPs.
        """
        for request in [request for request, call in self._pending_requests.items() if call.has_outcome]:
            self._complete_request(request, failure)
        later = [change for effect in self._effects if isinstance(effect, Persist) for change in effect.changes]
        core = self._require_core()
        self._queue_effects(core, core.roll_back([*rows, *later], trio.current_time()))

    def _require_writable_store(self, *, is_known: bool = False) -> None:
        """Raise `CannotStore` while the disk rejects writes, unless the request needs no write (`is_known`)."""
        if self._store_error is not None and not is_known:
            raise type(self._store_error)(str(self._store_error))

    def _perform_effect(self, effect: Effect) -> None:
        match effect:
            case Publish(key, value):
                self._publish_entry(key, value)
            case SendTo(peer, payload):
                self._send(peer, payload)
            case RequestCompleted(request, outcome):
                self._complete_request(request, outcome)
            case Persist():
                pass

    def _publish_entry(self, key: bytes, value: bytes | None) -> None:
        """Publish a gossip entry; log a warning if the mesh rejects it, for example at the entry limit."""
        try:
            self._publish(key, value)
        except LocalError as exc:
            held_back = self._log_rate_limit.admit_log_event("publish", trio.current_time())
            if held_back is not None:
                log.warning("cannot gossip an IPAM entry to peers", extra=fields(reason=str(exc), held_back=held_back))

    def _complete_request(self, request: int, outcome: Outcome | EnvironmentFailure) -> None:
        call = self._pending_requests.pop(request, None)
        if call is not None:
            call.outcome = outcome
            call.done.set()

    def _fail_all_requests(self, failure: EnvironmentFailure) -> None:
        for request in list(self._pending_requests):
            self._complete_request(request, failure)

    # --- time ------------------------------------------------------------------------------------------------------

    async def _run_timers(self, core: IpamCore) -> None:
        """Run the allocator's timers when they expire."""
        while True:
            self._wakeup = trio.Event()
            self._next_wakeup_at = min(core.deadline(), trio.current_time() + self._log_status(core))
            with trio.move_on_at(self._next_wakeup_at):
                await self._wakeup.wait()
            if trio.current_time() >= core.deadline():
                self._queue_effects(core, core.tick(trio.current_time()))

    def _log_status(self, core: IpamCore) -> float:
        """Log the allocator's status if it has changed; return the seconds until this method should run again."""
        now = trio.current_time()
        if now < self._status_logged_at + STATUS_INTERVAL_S:
            return self._status_logged_at + STATUS_INTERVAL_S - now
        status = core.status()
        self._status_logged_at = now
        if status == self._last_logged_status:
            return inf
        level = logging.WARNING if core.view().code in ("conflict", "cloned") else logging.INFO
        self._last_logged_status = status
        log.log(level, "address allocation changed", extra=fields(status=status, range=str(core.address_range.network)))
        return STATUS_INTERVAL_S


def _expect_address_count(outcome: IPInterface | int | None) -> int:
    assert isinstance(outcome, int), "takeover and handover return the number of addresses"
    return outcome
