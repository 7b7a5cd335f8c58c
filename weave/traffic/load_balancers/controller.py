"""Request the VIPs and DNAT rules of the Kubernetes LoadBalancer services that `weave-kube agent` reports.

The services are stored in the state file, so that a restarted router needs neither the agent nor the API server.
"""

from collections.abc import Callable, Collection, Mapping

from store import Store
from store.changes import Change
from weave.cni.reading import decode_cni_config
from weave.controllers.component import CheckInputs, Component
from weave.controllers.presence.controller import PresenceController
from weave.controllers.stored_table import document_table
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.traffic.balancing.hosts import UsableBackendHosts
from weave.traffic.external_ips.dnat import DnatController
from weave.traffic.load_balancers.spec import (
    LoadBalancerService,
    NodeStates,
    build_backend_pools,
    parse_service,
    pending_service_findings,
    vip_requests,
    virtual_servers,
)
from weave.traffic.vip.controller import VipController
from weave.traffic.vip.report import find_vips_without_eligible_host

SERVICES = document_table("router.load_balancers", parse_service)
SOURCE = "kubernetes"
MAX_SERVICES = 4096
"""The maximum number of services in one message from the Kubernetes agent."""


class LoadBalancerServiceTracker:
    """Tracks the cluster's services of type LoadBalancer."""

    def __init__(
        self,
        store: Store,
        vips: VipController,
        dnat: DnatController,
        presence: PresenceController,
        node: str,
        nodes: Callable[[], Mapping[PeerName, str]],
    ) -> None:
        """`node` is this host's node name; `nodes` returns the node name of each peer."""
        self._store = store
        self._vips = vips
        self._dnat = dnat
        self._node = node
        self._node_names_by_peer = nodes
        self._presence = presence
        self._last_node_states: NodeStates | None = None
        """The states of the nodes when the pools were last computed."""
        self._services: dict[str, LoadBalancerService] = {}
        self._is_agent_sync_complete = False
        """Whether the agent has sent a full sync since this router started."""
        self._services_seen_in_full_sync: set[str] = set()
        """The services that the current full sync has listed so far."""
        vips.subscribe(self._update_pools_and_vips)
        presence.on_changed.subscribe(self._update_pools_and_vips)

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="Kubernetes load balancers",
            restore_state=self.load_stored_services,
            on_peers_changed=lambda _reachable: self._update_pools_and_vips(),
            check=CheckInputs(
                findings=lambda: pending_service_findings(self._services.values()),
                virtual_servers=lambda: virtual_servers(self._services.values()),
            ),
        )

    @property
    def vips(self) -> frozenset[IPAddress]:
        """Return the VIPs of all services."""
        return frozenset(address for service in self._services.values() for address in service.addresses)

    @property
    def vips_with_local_pod(self) -> frozenset[IPAddress]:
        """Return the VIPs of the services that have a ready pod on this node, and whose DNAT rules are loaded.

        Without the rules, the node would route a VIP's packets back out, and send the client an ICMP redirect.
        """
        return self._dnat.loaded_vips.intersection(
            address
            for service in self._services.values()
            if self._node in service.nodes_with_ready_pods
            for address in service.addresses
        )

    async def load_stored_services(self) -> None:
        """Load the services that the previous router process stored."""
        self._services = {name: service for name, (service, _) in (await SERVICES.read(self._store)).items()}
        self._update_pools_and_vips(self._services)

    async def update_services(self, data: bytes) -> Mapping[str, object]:
        """Apply an update of the LoadBalancer services from the Kubernetes agent.

        In the message `data`, the key `changed` lists services, and `gone` lists the names of deleted services. A full
        sync consists of one or more messages, the first with `begins` and the last with `ends`. Return whether a full
        sync has arrived (`complete`), the VIPs that this host owns (`held`), and why other VIPs have no eligible host
        (`vacant`).
        """
        message = decode_cni_config(data)
        if message.get_bool("begins"):
            self._services_seen_in_full_sync = set()
        changed = {
            document.get_string("service"): (parse_service(document), document)
            for document in message.get_objects("changed", MAX_SERVICES)
        }
        self._services_seen_in_full_sync |= changed.keys()
        gone = {name for name in message.get_strings("gone") if name in self._services}
        if message.get_bool("ends"):
            gone |= self._services.keys() - self._services_seen_in_full_sync
            self._is_agent_sync_complete = True
        rows: list[Change] = [
            SERVICES.put(name, row) for name, row in changed.items() if row[0] != self._services.get(name)
        ]
        rows += map(SERVICES.delete, sorted(gone))
        if rows:
            await self._store.commit(rows)
        self._services |= {name: service for name, (service, _) in changed.items()}
        for name in gone:
            del self._services[name]
        if changed or gone or self._last_node_states != self._node_states():  # a failed host may have recovered
            self._update_pools_and_vips({*changed, *gone})
        return {
            "complete": self._is_agent_sync_complete,
            "held": sorted(map(str, self._vips.owned_vips())),
            "vacant": find_vips_without_eligible_host(self._vips.vip_reports()),
        }

    def _node_states(self) -> NodeStates:
        presence = self._presence.current
        hosts = UsableBackendHosts.from_presence(presence).with_standby(self._vips.recently_failed_owners())
        # A node whose state was deleted has joined as a new peer, so the peer that carries traffic counts.
        nodes = sorted(self._node_names_by_peer().items(), key=lambda node: (hosts.is_carrying(node[0]), node[0]))
        peers = {name: peer for peer, name in nodes if peer in presence.states}
        return NodeStates(self._node, peers, hosts, presence.is_starting)

    def _update_pools_and_vips(self, changed: Collection[str] = ()) -> None:
        states = self._node_states()
        for name in {*changed, *(self._services if states != self._last_node_states else ())}:
            service = self._services.get(name)
            self._dnat.set_pools(name, {} if service is None else build_backend_pools(service, states))
        self._last_node_states = states
        services = [service for _, service in sorted(self._services.items())]
        self._vips.request_vips(SOURCE, vip_requests(services, self._node_names_by_peer()))
