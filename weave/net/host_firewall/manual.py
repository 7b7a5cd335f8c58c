"""Generate the commands with which an operator can add weave's rules to iptables, ufw or firewalld. No I/O."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from weave.model.addresses import IPNetwork
from weave.net.host_firewall import iptables
from weave.net.host_firewall.rules import forwarding_rules, input_rules
from weave.net.model import RequiredInboundPort


def manual_firewall_instructions(bridge: str, ranges: Sequence[IPNetwork], ports: Sequence[RequiredInboundPort]) -> str:
    """Return instructions for adding weave's firewall rules by hand with iptables, ufw or firewalld."""
    return "\n".join(
        [
            "The router does not change the firewall of this host. If the firewall drops by default, add these rules.",
            "Rules marked (exposed) are needed with `weave expose`, external IPs or egress IPs.",
            "",
            "iptables (and ip6tables):",
            *_indent_lines(_iptables_commands(bridge, ranges, ports)),
            "",
            "ufw:",
            *_indent_lines(_ufw_commands(bridge, ranges, ports)),
            "",
            "firewalld:",
            *_indent_lines(_firewalld_commands(bridge, ranges, ports)),
        ]
    )


def _indent_lines(lines: Iterable[str]) -> Iterator[str]:
    return (f"    {line}" for line in lines)


def _iptables_commands(bridge: str, ranges: Sequence[IPNetwork], ports: Sequence[RequiredInboundPort]) -> Iterator[str]:
    """Yield the iptables commands in reverse rule order, because each command inserts at the top of the chain."""
    for rule in reversed(input_rules(bridge, ports)):
        if rule.verdict == "accept":
            yield f"iptables -I INPUT {iptables.rule_to_options(rule)}"
    for rule in forwarding_rules(bridge, ranges, ()):
        program = "ip6tables" if 4 not in rule.ip_versions else "iptables"
        note = "" if rule.out_device and rule.in_device else "    (exposed)"
        yield f"{program} -I FORWARD {iptables.rule_to_options(rule)}{note}"


def _ufw_commands(bridge: str, ranges: Sequence[IPNetwork], ports: Sequence[RequiredInboundPort]) -> Iterator[str]:
    for allowed in ports:
        where = f"in on {bridge} " if allowed.is_used_by_containers else ""
        port = f"port {allowed.port} " if allowed.port else ""
        yield f"ufw allow {where}to any {port}proto {allowed.protocol}"
    yield f"ufw route allow in on {bridge} out on {bridge}"
    for subnet in ranges:
        yield f"ufw route allow in on {bridge} from {subnet}    (exposed)"
        yield f"ufw route allow out on {bridge} to {subnet}    (exposed)"


def _firewalld_commands(
    bridge: str, ranges: Sequence[IPNetwork], ports: Sequence[RequiredInboundPort]
) -> Iterator[str]:
    yield "firewall-cmd --permanent --new-zone=containers"
    yield f"firewall-cmd --permanent --zone=containers --add-forward --add-interface={bridge}"
    yield from (
        f"firewall-cmd --permanent --zone=containers {_firewalld_add_port_option(port)}"
        for port in ports
        if port.is_used_by_containers
    )
    yield from _policy_commands(
        "mesh", "ANY", "HOST", [_firewalld_add_port_option(port) for port in ports if not port.is_used_by_containers]
    )
    for name, source, destination, end in (
        ("containers-out", "containers", "ANY", "source"),
        ("containers-in", "ANY", "containers", "destination"),
    ):
        rules = [
            f"--add-rich-rule='rule family=ipv{subnet.version} {end} address={subnet} accept'" for subnet in ranges
        ]
        yield from (f"{line}    (exposed)" for line in _policy_commands(name, source, destination, rules))
    yield "firewall-cmd --reload"


def _policy_commands(name: str, source: str, destination: str, rules: Iterable[str]) -> Iterator[str]:
    yield f"firewall-cmd --permanent --new-policy={name}"
    zones = (f"--add-ingress-zone={source}", f"--add-egress-zone={destination}")
    yield from (f"firewall-cmd --permanent --policy={name} {option}" for option in chain(zones, rules))


def _firewalld_add_port_option(port: RequiredInboundPort) -> str:
    return f"--add-port={port.port}/{port.protocol}" if port.port else f"--add-protocol={port.protocol}"
