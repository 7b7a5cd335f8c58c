"""Joined clusters on loopback ports: real meshes, IPAM, DNS and agents, with a fake API server and no kernel."""

import json
import random
from contextlib import asynccontextmanager
from ipaddress import ip_address
from itertools import count

import dns.rdata
import dns.rdatatype
import trio

from store import MemoryStore
from tests.unit.features.clusters.cluster_hosts import Host
from tests.unit.features.clusters.exports.api_server import ApiServer
from tests.unit.kube.server import asking
from weave.controllers.component import ComponentRegistry
from weave.controllers.containers.gossip.remote_endpoints import GossipedAddressTracker, RemoteConflictChecker
from weave.controllers.containers.ips.addresses import AddressManager
from weave.dns.labels import labels_of
from weave.features.clusters.exports.addresses import ClusterSetIpAllocator
from weave.features.clusters.exports.controller import ExportDependencies, ServiceExportController
from weave.ipam.allocators import Allocators
from weave.ipam.bootstrap.modes import ConsensusMode
from weave.kube.exports.controller import KubeServiceExportController
from weave.kube.informer import Informer
from weave.kube.node.clients import RouterClient
from weave.kube.node.nodes import read_node
from weave.kube.reflector import InitialListDone, ObjectUpserted

NAME = "web.shop.svc.clusterset.local"
HTTP = {"name": "http", "protocol": "TCP", "port": 80}
_seconds = count()


class Router(Host):
    """A router with the feature `exports`. Each router has its own IPAM ring, in the `index`th /21 of the range."""

    def __init__(self, nickname, cluster, *cluster_peers, index=1):
        super().__init__(nickname, cluster, *cluster_peers)
        local, self.store = self.clusters.state.local_cluster, MemoryStore()
        subnet = list(local.ranges[0].subnets(new_prefix=21))[index]
        self.ipam = Allocators.for_ranges(
            {subnet: subnet},
            me=self.me,
            init=ConsensusMode(1),
            store=self.store,
            publish=lambda *_: None,
            send=lambda *_: None,
            is_copied=False,
            before_request=lambda: None,
        )
        self.attached, self.services, self.pools = set(), {}, {}
        self.addresses = ClusterSetIpAllocator(
            self.mesh,
            self.me,
            self.store,
            AddressManager(self.ipam, None, [subnet], RemoteConflictChecker(list)),
            GossipedAddressTracker(self.ipam.set_remotely_used_addresses).set_service_ips,
        )
        self.exports = ServiceExportController(
            ExportDependencies(
                self.me,
                local,
                local.ranges,
                self.inter,
                self.store,
                self.record_store,
                self.clusters.clusters_by_peer,
                lambda: self.clusters.state.joined_clusters,
                lambda: self.presence.all_clusters,
                lambda: self.attached,
                lambda: self.services,
                self.pools.__setitem__,
            ),
            self.addresses,
        )
        self.clusters.on_cluster_membership_changed.subscribe(self.exports.handle_topology_change)
        self.presence.on_changed.subscribe(self.exports.handle_topology_change)
        self.components = ComponentRegistry([self.clusters.component, self.exports.component])
        self.mesh.core.add_features(self.components.capabilities())
        self.mesh.on_channel_changed.subscribe(self.components.dispatch_gossip_changes)
        self.mesh.on_peers_changed.subscribe(lambda: self.components.on_peers_changed(self.mesh.core.reachable_peers()))
        self.scope = trio.CancelScope()

    async def run(self, task_status=trio.TASK_STATUS_IGNORED):
        with self.scope:
            async with trio.open_nursery() as nursery:
                await self.exports.publisher.load_stored_exports()
                for task in (
                    self.ipam.run,
                    self.presence.run,
                    *self.clusters.inter_cluster_mesh_component.tasks,
                    self.mesh.run,
                    *(task for component in self.components.components for task in component.tasks),
                ):
                    await nursery.start(task)
                self.ipam.assume_standalone()
                task_status.started()

    def resolve(self, name=NAME, rtype="A"):
        """Return the records of a name as text."""
        found = self.record_store.lookup(labels_of(f"{name}."), dns.rdatatype.from_text(rtype))
        return {dns.rdata.from_wire("IN", rtype, data, 0, len(data)).to_text() for data in found.rdatas}

    def backends(self, key="shop/web", port=80):
        """Return the backends that get new connections to a port of an imported service."""
        return {
            f"{target.address}:{target.port}"
            for frontend, pool in self.pools.get(key, {}).items()
            if frontend.port == port
            for target in pool.active_backends
        }


class InProcessClient(RouterClient):
    """Calls the router's operations without a socket."""

    def __init__(self, exports):
        self._exports = exports

    async def is_ready(self):
        return True

    async def _request_json(self, method, path, body=None):
        if (method, path) == ("POST", "exports"):
            return await self._exports.publisher.apply_agent_update(json.dumps(body).encode())
        assert (method, path) == ("GET", "imports")
        return {"Synced": self._exports.is_synced, "Services": self._exports.import_reports()}


class Site(Router):
    """A Kubernetes cluster with the one node `n1` and the namespace `shop`."""

    def __init__(self, cluster, *cluster_peers):
        super().__init__(cluster.split()[0], cluster, *cluster_peers)
        self.api = ApiServer()
        self.api.put("namespaces", {"metadata": {"name": "shop"}})

    async def run_agent(self):
        nodes = Informer(read_node)
        await nodes.apply([ObjectUpserted("n1", {"metadata": {"name": "n1"}}), InitialListDone()])
        async with asking(self.api) as (_, client):
            self.agent = KubeServiceExportController(
                self.clusters.state.local_cluster.name,
                "n1",
                client,
                random.Random(1),
                InProcessClient(self.exports),
                nodes,
            )
            await self.agent.run()

    def serve(self, *endpoints, name="web", ports=(HTTP,), **spec):
        """Create a service, and its pods on `n1`. An endpoint is an address, or the fields of a slice's endpoint."""
        items = [{"nodeName": "n1", **({"addresses": [each]} if isinstance(each, str) else each)} for each in endpoints]
        self.attached |= {ip_address(each["addresses"][0]) for each in items}
        meta = {"name": name, "namespace": "shop"}
        self.api.put(
            "services",
            {
                "metadata": {**meta, "labels": {"own": "1"}, "annotations": {"own": "1"}},
                "spec": {"clusterIP": "10.96.0.9", "ports": list(ports), **spec},
            },
        )
        self.api.put(
            "endpointslices",
            {
                "metadata": {**meta, "labels": {"kubernetes.io/service-name": name}},
                "ports": [{**port, "port": port["port"] + 8000} for port in ports],
                "endpoints": items,
            },
        )

    def export(self, name="web", **spec):
        """Create a ServiceExport that is newer than all earlier ones."""
        minutes, seconds = divmod(next(_seconds) % 3600, 60)
        self.api.put(
            "serviceexports",
            {
                "spec": spec,
                "metadata": {
                    "name": name,
                    "namespace": "shop",
                    "generation": 1,
                    "creationTimestamp": f"2026-01-01T00:{minutes:02}:{seconds:02}Z",
                },
            },
        )

    def imported(self, name="web"):
        """Return the spec of the ServiceImport once it is ready; otherwise an empty map."""
        return (
            self.api.get("serviceimports", name)["spec"]
            if self.conditions("serviceimports", name) == {"Ready": "True/Ready"}
            else {}
        )

    def conditions(self, plural="serviceexports", name="web"):
        status = (self.api.get(plural, name) or {}).get("status") or {}
        return {each["type"]: f"{each['status']}/{each['reason']}" for each in status.get("conditions", ())}


@asynccontextmanager
async def running(*routers):
    async with trio.open_nursery() as nursery:
        for router in routers:
            await nursery.start(router.run)
            if isinstance(router, Site):
                nursery.start_soon(router.run_agent)
        yield
        nursery.cancel_scope.cancel()
