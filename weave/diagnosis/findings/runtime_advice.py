"""Adapt the fix of a finding to the runtime of its container. No I/O.

The catalogue's fixes are for `weave attach`. Kubernetes, Docker and Podman configure a container's network themselves.
"""

from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.diagnosis.trace.endpoints import TraceEndpoint
from weave.model.containers.labels import compose_service_of

DRIVER_PREFIXES = ("docker:", "podman/")
"""The prefixes of the attachments that weave's network drivers create."""
_WRONG_NAMESERVER = (
    codes.DNS_NO_NAMESERVER,
    codes.DNS_FOREIGN_SERVER,
    codes.DNS_FOREIGN_SERVER_DOWN,
    codes.DNS_SERVER_UNROUTABLE,
    codes.DOMAIN_RULES_UNTRUSTED_DNS,
)
_MISSING_ROUTE = (codes.DEFAULT_ROUTE_MISSING, codes.PROBES_NO_ROUTE)
_POD_REMEDIES = (
    ((codes.DNS_FOREIGN_SERVER,), "check the pod's dnsPolicy, and that the cluster DNS forwards the weave domain"),
    (
        (*_WRONG_NAMESERVER, codes.DNS_SERVER_DOWN, codes.DNS_QUERY_REJECTED),
        "check the pod's dnsPolicy and dnsConfig, and the log of that nameserver",
    ),
    (
        (codes.DNS_SERVER_ORDER, codes.DNS_SERVERS_DISAGREE, codes.DNS_FIRST_SERVER_DOWN),
        "correct the nameservers in the pod's dnsConfig, or in the kubelet's clusterDNS",
    ),
    (
        (codes.DNS_NO_RECORD,),
        "check the name and the pod's dnsPolicy; a Service in another namespace is NAME.NAMESPACE",
    ),
    ((codes.HOSTS_FILE_CONFLICT,), "unless that is intended, correct the pod's hostAliases"),
    ((codes.INTERFACE_MISSING, *_MISSING_ROUTE), "delete the pod, so that it is recreated"),
    ((codes.LISTENER_MISSING,), "start the server, or correct the port or the Service's targetPort"),
)
_DRIVER_REMEDIES = (
    (_WRONG_NAMESERVER, "check that both containers share a network, and the container's `dns` option and resolv.conf"),
    ((codes.INTERFACE_MISSING,), "restart the container"),
    (_MISSING_ROUTE, "connect the container to a network that is not internal; if it has one, restart the container"),
)


def adapt_fix_to_runtime(finding: Finding, container: TraceEndpoint) -> Finding:
    """Return a finding about a container, with the fix that applies to the container's runtime."""
    if not (container.pod_key or _uses_network_driver(container)):
        return finding
    for finding_types, remedy in _POD_REMEDIES if container.pod_key else _DRIVER_REMEDIES:
        if finding.has_code(*finding_types):
            return replace(finding, remedy=remedy, fix_command="", is_safe_to_fix=False)
    return finding


def _uses_network_driver(container: TraceEndpoint) -> bool:
    endpoint = container.overlay_endpoint
    return endpoint is not None and (
        endpoint.container_id.startswith(DRIVER_PREFIXES) or compose_service_of(endpoint.labels) is not None
    )
