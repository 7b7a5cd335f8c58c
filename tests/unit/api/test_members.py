"""Which peers a members file admits."""

import pytest

from weave.api.members import Member, decode_members, encode_members, format_public_key
from weave.errors import RemoteError
from weave.mesh.keys.identity import Identity

NODE, OTHER = (Identity.from_seed(bytes([number]) * 32).public for number in (1, 2))
WITH_KEY = Member("n1", NODE.name, format_public_key(NODE.encode()), ("192.0.2.1",))


def test_an_entry_without_a_key_admits_no_peer():
    members = decode_members(encode_members([Member("n1", NODE.name, "", ("192.0.2.1",))]))
    assert not members.has_peer(NODE.name, NODE.encode())


def test_a_peer_must_have_the_listed_key():
    members = decode_members(encode_members([WITH_KEY]))
    assert members.has_peer(NODE.name, NODE.encode())
    assert members.has_peer(NODE.name, None)
    assert not members.has_peer(NODE.name, OTHER.encode())
    assert not members.has_peer(OTHER.name, None)
    assert not members.has_peer(OTHER.name, OTHER.encode())


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\xff",
        b"[]",
        b"{}",
        encode_members([WITH_KEY]).replace(b"192.0.2.1", b"n1"),
        encode_members([WITH_KEY]).replace(NODE.name.encode(), b"n1"),
    ],
)
def test_an_invalid_file_is_refused(content):
    with pytest.raises(RemoteError):
        decode_members(content)
