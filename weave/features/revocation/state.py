"""Decide which passwords this router uses, which peers it admits, and which peers receive a new password. No I/O.

The revocation record lists retired passwords and one new password, which replaces them. So a revocation survives a
restart with the old password file. A configured password that is not retired is used unchanged. If the record's
password is not in use, the record is *inactive*: it is not sent, and it refuses no peer.

Invariant: the key of a retired password admits only the peers that the revocation record lists as members, and the
peers that were unreachable and have a concurrent record. The handshake authenticates both by their identity keys.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace

from weave.features.revocation.record import (
    MAX_UNREACHABLE,
    PasswordAndPsk,
    RevocationRecord,
    RevocationRecordOrder,
    check_record_size,
    compare_records,
    identity_fingerprint,
    password_id_of,
    psks_to_retire,
)
from weave.mesh.handshake.reasons import RefusalReason
from weave.mesh.views import PeerView
from weave.model.names import PeerName


@dataclass(frozen=True, slots=True)
class Keyring:
    """The configured passwords of this router, and the latest revocation record."""

    configured_secrets: tuple[PasswordAndPsk, ...]
    """The primary password first; empty in a network without a password."""
    record: RevocationRecord | None = None
    expired_psks: frozenset[bytes] = field(default=frozenset(), repr=False)
    """The keys of configured passwords that are no longer accepted. The primary password never expires."""

    @property
    def accepted_secrets(self) -> tuple[PasswordAndPsk, ...]:
        """Return the passwords in use, the primary password first."""
        valid = (
            *self.configured_secrets[:1],
            *(secret for secret in self.configured_secrets[1:] if secret.psk not in self.expired_psks),
        )
        if self.record is None:
            return valid
        new = self.record.secret
        retired = self.record.retired_psks
        return tuple(dict.fromkeys(new if secret.psk in retired else secret for secret in valid))

    @property
    def is_configured_password_retired(self) -> bool:
        """Return whether a revocation has replaced the configured primary password."""
        return self.accepted_secrets[:1] != self.configured_secrets[:1]

    @property
    def psks(self) -> tuple[bytes, ...]:
        """Return the pre-shared keys of the passwords in use."""
        return tuple(secret.psk for secret in self.accepted_secrets)

    @property
    def active_revocation(self) -> RevocationRecord | None:
        """Return the revocation record if this router uses the record's password; otherwise None."""
        return self.record if self.record is not None and self.record.secret.psk in self.psks else None

    @property
    def password_id(self) -> bytes:
        """Return the ID of the password in the revocation record; empty if there is no record."""
        return b"" if self.record is None else self.record.secret.id

    @property
    def revoked_peers(self) -> frozenset[PeerName]:
        """Return the revoked peers; empty unless the password of the revocation record is in use."""
        return frozenset() if (record := self.active_revocation) is None else record.revoked_peers

    def is_listed_as_member(self, identity: bytes) -> bool:
        """Return whether the active revocation record lists a peer as a member, given the peer's public keys."""
        return (record := self.active_revocation) is not None and identity_fingerprint(
            identity
        ) in record.member_fingerprints

    def peer_has_concurrent_revocation(self, identity: bytes, password_id: object) -> bool:
        """Return whether a peer was unreachable during the revocation, and announces the password of another one."""
        record = self.active_revocation
        return (
            record is not None
            and identity_fingerprint(identity) in record.unreachable_host_fingerprints
            and isinstance(password_id, bytes)
            and password_id not in map(password_id_of, (record.secret.psk, *record.retired_psks))
        )

    def refusal_reason(
        self, peer: PeerName, identity: bytes, psk: bytes, password_id: object = None
    ) -> RefusalReason | None:
        """Return the reason to refuse a peer whose connection uses this key; None admits the peer."""
        if self.record is None:
            return None
        if peer in self.revoked_peers:
            return RefusalReason.REVOKED
        if (
            psk not in self.record.retired_psks
            or self.is_listed_as_member(identity)
            or self.peer_has_concurrent_revocation(identity, password_id)
        ):
            return None
        return RefusalReason.PASSWORD_REPLACED

    def may_receive_revocation(self, peer: PeerName, identity: bytes, psk: bytes, password_id: object) -> bool:
        """Return whether a neighbour may receive the active record, which contains the new password.

        Another accepted password is not enough, because a revoked host may know that password.
        """
        record = self.active_revocation
        if record is None or peer in record.revoked_peers:
            return False
        return (
            psk == record.secret.psk
            or self.is_listed_as_member(identity)
            or self.peer_has_concurrent_revocation(identity, password_id)
        )

    def may_apply_revocation(self, record: RevocationRecord, psk: bytes) -> bool:
        """Return whether to adopt or merge a record from a neighbour that has proved the key `psk`.

        Adopting a record retires the primary password, and sends its key to the record's members. A revoked host may
        know a previous password, so a previous password alone must not be enough.
        """
        primary = self.psks[0]
        if primary in (psk, record.secret.psk, *record.retired_psks):
            return True
        return self.record is not None and self.record.secret.psk == primary and psk not in self.psks

    def select_psk(self, identity: bytes, password_id: object) -> bytes:
        """Return the pre-shared key with which to dial a peer.

        If the peer is a member of the revocation record but announces another `password_id`, return the retired key
        that the peer has. If the peer has a concurrent record, return the key that both sides had.
        """
        if self.record is not None and password_id != self.password_id and self.is_listed_as_member(identity):
            return self.record.select_retired_psk(identity, password_id)
        if self.record is not None and self.peer_has_concurrent_revocation(identity, password_id):
            return self.record.unreachable_hosts_psk
        return self.psks[0]

    def compare_revocation(self, received: RevocationRecord) -> RevocationRecordOrder:
        """Return whether a received revocation record is newer than the local record, not newer, or concurrent.

        A record with this router's current password is never newer. Any other record is newer if this router does not
        use the local record's password.
        """
        if received.secret.id == self.password_id:
            return RevocationRecordOrder.NOT_NEWER
        record = self.active_revocation
        if record is None or (
            received.revocation_ids.isdisjoint(record.revocation_ids) and self._uses_password_retired_by(received)
        ):
            return RevocationRecordOrder.NEWER
        return compare_records(received, record)

    def _uses_password_retired_by(self, record: RevocationRecord) -> bool:
        """Return whether a revocation record retires a password that this router uses."""
        return not set(self.psks).isdisjoint(record.retired_psks)

    def with_revocation_record(self, record: RevocationRecord, *, keeps_accepted: bool = False) -> Keyring:
        """Return a keyring with this revocation record in place of the current record.

        If the record retires one of this router's passwords, all of this router's passwords are retired, because a
        revoked host may know them all. If the router was started with the record's password, its other accepted
        passwords expire for the same reason, unless `keeps_accepted` is set.
        """
        keys = [record.retired_psks[0]]
        if self.active_revocation is not None or self._uses_password_retired_by(record):
            keys += [*(secret.psk for secret in self.configured_secrets), *self.psks]
        keys += [*record.retired_psks, *(() if (last := self.active_revocation) is None else last.retired_psks)]
        adopted = replace(self, record=replace(record, retired_psks=psks_to_retire(keys, record.secret)))
        if keeps_accepted or record.secret.psk not in self.psks:
            return adopted
        return adopted.expire_passwords(set(self.psks[1:]) - {record.secret.psk})

    def expire_passwords(self, psks: Collection[bytes]) -> Keyring:
        """Return a keyring that no longer accepts the configured passwords with these keys."""
        return replace(
            self,
            expired_psks=self.expired_psks.union(
                secret.psk for secret in self.configured_secrets if secret.psk in psks
            ),
        )

    def revoke(
        self,
        peers: Collection[PeerName],
        remaining: Iterable[bytes],
        secret: PasswordAndPsk,
        id_: bytes,
        unreachable: Iterable[bytes] = (),
    ) -> RevocationRecord:
        """Return the revocation record that revokes `peers` and replaces the current passwords with `secret`.

        `remaining` has the encoded public keys of each peer that may receive the new password, and `unreachable`
        those of each peer that may be on the other side of a partition.
        """
        ids = frozenset({id_, *(() if (last := self.active_revocation) is None else last.revocation_ids)})
        retired = psks_to_retire([*self.psks, *(() if last is None else last.retired_psks)], secret)
        record = RevocationRecord(
            ids, secret, frozenset(map(identity_fingerprint, remaining)), self.revoked_peers.union(peers), retired
        )
        listed = frozenset(sorted(map(identity_fingerprint, unreachable))[:MAX_UNREACHABLE])
        if not listed:
            return check_record_size(record)
        shared_psk = (
            last.unreachable_hosts_psk
            if last is not None and listed & last.unreachable_host_fingerprints
            else retired[0]
        )
        return check_record_size(
            replace(record, unreachable_host_fingerprints=listed, unreachable_hosts_psk=shared_psk)
        )


def peers_reachable_without(
    local_peer: PeerName, peers: Iterable[PeerView], excluded: Collection[PeerName]
) -> frozenset[PeerName]:
    """Return the peers that have a path to this peer on which no excluded peer lies.

    A peer that is reachable only through a revoked host may be a second identity of that host.
    """
    links: dict[PeerName, set[PeerName]] = {}
    for peer in peers:
        if peer.reachable and peer.name not in excluded:
            links.setdefault(peer.name, set()).update(link.peer for link in peer.links if link.established)
    return _peers_reachable_from(local_peer, links)


def _peers_reachable_from(start: PeerName, links: Mapping[PeerName, Collection[PeerName]]) -> frozenset[PeerName]:
    """Return the peers that are connected to `start` by links that both ends publish."""
    connected = {start}
    queue = [start]
    while queue:
        peer = queue.pop()
        added = {other for other in links.get(peer, ()) if other not in connected and peer in links.get(other, ())}
        connected |= added
        queue += added
    return frozenset(connected)
