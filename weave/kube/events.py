"""Create Kubernetes events, deduplicated across the cluster.

Several nodes may report the same event. An event's name contains a hash of its message and of the object's generation,
so the API server accepts the first copy and rejects the others. Events over the rate limit are dropped.
"""

import hashlib
import logging
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime

import trio

from weave.kube import limits
from weave.kube.client import KubeClient
from weave.kube.failure import CONFLICT, ApiFailure
from weave.kube.resource import EVENTS, Object, as_text, metadata
from weave.logs import RateLimit, fields

log = logging.getLogger("weave.kube")

MAX_WAITING = 100
MAX_NAME_CHARS = 200
HASH_BYTES = 8
FALLBACK_NAMESPACE = "default"
"""The namespace for events about cluster-scoped objects."""


@dataclass(frozen=True, slots=True)
class KubeEvent:
    """A Kubernetes event about one `metadata.generation` of an object."""

    involved_object: Object
    reason: str
    message: str
    is_type_normal: bool = False
    """The event has type Normal instead of Warning."""
    dedup_nonce: str = ""
    """Distinguishes repeated events that have the same message."""


def build_event_object(event: KubeEvent, component: str, host: str, now: str) -> Mapping[str, object]:
    """Return the Event object to create; `now` is an RFC 3339 timestamp."""
    subject = event.involved_object
    meta = metadata(event.involved_object)
    name = as_text(meta.get("name"))
    namespace = as_text(meta.get("namespace"))
    uid = as_text(meta.get("uid"))
    content = f"{uid}\0{meta.get('generation')}\0{event.message}{event.dedup_nonce}".encode()
    home = namespace or FALLBACK_NAMESPACE
    return {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {
            "name": f"{name[:MAX_NAME_CHARS]}.{hashlib.blake2b(content, digest_size=HASH_BYTES).hexdigest()}",
            "namespace": home,
        },
        "involvedObject": {
            "apiVersion": as_text(subject.get("apiVersion")),
            "kind": as_text(subject.get("kind")),
            "name": name,
            **({"namespace": namespace} if namespace else {}),
            "uid": uid,
            "resourceVersion": as_text(meta.get("resourceVersion")),
        },
        "type": "Normal" if event.is_type_normal else "Warning",
        "reason": event.reason,
        "message": event.message[: limits.MAX_EVENT_MESSAGE],
        "source": {"component": component, "host": host},
        "reportingComponent": component,
        "reportingInstance": host,
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    }


class EventRecorder:
    """Creates events one at a time, with a rate limit."""

    def __init__(self, client: KubeClient, component: str, host: str) -> None:
        """Create the poster. `component` and `host` appear as the source of each Kubernetes event."""
        self._client = client
        self._component = component
        self._host = host
        self._rate_limit = RateLimit(limits.EVENT_BURST, limits.EVENT_INTERVAL_S)
        self._send, self._receive = trio.open_memory_channel[KubeEvent](MAX_WAITING)

    def enqueue(self, event: KubeEvent) -> bool:
        """Queue an event without blocking; return False if the queue is full or the event is rate-limited."""
        if self._rate_limit.admit_log_event(event.reason, trio.current_time()) is None:
            _log_drop(event, "rate limit")
            return False
        try:
            self._send.send_nowait(event)
        except trio.WouldBlock:
            _log_drop(event, "the queue is full")
            return False
        return True

    async def run(self) -> None:
        """Create the queued events; never returns."""
        async for event in self._receive:
            body = build_event_object(
                event, self._component, self._host, datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
            )
            try:
                with trio.fail_after(limits.REQUEST_DEADLINE_S):
                    await self._client.create(EVENTS.path(as_text(metadata(body).get("namespace"))), body)
            except (ApiFailure, trio.TooSlowError) as failure:
                if not (isinstance(failure, ApiFailure) and failure.status == CONFLICT):
                    _log_drop(event, str(failure) or "timed out")


def _log_drop(event: KubeEvent, cause: str) -> None:
    log.info("dropped a Kubernetes event", extra=fields(event=event.reason, reason=cause))
