"""The nftables tables of a forwarder and of its host. No I/O.

    client --------> forwarder ---------------> host ----------------> target
    weave_services   weave_forwarder: DNAT to   weave_via: masquerade
    DNAT to the      the target, SNAT to the    only these ports of
    forwarder        forwarder's common IP      this target

`weave.controllers.networks.firewall.lan_guard` owns the table of the host.
"""

from collections.abc import Collection, Iterator

from weave.model.addresses import IPAddress
from weave.nft.hooks import FORWARDER
from weave.nft.table import IP, Table, base_chain, commented_rule
from weave.traffic.via.state import Forwarder, PortRange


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


def host_snat_rules(forwarder: Forwarder, source: IPAddress, bridge: str) -> list[str]:
    """Return the host's rules that masquerade a forwarder's connections to the ports of its target."""
    ip = IP[source.version]
    return [
        f'oifname != "{bridge}" {ip} saddr {source} {ip} daddr {forwarder.target} '
        f"{_match_ports(port, 'dport')} masquerade"
        for port in sorted({*forwarder.ports, *forwarder.checked_ports})
    ]


def _match_ports(ports: PortRange, field: str) -> str:
    last = "" if ports.last == ports.first else f"-{ports.last}"
    return f"{ports.protocol} {field} {ports.first}{last}"
