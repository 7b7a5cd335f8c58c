"""Track the names that a container resolves in its networks of other drivers, such as a private bridge network.

Docker's resolver answers for these names. Otherwise an unrelated weave container of the same name would get the
traffic. A name counts from the creation of its container to the removal, so also while the container restarts.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from weave.controllers.networks.controller import NetworkController
from weave.features.runtimes.docker.daemon import DockerDaemon
from weave.features.runtimes.docker.engine import START_DEADLINE_S, NoSuchObject, translate_parse_errors
from weave.features.runtimes.docker.events import ContainerEvent
from weave.system.reconciler import Reconciler

NETWORKS_WITHOUT_DNS = frozenset({"bridge", "host", "none"})
NAME_CHANGING_ACTIONS = frozenset({"create", "rename", "destroy", "network-connect", "network-disconnect"})

NamesByNetwork = Mapping[str, frozenset[str]]


class BridgeNameTracker:
    """Keeps the names of all local containers in each of their networks."""

    def __init__(self, daemon: DockerDaemon, networks: NetworkController) -> None:
        self._daemon = daemon
        self._network_controller = networks
        self._names_by_container: dict[str, NamesByNetwork] = {}
        self._stale_containers: dict[str, None] = {}
        """The containers to inspect, in the order of their events."""
        self.reconciler = Reconciler(
            "docker-names",
            self._inspect_stale_containers,
            impact="a weave name may take precedence over the same name in a bridge network",
        )
        networks.dns_interceptor.find_bridge_names.subscribe(self._find_bridge_names)

    async def handle_event(self, event: ContainerEvent) -> None:
        """Schedule an inspection of a container whose names or networks may have changed."""
        if event.action in NAME_CHANGING_ACTIONS and event.container:
            self._mark_stale([event.container])

    async def resync(self) -> None:
        """Schedule an inspection of all containers, in case events were missed."""
        await self._daemon.ping_if_unresponsive()
        listed = await self._daemon.list_containers() or ()
        self._mark_stale([*(container.container_id for container in listed), *self._names_by_container])

    def _mark_stale(self, containers: Iterable[str]) -> None:
        self._stale_containers.update(dict.fromkeys(containers))
        self.reconciler.trigger()

    async def _inspect_stale_containers(self) -> None:
        while self._stale_containers and self._daemon.is_serving_api():
            container = next(iter(self._stale_containers))
            del self._stale_containers[container]
            before = self._names_by_container.get(container)
            try:
                await self._inspect_container(container)
            except NoSuchObject:
                self._names_by_container.pop(container, None)
            except BaseException:
                self._stale_containers[container] = None
                raise
            if self._names_by_container.get(container) != before:
                self._network_controller.dns_interceptor.invalidate_container_networks()

    async def _inspect_container(self, container: str) -> None:
        description = await self._daemon.engine.inspect("containers", container, "json", deadline_s=START_DEADLINE_S)
        with translate_parse_errors(f"container {container[:12]}"):
            self._names_by_container[container] = parse_names_by_network(description)

    def _find_bridge_names(self, container: str) -> frozenset[str]:
        return select_bridge_names(
            self._names_by_container.get(container, {}).keys(),
            self._network_controller.registry.docker_network_names(),
            self._names_by_container.values(),
        )


def parse_names_by_network(description: Mapping[str, Any]) -> NamesByNetwork:
    """Return a container's lower-case names in each network in which Docker resolves names."""
    name = str(description["Name"]).strip("/")
    return {
        network: frozenset(
            str(alias).lower() for alias in (name, *(endpoint.get("Aliases") or ()), *(endpoint.get("DNSNames") or ()))
        )
        for network, endpoint in (description["NetworkSettings"].get("Networks") or {}).items()
        if network not in NETWORKS_WITHOUT_DNS
    }


def select_bridge_names(
    client_networks: Collection[str], weave_networks: Collection[str], containers: Iterable[NamesByNetwork]
) -> frozenset[str]:
    """Return the names of the containers that a client reaches under that name only in networks of other drivers."""
    selected: set[str] = set()
    for names_by_network in containers:
        in_weave: set[str] = set()
        in_others: set[str] = set()
        for network in client_networks:
            (in_weave if network in weave_networks else in_others).update(names_by_network.get(network, ()))
        selected |= in_others - in_weave
    return frozenset(selected)
