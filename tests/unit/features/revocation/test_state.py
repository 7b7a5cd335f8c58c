"""Which passwords a router uses, which peers it admits, and which peers receive a new password."""

import pytest

from tests.unit.features.revocation.test_record import X, Y, secret
from weave.features.revocation.record import RevocationRecordOrder
from weave.features.revocation.state import Keyring, peers_reachable_without
from weave.mesh.handshake.reasons import RefusalReason
from weave.mesh.views import LinkView, PeerView
from weave.model.names import PeerName

OLD, NEW, MANUAL, SECOND = map(secret, "onms")
RECORD = Keyring((OLD,)).revoke([X], [b"member"], NEW, b"1" * 16)
REVOKED = Keyring((OLD,)).with_revocation_record(RECORD)


@pytest.mark.parametrize(
    ("configured", "used", "is_active"),
    [
        ((OLD,), (NEW,), True),
        ((NEW,), (NEW,), True),
        ((OLD, MANUAL), (NEW, MANUAL), True),
        ((MANUAL, OLD), (MANUAL, NEW), True),
        ((MANUAL,), (MANUAL,), False),
    ],
    ids=["old file", "updated file", "rotation step 1", "rotation step 2", "rotation step 3"],
)
def test_after_a_restart_only_retired_passwords_are_replaced(configured, used, is_active) -> None:
    keyring = Keyring(configured, REVOKED.record)
    assert (keyring.accepted_secrets, keyring.active_revocation is not None) == (used, is_active)


def test_a_revocation_also_retires_a_second_password_that_the_issuer_did_not_have() -> None:
    assert Keyring((SECOND, OLD)).with_revocation_record(RECORD).accepted_secrets == (NEW,)


def test_an_outdated_record_does_not_replace_a_later_password() -> None:
    assert Keyring((MANUAL,)).with_revocation_record(RECORD).accepted_secrets == (MANUAL,)


@pytest.mark.parametrize(
    ("peer", "identity", "used", "reason"),
    [
        (Y, b"member", OLD, None),
        (Y, b"other", NEW, None),
        (Y, b"other", OLD, RefusalReason.PASSWORD_REPLACED),
        (X, b"stolen", OLD, RefusalReason.REVOKED),
        (X, b"stolen", NEW, RefusalReason.REVOKED),
    ],
)
def test_only_members_may_use_a_retired_password(peer, identity, used, reason) -> None:
    assert REVOKED.refusal_reason(peer, identity, used.psk) is reason


def test_a_manual_password_change_makes_the_record_inactive() -> None:
    keyring = Keyring((MANUAL,), REVOKED.record)
    assert keyring.refusal_reason(X, b"stolen", MANUAL.psk) is None
    assert keyring.refusal_reason(Y, b"member", OLD.psk) is RefusalReason.PASSWORD_REPLACED
    assert (
        keyring.compare_revocation(Keyring((MANUAL,)).revoke([Y], [], SECOND, b"2" * 16)) is RevocationRecordOrder.NEWER
    )


@pytest.mark.parametrize(
    ("identity", "password_id", "used"),
    [(b"member", None, OLD), (b"member", SECOND.id, OLD), (b"member", NEW.id, NEW), (b"other", None, NEW)],
)
def test_only_a_member_without_the_record_is_dialled_with_the_retired_key(identity, password_id, used) -> None:
    assert REVOKED.select_psk(identity, password_id) == used.psk


def test_a_second_revocation_supersedes_the_first() -> None:
    second = REVOKED.revoke([Y], [], SECOND, b"2" * 16)
    assert (REVOKED.compare_revocation(second), second.revoked_peers, second.retired_psks) == (
        RevocationRecordOrder.NEWER,
        {X, Y},
        (NEW.psk, OLD.psk),
    )
    assert REVOKED.with_revocation_record(second).accepted_secrets == (SECOND,)


def test_peers_that_are_reachable_only_through_a_revoked_host_do_not_remain() -> None:
    # a - b - c, a - x - y; y also claims a link to a, which a does not confirm
    links = {"a": "bx", "b": "ac", "c": "b", "x": "ay", "y": "xa"}
    peers = [
        PeerView(
            PeerName(name),
            name,
            1,
            "",
            name == "a",
            True,
            1,
            3,
            3,
            (),
            (),
            {},
            tuple(LinkView(PeerName(other), other, "", True, True) for other in others),
        )
        for name, others in links.items()
    ]
    assert peers_reachable_without(PeerName("a"), peers, {PeerName("x")}) == set("abc")


@pytest.mark.parametrize("configured", [(SECOND, OLD), (OLD, SECOND), (SECOND,)], ids=["both", "both, reversed", "new"])
def test_joining_two_networks_that_both_had_a_revocation_merges_no_records(configured) -> None:
    other = Keyring((MANUAL,))
    other = other.with_revocation_record(other.revoke([Y], [b"other"], SECOND, b"2" * 16))
    joining = Keyring(configured, REVOKED.record)
    if joining.compare_revocation(other.record) is RevocationRecordOrder.NEWER:
        joining = joining.with_revocation_record(other.record)
    assert SECOND in joining.accepted_secrets
    assert {
        joining.compare_revocation(other.record),
        other.compare_revocation(joining.record),
        REVOKED.compare_revocation(joining.record),
    } == {RevocationRecordOrder.NOT_NEWER}
    assert joining.compare_revocation(other.revoke([X], [], secret("z"), b"3" * 16)) is RevocationRecordOrder.NEWER


def test_a_password_that_expired_at_an_adoption_can_still_become_the_primary_password() -> None:
    keyring = Keyring((NEW, MANUAL)).with_revocation_record(RECORD)
    assert keyring.accepted_secrets == (NEW,)
    assert Keyring((MANUAL, NEW), keyring.record, keyring.expired_psks).accepted_secrets == (MANUAL, NEW)


def side_of_partition(*passwords: str, other: bytes) -> Keyring:
    keyring = Keyring((OLD,))
    for password in passwords:
        keyring = keyring.with_revocation_record(
            keyring.revoke([X], [], secret(password), password.encode() * 16, [other])
        )
    return keyring


def test_both_sides_of_a_partition_share_a_key_after_several_revocations() -> None:
    west, east = side_of_partition("a", "b", other=b"east"), side_of_partition("c", "d", other=b"west")
    assert west.select_psk(b"east", east.password_id) == OLD.psk
    assert east.refusal_reason(Y, b"west", OLD.psk, west.password_id) is None
    assert (west.compare_revocation(east.record), east.compare_revocation(west.record)) == (
        RevocationRecordOrder.CONCURRENT,
        RevocationRecordOrder.CONCURRENT,
    )


@pytest.mark.parametrize(
    ("peer", "identity", "password_id"),
    [(X, b"east", MANUAL.id), (Y, b"unknown", MANUAL.id), (Y, b"east", None), (Y, b"east", secret("a").id)],
    ids=["revoked", "not listed", "no record", "outdated record"],
)
def test_only_a_listed_host_with_a_concurrent_record_may_merge(peer, identity, password_id) -> None:
    west = side_of_partition("a", "b", other=b"east")
    assert west.refusal_reason(peer, identity, OLD.psk, password_id) is not None
    assert not west.may_receive_revocation(peer, identity, OLD.psk, password_id)
