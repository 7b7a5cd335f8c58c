"""Build the Docker driver, and serve it on its plugin socket as soon as Docker runs on this host."""

import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import trio

from store import Store
from weave.api.server.app import ApiStatistics
from weave.api.server.serve import serve_app
from weave.clock import sleep_aligned_to_second
from weave.config.settings import Settings
from weave.controllers.component import Component
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.networks.controller import NetworkController
from weave.errors import WeaveError
from weave.logs import fields
from weave.model.addresses import IPInterface
from weave.model.names import PeerName
from weave.net.datapath import Datapath
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.client.engine import DockerApiClient
from weave.runtimes.docker.client.events import DockerEventWatcher
from weave.runtimes.docker.client.process import DaemonProcess
from weave.runtimes.docker.connectivity.controller import ConnectivityController
from weave.runtimes.docker.connectivity.gwbridge import GwbridgeCreator, list_reserved_subnets
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.images import LabelOriginRecord
from weave.runtimes.docker.containers.inventory import DockerInventory
from weave.runtimes.docker.containers.late_start import start_failed_containers
from weave.runtimes.docker.containers.reattach import ContainerReattacher
from weave.runtimes.docker.dns.bridge_names import BridgeNameTracker
from weave.runtimes.docker.dns.bridge_services import BridgeServiceTracker
from weave.runtimes.docker.dns.names import DockerDnsController
from weave.runtimes.docker.driver.aliases import DRIVER, socket_path, symlink_driver_aliases
from weave.runtimes.docker.driver.creation import NetworkProvisioner
from weave.runtimes.docker.driver.ipam import DockerIpamDriver
from weave.runtimes.docker.driver.network import DockerDriver
from weave.runtimes.docker.driver.policy_labels import PolicyLabelRecord
from weave.runtimes.docker.driver.protocol import build_plugin_app
from weave.runtimes.docker.extra_networks import DockerSecondaryNetworks
from weave.runtimes.docker.failures import DockerFailures
from weave.runtimes.docker.forward_policy import ForwardPolicyManager
from weave.runtimes.docker.hairpin import HairpinRule
from weave.runtimes.docker.removal import remove_gateway_network, remove_networks
from weave.runtimes.secondary.controller import SecondaryInterfaceController
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.docker")

PLUGINS = Path("/run/docker/plugins")
"""The directory in which Docker finds drivers."""
API_SOCKETS = (Path("/var/run/docker.sock"), Path("/run/docker.sock"))
POLL_INTERVAL_S = 2.0
"""The poll interval until Docker runs. A starting Docker daemon waits about 15 s for a missing driver."""


@dataclass(frozen=True, slots=True)
class DockerIntegration:
    """Owns the driver and the controllers that react to Docker's events."""

    api_socket: Path
    daemon: DockerDaemon
    cache: ContainerCache
    driver: DockerDriver
    failures: DockerFailures
    dns_controller: DockerDnsController
    reattacher: ContainerReattacher
    secondary_networks: DockerSecondaryNetworks
    event_watcher: DockerEventWatcher
    ipam_driver: DockerIpamDriver
    network_controller: NetworkController
    hairpin_rule: HairpinRule
    forward_policy: ForwardPolicyManager
    bridge_services: BridgeServiceTracker
    label_origins: LabelOriginRecord
    connectivity: ConnectivityController
    wait_until_forwarding_enabled: Callable[[], Awaitable[None]]

    @property
    def component(self) -> Component:
        """Return the tasks that the router runs for Docker."""
        return Component(
            name="Docker",
            on_containers_changed=self._on_containers_changed,
            tasks=(self.run, self.guard_forwarding),
            warnings=self.hairpin_rule.list_warnings,
        )

    def _on_containers_changed(self) -> None:
        self.bridge_services.reconciler.trigger()

    async def remove_networks(self, *, force: bool, including_gateway: bool = False) -> list[str]:
        """Remove this host's weave networks and weave's firewall rule from Docker; return messages for the user."""
        lines = await remove_networks(self.daemon, self.cache, self.network_controller.registry, force=force)
        if self.event_watcher.is_connected:
            await self.hairpin_rule.remove()
            if including_gateway:
                lines += await remove_gateway_network(self.daemon)
        return lines

    async def _start_failed_containers(self) -> None:
        if self.event_watcher.is_connected:
            await start_failed_containers(self.daemon, self.cache, self.ipam_driver.set_starting_container_name)

    async def guard_forwarding(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Set Docker's FORWARD policy if a VIP enables IP forwarding while Docker is still starting."""
        task_status.started()
        await self.wait_until_forwarding_enabled()
        if self.api_socket.exists() and not self.event_watcher.is_connected:
            await self.forward_policy.set_drop_before_docker_starts()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Wait until Docker runs on this host, then serve its plugin requests until cancelled."""
        plugins = PLUGINS if self.api_socket in API_SOCKETS else self.api_socket.parent / "plugins"
        await self.label_origins.load()
        await self.reattacher.load_stored_specs()
        await self.secondary_networks.load_stored_interfaces()
        if self.api_socket.exists() and not plugins.parent.is_dir():  # systemd has opened the socket for Docker
            await self.forward_policy.set_drop_before_docker_starts()
        task_status.started()
        while not plugins.parent.is_dir():
            await sleep_aligned_to_second(POLL_INTERVAL_S)
        late_start = Reconciler(
            "docker-start",
            self._start_failed_containers,
            impact="containers that Docker could not start at boot are not running",
        )

        async def trigger_late_start() -> None:
            late_start.trigger()

        self.event_watcher.on_connected.subscribe(trigger_late_start, self.hairpin_rule.recheck_after_docker_restart)
        async with trio.open_nursery() as nursery:
            await nursery.start(self.cache.run)
            await nursery.start(self.bridge_services.reconciler.run)
            for task in (self.dns_controller.run, self.driver.run, late_start.run, self.event_watcher.run):
                await nursery.start(task)
            path = socket_path(plugins, DRIVER)
            app = build_plugin_app(self.driver.handlers_by_plugin_method, self.failures.record_response)
            try:
                await nursery.start(serve_app, app, path, ApiStatistics())
            except WeaveError as exc:
                log.warning(
                    "cannot serve the Docker plugin socket, so Docker cannot use the weave driver",
                    extra=fields(reason=exc),
                )
            else:
                log.info("serving Docker's network driver", extra=fields(socket=path))
                with symlink_driver_aliases(plugins):
                    await trio.sleep_forever()
            nursery.cancel_scope.cancel()


def build_docker_integration(
    api_socket: Path,
    settings: Settings,
    *,
    local_peer: PeerName,
    store: Store,
    is_state_outdated: bool,
    datapath: Datapath,
    address_manager: AddressManager,
    containers: AttachmentManager,
    name_registrar: NameRegistrar,
    networks: NetworkController,
    runtime_inventory: RuntimeInventory,
    secondary_interfaces: SecondaryInterfaceController,
    gateways: Callable[[], Sequence[IPInterface]],
    build_connectivity: Callable[[DockerDaemon, ContainerCache], ConnectivityController],
) -> DockerIntegration:
    """Build the driver and the controllers for the Docker daemon at `api_socket`."""
    process = DaemonProcess(api_socket)
    engine = DockerApiClient(api_socket, process.is_accepting)
    watcher = DockerEventWatcher(engine)
    hairpin = HairpinRule(is_enabled=not settings.no_host_firewall)
    daemon = DockerDaemon(engine, lambda: watcher.is_connected, process.is_new)
    cache = ContainerCache(daemon)
    names = DockerDnsController(cache, containers, name_registrar, networks.dns_interceptor)
    cache.on_renamed.subscribe(names.refresh_names)
    addresses = DockerIpamDriver(
        address_manager=address_manager, networks=networks, daemon=daemon, cache=cache, containers=containers
    )
    policy = ForwardPolicyManager(lambda: datapath.has_enabled_forwarding and not settings.no_host_firewall)
    connectivity = build_connectivity(daemon, cache)
    BridgeNameTracker(cache, networks)
    label_origins = LabelOriginRecord(engine, cache, store)
    network_names = networks.registry.docker_network_names
    DockerInventory(cache, runtime_inventory, label_origins, daemon.is_serving_api, network_names)
    provisioner = NetworkProvisioner(daemon, networks)
    failures = DockerFailures(daemon, cache, provisioner.unusable_networks, network_names, networks.network_reports)
    runtime_inventory.failure_sources.subscribe(failures.list_findings)
    runtime_inventory.quote_sources.subscribe(failures.quote_container)
    driver = DockerDriver(
        local_peer=local_peer,
        daemon=daemon,
        cache=cache,
        address_manager=address_manager,
        containers=containers,
        datapath=datapath,
        names=names,
        networks=networks,
        addresses=addresses,
        provisioner=provisioner,
        hairpin=hairpin,
        connectivity=connectivity,
        policy_labels=PolicyLabelRecord(store, is_outdated=is_state_outdated),
        label_origins=label_origins,
        gateways=gateways,
    )
    reserved_subnets = partial(list_reserved_subnets, networks.subnet_allocator.ipam_ranges, settings.resolv_conf)
    driver.on_gwbridge_needed.subscribe(GwbridgeCreator(daemon, reserved_subnets).ensure)
    reattacher = ContainerReattacher(store, cache, containers, datapath)
    secondary_networks = DockerSecondaryNetworks(store, cache, secondary_interfaces)
    secondary_interfaces.on_attached.subscribe(secondary_networks.handle_attach)
    watcher.on_stream_opened.subscribe(process.mark_serving, cache.handle_connected, connectivity.handle_connected)
    watcher.on_connected.subscribe(
        policy.on_docker_started, networks.isolation.ensure_rules_loaded, reattacher.update_stored_specs
    )
    watcher.on_event.subscribe(cache.handle_event, connectivity.handle_event, failures.handle_event)
    return DockerIntegration(
        api_socket=api_socket,
        daemon=daemon,
        cache=cache,
        driver=driver,
        failures=failures,
        dns_controller=names,
        reattacher=reattacher,
        secondary_networks=secondary_networks,
        event_watcher=watcher,
        ipam_driver=addresses,
        network_controller=networks,
        hairpin_rule=hairpin,
        forward_policy=policy,
        bridge_services=BridgeServiceTracker(
            runtime_inventory, containers.attachments, daemon.is_serving_api, settings.socket
        ),
        label_origins=label_origins,
        connectivity=connectivity,
        wait_until_forwarding_enabled=datapath.wait_until_forwarding_enabled,
    )
