"""Describe the firewall rule that drops a packet, and build the command that accepts the packet. No I/O."""

from weave.model.addresses import IPNetwork
from weave.nft.foreign.evaluator import DEAD_QUEUE, NAT_VERBS, FirewallDrop, TracedPacket
from weave.nft.foreign.ruleset import LEGACY

CONNTRACK_PRIORITY = -200
"""The priority from which chains of the IP families see the state of a connection."""
_EFFECTS = {
    DEAD_QUEUE: "uses an NFQUEUE without a listener, and thus drops",
    "tproxy": "uses a transparent proxy (TPROXY), which must be running, for",
    "notrack": "disables connection tracking, and thus masquerading, for",
    **dict.fromkeys(NAT_VERBS, "precedes weave's NAT rules and translates"),
}


def describe_drop(drop: FirewallDrop, what: str) -> str:
    """Describe the rule or chain policy that drops the traffic `what`."""
    verb = _EFFECTS.get(drop.verdict, f"{drop.verdict}s")
    if drop.rule is None:
        return f"the policy of {drop.chain.display_name} is drop and no rule accepts {what}"
    return f"a rule in {drop.chain.display_name} {verb} {what}: `{_quote_rule(drop)}`"


def describe_rule(drop: FirewallDrop) -> str:
    """Quote a rule, and name its chain."""
    return f"`{_quote_rule(drop)}` in {drop.chain.display_name}"


def _quote_rule(drop: FirewallDrop) -> str:
    return "".join(filter(str.isprintable, drop.chain.quote_rule(drop.rule or ())))


def build_accept_command(
    drop: FirewallDrop, packet: TracedPacket, iif: str = "", oif: str = "", last_port: int = 0
) -> str:
    """Return the command that inserts an accept rule for the packet, for all ports up to `last_port`."""
    protocol = "ipv6-icmp" if packet.protocol == "icmp" and packet.source.version == 6 else packet.protocol
    field = "sport" if packet.is_reply else "dport"
    ports = f"{packet.server_port}-{last_port}" if last_port > packet.server_port else f"{packet.server_port}"
    iptables = f"-p {protocol}" + (f" --{field} {ports.replace('-', ':')}" if packet.server_port else "")
    nft = f"{protocol} {field} {ports}" if packet.server_port else f"meta l4proto {protocol}"
    return _accept_packet_command(drop, packet, iif, oif, iptables, nft)


def build_outbound_accept_command(
    drop: FirewallDrop, subnet: IPNetwork, packet: TracedPacket, iif: str, oif: str
) -> str:
    """Return the command that inserts an accept rule for a subnet's outbound traffic, or for the replies."""
    family = "ip" if subnet.version == 4 else "ip6"
    side = "d" if packet.is_reply else "s"
    return _accept_packet_command(drop, packet, iif, oif, f"-{side} {subnet}", f"{family} {side}addr {subnet}")


def _accept_packet_command(
    drop: FirewallDrop, packet: TracedPacket, iif: str, oif: str, iptables: str, nft: str
) -> str:
    if packet.is_reply and drop.chain.family in ("ip", "ip6", "inet") and drop.chain.priority > CONNTRACK_PRIORITY:
        iptables += " -m conntrack --ctstate ESTABLISHED"  # any client can send from the server's port
        nft += " ct state established"
    return _accept_rule_command(drop, iif, oif, iptables, nft)


def build_subnet_accept_command(drop: FirewallDrop, subnet: IPNetwork, iif: str, oif: str) -> str:
    """Return the command that inserts an accept rule for all packets within a subnet."""
    family = "ip" if subnet.version == 4 else "ip6"
    return _accept_rule_command(
        drop, iif, oif, f"-s {subnet} -d {subnet}", f"{family} saddr {subnet} {family} daddr {subnet}"
    )


def build_interface_accept_command(drop: FirewallDrop, iif: str, oif: str) -> str:
    """Return the command that inserts an accept rule for all packets from one interface to another."""
    return _accept_rule_command(drop, iif, oif, "", "")


def build_established_accept_command(drop: FirewallDrop, iif: str, oif: str) -> str:
    """Return the command that inserts an accept rule for the packets of established connections."""
    return _accept_rule_command(
        drop, iif, oif, "-m conntrack --ctstate ESTABLISHED,RELATED", "ct state established,related"
    )


def build_dnat_accept_command(drop: FirewallDrop, iif: str, oif: str) -> str:
    """Return the command that inserts an accept rule for DNATed connections, such as those to published ports."""
    return _accept_rule_command(drop, iif, oif, "-m conntrack --ctstate DNAT", "ct status dnat")


def build_mark_accept_command(drop: FirewallDrop, mask: int, iif: str) -> str:
    """Return the command that inserts an accept rule for the packets that have any mark bit of `mask`."""
    return _accept_rule_command(drop, iif, "", f"-m mark ! --mark 0/{mask:#x}", f"meta mark and {mask:#x} != 0")


def _accept_rule_command(drop: FirewallDrop, iif: str, oif: str, iptables_match: str, nft_match: str) -> str:
    chain = drop.chain
    iif = drop.hook_point.iif and iif  # a hook may know only one interface
    oif = drop.hook_point.oif and oif
    if chain.iptables_command:
        table = chain.table.removesuffix(LEGACY)
        table = "" if table == "filter" else f" -t {table}"
        devices = "".join(f" {option} {name}" for option, name in (("-i", iif), ("-o", oif)) if name)
        return f"{chain.iptables_command}{table} -I {chain.name}{devices} {iptables_match}".rstrip() + " -j ACCEPT"
    devices = "".join(f"{key} {name} " for key, name in (("iifname", iif), ("oifname", oif)) if name)
    return f"nft insert rule {chain.family} {chain.table} {chain.name} {devices}{nft_match}".rstrip() + " accept"
