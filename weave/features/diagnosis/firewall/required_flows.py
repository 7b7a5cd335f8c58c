"""Find the host firewall rules that block weave's traffic, and build the fix for each rule. No I/O."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

from weave.addresses import IPAddress
from weave.api.report import MODE_SLEEVE, MODE_VXLAN, PLAIN, VXLAN_FAILED, LinkReport
from weave.api.trace import BROKEN, WARNING, Severity
from weave.features.diagnosis.firewall import explanation
from weave.features.diagnosis.firewall.evaluator import HookPoint, TracedPacket, find_drop, find_partial_drop
from weave.features.diagnosis.firewall.ruleset import ListedRuleset

UNCERTAIN = "perhaps: "
"""The prefix of a cause whose rule cannot be fully evaluated. Routers of all versions match on this text."""
LIMIT = "limit"
"""The finding category for rules that drop only some packets, such as rate limits."""
IP = {4: ("ip", "inet"), 6: ("ip6", "inet")}


@dataclass(frozen=True, slots=True)
class RequiredFlow:
    """A packet that the firewall must accept, with its netfilter hooks and a description for findings."""

    packet: TracedPacket
    path: tuple[HookPoint, ...]
    what: str
    note: str = ""
    """A suffix for the text of the finding, such as the impact of the drop."""
    is_critical: bool = True
    """Dropping this flow breaks connectivity, rather than degrading it."""
    iif: str = ""
    oif: str = ""
    last_port: int = 0
    """The last port of the range that the fix opens; 0 for a single port."""
    other: str = ""
    """The other host, if the packet belongs to a link."""
    container: str = ""
    """The container whose firewall the packet passes; empty for the host's firewall."""


@dataclass(frozen=True, slots=True)
class Drop:
    """A firewall rule that drops a required flow, and the command that inserts an accept rule for the flow."""

    state: Severity
    cause: str
    command: str
    other: str
    """The other host, if the packets belong to a link."""
    subject: str = "firewall"
    remedy: str = "allow this traffic"


def drops(rules: ListedRuleset, flows: Iterable[RequiredFlow]) -> Iterator[Drop]:
    """Yield each firewall rule that drops a flow that weave requires. Each rule is yielded once."""
    reported: set[tuple[str, str]] = set()
    for flow in flows:
        for find, what in ((find_partial_drop, f"a share of {flow.what}"), (find_drop, flow.what)):
            drop = find(rules, flow.packet, flow.path)
            if drop is None or (drop.chain.title, str(drop.rule)) in reported:
                continue
            reported.add((drop.chain.title, str(drop.rule)))
            cause = (f"in {flow.container}, " if flow.container else "") + explanation.cause(drop, what)
            command = explanation.remedy(drop, flow.packet, iif=flow.iif, oif=flow.oif, last_port=flow.last_port)
            found = Drop(BROKEN if drop.is_certain and flow.is_critical else WARNING,
                         f"{'' if drop.is_certain else UNCERTAIN}{cause}{flow.note}", command, flow.other)
            if drop.verb == "notrack":
                found = replace(found, command="", remedy="remove the rule, or exclude container traffic from it")
            yield Drop(WARNING, cause, command, flow.other, LIMIT) if find is find_partial_drop else found


def received(version: int, device: str) -> tuple[HookPoint, ...]:
    """Return the hooks that a packet to this host traverses."""
    return (HookPoint(("netdev",), "ingress", device), HookPoint(IP[version], "prerouting", device),
            HookPoint(IP[version], "input", device))


def sent(version: int, device: str) -> tuple[HookPoint, ...]:
    """Return the hooks that a packet from this host traverses."""
    return HookPoint(IP[version], "output", oif=device), HookPoint(IP[version], "postrouting", oif=device)


def forwarded(version: int, iif: str, oif: str) -> tuple[HookPoint, ...]:
    """Return the hooks that a forwarded packet traverses."""
    return (HookPoint(IP[version], "prerouting", iif), HookPoint(IP[version], "forward", iif, oif),
            HookPoint(IP[version], "postrouting", oif=oif))


def tunnel_flows(link: LinkReport, host: IPAddress, device: str, port: int, vxlan_port: int) -> Iterator[RequiredFlow]:
    """Yield the UDP flows of a link, in both directions."""
    for number, name in _ports(link, port, vxlan_port):
        packet = TracedPacket("udp", number, host, host)
        is_critical = link["Mode"] != MODE_SLEEVE or name == MODE_SLEEVE
        note = "" if is_critical else ", so container traffic uses the slower sleeve tunnel"
        what, last_port = f"UDP {number} ({name})", vxlan_port + 1
        yield RequiredFlow(packet, received(host.version, device), f"{what} from {link['NickName']}", note, is_critical,
                           last_port=last_port, other=link["NickName"])
        yield RequiredFlow(packet, sent(host.version, device), f"{what} to {link['NickName']}", note, is_critical,
                           last_port=last_port, other=link["NickName"])


def _ports(link: LinkReport, port: int, vxlan_port: int) -> list[tuple[int, str]]:
    """Return the UDP ports that the firewall must accept for a link, each with its transport (VXLAN or sleeve).

    A link that fell back to sleeve because VXLAN failed needs both ports.
    """
    vxlan = [(vxlan_port, MODE_VXLAN)]
    if link["Mode"] in PLAIN:
        return vxlan
    if link["Mode"] != MODE_SLEEVE:
        return []
    return [(port, MODE_SLEEVE), *(vxlan if VXLAN_FAILED in link["Reason"] else [])]
