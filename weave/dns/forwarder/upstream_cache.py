"""A TTL cache of upstream DNS replies, bounded in entry count and reply size. Performs no I/O."""

from dataclasses import dataclass

from weave.dns.forwarder.relay import QuestionKey, UpstreamReply
from weave.dns.limits import MAX_CACHED_REPLIES, MAX_CACHED_REPLY_BYTES


@dataclass(frozen=True, slots=True)
class _CachedReply:
    reply: UpstreamReply
    cached_at: float


class UpstreamCache:
    """Maps DNS questions to their unexpired upstream replies."""

    def __init__(self) -> None:
        self._replies: dict[QuestionKey, _CachedReply] = {}

    def __len__(self) -> int:
        return len(self._replies)

    def get(self, key: QuestionKey, now: float) -> tuple[UpstreamReply, float] | None:
        """Return the reply to a question and its age in seconds; None if there is none or it has expired."""
        kept = self._replies.get(key)
        if kept is None:
            return None
        age = now - kept.cached_at
        if age < kept.reply.cache_ttl_s:
            return kept.reply, age
        del self._replies[key]
        return None

    def put(self, key: QuestionKey, reply: UpstreamReply, now: float) -> None:
        """Store a reply if it may be cached. If the cache is full, evict the oldest reply."""
        if reply.cache_ttl_s <= 0 or reply.is_truncated or len(reply.data) > MAX_CACHED_REPLY_BYTES:
            return
        self._replies.pop(key, None)
        if len(self._replies) >= MAX_CACHED_REPLIES:
            del self._replies[next(iter(self._replies))]
        self._replies[key] = _CachedReply(reply, now)

    def clear(self) -> None:
        """Flush the cache, because new upstream servers may answer differently."""
        self._replies.clear()
