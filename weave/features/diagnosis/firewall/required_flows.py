"""Find the host firewall rules that block weave's traffic, and build the fix for each rule. No I/O."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from weave.addresses import IPAddress
from weave.api.check import FindingReport, problem
from weave.api.report import MODE_SLEEVE, MODE_VXLAN, PLAIN, VXLAN_FAILED, LinkReport
from weave.api.trace import BROKEN, WARNING
from weave.features.diagnosis.firewall import explanation
from weave.features.diagnosis.firewall.evaluator import DroppedAt, HookPoint, TracedPacket, find_drops
from weave.features.diagnosis.firewall.ruleset import ListedRuleset

UNCERTAIN = "perhaps: "
"""The prefix of a cause whose rule cannot be fully evaluated. Routers of all versions match on this text."""
BY_SOURCE = ", because of the client's source address"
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
    is_from_client: bool = False
    """The source is an external client, which the firewall may exclude on purpose."""


def drops(rules: ListedRuleset, flows: Iterable[RequiredFlow]) -> Iterator[FindingReport]:
    """Yield a finding for each firewall rule that drops a flow that weave requires. Each rule is reported once."""
    reported: set[tuple[str, str]] = set()
    for flow in flows:
        partial, total = find_drops(rules, flow.packet, flow.path)
        for drop in (partial, total):
            if drop is not None and (drop.chain.title, str(drop.rule)) not in reported:
                reported.add((drop.chain.title, str(drop.rule)))
                yield _finding(drop, flow, is_partial=drop is partial)


def _finding(drop: DroppedAt, flow: RequiredFlow, *, is_partial: bool) -> FindingReport:
    what = f"a share of {flow.what}" if is_partial else flow.what
    cause = (f"in {flow.container}, " if flow.container else "") + explanation.cause(drop, what)
    fix = "allow this traffic", explanation.remedy(drop, flow.packet, flow.iif, flow.oif, flow.last_port)
    if is_partial:
        return problem(WARNING, LIMIT, cause, *fix, other=flow.other)
    if drop.verb not in ("drop", "reject"):
        fix = "remove the rule, or exclude this traffic from it", ""
    elif drop.is_by_source and flow.is_from_client:
        cause += BY_SOURCE
        fix = (f"if {flow.packet.source} should have access, change the rules. To list them, run",
               f"{drop.chain.command}-save" if drop.chain.command else "nft list ruleset")
    return problem(BROKEN if drop.is_certain and flow.is_critical else WARNING, "firewall",
                   f"{'' if drop.is_certain else UNCERTAIN}{cause}{flow.note}", *fix, other=flow.other)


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
