"""The gate admits connections, filters messages, and sends the revocation record to members only."""

from dataclasses import dataclass, field, replace

import pytest

from tests.unit.features.revocation.test_record import secret
from weave.features.revocation.gate import KIND, PASSWORD_ID, RevocationAdmissionPolicy
from weave.features.revocation.record import RevocationRecord
from weave.features.revocation.state import Keyring
from weave.mesh.handshake.exchange import HandshakeRefused, HandshakeResult, Hello
from weave.mesh.handshake.reasons import RefusalReason
from weave.mesh.keys.identity import Identity
from weave.mesh.keys.invitations import JOINING_PEER
from weave.mesh.messages import Disconnect, GossipDelta, Unicast

OLD, NEW, CONCURRENT, MERGED = map(secret, "oncm")
ME, MEMBER, REVOKED, UNLISTED = (
    Hello(Identity.from_seed(bytes([number]) * 32).public, f"h{number}", number, 1, 1, 6783, False)
    for number in range(4)
)
MEMBERS = [ME.identity.encode(), MEMBER.identity.encode()]
RECORD = Keyring((OLD,)).revoke([REVOKED.identity.name], MEMBERS, NEW, b"1" * 16)
CONCURRENT_RECORD = Keyring((OLD,)).revoke([UNLISTED.identity.name], MEMBERS, CONCURRENT, b"2" * 16)
GOSSIP = GossipDelta("dns", ())


@dataclass(eq=False)
class FakeLink:
    sent: list[Unicast] = field(default_factory=list)

    def send(self, message: Unicast) -> None:
        self.sent.append(message)

    @property
    def passwords(self) -> list[str]:
        return [RevocationRecord.decode(message.payload).secret.password for message in self.sent]


@pytest.fixture
def gate() -> RevocationAdmissionPolicy:
    return RevocationAdmissionPolicy(ME.identity.name, [OLD.password], (OLD.psk,))


def connect(gate: RevocationAdmissionPolicy, hello: Hello, psk: bytes = OLD.psk) -> FakeLink:
    link = FakeLink()
    gate.register_connection(link, HandshakeResult(hello, None, b"", 1, 0, psk))
    return link


def message_with(record: RevocationRecord) -> Unicast:
    return Unicast(MEMBER.identity.name, ME.identity.name, 0, KIND, record.encode())


def test_before_a_revocation_the_gate_is_transparent(gate: RevocationAdmissionPolicy) -> None:
    link = connect(gate, UNLISTED)
    assert (gate.psks(), gate.select_psk(MEMBER), gate.hello_features()) == ((OLD.psk,), OLD.psk, {})
    assert gate.accepts_message(link, GOSSIP)
    assert link.sent == []


def test_a_password_that_expires_during_the_handshake_is_refused() -> None:
    gate = RevocationAdmissionPolicy(ME.identity.name, [NEW.password, OLD.password], (NEW.psk, OLD.psk))
    gate.expire_passwords([OLD.psk])
    with pytest.raises(HandshakeRefused):
        connect(gate, MEMBER)


def test_only_members_receive_the_record_and_before_the_eviction(gate: RevocationAdmissionPolicy) -> None:
    links = [connect(gate, hello) for hello in (MEMBER, REVOKED, UNLISTED)]
    at_eviction = []
    gate.on_password_replaced.subscribe(lambda: at_eviction.append([link.passwords for link in links]))
    gate.apply_revocation_record(RECORD)
    assert at_eviction == [[[NEW.password], [], []]]
    assert links[0].sent[0].destination == MEMBER.identity.name


def test_a_closed_link_receives_no_record(gate: RevocationAdmissionPolicy) -> None:
    link = connect(gate, MEMBER)
    gate.unregister_connection(link)
    gate.apply_revocation_record(RECORD)
    assert link.sent == []


@pytest.mark.parametrize(
    ("hello", "psk", "reason"),
    [
        (MEMBER, OLD.psk, None),
        (UNLISTED, NEW.psk, None),
        (UNLISTED, OLD.psk, RefusalReason.PASSWORD_REPLACED),
        (REVOKED, NEW.psk, RefusalReason.REVOKED),
        (replace(UNLISTED, features={JOINING_PEER: REVOKED.identity.name}), NEW.psk, RefusalReason.REVOKED),
    ],
    ids=["member", "new host", "retired password", "revoked", "join request of a revoked host"],
)
def test_a_restored_record_decides_admission(
    gate: RevocationAdmissionPolicy, hello: Hello, psk: bytes, reason: RefusalReason | None
) -> None:
    gate.restore_keyring(RECORD)
    assert gate.refusal_reason(hello, psk) is reason


def test_a_peer_that_is_revoked_during_its_handshake_is_refused(gate: RevocationAdmissionPolicy) -> None:
    assert gate.refusal_reason(REVOKED, OLD.psk) is None
    gate.apply_revocation_record(RECORD)
    with pytest.raises(HandshakeRefused):
        connect(gate, REVOKED)


def test_a_member_is_dialled_with_the_password_that_it_has(gate: RevocationAdmissionPolicy) -> None:
    gate.restore_keyring(RECORD)
    assert (gate.psks(), gate.hello_features()) == ((NEW.psk, OLD.psk), {PASSWORD_ID: NEW.id})
    assert gate.select_psk(MEMBER) == OLD.psk
    assert gate.select_psk(replace(MEMBER, features={PASSWORD_ID: NEW.id})) == NEW.psk


def test_gossip_of_a_member_is_dropped_until_it_confirms_the_record(gate: RevocationAdmissionPolicy) -> None:
    gate.restore_keyring(RECORD)
    link = connect(gate, MEMBER)
    assert link.passwords == [NEW.password]
    assert not gate.accepts_message(link, GOSSIP)
    assert gate.accepts_message(link, Disconnect("stopping"))
    assert not gate.accepts_message(link, message_with(RECORD))
    assert gate.accepts_message(link, GOSSIP)
    assert gate.rejected_message_counts == {"message from a peer without the new password": 1}


def test_a_newer_record_is_adopted_once(gate: RevocationAdmissionPolicy) -> None:
    link = connect(gate, MEMBER)
    adopted = []
    gate.on_revocation_applied.subscribe(lambda: adopted.append(gate.keyring.psks))
    for _ in range(2):
        gate.accepts_message(link, message_with(RECORD))
    assert adopted == [(NEW.psk,)]


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (replace(message_with(RECORD), hop_count=1), "unexpected revocation record"),
        (replace(message_with(RECORD), payload=b"\xc1"), "malformed revocation record"),
    ],
    ids=["relayed", "malformed"],
)
def test_an_invalid_record_is_counted_and_ignored(
    gate: RevocationAdmissionPolicy, message: Unicast, reason: str
) -> None:
    assert not gate.accepts_message(connect(gate, MEMBER), message)
    assert (gate.rejected_message_counts, gate.keyring.record) == ({reason: 1}, None)


def test_concurrent_records_are_merged_under_a_new_password(gate: RevocationAdmissionPolicy) -> None:
    link = connect(gate, MEMBER)
    gate.apply_revocation_record(RECORD)
    gate.accepts_message(link, message_with(CONCURRENT_RECORD))
    assert gate.has_revocation_to_merge()
    gate.merge_concurrent_revocation(MERGED)
    gate.merge_concurrent_revocation(secret("x"))  # no record is waiting
    assert not gate.has_revocation_to_merge()
    assert gate.keyring.revoked_peers == {REVOKED.identity.name, UNLISTED.identity.name}
    assert link.passwords == [NEW.password, MERGED.password]
