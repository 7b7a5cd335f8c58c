"""The DNS record store: the names that all peers have registered, and their current addresses.

The catalogue gets the entries of the gossip channel `dns`, including the local entries, and the set of reachable peers.
It looks up names and reverse names; it does not handle DNS messages. Invalid entries are ignored and counted.

Answers omit the addresses that unreachable peers registered, but the names still exist. Exception: a name with no other
address resolves to those of recently reachable peers. The router takes both sets from presence, so a peer whose router
is down counts as reachable while its containers answer.

    weave.local.            the apex: SOA, NS
      prod.weave.local.     exists only because a name below it does: an empty non-terminal, NODATA
        db.prod.weave.local.

A Docker network with its own subnet is isolated, and so are its names. For a container in such a network, `db` resolves
within the container's own networks, and `db.shop_back` resolves within the network `shop_back`. Queries sent directly
to the DNS server resolve only names outside the isolated networks. A name in a client's isolated networks hides the
same name in the shared networks, where it may belong to another Compose project. Among the isolated networks, those of
the client's own project come first.

If a service and containers in the same network share a name, the name resolves only to the service IP. A service
with `--via` joins isolated networks unasked, so it is only a fallback there: a project's own `db` keeps its name. An
unhealthy container is omitted while a healthy container in the same networks has the name. `tasks.web` lists the
containers named `web` on all hosts, and never a service IP. `replicas.web` also lists the unhealthy ones, and so does
`web` for a client that has this name itself: the members of a cluster must find each other before they are healthy.

`db.east` resolves within the cluster `east`. A name that the local cluster lacks is looked up in the joined clusters.

`generation` increases with every change that may change an answer.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from struct import Struct

from weave.api.exports import CLUSTERSET_DOMAIN
from weave.defaults import EXTERN_OWNER_ID
from weave.dns import rtypes
from weave.dns.cluster.zone import ClusterZone
from weave.dns.labels import (
    Labels,
    is_valid_fqdn,
    labels_of,
    labels_to_wire,
    qualify_name,
    reverse_name_of,
    reverse_name_to_subnet,
    reverse_zone_label_count,
)
from weave.dns.records.entry import SERVICE, NameEntry, decode_name_entry, encode_name_entry, validate_dns_record
from weave.dns.records.finding import FOREIGN, LookupOutcome, LookupResult
from weave.dns.records.joined import JoinedClusterRecords
from weave.dns.records.own_domains import ADDRESS_QUERIES, OwnDomainNames, Target
from weave.errors import LocalError
from weave.hooks import Hook, QueryHook
from weave.model.addresses import IPAddress, IPNetwork, ip_address
from weave.model.names import PeerName
from weave.model.networks import COMMON
from weave.wire import WireError

_EntryKey = tuple[PeerName, bytes]
"""The owner and the key of an entry."""


@dataclass(frozen=True, slots=True)
class NameRecord:
    """One DNS record (name, address, container and peer), for the status report."""

    fqdn: str
    address: IPAddress
    container: str
    origin: PeerName
    is_reachable: bool


TASKS = b"tasks"
"""The first label of the name that lists the healthy replicas of all hosts, as in Docker Swarm."""
REPLICAS = b"replicas"
"""The first label of the name that lists the unhealthy replicas too."""
LOCALHOST: Labels = (b"localhost",)
_SOA_TIMERS = Struct("!5I")
_LOOPBACK = {rtypes.A: bytes((127, 0, 0, 1)), rtypes.AAAA: bytes(15) + b"\1"}


@dataclass(frozen=True, slots=True)
class ResolvedAddress:
    """A lookup result: one IP address of a DNS name."""

    address: IPAddress
    is_local: bool
    """Whether the address belongs to this host, and takes precedence over the addresses of other hosts."""
    is_client: bool = False
    """Whether the address belongs to a client that asks for its own name, and comes first in the answer."""


class RecordStore:
    """Stores the DNS records of all peers."""

    def __init__(
        self,
        *,
        me: PeerName,
        domain: str = "weave.local.",
        ranges: Sequence[IPNetwork] = (),
        ttl: int = 1,
        cluster_name: str = "",
        cluster_zone: ClusterZone | None = None,
        has_fallback: bool = True,
        network_of: Callable[[IPAddress], str] = lambda _address: COMMON,
        unhealthy_ips: Callable[[], Collection[IPAddress]] = frozenset,
        may_answer_wrongly: Callable[[], bool] = lambda: False,
    ):
        """Create an empty DNS record store; raise `LocalError` if `domain` is not a valid domain."""
        self.domain = domain.lower().rstrip(".") + "."
        if not is_valid_fqdn(self.domain):
            raise LocalError(f"{domain!r} is not a valid DNS domain; write it like weave.local.")
        self.apex = labels_of(self.domain)
        self.ttl = ttl
        self.generation = 1
        self.refused: Counter[str] = Counter()
        self.name_server: Labels = (b"ns", *self.apex)
        """The name in the NS records. It resolves to the listen addresses of this server."""
        self._soa_mname_and_rname = labels_to_wire(self.name_server) + labels_to_wire((b"hostmaster", *self.apex))
        self.cluster = cluster_zone
        """The zone of the Kubernetes services, if it is served. Call `kubernetes_services_changed` after a change."""
        self.clusterset = ClusterZone(CLUSTERSET_DOMAIN, (), is_clusterset=True) if cluster_name else None
        """The zone `clusterset.local`, if the cluster has a name. Call `joined_clusters_changed` after a change."""
        self.network_of = network_of
        """Returns the name of an address's network. Call `networks_changed` when its results change."""
        self.unhealthy_ips = unhealthy_ips
        """Returns the IPs of unhealthy containers. Call `networks_changed` when its result changes."""
        self.joined = JoinedClusterRecords(self.domain, has_fallback=has_fallback)
        """The names of the joined clusters. Call `joined_clusters_changed` after a change."""
        self.own_names = OwnDomainNames()
        """The names outside the weave domain."""
        self.is_syncing = QueryHook[[], bool]()
        """Returns whether a restarted router is still waiting for the names of other hosts or of joined clusters."""
        self._may_answer_wrongly = may_answer_wrongly
        """While this returns True, the names in the weave domain get SERVFAIL."""
        self.local_cluster_dns_suffix: Labels = (cluster_name.encode(), *self.apex)
        """The suffix of the local cluster's qualified names. Without a cluster name, no name has this suffix."""
        self.local_peer = me
        self.reverse_zone_cidrs = tuple(sorted(ranges, key=lambda net: (net.version, net)))
        self.server_addresses: tuple[IPAddress, ...] = ()
        self.reachable_peers: frozenset[PeerName] = frozenset((me,))
        self.recently_reachable_peers: frozenset[PeerName] = frozenset()
        self._entries: dict[_EntryKey, NameEntry] = {}
        self._local_entries: dict[str, dict[bytes, NameEntry]] = {}
        """The local entries, by container and key."""
        self._entries_by_name: dict[Labels, dict[_EntryKey, NameEntry]] = {}
        """Entries by name, and by reverse name."""
        self._subtree_entry_counts: Counter[Labels] = Counter()
        """The number of entries in the subdomains of each name."""
        self._entries_by_service: dict[str, dict[IPAddress, tuple[bytes, bytes]]] = {}
        """The entries of services. Each host derives them locally, so that they do not depend on another host."""
        self._origin_by_key: Mapping[bytes, PeerName] = {}
        self.fallback_service_ips = frozenset[IPAddress]()
        self._service_ip_refcounts: Counter[IPAddress] = Counter()
        self.on_named = Hook[[IPAddress]]()
        """Called with each address whose names may have changed, but not when its host becomes unreachable."""
        self.on_changed = Hook[[]]()
        """Called with every change that may change an answer."""

    # --- changes ----------------------------------------------------------------------------------------------

    def entries_changed(self, changes: Sequence[tuple[PeerName, bytes, bytes | None]]) -> None:
        """Apply changed gossip entries, given as (owner, key, value). A value of None deletes the entry."""
        for owner, key, value in changes:
            self._remove_entry((owner, key))
            if value is not None:
                self._add_entry((owner, key), value)
        self._advance_generation()

    def reachable(self, peers: frozenset[PeerName], recent: frozenset[PeerName] = frozenset()) -> None:
        """Set the reachable and the recently reachable peers. The local peer is always reachable."""
        peers |= {self.local_peer}
        if (peers, recent) != (self.reachable_peers, self.recently_reachable_peers):
            returned = peers - self.reachable_peers
            self.reachable_peers = peers
            self.recently_reachable_peers = recent
            self._advance_generation()
            for (owner, _), entry in self._entries.items() if returned else ():
                if owner in returned:
                    self.on_named(entry.address)

    def set_joined_cluster_hosts(self, serving: frozenset[PeerName], last_resort: frozenset[PeerName]) -> None:
        """Set the hosts of joined clusters whose names are answered, and those that are a last resort."""
        if (serving, last_resort) != (self.joined.reachable_peers, self.joined.recently_reachable_peers):
            self.joined.set_reachable_peers(serving)
            self.joined.set_recently_reachable_peers(last_resort)
            self._advance_generation()

    def set_nameserver_ips(self, addresses: Sequence[IPAddress]) -> None:
        """Set the IP addresses to which the name of the local DNS server resolves."""
        self.server_addresses = tuple(sorted(addresses, key=lambda a: (a.version, a)))
        self._advance_generation()

    def networks_changed(self) -> None:
        """Invalidate cached replies, because the mapping of IP addresses to Docker networks has changed."""
        self._advance_generation()

    def kubernetes_services_changed(self) -> None:
        """Invalidate cached replies, because the Kubernetes services have changed."""
        self._advance_generation()

    def joined_clusters_changed(self) -> None:
        """Invalidate cached replies, because the names of the joined clusters have changed."""
        self._advance_generation()

    def set_own_names(self, names: Mapping[str, Collection[Target]]) -> None:
        """Set the names and wildcards of `weave dns add` outside the weave domain."""
        added = {labels_of(name): frozenset(targets) for name, targets in names.items()}
        self._replace_own_names(replace(self.own_names, added=added))

    def set_site_names(
        self, names: Mapping[str, frozenset[IPAddress]], public_addresses: Mapping[IPAddress, frozenset[IPAddress]]
    ) -> None:
        """Set the host names of sites, and the IPs at which the LAN reaches containers and services."""
        sites = {labels_of(name): addresses for name, addresses in names.items()}
        self._replace_own_names(replace(self.own_names, sites=sites, public_addresses=public_addresses))

    def _replace_own_names(self, names: OwnDomainNames) -> None:
        if names != self.own_names:
            self.own_names = names
            self._advance_generation()

    def clear_services(self) -> None:
        """Remove the names and IPs of all services."""
        for name in sorted(self._entries_by_service):
            self.set_service_ips(name, ())

    def set_service_ips(self, name: str, addresses: Sequence[IPAddress], *, is_fallback: bool = False) -> None:
        """Set the IPs to which a service name resolves. An empty list removes the name.

        With `is_fallback`, the containers of an isolated network keep that name for the clients in their network.
        """
        old = self._entries_by_service.pop(name, {})
        fallback_ips = self.fallback_service_ips.difference(old).union(addresses if is_fallback else ())
        if fallback_ips != self.fallback_service_ips:
            self.fallback_service_ips = fallback_ips
            self._advance_generation()
        new = {}
        with suppress(LocalError):  # too long for the domain
            new = {address: self.add(SERVICE, name, address) for address in addresses}
        if new:
            self._entries_by_service[name] = new
        if new != old:
            self._service_ip_refcounts.update(new.keys())
            self._service_ip_refcounts.subtract(old.keys())
            for address in old:
                if not self._service_ip_refcounts[address]:
                    del self._service_ip_refcounts[address]
            self.entries_changed(
                [
                    *((self.local_peer, old[address][0], None) for address in old if address not in new),
                    *((self.local_peer, *new[address]) for address in new if address not in old),
                ]
            )

    def set_origins(self, origin_by_key: Mapping[bytes, PeerName]) -> None:
        """Set the peers that have added the external names, which this host serves as local entries."""
        if origin_by_key != self._origin_by_key:
            self._origin_by_key = origin_by_key
            self._advance_generation()

    def _advance_generation(self) -> None:
        self.generation += 1
        self.on_changed()

    def _add_entry(self, entry_key: _EntryKey, value: bytes) -> None:
        try:
            entry = decode_name_entry(entry_key[1], value)
        except WireError:
            self.refused["malformed"] += 1
            return
        if labels_of(entry.fqdn)[-len(self.apex) :] != self.apex or entry.fqdn == self.domain:
            self.refused["outside our domain"] += 1
            return
        self._entries[entry_key] = entry
        if entry_key[0] == self.local_peer:
            self._local_entries.setdefault(entry.container, {})[entry_key[1]] = entry
        self.on_named(entry.address)
        for labels in (labels_of(entry.fqdn), reverse_name_of(entry.address)):
            self._entries_by_name.setdefault(labels, {})[entry_key] = entry
            for depth in range(1, len(labels)):
                self._subtree_entry_counts[labels[depth:]] += 1

    def _remove_entry(self, entry_key: _EntryKey) -> None:
        entry = self._entries.pop(entry_key, None)
        if entry is None:
            return
        if entry_key[0] == self.local_peer:
            del self._local_entries[entry.container][entry_key[1]]
            if not self._local_entries[entry.container]:
                del self._local_entries[entry.container]
        self.on_named(entry.address)
        for labels in (labels_of(entry.fqdn), reverse_name_of(entry.address)):
            del self._entries_by_name[labels][entry_key]
            if not self._entries_by_name[labels]:
                del self._entries_by_name[labels]
            for depth in range(1, len(labels)):
                self._subtree_entry_counts[labels[depth:]] -= 1
                if not self._subtree_entry_counts[labels[depth:]]:
                    del self._subtree_entry_counts[labels[depth:]]

    # --- local registrations ----------------------------------------------------------------------------------

    def add(self, container: str, fqdn: str, address: IPAddress) -> tuple[bytes, bytes]:
        """Return the key and value that register a name; raise `LocalError` if the name is invalid.

        The catalogue does not change yet: the caller stores the entry and then passes it to `entries_changed`.
        """
        name = qualify_name(fqdn, self.domain)
        validate_dns_record(container, address)
        return encode_name_entry(NameEntry(name, address, container))

    def remove(self, container: str | None, fqdn: str | None, address: IPAddress | None) -> list[bytes]:
        """Return the keys of the local entries that match all given arguments, sorted. The caller deletes them."""
        name = None if fqdn is None else qualify_name(fqdn, self.domain)
        containers = self._local_entries.keys() if container is None else self._local_entries.keys() & {container}
        return sorted(
            key
            for owner_id in containers - {SERVICE, EXTERN_OWNER_ID}
            for key, entry in self._local_entries[owner_id].items()
            if name in (None, entry.fqdn) and address in (None, entry.address)
        )

    # --- look-ups ---------------------------------------------------------------------------------------------

    def lookup(self, name: Labels, qtype: int) -> LookupResult:
        """Look up the records of one type for a lower-case name in the weave domain or in a reverse zone.

        If an IP has both a Kubernetes name and a weave name, a reverse lookup returns the Kubernetes name.
        """
        if name[-1:] == LOCALHOST:
            return _lookup_localhost(qtype)
        result = self._lookup_kubernetes(name, qtype)
        if result.outcome is LookupOutcome.FOREIGN and name[-len(self.apex) :] == self.apex:
            if self._may_answer_wrongly():
                return LookupResult(LookupOutcome.SERVFAIL)
            result = self._lookup_in_zone(name, self.apex, qtype)
        elif result.outcome is LookupOutcome.FOREIGN and (own := self.resolve_own_name(name, (COMMON,))) is not None:
            return override_addresses(own, qtype)
        elif result.outcome is LookupOutcome.FOREIGN and name[-1:] == (b"arpa",):
            return self._lookup_reverse(name, qtype)
        is_premature = any(self.is_syncing.all_results()) and self._may_exist_in_joined_cluster(name, result)
        return LookupResult(LookupOutcome.SERVFAIL) if is_premature else result

    def resolve_own_name(self, name: Labels, networks: Collection[str]) -> list[IPAddress] | None:
        """Resolve a name outside the weave domain for a client in `networks`; None if weave does not have the name."""
        targets = self.own_names.find(name)
        if targets is None:
            return None
        addresses = {address for target in targets for address in self.resolve_target(target, networks)}
        return sorted(addresses, key=lambda a: (a.version, a))

    def resolve_target(self, target: Target, networks: Collection[str]) -> set[IPAddress]:
        """Return the IPs of a container or a service: those in `networks`, or else its public IPs, or else all."""
        if not isinstance(target, str):
            return {target}
        name = labels_of(target) + self.apex
        if direct := self.resolve_in_networks(name, networks, networks):
            return {resolved.address for resolved in direct}
        everywhere = {address for _, address in self._prefer_service_ips(self._reachable_addresses(name))} or {
            resolved.address for resolved in self.resolve_in_networks(name, ())
        }
        public = self.own_names.public_addresses
        return set[IPAddress]().union(*(public.get(address, ()) for address in everywhere)) or everywhere

    def lookup_for_lan(self, name: Labels, zone: Labels, qtype: int, *, is_public: bool = False) -> LookupResult:
        """Look up a name in a domain that a resolver of the LAN forwards to weave. weave owns only a private domain."""
        addresses = self.resolve_own_name(name, ())
        if is_public:
            return FOREIGN if addresses is None else override_addresses(addresses, qtype)
        if addresses is not None:
            return address_result(addresses, zone, qtype)
        exists = name == zone or self.own_names.exists(name)
        return LookupResult(LookupOutcome.NODATA if exists else LookupOutcome.NXDOMAIN, zone)

    def _may_exist_in_joined_cluster(self, name: Labels, result: LookupResult) -> bool:
        """Return whether a lookup found no record of any type, in a zone that has names of the joined clusters."""
        if self.clusterset is not None and result.zone == self.clusterset.apex:
            return result.outcome is LookupOutcome.NXDOMAIN
        return result.zone == self.apex and not result.rdatas and not self._rrsets(name, self.apex)

    def _lookup_kubernetes(self, name: Labels, qtype: int) -> LookupResult:
        """Look up a name in the cluster domain, then in `clusterset.local`."""
        result = FOREIGN if self.cluster is None else self.cluster.lookup(name, qtype)
        return self.clusterset.lookup(name, qtype) if result is FOREIGN and self.clusterset is not None else result

    def lookup_single_label(self, name: Labels, qtype: int) -> LookupResult:
        """Look up a single-label name such as `db` by appending the weave domain."""
        return self._lookup_in_zone(name + self.apex, self.apex, qtype)

    def addresses(self, fqdn: str) -> list[IPAddress]:
        """Resolve a user-supplied name to its sorted addresses; empty if the name does not exist."""
        if is_valid_fqdn(full := fqdn.strip().lower().rstrip(".") + "."):
            results = [self._lookup_kubernetes(labels_of(full), rtype) for rtype in (rtypes.A, rtypes.AAAA)]
            if results[0].outcome is not LookupOutcome.FOREIGN:
                return [ip_address(rdata) for result in results if result.rtype in _LOOPBACK for rdata in result.rdatas]
            if not full.endswith(f".{self.domain}") and (own := self.resolve_own_name(labels_of(full), ())):
                return own
        if self.local_cluster_dns_suffix[0] and not f"{fqdn.strip().lower().rstrip('.')}.".endswith(f".{self.domain}"):
            fqdn = f"{fqdn.strip().rstrip('.')}.{self.domain}"  # `db.east`: the domain is optional
        try:
            name = labels_of(qualify_name(fqdn, self.domain))
        except LocalError:
            return []
        live = {address for _, address in self._prefer_service_ips(self._reachable_addresses(name))} or {
            resolved.address for resolved in self.resolve_in_networks(name, (COMMON,))
        }
        return sorted(live, key=lambda a: (a.version, a))

    def resolve_in_networks(
        self,
        name: Labels,
        networks: Collection[str],
        named: Collection[str] | None = None,
        project: str = "",
        *,
        client_ips: Collection[IPAddress] = (),
    ) -> list[ResolvedAddress]:
        """Resolve a name in the weave domain to its reachable addresses within the Docker `networks`.

        If no address is found, try the name as NAME.NETWORK, such as `db.shop_back`. `named` lists the allowed values
        of NETWORK; None allows any network. The joined clusters are searched last, and only if `named` is None,
        `networks` includes `COMMON`, and the name is not registered in `COMMON`. `COMMON` is the network of all
        containers that are not in an isolated Docker network. `project` is the Compose project of the client.
        """
        candidates = self._prefer_service_ips(self._select_visible(self._reachable_addresses(name), networks, project))
        inner = len(name) - len(self.apex)
        for end in range(1, 0 if candidates else inner):
            network = b".".join(name[end:inner]).decode(errors="replace")
            candidates = [
                (owner, address)
                for owner, address in self._reachable_addresses(name[:end] + self.apex)
                if (full := self.network_of(address)).lower() == network and (named is None or full in named)
            ]
            if candidates:
                break
        if not candidates and named is None and COMMON in networks and not self._has_non_isolated_address(name):
            candidates = self._resolve_multi_cluster_name(name)
        if not candidates and inner == 2 and name[0] in (TASKS, REPLICAS):
            entries = self._reachable_entries(name[1:])
            replicas = [(owner, entry.address) for owner, entry in entries if entry.container != SERVICE]
            visible = self._select_visible(replicas, networks, project)
            listed = self._prefer_healthy(visible) if name[0] == TASKS else self._omit_previous_ips(visible)
            return [ResolvedAddress(address, is_local=False) for _, address in listed]
        if any(address in client_ips for _, address in candidates):
            members = self._omit_previous_ips(candidates)
            return [ResolvedAddress(address, is_local=False, is_client=address in client_ips) for _, address in members]
        return [
            ResolvedAddress(address, owner == self.local_peer) for owner, address in self._prefer_healthy(candidates)
        ]

    def _prefer_healthy(self, candidates: list[tuple[PeerName, IPAddress]]) -> list[tuple[PeerName, IPAddress]]:
        unhealthy = self.unhealthy_ips()
        return [candidate for candidate in candidates if candidate[1] not in unhealthy] or candidates

    def _omit_previous_ips(self, candidates: list[tuple[PeerName, IPAddress]]) -> list[tuple[PeerName, IPAddress]]:
        """Omit the unhealthy IPs of healthy containers. A restarted container keeps its previous IP in that state."""
        unhealthy = self.unhealthy_ips()
        if not unhealthy:
            return candidates
        healthy = {
            container for _, address in candidates if address not in unhealthy for container in self._owners(address)
        }
        return [
            (owner, address)
            for owner, address in candidates
            if address not in unhealthy or healthy.isdisjoint(self._owners(address))
        ]

    def _owners(self, address: IPAddress) -> set[str]:
        """Return the IDs of the containers that have registered an address."""
        entries = self._reachable_entries(reverse_name_of(address))
        return {entry.container for _, entry in entries} - {EXTERN_OWNER_ID}

    def non_container_ips(self, name: Labels) -> set[IPAddress]:
        """Return the service IPs and the external addresses of a name in the weave domain."""
        entries = self._reachable_entries(name)
        return {entry.address for _, entry in entries if entry.container in (SERVICE, EXTERN_OWNER_ID)}

    def _select_visible(
        self, candidates: list[tuple[PeerName, IPAddress]], networks: Collection[str], project: str
    ) -> list[tuple[PeerName, IPAddress]]:
        """Return the candidates in the networks of a client's project, or else its isolated, or else its shared ones.

        Compose names the networks of a project PROJECT_NETWORK.
        """
        own: list[tuple[PeerName, IPAddress]] = []
        isolated: list[tuple[PeerName, IPAddress]] = []
        shared: list[tuple[PeerName, IPAddress]] = []
        for candidate in candidates:
            if (network := self.network_of(candidate[1])) not in networks:
                continue
            if network == COMMON:
                shared.append(candidate)
            elif project and network.startswith(f"{project}_"):
                own.append(candidate)
            else:
                isolated.append(candidate)
        return own or isolated or shared

    def _resolve_multi_cluster_name(self, name: Labels) -> list[tuple[PeerName, IPAddress]]:
        """Resolve a name that may include a cluster name, such as `db.east.weave.local`.

        If the name includes the local cluster's name, use the local cluster's records. Otherwise use the records of the
        joined clusters.
        """
        plain = self._strip_cluster_name(name)
        if plain is None:
            return [] if name == self.name_server else self.joined.resolve(name)
        return self._prefer_service_ips(
            [candidate for candidate in self._reachable_addresses(plain) if self.network_of(candidate[1]) == COMMON]
        )

    def _strip_cluster_name(self, name: Labels) -> Labels | None:
        """Remove the local cluster's name from a DNS name: in the cluster `east`, `db.east` becomes `db`.

        Return None if the DNS name does not include the local cluster's name.
        """
        length = len(self.local_cluster_dns_suffix)
        return name[:-length] + self.apex if name[-length:] == self.local_cluster_dns_suffix else None

    def names(self, address: IPAddress) -> list[str]:
        """Return the sorted DNS names that resolve to an address."""
        return sorted(self._ptr_names(reverse_name_of(address)))

    def non_isolated_names(self) -> set[str]:
        """Return the names that any peer has registered outside the isolated Docker networks."""
        return {entry.fqdn for entry in self._entries.values() if self.network_of(entry.address) == COMMON}

    def entries(self) -> list[NameRecord]:
        """Return the DNS registrations except default hostnames, sorted by name, address, owner and container."""
        rows = [
            NameRecord(
                entry.fqdn,
                entry.address,
                entry.container,
                self._origin_by_key.get(key, owner),
                owner in self.reachable_peers,
            )
            for (owner, key), entry in self._entries.items()
            if not entry.is_default_hostname
        ]
        return sorted(rows, key=lambda r: (r.fqdn, r.address.version, r.address, r.origin, r.container))

    def list_entries(self) -> Iterator[tuple[PeerName, NameEntry]]:
        """Yield all entries with their owners, in any order."""
        return ((owner, entry) for (owner, _), entry in self._entries.items())

    def list_resolvable_entries(self) -> list[tuple[NameEntry, bool]]:
        """Return the entries that answers may contain, each with whether this host owns the entry."""
        names = sorted(name for name in self._entries_by_name if name[-len(self.apex) :] == self.apex)
        return [(entry, owner == self.local_peer) for name in names for owner, entry in self._reachable_entries(name)]

    def _lookup_reverse(self, name: Labels, qtype: int) -> LookupResult:
        network = reverse_name_to_subnet(name)
        served = self._containing_range(network) if network is not None else None
        if served is not None:
            return self._lookup_in_zone(name, name[-reverse_zone_label_count(served) :], qtype)
        if (name in self._entries_by_name or self.joined.reverse_lookup(name)) and qtype in (rtypes.PTR, rtypes.ANY):
            return self._lookup_in_zone(name, name, qtype)
        return self._lookup_partial_reverse(name, qtype)

    def _lookup_partial_reverse(self, name: Labels, qtype: int) -> LookupResult:
        """Look up an incomplete reverse name such as `32.10.in-addr.arpa`, which may be an empty non-terminal."""
        for depth in range(1, len(name) - 2):
            network = reverse_name_to_subnet(name[depth:])
            served = self._containing_range(network) if network is not None else None
            if served is not None:
                return self._lookup_in_zone(name, name[-reverse_zone_label_count(served) :], qtype)
        return FOREIGN

    def _containing_range(self, network: IPNetwork) -> IPNetwork | None:
        for served in self.reverse_zone_cidrs:
            inside = served.version == network.version and network.prefixlen >= served.prefixlen
            if inside and network.network_address in served:
                return served
        return None

    def _lookup_in_zone(self, name: Labels, zone: Labels, qtype: int) -> LookupResult:
        """Look up a name in a local zone."""
        sets = self._rrsets(name, zone)
        if qtype == rtypes.ANY:
            qtype = next((rtype for rtype, rdatas in sets.items() if rdatas), qtype)  # one is enough (RFC 8482)
        if sets.get(qtype):
            return LookupResult(LookupOutcome.RECORDS, zone, qtype, sets[qtype])
        exists = (
            name == zone
            or bool(sets)
            or self.joined.has_name_or_subdomain(name)
            or any(
                self._has_non_isolated_address(variant) or variant in self._subtree_entry_counts
                for variant in (name, self._strip_cluster_name(name))
                if variant
            )
        )
        return LookupResult(LookupOutcome.NODATA if exists else LookupOutcome.NXDOMAIN, zone)

    def _has_non_isolated_address(self, name: Labels) -> bool:
        """Return whether a name has any registered address outside the isolated Docker networks."""
        is_reverse = name[-len(self.apex) :] != self.apex
        entries = self._entries_by_name.get(name, {}).values()
        return any(is_reverse or self.network_of(entry.address) == COMMON for entry in entries)

    def _rrsets(self, name: Labels, zone: Labels) -> dict[int, tuple[bytes, ...]]:
        """Return a name's RRsets in wire format, keyed by record type. Their order matters: ANY gets only the first."""
        sets: dict[int, tuple[bytes, ...]] = {}
        if name == zone:
            sets = {rtypes.SOA: (self.soa(),), rtypes.NS: (labels_to_wire(self.name_server),)}
        if name[-len(self.apex) :] != self.apex:
            names = tuple(labels_to_wire(labels_of(fqdn)) for fqdn in sorted(self._ptr_names(name)))
            return {rtypes.PTR: names, **sets} if names else sets
        here = {resolved.address for resolved in self.resolve_in_networks(name, (COMMON,))}
        live = sorted(here, key=lambda a: (a.version, a)) or (self.server_addresses if name == self.name_server else ())
        for rtype, version in ((rtypes.A, 4), (rtypes.AAAA, 6)):
            packed = tuple(address.packed for address in live if address.version == version)
            if packed:
                sets[rtype] = packed
        return sets

    def soa(self) -> bytes:
        """Return the SOA RDATA that all local zones share. The serial increases with each record change."""
        return self._soa_mname_and_rname + _SOA_TIMERS.pack(self.generation & 0xFFFFFFFF, 3600, 600, 86400, self.ttl)

    def _ptr_names(self, reverse: Labels) -> set[str]:
        entries = [entry for _, entry in self._reachable_entries(reverse)]
        chosen_by_user = [entry for entry in entries if not entry.is_default_hostname]
        return {entry.fqdn for entry in chosen_by_user or entries} or self.joined.reverse_lookup(reverse)

    def _prefer_service_ips(self, candidates: list[tuple[PeerName, IPAddress]]) -> list[tuple[PeerName, IPAddress]]:
        """Return only the service IPs in `candidates`, unless it has none, or the service is a fallback."""
        services = (
            [candidate for candidate in candidates if candidate[1] in self._service_ip_refcounts]
            if self._service_ip_refcounts
            else []
        )
        if services and services[0][1] in self.fallback_service_ips:
            containers = [candidate for candidate in candidates if candidate not in services]
            return [candidate for candidate in containers if self.network_of(candidate[1]) != COMMON] or services
        return services or candidates

    def _reachable_addresses(self, name: Labels) -> list[tuple[PeerName, IPAddress]]:
        return [(owner, entry.address) for owner, entry in self._reachable_entries(name)]

    def _reachable_entries(self, name: Labels) -> list[tuple[PeerName, NameEntry]]:
        node = self._entries_by_name.get(name, {})
        live = [(owner, entry) for (owner, _), entry in node.items() if owner in self.reachable_peers]
        return live or [(owner, entry) for (owner, _), entry in node.items() if owner in self.recently_reachable_peers]


def address_result(addresses: Sequence[IPAddress], zone: Labels, qtype: int) -> LookupResult:
    """Return the records of one type for a name that has these addresses, in their order."""
    rtype = rtypes.A if qtype == rtypes.ANY else qtype
    version = {rtypes.A: 4, rtypes.AAAA: 6}.get(rtype)
    rdatas = tuple(address.packed for address in addresses if address.version == version)
    return (
        LookupResult(LookupOutcome.RECORDS, zone, rtype, rdatas) if rdatas else LookupResult(LookupOutcome.NODATA, zone)
    )


def override_addresses(addresses: Sequence[IPAddress], qtype: int) -> LookupResult:
    """Answer the address queries for a name in a public zone, and leave its other records to the upstream servers."""
    return address_result(addresses, (), qtype) if qtype in ADDRESS_QUERIES else FOREIGN


def _lookup_localhost(qtype: int) -> LookupResult:
    """Return the loopback address for `localhost` and all names below it (RFC 6761, section 6.3)."""
    rtype = rtypes.A if qtype == rtypes.ANY else qtype
    if rtype not in _LOOPBACK:
        return LookupResult(LookupOutcome.NODATA, LOCALHOST)
    return LookupResult(LookupOutcome.RECORDS, LOCALHOST, rtype, (_LOOPBACK[rtype],))
