"""Connect Docker containers to the secondary networks listed in the label `weave.network/networks`.

    docker run --label weave.network/networks=cameras@cam0 ...   # the CNI files are in /etc/weave/networks

A container gets a new network namespace at each start, which Docker reports as an event. The container's process may
already be running when the interface appears. An interface from `weave attach --plugin` is also recreated at each
start, until it is detached or the container is removed.
"""

import json
import logging
from pathlib import Path

from store import Store
from weave.cni.chain import read_plugin_chain
from weave.cni.extra import SecondaryInterfaceSpec, read_gateways, read_secondary_interface
from weave.cni.network_files import find_cni_config
from weave.cni.reading import decode_cni_config
from weave.cni.selections import assign_interface_names, parse_network_selections
from weave.controllers.stored_table import INTERFACE_KEY, InvalidRow, StoredTable
from weave.errors import LocalError
from weave.logs import fields
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.container import DockerContainer
from weave.runtimes.docker.containers.reattach import DOCKER_ID, Key
from weave.runtimes.secondary.controller import SecondaryInterfaceController
from weave.runtimes.secondary.records import ContainerCniContext, SecondaryInterfaceRecord

log = logging.getLogger("weave.docker")

TABLE = "router.returning_extras"
LABEL = "weave.network/networks"
DIRECTORY = Path("/etc/weave/networks")
INTERFACES = StoredTable[Key, SecondaryInterfaceSpec](
    TABLE,
    INTERFACE_KEY,
    lambda spec: json.dumps(spec.to_json).encode(),
    lambda row: read_secondary_interface(decode_cni_config(row)),
    InvalidRow.SKIP,
)


class DockerSecondaryNetworks:
    """Creates the secondary interfaces of Docker containers whenever they start."""

    def __init__(
        self,
        store: Store,
        cache: ContainerCache,
        secondary_interfaces: SecondaryInterfaceController,
        directory: Path = DIRECTORY,
    ) -> None:
        """`directory` contains the CNI configurations of the networks."""
        self._store = store
        self._secondary_interfaces = secondary_interfaces
        self._cni_config_directory = directory
        self._stored_interfaces: dict[Key, SecondaryInterfaceSpec] = {}
        """The interfaces that `weave attach --plugin` created."""
        cache.on_started.subscribe(self._connect_container)
        cache.on_removed.subscribe(self._remove_interfaces)
        cache.stored_id_sources.subscribe(lambda: [container for container, _ in self._stored_interfaces])

    async def load_stored_interfaces(self) -> None:
        """Load the containers' secondary interfaces from the state file after a restart of the router."""
        self._stored_interfaces = await INTERFACES.read(self._store)

    async def handle_attach(self, record: SecondaryInterfaceRecord) -> None:
        """Store an interface that `weave attach --plugin` created, if it belongs to a Docker container."""
        if DOCKER_ID.fullmatch(record.cni_context.container):
            await self._store.commit([INTERFACES.put(record.key, record.spec)])
            self._stored_interfaces[record.key] = record.spec

    async def handle_detach(self, container: str) -> None:
        """Remove from the state file the secondary interfaces that a container no longer has."""
        present = {record.key for record in self._secondary_interfaces.records()}
        for key in [key for key in self._stored_interfaces if key[0] == container and key not in present]:
            await self._store.commit([INTERFACES.delete(key)])
            del self._stored_interfaces[key]

    async def _remove_interfaces(self, container: str) -> None:
        await self._secondary_interfaces.remove(container, owner="")
        await self.handle_detach(container)

    async def _connect_container(self, started: DockerContainer) -> None:
        container, label = started.container_id, started.labels.get(LABEL, "")
        stored = [extra for key, extra in self._stored_interfaces.items() if key[0] == container]
        if not (label or stored):
            return
        place = ContainerCniContext(container, f"/proc/{started.inspection.pid}/ns/net")
        try:
            desired = [*stored, *self._label_to_interfaces(label)]
            present = {record.key for record in self._secondary_interfaces.records() if not record.is_netns_deleted}
            await self._secondary_interfaces.add(
                place, [extra for extra in desired if (container, extra.interface) not in present]
            )
        except LocalError as exc:
            log.warning(
                "cannot connect a container to its secondary networks",
                extra=fields(container=started.name, label=LABEL, reason=exc),
            )

    def _label_to_interfaces(self, label: str) -> list[SecondaryInterfaceSpec]:
        selections = parse_network_selections(label, "")
        desired = []
        for selection, interface in zip(selections, assign_interface_names(selections), strict=True):
            configuration = find_cni_config(self._cni_config_directory, selection.name)
            if configuration is None or selection.namespace:
                raise LocalError(
                    f"the network {selection.attachment_definition_name} is not defined by any CNI configuration "
                    f"in {self._cni_config_directory}"
                )
            desired.append(
                SecondaryInterfaceSpec(
                    interface,
                    selection.name,
                    read_plugin_chain(configuration),
                    selection.capability_args,
                    selection.args,
                    read_gateways(selection.gateways),
                )
            )
        return desired
