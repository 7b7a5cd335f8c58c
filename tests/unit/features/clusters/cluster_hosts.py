"""Routers of several clusters on loopback ports."""

import random
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from ipaddress import ip_interface, ip_network

import trio

from store import MemoryStore
from tests.unit.component_warnings import warning_texts
from tests.unit.controllers.presence.fakes import FakeProber
from tests.unit.mesh.loopback import address_of, make_service
from weave.controllers.containers.gossip.endpoint_table import EndpointTable
from weave.controllers.containers.gossip.endpoints import encode_endpoint
from weave.controllers.disk import BackgroundStoreWriter
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.presence.controller import PresenceController
from weave.controllers.synced import InitialGossipSync
from weave.dns.records.record_store import RecordStore
from weave.features.clusters.controller import ClusterController, ClusterDependencies
from weave.features.clusters.exchange import GossipImportSinks
from weave.features.clusters.gossip import decode_cluster
from weave.features.clusters.kernel_routes import InterClusterRouteReconciler
from weave.mesh.core import MeshCore
from weave.mesh.inter_cluster import EXPORTS_CHANNEL, REGISTRY_CHANNEL, SHARED_CHANNELS, InterClusterService
from weave.mesh.keys.identity import KeyVerifier
from weave.mesh.keys.invitations import JoinSettings
from weave.mesh.peers import MeshConfig
from weave.model.addresses import IPNetwork
from weave.model.containers.labels import UNKNOWN_LABELS
from weave.net.model import Endpoint, ForeignRoute

WEST, EAST = "west 10.32.0.0/13", "east 10.40.0.0/13"
CONFIG = MeshConfig(
    channels=(REGISTRY_CHANNEL, EXPORTS_CHANNEL, *SHARED_CHANNELS), durable_channels=frozenset({REGISTRY_CHANNEL})
)
ISOLATED = ip_network("10.40.9.0/24")


class Routes(InterClusterRouteReconciler):
    """Records the ranges that the controller routes to."""

    ranges: frozenset[str] = frozenset()

    def set_ranges(self, ranges: Iterable[IPNetwork]) -> None:
        self.ranges = frozenset(map(str, ranges))


class Host:
    def __init__(self, nickname: str, cluster: str, *cluster_peers: Host, pod_labels=lambda _: UNKNOWN_LABELS) -> None:
        def refusal_reason(peer):
            return self.clusters.inter_cluster_mesh_component.peer_refusal_reason(peer)

        self.mesh = mesh = make_service(nickname, refusal_reason=refusal_reason)
        mesh.join_settings_hook.subscribe(JoinSettings("", (), {}).encode)
        self.me, store = mesh.core._local_peer.name, MemoryStore()
        self.inter = InterClusterService(
            mesh,
            MeshCore(
                local_peer=mesh.core._local_peer,
                signer=mesh._identity,
                verifier=KeyVerifier(),
                config=CONFIG,
                rng=random.SystemRandom(),
                now=trio.current_time(),
            ),
        )
        self.linked, self.endpoints = MultiClusterMeshView(mesh), EndpointTable()
        self.record_store = RecordStore(me=self.me, cluster_name=decode_cluster(cluster).name)
        self.routes, self.host_routes = Routes(list, ()), list[ForeignRoute]()
        self.prober = FakeProber()
        synced = InitialGossipSync(self.me, expects_peers=False)
        self.presence = PresenceController(self.me, mesh, self.linked, synced, self.prober, expects_peers=False)
        self.presence.on_changed.subscribe(self._apply_presence)
        mesh.on_peers_changed.subscribe(self.presence.refresh)
        self.clusters = ClusterController(
            decode_cluster(cluster),
            [ip_network("10.32.0.0/11")],
            [address_of(peer.mesh) for peer in cluster_peers],
            ClusterDependencies(
                self.me,
                mesh,
                self.inter,
                store,
                BackgroundStoreWriter(store),
                self.linked,
                GossipImportSinks(self.endpoints, self.record_store, lambda _: None, lambda: None),
                self.routes,
                lambda address: "back" if address in ISOLATED else "",
                lambda _: self.host_routes,
                find_pod_labels=pod_labels,
            ),
        )
        self.clusters.on_cluster_membership_changed.subscribe(self.presence.refresh)

    def _apply_presence(self) -> None:
        self.record_store.set_joined_cluster_hosts(
            self.presence.all_clusters.serving, self.presence.all_clusters.standby
        )

    def run_container(self, name: str, address: str) -> None:
        interface = ip_interface(f"{address}/13")
        self.mesh.publish(
            "endpoints",
            *encode_endpoint(Endpoint(f"02:00:{interface.packed.hex(':')}", (interface,), name, "ethwe", None)),
        )
        self.mesh.publish("dns", *self.record_store.add(name, name, interface.ip))

    def containers(self) -> set[str]:
        return {endpoint.container for endpoint in self.endpoints.endpoints()}

    def states(self) -> dict[str, str]:
        return {row["Name"]: row["State"] for row in self.clusters.reports()}

    def warnings(self) -> str:
        return "\n".join(warning_texts(self.clusters.component))


@asynccontextmanager
async def started(*hosts: Host) -> AsyncIterator[None]:
    async with trio.open_nursery() as nursery:
        for host in hosts:
            for task in (
                *host.clusters.inter_cluster_mesh_component.tasks,
                host.mesh.run,
                *host.clusters.component.tasks,
            ):
                await nursery.start(task)
        yield
        nursery.cancel_scope.cancel()
