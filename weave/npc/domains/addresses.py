"""Cache the addresses of the domain names in policies, as learned from DNS replies. No I/O.

The cache stores the queried name, the IP and the expiry time. The IPs of a policy's pattern (a name or a wildcard) are
derived from those records, so a record outlives any edit of the policies.

An address stays valid for its record's TTL plus `GRACE_S`, because applications cache addresses. It also stays valid
while a connection to it is open.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from dataclasses import dataclass, field
from typing import NamedTuple

from weave.model.addresses import IPAddress
from weave.model.dns.dns_reply import DnsResolution
from weave.npc.policy.domains import is_glob, matches_domain, matching_patterns
from weave.npc.policy.model import ClusterSnapshot, DomainPeer, ExternalPeer

GRACE_S = 60.0
"""The grace period after a record's TTL. Some language runtimes cache an address for 30 s, even if its TTL is 1 s."""
MAX_TTL_S = 86400.0
MAX_ADDRESSES = 65_536
"""The limit on the addresses of one name or wildcard. Further addresses are not learned."""
MAX_NAMED_RECORDS = 65_536
"""Beyond this number of records, a new record stores the pattern instead of the queried name. A pod can query any
number of names below a wildcard."""
RECHECK_S = 60.0
"""How long an address with an open connection stays valid before it is checked again."""

Patterns = tuple[str, ...]
"""The sorted domain names and wildcards of one policy peer, which share an nftables set."""
Origin = str | Patterns
"""The queried name. If that name is unknown: patterns of which at least one matched it."""


class LearnedAddress(NamedTuple):
    """One record of the cache."""

    queried_name_or_patterns: Origin
    address: IPAddress
    expires_at: float


class LearnedAddressChanges(NamedTuple):
    """The effects of one DNS reply."""

    new_or_renewed_records: list[LearnedAddress]
    """The records that are new, or that expire later than before."""
    new_pattern_ip_pairs: list[tuple[str, IPAddress]]
    """Each pattern with an address that is new for it."""


def collect_domain_patterns(cluster: ClusterSnapshot) -> frozenset[Patterns]:
    """Return the patterns of each domain name peer in the cluster's policies."""
    peers = (
        peer.cidr_or_domain if isinstance(peer, ExternalPeer) else peer
        for policies in (cluster.policies, cluster.cluster_policies)
        for policy in policies.values()
        for rule in policy.egress or ()
        for peer in rule.peers or ()
    )
    return frozenset(peer.names for peer in peers if isinstance(peer, DomainPeer))


@dataclass(slots=True)
class LearnedAddressCache:
    """The IPs learned from DNS replies, and the domain names and wildcards in the policies that match them."""

    min_lifetime_s: float = 0.0
    ips_rejected_by_limit_count: int = 0
    """The number of addresses that were not learned, because their name has too many."""
    _expiry_by_record: dict[tuple[Origin, IPAddress], float] = field(default_factory=dict)
    _policy_peer_patterns: frozenset[Patterns] = frozenset()
    _co_occurring_patterns: dict[str, frozenset[str]] = field(default_factory=dict)
    """For each pattern, the patterns that all of its peers list."""
    _glob_patterns: tuple[str, ...] = ()
    """The patterns with a wildcard inside the name, which are compared with every reply."""
    _addresses_by_pattern: dict[str, set[IPAddress]] = field(default_factory=dict)
    _ips_by_pattern_snapshot: dict[str, frozenset[IPAddress]] = field(default_factory=dict)
    _patterns_with_changed_ips: set[str] = field(default_factory=set)

    def __len__(self) -> int:
        return len(self._expiry_by_record)

    @property
    def patterns(self) -> tuple[str, ...]:
        """Return the names and wildcards of the policies."""
        return tuple(self._co_occurring_patterns)

    def records(self) -> Iterator[LearnedAddress]:
        """Yield all records, including those that no pattern matches at the moment."""
        return (LearnedAddress(*key, expires_at) for key, expires_at in self._expiry_by_record.items())

    def set_policy_peer_patterns(self, peers: frozenset[Patterns]) -> None:
        """Set the patterns of the policies. A new pattern gets the addresses of all cached names that it matches."""
        if peers == self._policy_peer_patterns:
            return
        self._policy_peer_patterns = peers
        self._co_occurring_patterns = {}
        for patterns in sorted(peers):
            listed = frozenset(patterns)
            for pattern in patterns:
                self._co_occurring_patterns[pattern] = self._co_occurring_patterns.get(pattern, listed) & listed
        self._glob_patterns = tuple(filter(is_glob, self._co_occurring_patterns))
        self._rebuild_addresses_by_pattern()

    def learn(self, resolution: DnsResolution, now: float) -> LearnedAddressChanges:
        """Cache the addresses in a DNS reply, if a pattern matches the queried name."""
        expires_at = now + self._lifetime_s(resolution.ttl_s)
        matching = self._matching_patterns(resolution.name)
        learned = LearnedAddressChanges([], [])
        for address in resolution.addresses:
            patterns = [pattern for pattern in matching if self._is_within_ip_limit(pattern, address)]
            self.ips_rejected_by_limit_count += len(matching) - len(patterns)
            for origin in self._record_keys_for(resolution.name, address, patterns):
                if self._expiry_by_record.get((origin, address), now) < expires_at:
                    self._expiry_by_record[origin, address] = expires_at
                    learned.new_or_renewed_records.append(LearnedAddress(origin, address, expires_at))
            for pattern in patterns:
                if address not in self._addresses_by_pattern[pattern]:
                    self._addresses_by_pattern[pattern].add(address)
                    self._patterns_with_changed_ips.add(pattern)
                    learned.new_pattern_ip_pairs.append((pattern, address))
        return learned

    def restore(self, records: Iterable[LearnedAddress]) -> None:
        """Add the records of the previous controller process."""
        for origin, address, expires_at in records:
            self._expiry_by_record[origin, address] = max(
                expires_at, self._expiry_by_record.get((origin, address), expires_at)
            )
        self._rebuild_addresses_by_pattern()

    def import_nft_set_addresses(self, sets: Mapping[Patterns, Set[IPAddress]], now: float) -> None:
        """Add the addresses in the kernel's sets that no record accounts for, so that their connections stay open.

        A set does not say which of its patterns an address was learned for. The record therefore lists all that are
        possible: a pattern is ruled out if another of its sets lacks the address.
        """
        sets_of: dict[str, list[Set[IPAddress]]] = {}
        for patterns, addresses in sets.items():
            for pattern in patterns:
                sets_of.setdefault(pattern, []).append(addresses)
        records = []
        for patterns, addresses in sorted(sets.items()):
            unexplained = set(addresses).difference(
                *(self._addresses_by_pattern.get(pattern, ()) for pattern in patterns)
            )
            for address in sorted(unexplained, key=str):
                possible = tuple(name for name in patterns if all(address in other for other in sets_of[name]))
                records.append(LearnedAddress(possible or patterns, address, now + self._lifetime_s(0)))
        self.restore(records)

    def has_expired_records(self, now: float) -> bool:
        """Return whether the TTL of any learned address has expired."""
        return any(expires_at <= now for expires_at in self._expiry_by_record.values())

    def expire(self, in_use: Collection[IPAddress], now: float) -> bool:
        """Forget the learned IPs that have expired and are not in `in_use`; return whether any were forgotten."""
        count = len(self._expiry_by_record)
        for origin, address in [key for key, expires_at in self._expiry_by_record.items() if expires_at <= now]:
            if address in in_use:
                self._expiry_by_record[origin, address] = now + RECHECK_S
            else:
                del self._expiry_by_record[origin, address]
        if len(self._expiry_by_record) == count:
            return False
        self._rebuild_addresses_by_pattern()
        return True

    @property
    def addresses_by_pattern(self) -> Mapping[str, frozenset[IPAddress]]:
        """Return the IPs learned from DNS replies, keyed by domain name or wildcard.

        While the IPs of a name do not change, each call returns the same `frozenset` object for that name.
        """
        if self._patterns_with_changed_ips:
            known = self._ips_by_pattern_snapshot | {
                name: frozenset(self._addresses_by_pattern.get(name, ()))
                for name in sorted(self._patterns_with_changed_ips)
            }
            self._ips_by_pattern_snapshot = {name: addresses for name, addresses in known.items() if addresses}
            self._patterns_with_changed_ips.clear()
        return self._ips_by_pattern_snapshot

    def _lifetime_s(self, ttl_s: float) -> float:
        return max(min(ttl_s, MAX_TTL_S) + GRACE_S, self.min_lifetime_s)

    def _is_within_ip_limit(self, pattern: str, address: IPAddress) -> bool:
        return (
            len(self._addresses_by_pattern[pattern]) < MAX_ADDRESSES or address in self._addresses_by_pattern[pattern]
        )

    def _record_keys_for(self, name: str, address: IPAddress, patterns: Collection[str]) -> list[Origin]:
        """Return the origins under which to store an address of `name` that `patterns` allow."""
        if patterns and (len(self._expiry_by_record) < MAX_NAMED_RECORDS or (name, address) in self._expiry_by_record):
            return [name]
        return [(pattern,) for pattern in patterns]

    def _matching_patterns(self, origin: Origin) -> list[str]:
        """Return the patterns that allow the addresses of an origin.

        If the name is unknown, a pattern qualifies only if each of its peers lists all possible patterns. No rule then
        allows an address because of a name that the rule does not list.
        """
        if not isinstance(origin, str):
            return [
                pattern
                for pattern in origin
                if self._co_occurring_patterns.get(pattern, frozenset()).issuperset(origin)
            ]
        patterns = [pattern for pattern in matching_patterns(origin) if pattern in self._co_occurring_patterns]
        return patterns + [glob for glob in self._glob_patterns if matches_domain(glob, origin)]

    def _rebuild_addresses_by_pattern(self) -> None:
        """Derive the addresses of each pattern from the records."""
        before = self._addresses_by_pattern
        self._addresses_by_pattern = {pattern: set() for pattern in self._co_occurring_patterns}
        matching = {
            origin: self._matching_patterns(origin) for origin in {origin for origin, _ in self._expiry_by_record}
        }
        for origin, address in self._expiry_by_record:
            for pattern in matching[origin]:
                if self._is_within_ip_limit(pattern, address):
                    self._addresses_by_pattern[pattern].add(address)
        self._patterns_with_changed_ips.update(
            name
            for name in {*before, *self._addresses_by_pattern}
            if before.get(name) != self._addresses_by_pattern.get(name)
        )
