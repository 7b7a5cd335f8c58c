"""Assign a pool's backends to hash table slots. The kernel picks one slot for each new connection. No I/O.

    slot    0       1       2       3       4       5    ...
    before  web1    web2    web3    web1    web2    web3      three backends
    after   web1    web3    web3    web1    web1    web3      web2 is removed: the other backends keep their slots

The assignment depends only on the backends. So all hosts map a connection to the same backend, and the connection
survives a VIP failover or a change of ECMP routes. A larger pool gets more slots, which keeps the shares even.

For a sticky pool, the slots place only new clients. Each backend also has a *backend ID*, which the kernel remembers
for each client (see `ruleset`). The ID is a slot number that does not depend on the other backends:

    1 | affinity group: hash of the service's name, 9 bits | hash of the backend's address, 22 bits
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from functools import lru_cache
from hashlib import blake2b
from typing import NamedTuple

from weave.model.addresses import IPAddress, IPNetwork
from weave.traffic.balancing.pools import Frontend, Pool, PoolChanges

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
STICKY_ONLY = 130
"""The slot of a sticky pool with one backend."""
FIRST_BACKEND_ID = 1 << 31
GROUP_MASK = 0xFFC00000
"""The bits of a backend ID that separate the affinity of services which share an external IP."""
BACKEND_MASK = 0x003FFFFF
CACHED_POOLS = 2048

Slots = tuple[bytes, ...]
"""The `Target.packed` of each slot."""


class HashSlotAssignment(NamedTuple):
    """The backends of one frontend, by hash table slot."""

    backend_by_slot: Slots = ()
    first_slot_number: int = 0
    """The number of the first slot. It determines how the kernel picks a slot."""
    source_ranges: tuple[IPNetwork, ...] | None = None
    sticky_backends: Slots = ()
    """The sorted backends that keep their clients; empty without session affinity."""
    affinity_group: int = 0
    """The bits that the IDs of all backends share; 0 without session affinity."""
    is_left_to_host: bool = False
    """The table neither DNATs nor rejects the frontend's connections."""

    @property
    def is_sticky(self) -> bool:
        """Return whether the frontend has session affinity, even if it has no backend."""
        return bool(self.affinity_group)

    @property
    def backend_by_number(self) -> dict[int, bytes]:
        """Return the backend of each backend ID and of each slot number."""
        by_id = {backend_id: backend for backend, backend_id in self._backend_ids.items()}
        return by_id | dict(enumerate(self.backend_by_slot, self.first_slot_number))

    @property
    def backend_id_by_slot(self) -> dict[int, int]:
        """Return the backend ID for each slot number; empty without session affinity."""
        if not (ids := self._backend_ids):
            return {}
        return {number: ids[backend] for number, backend in enumerate(self.backend_by_slot, self.first_slot_number)}

    @property
    def _backend_ids(self) -> dict[bytes, int]:
        return _assign_backend_ids(self.sticky_backends, self.affinity_group)


def assign_hash_slots(pool: Pool, client: IPAddress | None = None) -> HashSlotAssignment:
    """Assign a pool's ready backends to hash table slots.

    Pass `client` if the nftables table serves only that IP. A pool with session affinity then has a single slot.
    """
    return _assign_backends_to_hash_slots({target.packed for target in pool.active_backends}, pool, client, ())


def assign_hash_slots_for_changes(changes: PoolChanges) -> dict[Frontend, HashSlotAssignment | None]:
    """Assign the backends of each changed pool to hash table slots, for an nftables table that serves many clients."""
    return {frontend: None if pool is None else assign_hash_slots(pool) for frontend, pool in changes.items()}


def assign_pre_restart_backends(
    pool: Pool, client: IPAddress | None, before: HashSlotAssignment, reported: Collection[bytes]
) -> HashSlotAssignment:
    """Assign hash slots to the backends in `before` that no host has gossiped since this router restarted.

    This keeps a frontend working while its pool is still empty. `before` is the frontend's previous assignment, and
    `reported` has the backend addresses that have been gossiped so far. In a sticky pool that is not empty, the
    previous backends get no slots, but keep their clients.
    """
    unreported = {
        backend for backend in {*before.backend_by_slot, *before.sticky_backends} if backend[:-2] not in reported
    }
    backends = {target.packed for target in pool.active_backends} or unreported
    return _assign_backends_to_hash_slots(backends, pool, client, unreported)


def restore_assignment(backend_by_number: Mapping[int, bytes]) -> HashSlotAssignment | None:
    """Return the assignment with this `backend_by_number`; None if its slots have gaps."""
    numbers = sorted(number for number in backend_by_number if number < FIRST_BACKEND_ID)
    if not numbers or numbers[-1] - numbers[0] >= len(numbers):
        return None
    assignment = HashSlotAssignment(tuple(backend_by_number[number] for number in numbers), numbers[0])
    if numbers[0] not in (STICKY_ONLY, PINNED, *STICKY.values()):
        return assignment
    return assignment._replace(
        sticky_backends=tuple(sorted({*backend_by_number.values()})),
        affinity_group=FIRST_BACKEND_ID | max(backend_by_number) & GROUP_MASK,
    )


def _assign_backends_to_hash_slots(
    backends: Collection[bytes], pool: Pool, client: IPAddress | None, unreported: Collection[bytes]
) -> HashSlotAssignment:
    slots, first_slot_number = _fill_slots(tuple(sorted(backends)), client, is_sticky=pool.is_sticky)
    if not pool.is_sticky:
        return HashSlotAssignment(slots, first_slot_number, pool.source_ranges)
    group = FIRST_BACKEND_ID | _stable_hash(pool.service.encode()) & GROUP_MASK
    standby = (target.packed for target in pool.sticky_standby_backends)
    sticky_backends = tuple(sorted({*backends, *standby, *unreported})) if slots else ()
    return HashSlotAssignment(slots, first_slot_number, pool.source_ranges, sticky_backends, group)


def _fill_slots(backends: Slots, client: IPAddress | None, *, is_sticky: bool) -> tuple[Slots, int]:
    """Return the backend of each slot, and the number of the first slot."""
    if not backends:
        return (), 0
    if len(backends) == 1:
        return backends, STICKY_ONLY if is_sticky else ONLY
    if is_sticky and client is not None:
        return (min(backends, key=lambda backend: _stable_hash(client.packed + backend[:-2])),), PINNED
    slots = _build_backend_hash_table(backends, is_sticky)
    return slots, (STICKY if is_sticky else SPREAD)[len(slots)]


@lru_cache(maxsize=CACHED_POOLS)
def _assign_backend_ids(backends: Slots, group: int) -> dict[bytes, int]:
    """Return the ID of each backend. If two hashes collide, the later backend takes the next free ID."""
    backend_by_hash: dict[int, bytes] = {}
    for backend in backends:
        number = _stable_hash(backend[:-2])
        while number & BACKEND_MASK in backend_by_hash:
            number += 1
        backend_by_hash[number & BACKEND_MASK] = backend
    return {backend: group | number for number, backend in backend_by_hash.items()}


@lru_cache(maxsize=CACHED_POOLS)
def _build_backend_hash_table(backends: Slots, is_sticky: bool) -> Slots:
    slots = _assign_by_rendezvous_hash(backends) if is_sticky else _assign_by_maglev(backends)
    while len(slots) < min(GROWTH * len(backends), SIZES[-1]):
        slots = _grow_hash_table(slots, backends)
    return slots


def _assign_by_maglev(backends: Slots) -> Slots:
    """Assign backends to `SIZES[0]` hash table slots by Maglev hashing."""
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
