"""The router's persistent state: the private key, the incarnation number, and the peer addresses to dial.

`weave.ipam` stores the IPAM ring, and `weave.controllers.containers.records` stores the containers.
"""

import logging
import secrets
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from pathlib import Path

from store import Store, StoreError
from store.changes import Delete, Put
from weave.errors import LocalError
from weave.logs import fields
from weave.mesh.core import TABLES
from weave.mesh.dialing.dial_address import normalize_address
from weave.mesh.inter_cluster import InterClusterStore
from weave.mesh.keys.identity import Identity
from weave.model.names import PeerName
from weave.system.text_files import replace_file, sync_directory

SELF_TABLE = "router.self"
TARGETS_TABLE = "router.targets"
SEED_KEY = b"identity"
INCARNATION_KEY = b"incarnation"
NOTED_KEY = b"noted"
"""This row exists if each start is also recorded in the marker file (`weave.controllers.peer_state`)."""
STOPPED_KEY = b"stopped"
"""The incarnation of the last graceful stop. A copy from the running router lacks the stop of its own incarnation."""
EVIDENCE_KEY = b"earlier_network"
"""This row names the evidence of an earlier network that the router found when it created the identity."""
SEED_BYTES = 32
INCARNATION_BYTES = 4
log = logging.getLogger("weave.router")

START_SUFFIX = ".start"
STOP_SUFFIX = ".stop"
MAX_BYTES = 64


def read_marker(database: Path, suffix: str) -> dict[str, int]:
    """Return the incarnation of the latest start or stop by peer name; empty if the marker is missing or invalid.

    The file is beside the state file, and has one line: `PEER INCARNATION`. It is missing or does not match if the
    state file was restored from a backup or copied from another host. If it was copied too, peers detect the clone.
    """
    try:
        text = Path(f"{database}{suffix}").read_bytes()[:MAX_BYTES].decode()
        peer, incarnation = text.split()
        return {peer: int(incarnation)}
    except OSError, ValueError:
        return {}


def _write_marker(database: Path, suffix: str, peer: PeerName, incarnation: int) -> bool:
    """Record a start or stop in a marker file beside the state file, with fsync; return False if that fails.

    A failure is not fatal.
    """
    try:
        replace_file(Path(f"{database}{suffix}"), [f"{peer} {incarnation}\n"], 0o644, sync=True)
        sync_directory(database.parent)
    except OSError as exc:
        log.warning("cannot write a marker file in the state directory", extra=fields(reason=exc))
        return False
    return True


class StateFileOrigin(Enum):
    """Where the state file of this start comes from."""

    PREVIOUS_START = auto()
    NEW = auto()
    RESTORED_OR_COPIED = auto()
    """A backup, or another host's file. Another machine may have the same address space."""

    @property
    def is_outdated(self) -> bool:
        """Return whether the kernel or the peers may have newer state. The runtime copies then take precedence."""
        return self is not StateFileOrigin.PREVIOUS_START


@dataclass(frozen=True, slots=True)
class LocalPeerState:
    """The identity and stored state of this router."""

    identity: Identity
    incarnation: int
    """Increases with every start, so that new gossip entries supersede the entries of earlier starts."""
    dial_targets: tuple[str, ...]
    mesh_tables: Mapping[str, Mapping[bytes, bytes]]
    """The stored entries of the durable channels, and the discovered peers."""
    origin: StateFileOrigin
    inter_cluster_mesh_tables: Mapping[str, Mapping[bytes, bytes]] = field(default_factory=dict)
    """The stored entries of the inter-cluster mesh; empty unless the last router process had a `--cluster-name`."""
    state_file_loss_evidence: str = ""
    """The evidence that this host has lost an earlier state file; empty if there was none."""


async def load_local_peer_state(store: Store, database: Path | None = None, evidence: str = "") -> LocalPeerState:
    """Load or create the local identity, increment the incarnation number, and store both.

    `database` is the path of the state file. If it is given, also detect whether the state file is a backup or a copy,
    and record this start in a marker file beside the state file. `evidence` names what an earlier router left on this
    host; it is stored with a new identity, because later starts find this router's own bridge.
    """
    rows = await store.read(SELF_TABLE)
    seed = rows.get(SEED_KEY) or secrets.token_bytes(SEED_BYTES)
    if len(seed) != SEED_BYTES:
        raise LocalError(
            "the identity in the state file is damaged; restore the file from a backup, or move it away "
            "to start as a new peer (`weave rmpeer` then reclaims the old peer's addresses)"
        )
    identity = Identity.from_seed(seed)
    incarnation = int.from_bytes(rows.get(INCARNATION_KEY, b""))
    last_start = None if database is None else read_marker(database, START_SUFFIX).get(identity.public.name)
    lacks_last_start = last_start is None or last_start > incarnation
    last_stop = None if database is None else read_marker(database, STOP_SUFFIX).get(identity.public.name)
    lacks_last_stop = last_stop == last_start and last_stop != int.from_bytes(rows.get(STOPPED_KEY, b""))
    incarnation = max(incarnation, last_start or 0) + 1
    if database is not None and NOTED_KEY in rows and (lacks_last_start or lacks_last_stop):
        origin = StateFileOrigin.RESTORED_OR_COPIED
    else:
        origin = StateFileOrigin.NEW if incarnation == 1 else StateFileOrigin.PREVIOUS_START
    changes = [Put(SELF_TABLE, SEED_KEY, seed), incarnation_store_write(incarnation)]
    if SEED_KEY in rows:
        evidence = rows.get(EVIDENCE_KEY, b"").decode(errors="replace")
    elif evidence:
        changes.append(Put(SELF_TABLE, EVIDENCE_KEY, evidence.encode()))
    await store.commit(changes)
    if (
        database is not None
        and _write_marker(database, START_SUFFIX, identity.public.name, incarnation)
        and NOTED_KEY not in rows
    ):
        await store.commit([Put(SELF_TABLE, NOTED_KEY, b"")])  # only after the marker is durable
    targets = tuple(sorted(key.decode() for key in await store.read(TARGETS_TABLE)))
    mesh_tables = {table: await store.read(table) for table in TABLES}
    inter_cluster_mesh_tables = await InterClusterStore(store).read_all()
    return LocalPeerState(identity, incarnation, targets, mesh_tables, origin, inter_cluster_mesh_tables, evidence)


async def record_stop(store: Store, database: Path, state: LocalPeerState) -> None:
    """Record a graceful stop, so that the next start recognises a copy that was made while this router ran."""
    try:
        await store.commit([Put(SELF_TABLE, STOPPED_KEY, state.incarnation.to_bytes(INCARNATION_BYTES))])
    except StoreError as exc:
        log.warning("cannot record the stop in the state file", extra=fields(reason=exc))
    else:
        _write_marker(database, STOP_SUFFIX, state.identity.public.name, state.incarnation)


def incarnation_store_write(incarnation: int) -> Put:
    """Return the state file write that stores the incarnation number (the count of router starts)."""
    return Put(SELF_TABLE, INCARNATION_KEY, incarnation.to_bytes(INCARNATION_BYTES))


async def persist_dial_targets(
    store: Store, added: Iterable[str], dropped: Iterable[str], *, port: int, replace: bool = False
) -> None:
    """Persist the peer addresses that a user added or removed. Only one call may run at a time.

    An address has several spellings, such as with or without the default port. Removing an address removes
    all its spellings. Adding an address keeps only the latest spelling. If `replace` is true, only the addresses
    in `added` are kept.
    """
    texts = {normalize_address(text, port): text.strip() for text in added}
    superseded = {*texts, *(normalize_address(text, port) for text in dropped)}
    stored = {key.decode() for key in await store.read(TARGETS_TABLE)}
    kept = {text for text in stored if not replace and normalize_address(text, port) not in superseded}
    desired = kept.union(texts.values())
    if desired != stored:  # the Kubernetes agent resends the same addresses every minute
        await store.commit(
            [
                *(Delete(TARGETS_TABLE, text.encode()) for text in sorted(stored - desired)),
                *(Put(TARGETS_TABLE, text.encode(), b"") for text in sorted(desired - stored)),
            ]
        )
