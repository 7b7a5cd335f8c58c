"""Report the servers that only weave's DNAT publishes. No I/O.

The bridge driver forwards a published port to the IP in one network. Weave tries every network that is not internal,
because `$HOSTNAME` can resolve to any of them.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.findings import Finding
from weave.features.runtimes.docker.connectivity.listing import ListedContainer
from weave.features.runtimes.docker.connectivity.state import PROTOCOL_NUMBERS
from weave.features.runtimes.docker.primary_ip.state import ContainerNat
from weave.model.addresses import IPAddress
from weave.netlink.sock_diag import Listener


def find_unpublished_ips(
    container: ListedContainer, nat: ContainerNat, attachments: Sequence[ContainerAttachment]
) -> dict[IPAddress, str]:
    """Return the targets of the DNAT that the bridge driver would not publish, each with its network."""
    gateway = container.networks_by_endpoint.get(container.gateway_endpoint)
    return {
        address.ip: attachment.network_name
        for attachment in attachments
        if gateway is not None and attachment.network_name != gateway.name
        for address in attachment.addresses
        if address.ip in nat.all_primary_ips
    }


def other_network_findings(
    container: ListedContainer,
    nat: ContainerNat,
    unpublished_ips: Mapping[IPAddress, str],
    listeners: Collection[Listener],
) -> Iterator[Finding]:
    """Yield a finding for the first published port whose server listens on one of `unpublished_ips`."""
    versions = {ip.version for ip in nat.primary_by_gateway_ip}
    search_order = [ip for ip in (*nat.primary_by_gateway_ip, *nat.all_primary_ips) if ip.version in versions]
    servers: dict[tuple[int, int], list[Listener]] = {}
    for listener in listeners:
        servers.setdefault((listener.protocol, listener.port), []).append(listener)
    for port in container.ports:
        sockets = servers.get((PROTOCOL_NUMBERS[port.protocol], port.container_port), ())
        target = next((ip for ip in search_order for socket in sockets if socket.receives(ip)), None)
        if target is not None and target in unpublished_ips:
            yield codes.PUBLISHED_PORT_OTHER_NETWORK.finding(
                container=container.name, port=port.host_port, address=target, network=unpublished_ips[target]
            )
            return
