"""Identities: stable, bound together, and of use for one purpose at a time."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.mesh.handshake.pairs import ALICE, BOB
from weave.errors import LocalError, RemoteError
from weave.mesh.handshake.password import OPEN_PSK, password_to_psk
from weave.mesh.keys.identity import PUBLIC_IDENTITY_BYTES, Identity, IdentityError, PublicIdentity


def test_same_seed_is_the_same_peer_for_ever() -> None:
    again = Identity.from_seed(b"a" * 32)
    assert again.public == ALICE.public
    assert again.name == "72:79:9e:1e:1c:91", "the derivation must never change: names would"
    assert ALICE.name != BOB.name


def test_seed_of_another_length_is_refused() -> None:
    with pytest.raises(LocalError):
        Identity.from_seed(b"short")


@given(st.binary(min_size=32, max_size=32))
def test_name_is_a_local_unicast_address(key: bytes) -> None:
    first = int(PublicIdentity(key, key, b"").name[:2], 16)
    assert first & 0b11 == 0b10


def test_public_half_survives_the_wire() -> None:
    raw = ALICE.public.encode()
    assert len(raw) == PUBLIC_IDENTITY_BYTES
    assert PublicIdentity.decode(raw) == ALICE.public


def test_altered_identity_is_refused() -> None:
    raw = ALICE.public.encode()
    for offset in range(0, len(raw), 9):
        altered = bytearray(raw)
        altered[offset] ^= 0x10
        with pytest.raises(IdentityError):
            PublicIdentity.decode(bytes(altered))


def test_static_key_of_another_is_refused() -> None:
    mixed = ALICE.public.signing_key + BOB.public.static_key + BOB.public.static_key_signature
    with pytest.raises(RemoteError):
        PublicIdentity.decode(mixed)


PRIME = 2**255 - 19
OF_ORDER_EIGHT = (
    0x00B8495F16056286FDB1329CEB8D09DA6AC49FF1FAE35616AEB8413B7C7AEBE0,
    0x57119FD0DD4E22D8868E1C58C45C44045BEF839C55B1D0B1248C50A3BC959C5F,
)


@pytest.mark.parametrize("high_bit", [0, 1 << 255], ids=hex)
@pytest.mark.parametrize("point", [0, 1, *OF_ORDER_EIGHT, PRIME - 1, PRIME, PRIME + 1], ids=hex)
def test_static_key_that_gives_no_handshake_is_refused(point: int, high_bit: int) -> None:
    static_key = (point | high_bit).to_bytes(32, "little")
    binding = ALICE.sign(static_key, b"weave 3 static key")
    with pytest.raises(IdentityError, match="low order"):
        PublicIdentity.decode(ALICE.public.signing_key + static_key + binding)


@pytest.mark.parametrize("size", [0, 127, 129])
def test_identity_of_another_length_is_refused(size: int) -> None:
    with pytest.raises(IdentityError):
        PublicIdentity.decode(bytes(size))


def test_signature_holds_for_signer_data_and_context() -> None:
    signature = ALICE.sign(b"data")
    assert ALICE.public.verify(signature, b"data")
    assert not ALICE.public.verify(signature, b"Data")
    assert not ALICE.public.verify(signature, b"data", b"another purpose")
    assert not BOB.public.verify(signature, b"data")
    assert not ALICE.public.verify(b"", b"data")


def test_binding_is_no_signature_of_a_record() -> None:
    assert not ALICE.public.verify(ALICE.public.static_key_signature, ALICE.public.static_key)


def test_signature_under_a_key_that_is_none_is_false() -> None:
    assert not PublicIdentity(b"\xff" * 32, bytes(32), b"").verify(bytes(64), b"data")


@pytest.mark.slow
def test_password_gives_a_fixed_key() -> None:
    expected = "ef871133d42da0888f93d8920bcdeb792359855cf3655c88f1fcb64ec373db82"
    assert password_to_psk("correct horse").hex() == expected, "changing the parameters splits every running mesh"


@pytest.mark.slow
def test_accents_typed_differently_are_the_same_password() -> None:
    assert password_to_psk("caf\u00e9") == password_to_psk("cafe\u0301") != OPEN_PSK


@pytest.mark.parametrize("password", ["", "x" * 1025])
def test_useless_password_is_refused(password: str) -> None:
    with pytest.raises(LocalError):
        password_to_psk(password)
