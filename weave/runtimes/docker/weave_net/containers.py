"""Find the containers that the takeover from Weave Net has affected, and report those that need the operator.

Docker is queried only on a host that had Weave Net.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from store import Store
from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import THIS_HOST, ContainerRef, Finding
from weave.hooks import AsyncHook
from weave.model.addresses import IPInterface
from weave.model.dns.resolv_conf import parse_name_servers
from weave.net.weave_net.devices import container_veth_names
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.client.engine import NoSuchObject
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.container import DockerContainer, Inspection
from weave.runtimes.docker.weave_net.record import TakeoverRecord, read_record, write_record
from weave.system.reconciler import BURST_DEBOUNCE_S, Reconciler
from weave.system.text_files import read_file

MAX_RESOLV_CONF_BYTES = 64 << 10
DOCKER0_NETWORKS = frozenset({"bridge", "host"})
"""The Docker networks whose queries reach a socket that is bound to `docker0`."""


class WeaveNetContainers:
    """Owns the `TakeoverRecord` while the router runs."""

    def __init__(
        self,
        store: Store,
        daemon: DockerDaemon,
        cache: ContainerCache,
        attachments: Callable[[], Iterable[ContainerAttachment]],
        read_docker_bridge_ips: Callable[[], Sequence[IPInterface]],
    ) -> None:
        self.on_dns_address_found = AsyncHook[[IPInterface]]()
        self.reconciler = Reconciler(
            "weave-net-containers",
            self._reconcile,
            impact="the containers of Weave Net are not checked",
            debounce_s=BURST_DEBOUNCE_S,
        )
        self._store = store
        self._daemon = daemon
        self._cache = cache
        self._attachments = attachments
        self._read_docker_bridge_ips = read_docker_bridge_ips
        self._record = TakeoverRecord()

    async def restore_state(self) -> None:
        """Load the record. DNS is then served without a query to Docker, which starts later at boot."""
        self._record = await read_record(self._store)
        if self._record.dns_address is not None:
            await self.on_dns_address_found(self._record.dns_address)

    async def list_findings(self) -> list[Finding]:
        """Return a finding for each running container that is still disconnected, or cannot reach its name server."""
        record = self._record
        if not (record.disconnected or record.dns_clients) or not self._daemon.is_serving_api():
            return []
        findings = []
        running = [container for container in await self._cache.read() if container.is_running]
        for container in running:
            if container.container_id in record.disconnected:
                findings.append(_disconnected_finding(container))
            elif container.container_id in record.dns_clients and _is_outside_docker0(container):
                findings.append(codes.WEAVE_NET_DNS_UNREACHABLE.finding(THIS_HOST, container=container.name))
        return findings

    async def _reconcile(self) -> None:
        record = self._record
        if not (record.deleted_devices or record.disconnected) or not self._daemon.is_serving_api():
            return
        containers = await self._cache.read()
        if record.deleted_devices:
            record = await self._identify_containers(record, containers)
        existing = {container.container_id for container in containers}
        attached = {attachment.container for attachment in self._attachments()}
        record = replace(record, disconnected=(record.disconnected & existing) - attached)
        if record != self._record:
            await write_record(self._store, record)
            await self.restore_state()

    async def _identify_containers(
        self, record: TakeoverRecord, containers: Sequence[DockerContainer]
    ) -> TakeoverRecord:
        """Return the record with the owners of the deleted veths, and the clients of Weave Net's name server."""
        bridge_ips = self._read_docker_bridge_ips()
        disconnected, dns_clients = set(record.disconnected), set(record.dns_clients)
        dns_address = record.dns_address
        for container in containers:
            with suppress(NoSuchObject):
                inspection = await self._cache.inspect(container.container_id)
                veths = container_veth_names(inspection.pid, container.endpoint_ids)
                if not record.deleted_devices.isdisjoint(veths):
                    disconnected.add(container.container_id)
                if bridge_ips and _may_use_name_server(inspection, str(bridge_ips[0].ip)):
                    dns_clients.add(container.container_id)
                    dns_address = bridge_ips[0]
        return TakeoverRecord(
            disconnected=frozenset(disconnected), dns_clients=frozenset(dns_clients), dns_address=dns_address
        )


def _disconnected_finding(container: DockerContainer) -> Finding:
    lost = codes.RUNTIME_INTERFACE_LOST.finding(
        THIS_HOST, name=container.name, interface="ethwe", addresses="an IP from Weave Net"
    )
    return replace(
        lost,
        remedy="attach the container with its old IP, as docs/from-weave-net.md describes",
        container=ContainerRef(container.container_id, container.name),
    )


def _is_outside_docker0(container: DockerContainer) -> bool:
    return bool(container.network_names) and container.network_names.isdisjoint(DOCKER0_NETWORKS)


def _may_use_name_server(inspection: Inspection, server: str) -> bool:
    """Return whether a container's `--dns` has a server, or else the resolv.conf with Docker's defaults may have it."""
    if inspection.dns_servers:
        return server in inspection.dns_servers
    try:
        text = read_file(Path(inspection.resolv_conf_path), MAX_RESOLV_CONF_BYTES)
    except PermissionError:  # `DockerFailures` reports the directory
        return True
    except OSError:  # the container has never run, or the router cannot see Docker's files
        return False
    return server in parse_name_servers(text.decode(errors="replace"))
