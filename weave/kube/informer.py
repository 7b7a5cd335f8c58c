"""The cache of Kubernetes objects: applies watch events and provides consistent snapshots.

    list_and_watch ──> Informer.apply ──> subscribers, which trigger their reconcilers ──> Informer.snapshot

A snapshot never changes. A reconcile pass takes one snapshot and keeps using it across awaits and in threads, so an
object cannot disappear halfway through the pass. A change during the pass triggers the next pass.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType

from weave.kube.reflector import Change, InitialListDone, ObjectDeleted, ObjectUpserted, WatchHealth
from weave.kube.resource import Object


@dataclass(frozen=True, slots=True)
class ObjectUpdate[T]:
    """The change of one object; `old` is None for an addition, and `new` is None for a deletion."""

    key: str
    old: T | None
    new: T | None

    @property
    def old_and_new_values(self) -> list[T]:
        """Return the old and the new value, omitting a value that is None."""
        return [value for value in (self.old, self.new) if value is not None]


class Informer[T]:
    """Caches the objects of one kind by `namespace/name`."""

    def __init__(self, parse: Callable[[Object], T | None], index: Callable[[T], str] | None = None) -> None:
        """Create the cache. `parse` converts each object (None skips it); `index` computes its index keys."""
        self.is_synced = False
        """The initial list is complete. Until then, an object that is missing from the cache may still exist."""
        self.denial = ""
        """The error with which the API server denies the watch; empty if it does not."""
        self._parse = parse
        self._index_function = index
        self._objects: dict[str, T] = {}
        self._index: dict[str, set[str]] = {}
        self._snapshot: Mapping[str, T] | None = None
        self._subscribers: list[Callable[[Sequence[ObjectUpdate[T]]], None]] = []

    def subscribe(self, subscriber: Callable[[Sequence[ObjectUpdate[T]]], None]) -> None:
        """Call `subscriber` after each batch of watch events that changes the cache.

        `subscriber` is also called when the initial list of objects is complete.
        """
        self._subscribers.append(subscriber)

    def snapshot(self) -> Mapping[str, T]:
        """Return an immutable view of the current objects. The cache is copied only if it has changed."""
        if self._snapshot is None:
            self._snapshot = MappingProxyType(dict(self._objects))
        return self._snapshot

    def lookup_by_index(self, index: str) -> list[T]:
        """Return the current objects that have this index value, sorted by key."""
        return [self._objects[key] for key in sorted(self._index.get(index, ()))]

    async def apply(self, changes: Sequence[Change]) -> None:
        """Apply a batch of changes from `list_and_watch` atomically: no other task can see a partial batch."""
        was_synced = self.is_synced
        updates: list[ObjectUpdate[T]] = []
        for change in changes:
            match change:
                case ObjectUpserted(key, value):
                    updates += self._set_object(key, self._parse(value))
                case ObjectDeleted(key):
                    updates += self._set_object(key, None)
                case InitialListDone():
                    self.is_synced = True
                case WatchHealth():
                    self.denial = change.message if change.is_denied else ""
        if updates or self.is_synced != was_synced:
            for subscriber in self._subscribers:
                subscriber(updates)

    def _set_object(self, key: str, new: T | None) -> list[ObjectUpdate[T]]:
        old = self._objects.get(key)
        if old == new:
            return []
        self._snapshot = None
        if new is None:
            del self._objects[key]
        else:
            self._objects[key] = new
        if self._index_function is not None and old is not None:
            index = self._index_function(old)
            self._index[index].remove(key)
            if not self._index[index]:
                del self._index[index]
        if self._index_function is not None and new is not None:
            self._index.setdefault(self._index_function(new), set()).add(key)
        return [ObjectUpdate(key, old, new)]


def identity_parser(value: Object) -> Object:
    """Return the object unchanged. This is the parser for an informer that caches whole objects."""
    return value
