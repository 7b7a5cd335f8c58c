"""Follow a DNS query that got no response: check the path to the nameserver like that of any other connection."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

import trio

from weave.api.diagnosis.findings import Finding, NameLookup
from weave.controllers.component import ComponentRegistry
from weave.diagnosis.judge.queries import explain_failed_lookup
from weave.diagnosis.kubernetes.service_check import KubeServiceChecker
from weave.diagnosis.observations import QueryObservations
from weave.diagnosis.paths.address_check import AddressChecker, select_services_with_port
from weave.diagnosis.paths.name_check import NameChecker
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import find_pairs_for_addresses, named_endpoint_at
from weave.diagnosis.trace.path import TracedFlow
from weave.errors import WeaveError
from weave.model.addresses import IPAddress
from weave.model.protocols import DNS_PORT
from weave.system.concurrency import gather

DEADLINE_S = 10.0
"""With the timeout of the query, less than the time for which a router waits for the findings of another host."""
MAX_QUERIES = 3
"""The maximum number of queries that are followed. The containers of a host usually share one cause."""


class QueryChecker:
    """Checks the paths from clients to the nameservers that did not respond."""

    def __init__(
        self,
        names: NameChecker,
        addresses: AddressChecker,
        kube_services: KubeServiceChecker,
        components: ComponentRegistry,
    ) -> None:
        self._name_checker = names
        self._address_checker = addresses
        self._kube_services = kube_services
        self._components = components

    async def check_local_resolvers(self, status: RouterStatus) -> list[Finding]:
        """Return the DNS faults of the local containers, with their causes."""
        faults = await self._name_checker.check_local_resolvers(status)
        queries = await self.follow_unanswered_queries(status, faults)
        return [explain_failed_lookup(fault, queries).reported_by(status.host) for fault in faults]

    async def follow_unanswered_queries(
        self, status: RouterStatus, findings: Sequence[Finding], client_name: str = ""
    ) -> list[QueryObservations]:
        """Check the path of each unanswered query that the findings report."""

        async def follow(query: tuple[NameLookup, IPAddress]) -> QueryObservations:
            with trio.move_on_after(DEADLINE_S), suppress(WeaveError):  # the failure is reported without a cause
                return await self._follow_query(status, *query, client_name)
            return QueryObservations(query[0])

        lookups = dict.fromkeys(finding.lookup for finding in findings if finding.lookup is not None)
        queries = [(lookup, server) for lookup in lookups for server in lookup.unresponsive_servers]
        return await gather(follow, queries[:MAX_QUERIES])

    async def _follow_query(
        self, status: RouterStatus, lookup: NameLookup, server: IPAddress, client_name: str
    ) -> QueryObservations:
        client = named_endpoint_at(status, lookup.client)
        client = replace(client, user_argument=client_name or client.user_argument)
        flow = TracedFlow("tcp" if lookup.uses_tcp else "udp", DNS_PORT, is_explicit_port=True, runs_extra_tests=False)
        pairs = find_pairs_for_addresses(status, client, [server], self._components.virtual_servers())
        pairs, faults = await self._kube_services.resolve_cluster_ips(select_services_with_port(pairs, flow), flow)
        if not pairs:
            return QueryObservations(lookup, service_faults=faults)
        return QueryObservations(lookup, await self._address_checker.check_once(*pairs[0], flow))
