"""One host's service controller, with fake containers, address allocation and nftables."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio

from store.memory import MemoryStore
from tests.unit.controllers.host import FakeMesh
from tests.unit.controllers.presence.fakes import ScriptedPresence
from tests.unit.nft.fake_kernel import FakeKernel
from weave.api.address_request import AddressRequest, StaticIpRequest
from weave.api.control import ContainerAttachment
from weave.controllers.containers.gossip.remote_endpoints import GossipedAddressTracker
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.hosts.directory import HostDirectory, HostRecord
from weave.controllers.networks.previous_addresses import PreviousAddressStore
from weave.controllers.synced import InitialGossipSync
from weave.dns.records.record_store import RecordStore
from weave.errors import EnvironmentFailure, WeaveError
from weave.hooks import Hook
from weave.mesh.gossip.entries import ChannelChange
from weave.model.address_ranges import AddressRanges
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, ip_network, parse_ip_interface
from weave.model.names import PeerName
from weave.model.networks import NetworkMap
from weave.net.model import Endpoint
from weave.nft import conntrack, managed
from weave.traffic.balancing.pools import Frontend
from weave.traffic.balancing.ruleset import Assignments
from weave.traffic.external_ips import feature as external_ips
from weave.traffic.services import balancer, feature, tables
from weave.traffic.services.backends import local_backends
from weave.traffic.services.gossip import BACKENDS, Backend
from weave.traffic.services.namespaces import ServiceClient
from weave.traffic.vip.feature import VipFeature

ME, PEER = (PeerName(f"02:00:00:00:00:0{number}") for number in (1, 2))


COMMON_SUBNET = ip_network("10.32.0.0/12")


class Addresses:
    """Allocates service IPs from 10.32.1.1."""

    def __init__(self) -> None:
        self.allocated: dict[str, list[IPInterface]] = {}
        self.default_subnets = (COMMON_SUBNET,)
        self._count = 0

    def expand_dual_stack_requests(self, requests: Sequence[AddressRequest]) -> Sequence[AddressRequest]:
        return requests

    async def allocate(self, owner_id: str, request: AddressRequest) -> IPInterface:
        self._count += 1
        is_specific = isinstance(request, StaticIpRequest)
        address = request.cidr if is_specific else parse_ip_interface(f"10.32.1.{self._count}/12")
        if not is_specific and request.subnet not in (None, COMMON_SUBNET):
            address = parse_ip_interface(f"{request.subnet[100 + self._count]}/{request.subnet.prefixlen}")
        self.allocated.setdefault(owner_id, []).append(address)
        return address

    async def release(self, owner_id: str, _address: IPAddress | None) -> None:
        self.allocated.pop(owner_id, None)

    def allocations_by_owner(self) -> dict[str, list[IPInterface]]:
        return dict(self.allocated)


class Host:
    """Runs `ServiceController`, and records what it does to the containers."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.attachments: list[ContainerAttachment] = []
        self.remote_endpoints: list[Endpoint] = []
        self.runtime_inventory = RuntimeInventory()
        self.host_addresses: list[IPAddress] = []
        self.unhealthy: set[str] = set()
        self.addresses = Addresses()
        self.reserved: dict[IPAddress, frozenset[PeerName]] = {}
        self.gossiped = GossipedAddressTracker(self.reserved.update)
        self.loads = 0
        self.load_error = ""
        self.flushed: set[str] = set()
        """The containers whose table another program has deleted."""
        self.scanned: list[str] = []
        """The containers whose untranslated conntrack entries were deleted."""
        self.snapshots: list[Any] = []
        self.hung_connection_scans: list[str] = []
        """The clients that were scanned for connections to failed backends; the host is the empty string."""
        self.clients_with_idle_connections: set[str] = set()
        self.kernel = FakeKernel()
        self._patch(monkeypatch)
        core = SimpleNamespace(
            build_write_ahead_rows=lambda *_: [], reachable_peers=lambda: {ME, PEER}, unique_nicknames=dict, peers=tuple
        )
        mesh: Any = SimpleNamespace(publish=lambda *_: None, core=core)
        settings: Any = SimpleNamespace(
            bridge="weave",
            bgp_peers=(),
            nickname="h1",
            port=6783,
            vxlan_port=6784,
            external_range=AddressRanges(()),
            container_ranges=(ip_network("10.32.0.0/12"),),
        )
        exposure: Any = SimpleNamespace(on_bridge_addresses_published=Hook(), is_masquerading=False, is_exposed=False)
        store = MemoryStore()
        self.name_registrar = NameRegistrar(
            store=store,
            mesh=FakeMesh(),
            record_store=RecordStore(me=ME, ranges=settings.container_ranges),
            local_peer=ME,
            removed=SimpleNamespace(add=lambda _keys: None, discard=lambda _key: None),
            is_outdated=False,
        )
        synced = InitialGossipSync(ME, expects_peers=False)
        self.previous_addresses = PreviousAddressStore(
            store, SimpleNamespace(has_ipam_range=False), SimpleNamespace(on_changed=Hook()), SimpleNamespace()
        )
        self.presence = ScriptedPresence(ME)
        self.networks = SimpleNamespace(network_map=NetworkMap(), on_changed=Hook(), internal_network_names=set)
        self.directory = HostDirectory({})
        self.on_protected_addresses = Hook()
        self.set_hosts({ME: HostRecord("h1", frozenset()), PEER: HostRecord("vps", frozenset())})
        router: Any = SimpleNamespace(
            presence=self.presence,
            hosts=self,
            retained_endpoints=self._endpoints,
            joined_cluster_container_ips=tuple,
            settings=settings,
            mesh=mesh,
            local_peer=ME,
            state_store=store,
            mirrored_store=store,
            exposure=exposure,
            foreign_interfaces=SimpleNamespace(on_runtime_bridges_changed=Hook()),
            vip_gateways=SimpleNamespace(
                set_drained=lambda _is_drained: None,
                on_requests_changed=Hook(),
                on_prepared=Hook(),
                request=lambda *_: None,
                is_prepared=lambda _vip: True,
                prepare=AsyncMock(),
            ),
            synced=synced,
            endpoint_publisher=SimpleNamespace(local_endpoints=list),
            link_manager=SimpleNamespace(endpoints=self._endpoints),
            containers=SimpleNamespace(attachments=lambda: self.attachments),
            datapath=SimpleNamespace(restore_table_before_snat=lambda _table: None, bridge_addresses=list),
            ipam=None,
            address_manager=self.addresses,
            address_claims=self.gossiped,
            name_registrar=self.name_registrar,
            networks=SimpleNamespace(registry=self.networks, previous_addresses=self.previous_addresses),
            runtime_inventory=self.runtime_inventory,
            selector_keys=SimpleNamespace(set_feature_keys=lambda *_: None),
        )
        vips = VipFeature(router)
        self.dnat = external_ips.build(router, vips).controller
        self.services = feature.build(router, vips, self.dnat).controller
        self.publisher = self.services.tables.publisher

    @property
    def local_addresses(self) -> list[IPAddress]:
        return self.host_addresses

    def set_hosts(self, hosts: dict[PeerName, HostRecord]) -> None:
        self.directory.restore(hosts)
        self.directory.update_matches(self.presence.current)

    async def start(self, nursery: trio.Nursery) -> None:
        await nursery.start(self.presence.run)
        await nursery.start(self.services.run)
        self.reach(PEER)
        await trio.sleep(10)

    def reach(self, *peers: PeerName) -> None:
        self.presence.reach(*peers)

    def attach(self, name: str, address: str, **labels: str) -> ContainerAttachment:
        mac = f"02:00:00:00:01:{len(self.attachments):02x}"
        addresses = (parse_ip_interface(address if "/" in address else f"{address}/12"),)
        self.attachments.append(ContainerAttachment(name, "ethwe", mac, addresses, 1450, Path(name), labels=labels))
        self.services.containers_changed()
        return self.attachments[-1]

    def add_network(self, name: str, subnet: IPNetwork) -> None:
        self.networks.network_map = NetworkMap({**self.networks.network_map.names_by_subnet, subnet: name})
        self.networks.on_changed()

    def receive_backends(self, service: str, *backends: Backend) -> None:
        change = ChannelChange(PEER, BACKENDS.encode_key(service), BACKENDS.encode(backends))
        self.services.component.gossip_handlers[BACKENDS.channel]([change])

    async def backends_in(self, container: str) -> dict[Frontend, set[str]]:
        """Let the controller settle; return the backends in a container's table."""
        await trio.sleep(5)
        client_tables = self.services.tables.balancer.container_tables
        return {
            frontend: {".".join(map(str, slot[:4])) for slot in assignment.backend_by_slot}
            for client in client_tables.clients
            if client.container == container
            for frontend, assignment in client_tables.frontend_table(client).frontends.items()
        }

    def _endpoints(self) -> list[Endpoint]:
        local = (
            Endpoint(row.mac, row.addresses, row.container, row.interface, ME, labels=row.labels)
            for row in self.attachments
        )
        return [*local, *self.remote_endpoints]

    def _patch(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(managed, "host_nftables", lambda: self.kernel)
        monkeypatch.setattr(conntrack, "delete_stale_on_host", lambda _is_stale: None)
        monkeypatch.setattr(local_backends, "run_health_check", self._check)
        monkeypatch.setattr(balancer, "run_in_client_namespaces", self._in_each)
        monkeypatch.setattr(
            balancer, "end_stale_connections", lambda _netlink, snapshot: self.snapshots.append(snapshot)
        )
        monkeypatch.setattr(balancer, "reset_unacknowledged_connections", self._reset_hung_connections)
        monkeypatch.setattr(tables, "run_in_client_namespaces", self._in_each)
        monkeypatch.setattr(tables, "namespace", nullcontext)
        monkeypatch.setattr(tables, "load_services_table", self._load_table)
        monkeypatch.setattr(tables, "_delete_table", self._delete_table)
        monkeypatch.setattr(tables, "_adopt_table", lambda *_: tables._ContainerTable())
        monkeypatch.setattr(tables, "_is_intact", lambda _table, netlink: netlink.container not in self.flushed)
        monkeypatch.setattr(tables, "delete_stale", lambda netlink, _test: self.scanned.append(netlink.container))

    def _reset_hung_connections(self, netlink: Any, _snapshot: object) -> bool:
        self.hung_connection_scans.append(netlink.container)
        return netlink.container in self.clients_with_idle_connections

    async def _check(self, attachment: ContainerAttachment, *_: object) -> str:
        return "connection refused" if attachment.container in self.unhealthy else ""

    async def _in_each(
        self, clients: Iterable[ServiceClient], job: Callable[[ServiceClient, Any], Any]
    ) -> dict[ServiceClient, Any | WeaveError]:
        await trio.lowlevel.checkpoint()
        return {
            client: job(client, SimpleNamespace(container=client.container, transact=lambda *_: None))
            for client in clients
        }

    async def _load_table(self, netns: Path, content: Assignments, *, is_filled: bool) -> None:
        if self.load_error:
            raise EnvironmentFailure(self.load_error)
        self.loads += 1
        self.flushed.discard(str(netns))

    async def _delete_table(self, _netns: Path) -> None:
        await trio.lowlevel.checkpoint()
