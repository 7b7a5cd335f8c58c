"""Remember the DNS names that the local cluster has had, so that they never fall back to another cluster.

While the local `db` restarts, or its router is down, `db.weave.local` must not resolve to the `db` of another site. The
names are stored, because a restarted router receives no names from a host whose router is down.
"""

from heapq import nlargest

import trio

from store import Store
from store.changes import Delete, Put
from weave.controllers.component import Component
from weave.controllers.disk import BackgroundStoreWriter
from weave.dns.records.record_store import RecordStore
from weave.system.reconciler import Reconciler

TABLE = "router.local_names"
REMEMBER_S = 86400.0
"""How long a name stays local after its last record is gone: long enough to repair a host."""
MAX_REMOVED_NAMES = 10_000
"""The limit on remembered names without a record. The oldest are forgotten first."""
DEBOUNCE_S = 0.5
RESYNC_S = 600.0


class LocalDnsNameHistory:
    """Tracks the current and the recent names of the local cluster. A restart of the router restarts their timers."""

    def __init__(self, record_store: RecordStore, store: Store, persister: BackgroundStoreWriter) -> None:
        self._record_store = record_store
        self._store = store
        self._background_writer = persister
        self._current_names: set[str] = set()
        self._removal_time_by_name: dict[str, float] = {}
        self._reconciler = Reconciler(
            "local names",
            self._reconcile,
            debounce_s=DEBOUNCE_S,
            resync_s=RESYNC_S,
            impact="local names may resolve to other clusters",
        )
        record_store.on_named.subscribe(lambda _address: self._reconciler.trigger())

    @property
    def component(self) -> Component:
        """Return the recovery and the task. List the component before the DNS server."""
        return Component(name="local names", restore_state=self._load_stored_names, tasks=(self._reconciler.run,))

    async def _load_stored_names(self) -> None:
        stored = (key.decode(errors="replace") for key in await self._store.read(TABLE))
        self._removal_time_by_name = dict.fromkeys(stored, trio.current_time())
        self._record_store.joined.set_local_names(self._removal_time_by_name.keys())

    async def _reconcile(self) -> None:
        now = trio.current_time()
        before = self._current_names | self._removal_time_by_name.keys()
        current = self._record_store.non_isolated_names()
        removed_at = {name: self._removal_time_by_name.get(name, now) for name in before - current}
        recent = nlargest(MAX_REMOVED_NAMES, removed_at.items(), key=lambda removal: (removal[1], removal[0]))
        self._current_names = current
        self._removal_time_by_name = {name: since for name, since in recent if now < since + REMEMBER_S}
        names = current | self._removal_time_by_name.keys()
        if names == before:
            return
        self._record_store.joined.set_local_names(names)
        self._record_store.joined_clusters_changed()
        self._background_writer.enqueue(
            [
                *(Put(TABLE, name.encode(), b"") for name in sorted(names - before)),
                *(Delete(TABLE, name.encode()) for name in sorted(before - names)),
            ]
        )
