"""Run the sender's state machine: replicate its state, check the network, and deliver its messages."""

import logging
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from math import ceil
from random import Random

import trio

from store import Store
from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.errors import Conflict, NotFound
from weave.api.monitoring.notify import NO_RECEIVER, RECEIVER_NAME, NotifyReport, ReceiverFormat, ReceiverReport
from weave.controllers.component import Component
from weave.controllers.lww import VersionedValue
from weave.controllers.presence.view import Presence
from weave.controllers.replicated import COMPACT_INTERVAL_S, ReplicatedMap
from weave.controllers.synced import InitialGossipSync
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.features.notify import delivery
from weave.features.notify.gossip import (
    CODEC,
    PAUSE,
    PAUSE_KEY,
    RECEIVER,
    Advertisement,
    EntryKey,
    Pause,
    Receiver,
    Write,
    decode_advertisement,
)
from weave.features.notify.messages import Body, encode_body
from weave.features.notify.sender import Delivery, Instant, Sender, elect_sender
from weave.features.notify.state import NotifyState
from weave.features.notify.survey import Observations, Survey, build_survey
from weave.features.notify.url import ReceiverUrl, parse_url
from weave.logs import fields
from weave.mesh import channels
from weave.mesh.service import MeshService
from weave.model.names import PeerName
from weave.system.concurrency import gather
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.notify")

MAX_RECEIVERS = 16
"""Each host lists the receivers in its peer record."""
CHECK_TIMEOUT_S = 45.0
"""A check ends by itself within 30 s."""
ELECTION_DEBOUNCE_S = 0.2


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkView:
    """What the controller reads about the network."""

    presence: Callable[[], Presence]
    nicknames: Callable[[], Mapping[PeerName, str]]
    drained_peers: Callable[[], Collection[PeerName]]
    observe: Callable[[], Awaitable[Observations]]
    """Runs `weave check` on all hosts."""


class NotifyController:
    """Owns the receivers and incidents of the cluster, and this host's role as a sender."""

    def __init__(
        self,
        mesh: MeshService,
        store: Store,
        synced: InitialGossipSync,
        network: NetworkView,
        *,
        rng: Random,
        deliver: Callable[[ReceiverUrl, Body | None], Awaitable[None]] = delivery.deliver,
        read_unix_time: Callable[[], float] = time.time,
    ) -> None:
        self._mesh = mesh
        self._synced = synced
        self._network = network
        self._deliver = deliver
        self._read_unix_time = read_unix_time
        self._local_peer = network.presence().local_peer
        self.state = NotifyState()
        self._sender = Sender(self._local_peer, self.state, rng)
        self._advertised: Advertisement = {}
        self.replica = ReplicatedMap(mesh, self._local_peer, store, CODEC, self.state, self._on_entries_changed)
        self._reconciler = Reconciler(
            "notifications", self._reconcile, impact="notifications are not sent", debounce_s=ELECTION_DEBOUNCE_S
        )
        self._compaction = Reconciler(
            "notification entries",
            self._compact,
            impact="removed receivers stay in the state file",
            debounce_s=COMPACT_INTERVAL_S,
        )

    @property
    def components(self) -> Sequence[Component]:
        """Return the tasks and handlers that the router runs for this controller."""
        container_channels = (channels.ENDPOINTS, channels.BACKENDS, channels.SITE_CONTAINERS)
        return (
            Component(
                name="notifications",
                tasks=(self._run,),
                gossip_handlers=dict.fromkeys(container_channels, lambda _changes: self.record_change()),
                on_containers_changed=self.record_change,
                on_peers_changed=lambda _peers: self._reconciler.trigger(),
                warnings=self._warnings,
            ),
        )

    # --- commands ------------------------------------------------------------------------------------------------

    async def add(self, name: str, url: str, receiver_format: ReceiverFormat) -> list[str]:
        """Add or replace a receiver on all hosts, and return the warnings for the operator."""
        if not RECEIVER_NAME.fullmatch(name):  # the message omits the name, which may be a misplaced URL
            raise LocalError("the name of a receiver has up to 32 lower-case letters, digits, dots, - and _")
        if len({*self.state.receivers(), name}) > MAX_RECEIVERS:
            raise Conflict(f"limit of {MAX_RECEIVERS} receivers reached; remove one with `weave notify rm`")
        warnings = []
        try:
            await delivery.resolve(parse_url(url))
        except EnvironmentFailure as exc:
            warnings.append(f"this host {exc}")
        await self.replica.put((RECEIVER, name), Receiver(url, receiver_format))
        return warnings

    async def remove(self, name: str) -> None:
        """Remove a receiver and its incidents from all hosts."""
        self._require_receiver(name)
        await self.replica.put((RECEIVER, name), None)
        for key in self.state.list_orphans():
            await self.replica.put(key, None)

    async def pause(self, duration_s: int) -> None:
        """Send no message for this time; 0 ends a pause."""
        if not self.state.receivers():
            raise NotFound(NO_RECEIVER)
        await self.replica.put(PAUSE_KEY, Pause(ceil(self._read_unix_time()) + duration_s) if duration_s else None)

    async def send_test(self, name: str) -> None:
        """Send a test message or a heartbeat from this host, regardless of a pause and of the rate limit."""
        receiver = self._require_receiver(name)
        line = f"test from {self._nickname_of(self._local_peer)}: weave can send notifications to {name}"
        try:
            url = parse_url(receiver.url)
            await self._deliver(url, encode_body([line], receiver.format, url))
        except WeaveError as exc:
            raise EnvironmentFailure(f"cannot deliver to the receiver {name}: {exc}") from exc
        self._sender.clear_failure(name)
        self._reconciler.trigger()

    def report(self, *, includes_urls: bool) -> NotifyReport:
        """Return the receivers, with their senders and their open incidents."""
        unix_time, advertisements = self._read_unix_time(), self._sender.advertisements
        rows = []
        for name, receiver in self.state.receivers().items():
            sender = elect_sender(name, advertisements)
            row: ReceiverReport = {
                "Name": name,
                "Format": receiver.format,
                "Sender": "" if sender is None else self._nickname_of(sender),
                "Failing": sorted(self._nickname_of(peer) for peer in advertisements if advertisements[peer].get(name)),
                "IsRateLimited": self.state.remaining_rate_limit_s(name, unix_time) > 0,
                "Incidents": sorted({incident.display_name for incident in self.state.incidents(name).values()}),
            }
            rows.append({**row, "URL": receiver.url} if includes_urls else row)
        return {"Receivers": rows, "PausedSeconds": ceil(self.state.remaining_pause_s(unix_time))}

    def _require_receiver(self, name: str) -> Receiver:
        if (receiver := self.state.receivers().get(name)) is None:
            raise NotFound("there is no receiver with that name; to list the receivers, run `weave notify ls`")
        return receiver

    def _nickname_of(self, peer: PeerName) -> str:
        return self._network.nicknames().get(peer) or peer

    def _warnings(self) -> list[Finding]:
        failures = sorted(self._sender.failures.items())
        return [codes.NOTIFICATION_FAILED.finding(receiver=name, reason=failure.reason) for name, failure in failures]

    # --- rounds --------------------------------------------------------------------------------------------------

    def record_change(self) -> None:
        """Schedule a round on the sender, because a host or a container has changed its state."""
        if self._sender.elected_for:
            self._sender.record_change(trio.current_time())
            self._reconciler.trigger()

    def _on_entries_changed(self, keys: Sequence[EntryKey]) -> None:
        for kind, name in keys:
            if kind == RECEIVER:
                self._sender.clear_failure(name)
            if kind in (RECEIVER, PAUSE):
                self.record_change()
        self._reconciler.trigger()
        self._compaction.trigger()

    async def _run(self, task_status: trio.TaskStatus[None]) -> None:
        task_status.started()
        await self._synced.wait()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._reconciler.run)
            await trio.sleep(COMPACT_INTERVAL_S)
            await self._compaction.run()

    async def _reconcile(self) -> None:
        self._elect()
        if self._sender.is_round_due(trio.current_time()):
            await self._run_round()
            self._elect()
        self._reconciler.trigger_at(self._sender.deadline())

    def _elect(self) -> None:
        peers = (peer for peer in self._mesh.core.peers() if peer.reachable and not peer.is_self)
        self._sender.elect({peer.name: decode_advertisement(peer.features) for peer in peers}, trio.current_time())
        if (advertisement := self._sender.advertisements[self._local_peer]) != self._advertised:
            self._mesh.set_feature(channels.NOTIFY, dict(advertisement))
            self._advertised = advertisement
        if self._sender.elected_for:
            drained = [peer for peer in self._network.drained_peers() if peer in self._network.nicknames()]
            self._publish([*self.state.plan_absences(self._network.presence(), drained)])

    async def _run_round(self) -> None:
        self._sender.begin_round(trio.current_time())
        survey = await self._survey()
        if survey is not None:
            now = Instant(trio.current_time(), self._read_unix_time())
            await gather(self._send, self._sender.finish_round(survey, now))

    async def _survey(self) -> Survey | None:
        """Check the network. If the check fails, yield to the next host, and return None."""
        try:
            with trio.fail_after(CHECK_TIMEOUT_S):
                observed = await self._network.observe()
            self._elect()  # the check has taken seconds
            return build_survey(observed, self.state.absences())
        except Exception:  # a supervisor: a bug in a check must not end one sender's router after the other
            log.exception("cannot check the network for notifications")
        for name in self._sender.elected_for:
            self._sender.record_failure(name, "this host cannot run `weave check`", trio.current_time())
        return None

    async def _send(self, due: Delivery) -> None:
        try:
            url = parse_url(due.receiver.url)
            await self._deliver(url, encode_body(due.lines, due.receiver.format, url))
        except WeaveError as exc:
            log.warning("cannot deliver a notification", extra=fields(receiver=due.name, reason=exc))
            self._sender.record_failure(due.name, str(exc), trio.current_time())
            return
        self._sender.clear_failure(due.name)
        self._publish(due.writes)
        if due.lines:
            log.info("notification sent", extra=fields(receiver=due.name, changes=len(due.lines)))

    def _publish(self, writes: Iterable[Write]) -> None:
        """Write entries without waiting for the disk, so that a full disk does not repeat a message in each round."""
        for key, value in writes:
            self.replica.publish(key, VersionedValue(self.state.next_version(key), value))

    async def _compact(self) -> None:
        """Withdraw superseded entries, and delete what this host wrote before it learnt of a receiver's removal."""
        await self.replica.compact()
        written = self.state.published_by(self._local_peer)
        self._publish((key, None) for key in self.state.list_orphans() if key in written)
