"""What one run of `weave check` has observed: the input of the judge. No I/O.

Observations are immutable, and complete: the judge reads nothing else. So a support bundle that holds them can be
judged again on any machine, and the project's tests replay them (`weave.diagnosis.recording`).
"""

from collections.abc import Sequence
from dataclasses import dataclass

from weave.api.diagnosis.findings import NO_HOST, Finding, Host, NameLookup
from weave.api.diagnosis.subjects import Workloads
from weave.diagnosis.results import PathCheckResult
from weave.model.addresses import IPAddress
from weave.model.names import PeerName


@dataclass(frozen=True, slots=True)
class ProbedPaths:
    """The probes and traces to all addresses of a destination, and to the backends behind these addresses."""

    paths: Sequence[PathCheckResult] = ()
    first_attempt: Sequence[PathCheckResult] = ()
    """The paths before the check repeated them because of an unexplained loss."""
    has_link_changed: bool = False
    """A link between hosts changed its mode during the attempts."""


@dataclass(frozen=True, slots=True)
class QueryObservations:
    """The path of a DNS query that got no response."""

    lookup: NameLookup
    paths: Sequence[PathCheckResult] = ()
    """The paths to one nameserver, and to the backends behind its address."""
    service_faults: Sequence[Finding] = ()
    """Why the nameserver's Kubernetes Service has no backend, so that no probe was sent."""


@dataclass(frozen=True, slots=True)
class ConnectionObservations:
    """The observations of `weave check FROM TO`. Without paths, `findings` say why no probe was sent."""

    source: str
    destination: str
    host: Host
    """The host that ran the check."""
    probed: ProbedPaths = ProbedPaths()
    ipv6_paths: Sequence[PathCheckResult] = ()
    """The paths to the IPv6 addresses of an external name."""
    findings: Sequence[Finding] = ()
    """The findings that belong to no single path."""
    is_explicit_port: bool = True
    is_partitioned: bool = False
    """The router of some host is unreachable."""
    router_warnings: Sequence[Finding] = ()
    name_overrides: Sequence[Finding] = ()
    """Why the client resolves the destination to the probed address, and not to the address in weave DNS."""
    suspects: Sequence[Finding] = ()
    """The findings about the hosts on the path. The result has only those that explain a symptom."""
    is_published_port_open: bool = False
    """The destination is a published port, and has accepted a connection from the source."""
    unanswered_queries: Sequence[QueryObservations] = ()
    unknown_hosts: Sequence[Finding] = ()
    """The unreachable hosts and the runtimes that do not respond, if a finding assumes that a container is absent."""
    endpoint_warnings: Sequence[Finding] = ()
    """What plain `weave check` reports about the containers at both ends."""


@dataclass(frozen=True, slots=True)
class DependencyObservations:
    """The connection from a container to a server that it has used, or that has denied it."""

    client_id: str
    summary: str
    """The start of the message about a failure, with the client and the server; empty if the finding names both."""
    server: str
    """The workload, the name or the address of the server."""
    connection: ConnectionObservations
    findings: Sequence[Finding] = ()
    """The faults that count only if new connections work."""
    is_starting: bool = False
    """The server is new, or in the start period of its health check."""
    may_be_optional: bool = False
    """The server is external, or only the client's predecessors have used it."""
    server_ids: frozenset[str] = frozenset()
    """The containers of the server; if none runs, those that the client has used."""
    proxy_host: Host = NO_HOST
    """The client's host, if the client is a proxy in which a site fails."""
    is_skipped: bool = False
    """No probe was sent, because the check has probed enough clients of the server."""
    workloads: Workloads = frozendict()
    """The workloads of the client and of the server's containers."""

    @property
    def server_peers(self) -> frozenset[PeerName]:
        """Return the hosts of the server's containers."""
        return frozenset(self.workloads[id_].peer for id_ in self.server_ids if id_ in self.workloads)


@dataclass(frozen=True, slots=True)
class AddressObservations:
    """The probes that plain `weave check` has sent to a service IP or a VIP."""

    target: str
    """The description of the address, for messages."""
    paths: Sequence[PathCheckResult]


@dataclass(frozen=True, slots=True)
class IngressProbe:
    """A host's probe of a port that it publishes, or its request for a site to one of its proxies."""

    host: Host
    target: str
    """The host name of the site, or the description of the port."""
    proxy: str = ""
    """The workload of the proxy that got the request."""
    fault: Finding | None = None
    untested_reason: str = ""
    is_optional: bool = False
    """The site may be meant for only some of the proxies."""
    answering_backends: Sequence[tuple[IPAddress, int]] = ()
    """The IP and the port of each backend that has answered a request of the visit."""

    @property
    def is_served(self) -> bool:
        """Return whether a proxy has served the site."""
        return bool(self.proxy) and self.fault is None and not self.untested_reason


@dataclass(frozen=True, slots=True)
class SiteObservations:
    """The observations of one site."""

    name: str
    """The host name of the site."""
    findings: Sequence[Finding]
    connections: Sequence[ConnectionObservations] = ()
    """The paths from the site's proxies to its backends."""
    summary: str = ""
    """The last line of `weave check HOSTNAME`."""
    starting_ips: frozenset[IPAddress] = frozenset()
    """The backends of failed paths that are still starting."""
    ingress: Sequence[IngressProbe] = ()
    """For `weave check HOSTNAME`, the requests for the site, and the probes of its proxies' ports."""
    addresses: Sequence[AddressObservations] = ()
    """For `weave check HOSTNAME`, the probes of its proxies' external IPs."""
    unknown_hosts: Sequence[Finding] = ()
    """For `weave check HOSTNAME`, the unreachable hosts and the runtimes that do not respond."""
    dependencies: Sequence[DependencyObservations] = ()
    """For `weave check HOSTNAME`, the connections of the backends that fail."""
    workloads: Workloads = frozendict()
    """For plain `weave check`, the workloads of the backends."""


@dataclass(frozen=True, slots=True)
class NetworkUsage:
    """What the traffic of the network depends on."""

    idle_hosts: frozenset[Host] = frozenset()
    """The hosts that have no container and own no VIP."""
    is_ownerless_vip_in_use: bool = False
    """An egress IP with clients has no owner, or an external IP with backends."""
    external_addresses: Sequence[str] = ()
    """The external IPs with backends, and the prefixes that this host advertises by BGP."""


@dataclass(frozen=True, slots=True)
class NetworkObservations:
    """The observations of plain `weave check`."""

    findings: Sequence[Finding]
    """The findings of each host about itself, and the differences between hosts."""
    checked_hosts: Sequence[Host]
    """The first host ran the check."""
    unresponsive_hosts: Sequence[Host] = ()
    summary: str = ""
    addresses: Sequence[AddressObservations] = ()
    usage: NetworkUsage = NetworkUsage()
    sites: Sequence[SiteObservations] = ()
    ingress: Sequence[IngressProbe] = ()
    dependencies: Sequence[DependencyObservations] = ()


Observations = ConnectionObservations | NetworkObservations | SiteObservations
