"""The DNS records that a stopping router passes to the DNS standby (see `dns_standby`), as JSON values. No I/O.

After an upgrade, the old router writes the snapshot and the new version reads it, so keys may only be added.
The snapshot omits the names of joined clusters.
"""

from typing import NotRequired, TypedDict

from weave.dns.entry import SERVICE, NameEntry, encode_name_entry
from weave.dns.own_domains import parse_target
from weave.dns.record_store import RecordStore
from weave.model.addresses import ip_address
from weave.model.names import PeerName
from weave.model.networks import COMMON

_LOCAL_PEER = PeerName("02:00:00:00:00:01")
_REMOTE_PEER = PeerName("02:00:00:00:00:02")
"""Placeholders: an answer depends only on whether a record is local."""


class SnapshotRecord(TypedDict):
    """One DNS record, with the facts that decide which clients get it."""

    fqdn: str
    address: str
    container: str
    network: str
    is_local: bool
    is_healthy: bool


class DnsSnapshot(TypedDict):
    """The DNS records that a router answers with."""

    domain: str
    ttl: int
    records: list[SnapshotRecord]
    own_names: NotRequired[dict[str, list[str]]]
    """The targets of the names outside the weave domain."""
    fallback_service_ips: NotRequired[list[str]]


def take_snapshot(store: RecordStore) -> DnsSnapshot:
    """Return the records of the reachable hosts."""
    unhealthy = store.unhealthy_ips()
    records: list[SnapshotRecord] = [
        {
            "fqdn": entry.fqdn,
            "address": str(entry.address),
            "container": entry.container,
            "network": store.network_of(entry.address),
            "is_local": is_local,
            "is_healthy": entry.address not in unhealthy,
        }
        for entry, is_local in store.list_resolvable_entries()
    ]
    return {
        "domain": store.domain,
        "ttl": store.ttl,
        "records": records,
        "own_names": store.own_names.to_text(),
        "fallback_service_ips": sorted(map(str, store.fallback_service_ips)),
    }


def restore_snapshot(snapshot: DnsSnapshot) -> RecordStore:
    """Return a record store that resolves the names of a snapshot."""
    records = snapshot["records"]
    networks = {ip_address(record["address"]): record["network"] for record in records}
    unhealthy = {ip_address(record["address"]) for record in records if not record["is_healthy"]}
    store = RecordStore(
        me=_LOCAL_PEER,
        domain=snapshot["domain"],
        ttl=snapshot["ttl"],
        network_of=lambda address: networks.get(address, COMMON),
        unhealthy_ips=lambda: unhealthy,
    )
    store.reachable(frozenset({_REMOTE_PEER}))
    services: dict[str, list[NameEntry]] = {}
    for record in records:
        entry = NameEntry(record["fqdn"], ip_address(record["address"]), record["container"])
        if entry.container == SERVICE:
            services.setdefault(entry.fqdn, []).append(entry)
        else:
            store.entries_changed([(_LOCAL_PEER if record["is_local"] else _REMOTE_PEER, *encode_name_entry(entry))])
    for fqdn, entries in services.items():
        is_fallback = str(entries[0].address) in snapshot.get("fallback_service_ips", ())
        store.set_service_ips(fqdn, [entry.address for entry in entries], is_fallback=is_fallback)
    own_names = snapshot.get("own_names", {})
    store.set_own_names({name: [*map(parse_target, targets)] for name, targets in own_names.items()})
    return store
