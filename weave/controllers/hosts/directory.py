"""The nicknames and addresses of all hosts, including hosts that are down, and their encoding. No I/O.

A host lists its addresses in its peer record, under `addrs`.

The mesh forgets a host that is down, but the host may still run other servers. So the directory keeps the host, also in
the state file, for as long as the host owns address space, or until `weave rmpeer` or `weave reset`.
"""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass

from store.changes import Change
from weave.controllers.hosts.nicknames import FORMER_NICKNAMES, HostMatch, decode_former_nicknames, match_nicknames
from weave.controllers.presence.view import Presence
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.errors import LocalError
from weave.hooks import Hook
from weave.mesh.views import PeerView
from weave.model.addresses import IPAddress, ip_address
from weave.model.names import PeerName
from weave.schema import TEXT, Codec, Key, Record
from weave.wire import Plain, expect_list

FEATURE = "addrs"
MAX_ADDRESSES = 1024
"""The limit on the published addresses of one host. These addresses fill about half of a peer record."""


@dataclass(frozen=True, slots=True)
class HostRecord:
    """The nicknames and the addresses of one host."""

    nickname: str
    addresses: frozenset[IPAddress]
    former_nicknames: tuple[str, ...] = ()

    @property
    def nicknames(self) -> tuple[str, ...]:
        """Return the current nickname, and then the former ones."""
        return self.nickname, *self.former_nicknames

    @property
    def sorted_addresses(self) -> tuple[str, ...]:
        """Return the addresses as sorted strings."""
        return tuple(sorted(map(str, self.addresses)))


def encode_addresses(addresses: Iterable[IPAddress]) -> list[Plain]:
    """Encode this host's addresses for its peer record: at most `MAX_ADDRESSES`, IPv4 first."""
    return [
        address.packed
        for address in sorted(addresses, key=lambda address: (address.version, int(address)))[:MAX_ADDRESSES]
    ]


def _decode_addresses(items: Iterable[object]) -> frozenset[IPAddress]:
    """Decode packed or textual addresses, and skip invalid items."""
    addresses = set()
    for encoded in items:
        with suppress(ValueError):
            if isinstance(encoded, bytes | str):
                addresses.add(ip_address(encoded))
    return frozenset(addresses)


def _strip_port(target: str) -> str:
    """Return the host of `HOST`, `HOST:PORT` or `[HOST]:PORT`."""
    return target.partition(":")[0] if target.count(":") == 1 else target.partition("]")[0].removeprefix("[")


_HOST = Record(
    HostRecord,
    addresses=Key("a", Codec(encode_addresses, lambda ips, subject: _decode_addresses(expect_list(ips, subject)))),
    former_nicknames=Key("f", Codec(list, lambda nicknames, _subject: decode_former_nicknames(nicknames))),
    nickname=Key("n", TEXT),
)
HOSTS: StoredTable[PeerName, HostRecord] = StoredTable(
    "router.hosts", TEXT_KEY, _HOST.pack, _HOST.unpack, InvalidRow.SKIP
)


class HostDirectory:
    """Merges the peer records of the mesh with the stored hosts, and resolves nicknames for all components."""

    def __init__(self, stored: Mapping[PeerName, HostRecord]) -> None:
        self.hosts = dict(stored)
        self._last_decoded_peer_fields: dict[PeerName, object] = {}
        """The fields of each peer record that were last decoded."""
        self._matches: Mapping[str, HostMatch] = {}
        self.on_matches_changed = Hook[[]]()
        """Called after `find` has got another answer for any nickname."""

    def find(self, nickname: str) -> HostMatch:
        """Return the host that a lower-case nickname means, even if that host is down."""
        return self._matches.get(nickname, HostMatch())

    def require(self, nickname: str, option: str) -> PeerName:
        """Return the host that a command's option names; raise `LocalError` if the nickname is unknown or ambiguous."""
        match = self.find(nickname)
        if match.is_ambiguous:
            raise LocalError(
                f"{option} {nickname}: {len(match.candidates)} hosts have that nickname; rename one with "
                "`weave config set nickname NAME`"
            )
        if match.peer is None:
            raise LocalError(
                f"{option} {nickname}: no host has that nickname; to list the hosts, run `weave status peers`"
            )
        return match.peer

    def update_matches(self, presence: Presence) -> None:
        """Resolve all nicknames again, after a change of the hosts or of their states."""
        matches = match_nicknames({peer: host.nicknames for peer, host in self.hosts.items()}, presence)
        if matches != self._matches:
            self._matches = matches
            self.on_matches_changed()

    def restore(self, stored: Mapping[PeerName, HostRecord]) -> None:
        """Replace the hosts with those of the state file."""
        self.hosts = dict(stored)
        self._last_decoded_peer_fields.clear()

    def merge_peer_records(self, peers: Iterable[PeerView]) -> list[Change]:
        """Merge the current peer records into the directory; return the database rows to store."""
        rows: list[Change] = []
        for peer in peers:
            listed, former = peer.features.get(FEATURE), peer.features.get(FORMER_NICKNAMES)
            record = (peer.nickname, peer.addresses, listed, former)
            if (
                not peer.uid or self._last_decoded_peer_fields.get(peer.name) == record
            ):  # a peer without a record has no uid
                continue
            self._last_decoded_peer_fields[peer.name] = record
            items = listed[:MAX_ADDRESSES] if isinstance(listed, list | tuple) else ()
            host = HostRecord(
                peer.nickname, _decode_addresses([*peer.addresses, *items]), decode_former_nicknames(former)
            )
            if self.hosts.get(peer.name) != host:
                self.hosts[peer.name] = host
                rows.append(HOSTS.put(peer.name, host))
        return rows

    def hosts_or_connection_targets(self, targets: Iterable[str]) -> Mapping[str, HostRecord]:
        """Return the known hosts by peer name.

        `targets` are the addresses that this router tries to connect to. Until a second host is known, each IP in
        `targets` is also listed as a host.
        """
        by_name: dict[str, HostRecord] = {str(name): host for name, host in self.hosts.items()}
        if len(by_name) > 1:
            return by_name
        listed = _decode_addresses(map(_strip_port, targets))
        unknown = listed.difference(*(host.addresses for host in by_name.values()))
        return by_name | {str(address): HostRecord(str(address), frozenset([address])) for address in unknown}

    def address_users(self, targets: Iterable[str]) -> dict[IPAddress, str]:
        """Map the addresses of `hosts_or_connection_targets` to a description of their host, for messages."""
        return {
            address: f"the host {host.nickname or name}"
            for name, host in sorted(self.hosts_or_connection_targets(targets).items())
            for address in host.addresses
        }

    def retain_peers(self, peers: Collection[PeerName]) -> list[Change]:
        """Forget the hosts that are not in `peers`; return the database rows to delete."""
        removed = sorted(self.hosts.keys() - set(peers))
        for name in removed:
            del self.hosts[name]
            self._last_decoded_peer_fields.pop(name, None)
        return [HOSTS.delete(name) for name in removed]
