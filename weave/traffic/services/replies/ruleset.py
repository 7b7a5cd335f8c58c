"""The ip rules and the nftables table that route a backend's replies to external clients through weave. No I/O.

A backend sees the client's IP, so its replies would follow its default route. In Docker, that route uses
`docker_gwbridge`; other containers have no default route. So a backend gets these rules:

    6788    from BACKEND_IP to CONTAINER_RANGE lookup main
    6788    from BACKEND_IP fwmark VIA_PUBLISHED_PORT lookup main        Docker's own ports, after DNAT to BACKEND_IP
    6789    from BACKEND_IP ipproto PROTOCOL sport PORT lookup TABLE     also for ICMP, which reports a closed UDP port
    32788   ipproto udp sport PORT lookup TABLE                          only reached without a default route
    TABLE:  default via BRIDGE_IP dev INTERFACE onlink

The socket then also derives its MSS from the MTU of weave's interface.

A UDP server that binds the wildcard address replies from the IP of its default route. The table `weave_reply_source`
remembers the clients that have sent to the backend's IP, and restores that IP as the source of their replies. The
clients of the same port that Docker publishes keep their route.

An ip rule cannot distinguish a reply from a new flow. In an internal network, the same table drops the new flows.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from weave.defaults import MAX_PORT
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, is_subnet_of
from weave.netlink.constants import RT_TABLE_MAIN
from weave.netlink.policy_routing import SocketRule
from weave.nft.hooks import REPLY_SOURCE
from weave.nft.marks import VIA_PUBLISHED_PORT
from weave.nft.routing import FIRST_REPLY_TABLE, OVERLAY_PRIORITY, REPLY_FALLBACK_PRIORITY, REPLY_PRIORITY
from weave.nft.rules.connections import MAX_CONNECTIONS, SHORT_TIMEOUT
from weave.nft.table import IP, NftSet, SetUpdateMethod, Table, base_chain, commented_rule
from weave.traffic.balancing.pools import PROTOCOL_NUMBERS

PRIORITIES = (OVERLAY_PRIORITY, REPLY_PRIORITY, REPLY_FALLBACK_PRIORITY)
_ICMP = {4: 1, 6: 58}

TargetPorts = tuple[str, int, int]
"""The protocol, and the first and the last port on which a backend listens."""


@dataclass(frozen=True, slots=True)
class PublishedAddress:
    """An address of a container that is a backend for external clients."""

    address: IPInterface
    mac: str
    """Identifies the interface."""
    gateway: IPAddress
    ports: frozenset[TargetPorts]
    is_internal: bool = False


def choose_gateway(address: IPInterface, bridge_addresses: Collection[IPInterface]) -> IPAddress | None:
    """Return the bridge's IP in a backend's subnet, or else another of its IPs of that version, if there is one."""
    candidates = [own for own in bridge_addresses if own.version == address.version]
    return min(candidates, key=lambda own: (own.network != address.network, own.packed)).ip if candidates else None


def reply_rules(backends: Sequence[PublishedAddress], container_ranges: Collection[IPNetwork]) -> Iterator[SocketRule]:
    """Yield the ip rules of one container."""
    for table, backend in enumerate(backends, FIRST_REPLY_TABLE):
        version, source, subnet = backend.address.version, backend.address.ip, backend.address.network
        ranges = [network for network in container_ranges if network.version == version]
        for network in ranges if any(is_subnet_of(subnet, network) for network in ranges) else [*ranges, subnet]:
            yield SocketRule(version, OVERLAY_PRIORITY, RT_TABLE_MAIN, source, network)
        mark = VIA_PUBLISHED_PORT.value
        yield SocketRule(version, OVERLAY_PRIORITY, RT_TABLE_MAIN, source, fwmark=mark, fwmask=mark)
        yield SocketRule(version, REPLY_PRIORITY, table, source, protocol=_ICMP[version])
        for protocol, first, last in sorted(backend.ports):
            ports = (first, last) if last < MAX_PORT else None  # the range of an ip rule cannot include the last port
            yield SocketRule(version, REPLY_PRIORITY, table, source, None, PROTOCOL_NUMBERS[protocol], ports)
            if protocol == "udp" and first < MAX_PORT:
                ports = (first, min(last, MAX_PORT - 1))
                yield SocketRule(version, REPLY_FALLBACK_PRIORITY, table, None, None, PROTOCOL_NUMBERS[protocol], ports)


def reply_source_table(backends: Sequence[PublishedAddress], *, can_set_udp_source: bool = True) -> Table | None:
    """Return the table that sets the source of UDP replies, and keeps networks internal; None if it is empty."""
    sets, learn, set_source = list[NftSet](), list[str](), list[str]()
    for backend in backends:
        ranges = [
            f"{first}-{last}" if first < last else str(first)
            for protocol, first, last in sorted(backend.ports)
            if protocol == "udp"
        ]
        if not (ranges and can_set_udp_source):
            continue
        address, ip = backend.address, IP[backend.address.version]
        name = f"clients_{address.ip.packed.hex()}"
        sets.append(
            NftSet(
                name,
                f"type ipv{address.version}_addr . inet_service . inet_service; size {MAX_CONNECTIONS}; "
                f"flags dynamic,timeout; timeout {SHORT_TIMEOUT};",
                update_method=SetUpdateMethod.DYNAMIC,
            )
        )
        for ports in ranges:
            is_request = f"{ip} daddr {address.ip} {ip} saddr != {address.network} udp dport {ports}"
            learn += [
                f"{is_request} update @{name} {{ {ip} saddr . udp sport . udp dport }} accept",
                f'{is_request} counter drop comment "the set is full, so the reply would bypass weave"',
            ]
        reply = f"{ip} daddr . udp dport . udp sport"
        is_known = f"{reply} @{name} update @{name} {{ {reply} }}"
        set_source.append(f"{is_known} {ip} saddr set {address.ip} accept")
    rules = {"learn_clients": learn, "set_source": set_source, "drop_outbound": _outbound_rules(backends)}
    chains = [base_chain(REPLY_SOURCE, name, texts) for name, texts in rules.items() if texts]
    return Table(REPLY_SOURCE, sets, chains) if chains else None


def _outbound_rules(backends: Sequence[PublishedAddress]) -> list[str]:
    """Return the rules that reserve the routes of internal networks for replies."""
    drops = [
        f"ct state new {ip} saddr {backend.address.network} {ip} daddr != {backend.gateway} "
        f"rt {ip} nexthop {backend.gateway} counter drop"
        for backend in backends
        for version, ip in IP.items()
        if backend.is_internal and backend.address.version == version
    ]
    is_open = commented_rule("tcp flags & ack == ack accept", "the connection may be older than its conntrack entry")
    return [is_open, *drops] if drops else []
