"""`RuntimeInventory`: what Docker and Podman know about this host's containers.

The runtimes register here, and the check, sites, DNS and CNI ADD read here. Docker answers from its cache, and
Podman on demand. `unready_containers` is the one answer to whether a container takes requests.
"""

from collections.abc import Awaitable, Collection, Mapping, Sequence
from pathlib import Path

from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.quotes import Quote
from weave.hooks import Hook, QueryHook
from weave.model.containers.bridge_services import BridgeServices
from weave.model.containers.labels import Labels
from weave.model.containers.runtime_containers import (
    ContainerDetails,
    HeldContainer,
    PublishedPort,
    RuntimeContainer,
    Unready,
)


class RuntimeInventory:
    """Combines all runtimes. A stopped runtime has no containers; a failing runtime raises `EnvironmentFailure`."""

    def __init__(self) -> None:
        self.container_sources = QueryHook[[], Awaitable[Sequence[RuntimeContainer]]]()
        self.detail_sources = QueryHook[[], Awaitable[Sequence[ContainerDetails]]]()
        self.failure_sources = QueryHook[[], Awaitable[Sequence[Finding]]]()
        self.quote_sources = QueryHook[[str, float], Awaitable[Sequence[Quote]]]()
        """A source takes a container's id and the age of a check, and has no quotes for another runtime's container."""
        self.label_sources = QueryHook[[str, Path], Awaitable[Labels]]()
        """A source takes a container's id and network namespace, and returns None for another runtime's container."""
        self.reverse_proxy_sources = QueryHook[[], Collection[str]]()
        """A source returns the ids of the containers that are proxies of sites."""
        self.weave_dnat_sources = QueryHook[[PublishedPort], bool]()
        """A source returns whether weave DNATs a port of Docker to the container's weave IP."""
        self.host_binding_sources = QueryHook[[list[RuntimeContainer]], list[RuntimeContainer]]()
        """A source returns the containers with the host IPs to which weave restricts their published ports."""
        self.on_changed = Hook[[]]()
        """A runtime calls this hook when a container has started or stopped, or its name or health has changed."""
        self.unready_containers: Mapping[str, Unready] = {}
        """The containers that DNS, sites and services avoid, by id. All other attached containers take requests."""
        self.held_containers: Mapping[str, HeldContainer] = {}
        self.on_readiness_changed = Hook[[]]()
        self.bridge_services: BridgeServices = ()
        self.on_bridge_services_changed = Hook[[]]()
        self._unready_by_source: dict[str, Mapping[str, Unready]] = {}

    async def list_containers(self, *, includes_stopped: bool = False) -> list[RuntimeContainer]:
        """Return the containers, on the weave network or not, with the labels that policies can select on."""
        containers = await _collect(self.container_sources)
        containers = self.host_binding_sources.first_result(containers) or containers
        return [container for container in containers if container.is_running or includes_stopped]

    async def list_details(self) -> list[ContainerDetails]:
        """Return the running containers with all their labels, which may have secrets."""
        return await _collect(self.detail_sources)

    async def list_failures(self) -> list[Finding]:
        """Return the findings about unusable networks, and about containers that could not start."""
        return await _collect(self.failure_sources)

    async def quote_container(self, container: str, age_s: float) -> list[Quote]:
        """Return the state and the log of a container, which may have secrets; nothing if it is not on this host."""
        return [line for pending in self.quote_sources.all_results(container, age_s) for line in await pending]

    async def read_labels(self, container: str, netns: Path) -> Labels:
        """Return the labels of a container whose runtime passes no labels to CNI plugins; otherwise no labels."""
        pending = self.label_sources.first_result(container, netns)
        return {} if pending is None else await pending

    def set_unready_containers(self, source: str, reasons: Mapping[str, Unready]) -> None:
        """Replace what one source, such as a runtime, reports."""
        if reasons == self._unready_by_source.get(source):
            return
        self._unready_by_source[source] = dict(reasons)
        reports = (report for reported in self._unready_by_source.values() for report in reported.items())
        self.unready_containers = dict(sorted(reports))
        self.on_readiness_changed()

    def set_held_containers(self, containers: Mapping[str, HeldContainer]) -> None:
        """Replace the containers whose connections wait for a successor."""
        self.held_containers = containers
        self.on_readiness_changed()

    def set_bridge_services(self, services: BridgeServices) -> None:
        """Replace the IPs of the Compose services that are in no weave network."""
        self.bridge_services = services
        self.on_bridge_services_changed()


async def _collect[T](sources: QueryHook[[], Awaitable[Sequence[T]]]) -> list[T]:
    return [container for source in sources if (pending := source()) is not None for container in await pending]
