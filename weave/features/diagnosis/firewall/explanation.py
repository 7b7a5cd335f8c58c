"""Describe the firewall rule that drops a packet, and build the command that accepts the packet. No I/O."""

import re
from collections.abc import Sequence

from weave.addresses import IPNetwork
from weave.features.diagnosis.firewall.evaluator import NAT_VERBS, VERDICTS, DroppedAt, TracedPacket
from weave.features.diagnosis.firewall.ruleset import LEGACY, Json

CONNTRACK_PRIORITY = -200
"""The priority from which chains of the IP families see the state of a connection."""
_REPEATED = re.compile(r"l4proto (\w+) (?=\1 )")
"""Matches an `l4proto` expression that the following port match makes redundant."""
_EFFECTS = {
    "notrack": "disables connection tracking, and thus masquerading, for",
    **dict.fromkeys(NAT_VERBS, "precedes weave's NAT rules and translates"),
}


def cause(drop: DroppedAt, what: str) -> str:
    """Describe the rule or chain policy that drops the traffic `what`."""
    verb = _EFFECTS.get(drop.verb, f"{drop.verb}s")
    if drop.rule is None:
        return f"the policy of {drop.chain.display_name} is drop and no rule accepts {what}"
    quoted = "".join(filter(str.isprintable, drop.chain.text_of(drop.rule) or rule_text(drop.rule)))
    return f"a rule in {drop.chain.display_name} {verb} {what}: `{quoted}`"


def remedy(drop: DroppedAt, packet: TracedPacket, iif: str = "", oif: str = "", last_port: int = 0) -> str:
    """Return the command that inserts an accept rule for the packet, for all ports up to `last_port`."""
    protocol = "ipv6-icmp" if packet.protocol == "icmp" and packet.source.version == 6 else packet.protocol
    field = "sport" if packet.is_reply else "dport"
    ports = f"{packet.port}-{last_port}" if last_port > packet.port else f"{packet.port}"
    iptables = f"-p {protocol}" + (f" --{field} {ports.replace('-', ':')}" if packet.port else "")
    nft = f"{protocol} {field} {ports}" if packet.port else f"meta l4proto {protocol}"
    if packet.is_reply and drop.chain.family in ("ip", "ip6", "inet") and drop.chain.priority > CONNTRACK_PRIORITY:
        iptables += " -m conntrack --ctstate ESTABLISHED"  # any client can send from the server's port
        nft += " ct state established"
    return _insert_accept(drop, iif, oif, iptables, nft)


def subnet_remedy(drop: DroppedAt, subnet: IPNetwork, iif: str, oif: str) -> str:
    """Return the command that inserts an accept rule for all packets within a subnet."""
    family = "ip" if subnet.version == 4 else "ip6"
    return _insert_accept(
        drop, iif, oif, f"-s {subnet} -d {subnet}", f"{family} saddr {subnet} {family} daddr {subnet}"
    )


def _insert_accept(drop: DroppedAt, iif: str, oif: str, iptables_match: str, nft_match: str) -> str:
    chain = drop.chain
    iif = drop.stage.iif and iif  # a hook may know only one interface
    oif = drop.stage.oif and oif
    if chain.command:
        table = chain.table.removesuffix(LEGACY)
        table = "" if table == "filter" else f" -t {table}"
        devices = "".join(f" {option} {name}" for option, name in (("-i", iif), ("-o", oif)) if name)
        return f"{chain.command}{table} -I {chain.name}{devices} {iptables_match} -j ACCEPT"
    devices = "".join(f"{key} {name} " for key, name in (("iifname", iif), ("oifname", oif)) if name)
    return f"nft insert rule {chain.family} {chain.table} {chain.name} {devices}{nft_match} accept"


def rule_text(rule: Sequence[Json]) -> str:
    """Render a rule in approximate nft syntax."""
    return _REPEATED.sub("", " ".join(filter(None, map(_expression_text, rule))))


def _expression_text(expression: Json) -> str:
    if "match" in expression:
        found = expression["match"]
        operator = "" if found["op"] in ("==", "in") else f"{found['op']} "
        return f"{_left(found['left'])} {operator}{_right(found['right'])}"
    for verb in (*VERDICTS, "notrack"):
        if verb in expression:
            return verb
    if "xt" in expression:
        name = str(expression["xt"].get("name"))
        return "" if name == "comment" else name
    if "limit" in expression:
        limit = expression["limit"]
        unit = f" {limit['rate_unit']}/" if "rate_unit" in limit else "/"
        return f"limit rate {'over ' if limit.get('inv') else ''}{limit.get('rate')}{unit}{limit.get('per')}"
    if "vmap" in expression:
        return f"{_left(expression['vmap']['key'])} vmap"
    return ""


def _left(left: Json) -> str:
    if isinstance(left, dict) and "numgen" in left:
        return f"numgen {left['numgen'].get('mode')} mod {left['numgen'].get('mod')}"
    if not isinstance(left, dict):
        return str(left)
    if "payload" in left:
        return f"{left['payload'].get('protocol', '')} {left['payload'].get('field', '')}".strip()
    found = left.get("meta") or left.get("ct") or {}
    return str(found.get("key", "?")) if "meta" in left else f"ct {found.get('key', '?')}"


def _right(right: Json) -> str:
    if isinstance(right, list):
        return ",".join(map(_right, right))
    if not isinstance(right, dict):
        return str(right)
    if "set" in right:
        return f"{{ {', '.join(map(_right, right['set']))} }}" if len(right["set"]) > 1 else _right(right["set"][0])
    if "prefix" in right:
        return f"{right['prefix']['addr']}/{right['prefix']['len']}"
    return "-".join(map(str, right["range"])) if "range" in right else "..."
