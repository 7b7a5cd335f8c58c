"""Take each endpoint of a starting container through the `StartPhase`s. Docker calls its network namespace a sandbox.

Docker notifies a driver of nothing after `Join`, so the later phases poll the namespace and Docker's API. The polls
begin when the kernel reports that the interface has left the host.

Docker rejects an interface whose subnet overlaps a route of the container, so such routes are hidden until `LINK_UP`.
The name must not resolve before `LINK_UP`: an interface that is down drops a client's ARP request or SYN, which the
client repeats only after a second.
"""

import logging
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import partial
from pathlib import Path

import trio

from weave.api.address_request import StaticIpRequest
from weave.api.control import AttachSpec, ContainerAttachment
from weave.api.errors import Conflict
from weave.controllers.containers.ips.leases import read_netns_inode
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.networks.registry import DOCKER_PREFIX
from weave.controllers.networks.spec import parse_options
from weave.errors import EnvironmentFailure, LocalError
from weave.logs import fields
from weave.model.addresses import mac_bytes
from weave.model.containers.labels import Labels
from weave.net.containers.frames import gratuitous_arp_ndp_frame
from weave.net.containers.gratuitous import queue_gratuitous_arp_ndp
from weave.net.containers.hidden_routes import restore_routes, stash_overlapping_routes
from weave.net.datapath import Datapath
from weave.net.host.namespace import namespace, run_in_netns_async
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.client.engine import START_DEADLINE_S, JoiningContainer
from weave.runtimes.docker.containers.container import DockerContainer
from weave.runtimes.docker.dns.names import PROVISIONAL, DockerDnsController, is_provisional
from weave.runtimes.docker.driver import interface_names
from weave.runtimes.docker.driver.ipam import DockerIpamDriver

log = logging.getLogger("weave.docker")

NAMESPACE_INTERVAL_S = 0.005
"""The poll interval while Docker moves an interface. The container's process starts about 50 ms later."""


class StartPhase(Enum):
    """The last completed phase of an endpoint's start, in order."""

    JOINED = "joined"
    """The IPs are allocated, and the policies apply. The veth pair is on the host, until Docker moves one end."""
    LINK_UP = "link up"
    """Docker has configured the interface. The subnet has a route, and an identified container's name resolves."""
    IDENTIFIED = "identified"
    """The container has its real id, name and labels, instead of a provisional id."""
    RUNNING = "running"
    """The container's process runs. The attachment has the namespace path of that process, and the aliases resolve."""
    READY = "ready"
    """The interface also has its previous IPs. The start changes nothing more in the attachment."""


@dataclass(slots=True)
class Sandbox:
    """The network namespace that Docker creates for a container."""

    netns: Path
    """The path of the namespace in the router's mount namespace."""
    container_id: str
    """The container's id, which may be provisional."""
    container_name: str
    """The container's name; empty while the container id is provisional."""
    attach_specs: dict[str, AttachSpec] = field(default_factory=dict)
    """The attachments, by endpoint id."""
    endpoints_with_custom_ifname: set[str] = field(default_factory=set)
    """The endpoints for which the user requested an interface name."""
    phases: dict[str, StartPhase] = field(default_factory=dict)
    """The phase of each endpoint in `attach_specs`."""
    route_change_lock: trio.Lock = field(default_factory=trio.Lock)
    """The lock for hiding and restoring the container's routes, and for replacing a provisional container id."""

    @property
    def is_ready(self) -> bool:
        """Return whether all endpoints have completed their start."""
        return all(phase is StartPhase.READY for phase in self.phases.values())

    def advance(self, endpoint: str, phase: StartPhase) -> None:
        """Record that an endpoint has completed a phase, unless the endpoint has left, or has passed that phase."""
        order = list(StartPhase)
        if endpoint in self.attach_specs and order.index(phase) >= order.index(self.phases.get(endpoint, phase)):
            self.phases[endpoint] = phase
            log.debug("Docker start", extra=fields(container=self.container_id, endpoint=endpoint, phase=phase.value))


class SandboxTracker:
    """Tracks the sandboxes of the containers that Docker has started since the router started."""

    def __init__(
        self,
        *,
        daemon: DockerDaemon,
        containers: AttachmentManager,
        datapath: Datapath,
        names: DockerDnsController,
        addresses: DockerIpamDriver,
    ) -> None:
        self._daemon = daemon
        self._attachment_manager = containers
        self._datapath = datapath
        self._dns_controller = names
        self._ipam_driver = addresses
        self._sandboxes_by_path: dict[str, Sandbox] = {}
        """The sandboxes, by their path in Docker."""

    def find_or_register(self, path: str, joining: JoiningContainer | None) -> Sandbox:
        """Return the sandbox (network namespace) at `path`, registering it if it is new.

        If Docker has not identified the container (`joining` is None), a new sandbox gets a provisional container id.
        """
        netns = self._daemon.locate(path)
        return self._sandboxes_by_path.setdefault(
            path,
            Sandbox(
                netns,
                *(
                    (PROVISIONAL + path.rpartition("/")[2], "")
                    if joining is None
                    else (joining.container_id, joining.name)
                ),
            ),
        )

    async def reserve_interface_name(self, sandbox: Sandbox, endpoint: str, name: str) -> None:
        """Record that an endpoint needs this interface name; raise `LocalError` if the container already uses it."""
        if await _run_in_netns(sandbox.netns, partial(interface_names.interface_exists, name)):
            raise LocalError(
                f"the container already has an interface {name}; choose another interface name, or "
                "connect the container to this network before its other networks"
            )
        sandbox.endpoints_with_custom_ifname.add(endpoint)

    async def join(
        self, sandbox: Sandbox, endpoint: str, spec: AttachSpec, temporary_ifname: str
    ) -> ContainerAttachment:
        """Create the veth pair on the host, without DNS names, and hide the routes that overlap its subnets."""
        attachment = await self._attachment_manager.attach(
            replace(spec, fqdns=(), temporary_ifname=temporary_ifname, fail_if_exists=True)
        )
        subnets = [request.cidr.network for request in spec.address_requests if isinstance(request, StaticIpRequest)]
        async with sandbox.route_change_lock:
            sandbox.attach_specs[endpoint] = spec
            sandbox.advance(endpoint, StartPhase.JOINED)
            await _run_in_netns(sandbox.netns, partial(stash_overlapping_routes, subnets))
        return attachment

    def remove_endpoint(self, endpoint: str) -> None:
        """Remove an endpoint from its sandbox, and drop every sandbox that has no endpoints left."""
        for sandbox in self._sandboxes_by_path.values():
            sandbox.attach_specs.pop(endpoint, None)
            sandbox.phases.pop(endpoint, None)
        self._sandboxes_by_path = {
            path: sandbox for path, sandbox in self._sandboxes_by_path.items() if sandbox.attach_specs
        }

    async def complete_start(self, sandbox: Sandbox, endpoint: str, temporary_ifname: str, network_id: str) -> None:
        """Take an endpoint from `JOINED` to `READY`. Return early if the endpoint leaves or the container exits.

        An endpoint with a provisional container id stops at `LINK_UP`, until `identify` and `resume_start`.
        """
        joined = sandbox.attach_specs.get(endpoint)
        with trio.fail_after(START_DEADLINE_S):
            await interface_names.wait_until_gone_from_host(temporary_ifname)
            while not await self._configure_if_up(sandbox, endpoint):  # noqa: ASYNC110 - there is no event for it
                await trio.sleep(NAMESPACE_INTERVAL_S)
        if endpoint not in sandbox.attach_specs:
            return
        # A restarted container has its previous IP with a new MAC.
        await _run_in_netns(sandbox.netns, partial(_announce_addresses, sandbox.attach_specs[endpoint]))
        sandbox.advance(endpoint, StartPhase.LINK_UP)
        if joined is None or joined.container.startswith(PROVISIONAL):
            return
        sandbox.advance(endpoint, StartPhase.IDENTIFIED)
        if spec := await self._wait_for_process(sandbox, endpoint):
            await self._finish_start(sandbox, endpoint, spec, network_id)

    async def identify(self, endpoint: str, container: DockerContainer, labels: Labels) -> Sandbox | None:
        """Replace an attachment's provisional container id; return its sandbox, or None if the endpoint has left."""
        attachments = self._attachment_manager.attachments()
        attachment = next((row for row in attachments if row.network == DOCKER_PREFIX + endpoint), None)
        if attachment is None or not is_provisional(attachment):
            return None
        if any((row.container, row.interface) == (container.container_id, attachment.interface) for row in attachments):
            raise LocalError(f"{container.name} has two interfaces named {attachment.interface}; restart the container")
        sandbox = self._find_or_restore(endpoint, attachment)
        async with sandbox.route_change_lock:  # an attach with the provisional id would create a second interface
            await self._attachment_manager.change_container_id(
                attachment.container, attachment.interface, container.container_id, labels
            )
            if (spec := sandbox.attach_specs.get(endpoint)) is None:
                return None
            sandbox.container_id, sandbox.container_name = container.container_id, container.name
            sandbox.attach_specs[endpoint] = replace(spec, container=container.container_id, labels=labels)
        sandbox.advance(endpoint, StartPhase.IDENTIFIED)
        return sandbox

    def _find_or_restore(self, endpoint: str, attachment: ContainerAttachment) -> Sandbox:
        """Return the sandbox of an endpoint. If the router has restarted since `Join`, restore it from the record."""
        for sandbox in self._sandboxes_by_path.values():
            if endpoint in sandbox.attach_specs:
                return sandbox
        restored = Sandbox(attachment.netns or Path(), attachment.container, "")
        sandbox = self._sandboxes_by_path.setdefault(attachment.container, restored)
        sandbox.attach_specs[endpoint] = _rebuild_attach_spec(attachment, sandbox.netns)
        return sandbox

    async def resume_start(self, sandbox: Sandbox, endpoint: str, network_id: str) -> None:
        """Take an endpoint from `identify` to `READY`."""
        spec = await self._wait_for_process(sandbox, endpoint)
        if spec is None:
            return
        joined = sandbox.attach_specs[endpoint]
        if not read_netns_inode(str(joined.netns)):  # the path names a dockerd that has exited, or that was unknown
            sandbox.netns = spec.netns
            sandbox.attach_specs[endpoint] = replace(joined, netns=spec.netns)
            self._dns_controller.stop_intercepting_dns(DOCKER_PREFIX + endpoint)
            await self._dns_controller.intercept_dns(DOCKER_PREFIX + endpoint, str(spec.mac), spec.netns)
        async with sandbox.route_change_lock:
            await _run_in_netns(spec.netns, restore_routes)
        if endpoint in sandbox.attach_specs:
            await self._finish_start(sandbox, endpoint, spec, network_id)

    async def _finish_start(self, sandbox: Sandbox, endpoint: str, spec: AttachSpec, network_id: str) -> None:
        running = await self._attachment_manager.attach(spec)
        sandbox.advance(endpoint, StartPhase.RUNNING)

        await self._add_previous_addresses(sandbox, spec, running, network_id)
        sandbox.advance(endpoint, StartPhase.READY)
        await self._save_addresses_if_ready(sandbox)

    async def _wait_for_process(self, sandbox: Sandbox, endpoint: str) -> AttachSpec | None:
        """Return the endpoint's spec with the aliases and the process's namespace; None if the container has exited."""
        process, fqdns = await self._dns_controller.wait_for_pid_and_fqdns(sandbox.container_id, endpoint)
        netns = Path(f"/proc/{process}/ns/net")
        if endpoint not in sandbox.attach_specs or not process or not read_netns_inode(str(netns)):
            return None
        return replace(sandbox.attach_specs[endpoint], netns=netns, fqdns=fqdns)

    async def _add_previous_addresses(
        self, sandbox: Sandbox, spec: AttachSpec, running: ContainerAttachment, network_id: str
    ) -> None:
        previous = self._ipam_driver.reusable_previous_addresses(sandbox.container_name, running.addresses)
        if not previous:
            return
        network = await self._daemon.inspect_network(network_id)
        if network is None:
            raise EnvironmentFailure(f"{sandbox.container_name} lacks its previous IPs, because Docker is unresponsive")
        if not parse_options(network.options).allows_secondary_addresses:
            return
        await self._ipam_driver.record_temporary_ips(sandbox.container_name, running.addresses, previous)
        for address in previous:
            await self._ipam_driver.on_address_wanted(address.ip)
            with suppress(Conflict):  # another host has assigned the address
                await self._attachment_manager.attach(replace(spec, address_requests=(StaticIpRequest(address),)))

    async def _save_addresses_if_ready(self, sandbox: Sandbox) -> None:
        """Store a container's IPs once all its interfaces have their previous IPs, which the stored IPs replace."""
        if sandbox.is_ready:
            await self._ipam_driver.save_addresses_for_restart(
                sandbox.container_name,
                [
                    attachment.addresses
                    for attachment in self._attachment_manager.attachments()
                    if attachment.container == sandbox.container_id
                ],
            )

    async def _configure_if_up(self, sandbox: Sandbox, endpoint: str) -> bool:
        """Register the container's name, and add a missing route to the subnet. Return False if the link is not up."""
        async with sandbox.route_change_lock:
            if not await self._are_interfaces_up_in_netns(sandbox):
                return False
            if endpoint in sandbox.attach_specs:
                await self._attachment_manager.attach(sandbox.attach_specs[endpoint])
            await _run_in_netns(sandbox.netns, restore_routes)
            return True

    async def _are_interfaces_up_in_netns(self, sandbox: Sandbox) -> bool:
        """Return whether all weave interfaces of a container are in its network namespace and up."""
        for endpoint, spec in list(sandbox.attach_specs.items()):
            if endpoint in sandbox.endpoints_with_custom_ifname:
                await _run_in_netns(
                    sandbox.netns, partial(interface_names.rename_interface, str(spec.mac), spec.interface)
                )
            try:
                state = await self._datapath.inspect(spec.container, spec.interface, spec.netns)
            except LocalError:  # the namespace does not exist yet
                return False
            if state is None or not state.is_up:
                return False
        return True


def _rebuild_attach_spec(attachment: ContainerAttachment, netns: Path) -> AttachSpec:
    """Return the spec with which an earlier router process has attached an endpoint."""
    return AttachSpec(
        container=attachment.container,
        netns=netns,
        interface=attachment.interface,
        mac=attachment.mac,
        address_requests=tuple(map(StaticIpRequest, attachment.addresses)),
        network=attachment.network,
        multicast_route=False,
    )


def _announce_addresses(spec: AttachSpec) -> None:
    """Send gratuitous ARP and NDP for the IPs that Docker has configured. Blocking, in the container's namespace."""
    ips = [request.cidr.ip for request in spec.address_requests if isinstance(request, StaticIpRequest)]
    frames = [gratuitous_arp_ndp_frame(mac_bytes(str(spec.mac)), ip.packed) for ip in ips]
    with ExitStack() as deferred:
        queue_gratuitous_arp_ndp(spec.interface, frames, deferred)


async def _run_in_netns(netns: Path, job: Callable[[], object]) -> object:
    """Run a blocking job in a container's network namespace; return None if the job fails or the namespace is gone."""
    try:
        with suppress(LocalError), namespace(netns) as descriptor:
            return await run_in_netns_async(descriptor, lambda _: job())
    except EnvironmentFailure as exc:
        log.warning("cannot configure a container's network namespace", extra=fields(reason=exc))
    return None
