"""Relay external packets that have no local conntrack entry to the other ingress hosts. No I/O.

An ingress host is a host that DNATs connections to an external IP. If a backend's host does not know the ingress host
of a reply, it copies the reply to each possible ingress host. The ingress host that has the conntrack entry forwards
the reply. So a connection survives `nft flush ruleset`, and idle periods of any length.

With ECMP, a router may send an ICMP error, such as "packet too big", to any host that advertises the VIP. That host
copies the error to the other hosts. The copy has the bridge address as its source, so that it passes `rp_filter`.
The host that has the connection DNATs the error, and sends it on as another copy: with br_netfilter, the kernel would
bridge the DNATed frame, and the bridge does not forward from one remote host to another.

`dup` exists only in the families `ip` and `ip6`, so these rules need tables of their own.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from types import MappingProxyType

from weave.model.addresses import IPAddress, IPNetwork
from weave.nft.hooks import RELAYS
from weave.nft.marks import FROM_EXTERNAL
from weave.nft.table import IP, Table, anonymous_set, base_chain
from weave.traffic.balancing.pools import BackendAddress, Frontend

MAX_INGRESS_HOSTS = 32
"""The maximum number of copies of one packet. Few routers use more ECMP paths."""
ERRORS_PER_SECOND = 200
_IS_ERROR = {4: "icmp type destination-unreachable", 6: "icmpv6 type { destination-unreachable, packet-too-big }"}


@dataclass(frozen=True, slots=True)
class IngressRelayConfig:
    """A frontend with backends on this host, and the other ingress hosts to which its packets are copied."""

    frontend: Frontend
    local_backends: Collection[BackendAddress]
    """The local backends."""
    other_ingress_host_ips: Collection[IPAddress]
    """The bridge addresses of the other ingress hosts."""
    icmp_source_ip: IPAddress | None
    """This host's bridge address, if this host and the other hosts may advertise the VIP by BGP."""


def ingress_relay_tables(
    relays: Collection[IngressRelayConfig], ranges: Collection[IPNetwork], bridge: str
) -> list[Table]:
    """Return the nftables tables that copy packets to other ingress hosts: one per IP version in `relays`."""
    tables = []
    for version, name in RELAYS.items():
        own = [relay for relay in relays if relay.frontend.address.version == version]
        if not own or not (internal := anonymous_set(ranges, version)):
            continue
        rules = [
            "ct state established,related,untracked accept",
            *_icmp_error_relay_rules(own, version, bridge),
            f"{FROM_EXTERNAL.match()} accept",
            f"{IP[version]} daddr {internal} accept",
            "tcp flags & (syn | ack) == syn accept",
            *_reply_relay_rules(own, version, bridge),
        ]
        chains = [base_chain(name, "relay", rules)]
        if forwarding := [*_icmp_error_to_backend_rules(own, version, bridge)]:
            chains.append(base_chain(name, "forward_errors", forwarding))
        tables.append(Table(name, [], chains))
    return tables


def _icmp_error_to_backend_rules(relays: Collection[IngressRelayConfig], version: int, bridge: str) -> Iterator[str]:
    ip = IP[version]
    if vips := ", ".join(map(str, sorted({relay.frontend.address for relay in relays if relay.icmp_source_ip}))):
        yield (
            f'{_IS_ERROR[version]} iifname "{bridge}" ct direction original ct status dnat '
            f"ct original {ip} daddr {{ {vips} }} dup to {ip} daddr drop"
        )


def _icmp_error_relay_rules(relays: Collection[IngressRelayConfig], version: int, bridge: str) -> Iterator[str]:
    ip = IP[version]
    anycast = {relay.frontend.address: relay for relay in relays if relay.icmp_source_ip}
    for vip in sorted(anycast):
        copies = " ".join(f"dup to {host}" for host in sorted(anycast[vip].other_ingress_host_ips)[:MAX_INGRESS_HOSTS])
        yield (
            f'iifname != "{bridge}" {ip} daddr {vip} {_IS_ERROR[version]} limit rate {ERRORS_PER_SECOND}/second '
            f"{ip} saddr set {anycast[vip].icmp_source_ip} {copies} drop"
        )


def _reply_relay_rules(relays: Collection[IngressRelayConfig], version: int, bridge: str) -> Iterator[str]:
    backends: dict[tuple[IPAddress, str], set[IPAddress]] = {}
    for relay in relays:
        for target in relay.local_backends if relay.frontend.protocol == "tcp" else ():
            ports = relay.frontend.port_range_text if relay.frontend.last_port else str(target.port)
            for host in sorted(relay.other_ingress_host_ips)[:MAX_INGRESS_HOSTS]:
                backends.setdefault((host, ports), set()).add(target.address)
    matches = [
        (
            f'iifname "{bridge}" {IP[version]} saddr {{ {", ".join(map(str, sorted(addresses)))} }} tcp sport {ports}',
            host,
        )
        for (host, ports), addresses in sorted(backends.items())
    ]
    yield from (f"{match} dup to {host}" for match, host in matches)
    # NAT skips an invalid packet. The client would get it from the backend's address, and reset the connection.
    yield from dict.fromkeys(f"{match} ct state invalid drop" for match, _ in matches)


def ingress_relay_configs(
    members: Mapping[Frontend, Collection[BackendAddress]],
    owners: Mapping[IPAddress, str | None],
    me: str,
    hosts: Mapping[IPAddress, str],
    gateways: Mapping[tuple[str, int], IPAddress],
    publishing_hosts: Mapping[Frontend, Collection[str]] = MappingProxyType({}),
) -> list[IngressRelayConfig]:
    """Return the relay configuration of each frontend with a local backend that clients may enter at another host.

    The ingress host is the VIP's owner. If a VIP has no owner, every host with a backend may advertise it by BGP.
    The ingress hosts of a published port are its `publishing_hosts`.

    `hosts` maps each container address to its host. `gateways` maps (host, IP version) to that host's bridge address.
    """
    relays = []
    for frontend, targets in members.items():
        owner = owners.get(frontend.address)
        version = frontend.address.version
        is_anycast = owner is None and frontend not in publishing_hosts
        if is_anycast:
            peers = {hosts.get(target.address, me) for target in targets}
        else:
            peers = {*publishing_hosts[frontend]} if owner is None else {owner}
        others = [gateways[peer, version] for peer in peers - {me} if (peer, version) in gateways]
        if others and (local := [target for target in targets if hosts.get(target.address) == me]):
            relays.append(
                IngressRelayConfig(frontend, local, others, gateways.get((me, version)) if is_anycast else None)
            )
    return relays
