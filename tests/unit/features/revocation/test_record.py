"""The encoding, the order and the merge of revocation records."""

from dataclasses import replace

import pytest

from weave.errors import LocalError
from weave.features.revocation.record import (
    MAX_RETIRED,
    PasswordAndPsk,
    RevocationRecord,
    RevocationRecordOrder,
    check_record_size,
    compare_records,
    merge_records,
    psks_to_retire,
)
from weave.model.names import PeerName
from weave.wire import WireError

X, Y = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")


def secret(letter: str) -> PasswordAndPsk:
    return PasswordAndPsk(f"password{letter}", letter.encode() * 32)


def record(ids: str, password: str, members: str = "ab", *revoked: PeerName) -> RevocationRecord:
    return RevocationRecord(
        frozenset(id_.encode() * 16 for id_ in ids),
        secret(password),
        frozenset(member.encode() * 16 for member in members),
        frozenset(revoked),
        (secret("0").psk,),
    )


def test_a_record_survives_encoding_and_hides_its_secrets() -> None:
    original = record("12", "p", "abc", X, Y)
    assert RevocationRecord.decode(original.encode()) == original
    assert [part for part in ("passwordp", "pppp", "0000", "1111") if part in repr(original)] == []


@pytest.mark.parametrize(
    "invalid",
    [
        record("", "p"),
        record("1", "0"),
        replace(record("1", "p"), retired_psks=()),
        replace(record("1", "p"), retired_psks=(b"short",)),
        replace(record("1", "p"), secret=PasswordAndPsk(" a", b"p" * 32)),
        replace(record("1", "p"), secret=PasswordAndPsk("open", bytes(32))),
    ],
    ids=["no ID", "retired password", "no retired key", "short key", "space in password", "key of an open mesh"],
)
def test_an_invalid_record_is_refused(invalid: RevocationRecord) -> None:
    with pytest.raises(WireError):
        RevocationRecord.decode(invalid.encode())


@pytest.mark.parametrize(
    ("received", "expected"),
    [
        (record("12", "q", "a", X, Y), RevocationRecordOrder.NEWER),
        (record("2", "q", "a", Y), RevocationRecordOrder.CONCURRENT),
        (record("23", "q", "a", X, Y), RevocationRecordOrder.CONCURRENT),
        (record("12", "q", "a", Y), RevocationRecordOrder.CONCURRENT),
    ],
    ids=["successor", "independent", "more revocations without the local ID", "successor that pardons a host"],
)
def test_only_a_record_that_includes_the_local_record_replaces_it(
    received: RevocationRecord, expected: RevocationRecordOrder
) -> None:
    local = record("1", "p", "ab", X)
    assert compare_records(received, local) is expected
    assert compare_records(local, received) is (
        RevocationRecordOrder.NOT_NEWER if expected is RevocationRecordOrder.NEWER else expected
    )


def test_a_merge_keeps_the_common_members_and_retires_both_passwords() -> None:
    merged = merge_records(record("1", "p", "abc", X), record("2", "q", "bcd", Y), secret("r"))
    assert merged == replace(record("12", "r", "bc", X, Y), retired_psks=tuple(secret(key).psk for key in "0pq"))


def test_exactly_one_of_two_merges_wins() -> None:
    first, second = record("12", "p"), record("12", "q")
    assert {compare_records(first, second), compare_records(second, first)} == {
        RevocationRecordOrder.NEWER,
        RevocationRecordOrder.NOT_NEWER,
    }


def test_a_record_that_is_accepted_still_decodes_with_all_retired_keys() -> None:
    large = check_record_size(
        replace(record("1", "p"), member_fingerprints=frozenset(n.to_bytes(16) for n in range(3500)))
    )
    full = replace(large, retired_psks=psks_to_retire((n.to_bytes(32) for n in range(2 * MAX_RETIRED)), large.secret))
    assert RevocationRecord.decode(full.encode()) == full
    with pytest.raises(LocalError, match="too large"):
        check_record_size(replace(large, member_fingerprints=frozenset(n.to_bytes(16) for n in range(4000))))
