"""Check that weave answers the DNS queries of this host's Docker and Podman containers, for plain `weave check`.

One process answers the queries of all containers, so one lookup tests the host. The container resolves its own name in
the weave domain: the runtime's resolver does not have that name, and the answer depends on no other host.
"""

from collections.abc import Callable, Sequence
from functools import partial

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.controllers.networks.registry import DOCKER_PREFIX, PODMAN_PREFIX
from weave.diagnosis.facts import DOCKER_DNS
from weave.diagnosis.findings.names import DnsResponse
from weave.diagnosis.gather import names
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint, named_endpoint_at
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.errors import WeaveError

MAX_CONTAINERS = 8
"""How many containers are tried, to find one whose resolv.conf and firewall let a query reach weave."""
MAX_FAILURES = 2
"""A second container shows whether the fault affects the whole host. Each failed lookup can take its full timeout."""


class DnsInterceptChecker:
    """Resolves one weave name in a local container of a network driver."""

    def __init__(self, reader: KernelStateReader, attachments: Callable[[], Sequence[ContainerAttachment]]) -> None:
        self._reader = reader
        self._list_attachments = attachments

    async def check(self, status: RouterStatus) -> list[Finding]:
        """Return an error if no tested container resolves its name, or a warning if only the first one does not."""
        host = status.host
        failures: list[Finding] = []
        for attachment, client, name in self._select_clients(status):
            try:
                response = await self._resolve(attachment, client, name)
            except WeaveError as exc:
                if not self._reader.is_attached(client):
                    continue
                target = f"the resolver of {client.display_name}"
                return [*failures, codes.ADDRESS_NOT_TESTED.finding(host, target=target, error=exc)]
            if response is None:
                continue
            if response.addresses:
                return failures
            failures.append(
                codes.DNS_INTERCEPT_FAILED.finding(
                    host,
                    container=client.display_name,
                    name=name.rstrip("."),
                    failure=response.lookup_error or "no address",
                )
            )
            if len(failures) == MAX_FAILURES:
                break
        return [failure.qualified(Qualifier.BLOCKS_PATH) for failure in failures[:1]]

    def _select_clients(self, status: RouterStatus) -> list[tuple[ContainerAttachment, TraceEndpoint, str]]:
        """Return one interface and one name for each of some containers."""
        name_by_ip = {record.ip: record.hostname for record in status.dns_records if record.peer == status.peer_name}
        announced = {ip for endpoint in status.endpoints if endpoint.is_local for ip in endpoint.ips}
        by_container = {
            attachment.container: (attachment, address.ip)
            for attachment in self._list_attachments()
            if (attachment.network or "").startswith((DOCKER_PREFIX, PODMAN_PREFIX))
            for address in attachment.addresses
            if str(address.ip) in name_by_ip and str(address.ip) in announced
        }
        return [
            (attachment, named_endpoint_at(status, ip), name_by_ip[str(ip)])
            for attachment, ip in [*by_container.values()][:MAX_CONTAINERS]
        ]

    async def _resolve(self, attachment: ContainerAttachment, client: TraceEndpoint, name: str) -> DnsResponse | None:
        """Return None if the container has stopped, or if its own configuration keeps the query from weave."""
        servers = (await self._reader.resolv_conf(client)).servers
        is_docker = (attachment.network or "").startswith(DOCKER_PREFIX)
        if not servers or (is_docker and servers[0] != DOCKER_DNS):
            return None
        query = partial(names.query_nameserver, servers[0], [name], client.address.version)
        response = await self._reader.run_dns_probe(client, query)
        if response.is_dropped_by_client_firewall or response.is_server_unroutable:
            return None
        return response if self._reader.is_attached(client) else None
