"""Decide when the router dials a node at its further addresses, such as its ExternalIP. No I/O.

The preferred address of a node is always dialled. The further addresses are dialled only while the node stays
unconnected, and then the one that connects is kept. Otherwise a link could move from the LAN to a public address, and
`weave check` would report each address that a firewall blocks.

With `--no-password`, pod traffic is open to anyone on the path. So a global address then is not dialled.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from weave.kube import limits
from weave.kube.node.nodes import PeerNode
from weave.model.addresses import IPAddress, ip_address, parse_host_ip

if TYPE_CHECKING:
    from weave.api.report import RouterReport


class FurtherAddressPlanner:
    """Tracks the nodes to which the router has no connection."""

    def __init__(self) -> None:
        self._unconnected_since: dict[str, float] = {}
        self.nodes_needing_password: list[str] = []
        """The unconnected nodes with an address that is not dialled, because the router does not encrypt."""

    @property
    def has_unconnected_nodes(self) -> bool:
        """Return whether the last plan found an unconnected node that has further addresses."""
        return bool(self._unconnected_since)

    def plan(self, peers: Sequence[PeerNode], router: RouterReport | None, now: float) -> list[str]:
        """Return the further addresses to dial. `router` is needed only if a node has any."""
        unconnected_since, self._unconnected_since = self._unconnected_since, {}
        self.nodes_needing_password = []
        if router is None:
            return []
        remote_ips = _remote_ips_by_nickname(router)
        targets: list[str] = []
        for peer in (peer for peer in peers if peer.further_addresses):
            permitted = [ip for ip in peer.further_addresses if router["Encryption"] or not ip_address(ip).is_global]
            if peer.name in remote_ips:
                targets += [ip for ip in permitted if ip_address(ip) == remote_ips[peer.name]]
                continue
            since = self._unconnected_since[peer.name] = unconnected_since.get(peer.name, now)
            if now - since < limits.FURTHER_ADDRESSES_AFTER_S:
                targets += [ip for ip in permitted if ip in router["Targets"]]
                continue
            targets += permitted
            if len(permitted) < len(peer.further_addresses):
                self.nodes_needing_password.append(peer.name)
        return targets


def _remote_ips_by_nickname(router: RouterReport) -> dict[str | None, IPAddress | None]:
    established = (row for row in router["Connections"] if row["State"] == "established")
    return {row["NickName"]: parse_host_ip(row["Address"]) for row in established}
