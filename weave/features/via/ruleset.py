"""The nftables tables of a forwarder and of its host. No I/O.

    client --------> forwarder ---------------> host ----------------> target
    weave_services   weave_forwarder: DNAT to   weave_via: masquerade
    DNAT to the      the target, SNAT to the    only these ports of
    forwarder        forwarder's common IP      this target

The host has IP forwarding on, and its firewall accepts the common subnet. So its table also drops the packets that any
other container routes to the LAN through the bridge, unless `weave expose` or a NAT rule has opened that path.
"""

from collections.abc import Collection, Iterator, Mapping

from weave.addresses import IPAddress, IPNetwork
from weave.features.via.state import Forwarder, PortRange
from weave.nft.hooks import FORWARDER, VIA
from weave.nft.table import IP, Table, anonymous_set, base_chain, commented_rule


def forwarder_table(forwarder: Forwarder, source: IPAddress) -> Table:
    """Return the table in a forwarder's network namespace. `source` is the forwarder's IP in the common subnet."""
    target = forwarder.target
    ip = IP[target.version]
    to_forwarder = f"meta nfproto ipv{target.version} fib daddr type local"
    if forwarder.common_subnet not in forwarder.client_subnets:
        to_forwarder += f" {ip} daddr != {source}"

    def dnat_rules(ports: Collection[PortRange]) -> list[str]:
        return [f"{to_forwarder} {_match_ports(port, 'dport')} dnat {ip} to {target}" for port in ports]

    return Table(
        FORWARDER,
        [],
        [
            base_chain(FORWARDER, "dnat_clients", dnat_rules(forwarder.ports)),
            base_chain(FORWARDER, "dnat_health_check", dnat_rules(forwarder.checked_ports)),
            base_chain(FORWARDER, "filter_forward", _forward_rules(forwarder)),
            base_chain(FORWARDER, "filter_input", [commented_rule("ct state invalid drop", "no RST for late packets")]),
            base_chain(FORWARDER, "drop_redirects", ["icmp type 5 drop", "icmpv6 type 137 drop"]),
            base_chain(FORWARDER, "snat_clients", [f"ct status dnat {ip} daddr {target} snat {ip} to {source}"]),
        ],
    )


def _forward_rules(forwarder: Forwarder) -> Iterator[str]:
    """Yield rules that match every packet, so that the removal of a port also ends its open connections."""
    ip = IP[forwarder.target.version]
    for port in forwarder.ports:
        yield f"ct status dnat {ip} saddr {forwarder.target} {_match_ports(port, 'sport')} accept"
        yield f"ct status dnat {ip} daddr {forwarder.target} {_match_ports(port, 'dport')} accept"
    yield "ct state related meta l4proto { 1, 58 } accept"
    yield commented_rule("counter drop", "not a port of the target")


def host_table(
    forwarders_by_source: Mapping[IPAddress, Forwarder], bridge: str, exposed_subnets: Collection[IPNetwork]
) -> Table:
    """Return the table that connects the forwarders, and no other container, to the host's LAN."""
    masquerading = [
        f'oifname != "{bridge}" {IP[source.version]} saddr {source} {IP[source.version]} daddr {forwarder.target} '
        f"{_match_ports(port, 'dport')} masquerade"
        for source, forwarder in sorted(forwarders_by_source.items(), key=lambda pair: pair[1].container)
        for port in sorted({*forwarder.ports, *forwarder.checked_ports})
    ]
    guard = [
        f'iifname != "{bridge}" accept',
        f'oifname "{bridge}" accept',
        "ct direction reply accept",
        "ct status snat accept",
        "ct status dnat accept",
        *(
            commented_rule(f"{ip} saddr {subnets} accept", "weave expose")
            for version, ip in IP.items()
            if (subnets := anonymous_set(exposed_subnets, version))
        ),
        commented_rule("counter drop", "routed from a container to the LAN"),
    ]
    return Table(VIA, [], [base_chain(VIA, "snat_forwarders", masquerading), base_chain(VIA, "drop_routed", guard)])


def _match_ports(ports: PortRange, field: str) -> str:
    last = "" if ports.last == ports.first else f"-{ports.last}"
    return f"{ports.protocol} {field} {ports.first}{last}"
