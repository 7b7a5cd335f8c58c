"""Apply the keyring to the control connections, and exchange revocation records with direct neighbours.

A record lists the members: the peers that get the new password. In one synchronous step, a router switches keys, sends
the record to neighbouring members, and evicts all non-members. Connections between members stay up. A member that
missed the record, for example in a crash, connects with the retired key and receives the record as the first message.
The two sides of a partition that have each issued a revocation connect with the retired key too, and merge the records.

Invariant: after a password change, gossip and unicast messages are accepted only from neighbours that have the new
password. A neighbour that has sent the record no longer relays messages of non-members.
"""

import logging
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

from weave.errors import RemoteError
from weave.features.revocation.record import PasswordAndPsk, RevocationRecord, RevocationRecordOrder, merge_records
from weave.features.revocation.state import Keyring
from weave.hooks import Hook, QueryHook
from weave.logs import fields
from weave.mesh.handshake.exchange import HandshakeRefused, HandshakeResult, Hello
from weave.mesh.handshake.reasons import RefusalReason
from weave.mesh.keys.gate import AdmissionPolicy
from weave.mesh.keys.invitations import JOINING_PEER
from weave.mesh.messages import GossipDelta, Message, Unicast
from weave.mesh.transport.link import ConnectionTransport
from weave.model.names import PeerName
from weave.wire import Plain

log = logging.getLogger("weave.revocation")

KIND = "revocation"
"""The kind of the unicast message that carries a record."""
PASSWORD_ID = "password_id"  # noqa: S105 - a field name
"""The key of the password's ID in the hello and in the peer record. Only routers that support revocation publish it."""


@dataclass(slots=True)
class _ConnectedPeer:
    """The remote peer of one control connection."""

    name: PeerName
    identity: bytes
    psk: bytes = field(repr=False)
    """The latest key that the peer is known to have: from the handshake, or from a record that the peer has sent."""
    password_id: object
    """The password ID in the peer's hello."""
    revocation_to_merge: RevocationRecord | None = None
    """A received record that must be merged with the local record."""


class RevocationAdmissionPolicy(AdmissionPolicy):
    """Accepts or refuses each peer's control connection, based on the passwords and the revocation record."""

    def __init__(
        self, local_peer: PeerName, passwords: Sequence[str], psks: tuple[bytes, ...], previous: Collection[str] = ()
    ) -> None:
        """`psks` are the stretched `passwords`. The `previous` passwords expire once all known hosts have switched."""
        super().__init__(psks)
        self._previous_passwords = previous
        self.keyring = Keyring(tuple(map(PasswordAndPsk, passwords, psks, strict=True)))
        self.rejected_message_counts: Counter[str] = Counter()
        self.on_password_replaced = Hook[[]]()
        """Called when the meshes must evict the peers for which `is_member_after_rekey` is false."""
        self.on_revocation_applied = Hook[[]]()
        self.on_passwords_expired = Hook[[]]()
        self.should_keep_accepted_passwords = QueryHook[[RevocationRecord], bool]()
        """Returns whether the accepted passwords stay valid, because no host that the record revokes can know them."""
        self.on_concurrent_revocation = Hook[[]]()
        """Called when a record has arrived that needs `merge_concurrent_revocation`."""
        self._local_peer = local_peer
        self._peers_by_link: dict[ConnectionTransport, _ConnectedPeer] = {}

    def restore_keyring(self, record: RevocationRecord | None, expired: Collection[bytes] = ()) -> None:
        """Apply the stored revocation record and the keys of the expired passwords, before the first connection."""
        self.keyring = replace(self.keyring, record=record).expire_passwords(expired)

    def expire_passwords(self, psks: Collection[bytes]) -> None:
        """Stop accepting the configured passwords with these keys, and close the connections that use them."""
        self.keyring = self.keyring.expire_passwords(psks)
        for link, neighbour in self._peers_by_link.items():
            if neighbour.psk in psks:
                link.close(RefusalReason.WRONG_PASSWORD.message)
        self.on_passwords_expired()

    def psks(self) -> tuple[bytes, ...]:
        """Return the current and retired pre-shared keys. `refusal_reason` decides who may use a retired key."""
        record = self.keyring.record
        return (*self.keyring.psks, *(() if record is None else record.retired_psks))

    def hello_features(self) -> Mapping[str, Plain]:
        """Return the password ID as a field of the handshake's hello message; empty before the first revocation.

        A dialling peer uses the ID to select its pre-shared key.
        """
        return {} if self.keyring.record is None else {PASSWORD_ID: self.keyring.password_id}

    def select_psk(self, responder: Hello, /) -> bytes:
        """Return the pre-shared key for an outbound handshake, given the hello of the dialled peer."""
        if self.keyring.record is None:
            return self._psks[0]
        return self.keyring.select_psk(responder.identity.encode(), responder.features.get(PASSWORD_ID))

    def previous_psks(self) -> tuple[bytes, ...]:
        """Return the keys of the previous passwords that are neither expired nor revoked."""
        return tuple(
            secret.psk for secret in self.keyring.accepted_secrets[1:] if secret.password in self._previous_passwords
        )

    def refusal_reason(self, remote: Hello, psk: bytes, /) -> RefusalReason | None:
        """Return the reason to refuse a peer's connection, or None.

        A peer is refused if it is revoked, or if it uses a retired key and the revocation record does not list it as a
        member. A join request is refused if the router of the joining host is revoked.
        """
        if isinstance(joining := remote.features.get(JOINING_PEER), str) and joining in self.keyring.revoked_peers:
            return RefusalReason.REVOKED
        return self.keyring.refusal_reason(
            remote.identity.name, remote.identity.encode(), psk, remote.features.get(PASSWORD_ID)
        )

    def register_connection(self, link: ConnectionTransport, established: HandshakeResult, /) -> None:
        """Send the revocation record to a new neighbour.

        Check first whether to refuse the neighbour, because the keyring may have changed during the handshake.
        """
        if established.psk in self.keyring.expired_psks and established.psk not in self.psks():
            raise HandshakeRefused(RefusalReason.WRONG_PASSWORD)
        reason = self.refusal_reason(established.hello, established.psk)
        if reason is not None:
            raise HandshakeRefused(reason)
        identity = established.hello.identity
        self._peers_by_link[link] = _ConnectedPeer(
            identity.name, identity.encode(), established.psk, established.hello.features.get(PASSWORD_ID)
        )
        self._send_record([link])

    def unregister_connection(self, link: ConnectionTransport, /) -> None:
        """Unregister a connection that has ended."""
        self._peers_by_link.pop(link, None)

    def accepts_message(self, link: ConnectionTransport, message: Message, /) -> bool:
        """Return whether the mesh should process a message. A revocation record is handled here instead.

        Gossip and unicast messages are dropped if the neighbour does not have the current password yet.
        """
        if isinstance(message, Unicast) and message.kind == KIND:
            self._receive_record(link, message)
            return False
        if self.keyring.record is None or not isinstance(message, GossipDelta | Unicast):
            return True
        if link in self._peers_by_link and self._peers_by_link[link].psk in self.keyring.psks:
            return True
        self.rejected_message_counts["message from a peer without the new password"] += 1
        return False

    def apply_revocation_record(self, record: RevocationRecord) -> None:
        """Apply a revocation record: switch to its password, send the record to neighbours, and evict non-members."""
        before = self.keyring.psks
        self.keyring = self.keyring.with_revocation_record(
            record, keeps_accepted=any(self.should_keep_accepted_passwords.all_results(record))
        )
        has_new_keys = self.keyring.psks != before
        if has_new_keys:
            log.warning(
                "password replaced by a revocation",
                extra=fields(members=len(record.member_fingerprints), revoked=",".join(sorted(record.revoked_peers))),
            )
            self._peers_by_link = {
                link: neighbour
                for link, neighbour in self._peers_by_link.items()
                if self.is_member_after_rekey(neighbour.name, neighbour.identity)
            }
        self._send_record(list(self._peers_by_link))  # before the gossip that the eviction causes
        if has_new_keys:
            self.on_password_replaced()
        self.on_revocation_applied()

    def has_revocation_to_merge(self) -> bool:
        """Return whether a neighbour has sent a concurrent revocation record that has not been merged yet."""
        return any(neighbour.revocation_to_merge is not None for neighbour in self._peers_by_link.values())

    def merge_concurrent_revocation(self, secret: PasswordAndPsk) -> None:
        """Merge one concurrent revocation record from a neighbour into the local record.

        `secret` becomes the new password. The neighbour's record is discarded if it is no longer concurrent with the
        local record.
        """
        waiting = [neighbour for neighbour in self._peers_by_link.values() if neighbour.revocation_to_merge is not None]
        if not waiting:
            return
        received = waiting[0].revocation_to_merge
        waiting[0].revocation_to_merge = None
        local = self.keyring.active_revocation
        if (
            received is not None
            and local is not None
            and self.keyring.compare_revocation(received) is RevocationRecordOrder.CONCURRENT
        ):
            self.apply_revocation_record(merge_records(local, received, secret))

    def is_member_after_rekey(self, peer: PeerName, identity: bytes) -> bool:
        """Return whether a peer stays in the mesh after a password change."""
        return peer not in self.keyring.revoked_peers and self.keyring.is_listed_as_member(identity)

    def _receive_record(self, link: ConnectionTransport, message: Unicast) -> None:
        neighbour = self._peers_by_link.get(link)
        if neighbour is None or message.hop_count or not self.keyring.configured_secrets:
            self.rejected_message_counts["unexpected revocation record"] += 1
            return
        try:
            record = RevocationRecord.decode(message.payload)
        except RemoteError:
            self.rejected_message_counts["malformed revocation record"] += 1
            return
        order = self.keyring.compare_revocation(record)
        if order is not RevocationRecordOrder.NOT_NEWER and not self.keyring.may_apply_revocation(
            record, neighbour.psk
        ):
            self.rejected_message_counts["revocation by a peer without the primary password"] += 1
            return
        if order is RevocationRecordOrder.NEWER:
            self.apply_revocation_record(record)
        elif order is RevocationRecordOrder.CONCURRENT:
            neighbour.revocation_to_merge = record
            self.on_concurrent_revocation()
        if record.secret.psk in self.keyring.psks:
            neighbour.psk = record.secret.psk

    def _send_record(self, links: Sequence[ConnectionTransport]) -> None:
        """Send the active revocation record to the neighbours on `links`.

        The record contains the network's new password, so neighbours that may not receive it are skipped.
        """
        record = self.keyring.active_revocation
        if record is None:
            return
        message = Unicast(self._local_peer, self._local_peer, 0, KIND, record.encode())
        for link in links:
            neighbour = self._peers_by_link[link]
            if self.keyring.may_receive_revocation(
                neighbour.name, neighbour.identity, neighbour.psk, neighbour.password_id
            ):
                link.send(replace(message, destination=neighbour.name))
