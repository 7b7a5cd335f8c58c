"""Count the established TCP connections of backends, from the socket tables of their network namespaces."""

from collections import Counter
from collections.abc import Iterable

from weave.errors import WeaveError
from weave.model.addresses import IPAddress
from weave.system.daemon.resources import raise_if_out_of_resources
from weave.system.linux.proc_net import TCP_ESTABLISHED
from weave.system.linux.tcp_sockets import TcpSocket, read_tcp_sockets
from weave.traffic.services.gossip import Backend, Service
from weave.traffic.services.namespaces import ServiceClient, run_in_client_namespaces

Sockets = Counter[tuple[IPAddress, int]]
"""The number of established sockets at each local address and port."""


async def read_established_sockets(containers: Iterable[ServiceClient]) -> Sockets:
    """Read the sockets of these containers. A container whose network namespace has ended has none."""
    sockets = Sockets()
    for result in (await run_in_client_namespaces(containers, lambda _client, _netlink: read_tcp_sockets())).values():
        if isinstance(result, WeaveError):
            raise_if_out_of_resources(result)
        else:
            sockets.update(count_established_sockets(result))
    return sockets


def count_established_sockets(sockets: Iterable[TcpSocket]) -> Sockets:
    """Count the established sockets, except a container's connections to its own address, such as health checks."""
    return Counter(
        (local, port) for local, port, remote, _, state in sockets if state == TCP_ESTABLISHED and remote != local
    )


def count_backend_connections(service: Service, backends: Iterable[Backend], sockets: Sockets) -> int:
    """Return the number of sockets at these backends' addresses and the service's target ports."""
    addresses = {backend.address for backend in backends}
    port_ranges = [
        range(port.target_port, (port.last_port if port.is_range else port.target_port) + 1)
        for port in service.spec.ports
        if port.protocol == "tcp"
    ]
    return sum(
        count
        for (address, port), count in sockets.items()
        if address in addresses and any(port in port_range for port_range in port_ranges)
    )
