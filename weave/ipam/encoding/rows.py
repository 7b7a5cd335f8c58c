"""Encodes and validates the rows that store the IPAM state.

    ipam.ring    key: as in gossip       value: as in gossip       all known ranges of the ring
    ipam.used    key: the address        value: [ident, prefix]    the user of each address on this host, or
                                                                   "weave:reserved <peer>"
    ipam.seed    key: "seed"             value: as in gossip       the initial allocation
                 key: "shared"           no value                  this peer created the ring alone, and has had a peer
                 key: "claiming"         no value                  this peer still claims addresses of its solo ring
    ipam.paxos   key: "vote"             value: as in gossip       the local vote, until the initial allocation is known

An IPv6 ring has its own tables (`ipam6.`). Only this peer writes the rows. An invalid row therefore means that the file
is corrupt or belongs to another configuration. Starting with such a file could allocate addresses twice, so it is an
error.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from store.changes import Change, Delete, Put
from weave import wire
from weave.errors import LocalError, RemoteError
from weave.ipam.blocks import AllocationRange
from weave.ipam.bootstrap.initial_allocation import InitialAllocation
from weave.ipam.bootstrap.paxos import Vote
from weave.ipam.encoding import codec, entries
from weave.ipam.limits import MAX_IDENT_CHARS
from weave.ipam.ring import OwnedRange
from weave.ipam.space import Allocation
from weave.model.addresses import IPNetwork
from weave.model.names import PeerName, parse_peer_name

RESERVED = "weave:reserved "
"""The ident prefix that marks an address as reserved; the name of the peer follows it."""
SEED_KEY = b"seed"
SHARED_KEY = b"shared"
CLAIMING_KEY = b"claiming"
VOTE_KEY = b"vote"


@dataclass(frozen=True, slots=True)
class StoredIpamState:
    """The IPAM state that is loaded from the state file at startup."""

    initial_allocation: InitialAllocation | None
    ranges: tuple[OwnedRange, ...]
    allocations: tuple[tuple[int, Allocation], ...]
    reservations: tuple[tuple[int, PeerName], ...]
    vote: Vote | None
    is_shared: bool = False
    is_claiming: bool = False


def table_names(family: int) -> tuple[str, str, str, str]:
    """Return the names of the four database tables: ring, used addresses, initial allocation and Paxos vote."""
    prefix = "ipam" if family == 4 else "ipam6"
    return f"{prefix}.ring", f"{prefix}.used", f"{prefix}.seed", f"{prefix}.paxos"


class IpamRowCodec:
    """Encodes IPAM state changes as database rows, and loads the stored state."""

    def __init__(self, address_range: AllocationRange) -> None:
        self.store_table_names = table_names(address_range.family)
        self._address_range = address_range
        self._key_codec = entries.GossipKeyCodec(address_range)
        self._ring, self._used, self._seed, self._paxos = self.store_table_names

    def put_range(self, ring_id: bytes, range_: OwnedRange) -> Change:
        """Return the database write that stores an IPAM ring record."""
        return Put(self._ring, self._key_codec.range_key(range_.block), entries.encode_range(ring_id, range_))

    def put_allocation(self, address: int, allocation: Allocation) -> Change:
        """Return the database write that stores the allocation of an address."""
        value = wire.pack([allocation.owner_id, allocation.prefix_length])
        return Put(self._used, address.to_bytes(self._address_range.address_bytes), value)

    def put_reservation(self, address: int, peer: PeerName) -> Change:
        """Return the database write that reserves an IP for another peer."""
        return self.put_allocation(address, Allocation(f"{RESERVED}{peer}", self._address_range.address_bits))

    def delete_address(self, address: int) -> Change:
        """Return the database write that deletes the allocation or reservation of an address."""
        return Delete(self._used, address.to_bytes(self._address_range.address_bytes))

    def allocations_in_changes(self, changes: Iterable[Change]) -> list[tuple[int, Allocation]]:
        """Return the addresses that these database writes would store as in use, each with its allocation."""
        return [
            self._read_allocation(change.key, change.value)
            for change in changes
            if isinstance(change, Put) and change.table == self._used
        ]

    def put_initial_allocation(self, initial: InitialAllocation) -> Iterable[Change]:
        """Return the database writes that store the initial allocation and delete the obsolete Paxos vote."""
        return Put(self._seed, SEED_KEY, codec.encode_initial_allocation(initial)), Delete(self._paxos, VOTE_KEY)

    def put_shared(self) -> Change:
        """Return the database write that records that this peer has had a peer."""
        return Put(self._seed, SHARED_KEY, b"")

    def set_claiming(self, is_claiming: bool) -> Change:
        """Return the database write that records whether this peer still claims addresses of its solo ring."""
        return Put(self._seed, CLAIMING_KEY, b"") if is_claiming else Delete(self._seed, CLAIMING_KEY)

    def put_vote(self, vote: Vote) -> Change:
        """Return the database write that stores this peer's Paxos vote."""
        return Put(self._paxos, VOTE_KEY, codec.encode_vote(self._address_range.network, vote))

    def read(self, tables: Mapping[str, Mapping[bytes, bytes]]) -> StoredIpamState:
        """Return the stored state; raise `LocalError` if it is damaged or belongs to another range."""
        try:
            return self._decode_tables(tables)
        except RemoteError as exc:
            raise LocalError(
                f"the address allocation in the state file is damaged ({exc}); restore the file from a backup, or run "
                "`weave reset` here and then `weave rmpeer` for this peer on another host"
            ) from exc

    def _decode_tables(self, tables: Mapping[str, Mapping[bytes, bytes]]) -> StoredIpamState:
        seed_rows = tables.get(self._seed, {})
        seed = seed_rows.get(SEED_KEY)
        initial = None if seed is None else codec.decode_initial_allocation(self._address_range, seed)
        if initial is not None:
            self._require_same_ipam_range(initial.network)
        users = [self._read_allocation(key, value) for key, value in sorted(tables.get(self._used, {}).items())]
        used = tuple(pair for pair in users if not pair[1].owner_id.startswith(RESERVED))
        reserved = tuple(
            (address, parse_peer_name(allocation.owner_id.removeprefix(RESERVED)))
            for address, allocation in users
            if allocation.owner_id.startswith(RESERVED)
        )
        vote = self._read_vote(tables.get(self._paxos, {}).get(VOTE_KEY))
        return StoredIpamState(
            initial,
            tuple(self._read_ranges(initial, tables.get(self._ring, {}))),
            used,
            reserved,
            vote,
            is_shared=SHARED_KEY in seed_rows,
            is_claiming=CLAIMING_KEY in seed_rows,
        )

    def _require_same_ipam_range(self, stored: IPNetwork) -> None:
        if stored != self._address_range.network:
            raise LocalError(
                f"the state of this peer belongs to the range {stored}, but --ipalloc-range is "
                f"{self._address_range.network}; restart with --ipalloc-range {stored}, or run `weave reset` here",
                router_option="--ipalloc-range",
            )

    def _read_ranges(self, initial: InitialAllocation | None, rows: Mapping[bytes, bytes]) -> Iterable[OwnedRange]:
        for key, value in sorted(rows.items()):
            entry = self._key_codec.decode(key, value)
            is_local = isinstance(entry, entries.RangeEntry) and initial and entry.ring_id == initial.ring_id
            if not is_local or not isinstance(entry, entries.RangeEntry) or entry.range is None:
                raise RemoteError("a stored address range belongs to a different IPAM ring")
            yield entry.range

    def _read_allocation(self, key: bytes, value: bytes) -> tuple[int, Allocation]:
        address = int.from_bytes(wire.expect_bytes(key, "address", size=self._address_range.address_bytes))
        owner_id, prefix = codec.expect_fields(wire.unpack(value), "used address", 2)
        return address, Allocation(
            wire.expect_str(owner_id, "ident", max_len=MAX_IDENT_CHARS),
            wire.expect_int(prefix, "prefix", 0, self._address_range.address_bits),
        )

    def _read_vote(self, value: bytes | None) -> Vote | None:
        if value is None:
            return None
        network, vote = codec.decode_vote(self._address_range, value)
        self._require_same_ipam_range(network)
        return vote
