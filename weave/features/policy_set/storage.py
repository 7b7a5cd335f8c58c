"""Store this host's replica of the policy set in one row of the state file, with a runtime copy.

The runtime copy outlasts a restored or deleted state file. Without it, such a host's replica is incomplete.
"""

import logging
from dataclasses import dataclass
from pathlib import Path

from store import Store
from store.changes import Put
from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.features.policy_set.gossip import decode_set, encode_set
from weave.features.policy_set.state import PolicySet
from weave.logs import fields
from weave.wire import WireError, expect_bool, expect_bytes, expect_list, pack, unpack

log = logging.getLogger("weave.policy")

TABLE = "router.policy"
_KEY = b"set"


@dataclass(frozen=True, slots=True)
class Replica:
    """This host's copy of the policy set."""

    policies: PolicySet
    is_complete: bool
    """False until a host that has joined, or that has lost its state, has received the set."""


def _encode_replica(replica: Replica) -> bytes:
    return pack([encode_set(replica.policies), replica.is_complete])


def _decode_replica(row: bytes) -> Replica:
    policies, is_complete = expect_list(unpack(row), "the stored policy set", size=2)
    return Replica(decode_set(expect_bytes(policies, "a policy set")), expect_bool(is_complete, "its state"))


class ReplicaStorage:
    """Reads and writes the replica."""

    def __init__(self, store: Store, control_socket: Path, *, is_outdated: bool) -> None:
        """`is_outdated` means that the state file is new or a backup."""
        self._store = store
        self._is_outdated = is_outdated
        self._copies = RuntimeTable(
            control_socket, RuntimeDirectory.TABLES, TABLE, encode=_encode_replica, decode=_decode_replica
        )
        self._stored = Replica(PolicySet(), is_complete=True)
        """The replica in the state file. A host that an earlier release has set up has no row, and no set."""
        self._copied: Replica | None = None

    async def load(self) -> Replica:
        """Return the replica of the previous router process."""
        try:
            if row := (await self._store.read(TABLE)).get(_KEY):
                self._stored = _decode_replica(row)
        except WireError as exc:
            log.warning("cannot read the stored policy set; waiting for a peer's set", extra=fields(reason=exc))
            self._stored = Replica(PolicySet(), is_complete=False)
        if not self._is_outdated:
            return self._stored
        return next(iter(self._copies.read()), Replica(self._stored.policies, is_complete=False))

    async def save(self, replica: Replica) -> None:
        """Store the replica if it has changed; raise `CannotStore` if the disk does not accept it."""
        if replica != self._stored:
            await self._store.commit([Put(TABLE, _KEY, _encode_replica(replica))])
            self._stored = replica
        if replica != self._copied:
            self._copies.write(_KEY, replica)
            self._copied = replica
