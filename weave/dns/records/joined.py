"""The DNS names of containers in joined clusters.

`db.east.weave.local` is the name `db` of the cluster `east`. `db.weave.local` resolves to the containers of all joined
clusters, but only if the local cluster neither has such a name nor had it recently. Answers omit unreachable hosts,
unless a name has only hosts that were reachable a moment ago: their router or the relay is probably restarting. An
imported weave service resolves to the IP that the local cluster has allocated for it, and hides the containers of the
same name.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from weave.dns.labels import Labels, is_valid_fqdn, labels_of, reverse_name_of
from weave.dns.records.entry import SERVICE, NameEntry
from weave.model.addresses import IPAddress
from weave.model.names import PeerName

_EntryKey = tuple[PeerName, bytes]


class JoinedClusterRecords:
    """Indexes the DNS records of other clusters.

    Each record is found by its plain name (`db.weave.local`), by its cluster-qualified name (`db.east.weave.local`),
    and by the reverse name of its address.
    """

    def __init__(self, domain: str, *, has_fallback: bool = True) -> None:
        """Without `has_fallback`, records are not indexed by their plain names."""
        self.reachable_peers: frozenset[PeerName] = frozenset()
        self.recently_reachable_peers: frozenset[PeerName] = frozenset()
        self._domain = domain
        self.has_fallback = has_fallback
        self.local_names: frozenset[str] = frozenset()
        self._names_by_entry: dict[_EntryKey, tuple[Labels, ...]] = {}
        """The names under which each entry is indexed."""
        self._entries_by_name: dict[Labels, dict[_EntryKey, NameEntry]] = {}
        """The entries by name. Each entry has the qualified name."""
        self._subtree_entry_counts: Counter[Labels] = Counter()
        """The number of indexed names in the subdomains of each name."""

    def set_reachable_peers(self, peers: frozenset[PeerName]) -> None:
        """Set the peers whose records are used."""
        self.reachable_peers = peers

    def set_recently_reachable_peers(self, peers: frozenset[PeerName]) -> None:
        """Set the peers whose records are used for a name that has no record on a reachable peer."""
        self.recently_reachable_peers = peers

    def set_local_names(self, fqdns: Iterable[str]) -> None:
        """Set the names that belong to the local cluster, and so are not the plain names of other clusters' records."""
        self.local_names = frozenset(fqdns)

    def put(self, owner: PeerName, key: bytes, cluster: str, entry: NameEntry) -> None:
        """Add a DNS record, unless its name is outside the weave domain or too long with the cluster label added."""
        self.remove(owner, key)
        qualified = f"{entry.fqdn.removesuffix(self._domain)}{cluster}.{self._domain}"
        if not entry.fqdn.endswith(f".{self._domain}") or not is_valid_fqdn(qualified):
            return
        plain = (labels_of(entry.fqdn),) if self.has_fallback else ()
        names = self._names_by_entry[owner, key] = *plain, labels_of(qualified), reverse_name_of(entry.address)
        for name in names:
            self._entries_by_name.setdefault(name, {})[owner, key] = NameEntry(
                qualified, entry.address, entry.container
            )
            self._subtree_entry_counts.update(name[depth:] for depth in range(1, len(name)))

    def put_service(self, local_peer: PeerName, name: str, cluster: str, addresses: Sequence[IPAddress]) -> None:
        """Set the IPs that the local cluster has allocated for another cluster's weave service.

        `addresses` has at most one IP per address family. If it is empty, the service's DNS name is removed.
        """
        for version in (4, 6):
            self.remove(local_peer, key := f"{name}.{cluster}/{version}".encode())
            for address in (address for address in addresses if address.version == version):
                self.put(local_peer, key, cluster, NameEntry(f"{name}.{self._domain}", address, SERVICE))

    def remove(self, owner: PeerName, key: bytes) -> None:
        """Remove the DNS record that the peer `owner` gossiped under `key`, if it exists."""
        for name in self._names_by_entry.pop((owner, key), ()):
            del self._entries_by_name[name][owner, key]
            if not self._entries_by_name[name]:
                del self._entries_by_name[name]
            for depth in range(1, len(name)):
                self._subtree_entry_counts[name[depth:]] -= 1
                if not self._subtree_entry_counts[name[depth:]]:
                    del self._subtree_entry_counts[name[depth:]]

    def list_entries(self) -> Iterator[tuple[PeerName, str, NameEntry]]:
        """Yield the owner, the cluster and the entry of each record, as `put` has received them."""
        for (owner, key), names in self._names_by_entry.items():
            entry = self._entries_by_name[names[-1]][owner, key]
            name, _, cluster = entry.fqdn.removesuffix(f".{self._domain}").rpartition(".")
            yield owner, cluster, NameEntry(f"{name}.{self._domain}", entry.address, entry.container)

    def has_name_or_subdomain(self, name: Labels) -> bool:
        """Return whether the name or one of its subdomains is registered, even on an unreachable host."""
        return name in self._entries_by_name or name in self._subtree_entry_counts

    def resolve(self, name: Labels) -> list[tuple[PeerName, IPAddress]]:
        """Resolve `db.weave.local` or `db.east.weave.local` to (peer, address) pairs. Prefer reachable peers."""
        entries = self._entries_at(name)
        preferred = [candidate for candidate in entries if candidate[0] in self.reachable_peers] or [
            candidate for candidate in entries if candidate[0] in self.recently_reachable_peers
        ]
        services = {entry.fqdn for _, entry in preferred if entry.container == SERVICE}
        return [
            (owner, entry.address)
            for owner, entry in preferred
            if entry.container == SERVICE or entry.fqdn not in services
        ]

    def resolve_including_unreachable(self, fqdn: str) -> list[IPAddress]:
        """Return the addresses of a plain or qualified name, including those on unreachable hosts."""
        return [entry.address for _, entry in self._entries_at(labels_of(fqdn))] if is_valid_fqdn(fqdn) else []

    def _entries_at(self, name: Labels) -> list[tuple[PeerName, NameEntry]]:
        entries = [(owner, entry) for (owner, _), entry in self._entries_by_name.get(name, {}).items()]
        if entries and (fqdn := b".".join((*name, b"")).decode()) in self.local_names:
            return [(owner, entry) for owner, entry in entries if entry.fqdn == fqdn]
        return entries

    def reverse_lookup(self, reverse: Labels) -> set[str]:
        """Resolve a reverse name to cluster-qualified names such as `db.east.weave.local`. Skip unreachable peers."""
        return {
            entry.fqdn
            for (owner, _), entry in self._entries_by_name.get(reverse, {}).items()
            if owner in self.reachable_peers
        }
