"""`RouterCore`: the controllers that every router runs, and the events between them. Features are built on it."""

import secrets
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from store import Store
from store.changes import Delete
from weave.api.control import ContainerAttachment
from weave.api.report import EndpointReport
from weave.cni.plan import RouterCniSettings
from weave.config.settings import Settings
from weave.controllers.address_space import IpamAddressSpace
from weave.controllers.change_counter import GenerationCounter
from weave.controllers.cni import spool
from weave.controllers.cni.ipam import IpamPlugin
from weave.controllers.cni.net import WeaveNetPlugin
from weave.controllers.cni.readiness import CniAddPreconditions
from weave.controllers.cni.server import CniPlugin
from weave.controllers.cni.spool import CniDelSpool
from weave.controllers.component import CheckInputs, Component, ComponentRegistry
from weave.controllers.containers.admission import PolicyReadinessGate
from weave.controllers.containers.foreign_interfaces import ForeignInterfaceTracker
from weave.controllers.containers.gossip import endpoints
from weave.controllers.containers.gossip.endpoint_publisher import EndpointPublisher
from weave.controllers.containers.gossip.remote_endpoints import GossipedAddressTracker, RemoteConflictChecker
from weave.controllers.containers.gossip.selector_keys import SelectorKeyController
from weave.controllers.containers.ips.address_claims import AddressClaimController
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.containers.ips.exposure import HostExposure
from weave.controllers.containers.ips.leases import IpamLeases
from weave.controllers.containers.ips.range_watch import RouteOverlapMonitor
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.containers.records import attachment_copies
from weave.controllers.containers.removed_names import DnsNameTombstones
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.disk import BackgroundStoreWriter, WriteErrorTrackingStore
from weave.controllers.hosts.controller import HostController
from weave.controllers.ipam_controller import IpamController
from weave.controllers.links.link_manager import LinkManager
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.links.multicast import MulticastController
from weave.controllers.links.relays import KIND as STANDBY_KIND
from weave.controllers.links.sleeve_sessions import sleeve_config
from weave.controllers.links.underlay import LocalLinkCapabilities
from weave.controllers.member_admission import MemberAdmission
from weave.controllers.members_file import MembersFile
from weave.controllers.mesh_config import build_mesh_core
from weave.controllers.mirrored_store import MirroredStore
from weave.controllers.names import external_names
from weave.controllers.names.name_servers import DnsServerController
from weave.controllers.names.service_names import KubernetesDnsController
from weave.controllers.networks.controller import NetworkController
from weave.controllers.networks.firewall.isolation import NetworkIsolation
from weave.controllers.networks.firewall.lan_guard import LanGuard
from weave.controllers.networks.firewall.vip_gateways import VipGatewayController
from weave.controllers.networks.registry import NetworkRegistry
from weave.controllers.networks.siblings import SiblingSubnetController
from weave.controllers.peer_state import TARGETS_TABLE, LocalPeerState, StateFileOrigin, incarnation_store_write
from weave.controllers.presence.controller import PresenceController
from weave.controllers.presence.observations import ANNOUNCEMENTS, BOOT_FEATURE, Boot
from weave.controllers.presence.prober import PresenceProber
from weave.controllers.report_rows import EndpointRowCache
from weave.controllers.rpc import CAPTURE
from weave.controllers.synced import InitialGossipSync
from weave.dns.cluster.zone import ClusterZone
from weave.dns.records.record_store import RecordStore
from weave.ipam.bootstrap.modes import RejoinMode
from weave.ipam.core import IpamCore
from weave.mesh.dialing.dial_address import normalize_address
from weave.mesh.effects import IncarnationBumped, LocalEvent
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.inter_cluster import InterClusterService
from weave.mesh.keys.gate import AdmissionPolicy
from weave.mesh.service import MeshService, MeshServiceConfig
from weave.model.addresses import IPAddress, IPInterface, parse_host_ip
from weave.model.names import PeerName
from weave.net.datapath import Datapath
from weave.net.host.namespace import OWN
from weave.net.model import Endpoint
from weave.net.sleeve.control.client import SleeveClient
from weave.net.sleeve.io.tap import has_tap
from weave.net.vxlan_probe.prober import VxlanProber
from weave.nft.admission import has_policy_table
from weave.system.linux.boot_id import read_boot_id
from weave.system.reconciler import Reconciler

if TYPE_CHECKING:
    from weave.controllers.links.direct import DirectRoutingController
    from weave.net.crypt.service import SecureLinks

KEYS_KIND = "keys"
"""Message kind of the key exchange for encrypted links."""
UID_BITS = 63
MASQUERADE_DEBOUNCE_S = 0.2
"""One change of the masquerade rules takes about 20 ms."""
GENERATION_BITS = 48
"""Random start of the change counter, so that a client notices a restart of the router."""


class RouterCore:
    """Owns the mesh, IPAM, DNS, the datapath, and the controllers that connect them."""

    def __init__(
        self,
        settings: Settings,
        state: LocalPeerState,
        store: Store,
        datapath: Datapath,
        psks: tuple[bytes, ...],
        secure: SecureLinks | None,
        prober: VxlanProber,
        admission_policy: AdmissionPolicy | None,
    ) -> None:
        """`admission_policy` supplies the mesh's keys, if they can change while the router runs."""
        self.settings = settings
        self.state = state
        self.local_peer = state.identity.public.name
        self.mesh_instance_id = secrets.randbits(UID_BITS)
        self.dial_targets = [*settings.peers, *state.dial_targets]
        self.state_store = WriteErrorTrackingStore(store)
        self.datapath = datapath
        self.secure_links = secure
        self.vxlan_prober = prober
        self.store_writer = BackgroundStoreWriter(self.state_store)
        self.mirrored_store = MirroredStore(self.state_store, settings.socket, is_outdated=state.origin.is_outdated)
        self.component_registry = ComponentRegistry()
        self.endpoint_watch = GenerationCounter(secrets.randbits(GENERATION_BITS))
        self._build_mesh(state, psks, admission_policy)
        self.members_file = None if settings.members_file is None else MembersFile(settings.members_file)
        self.ipam_controller = IpamController(settings, state, self.state_store, self.mesh, self.members_file)
        self.ipam = self.ipam_controller.allocators
        self._build_link_controllers(state, psks)
        self._build_presence(state)
        self._build_host_directory()
        self._network_registry = NetworkRegistry(self.mirrored_store, self.mesh, self.local_peer)
        self._build_dns(state)
        self._build_container_controllers(state)
        self._subscribe_controllers()
        self._build_networks()

    def _build_mesh(
        self, state: LocalPeerState, psks: tuple[bytes, ...], admission_policy: AdmissionPolicy | None
    ) -> None:
        settings = self.settings
        build_core = partial(build_mesh_core, settings, state, self.mesh_instance_id, self.datapath, self.secure_links)
        self.mesh = MeshService(
            state.identity,
            build_core(address_space=IpamAddressSpace(self._allocators, settings.ipalloc_init)),
            MeshServiceConfig(
                listen=settings.host,
                port=settings.port,
                psks=psks,
                nickname=settings.nickname,
                uid=self.mesh_instance_id,
                trusted_subnets=settings.trusted_subnets,
            ),
            admission_policy,
            self.component_registry.peer_refusal_reason.first_result,
        )
        self.inter_cluster = (
            None if settings.cluster is None else InterClusterService(self.mesh, build_core(is_inter_cluster=True))
        )
        self.linked = MultiClusterMeshView(self.mesh)
        self.expects_peers = (
            bool(self.dial_targets)
            or self.mesh.core.has_stored_peers()
            or isinstance(settings.ipalloc_init, RejoinMode)
        )
        self.synced = InitialGossipSync(
            self.local_peer,
            expects_peers=self.expects_peers,
            is_exchanging=self.mesh.core.is_anti_entropy_pending,
            is_missing_hosts=lambda: self.link_manager.is_missing_hosts(),  # noqa: PLW0108 - it is built later
        )

    def _allocators(self) -> list[IpamCore]:
        return [] if self.ipam is None else self.ipam.cores()

    def _build_link_controllers(self, state: LocalPeerState, psks: tuple[bytes, ...]) -> None:
        settings = self.settings
        datapath = self.datapath
        self.sleeve = SleeveClient(sleeve_config(settings, state, datapath, psks))
        self.multicast = MulticastController(self.local_peer, self.mesh, datapath, self._schedule_link_reconcile)
        self.link_manager = LinkManager(
            settings,
            self.linked,
            datapath,
            self.sleeve,
            LocalLinkCapabilities(supports_sleeve=has_tap(), allows_vxlan=not settings.no_vxlan),
            self.multicast,
            self.vxlan_prober,
            self.secure_links,
            self._build_direct_routing(),
            on_links_updated=self.notify_peers_changed,
        )
        self.member_admission = (
            None
            if self.members_file is None or not settings.admits_only_members
            else MemberAdmission(
                self.members_file,
                self.mesh,
                self.linked,
                on_members_changed=self.notify_peers_changed,
                remove_links_to_unknown_peers=self.link_manager.remove_links_to_unknown_peers,
            )
        )

    def _schedule_link_reconcile(self) -> None:
        self.link_manager.schedule_reconcile()

    def _build_presence(self, state: LocalPeerState) -> None:
        boot = {BOOT_FEATURE: Boot(read_boot_id(), state.incarnation).encode()}
        self.mesh.hello_features_hook.subscribe(lambda: boot)
        for mesh in filter(None, (self.mesh, self.inter_cluster)):
            mesh.core.add_features(boot)
        prober = PresenceProber(self.datapath, self._local_endpoints, self._endpoints_of_all_clusters)
        self.presence = PresenceController(
            self.local_peer, self.mesh, self.linked, self.synced, prober, expects_peers=self.expects_peers
        )

    def _build_host_directory(self) -> None:
        self.hosts = HostController(
            self.mesh,
            self.presence,
            self.settings.nickname,
            self.settings.bridge,
            targets=self.dial_targets,
            store=self.state_store,
            persister=self.store_writer,
            synced=self.synced,
            ring_owners=self.ipam_controller.ring_owners,
            on_changed=self.endpoint_watch.increment,
            stop_dialling=self.stop_dialling_removed_host,
        )

    def _live_remote_endpoints(self) -> list[Endpoint]:
        """Return the endpoints of the hosts whose router is connected, or whose containers answer without it."""
        live = self.presence.current.connected | self.presence.current.carrying
        return [endpoint for endpoint in self.link_manager.endpoints() if endpoint.peer in live]

    def _local_endpoints(self) -> list[Endpoint]:
        return self.endpoint_publisher.local_endpoints()

    def _endpoints_of_all_clusters(self) -> list[Endpoint]:
        return [*self.link_manager.endpoints(), *self.link_manager.joined_cluster_endpoints.endpoints()]

    def _build_dns(self, state: LocalPeerState) -> None:
        settings = self.settings
        ranges = settings.ipalloc_range
        cluster_zone = ClusterZone(settings.dns_cluster_domain, ranges) if settings.dns_cluster_domain else None
        # A new state file has no stale names, but a host of a joined cluster would resolve local names remotely.
        needs_sync = state.origin is StateFileOrigin.RESTORED_OR_COPIED or (
            state.origin is StateFileOrigin.NEW and settings.cluster is not None
        )
        self.record_store = (
            None
            if settings.no_dns
            else RecordStore(
                me=self.local_peer,
                domain=settings.dns_domain,
                ranges=ranges,
                ttl=settings.dns_ttl,
                cluster_name="" if settings.cluster is None else settings.cluster.name,
                cluster_zone=cluster_zone,
                has_fallback=not settings.no_dns_fallback,
                network_of=self._network_registry.network_of,
                unhealthy_ips=self._network_registry.unhealthy_container_ips,
                may_answer_wrongly=lambda: needs_sync and not self.synced.is_finished(),
            )
        )
        removed_names = DnsNameTombstones(settings.socket)
        self.name_registrar = NameRegistrar(
            store=self.state_store,
            mesh=self.mesh,
            record_store=self.record_store,
            local_peer=self.local_peer,
            removed=removed_names,
            is_outdated=state.origin.is_outdated,
        )
        self.external_names = (
            None
            if self.record_store is None
            else external_names.ExternalNameController(
                store=self.state_store,
                mesh=self.mesh,
                record_store=self.record_store,
                local_peer=self.local_peer,
                removed=removed_names,
            )
        )
        self.kube_service_dns = KubernetesDnsController(self.state_store, self.record_store, cluster_zone)
        self.name_servers = (
            None
            if self.record_store is None
            else DnsServerController(
                settings,
                self.record_store,
                self.mesh,
                self.local_peer,
                self.link_manager.reachable_endpoints,
                self.synced,
                self.presence,
            )
        )
        if self.record_store is not None:
            self.record_store.is_syncing.subscribe(lambda: not self.synced.is_finished())

    def _build_container_controllers(self, state: LocalPeerState) -> None:
        self.runtime_inventory = RuntimeInventory()
        self.runtime_inventory.on_bridge_services_changed.subscribe(self.endpoint_watch.increment)
        settings = self.settings
        datapath = self.datapath
        remote_endpoints = RemoteConflictChecker(self._live_remote_endpoints, self.mesh.core.nicknames)
        self.announced = GossipedAddressTracker(self.ipam_controller.set_remotely_used_addresses)
        self.address_manager = AddressManager(
            self.ipam, datapath, settings.ipalloc_default_subnet, remote_endpoints, settings.network_range
        )
        self.endpoint_publisher = EndpointPublisher(self.mesh, self.local_peer, self._on_local_endpoints_changed)
        self.exposure = HostExposure(
            store=self.state_store,
            datapath=datapath,
            address_manager=self.address_manager,
            name_registrar=self.name_registrar,
            endpoint_publisher=self.endpoint_publisher,
            remote_endpoints=remote_endpoints,
        )
        self.containers = AttachmentManager(
            store=self.state_store,
            datapath=datapath,
            address_manager=self.address_manager,
            name_registrar=self.name_registrar,
            endpoint_publisher=self.endpoint_publisher,
            admission=PolicyReadinessGate(datapath),
            remote_endpoints=remote_endpoints,
            copies=attachment_copies(settings.socket),
            is_outdated=state.origin.is_outdated,
            before_attach=self.component_registry.before_attach,
            after_attach=self.component_registry.prepare_container,
        )
        self.address_claims = AddressClaimController(
            store=self.state_store,
            allocators=self._allocators,
            address_manager=self.address_manager,
            containers=self.containers,
            exposure=self.exposure,
            remote_endpoints=remote_endpoints,
            gossiped=self.announced,
        )
        meshes = [*filter(None, (self.mesh, self.inter_cluster))]
        self.selector_keys = SelectorKeyController(
            self.mirrored_store, meshes, self.containers, self.synced, has_policy_table
        )
        self.foreign_interfaces = ForeignInterfaceTracker(
            self.settings.bridge, self.containers.attachments, self.endpoint_watch.increment
        )
        self.leases = IpamLeases(self.state_store, self.address_manager)
        self.range_watch = RouteOverlapMonitor(
            datapath, settings.ipalloc_range, self.address_manager.allocated_addresses
        )
        self.spool = CniDelSpool(settings.socket.parent / spool.DIRECTORY)
        self._masquerade_exemptions = Reconciler(
            "masquerade",
            partial(datapath.set_preserve_client_ips, wanted=settings.no_masq_local),
            impact="--no-masq-local is not applied to new containers",
            debounce_s=MASQUERADE_DEBOUNCE_S,
        )
        self._endpoint_rows = EndpointRowCache(self.local_peer)

    def _build_networks(self) -> None:
        settings = self.settings
        isolation = NetworkIsolation(
            self._network_registry,
            self.containers,
            settings.bridge,
            self.datapath.bridge_mac,
            self.exposure,
            settings.container_ranges,
        )
        self.networks = NetworkController(
            registry=self._network_registry,
            isolation=isolation,
            store=self.state_store,
            address_manager=self.address_manager,
            name_registrar=self.name_registrar,
            endpoint_publisher=self.endpoint_publisher,
            runtime_inventory=self.runtime_inventory,
            ranges=settings.ipalloc_range,
            used_addresses=self._local_and_remote_used_ips,
            remote_endpoints=self.link_manager.reachable_endpoints,
            dns_server=None if self.name_servers is None else self.name_servers.server,
            api_socket=settings.socket,
            synced=self.synced,
            logs_dns_replies=not settings.no_flows,
        )
        self.sibling_subnets = SiblingSubnetController(
            self._network_registry, self.datapath, self.list_overlay_interfaces, self.synced
        )
        self.exposure.on_bridge_addresses_published.subscribe(lambda _: self.sibling_subnets.schedule_reconcile())
        self.lan_guard = LanGuard(settings.bridge, self.exposure)
        self.vip_gateways = VipGatewayController(
            settings.socket,
            settings.bridge,
            datapath=self.datapath,
            exposure=self.exposure,
            isolation=isolation,
            lan_guard=self.lan_guard,
            subnet_allocator=self.networks.subnet_allocator,
        )

    def all_endpoints(self) -> list[EndpointReport]:
        """Return the container interfaces of all hosts, with all their gossiped labels."""
        return self._endpoint_rows.rows(
            self.endpoint_publisher.local_endpoints(), self.link_manager.endpoints(), self.mesh.core.nicknames()
        )

    def reported_endpoints(self) -> list[EndpointReport]:
        """Return `all_endpoints` for a report, which must have no secret."""
        return self._endpoint_rows.with_hidden_labels(self.all_endpoints(), self.selector_keys.all_keys)

    def _build_direct_routing(self) -> DirectRoutingController | None:
        settings = self.settings
        if not settings.direct_subnets:
            return None
        from weave.controllers.links.direct import DirectRoutingController

        return DirectRoutingController(
            settings.direct_subnets, settings.ipalloc_range, self.datapath.create_direct_links(settings.ipalloc_range)
        )

    def build_cni_add_preconditions(self) -> CniAddPreconditions:
        """Return the checks that must pass before a runtime may add a container."""
        return CniAddPreconditions(
            self.address_manager,
            lambda: self.link_manager.datapath_error,
            lambda: not self.settings.expect_npc or has_policy_table(),
        )

    def build_cni_plugins(self) -> Mapping[str, CniPlugin]:
        """Return the router's side of the CNI plugins, by name."""
        settings = self.settings
        host = RouterCniSettings(
            bridge=settings.bridge,
            ipam_ranges=settings.ipalloc_range,
            default_subnets=settings.ipalloc_default_subnet,
            dns_domain="" if settings.no_dns else settings.dns_domain,
        )
        readiness = self.build_cni_add_preconditions()
        return {
            "weave-net": WeaveNetPlugin(
                host=host,
                datapath=self.datapath,
                address_manager=self.address_manager,
                exposure=self.exposure,
                containers=self.containers,
                readiness=readiness,
                mount_namespace=settings.plugin_mount_namespace,
                runtime_inventory=self.runtime_inventory,
            ),
            "weave-ipam": IpamPlugin(
                host=host, address_manager=self.address_manager, leases=self.leases, readiness=readiness
            ),
        }

    def list_overlay_interfaces(self) -> list[ContainerAttachment]:
        """Return the attachments, and the bridge as an attachment with an empty container id."""
        addresses = tuple(self.datapath.bridge_addresses())
        bridge = ContainerAttachment("", self.settings.bridge, self.datapath.bridge_mac, addresses, mtu=0, netns=OWN)
        return [bridge, *self.containers.attachments()]

    def _local_and_remote_used_ips(self) -> frozenset[IPInterface]:
        """Return the addresses in use on this host and on the hosts that are alive."""
        held = self.address_manager.allocated_interfaces()
        endpoints = (*self.endpoint_publisher.local_endpoints(), *self._live_remote_endpoints())
        return held.union(*(endpoint.addresses for endpoint in endpoints))

    def dial_configured_peers(self) -> None:
        """Dial the configured peers. The components for the mesh and IPAM must be running."""
        self.mesh.connect(self.dial_targets)
        if self.ipam is not None and not self.expects_peers:
            self.ipam.assume_standalone()

    def stop_dialling_removed_host(self, peer: PeerName, addresses: Collection[IPAddress]) -> None:
        """Delete the targets of `weave connect` that belong to a removed host.

        The peers in the router's options stay, because a rebuilt host waits at such an address until it is dialled.
        """
        normalize = partial(normalize_address, default_port=self.settings.port)
        options = set(map(normalize, self.settings.peers))
        targets = [
            target.address
            for target in self.mesh.core.dial_targets()
            if target.is_user_configured and target.state != "connected" and normalize(target.address) not in options
            if target.peer == peer or (target.peer is None and parse_host_ip(target.address) in addresses)
        ]
        self.mesh.remove_dial_targets(targets)
        self.store_writer.enqueue([Delete(TARGETS_TABLE, target.encode()) for target in targets])

    @property
    def encryption_component(self) -> Component | None:
        """Return the key exchange of the encrypted kernel tunnels, if this host has any."""
        if self.secure_links is None:
            return None
        return Component(
            name="encrypted links",
            message_handlers={KEYS_KIND: self.secure_links.handle_message},
            tasks=(self.secure_links.run,),
        )

    @property
    def host_exposure_component(self) -> Component:
        """Return the recovery and the tasks of `weave expose`."""
        return Component(
            name="host on the network",
            restore_state=self.exposure.restore_addresses,
            tasks=(self.exposure.claim_orphaned_addresses, self._masquerade_exemptions.run),
        )

    @property
    def containers_component(self) -> Component:
        """Return the recovery and the garbage collection of attachments, and the handler of remote endpoints."""
        return Component(
            name="containers",
            restore_state=self.containers.recovery.reconcile_after_restart,
            tasks=(self.containers.garbage_collector.run, self.containers.recovery.claim_orphaned_addresses),
            gossip_handlers={endpoints.CHANNEL: self._on_endpoints_changed},
            warnings=self.containers.recovery.warnings,
            check=CheckInputs(findings=self.containers.findings),
        )

    @property
    def direct_routing_component(self) -> Component:
        """Return the component for direct (unencapsulated) links.

        If direct links are disabled, the returned component only removes their stale rules.
        """
        if self.link_manager.direct_routing is None:
            return Component(name="direct links", tasks=(self.datapath.remove_direct_links,))
        return self.link_manager.direct_routing.component

    def _subscribe_controllers(self) -> None:
        """Subscribe to the hooks of the mesh, the tunnels and the controllers."""
        self.mesh.on_channel_changed.subscribe(self.component_registry.dispatch_gossip_changes)
        self.mesh.on_unicast.subscribe(self.component_registry.dispatch_message)
        self.mesh.on_peers_changed.subscribe(self.notify_peers_changed)
        self.mesh.on_channel_changed.subscribe(lambda _channel, _changes: self.address_claims.review_claims())
        self.mesh.on_unicast.subscribe(lambda _kind, _source, _payload: self.address_claims.review_claims())
        self.address_manager.find_address_conflict.subscribe(self.announced.find_other_service)
        self.mesh.on_commit_to_store.subscribe(self.store_writer.enqueue)
        self.mesh.on_local_event.subscribe(self._on_local_mesh_event)
        if self.inter_cluster is not None:
            self.inter_cluster.on_unicast.subscribe(self._deliver_inter_cluster_message)
        if self.secure_links is not None:
            self.secure_links.on_send.subscribe(self._send_key_exchange)
            self.secure_links.on_changed.subscribe(self.link_manager.schedule_reconcile)
        if self.name_servers is not None:
            self.exposure.on_bridge_addresses_published.subscribe(self.name_servers.set_bridge_addresses)
        self.vxlan_prober.on_changed.subscribe(self.link_manager.schedule_reconcile)
        self.sleeve.on_change.subscribe(self.link_manager.schedule_reconcile)
        if self.link_manager.direct_routing is not None:
            self.link_manager.direct_routing.direct_links.on_changed.subscribe(self.endpoint_watch.increment)

    def _on_local_endpoints_changed(self) -> None:
        self.endpoint_watch.increment()
        if self.settings.no_masq_local:
            self._masquerade_exemptions.trigger()
        if self.link_manager.direct_routing is not None:
            self.link_manager.direct_routing.direct_links.check()
        self.component_registry.on_containers_changed()

    def _on_endpoints_changed(self, changes: Sequence[ChannelChange]) -> None:
        self.announced.apply_endpoint_gossip(changes)
        self.endpoint_watch.increment()

    def retained_endpoints(self) -> list[Endpoint]:
        """Return the endpoints of this host, and of the cluster's other hosts that keep their connections."""
        retained = self.presence.current.retained
        remote = (endpoint for endpoint in self.link_manager.endpoints() if endpoint.peer in retained)
        return [*self.endpoint_publisher.local_endpoints(), *remote]

    def joined_cluster_container_ips(self) -> list[IPAddress]:
        """Return the IPs of the containers in joined clusters whose hosts keep their connections."""
        retained = self.presence.all_clusters.retained
        return [
            address.ip
            for endpoint in self.link_manager.joined_cluster_endpoints.endpoints()
            if endpoint.peer in retained
            for address in endpoint.addresses
        ]

    def notify_peers_changed(self) -> None:
        """Notify all components of the reachable peers."""
        self.presence.set_removed_hosts(self.mesh.core.removed_peers())
        self.presence.refresh()
        self.hosts.refresh()
        self.component_registry.on_peers_changed(self.mesh.core.reachable_peers())
        self.endpoint_watch.increment()

    def _on_local_mesh_event(self, event: LocalEvent) -> None:
        if isinstance(event, IncarnationBumped):
            self.store_writer.enqueue([incarnation_store_write(event.incarnation)])
        self.ipam_controller.handle_mesh_event(event)

    def _send_key_exchange(self, peer: PeerName, payload: bytes) -> None:
        self.linked.send(peer, KEYS_KIND, payload)

    def _deliver_inter_cluster_message(self, kind: str, source: PeerName, payload: bytes) -> None:
        """Deliver another cluster's message only if it is for the data plane, presence or `weave check`."""
        if kind in (KEYS_KIND, STANDBY_KIND, CAPTURE, *ANNOUNCEMENTS) and source in self.linked.joined_cluster_peers:
            self.component_registry.dispatch_message(kind, source, payload)
