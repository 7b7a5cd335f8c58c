"""Store this host's replica of the policy set and its local policies in the state file, with runtime copies.

The runtime copy outlasts a restored or deleted state file. Without it, such a host's replica is incomplete.
"""

import zlib
from dataclasses import dataclass, field, replace
from pathlib import Path

from store import Store
from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.features.policy.policy_set.gossip import (
    MAX_DECODED_BYTES,
    MAX_ENCODED_BYTES,
    MAX_ROWS,
    decode_set,
    encode_set,
    unpack_compressed,
)
from weave.features.policy.policy_set.local_policies import LocalPolicies, ReplacedPolicy
from weave.features.policy.policy_set.state import PolicySet
from weave.schema import BOOL, BYTES, list_of, map_of, row_of, text
from weave.wire import WireError

TABLE = "router.policy"
_KEY = "set"
_LOCAL_KEY = "local"


@dataclass(frozen=True, slots=True)
class Replica:
    """This host's copy of the policy set."""

    policies: PolicySet
    is_complete: bool
    """False until a host that has joined, or that has lost its state, has received the set."""
    local: LocalPolicies = field(default_factory=LocalPolicies)


_TEXT = text(MAX_DECODED_BYTES)
_REPLACED = list_of(row_of(ReplacedPolicy, name=_TEXT, was_applied_here=BOOL, manifest=_TEXT), MAX_ROWS)
_LOCAL = row_of(LocalPolicies, manifests=map_of(_TEXT, max_len=MAX_ROWS), replaced=_REPLACED, is_joining=BOOL)
_REPLICA = row_of(Replica, policies=BYTES.convert(decode_set, encode_set), is_complete=BOOL)


def encode_local_policies(local: LocalPolicies) -> bytes:
    """Return the row of the local policies, which is empty if there are none; raise `WireError` if it is too large."""
    if local == LocalPolicies():
        return b""
    plain = _LOCAL.pack(local)
    row = zlib.compress(plain)
    if len(row) > MAX_ENCODED_BYTES or len(plain) > MAX_DECODED_BYTES:
        raise WireError("this host's local policies would be too large; remove some with `weave policy rm`")
    return row


def _decode_local_policies(row: bytes) -> LocalPolicies:
    return _LOCAL.decode(unpack_compressed(row), "the local policies")


# Without its row, a host that has no peer would enforce no policy.
REPLICA = StoredTable(TABLE, TEXT_KEY, _REPLICA.pack, _REPLICA.unpack, InvalidRow.FAIL)
LOCAL_POLICIES = StoredTable(TABLE, TEXT_KEY, encode_local_policies, _decode_local_policies, InvalidRow.FAIL)


def _differs_in_set(first: Replica, second: Replica) -> bool:
    """Return whether two replicas need different rows of `REPLICA`, which are costly to encode."""
    return (first.policies, first.is_complete) != (second.policies, second.is_complete)


class ReplicaStorage:
    """Reads and writes the replica."""

    def __init__(self, store: Store, control_socket: Path, *, is_outdated: bool) -> None:
        """`is_outdated` means that the state file is new or a backup."""
        self._store = store
        self._is_outdated = is_outdated
        self._copies = RuntimeTable(
            control_socket, RuntimeDirectory.TABLES, TABLE, encode=_REPLICA.pack, decode=_REPLICA.unpack
        )
        self._local_copies = RuntimeTable(
            control_socket,
            RuntimeDirectory.TABLES,
            f"{TABLE}_local",
            encode=encode_local_policies,
            decode=_decode_local_policies,
        )
        self._stored = Replica(PolicySet(), is_complete=True)
        """The replica in the state file. A host that an earlier release has set up has no row, and no set."""
        self._copied: Replica | None = None

    async def load(self) -> Replica:
        """Return the replica of the previous router process."""
        self._stored = await REPLICA.get(self._store, _KEY) or self._stored
        if local := await LOCAL_POLICIES.get(self._store, _LOCAL_KEY):
            self._stored = replace(self._stored, local=local)
        if not self._is_outdated:
            return self._stored
        if copies := self._copies.read():
            return replace(copies[0], local=next(iter(self._local_copies.read()), LocalPolicies()))
        return replace(self._stored, is_complete=False)

    async def save(self, replica: Replica) -> None:
        """Store the replica if it has changed; raise `CannotStore` if the disk does not accept it."""
        if replica != self._stored:
            has_local = replica.local != LocalPolicies()
            local = LOCAL_POLICIES.put(_LOCAL_KEY, replica.local) if has_local else LOCAL_POLICIES.delete(_LOCAL_KEY)
            shared = [REPLICA.put(_KEY, replica)] if _differs_in_set(replica, self._stored) else []
            await self._store.commit([*shared, local])
            self._stored = replica
        if replica != self._copied:
            self._local_copies.write(_LOCAL_KEY.encode(), replica.local)
            if self._copied is None or _differs_in_set(replica, self._copied):
                self._copies.write(_KEY.encode(), replica)
            self._copied = replica
