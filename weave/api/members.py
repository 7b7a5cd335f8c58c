"""The list of `--members-file`: the peers that a router without a password admits. No I/O.

On Kubernetes, `weave.kube.node.member_sync` writes the file from the cluster's Node objects. IPAM reads it too, even
with a password, to learn which nodes are Ready.
A member is identified by its public keys, because its peer name is only a 46-bit hash of them.
"""

import json
from base64 import b64encode
from collections.abc import Iterable
from dataclasses import dataclass

from weave.errors import RemoteError
from weave.model.addresses import ip_address, is_address
from weave.model.names import PeerName, is_peer_name
from weave.schema import BOOL, Key, Record, list_of, text

MEMBERS_FILE = "members.json"
"""The name of the file in the state directory of a Kubernetes node."""
MAX_FILE_BYTES = 16 << 20
MAX_MEMBERS = 10_000
MAX_NODE_ADDRESSES = 64
MAX_TEXT_CHARS = 253


@dataclass(frozen=True, slots=True)
class Member:
    """The router of one node."""

    node: str
    peer: PeerName
    public_key: str
    """The result of `format_public_key`."""
    addresses: tuple[str, ...]
    is_ready: bool = False
    """The API server lists the node as Ready."""


def format_public_key(identity: bytes) -> str:
    """Return an encoded public identity as text."""
    return b64encode(identity).decode()


class MemberList:
    """Decides whether a peer is a member."""

    def __init__(self, members: Iterable[Member] = ()) -> None:
        self.members = tuple(members)
        self.addresses = frozenset(ip_address(address) for member in self.members for address in member.addresses)
        self.peers = frozenset(member.peer for member in self.members)
        self.ready_peers = frozenset(member.peer for member in self.members if member.is_ready)
        self._keys = frozenset((member.peer, member.public_key) for member in self.members)

    def has_peer(self, peer: PeerName, identity: bytes | None) -> bool:
        """Return whether a peer is a member. The `identity` of a peer that is known from gossip may be unknown."""
        return (peer, format_public_key(identity)) in self._keys if identity else peer in self.peers


@dataclass(frozen=True, slots=True)
class _MembersFile:
    members: tuple[Member, ...]


_TEXT = text(MAX_TEXT_CHARS)
_MEMBER = Record(
    Member,
    node=Key("node", _TEXT),
    peer=Key("peer", _TEXT.require(is_peer_name, "a peer name").convert(PeerName, str)),
    public_key=Key("key", _TEXT),
    addresses=Key("addresses", list_of(_TEXT.require(is_address, "an IP address"), MAX_NODE_ADDRESSES)),
    is_ready=Key("ready", BOOL, omits_default=True),
)
_FILE = Record(_MembersFile, members=Key("members", list_of(_MEMBER, MAX_MEMBERS)))


def encode_members(members: Iterable[Member]) -> bytes:
    """Return the content of a members file."""
    return json.dumps(_FILE.to_map(_MembersFile(tuple(members)))).encode()


def decode_members(content: bytes) -> MemberList:
    """Parse a members file; raise `RemoteError` if it is invalid."""
    try:
        document = json.loads(content)
    except (ValueError, RecursionError) as exc:
        raise RemoteError("it is not JSON") from exc
    return MemberList(_FILE.from_map(document).members)
