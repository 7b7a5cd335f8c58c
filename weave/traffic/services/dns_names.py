"""Keep the DNS name of each service pointing to its service IPs."""

from collections.abc import Iterable, Sequence

from weave.controllers.containers.names import NameRegistrar
from weave.model.addresses import IPInterface
from weave.traffic.services.definitions.networks import resolvable_service_ips
from weave.traffic.services.gossip import Service
from weave.traffic.services.state import ServiceState


class ServiceNameRegistrar:
    """Owns the records of the services in this host's DNS server."""

    def __init__(self, state: ServiceState, name_registrar: NameRegistrar) -> None:
        self._state = state
        self._name_registrar = name_registrar
        state.on_definitions_changed.subscribe(self._definitions_changed)

    def validate_name(self, name: str) -> None:
        """Raise an error if DNS is enabled, and cannot serve this name."""
        if self._name_registrar.is_enabled:
            self._name_registrar.validate_name(name)

    def omit_unused_service_ips(self, names: Iterable[str]) -> None:
        """Limit the records of these services to `resolvable_service_ips`."""
        for name, service in self._state.services_by_name(names if self._name_registrar.is_enabled else ()).items():
            if len(service.addresses) > 1:
                addresses = resolvable_service_ips(service, self._state.backends(name), self._state.network_map)
                self._register_service_name(service, addresses)

    def _definitions_changed(self, names: Sequence[str]) -> None:
        for name in names if self._name_registrar.is_enabled else ():
            service = self._state.definitions.get(name)
            if service is None:
                self._name_registrar.record_store.set_service_ips(name, [])
            else:
                self._register_service_name(service, service.addresses)

    def _register_service_name(self, service: Service, addresses: Iterable[IPInterface]) -> None:
        self._name_registrar.record_store.set_service_ips(
            service.spec.name, [address.ip for address in addresses], is_fallback=bool(service.spec.targets)
        )
