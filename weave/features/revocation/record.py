"""The revocation record: the network's new password, and the peers that may receive it. No I/O.

A router sends its record only to direct neighbours, inside the encrypted control connection. The record is never
gossiped or relayed, so it needs no encryption of its own. The state file stores the same encoding.

Each revocation has a random ID, and records are ordered by the sets of IDs that they contain. A revoked host
never receives the ID of its revocation, so it cannot undo the revocation.
"""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any

from weave.errors import LocalError
from weave.mesh.handshake.password import PSK_BYTES
from weave.mesh.limits import MAX_PAYLOAD_BYTES
from weave.model.names import PEER_NAME_BYTES, PeerName, peer_name_from_bytes, peer_name_to_bytes
from weave.schema import BYTES, TEXT, Codec, Key, Record, binary
from weave.wire import WireError, unpack

ID_BYTES = 16
"""The size of a revocation ID, of a password ID and of an identity's fingerprint."""
MAX_RETIRED = 64
"""The number of retired keys that a router remembers. Each adds one trial decryption to a failing handshake."""
MAX_UNREACHABLE = 256
"""The number of unreachable hosts that a record lists. Further hosts need the new password from the operator."""
MAX_RECORD_BYTES = MAX_PAYLOAD_BYTES - MAX_RETIRED * PSK_BYTES
"""The size limit of a new record, which leaves room for more retired keys. It allows about 3,500 members."""


@dataclass(frozen=True, slots=True)
class PasswordAndPsk:
    """A password and its pre-shared key."""

    password: str = field(repr=False)
    psk: bytes = field(repr=False)

    @property
    def id(self) -> bytes:
        """Return a hash that identifies this password.

        Callers may publish the hash only if the password was generated, and so cannot be guessed.
        """
        return password_id_of(self.psk)


@dataclass(frozen=True, slots=True)
class RevocationRecord:
    """The state after all revocations: the new password, its recipients, the revoked peers and the retired keys."""

    revocation_ids: frozenset[bytes] = field(repr=False)
    secret: PasswordAndPsk
    member_fingerprints: frozenset[bytes]
    """The fingerprints of the identities that may receive the password."""
    revoked_peers: frozenset[PeerName]
    """The peers that are refused even with the new password."""
    retired_psks: tuple[bytes, ...] = field(repr=False)
    """The keys of replaced passwords. The first is the key that the members used before the revocation."""
    unreachable_host_fingerprints: frozenset[bytes] = frozenset()
    """The fingerprints of the known hosts that were unreachable, and so may have issued a concurrent revocation."""
    unreachable_hosts_psk: bytes = field(default=b"", repr=False)
    """The retired key that the members last shared with the unreachable hosts; empty if there are no such hosts."""

    @property
    def last_shared_psk(self) -> bytes:
        """Return the retired key that a concurrent record of the same network retires too."""
        return self.unreachable_hosts_psk or self.retired_psks[0]

    def select_retired_psk(self, identity: bytes, password_id: object) -> bytes:
        """Return the key of a member that lacks this record. A host that was off may have missed several rotations."""
        announced = next((psk for psk in self.retired_psks if password_id_of(psk) == password_id), None)
        was_unreachable = identity_fingerprint(identity) in self.unreachable_host_fingerprints
        return announced or (self.unreachable_hosts_psk if was_unreachable else self.retired_psks[0])

    def encode(self) -> bytes:
        """Encode the revocation record for the wire and the state file."""
        return _RECORD.pack(self)

    @classmethod
    def decode(cls, data: bytes) -> RevocationRecord:
        """Decode a revocation record; raise `WireError` if it is invalid."""
        record = _RECORD.from_map(unpack(data, max_bytes=MAX_PAYLOAD_BYTES))
        secret = record.secret
        if len(record.unreachable_hosts_psk) != (PSK_BYTES if record.unreachable_host_fingerprints else 0):
            raise WireError("invalid revocation record: the key of the unreachable hosts has the wrong size")
        if not (
            record.revocation_ids
            and secret.password.isalnum()
            and any(secret.psk)
            and secret.psk not in record.retired_psks
        ):
            raise WireError(
                "invalid revocation record: it has no revocation ID, its new password is not "
                "alphanumeric, or its new pre-shared key is all zeros or already retired"
            )
        if not 1 <= len(record.retired_psks) <= MAX_RETIRED or not record.fits_in_mesh_message():
            raise WireError("invalid revocation record: it is too large, or lists no previous pre-shared key")
        return record

    def fits_in_mesh_message(self) -> bool:
        """Return whether this record would still fit into a mesh message if it had `MAX_RETIRED` retired keys."""
        return len(self.encode()) - len(self.retired_psks) * PSK_BYTES < MAX_RECORD_BYTES - ID_BYTES


class RevocationRecordOrder(Enum):
    """How a received revocation record relates to the local revocation record."""

    NOT_NEWER = auto()
    NEWER = auto()
    CONCURRENT = auto()


def compare_records(received: RevocationRecord, local: RevocationRecord) -> RevocationRecordOrder:
    """Return whether the `received` revocation record is newer than `local`, not newer, or concurrent.

    If both records contain the same revocations, the record with the lower password ID counts as newer.
    """
    if received.revocation_ids.isdisjoint(local.revocation_ids) and (
        {local.retired_psks[0], local.last_shared_psk}.isdisjoint(received.retired_psks)
        or received.secret.psk in local.retired_psks
    ):
        return (
            RevocationRecordOrder.NOT_NEWER
        )  # an outdated record, or the record of another network that is being joined
    if received.revocation_ids == local.revocation_ids and received.revoked_peers == local.revoked_peers:
        return RevocationRecordOrder.NEWER if received.secret.id < local.secret.id else RevocationRecordOrder.NOT_NEWER
    if received.revocation_ids <= local.revocation_ids and received.revoked_peers <= local.revoked_peers:
        return RevocationRecordOrder.NOT_NEWER
    return (
        RevocationRecordOrder.NEWER
        if received.revocation_ids > local.revocation_ids and received.revoked_peers >= local.revoked_peers
        else RevocationRecordOrder.CONCURRENT
    )


def merge_records(local: RevocationRecord, received: RevocationRecord, secret: PasswordAndPsk) -> RevocationRecord:
    """Combine two concurrent revocation records; raise `LocalError` if the result is too large.

    Each record's password may have reached a host that the other record revokes. So the result has a third password,
    sent only to peers that one record lists as members, and the other record as members or as unreachable.
    """
    older, newer = sorted((local, received), key=lambda record: len(record.revocation_ids))
    retired = psks_to_retire(
        [older.retired_psks[0], older.secret.psk, newer.secret.psk, *newer.retired_psks, *older.retired_psks], secret
    )
    unreachable = local.unreachable_host_fingerprints & received.unreachable_host_fingerprints
    return check_record_size(
        RevocationRecord(
            local.revocation_ids | received.revocation_ids,
            secret,
            (local.member_fingerprints & (received.member_fingerprints | received.unreachable_host_fingerprints))
            | (received.member_fingerprints & local.unreachable_host_fingerprints),
            local.revoked_peers | received.revoked_peers,
            retired,
            unreachable,
            local.unreachable_hosts_psk if unreachable else b"",
        )
    )


def psks_to_retire(keys: Iterable[bytes], secret: PasswordAndPsk) -> tuple[bytes, ...]:
    """Return the pre-shared keys that a revocation retires: the first `MAX_RETIRED` distinct `keys`.

    The key of the new password, `secret`, is never retired.
    """
    return tuple(key for key in dict.fromkeys(keys) if key != secret.psk)[:MAX_RETIRED]


def check_record_size(record: RevocationRecord) -> RevocationRecord:
    """Return a revocation record unchanged; raise `LocalError` if it does not fit into a mesh message."""
    if not record.fits_in_mesh_message():
        raise LocalError(
            f"a revocation with {len(record.member_fingerprints)} remaining and {len(record.revoked_peers)} revoked "
            "hosts is too large; change the password with rolling restarts instead"
        )
    return record


def password_id_of(psk: bytes) -> bytes:
    """Return the ID of the password that has this pre-shared key."""
    return hashlib.sha256(b"weave password id\0" + psk).digest()[:ID_BYTES]


def identity_fingerprint(identity: bytes) -> bytes:
    """Return the hash of a peer's encoded public keys, by which a revocation record lists the peer as a member.

    The peer name would not be enough: it has only 48 bits, so another key can have the same name.
    """
    return hashlib.sha256(b"weave member\0" + identity).digest()[:ID_BYTES]


def _concatenated(size: int) -> Codec[Any]:
    """Declare items of equal size, which are encoded as one byte string."""
    return BYTES.require(lambda data: len(data) % size == 0, f"items of {size} bytes each").convert(
        lambda data: tuple(data[start : start + size] for start in range(0, len(data), size)), b"".join
    )


_IDS = _concatenated(ID_BYTES).convert(frozenset, sorted)
_PEERS = _concatenated(PEER_NAME_BYTES).convert(
    lambda names: frozenset(map(peer_name_from_bytes, names)), lambda peers: map(peer_name_to_bytes, sorted(peers))
)
_RECORD = Record(
    RevocationRecord,
    revocation_ids=Key("i", _IDS),
    secret=Record(PasswordAndPsk, password=Key("p", TEXT), psk=Key("k", binary(size=PSK_BYTES))),
    member_fingerprints=Key("m", _IDS),
    retired_psks=Key("o", _concatenated(PSK_BYTES)),
    revoked_peers=Key("r", _PEERS),
    unreachable_host_fingerprints=Key("u", _IDS, if_missing=b""),
    unreachable_hosts_psk=Key("b", BYTES, if_missing=b""),
)
