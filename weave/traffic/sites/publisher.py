"""Publish this host's site containers. While the network has no proxy, no runtime is queried and no label is gossiped.

A runtime that does not answer changes nothing: its attached containers keep their last known labels and health.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

import trio

from weave.api.control import ContainerAttachment
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.networks.registry import DOCKER_PREFIX, PODMAN_PREFIX
from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress, IPInterface
from weave.model.containers.runtime_containers import ContainerDetails, RuntimeContainer
from weave.model.names import PeerName
from weave.net.model import Endpoint
from weave.system.reconciler import Reconciler
from weave.traffic.sites.local_containers import retain_held_containers, select_site_containers
from weave.traffic.sites.replica import SiteReplica
from weave.traffic.sites.state import SiteSettings

DEBOUNCE_S = 0.05
CHECK_TIMEOUT_S = 4.0
RUNTIME_TIMEOUT_S = 10.0
"""How long a starting router waits for its runtimes to describe all attached containers."""


class ContainerPublisher:
    """Keeps this host's entries in the channel `site_containers` equal to its running containers."""

    def __init__(
        self,
        replica: SiteReplica,
        settings: Callable[[], SiteSettings],
        *,
        local_peer: PeerName,
        runtime_inventory: RuntimeInventory,
        attachments: Callable[[], Sequence[ContainerAttachment]],
        local_endpoints: Callable[[], Collection[Endpoint]],
        find_secondary_ips: Callable[[Iterable[Collection[IPInterface]]], Collection[IPAddress]],
        list_drained: Callable[[], Collection[str]],
        wait_until_synced: Callable[[], Awaitable[None]],
    ) -> None:
        """`list_drained` returns the containers that `weave drain` or `weave service drain` has drained."""
        self.has_published = trio.Event()
        """Set once the entries of the previous router process are replaced."""
        self._local_peer = local_peer
        self._runtime_inventory = runtime_inventory
        self._attachments = attachments
        self._local_endpoints = local_endpoints
        self._find_secondary_ips = find_secondary_ips
        self._replica = replica
        self._settings = settings
        self._list_drained = list_drained
        self._wait_until_synced = wait_until_synced
        self._running: dict[str, ContainerDetails] = {}
        self._outdated_proxies = frozenset[str]()
        self._traefik_states: Mapping[str, tuple[bool, tuple[str, ...]]] = {}
        self._runtime_deadline = 0.0
        self._inventory = Reconciler(
            "site-labels", self._read_runtimes, impact="the labels of sites are outdated", debounce_s=DEBOUNCE_S
        )
        self.reconciler = Reconciler(
            "site-containers", self._publish, impact="the sites of this host are not published", debounce_s=DEBOUNCE_S
        )
        runtime_inventory.on_changed.subscribe(self._inventory.trigger)
        runtime_inventory.on_readiness_changed.subscribe(self.reconciler.trigger)

    def read_containers(self) -> None:
        """Read the containers again, because an attachment or a setting has changed."""
        self._inventory.trigger()
        self.reconciler.trigger()

    def set_outdated_proxies(self, containers: frozenset[str]) -> None:
        """Publish which Caddies do not load their configuration."""
        self._outdated_proxies = containers
        self.reconciler.trigger()

    def set_traefik_states(self, states: Mapping[str, tuple[bool, tuple[str, ...]]]) -> None:
        """Publish for each Traefik whether it is outdated, and the option sets that it does not load."""
        self._traefik_states = states
        self.reconciler.trigger()

    async def list_stopped_containers(self) -> list[RuntimeContainer]:
        """Return the stopped containers with site labels. Other checks report a runtime that does not respond."""
        with trio.move_on_after(CHECK_TIMEOUT_S), suppress(EnvironmentFailure):
            containers = await self._runtime_inventory.list_containers(includes_stopped=True)
            return [container for container in containers if container.has_site_labels and not container.is_running]
        return []

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Publish until cancelled, from the time at which this router has the settings and drains of all hosts."""
        task_status.started()
        await self._wait_until_synced()
        self._runtime_deadline = trio.current_time() + RUNTIME_TIMEOUT_S
        async with trio.open_nursery() as nursery:
            await nursery.start(self._inventory.run)
            nursery.start_soon(self.reconciler.run)

    async def _read_runtimes(self) -> None:
        if not self._settings().proxies:
            self._running = {}
            return
        running = {details.container_id: details for details in await self._runtime_inventory.list_details()}
        attached = {attachment.container for attachment in self._attachments()}
        self._running = {key: details for key, details in self._running.items() if key in attached} | running
        self.reconciler.trigger()

    async def _publish(self) -> None:
        settings = self._settings()
        if not self.has_published.is_set() and settings.proxies and self._is_waiting_for_runtime():
            self.reconciler.trigger_at(self._runtime_deadline)
            return
        endpoints = self._local_endpoints()
        # The primary IP is the backend, as for services.
        secondary_ips = self._find_secondary_ips(endpoint.addresses for endpoint in endpoints)
        running = self._running.values() if settings.proxies else ()
        unready = self._runtime_inventory.unready_containers
        entries = select_site_containers(running, endpoints, secondary_ips, settings, self._list_drained(), unready)
        entries |= {key: replace(entries[key], is_outdated=True) for key in entries.keys() & self._outdated_proxies}
        for key, (is_outdated, rejected) in self._traefik_states.items():
            if key in entries:
                entries[key] = replace(entries[key], is_outdated=is_outdated, rejected_option_sets=rejected)
        published = self._replica.containers.published_by(self._local_peer)
        entries |= retain_held_containers(published, self._runtime_inventory.held_containers, settings)
        for container in sorted(entries.keys() | published.keys()):
            self._replica.container_writer.publish(container, entries.get(container))
        self.has_published.set()

    def _is_waiting_for_runtime(self) -> bool:
        return trio.current_time() < self._runtime_deadline and any(
            (attachment.network or "").startswith((DOCKER_PREFIX, PODMAN_PREFIX))
            and attachment.container not in self._running
            for attachment in self._attachments()
        )
