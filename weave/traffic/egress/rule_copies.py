"""Keep a runtime copy of each egress rule, so that a restored or deleted state file does not fail open.

Such a state file lacks the newer rules. Without its rule, a container would be masqueraded to the host's IP until a
peer is reachable. So the router adds the copies to its rules as *provisional* entries, which it does not gossip.

A provisional entry ends when gossip or a command supersedes it, or when this host has synced with the rule's author.
The rules that this host wrote itself end with the sync with any peer.
"""

import logging
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from pathlib import Path

from weave.api.traffic.egress import EgressRule
from weave.controllers.lww import LwwMap, VersionedValue
from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.schema import BOOL, BYTES, PACKED_IP, TEXT, row
from weave.traffic.egress.gossip import RULES
from weave.wire import pack

log = logging.getLogger("weave.egress")

_PROVISIONAL = PeerName("provisional")
"""The writer of the provisional entries. It sorts after all peer names, so a peer's entry wins a tie."""


@dataclass(frozen=True, slots=True)
class _RuleCopy:
    address: IPAddress
    entry: VersionedValue[EgressRule]
    author: PeerName
    is_provisional: bool

    def encode(self) -> bytes:
        return pack([RULES.encode_key(self.address), RULES.encode(self.entry), self.author, self.is_provisional])

    @staticmethod
    def decode(copy: bytes) -> _RuleCopy:
        address, entry, author, is_provisional = row(PACKED_IP, BYTES, TEXT, BOOL).unpack(copy)
        return _RuleCopy(address, RULES.decode(address, entry), author, is_provisional)


class RuntimeEgressRuleCache:
    """Owns the runtime copies of the egress rules, and the provisional entries in `rules`."""

    def __init__(self, control_socket: Path, me: PeerName, rules: LwwMap[IPAddress, EgressRule]) -> None:
        self._tmpfs_store = RuntimeTable(
            control_socket, RuntimeDirectory.TABLES, RULES.channel, encode=_RuleCopy.encode, decode=_RuleCopy.decode
        )
        self._local_peer = me
        self._rules = rules
        self._provisional_rule_authors: dict[IPAddress, PeerName] = {}
        """The peer that wrote each provisional rule."""
        self._is_cache_loaded = False

    @property
    def has_provisional_rules(self) -> bool:
        """Return whether any rule is known only from its runtime copy."""
        return bool(self._provisional_rule_authors)

    def is_provisional(self, address: IPAddress) -> bool:
        """Return whether the rule of this egress IP is known only from its runtime copy."""
        return address in self._provisional_rule_authors

    def load_cached_rules(self, *, is_state_outdated: bool) -> None:
        """Add the copies that are newer than an outdated state file, and those that were provisional before."""
        for copy in self._tmpfs_store.read():
            if is_state_outdated or copy.is_provisional:
                self._rules.set(_PROVISIONAL, copy.address, copy.entry)
                self._provisional_rule_authors[copy.address] = copy.author
        self._is_cache_loaded = True
        self._tmpfs_store.retain_only(map(RULES.encode_key, self._rules.all_keys()))
        self.cache_rules([*self._rules.all_keys()])

    def cache_rules(self, addresses: Iterable[IPAddress]) -> None:
        """Copy the changed rules, and remove the provisional entries that they supersede."""
        for address in addresses if self._is_cache_loaded else ():
            if (winner := self._rules.winning_write(address)) is not None and winner[0] != _PROVISIONAL:
                self._remove_provisional_rule(address)
            try:
                self._write_cached_rule(address)
            except EnvironmentFailure as exc:
                log.warning("cannot update the runtime copy of an egress rule", extra=fields(reason=exc))

    def remove_unconfirmed_rules(self, reachable: Collection[PeerName]) -> None:
        """Remove the provisional rules that the sync with these hosts would have confirmed."""
        if any(peer != self._local_peer for peer in reachable):
            removed = [
                address
                for address, author in self._provisional_rule_authors.items()
                if author in {*reachable, self._local_peer}
            ]
            for address in removed:
                self._remove_provisional_rule(address)
            self.cache_rules(removed)

    def _remove_provisional_rule(self, address: IPAddress) -> None:
        self._provisional_rule_authors.pop(address, None)
        self._rules.set(_PROVISIONAL, address, None)

    def _write_cached_rule(self, address: IPAddress) -> None:
        key = RULES.encode_key(address)
        winner = self._rules.winning_write(address)
        if winner is None or winner[1].value is None:
            self._tmpfs_store.delete(key)
            return
        writer, entry = winner
        author = self._provisional_rule_authors.get(address, writer)
        self._tmpfs_store.write(key, _RuleCopy(address, entry, author, writer == _PROVISIONAL))
