"""Copy a `RecordStore` to another process, as sets of rows. No I/O.

    RecordStore ──► export_rows ──► added and removed rows ──► StoreReplica.store

The replica gives a container the same answers as the original store. The union of two exports is a valid export, so a
restarted router can add its rows to those of the previous router until it has its peers' state.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from weave.dns.cluster.zone import ClusterZone
from weave.dns.labels import Labels
from weave.dns.records.entry import SERVICE, NameEntry, encode_name_entry
from weave.dns.records.joined import JoinedClusterRecords
from weave.dns.records.own_domains import parse_target
from weave.dns.records.record_store import RecordStore
from weave.model.addresses import IPAddress, ip_address, ip_network
from weave.model.names import PeerName
from weave.model.networks import NetworkMap

type Row = tuple[Any, ...]
"""A `RowKind` and its columns. IPs are packed."""

LOCAL, REACHABLE, LAST_RESORT, UNREACHABLE = (PeerName(f"02:00:00:00:00:0{number}") for number in range(1, 5))
"""The owners of the replica's entries. An answer depends only on the state of a record's host."""


class RowKind(StrEnum):
    """The first column of a row. Each comment names the other columns."""

    NAME = "name"  # owner, FQDN, IP, container
    JOINED_NAME = "joined name"  # owner, FQDN, IP, container, cluster
    ZONE_RECORD = "zone record"  # whether in `clusterset.local`, name, type, RDATA
    SERVICE = "service"  # FQDN, IP, whether a fallback
    OWN_NAME = "own name"  # name, target
    SITE = "site"  # name, any number of IPs
    PUBLIC_IP = "public IP"  # IP, any number of public IPs
    NETWORK = "network"  # subnet, name
    UNHEALTHY_IP = "unhealthy IP"  # IP
    SERVER_IP = "server IP"  # IP
    LOCAL_CLUSTER_NAME = "local cluster name"  # FQDN
    SYNCED = "synced"  # no columns. Without this row, unknown names get SERVFAIL


@dataclass(frozen=True, slots=True)
class StoreSettings:
    """The settings of a record store, which do not change while a router runs."""

    domain: str
    ttl: int
    ranges: tuple[str, ...] = ()
    cluster_name: str = ""
    kubernetes_domain: str = ""
    has_fallback: bool = True


def export_settings(store: RecordStore) -> StoreSettings:
    """Return the settings for a replica of a store."""
    return StoreSettings(
        domain=store.domain,
        ttl=store.ttl,
        ranges=tuple(map(str, store.reverse_zone_cidrs)),
        cluster_name=store.local_cluster_dns_suffix[0].decode(),
        kubernetes_domain="" if store.cluster is None else _join_labels(store.cluster.apex),
        has_fallback=store.joined.has_fallback,
    )


def export_rows(store: RecordStore, networks: NetworkMap, *, is_synced: bool) -> set[Row]:
    """Return the contents of a store, whose `network_of` uses `networks`."""
    rows = {*_export_entries(store), *_export_own_names(store), *_export_zones(store)}
    rows.update((RowKind.NETWORK, str(subnet), name) for subnet, name in networks.names_by_subnet.items())
    rows.update((RowKind.UNHEALTHY_IP, address.packed) for address in store.unhealthy_ips())
    rows.update((RowKind.SERVER_IP, address.packed) for address in store.server_addresses)
    rows.update((RowKind.LOCAL_CLUSTER_NAME, fqdn) for fqdn in store.joined.local_names)
    if is_synced:
        rows.add((RowKind.SYNCED,))
    return rows


def _export_entries(store: RecordStore) -> Iterator[Row]:
    owners = _map_owners(store, store.local_peer)
    for owner, entry in store.list_entries():
        if entry.container == SERVICE and owner == store.local_peer:
            yield RowKind.SERVICE, entry.fqdn, entry.address.packed, entry.address in store.fallback_service_ips
        else:
            yield RowKind.NAME, owners.get(owner, UNREACHABLE), entry.fqdn, entry.address.packed, entry.container
    owners = _map_owners(store.joined, store.local_peer)
    for owner, cluster, entry in store.joined.list_entries():
        placeholder = owners.get(owner, UNREACHABLE)
        yield RowKind.JOINED_NAME, placeholder, entry.fqdn, entry.address.packed, entry.container, cluster


def _map_owners(records: RecordStore | JoinedClusterRecords, local_peer: PeerName) -> dict[PeerName, PeerName]:
    owners = dict.fromkeys(records.recently_reachable_peers, LAST_RESORT)
    return owners | {peer: LOCAL if peer == local_peer else REACHABLE for peer in records.reachable_peers}


def _export_own_names(store: RecordStore) -> Iterator[Row]:
    for name, targets in store.own_names.added.items():
        for target in targets:
            yield RowKind.OWN_NAME, _join_labels(name), str(target)
    for name, addresses in store.own_names.sites.items():
        yield RowKind.SITE, _join_labels(name), *_pack_ips(addresses)
    for address, public in store.own_names.public_addresses.items():
        yield RowKind.PUBLIC_IP, address.packed, *_pack_ips(public)


def _export_zones(store: RecordStore) -> Iterator[Row]:
    for zone in filter(None, (store.cluster, store.clusterset)):
        for name, rtype, rdata in zone.list_service_records():
            yield RowKind.ZONE_RECORD, zone is store.clusterset, _join_labels(name), rtype, rdata


def _join_labels(name: Labels) -> str:
    return b".".join(name).decode()


def _pack_ips(addresses: Iterable[IPAddress]) -> list[bytes]:
    return sorted(address.packed for address in addresses)


class StoreReplica:
    """A record store that is filled from exported rows."""

    def __init__(self, settings: StoreSettings) -> None:
        self._rows: defaultdict[str, set[Row]] = defaultdict(set)
        """The columns of the rows, by kind."""
        self._networks = NetworkMap()
        self._unhealthy_ips = frozenset[IPAddress]()
        self.store = RecordStore(
            me=LOCAL,
            domain=settings.domain,
            ranges=[*map(ip_network, settings.ranges)],
            ttl=settings.ttl,
            cluster_name=settings.cluster_name,
            cluster_zone=ClusterZone(settings.kubernetes_domain, ()) if settings.kubernetes_domain else None,
            has_fallback=settings.has_fallback,
            network_of=self._find_network,
            unhealthy_ips=lambda: self._unhealthy_ips,
        )
        self.store.reachable(frozenset({REACHABLE}), frozenset({LAST_RESORT}))
        self.store.set_joined_cluster_hosts(frozenset({LOCAL, REACHABLE}), frozenset({LAST_RESORT}))
        self.store.is_syncing.subscribe(lambda: not self._rows[RowKind.SYNCED])

    def _find_network(self, address: IPAddress) -> str:
        return self._networks.name_of(address)

    def replace_rows(self, rows: Set[Row]) -> None:
        """Replace all rows."""
        present = {(kind, *columns) for kind, table in self._rows.items() for columns in table}
        self.update_rows(rows, present - rows)

    def update_rows(self, added: Iterable[Row], removed: Iterable[Row]) -> None:
        """Add and remove rows. The cost depends on the change, not on the number of names."""
        changed_kinds = set()
        for rows, is_added in ((removed, False), (added, True)):
            for row in rows:
                kind, columns = row[0], row[1:]
                if (columns in self._rows[kind]) != is_added:
                    self._rows[kind] ^= {columns}
                    self._apply_row(kind, columns, is_added=is_added)
                    changed_kinds.add(kind)
        loaders: Mapping[str, Callable[[], None]] = {
            RowKind.SERVICE: self._load_services,
            RowKind.OWN_NAME: self._load_own_names,
            RowKind.SITE: self._load_sites,
            RowKind.PUBLIC_IP: self._load_sites,
            RowKind.NETWORK: self._load_networks,
            RowKind.UNHEALTHY_IP: self._load_unhealthy_ips,
            RowKind.SERVER_IP: self._load_server_ips,
            RowKind.LOCAL_CLUSTER_NAME: self._load_local_cluster_names,
        }
        for kind in changed_kinds & loaders.keys():
            loaders[kind]()
        if changed_kinds:
            self.store.networks_changed()

    def _apply_row(self, kind: str, columns: Row, *, is_added: bool) -> None:
        """Apply a row of one of the large tables. The other tables are loaded whole."""
        match kind, columns:
            case RowKind.NAME, (owner, fqdn, packed, container):
                key, value = encode_name_entry(NameEntry(fqdn, ip_address(packed), container))
                self.store.entries_changed([(owner, key, value if is_added else None)])
            case RowKind.JOINED_NAME, (owner, fqdn, packed, container, cluster):
                key = repr(columns).encode()
                if is_added:
                    self.store.joined.put(owner, key, cluster, NameEntry(fqdn, ip_address(packed), container))
                else:
                    self.store.joined.remove(owner, key)
            case RowKind.ZONE_RECORD, (is_clusterset, name, rtype, rdata):
                zone = self.store.clusterset if is_clusterset else self.store.cluster
                assert zone is not None, "the settings come from the store that has exported the row"
                change = zone.add_record if is_added else zone.remove_record
                change((tuple(name.encode().split(b".")), rtype, rdata))

    def _load_services(self) -> None:
        rows = self._rows[RowKind.SERVICE]
        fallback_names = {fqdn for fqdn, _, is_fallback in rows if is_fallback}
        addresses: dict[str, list[IPAddress]] = {}
        for fqdn, packed, _ in sorted(rows):
            addresses.setdefault(fqdn, []).append(ip_address(packed))
        self.store.clear_services()
        for fqdn, service_ips in addresses.items():
            self.store.set_service_ips(fqdn, service_ips, is_fallback=fqdn in fallback_names)

    def _load_own_names(self) -> None:
        targets: dict[str, list[str]] = {}
        for name, target in self._rows[RowKind.OWN_NAME]:
            targets.setdefault(name, []).append(target)
        self.store.set_own_names({name: [*map(parse_target, texts)] for name, texts in targets.items()})

    def _load_sites(self) -> None:
        public = self._group_ips(RowKind.PUBLIC_IP)
        self.store.set_site_names(self._group_ips(RowKind.SITE), {ip_address(key): public[key] for key in public})

    def _group_ips(self, kind: RowKind) -> dict[Any, frozenset[IPAddress]]:
        groups: dict[Any, frozenset[IPAddress]] = {}
        for key, *packed in self._rows[kind]:
            groups[key] = groups.get(key, frozenset()).union(map(ip_address, packed))
        return groups

    def _load_networks(self) -> None:
        self._networks = NetworkMap({ip_network(subnet): name for subnet, name in sorted(self._rows[RowKind.NETWORK])})

    def _load_unhealthy_ips(self) -> None:
        self._unhealthy_ips = frozenset(ip_address(packed) for (packed,) in self._rows[RowKind.UNHEALTHY_IP])

    def _load_server_ips(self) -> None:
        self.store.set_nameserver_ips([ip_address(packed) for (packed,) in self._rows[RowKind.SERVER_IP]])

    def _load_local_cluster_names(self) -> None:
        self.store.joined.set_local_names(fqdn for (fqdn,) in self._rows[RowKind.LOCAL_CLUSTER_NAME])
