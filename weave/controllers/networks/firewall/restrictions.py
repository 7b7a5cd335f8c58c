"""The rules of `weave_walls` for the options of Docker networks. No I/O.

All weave networks of a host share `docker_gwbridge`, so Docker cannot apply one network's options there. Docker binds
each published port to all host IPs, and masquerades every container. These rules drop what the options forbid.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from weave.model.addresses import IPAddress, IPNetwork, ip_network
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY, ForeignInterface
from weave.model.containers.runtime_containers import PublishedPort
from weave.model.networks import outermost_subnets
from weave.nft.hooks import ROUTED_ISOLATION, is_quotable_ifname, quote_ifname
from weave.nft.marks import VIA_PUBLISHED_PORT
from weave.nft.table import IP, Chain, base_chain, commented_rule

_ON_LINK = tuple(map(ip_network, ("169.254.0.0/16", "224.0.0.0/4", "255.255.255.255/32", "fe80::/10", "ff00::/8")))
"""The addresses outside the container ranges by which containers reach each other."""


@dataclass(frozen=True, slots=True)
class BoundPorts:
    """Host ports of one IP version that must be open only at `host_ip`, which may be of the other version."""

    version: int
    protocol: str
    ports: frozenset[int]
    host_ip: IPAddress
    bridges: frozenset[str]
    """The bridges to which Docker may DNAT the ports."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Restrictions:
    """The restrictions of this host's containers."""

    isolated_macs: frozenset[str] = frozenset()
    """The weave interfaces that reach no other container (`enable_icc=false`)."""
    host_ips: frozenset[IPAddress] = frozenset()
    """The IPs of all hosts, which those interfaces still reach."""
    bound_ports: tuple[BoundPorts, ...] = ()
    unmasqueraded: tuple[ForeignInterface, ...] = ()
    blocked_ports_by_client: Mapping[IPAddress, Sequence[PublishedPort]] = field(default_factory=dict)
    """The published ports that each unmasqueraded IP on `docker_gwbridge` must not reach."""
    settled_ips: frozenset[IPAddress] | None = None
    """While the rules of a starting container are incomplete, the only IPs on `docker_gwbridge` that may connect."""
    held_ipv6_ports: tuple[PublishedPort, ...] = ()
    """The ports that `docker-proxy` must not serve while they have no DNAT, as during the start of a container."""
    ipv6_unforwarded_interfaces: frozenset[str] = frozenset()
    """The interfaces between which the host did not forward IPv6 before weave enabled forwarding."""


def icc_rules(restrictions: Restrictions, ranges: Collection[IPNetwork]) -> Iterator[str]:
    """Yield the rules that drop the bridged packets between an isolated interface and any other container."""
    macs = _format_set(restrictions.isolated_macs)
    for version, ip in IP.items():
        subnets = outermost_subnets(subnet for subnet in (*ranges, *_ON_LINK) if subnet.version == version)
        hosts = [address for address in restrictions.host_ips if any(address in subnet for subnet in subnets)]
        for local, remote in (("saddr", "daddr"), ("daddr", "saddr")):
            exempt = f"{ip} {remote} != {_format_set(hosts)} " if hosts else ""
            yield f"ether {local} {macs} {ip} {remote} {_format_set(subnets)} {exempt}counter drop"


def restriction_chains(restrictions: Restrictions, bridge: str, bridge_mac: str) -> list[Chain]:
    """Return the base chains for routed and local packets. An empty chain is omitted, so that it costs nothing."""
    to_containers = [
        *_binding_rules(restrictions.bound_ports, is_dnated=True),
        *_hold_rules(restrictions.settled_ips, "oifname", "daddr"),
    ]
    to_blocked_ports = [*_blocked_port_rules(restrictions.blocked_ports_by_client)]
    rules = {
        "restrict_input": [
            *_binding_rules(restrictions.bound_ports, is_dnated=False),
            *to_blocked_ports,
            *_held_port_rules(restrictions.held_ipv6_ports),
        ],
        "restrict_forward": [
            *to_containers,
            *(f'oifname != "{bridge}" {rule}' for rule in to_blocked_ports),  # with `userland-proxy: false`
            *_hold_rules(restrictions.settled_ips, "iifname", "saddr"),
            *_routing_rules(restrictions, bridge, bridge_mac),
        ],
        "restrict_output": to_containers,
    }
    return [base_chain(ROUTED_ISOLATION, name, texts) for name, texts in rules.items() if texts]


def _binding_rules(bound_ports: Iterable[BoundPorts], *, is_dnated: bool) -> Iterator[str]:
    """Yield the rules for the connections that Docker has DNATed, or for those to `docker-proxy`."""
    for bound in bound_ports:
        has_version = bound.host_ip.version == bound.version
        if has_version and bound.host_ip.is_unspecified:
            continue
        devices = _format_ifnames({*bound.bridges, "lo"})  # the output hook sees the device of the route before DNAT
        path = f"oifname {devices} ct status dnat " if is_dnated else ""
        exempt = f"ct original {IP[bound.version]} daddr != {bound.host_ip} " if has_version else ""
        port = "ct original proto-dst" if is_dnated else f"{bound.protocol} dport"
        yield commented_rule(
            f"{path}meta nfproto ipv{bound.version} meta l4proto {bound.protocol} {port} {_format_set(bound.ports)} "
            f"ct direction original {exempt}counter reject",
            "host_binding_ipv4",
        )


def _blocked_port_rules(ports_by_client: Mapping[IPAddress, Sequence[PublishedPort]]) -> Iterator[str]:
    for client, ports in ports_by_client.items():
        for match in _port_matches(ports, client.version):
            yield commented_rule(
                f"{IP[client.version]} saddr {client} {match} ct direction original counter drop",
                "enable_ip_masquerade=false",
            )


def _held_port_rules(ports: Iterable[PublishedPort]) -> Iterator[str]:
    for match in _port_matches(ports, 6):
        yield commented_rule(f"ip6 daddr != ::1 {match} ct state new drop", "only with DNAT")


def _port_matches(ports: Iterable[PublishedPort], version: int) -> list[str]:
    """Return the matches for the connections to the host ports of one IP version, before or after DNAT."""
    numbers: dict[str, set[int]] = {}
    for port in ports:
        if port.host_ip is not None and port.host_ip.version == version:
            address = "" if port.host_ip.is_unspecified else f"ct original {IP[version]} daddr {port.host_ip} "
            numbers.setdefault(f"{address}meta l4proto {port.protocol}", set()).add(port.host_port)
    return [f"{match} ct original proto-dst {_format_set(host_ports)}" for match, host_ports in numbers.items()]


def _hold_rules(settled_ips: Collection[IPAddress] | None, interface: str, address: str) -> Iterator[str]:
    if settled_ips is not None:
        settled = [ip for ip in settled_ips if ip.version == 4]
        exempt = f"ip {address} != {_format_set(settled)} " if settled else ""
        yield commented_rule(f'{interface} "{DOCKER_GATEWAY}" {exempt}ct state new drop', "a container is starting")


def _routing_rules(restrictions: Restrictions, bridge: str, bridge_mac: str) -> Iterator[str]:
    if restrictions.isolated_macs:
        yield commented_rule(
            f'iifname "{bridge}" oifname "{bridge}" ether saddr {_format_set(restrictions.isolated_macs)} '
            f"ether daddr {bridge_mac} ct direction original {VIA_PUBLISHED_PORT.mismatch()} counter drop",
            "enable_icc=false",
        )
    for interface in restrictions.unmasqueraded:
        bridges = _format_ifnames({interface.bridge, DOCKER_GATEWAY})
        for address in interface.addresses:
            yield commented_rule(
                f"{IP[address.version]} saddr {address} oifname != {bridges} "
                "ct direction original ct status & dnat == 0 counter drop",
                "enable_ip_masquerade=false",
            )
    for name in sorted(restrictions.ipv6_unforwarded_interfaces):
        if others := restrictions.ipv6_unforwarded_interfaces - {name}:  # br_netfilter shows bridged frames too
            yield commented_rule(
                f'meta nfproto ipv6 iifname "{name}" oifname {_format_ifnames(others)} counter drop',
                "weave has enabled IPv6 forwarding only for containers",
            )


def _format_ifnames(names: Iterable[str]) -> str:
    return _format_set(map(quote_ifname, filter(is_quotable_ifname, names)))


def _format_set(elements: Iterable[object]) -> str:
    return f"{{ {', '.join(sorted(map(str, elements)))} }}"
