"""A revocation record from a neighbour or from the state file. Allowed: a record that survives storage, `WireError`."""

from weave.features.revocation.record import PasswordAndPsk, RevocationRecord
from weave.features.revocation.state import Keyring
from weave.model.names import PeerName
from weave.wire import WireError

KEYRING = Keyring((PasswordAndPsk("old", b"o" * 32),))


def target(data: bytes) -> None:
    try:
        record = RevocationRecord.decode(data)
    except WireError:
        return
    adopted = KEYRING.with_revocation_record(record).record
    assert adopted is not None
    assert RevocationRecord.decode(adopted.encode()) == adopted


SEEDS: list[bytes] = [
    KEYRING.revoke([PeerName("02:00:00:00:00:01")], [b"a", b"b"], PasswordAndPsk("new", b"n" * 32), bytes(16)).encode()
]
