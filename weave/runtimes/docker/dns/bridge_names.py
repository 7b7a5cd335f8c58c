"""Track the names that a container resolves in its networks of other drivers, such as a private bridge network.

Docker's resolver answers for these names. Otherwise an unrelated weave container of the same name would get the
traffic. A name counts from the creation of its container to the removal, so also while the container restarts.
"""

from collections.abc import Collection, Iterable, Mapping

from weave.controllers.networks.controller import NetworkController
from weave.runtimes.docker.containers.cache import ContainerCache

NETWORKS_WITHOUT_DNS = frozenset({"bridge", "host", "none"})

NamesByNetwork = Mapping[str, frozenset[str]]


class BridgeNameTracker:
    """Supplies these names to the DNS interceptor."""

    def __init__(self, cache: ContainerCache, networks: NetworkController) -> None:
        self._cache = cache
        self._network_controller = networks
        self._reported_inputs: list[tuple[frozenset[str], NamesByNetwork]] = []
        networks.dns_interceptor.find_bridge_names.subscribe(self._find_bridge_names)
        cache.on_changed.subscribe(self._report_change)

    def _report_change(self) -> None:
        """Compare the listed networks too, which Docker may update later than the inspection."""
        containers = self._cache.containers.values()
        inputs = [(container.network_names, container.inspection.names_by_network) for container in containers]
        if inputs != self._reported_inputs:
            self._reported_inputs = inputs
            self._network_controller.dns_interceptor.invalidate_container_networks()

    def _find_bridge_names(self, container_id: str) -> frozenset[str]:
        client = self._cache.containers.get(container_id)
        client_networks = () if client is None else client.network_names
        weave_networks = self._network_controller.registry.docker_network_names()
        names = (container.inspection.names_by_network for container in self._cache.containers.values())
        return select_bridge_names(client_networks, weave_networks, names)


def select_bridge_names(
    client_networks: Collection[str], weave_networks: Collection[str], containers: Iterable[NamesByNetwork]
) -> frozenset[str]:
    """Return the names of the containers that a client reaches under that name only in networks of other drivers."""
    selected: set[str] = set()
    networks_with_dns = set(client_networks) - NETWORKS_WITHOUT_DNS
    for names_by_network in containers:
        in_weave: set[str] = set()
        in_others: set[str] = set()
        for network in networks_with_dns:
            (in_weave if network in weave_networks else in_others).update(names_by_network.get(network, ()))
        selected |= in_others - in_weave
    return frozenset(selected)
