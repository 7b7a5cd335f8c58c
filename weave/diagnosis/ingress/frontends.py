"""List the ports that a host publishes, and the ports at which clients reach a proxy. No I/O."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby

from weave.api.diagnosis.site_proxies import LocalProxy
from weave.api.monitoring.flows import FlowReport
from weave.api.traffic.services import ServicePort, ServiceReport, parse_port
from weave.diagnosis.findings.hosts.host import hosts_by_underlay_ip
from weave.diagnosis.findings.site_responses import HTTP_PORT, HTTPS_PORT, EntryPoint
from weave.diagnosis.findings.sites import list_backends_by_site
from weave.diagnosis.status import Endpoint, RouterStatus
from weave.diagnosis.trace.path import TracedFlow
from weave.model.addresses import IPAddress, ip_address, ip_network, join_host_port
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.model.containers.runtime_containers import PublishedPort, RuntimeContainer

MIN_RANGE_PORTS = 5
"""A runtime lists each port of a range. This many consecutive ports count as a range."""
LOCAL_RANGES = tuple(
    map(
        ip_network,
        ("0.0.0.0/8", "10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "::/127", "fc00::/7"),
    )
)
"""The ranges of the clients on a LAN or in a VPN, and of an unknown client."""


@dataclass(frozen=True, slots=True)
class HostPort:
    """A port that this host forwards to containers."""

    owner: str
    """The container or the service, for messages."""
    address: IPAddress
    port: ServicePort
    backends: Sequence[IPAddress]
    """The weave IPs of the containers that get connections."""
    container_id: str = ""
    """Empty for a service."""
    interfaces: Sequence[ForeignInterface] = ()
    """The container's interfaces on the runtime's bridges. Docker forwards to one of them."""
    container_ports: Collection[tuple[str, int]] = ()
    """The protocol and the container's port of all ports that the container publishes."""

    @property
    def frontend(self) -> str:
        """Return the protocol, the IP and the port, such as `tcp/192.0.2.1:80`."""
        return f"{self.port.protocol}/{join_host_port(str(self.address), self.port.port)}"

    @property
    def container_port(self) -> tuple[str, int]:
        """Return the protocol and the port after DNAT."""
        return self.port.protocol, self.port.target_port

    @property
    def flow(self) -> TracedFlow:
        """Return the flow after DNAT."""
        return TracedFlow(self.port.protocol, self.port.target_port, is_explicit_port=True, runs_extra_tests=False)

    @property
    def targets(self) -> list[IPAddress]:
        """Return the IPs to which the host may forward the port, the most likely IP first."""
        addresses = [*(ip for interface in self.interfaces for ip in interface.addresses), *self.backends]
        return sorted(addresses, key=lambda ip: ip.version != self.address.version)

    def __str__(self) -> str:
        return f"the published port {self.port} of {self.owner}"


def list_container_ports(
    status: RouterStatus, container: RuntimeContainer, interfaces: Iterable[ForeignInterface], host_ip: IPAddress
) -> Iterator[HostPort]:
    """Yield the TCP and UDP ports that the runtime publishes for a weave container."""
    key = container.container_id
    endpoints = (row for row in status.endpoints if row.is_local and row.container_id == key)
    backends = [address.ip for endpoint in endpoints for address in endpoint.addresses]
    own = [interface for interface in interfaces if interface.container == key]
    container_ports = {(port.protocol, port.container_port) for port in container.networking.published_ports}
    for protocol in ("tcp", "udp") if backends else ():
        mappings = {
            (address.version, address, port.host_port, port.container_port)
            for port in container.networking.published_ports
            if port.protocol == protocol and (address := _choose_address(port, host_ip))
        }
        for _, rows in groupby(enumerate(sorted(mappings)), lambda row: (row[1][1], row[1][2] - row[0])):
            run = [mapping for _, mapping in rows]
            count = len(run) if len(run) >= MIN_RANGE_PORTS else 1
            for _, address, host_port, container_port in run[::count]:
                port = ServicePort(host_port, container_port, protocol, count)
                yield HostPort(container.name, address, port, backends, key, own, container_ports)


def _choose_address(port: PublishedPort, host_ip: IPAddress) -> IPAddress | None:
    if port.host_ip is not None and not port.host_ip.is_unspecified:
        return port.host_ip
    return host_ip if port.accepts(host_ip, port.protocol, port.host_port) else None


def list_service_ports(
    status: RouterStatus, published: Iterable[tuple[str, ServicePort]], host_ip: IPAddress
) -> Iterator[HostPort]:
    """Yield the ports of `--publish`. A service without a healthy backend has its own finding."""
    services = {service["Name"]: service["Backends"] for service in list_services(status)}
    for name, port in published:
        up = (ip_address(row["Address"]) for row in services.get(name, ()) if row["State"] == "up")
        if (backends := [ip for ip in up if ip.version == host_ip.version]) and not host_ip.is_loopback:
            yield HostPort(f"the service {name}", host_ip, port, backends)


def list_services(status: RouterStatus) -> Sequence[ServiceReport]:
    """Return the services of the network."""
    return () if status.raw_report is None else status.raw_report.get("Services", ())


def select_web_ports(ports: Iterable[HostPort], proxy_ips: set[IPAddress]) -> list[HostPort]:
    """Return the ports 80 and 443 of the proxies, or else all their TCP ports."""
    own = [port for port in ports if port.port.protocol == "tcp" and not proxy_ips.isdisjoint(port.backends)]
    return [*filter(_is_web_port, own)] or own


def list_sites_behind(status: RouterStatus, port: HostPort) -> frozenset[str]:
    """Return the sites of the proxies to which a port forwards."""
    proxy_ips = {*map(str, port.backends)}
    return frozenset(
        name
        for name, backends in list_backends_by_site(status).items()
        if any(not proxy_ips.isdisjoint(row["ProxyAddresses"]) for row in backends)
    )


def select_public_ports(ports: Sequence[HostPort], proxy_ips: set[IPAddress]) -> list[HostPort]:
    """Return the ports that are declared for external clients: those of proxies, of `--publish`, and 80 and 443."""
    public = (port for port in ports if not port.container_id or port.port.port in (HTTP_PORT, HTTPS_PORT))
    return [*select_web_ports(ports, proxy_ips), *public]


def _is_web_port(port: HostPort) -> bool:
    return not {HTTP_PORT, HTTPS_PORT}.isdisjoint((port.port.port, port.port.target_port))


def list_entry_points(status: RouterStatus, proxy: LocalProxy, host_ports: Iterable[HostPort]) -> list[EntryPoint]:
    """Return the TCP ports of a proxy that the runtime publishes, or that a service has."""
    ports: list[tuple[ServicePort, IPAddress | None]] = [
        (parse_port(text), None)
        for service in list_services(status)
        if any(ip_address(row["Address"]) in proxy.addresses for row in service["Backends"])
        for text in service["Ports"]
    ]
    ports += [
        (published.port, None if published.address.is_loopback else published.address)
        for published in host_ports
        if published.container_id == proxy.container_id
    ]
    by_target = {port.target_port: (port.port, address) for port, address in ports if port.protocol == "tcp"}
    return [EntryPoint(port, target, address) for target, (port, address) in sorted(by_target.items())]


def may_have_tunnel(status: RouterStatus, proxy: LocalProxy, containers: Collection[RuntimeContainer]) -> bool:
    """Return whether a sidecar, another network, or a neighbour that is no site may bring clients to a proxy."""
    own = [endpoint for endpoint in status.endpoints if endpoint.container_id == proxy.container_id]
    subnets = {address.network for endpoint in own for address in endpoint.addresses}
    sites = () if status.raw_report is None else status.raw_report.get("Sites", ())
    known = {proxy.container_id, *(row["ContainerID"] for site in sites for row in site["Backends"])}
    others = (row for row in status.endpoints if not row.is_host and row.container_id not in known)
    return any(address.network in subnets for endpoint in others for address in endpoint.addresses) or any(
        container.networking.netns_owner == proxy.container_id
        or (container.container_id == proxy.container_id and len(container.networking.network_names) > len(own))
        for container in containers
    )


def list_visitors(status: RouterStatus, flows: Iterable[FlowReport], proxy: Endpoint, version: int) -> list[IPAddress]:
    """Return the clients that have reached a proxy from the internet, the latest first. Hosts are no visitors."""
    nickname, hosts = status.configured_nicknames[proxy.peer], hosts_by_underlay_ip(status)
    own = (flow for flow in flows if flow["Verdict"] == "allowed" and flow["To"]["NickName"] == nickname)
    clients = dict.fromkeys(ip_address(flow["From"]["Address"]) for flow in own if not flow["From"]["ContainerID"])
    external = (ip for ip in clients if ip.version == version and ip not in hosts)
    return [ip for ip in external if not (ip.is_loopback or any(ip in local for local in LOCAL_RANGES))]
