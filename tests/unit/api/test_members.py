"""Which peers a members file admits."""

from ipaddress import ip_address

import pytest

from weave.api.members import Member, MemberList, decode_members, encode_members, format_public_key
from weave.errors import RemoteError
from weave.mesh.keys.identity import Identity

NODE, OTHER = (Identity.from_seed(bytes([number]) * 32).public for number in (1, 2))
NODE_IP, OTHER_IP = ip_address("192.0.2.1"), ip_address("192.0.2.9")
WITH_KEY = Member("n1", NODE.name, format_public_key(NODE.encode()), (str(NODE_IP),))
WITHOUT_KEY = Member("n1", NODE.name, "", (str(NODE_IP),))


@pytest.mark.parametrize(
    ("member", "name", "identity", "address", "is_admitted"),
    [
        pytest.param(WITH_KEY, NODE.name, NODE, OTHER_IP, True, id="the key from any address"),
        pytest.param(WITH_KEY, OTHER.name, OTHER, NODE_IP, False, id="another peer at the node's address"),
        pytest.param(WITH_KEY, NODE.name, OTHER, NODE_IP, False, id="another key with the same name"),
        pytest.param(WITHOUT_KEY, NODE.name, NODE, NODE_IP, True, id="the name at the node's address"),
        pytest.param(WITHOUT_KEY, NODE.name, NODE, OTHER_IP, False, id="the name at another address"),
        pytest.param(WITHOUT_KEY, OTHER.name, OTHER, NODE_IP, False, id="another name at the node's address"),
    ],
)
def test_admission(member, name, identity, address, is_admitted):
    members = decode_members(encode_members([member]))
    assert members.admits_connection(name, identity.encode(), address) is is_admitted


def test_a_gossiped_peer_must_have_the_listed_key():
    members = MemberList([WITH_KEY])
    assert members.has_peer(NODE.name, NODE.encode())
    assert members.has_peer(NODE.name, None)
    assert not members.has_peer(NODE.name, OTHER.encode())
    assert not members.has_peer(OTHER.name, None)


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
