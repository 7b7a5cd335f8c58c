"""Record whether Docker's containers use policy labels, for the time in which Docker cannot report any labels.

Docker serves no API while it starts containers at boot. Any of these containers may have `weave.allow`, and no other
policy may exist that would block it. So an unidentified container gets an empty value, which allows nothing, for each
policy label that some container of this host has.
"""

from collections.abc import Iterable

from store import Store
from store.changes import Change, Delete, Put
from weave.model.labels import LABELS_UNKNOWN, Labels
from weave.model.policy_labels import POLICY_LABELS

TABLE = "router.docker.policy_labels"


class PolicyLabelRecord:
    """Stores the names of the policy labels that Docker's containers have, whether they run or not."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def read_provisional_labels(self) -> dict[str, str]:
        """Return the labels for a container that Docker has not identified yet."""
        return {LABELS_UNKNOWN: "true", **dict.fromkeys(sorted(await self._read_names()), "")}

    async def add(self, labels: Labels) -> None:
        """Record the policy labels of a container that is about to start."""
        if names := labels.keys() & set(POLICY_LABELS):
            await self._commit(added=names - await self._read_names())

    async def replace(self, label_sets: Iterable[Labels]) -> None:
        """Record exactly the policy labels of these containers."""
        names = {name for labels in label_sets for name in POLICY_LABELS if name in labels}
        stored = await self._read_names()
        await self._commit(added=names - stored, removed=stored - names)

    async def _read_names(self) -> set[str]:
        rows = await self._store.read(TABLE)
        return {name for name in POLICY_LABELS if name.encode() in rows}

    async def _commit(self, added: Iterable[str], removed: Iterable[str] = ()) -> None:
        changes: list[Change] = [Put(TABLE, name.encode(), b"") for name in sorted(added)]
        changes += [Delete(TABLE, name.encode()) for name in sorted(removed)]
        if changes:
            await self._store.commit(changes)
