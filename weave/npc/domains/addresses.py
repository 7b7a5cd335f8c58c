"""Cache the addresses of the domain names in policies, as learned from DNS replies. No I/O.

An address stays valid for its record's TTL plus `GRACE_S`, because applications cache addresses. It also stays valid
while a connection to it is open.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from weave.addresses import IPAddress
from weave.npc.domains.message import Resolution
from weave.npc.policy.domains import is_glob, matches_domain, patterns_of

GRACE_S = 60.0
"""The grace period after a record's TTL. Some language runtimes cache an address for 30 s, even if its TTL is 1 s."""
MAX_TTL_S = 86400.0
MAX_ADDRESSES = 65_536
"""The limit on the addresses of one name or wildcard. Further addresses are not learned."""
RECHECK_S = 60.0
"""How long an address with an open connection stays valid before it is checked again."""


@dataclass(slots=True)
class ResolvedAddresses:
    """The IPs learned from DNS replies for each domain name and wildcard in the policies."""

    refused: int = 0
    """The number of addresses that were not learned, because their name has too many."""
    _until: dict[str, dict[IPAddress, float]] = field(default_factory=dict)
    _known: dict[str, frozenset[IPAddress]] = field(default_factory=dict)
    _changed: set[str] = field(default_factory=set)
    _globs: tuple[str, ...] = ()
    """The patterns with a wildcard inside the name, which are compared with every reply."""

    def set_names(self, names: Collection[str]) -> None:
        """Set the names and wildcards whose addresses are learned."""
        if self._until.keys() != set(names):
            self._until = {name: self._until.get(name, {}) for name in sorted(names)}
            self._known = {name: found for name, found in self._known.items() if name in self._until}
            self._changed &= self._until.keys()
            self._globs = tuple(filter(is_glob, self._until))

    def learn(self, resolution: Resolution, now: float) -> list[tuple[str, IPAddress]]:
        """Cache the addresses in a DNS reply; return each new address with the domain pattern that matched."""
        until = now + min(resolution.ttl_s, MAX_TTL_S) + GRACE_S
        names = [name for name in patterns_of(resolution.name) if name in self._until]
        names += (glob for glob in self._globs if matches_domain(glob, resolution.name))
        return self._add(names, resolution.addresses, until)

    def restore(self, names: Iterable[str], addresses: Iterable[IPAddress], now: float) -> None:
        """Restore the learned addresses from the previous controller process, so that connections stay open."""
        self._add([name for name in names if name in self._until], tuple(addresses), now + GRACE_S)

    def _add(self, names: Iterable[str], addresses: Collection[IPAddress], until: float) -> list[tuple[str, IPAddress]]:
        fresh = []
        for name in names:
            known = self._until[name]
            for address in addresses:
                if address not in known:
                    if len(known) >= MAX_ADDRESSES:
                        self.refused += 1
                        continue
                    fresh.append((name, address))
                    self._changed.add(name)
                known[address] = max(until, known.get(address, 0.0))
        return fresh

    def is_any_due(self, now: float) -> bool:
        """Return whether the TTL of any learned address has expired."""
        return any(until <= now for known in self._until.values() for until in known.values())

    def expire(self, in_use: Collection[IPAddress], now: float) -> bool:
        """Forget the learned IPs that have expired and are not in `in_use`; return whether any were forgotten."""
        is_less = False
        for name, known in self._until.items():
            due = [address for address, until in known.items() if until <= now]
            for address in due:
                if address in in_use:
                    known[address] = now + RECHECK_S
                    continue
                del known[address]
                self._changed.add(name)
                is_less = True
        return is_less

    @property
    def known(self) -> Mapping[str, frozenset[IPAddress]]:
        """Return the IPs learned from DNS replies, keyed by domain name or wildcard.

        While the IPs of a name do not change, each call returns the same `frozenset` object for that name.
        """
        if self._changed:
            self._known = {**self._known, **{name: frozenset(self._until.get(name, ())) for name in self._changed}}
            self._changed.clear()
        return self._known
