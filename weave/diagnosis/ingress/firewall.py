"""Evaluate a host's settings for the external clients of a published port. No I/O."""

from collections.abc import Iterable
from dataclasses import dataclass

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.diagnosis.facts import HostNetnsFacts
from weave.diagnosis.findings.hosts.host import forwarding_findings
from weave.diagnosis.firewall.explanation import describe_drop
from weave.diagnosis.firewall.owners import defer_to_chain_owner
from weave.diagnosis.firewall.required_flows import forward_hooks
from weave.diagnosis.ingress.frontends import HostPort
from weave.model.addresses import IPAddress, unspecified_address
from weave.nft.foreign.evaluator import HookPoint, TracedPacket, find_partial_and_full_drops, may_drop


@dataclass(frozen=True, slots=True)
class InboundPath:
    """The path of any client's first packet through the host."""

    host: HostNetnsFacts
    port: HostPort
    target: IPAddress
    bridge: str

    def find_block(self, interface: str, client: IPAddress | None = None) -> Finding | None:
        """Return the setting that certainly stops one client on an interface, or else all clients."""
        if disabled := forwarding_findings(self.host, self.target.version):
            return disabled[0]
        for packet, hook in self._list_stages(interface, client):
            _, drop = find_partial_and_full_drops(self.host.firewall_ruleset, packet, [hook])
            if drop is not None and drop.is_drop_certain:
                block = codes.FIREWALL_DROPS_ROUTED.finding(cause=describe_drop(drop, str(self.port)), command="")
                return defer_to_chain_owner(block, drop)
        return None

    def may_filter_clients(self, interface: str) -> bool:
        """Return whether a rule may drop some clients, as an allow list does."""
        rules = self.host.firewall_ruleset
        return rules.is_incomplete or any(may_drop(rules, *stage) for stage in self._list_stages(interface))

    def is_open_on_any(self, interfaces: Iterable[str]) -> bool:
        """Return whether clients on one of these interfaces may pass, as with a port that is reserved for a VPN."""
        return any(self.find_block(interface) is None for interface in interfaces)

    def _list_stages(self, interface: str, client: IPAddress | None = None) -> list[tuple[TracedPacket, HookPoint]]:
        port, client = self.port.port, client or unspecified_address(self.target.version)
        prerouting, *later = forward_hooks(self.target.version, interface, self.bridge)
        translated = TracedPacket(port.protocol, port.target_port, client, self.target, is_dnated=True)
        original = TracedPacket(port.protocol, port.port, client, self.port.address)
        return [(original, prerouting), *((translated, hook) for hook in later)]
