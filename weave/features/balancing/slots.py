"""Assign a pool's backends to hash table slots. The kernel picks one slot for each new connection. No I/O.

    slot    0       1       2       3       4       5    ...
    before  web1    web2    web3    web1    web2    web3      three backends
    after   web1    web3    web3    web1    web1    web3      web2 is removed: the other backends keep their slots

The assignment depends only on the backends. So all hosts map a connection to the same backend, and the connection
survives a VIP failover or a change of ECMP routes. A larger pool gets more slots, which keeps the shares even.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from functools import lru_cache
from hashlib import blake2b
from typing import NamedTuple

from weave.addresses import IPAddress, IPNetwork
from weave.features.balancing.pools import Frontend, Pool, PoolChanges

SIZES = (64, 512, 4096)
"""The possible numbers of slots for a pool with several backends."""
GROWTH = 8
"""The factor between two sizes, and the minimum number of slots per backend unless the pool has the largest size."""
SPREAD = dict(zip(SIZES, (0, 512, 4096), strict=True))
"""For each size, the first of the slots that are picked per connection."""
STICKY = dict(zip(SIZES, (64, 1024, 8192), strict=True))
"""For each size, the first of the slots that are picked by the client's address."""
ONLY = 128
"""The slot of a pool with one backend."""
PINNED = 129
"""The slot of a sticky pool in the table of a single client."""
CACHED_POOLS = 2048

Slots = tuple[bytes, ...]
"""The `Target.packed` of each slot."""


class HashSlotAssignment(NamedTuple):
    """The backends of one frontend, by hash table slot."""

    backend_by_slot: Slots = ()
    first_slot_number: int = 0
    """The number of the first slot. It determines how the kernel picks a slot."""
    source_ranges: tuple[IPNetwork, ...] | None = None


def assign_hash_slots(pool: Pool, client: IPAddress | None = None) -> HashSlotAssignment:
    """Assign a pool's ready backends to hash table slots.

    Pass `client` if the nftables table serves only that IP. A pool with session affinity then uses a single backend.
    """
    return _assign_backends_to_hash_slots({target.packed for target in pool.active_backends}, pool, client)


def assign_hash_slots_for_changes(changes: PoolChanges) -> dict[Frontend, HashSlotAssignment | None]:
    """Assign the backends of each changed pool to hash table slots, for an nftables table that serves many clients."""
    return {frontend: None if pool is None else assign_hash_slots(pool) for frontend, pool in changes.items()}


def assign_pre_restart_backends(
    pool: Pool, client: IPAddress, before: HashSlotAssignment, reported: Collection[bytes]
) -> HashSlotAssignment:
    """Assign hash slots to the backends in `before` that no host has gossiped since this router restarted.

    This keeps a frontend working while its pool is still empty. `before` is the frontend's previous assignment, and
    `reported` has the backend addresses that have been gossiped so far. The backends in `pool` are ignored.
    """
    return _assign_backends_to_hash_slots(
        {slot for slot in before.backend_by_slot if slot[:-2] not in reported}, pool, client
    )


def _assign_backends_to_hash_slots(
    backends: Collection[bytes], pool: Pool, client: IPAddress | None
) -> HashSlotAssignment:
    if len(backends) <= 1:
        return HashSlotAssignment(tuple(backends), ONLY if backends else 0, pool.source_ranges)
    if pool.is_sticky and client is not None:
        return HashSlotAssignment(
            (min(backends, key=lambda backend: _stable_hash(client.packed + backend[:-2])),), PINNED, pool.source_ranges
        )
    slots = _build_backend_hash_table(tuple(sorted(backends)), pool.is_sticky)
    return HashSlotAssignment(slots, (STICKY if pool.is_sticky else SPREAD)[len(slots)], pool.source_ranges)


@lru_cache(maxsize=CACHED_POOLS)
def _build_backend_hash_table(backends: Slots, is_sticky: bool) -> Slots:
    slots = _assign_by_rendezvous_hash(backends) if is_sticky else _assign_by_maglev(backends)
    while len(slots) < min(GROWTH * len(backends), SIZES[-1]):
        slots = _grow_hash_table(slots, backends)
    return slots


def _assign_by_maglev(backends: Slots) -> Slots:
    """Assign backends to `SIZES[0]` hash table slots by Maglev hashing, as older routers do."""
    preferences = {backend: iter(_maglev_slot_permutation(backend)) for backend in backends[: SIZES[0]]}
    table: dict[int, bytes] = {}
    while len(table) < SIZES[0]:
        for backend, preference in preferences.items():
            if (free := next((slot for slot in preference if slot not in table), None)) is not None:
                table[free] = backend
    return tuple(table[slot] for slot in sorted(table))


@lru_cache(maxsize=CACHED_POOLS)
def _maglev_slot_permutation(backend: bytes) -> tuple[int, ...]:
    return tuple(sorted(range(SIZES[0]), key=lambda slot: _stable_hash(backend + slot.to_bytes(2))))


def _assign_by_rendezvous_hash(backends: Slots) -> Slots:
    """Assign backends to slots by rendezvous hashing, so that removing a backend reassigns only its own slots."""
    return tuple(
        min(backends, key=lambda backend: _stable_hash(backend[:-2] + slot.to_bytes(4))) for slot in range(SIZES[0])
    )


def _grow_hash_table(slots: Slots, backends: Slots) -> Slots:
    """Enlarge the hash table by the factor `GROWTH`, and rebalance the slots among the backends.

    Each slot is split into adjacent slots with the same backend. The kernel scales a connection's hash to the number of
    slots, so most connections keep their backend.
    """
    table = [backend for backend in slots for _ in range(GROWTH)]
    counts = Counter(table)
    share = len(table) // len(backends)
    for limit in (share, share + 1):
        for backend in backends:
            if max(counts.values()) <= limit:
                break
            for slot in _maglev_preference_list(backend, len(table)):
                if counts[backend] >= limit:
                    break
                if counts[table[slot]] > limit:
                    counts[table[slot]] -= 1
                    counts[backend] += 1
                    table[slot] = backend
    return tuple(table)


def _maglev_preference_list(backend: bytes, size: int) -> Iterator[int]:
    """Yield a backend's Maglev preference list: a permutation of all slots."""
    step, start = divmod(_stable_hash(backend), size)
    return ((start + number * (step % size | 1)) % size for number in range(size))


def _stable_hash(data: bytes) -> int:
    """Return a hash that is the same on all hosts and after restarts."""
    return int.from_bytes(blake2b(data, digest_size=8).digest())
