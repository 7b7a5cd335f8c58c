"""Follow the changes about which netavark does not notify a plugin: removed networks, and the health of containers."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import trio

from weave.api.control import ContainerAttachment
from weave.controllers.component import Component
from weave.controllers.containers.ips.exposure import HostExposure
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.networks.controller import NetworkController
from weave.controllers.networks.registry import PODMAN_PREFIX, NetworkEntry
from weave.model.addresses import IPNetwork
from weave.model.containers.runtime_containers import Health, Unready
from weave.runtimes.podman.health import HealthLogReader
from weave.system.reconciler import Reconciler

NETWORK_FILES = Path("/etc/containers/networks")
"""Podman's default directory for network definitions."""
DEBOUNCE_S = 0.2
HEALTH_INTERVAL_S = 2.0
"""The poll interval while Podman has containers."""
REMOVAL_INTERVAL_S = 10.0
"""The poll interval while Podman has networks but no containers."""
NEW_NETWORK_S = 60.0
"""How long a new network is gossiped although it has neither containers nor a file in `NETWORK_FILES`."""


class PodmanController:
    """Reconciles the gossiped networks, the gateways, the DNS views and the health of this host's Podman containers."""

    def __init__(
        self,
        networks: NetworkController,
        containers: AttachmentManager,
        exposure: HostExposure,
        inventory: RuntimeInventory,
        network_files: Path = NETWORK_FILES,
    ) -> None:
        self._network_controller = networks
        self._attachment_manager = containers
        self._host_exposure = exposure
        self._inventory = inventory
        self._network_config_directory = network_files
        self.health: dict[str, Health] = {}
        """The health of the containers that have had a health check."""
        self._health_logs = HealthLogReader()
        self._config_file_deadlines: dict[str, float] = {}
        """The end of `NEW_NETWORK_S` for each new network whose file has not appeared yet, by registry key."""
        self._setup_requests_in_progress: Counter[tuple[str, tuple[IPNetwork, ...]]] = Counter()
        """The registry key and the subnets of each `setup` request in progress."""
        self._dns_intercepted_macs: set[str] = set()
        self.reconciler = Reconciler(
            "podman-networks",
            self._reconcile,
            debounce_s=DEBOUNCE_S,
            impact="Podman's networks and gateways are not in sync with weave",
        )
        exposure.snat_gateway_users.subscribe(self._list_used_subnets)
        self.component = Component(
            name="Podman networks", tasks=(self._run,), on_containers_changed=self.reconciler.trigger
        )

    async def register_network(self, name: str, entry: NetworkEntry) -> None:
        """Gossip a network that Podman is creating."""
        self._config_file_deadlines[PODMAN_PREFIX + name] = trio.current_time() + NEW_NETWORK_S
        await self._network_controller.registry.put(PODMAN_PREFIX + name, entry)
        self.reconciler.trigger()

    async def withdraw_removed_networks(self) -> None:
        """Stop gossiping the networks that Podman has removed, which frees their subnets."""
        now = trio.current_time()
        self._config_file_deadlines = {
            key: expiry
            for key, expiry in self._config_file_deadlines.items()
            if now < expiry and not self._has_network_config_file(key)
        }
        for key in self._network_controller.registry.local_podman_networks:
            if not self._should_keep_network(key):
                await self._network_controller.registry.remove(key)

    @contextmanager
    def keep_network_during_setup(self, name: str, subnets: tuple[IPNetwork, ...]) -> Iterator[None]:
        """Keep a network and its gateways while a container is being attached."""
        setup = Counter([(PODMAN_PREFIX + name, subnets)])
        self._setup_requests_in_progress += setup
        try:
            yield
        finally:
            self._setup_requests_in_progress -= setup
            self.reconciler.trigger()

    async def intercept_dns(self, mac: str, netns: Path) -> bool:
        """Answer a container's DNS queries until its interface is detached; return whether that is possible."""
        self._dns_intercepted_macs.add(mac)
        return await self._network_controller.dns_interceptor.add_interface(mac, netns, None)

    def stop_stale_dns_interception(self) -> None:
        """Stop the DNS interception of detached and exited containers, which would keep their namespaces alive."""
        running = {attachment.mac for attachment in self._list_attachments() if _has_netns(attachment)}
        for mac in sorted(self._dns_intercepted_macs - running):
            self._network_controller.dns_interceptor.remove_interface(mac)
        self._dns_intercepted_macs &= running

    async def _run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        for attachment in self._list_attachments():
            if attachment.netns is not None and _has_netns(attachment):
                await self.intercept_dns(attachment.mac, attachment.netns)
        await self.reconciler.run(task_status)

    async def _reconcile(self) -> None:
        self.stop_stale_dns_interception()
        await self._sync_networks()
        await self._host_exposure.sync_snat_gateways()
        containers = {attachment.container for attachment in self._list_attachments()}
        await self._read_health(containers)
        if containers or self._network_controller.registry.local_podman_networks:
            self.reconciler.trigger_at(trio.current_time() + (HEALTH_INTERVAL_S if containers else REMOVAL_INTERVAL_S))

    async def _read_health(self, containers: set[str]) -> None:
        """Update the health of the containers. A container keeps its health while Podman rewrites its log."""
        read = await trio.to_thread.run_sync(self._health_logs.read_health, containers) if containers else {}
        previous = self.health
        self.health = {key: health for key, health in previous.items() if key in containers} | read
        unhealthy = {key: Unready.UNHEALTHY for key, health in self.health.items() if health is Health.UNHEALTHY}
        self._inventory.set_unready_containers("podman", unhealthy)
        if self.health != previous:
            self._inventory.on_changed()

    async def _sync_networks(self) -> None:
        """Withdraw the removed networks, and gossip the networks in use that the state file lacks."""
        registry = self._network_controller.registry
        await self.withdraw_removed_networks()
        for attachment in self._list_attachments():
            key = str(attachment.network)
            if key not in registry.local_podman_networks:
                subnets = self._network_controller.subnet_allocator.exclude_shared_subnets(
                    [address.network for address in attachment.addresses]
                )
                await registry.put(key, NetworkEntry(key.removeprefix(PODMAN_PREFIX), subnets))

    def _should_keep_network(self, key: str) -> bool:
        return (
            key in self._config_file_deadlines
            or any(key == other for other, _ in self._setup_requests_in_progress)
            or any(key == attachment.network for attachment in self._list_attachments())
            or self._has_network_config_file(key)
        )

    def _has_network_config_file(self, key: str) -> bool:
        return (self._network_config_directory / f"{key.removeprefix(PODMAN_PREFIX)}.json").exists()

    def _list_used_subnets(self) -> set[IPNetwork]:
        attached = {address.network for attachment in self._list_attachments() for address in attachment.addresses}
        return attached.union(*(subnets for _, subnets in self._setup_requests_in_progress))

    def _list_attachments(self) -> list[ContainerAttachment]:
        attachments = self._attachment_manager.attachments()
        return [attachment for attachment in attachments if (attachment.network or "").startswith(PODMAN_PREFIX)]


def _has_netns(attachment: ContainerAttachment) -> bool:
    return attachment.netns is not None and attachment.netns.exists()
