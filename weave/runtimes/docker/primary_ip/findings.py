"""Report the servers, firewall rules and routes of a container that work differently on a bridge network. No I/O.

The bridge driver forwards a published port to the IP in one network. Weave tries every network that is not internal,
because `$HOSTNAME` can resolve to any of them.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding
from weave.model.addresses import IPAddress, IPInterface
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY
from weave.netlink.replies import KernelRoute
from weave.netlink.sock_diag import Listener
from weave.nft.foreign.evaluator import HookPoint, TracedPacket, find_partial_and_full_drops
from weave.nft.foreign.ruleset import FirewallRuleset
from weave.runtimes.docker.connectivity.container_firewall import FIRST_INTERFACE, find_bypassed_rule
from weave.runtimes.docker.connectivity.listing import ListedContainer
from weave.runtimes.docker.connectivity.state import PROTOCOL_NUMBERS
from weave.runtimes.docker.primary_ip.state import ContainerNat

MAX_RULE_CHARACTERS = 200
MAX_PORTS = 8
"""The number of published ports for which a container's firewall is evaluated."""
SAMPLE_PORT = 80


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


def route_findings(
    container: ListedContainer,
    routes: Sequence[KernelRoute],
    attachments: Sequence[ContainerAttachment],
    guarded_ips: Collection[IPAddress],
) -> Iterator[Finding]:
    """Yield a finding for the first route whose next hop is another container."""
    addresses = [address for attachment in attachments for address in attachment.addresses]
    for route in routes:
        gateway = route.gateway
        if gateway in guarded_ips and any(gateway in own.network and gateway != own.ip for own in addresses):
            yield codes.ROUTE_VIA_CONTAINER.finding(
                container=container.name, destination=route.destination, gateway=gateway
            )
            return


def firewall_findings(
    container: ListedContainer,
    nat: ContainerNat,
    interfaces: Mapping[str, Sequence[IPInterface]],
    rules: FirewallRuleset,
) -> Iterator[Finding]:
    """Yield a finding if the container's firewall treats its weave interfaces unlike those of bridge networks."""
    if rules.is_incomplete:
        error = "this host cannot list its rules; install iptables and nftables"
        yield codes.ADDRESS_NOT_TESTED.finding(target=f"the firewall of {container.name}", error=error)
    versions = sorted({address.version for addresses in interfaces.values() for address in addresses})
    count = len(container.networks_by_endpoint)
    other_networks = count - len(interfaces)  # their interfaces keep the first names
    comparisons = [
        (f"eth{number}", [*interfaces], version)
        for number in range(max(other_networks, 0), count)
        for version in versions
    ]
    if other_networks and 6 in versions:  # the IPv6 default route
        comparisons.append((FIRST_INTERFACE, [*interfaces], 6))
    if FIRST_INTERFACE in interfaces:  # the user has renamed the weave interface
        comparisons += [(FIRST_INTERFACE, [row.name], 4) for row in nat.gateways if row.bridge == DOCKER_GATEWAY]
    for assumed, actual, version in comparisons:
        if rule := find_bypassed_rule(rules, assumed, actual, version):
            yield codes.CONTAINER_FIREWALL_BYPASSED.finding(
                container=container.name, rule=quote_rule_text(rule), assumed=assumed, interface=actual[0]
            )
            return
    yield from _blocked_network_findings(container, nat, interfaces, rules)


def quote_rule_text(rule: str) -> str:
    """Return a firewall rule in a form that is safe for a message."""
    return (rule if rule.isprintable() else ascii(rule))[:MAX_RULE_CHARACTERS]


def _blocked_network_findings(
    container: ListedContainer,
    nat: ContainerNat,
    interfaces: Mapping[str, Sequence[IPInterface]],
    rules: FirewallRuleset,
) -> Iterator[Finding]:
    """Yield a finding if the firewall admits a neighbour on `docker_gwbridge`, but none in a weave network."""
    gateway_ips = [(row.name, ip) for row in nat.gateways if row.bridge == DOCKER_GATEWAY for ip in row.addresses]
    weave_ips = [(name, own) for name, addresses in interfaces.items() for own in addresses if own.version == 4]
    ports = sorted({port.container_port for port in container.ports if port.protocol == "tcp"})[:MAX_PORTS]
    for hook, port in (("output", SAMPLE_PORT), *(("input", port) for port in (SAMPLE_PORT, *ports))):
        is_open = any(ip.version == 4 and not _drops_neighbour(rules, hook, port, name, ip) for name, ip in gateway_ips)
        if is_open and weave_ips and all(_drops_neighbour(rules, hook, port, name, own.ip) for name, own in weave_ips):
            name, address = weave_ips[0]
            yield codes.CONTAINER_FIREWALL_BLOCKS_NETWORK.finding(
                container=container.name, interface=name, subnet=address.network, hook=hook
            )
            return


def _drops_neighbour(rules: FirewallRuleset, hook: str, port: int, interface: str, own_ip: IPAddress) -> bool:
    """Return whether a hook drops a connection within a subnet. The container's IP stands for its neighbour too."""
    hook_point = HookPoint(("ip", "inet"), hook, *((interface, "") if hook == "input" else ("", interface)))
    return find_partial_and_full_drops(rules, TracedPacket("tcp", port, own_ip, own_ip), [hook_point])[1] is not None
