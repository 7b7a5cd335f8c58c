"""Check what a Kubernetes Service declares before any probe is sent: its ports and its EndpointSlices."""

from collections.abc import Callable
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.diagnosis.kubernetes.services import KubeService, find_endpoint_fault, resolve_cluster_ip
from weave.diagnosis.trace.endpoints import EndpointKind, EndpointPairs, TraceEndpoint
from weave.diagnosis.trace.path import TracedFlow
from weave.errors import WeaveError


class KubeServiceChecker:
    """Finds the Services behind addresses and names. Outside Kubernetes, there are no Services."""

    def __init__(self, *, is_in_pod: bool) -> None:
        self._is_in_pod = is_in_pod

    async def read(
        self, select: Callable[[list[KubeService]], list[KubeService]]
    ) -> tuple[list[KubeService], list[Finding]]:
        """Return the Services that `select` chooses, or else a note that says why they are unknown."""
        if not self._is_in_pod:
            return [], []
        from weave.diagnosis.kubernetes.api_reader import read_cluster_services  # loads TLS and an HTTP client

        try:
            return await read_cluster_services(select), []
        except WeaveError as exc:
            return [], [codes.KUBE_SERVICES_NOT_READ.finding(error=exc)]

    async def resolve_cluster_ips(self, pairs: EndpointPairs, flow: TracedFlow) -> tuple[EndpointPairs, list[Finding]]:
        """Add its backends to each destination that is a ClusterIP. Return a finding in place of one without any."""
        unknown = {dst.address for src, dst in pairs if src.is_on_overlay and dst.kind is EndpointKind.EXTERNAL}
        if not unknown:
            return pairs, []
        services, findings = await self.read(
            lambda services: [service for service in services if unknown.intersection(service.cluster_ips)]
        )
        by_ip = {address: service for service in services for address in service.cluster_ips}
        resolved = []
        for src, dst in pairs:
            service = by_ip.get(dst.address)
            server = (
                dst.virtual_server
                if service is None
                else resolve_cluster_ip(service, dst.address, flow, src.host.nickname)
            )
            if isinstance(server, Finding):
                findings.append(replace(server, host=src.host))
            else:
                resolved.append((src, replace(dst, virtual_server=server)))
        return resolved, findings

    async def explain_missing_record(self, client: TraceEndpoint, name: str) -> list[Finding]:
        """Return a finding if a name is that of a headless Service, which has records only for ready endpoints."""
        if (pod := client.pod_key) is None:
            return []
        services, _ = await self.read(  # after an error, the missing record is reported without a cause
            lambda services: [service for service in services if service.has_dns_name(name, pod[0])]
        )
        faults = (find_endpoint_fault(service) for service in services if not service.cluster_ips)
        return [replace(fault, host=client.host) for fault in faults if fault]
