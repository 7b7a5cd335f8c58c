"""Report the conntrack entries of a container that show a peer using the wrong one of its IPs. No I/O."""

from collections.abc import Collection, Iterator, Sequence

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.model.addresses import IPAddress, IPInterface, parse_network
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY
from weave.netlink.netfilter.conntrack import TCP_CONNTRACK_ESTABLISHED, NatEntry
from weave.runtimes.docker.primary_ip.state import ContainerNat

DOCKER_POOL = parse_network("172.16.0.0/12")
"""The range in which other hosts usually have their `docker_gwbridge`."""


def two_identity_findings(name: str, nat: ContainerNat, entries: Sequence[NatEntry]) -> Iterator[Finding]:
    """Yield a finding for the first client that has TCP connections to two IPs of one of the container's interfaces."""
    if nat.has_inherited_ip:
        return
    destinations: dict[tuple[IPAddress, IPAddress], IPAddress] = {}
    for entry in entries:
        if entry.tcp_state != TCP_CONNTRACK_ESTABLISHED:
            continue
        destination = entry.original_destination
        primary = nat.primary_by_previous_ip.get(destination, destination)
        first = destinations.setdefault((entry.client_address, primary), destination)
        if first != destination:
            yield codes.CONTAINER_HAS_TWO_IDENTITIES.finding(
                container=name, client=entry.client_address, first=first, second=destination
            )
            return


def gateway_bridge_findings(
    name: str, nat: ContainerNat, addresses: Collection[IPInterface], entries: Sequence[NatEntry]
) -> Iterator[Finding]:
    """Yield a finding for the first flow that tries to reach another container at an IP of `docker_gwbridge`.

    `addresses` are those of all interfaces of the container. A peer on another host can advertise the container's own
    IP, or an IP outside the local subnet. Such a flow counts only if the container also uses its port in a weave
    network, because servers connect to themselves for other reasons too.
    """
    gateways = [gateway for gateway in nat.gateways if gateway.bridge == DOCKER_GATEWAY]
    gateway_ips = {ip for gateway in gateways for ip in gateway.addresses}
    host_ips = {ip for gateway in gateways for ip in gateway.bridge_addresses}
    gateway_subnets = [address.network for address in addresses if address.ip in gateway_ips]
    weave_subnets = [address.network for address in addresses if address.ip in nat.all_primary_ips]
    own_ips = {address.ip for address in addresses}
    ignored_ips = host_ips.union(subnet.broadcast_address for subnet in gateway_subnets)
    outbound = [entry for entry in entries if entry.client_address in own_ips and entry.original_destination_port]
    peer_ports = {
        entry.original_destination_port
        for entry in outbound
        if entry.original_destination not in own_ips
        if any(entry.original_destination in subnet for subnet in weave_subnets)
    }
    for entry in outbound:
        destination, port = entry.original_destination, entry.original_destination_port
        if destination in gateway_ips:
            is_misdirected = port in peer_ports
        elif entry.has_seen_reply or destination in ignored_ips:
            is_misdirected = False
        elif any(destination in subnet for subnet in gateway_subnets):
            is_misdirected = True
        else:
            is_misdirected = entry.client_address in gateway_ips and destination in DOCKER_POOL and port in peer_ports
        if is_misdirected:
            yield codes.PEER_ON_GATEWAY_BRIDGE.finding(container=name, address=destination, port=port)
            return
