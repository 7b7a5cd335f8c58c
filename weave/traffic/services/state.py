"""The definitions and backends of all services, as this host has received them. No I/O.

Both sides of a network partition may create the same service, with the same version and different service IPs. All
hosts then use the definition from the peer with the lowest name (`weave.controllers.lww`). The other definition is
reported as a conflict until an operator changes or removes the service. Two definitions that share a service IP do not
conflict: two hosts have extended one service to further networks, and the loser repeats its change.
"""

from collections.abc import Iterable, Mapping, Sequence

from weave.api.traffic.services import parse_selector_labels, service_label_selector
from weave.controllers.lww import LwwMap, PerPeerMap
from weave.hooks import Hook
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.model.networks import NetworkMap
from weave.traffic.balancing.pools import Pools
from weave.traffic.services.gossip import Backend, BackendState, Service


class ServiceState:
    """Stores the replicated service definitions and the backends that each host reports."""

    def __init__(self) -> None:
        self.definitions = LwwMap[str, Service](lambda winner, loser: {*winner.addresses}.isdisjoint(loser.addresses))
        self.backend_table = PerPeerMap[str, tuple[Backend, ...]]()
        self.imported_backend_pools: dict[str, Pools] = {}
        """The backend pools of the services that are imported from joined clusters. No service has such a name."""
        self.network_map = NetworkMap()
        self.on_definitions_changed = Hook[[Sequence[str]]]()
        """Called with the names of the services that were added, changed or removed."""
        self.on_backends_changed = Hook[[Sequence[str]]]()
        """Called with the names of the services whose backends have changed on any host."""
        self.on_networks_changed = Hook[[]]()

    def set_network_map(self, network_map: NetworkMap) -> None:
        """Record the isolated networks, and notify the subscribers of a change."""
        if network_map != self.network_map:
            self.network_map = network_map
            self.on_networks_changed()

    @property
    def has_entries(self) -> bool:
        """Return whether there is any definition, tombstone or imported service."""
        return bool(self.definitions.all_keys() or self.imported_backend_pools)

    def services(self) -> Mapping[str, Service]:
        """Return all services, sorted by name."""
        return dict(sorted(self.definitions.live_values().items()))

    def selector_keys(self) -> set[str]:
        """Return the label keys of the selectors, except those of the label `weave.service`."""
        services = self.definitions.live_values().items()
        selectors = {row.spec.selector for name, row in services if row.spec.selector != service_label_selector(name)}
        return {key for text in selectors for key in parse_selector_labels(text) or ()}

    def services_by_name(self, names: Iterable[str]) -> Mapping[str, Service]:
        """Return the named services, skipping unknown names."""
        return {name: service for name in names if (service := self.definitions.get(name)) is not None}

    def backends(self, name: str) -> Mapping[PeerName, tuple[Backend, ...]]:
        """Return the backends of a service, sorted by host."""
        return dict(sorted(self.backend_table.entries_by_peer(name).items()))

    def hosts_with_ready_backend(self, name: str) -> frozenset[PeerName]:
        """Return the hosts on which a backend of the service is up."""
        return frozenset(
            peer
            for peer, backends in self.backend_table.entries_by_peer(name).items()
            if any(backend.state == BackendState.UP for backend in backends)
        )

    def conflicting_definitions(self, name: str) -> list[Service]:
        """Return the service definitions that lost a concurrent write and share no IP with the winner."""
        return [*self.definitions.conflicting_values(name).values()]

    def auto_resolvable_conflicts(self, me: PeerName) -> list[str]:
        """Return the services whose conflicting definitions this peer can resolve without the operator.

        That is the case if identical container labels created all definitions. Clients of such a service use its name,
        so dropping one of the service IPs is harmless.
        """
        return [
            name
            for name, entry in self.definitions.published_by(me).items()
            if entry.value is not None
            and entry.value.spec.selector == service_label_selector(name)
            and self.definitions.winning_write(name) == (me, entry)
            and (losers := self.conflicting_definitions(name))
            and all(loser.spec == entry.value.spec for loser in losers)
        ]

    def service_ips(self, names: Iterable[str] | None = None) -> frozenset[IPAddress]:
        """Return the service IPs of the given services (default: all), including IPs of conflicting definitions."""
        return frozenset(
            address.ip
            for name in (self.definitions.all_keys() if names is None else names)
            for service in self.definitions.highest_version_values(name).values()
            if service is not None
            for address in service.addresses
        )
