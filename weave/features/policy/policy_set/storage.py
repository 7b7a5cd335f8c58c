"""Store this host's replica of the policy set and its local policies in the state file, with runtime copies.

The runtime copy outlasts a restored or deleted state file. Without it, such a host's replica is incomplete.
"""

import logging
import zlib
from dataclasses import dataclass, field, replace
from pathlib import Path

from store import Store
from store.changes import Delete, Put
from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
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
from weave.logs import fields
from weave.wire import WireError, expect_bool, expect_bytes, expect_list, expect_map, expect_str, pack, unpack

log = logging.getLogger("weave.policy")

TABLE = "router.policy"
_KEY = b"set"
_LOCAL_KEY = b"local"


@dataclass(frozen=True, slots=True)
class Replica:
    """This host's copy of the policy set."""

    policies: PolicySet
    is_complete: bool
    """False until a host that has joined, or that has lost its state, has received the set."""
    local: LocalPolicies = field(default_factory=LocalPolicies)


def encode_local_policies(local: LocalPolicies) -> bytes:
    """Return the row of the local policies, which is empty if there are none; raise `WireError` if it is too large."""
    if local == LocalPolicies():
        return b""
    plain = pack([local.manifests, local.replaced, local.is_joining])
    row = zlib.compress(plain)
    if len(row) > MAX_ENCODED_BYTES or len(plain) > MAX_DECODED_BYTES:
        raise WireError("this host's local policies would be too large; remove some with `weave policy rm`")
    return row


def _decode_local_policies(row: bytes) -> LocalPolicies:
    manifests, replaced, is_joining = expect_list(unpack_compressed(row), "the local policies", size=3)
    rows = [expect_list(entry, "a policy", size=3) for entry in expect_list(replaced, "policies", max_len=MAX_ROWS)]
    return LocalPolicies(
        {name: _expect_text(text) for name, text in expect_map(manifests, "manifests").items()},
        tuple(
            ReplacedPolicy(_expect_text(name), expect_bool(here, "a flag"), _expect_text(text))
            for name, here, text in rows
        ),
        expect_bool(is_joining, "a flag"),
    )


def _expect_text(value: object) -> str:
    return expect_str(value, "a name or a manifest", max_len=MAX_DECODED_BYTES)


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
        try:
            rows = await self._store.read(TABLE)
            if row := rows.get(_KEY):
                self._stored = _decode_replica(row)
            if row := rows.get(_LOCAL_KEY):
                self._stored = replace(self._stored, local=_decode_local_policies(row))
        except WireError as exc:
            log.warning("cannot read the stored policy set; waiting for a peer's set", extra=fields(reason=exc))
            self._stored = Replica(PolicySet(), is_complete=False)
        if not self._is_outdated:
            return self._stored
        if copies := self._copies.read():
            return replace(copies[0], local=next(iter(self._local_copies.read()), LocalPolicies()))
        return replace(self._stored, is_complete=False)

    async def save(self, replica: Replica) -> None:
        """Store the replica if it has changed; raise `CannotStore` if the disk does not accept it."""
        if replica != self._stored:
            row = encode_local_policies(replica.local)
            local = Put(TABLE, _LOCAL_KEY, row) if row else Delete(TABLE, _LOCAL_KEY)
            await self._store.commit([Put(TABLE, _KEY, _encode_replica(replica)), local])
            self._stored = replica
        if replica != self._copied:
            self._local_copies.write(_LOCAL_KEY, replica.local)
            self._copies.write(_KEY, replica)
            self._copied = replica
