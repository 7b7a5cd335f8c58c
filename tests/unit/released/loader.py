"""Open a host's state directory with the router's own loaders, without a kernel or peers."""

import random
from collections.abc import Mapping, Sized
from dataclasses import dataclass, field
from ipaddress import ip_network
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import trio

from store import Store, open_store
from weave.config.settings import parse_settings
from weave.controllers import peer_state
from weave.controllers.containers import names
from weave.controllers.containers.gossip.selector_keys import POLICY_KEYS
from weave.controllers.containers.ips import exposure
from weave.controllers.containers.ips.leases import LEASES
from weave.controllers.containers.records import ATTACHMENTS
from weave.controllers.hosts import directory
from weave.controllers.lww import LwwMap
from weave.controllers.mesh_config import build_mesh_core
from weave.controllers.names import external_names, service_names
from weave.controllers.networks import previous_addresses, registry
from weave.dns.records.entry import decode_name_entry
from weave.features.clusters import known_hosts, local_names, name_controller
from weave.features.clusters.controller import LOCAL_CLUSTER
from weave.features.clusters.exports.gossip import CLUSTERSET_IPS
from weave.features.clusters.exports.publisher import STORED_EXPORTS
from weave.features.clusters.gossip import REGISTRY
from weave.features.flows.history import HistoryRow, decode_history
from weave.features.flows.history_file import history_path
from weave.features.notify import gossip as notify
from weave.features.policy.policy_set import storage as policy_storage
from weave.features.policy.policy_set.hold import storage as lag_storage
from weave.features.revocation import controller as revocation
from weave.ipam.blocks import AllocationRange
from weave.ipam.bootstrap.modes import ObserverMode
from weave.ipam.core import IpamCore
from weave.ipam.encoding import entries as ipam_entries
from weave.ipam.encoding.rows import IpamRowCodec, table_names
from weave.mesh import channels
from weave.mesh.dialing import stored_peers
from weave.mesh.effects import ChannelChanged
from weave.mesh.gossip import rows as gossip_rows
from weave.mesh.inter_cluster import TABLE_PREFIX
from weave.mesh.members import removal
from weave.router.state_migration import migrate_state
from weave.runtimes.docker.connectivity import records as docker
from weave.runtimes.docker.containers.images import ORIGINS
from weave.runtimes.docker.driver import policy_labels
from weave.runtimes.docker.weave_net.record import TAKEOVERS
from weave.runtimes.published_ports.controller import MAPPINGS
from weave.runtimes.secondary import records as secondary
from weave.traffic.egress.gossip import RULES
from weave.traffic.load_balancers import controller as load_balancers
from weave.traffic.services.gossip import DEFINITIONS, DRAINS
from weave.traffic.sites.gossip import SETTINGS
from weave.traffic.vip import drain

DECLARED_TABLES = (
    ATTACHMENTS,
    LEASES,
    LOCAL_CLUSTER,
    MAPPINGS,
    ORIGINS,
    POLICY_KEYS,
    STORED_EXPORTS,
    TAKEOVERS,
    directory.HOSTS,
    docker.ENDPOINTS,
    docker.NETWORKS,
    exposure.EXPOSED,
    known_hosts.HOSTS,
    load_balancers.SERVICES,
    name_controller.TABLE,
    registry.NETWORKS,
    secondary.RECORDS,
    service_names.SERVICES,
)
KEY_TABLES = (
    drain.TABLE,
    exposure.OUTBOUND_TABLE,
    exposure.VIP_TABLE,
    local_names.TABLE,
    names.DOMAINS_TABLE,
    policy_labels.TABLE,
)
"""The tables whose keys are plain text, and whose values have no format."""
KEYS_BY_TABLE = {
    peer_state.SELF_TABLE: {
        peer_state.SEED_KEY,
        peer_state.INCARNATION_KEY,
        peer_state.NOTED_KEY,
        peer_state.STOPPED_KEY,
        peer_state.EVIDENCE_KEY,
    },
    revocation.TABLE: {revocation.RECORD_KEY, revocation.PENDING_KEY, revocation.EXPIRED_KEY},
}
CODEC_BY_CHANNEL = {
    codec.channel: codec
    for codec in (CLUSTERSET_IPS, DEFINITIONS, DRAINS, REGISTRY, RULES, SETTINGS, external_names.CODEC, notify.CODEC)
}


@dataclass
class LoadedState:
    """What the loaders have read."""

    peer: peer_state.LocalPeerState
    tables: dict[str, Any] = field(default_factory=dict)
    """One element for each row that a loader has accepted."""
    maps: dict[str, LwwMap[Any, Any]] = field(default_factory=lambda: {name: LwwMap() for name in CODEC_BY_CHANNEL})
    """The replicated maps, by channel."""
    allocators: list[IpamCore] = field(default_factory=list)
    policies: policy_storage.Replica | None = None
    password: str | None = None
    flows: list[HistoryRow] = field(default_factory=list)

    def row_counts(self) -> dict[str, int]:
        tables: Mapping[str, Sized] = self.tables
        return {name: len(rows) for name, rows in tables.items() if rows}


def load_state(database: Path, ranges: tuple[str, ...]) -> LoadedState:
    """Open a state file and its side files. `ranges` is the host's `--ipalloc-range`."""
    return trio.run(_load_state, database, ranges)


async def _load_state(database: Path, ranges: tuple[str, ...]) -> LoadedState:
    async with open_store(database) as store:
        await migrate_state(store)
        known_rows = {table: keys & (await store.read(table)).keys() for table, keys in KEYS_BY_TABLE.items()}
        state = LoadedState(await peer_state.load_local_peer_state(store, database), known_rows)
        await _load_tables(state, store)
        await _load_policies(state, store, database.with_name("weave.sock"))
        for range_ in ranges:
            await _load_ipam(state, store, range_)
    _load_mesh(state, is_inter_cluster=False)
    _load_mesh(state, is_inter_cluster=True)
    if history_path(database).exists():
        state.flows = [*decode_history(history_path(database).read_text().splitlines())]
    return state


async def _load_tables(state: LoadedState, store: Store) -> None:
    state.tables[peer_state.TARGETS_TABLE] = state.peer.dial_targets
    state.tables[names.TABLE] = [decode_name_entry(*row) for row in (await store.read(names.TABLE)).items()]
    for table in DECLARED_TABLES:
        state.tables[table.name] = await table.read(store)
    for name in KEY_TABLES:
        state.tables[name] = [key.decode() for key in await store.read(name)]
    for name in previous_addresses.TABLES.values():
        rows = await store.read(name)
        state.tables[name] = {key.decode(): previous_addresses.decode_addresses(row) for key, row in rows.items()}
    if record := await revocation.RECORDS.get(store, revocation.RECORD_KEY):
        state.password = record.secret.password


async def _load_policies(state: LoadedState, store: Store, socket: Path) -> None:
    state.policies = replica = await policy_storage.ReplicaStorage(store, socket, is_outdated=False).load()
    is_stored = await policy_storage.REPLICA.get(store, "set")
    has_local = replica.local != policy_storage.LocalPolicies()
    state.tables[policy_storage.TABLE] = [*filter(None, (is_stored, has_local))]
    lags = await lag_storage.LagStorage(store).load()
    baselines = {lag.baseline.digest for lag in lags.values() if lag.baseline.version}
    state.tables[lag_storage.TABLE] = [*lags, *baselines]


async def _load_ipam(state: LoadedState, store: Store, range_: str) -> None:
    network = ip_network(range_)
    ring, used, seed, paxos = tables = table_names(network.version)
    rows = {table: await store.read(table) for table in tables}
    stored = IpamRowCodec(AllocationRange(network)).read(rows)
    state.tables[ring] = stored.ranges
    state.tables[used] = [*stored.allocations, *stored.reservations]
    state.tables[seed] = [*filter(None, (stored.initial_allocation, stored.is_shared, stored.is_claiming))]
    state.tables[paxos] = [*filter(None, [stored.vote])]
    me, rng = state.peer.identity.public.name, random.Random(0)
    state.allocators.append(
        IpamCore(me=me, range_=network, default_subnet=None, init=ObserverMode(), rng=rng, stored=rows)
    )


def _load_mesh(state: LoadedState, *, is_inter_cluster: bool) -> None:
    """Start a mesh on the stored gossip, and decode the entries that the mesh passes to its listeners."""
    datapath: Any = SimpleNamespace(underlay_addresses=tuple, carries=1450)
    core = build_mesh_core(parse_settings([], {}), state.peer, 1, datapath, None, is_inter_cluster=is_inter_cluster)
    restored = [
        (effect.channel, change)
        for effect in core.start(trio.current_time())
        if isinstance(effect, ChannelChanged)
        for change in effect.changes
        if change.value is not None
    ]
    for channel, change in restored:
        if channel == channels.IPAM:
            ipam_entries.decode_entry(change.key, change.value)
        else:
            key = CODEC_BY_CHANNEL[channel].decode_key(change.key)
            state.maps[channel].set(change.owner, key, CODEC_BY_CHANNEL[channel].decode(key, change.value))

    prefix = TABLE_PREFIX if is_inter_cluster else ""
    rows = state.peer.inter_cluster_mesh_tables if is_inter_cluster else state.peer.mesh_tables
    identities, entries = gossip_rows.read(rows)
    withdrawn = [entry for _, entry in entries if entry.value is None]
    state.tables[prefix + gossip_rows.ENTRY_TABLE] = [*restored, *withdrawn]
    state.tables[prefix + gossip_rows.IDENTITY_TABLE] = identities
    state.tables[prefix + stored_peers.TABLE] = stored_peers.StoredPeers(rows[stored_peers.TABLE]).addresses_by_peer
    state.tables[prefix + removal.TABLE] = removal.listed_peers([removal.RemovalList(rows[removal.TABLE]).features()])
