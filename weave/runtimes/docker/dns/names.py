"""Register the DNS names of Docker containers, and answer the DNS queries inside each container.

at `Join`      `intercept_dns` intercepts the container's queries before its process starts
after start    `wait_for_pid_and_fqdns` returns the names that the driver registers
at a rename    `refresh_names` replaces the old names
at `Leave`     `stop_intercepting_dns` leaves the queries to Docker's resolver
"""

import os
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from pathlib import Path

import trio

from weave.api.address_request import StaticIpRequest
from weave.api.control import AttachSpec, ContainerAttachment
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.dns.dns_views import DnsInterceptor
from weave.controllers.networks.registry import DOCKER_PREFIX
from weave.errors import LocalError
from weave.net.host.namespace import open_namespace
from weave.runtimes.docker.client.engine import START_DEADLINE_S
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.container import DockerContainer

PROVISIONAL = "docker-"
"""The prefix of the id of a container that Docker has not identified."""
RESOLVER = IPv4Address("127.0.0.11")
"""The address of Docker's resolver in each container."""
NAMESPACE_INTERVAL_S = 0.005
"""The initial poll interval for a new namespace. The container's process starts about 50 ms after it is created."""
INTERVAL_GROWTH = 0.01
"""The backoff factor: the poll interval grows to this fraction of the time since the first poll."""


@dataclass(slots=True)
class DockerDnsController:
    """Keeps the registered names of Docker's containers up to date, and answers their DNS queries."""

    cache: ContainerCache
    attachment_manager: AttachmentManager
    name_registrar: NameRegistrar
    dns_interceptor: DnsInterceptor
    _dns_interceptions: dict[str, tuple[str, trio.CancelScope]] = field(default_factory=dict)
    """The MAC of each attachment, and the scope that waits for its namespace, by the attachment's `network` field."""

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Answer the DNS queries of the containers that were attached before the router started, until cancelled."""
        async with trio.open_nursery() as nursery:
            for row in self._list_attachments():
                if row.netns is not None and row.netns.exists():
                    nursery.start_soon(self.intercept_dns, str(row.network), row.mac, row.netns)
            task_status.started()
            await trio.sleep_forever()

    # --- queries -------------------------------------------------------------------------------------------------

    async def intercept_dns(self, network: str, mac: str, netns: Path) -> None:
        """Wait for a container's network namespace, then answer its DNS queries until it leaves the Docker network."""
        if not self.name_registrar.is_enabled:
            return
        with trio.CancelScope() as scope:
            self._dns_interceptions[network] = mac, scope
            await _await_namespace(netns)
            await self.dns_interceptor.add_interface(mac, netns, RESOLVER)

    def stop_intercepting_dns(self, network: str) -> None:
        """Handle Docker's `Leave`. Stop answering a container's DNS queries when it leaves its last network."""
        if network in self._dns_interceptions:
            mac, scope = self._dns_interceptions.pop(network)
            scope.cancel()
            self.dns_interceptor.remove_interface(mac)

    # --- registrations -------------------------------------------------------------------------------------------

    async def wait_for_pid_and_fqdns(self, container: str, endpoint: str) -> tuple[int, tuple[str, ...]]:
        """Return the process id of a container and its names in a network, as soon as Docker has started it."""
        inspection = await self.cache.inspect(container)
        return inspection.pid, self.dns_interceptor.names_to_fqdns(inspection.list_names(endpoint))

    async def refresh_names(self, renamed: DockerContainer) -> None:
        """Replace the registered names of a container with its current names."""
        container = renamed.container_id
        if not self.name_registrar.is_enabled:
            return
        for row in [row for row in self._list_attachments() if row.container == container]:
            names = renamed.inspection.list_names(str(row.network).removeprefix(DOCKER_PREFIX))
            desired = self.dns_interceptor.names_to_fqdns(names)
            if row.netns is None or not names or set(desired) == set(row.fqdns):
                continue
            await self.attachment_manager.attach(
                AttachSpec(container, row.netns, row.interface, tuple(map(StaticIpRequest, row.addresses)), desired)
            )
            for fqdn in sorted(set(row.fqdns) - set(desired)):
                for address in row.addresses:
                    await self.attachment_manager.remove_stored_dns_names(container, fqdn, address.ip)
                    await self.name_registrar.remove(container, fqdn, address.ip)

    def _list_attachments(self) -> list[ContainerAttachment]:
        """Return the container attachments that were created through the Docker driver."""
        return [row for row in self.attachment_manager.attachments() if (row.network or "").startswith(DOCKER_PREFIX)]


def is_provisional(attachment: ContainerAttachment) -> bool:
    """Return whether the driver has attached a container that Docker has not identified yet."""
    return (attachment.network or "").startswith(DOCKER_PREFIX) and attachment.container.startswith(PROVISIONAL)


async def _await_namespace(netns: Path) -> None:
    """Wait until a network namespace exists."""
    started_at = trio.current_time()
    with trio.fail_after(START_DEADLINE_S):
        while True:
            try:
                os.close(open_namespace(netns))
            except LocalError:
                await trio.sleep(max(NAMESPACE_INTERVAL_S, INTERVAL_GROWTH * (trio.current_time() - started_at)))
            else:
                return
