"""Track the connections that policies recently denied. No I/O."""

from collections import Counter, OrderedDict
from collections.abc import Reversible, Sequence
from dataclasses import dataclass
from typing import NamedTuple, NotRequired, TypedDict

from weave.model.addresses import IPAddress
from weave.model.quota import order_by_quota
from weave.npc.policy.model import Direction

KEPT_S = 3600.0
MAX_DENIALS = 2000
"""Untrusted clients choose the addresses and ports. So the busiest clients keep only their latest denials."""
EVICTION_BATCH = 200
MAX_PROBES = 1000
"""Each probe of `weave check` has its own entry. A separate limit keeps probes from evicting other denials."""
MAX_REQUESTS = 200
MAX_REQUEST_CHARACTERS = 80


class DeniedAttempt(NamedTuple):
    """A denied connection attempt, and the policies that denied it."""

    source: IPAddress
    destination: IPAddress
    protocol: str
    port: int
    denying_policy_names: str
    """The names of the policies; empty if unknown."""
    direction: Direction | None
    http_method_and_path: str = ""
    """The method and path, if HTTP rules denied a request."""
    probe_id: int = 0
    """Not 0 if the packet claims to be a probe of `weave check`. `weave.features.flows.probes` verifies the claim."""
    container_ids: tuple[str, str] = ("", "")
    """The containers that had the source and the destination at that time; empty for an IP without a known owner."""


class DenialReport(TypedDict):
    """The denied connections from one client to one port, as JSON."""

    source: str
    destination: str
    protocol: str
    port: int
    policy: str
    direction: str
    connections: int
    seconds_ago: float
    source_container: NotRequired[str]
    destination_container: NotRequired[str]
    request: NotRequired[str]
    probe_id: NotRequired[int]


@dataclass(slots=True)
class _DenialStats:
    connection_count: int = 0
    last_source_port: int = 0
    last_seen_at: float = 0.0


class DenialLog:
    """A bounded list of denied connections."""

    def __init__(self) -> None:
        self._stats_by_attempt: OrderedDict[DeniedAttempt, _DenialStats] = OrderedDict()
        """The counts, with the most recent denial last."""
        self._entry_count_by_http_request: Counter[str] = Counter()
        """The number of denial entries for each HTTP request (method and path)."""
        self._stats_by_probe: OrderedDict[DeniedAttempt, _DenialStats] = OrderedDict()

    def add(self, attempt: DeniedAttempt, source_port: int, now: float) -> None:
        """Count a denied packet or request; retransmissions from the same source port count once."""
        if attempt.probe_id:
            self._add_probe(attempt, now)
            return
        self._expire_denials(now)
        if attempt.http_method_and_path:
            attempt = attempt._replace(
                http_method_and_path=self._truncate_or_group_request(attempt.http_method_and_path)
            )
        if attempt not in self._stats_by_attempt:
            self._entry_count_by_http_request[attempt.http_method_and_path] += 1
        count = self._stats_by_attempt.setdefault(attempt, _DenialStats())
        if attempt.http_method_and_path or not count.connection_count or count.last_source_port != source_port:
            count.connection_count += 1
        count.last_source_port = source_port
        count.last_seen_at = now
        self._stats_by_attempt.move_to_end(attempt)
        if len(self._stats_by_attempt) > MAX_DENIALS:
            for excess in _select_excess(self._stats_by_attempt):
                self._evict(excess)

    def _add_probe(self, attempt: DeniedAttempt, now: float) -> None:
        self._stats_by_probe[attempt] = _DenialStats(connection_count=1, last_seen_at=now)
        self._stats_by_probe.move_to_end(attempt)
        if len(self._stats_by_probe) > MAX_PROBES:
            for excess in _select_excess(self._stats_by_probe):
                del self._stats_by_probe[excess]

    def _truncate_or_group_request(self, request: str) -> str:
        """Return the truncated text under which a denied HTTP request is recorded.

        Once `MAX_REQUESTS` distinct requests are recorded, return "other requests" for any new request.
        """
        shown = request[:MAX_REQUEST_CHARACTERS]
        is_full = len(self._entry_count_by_http_request) - ("" in self._entry_count_by_http_request) >= MAX_REQUESTS
        return "other requests" if is_full and shown not in self._entry_count_by_http_request else shown

    def _expire_denials(self, now: float) -> None:
        while self._stats_by_attempt and now - next(iter(self._stats_by_attempt.values())).last_seen_at > KEPT_S:
            self._evict(next(iter(self._stats_by_attempt)))

    def _evict(self, attempt: DeniedAttempt) -> None:
        del self._stats_by_attempt[attempt]
        self._entry_count_by_http_request[attempt.http_method_and_path] -= 1
        if not self._entry_count_by_http_request[attempt.http_method_and_path]:
            del self._entry_count_by_http_request[attempt.http_method_and_path]

    def recent_denials(self, now: float, since_s: float) -> Sequence[DenialReport]:
        """Return the denials of the last `since_s` seconds, and drop expired ones."""
        self._expire_denials(now)
        return [
            _build_report(attempt, count, now)
            for attempt, count in (*self._stats_by_attempt.items(), *self._stats_by_probe.items())
            if now - count.last_seen_at <= min(since_s, KEPT_S)
        ]


def _select_excess(attempts: Reversible[DeniedAttempt]) -> list[DeniedAttempt]:
    """Return the oldest attempts of the busiest clients. The external clients of one server share a quota."""
    ordered = order_by_quota([*reversed(attempts)], lambda attempt: attempt.container_ids[0] or attempt.destination)
    return ordered[-EVICTION_BATCH:]


def _build_report(attempt: DeniedAttempt, count: _DenialStats, now: float) -> DenialReport:
    report: DenialReport = {
        "source": str(attempt.source),
        "destination": str(attempt.destination),
        "protocol": attempt.protocol.lower(),
        "port": attempt.port,
        "policy": attempt.denying_policy_names,
        "direction": "" if attempt.direction is None else attempt.direction.value,
        "connections": count.connection_count,
        "seconds_ago": round(now - count.last_seen_at, 1),
    }
    if any(attempt.container_ids):
        report["source_container"], report["destination_container"] = attempt.container_ids
    if attempt.http_method_and_path:
        report["request"] = attempt.http_method_and_path
    if attempt.probe_id:
        report["probe_id"] = attempt.probe_id
    return report
