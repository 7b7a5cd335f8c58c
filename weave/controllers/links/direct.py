"""Choose the hosts to which container packets are sent without VXLAN encapsulation (`--direct-subnets`). No I/O.

Both hosts must have the option, and their link must be unencrypted VXLAN. `weave.net.direct` then probes the direct
path, and uses it if the probes succeed.

Traffic between joined clusters is always encapsulated.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from weave.api import codes
from weave.api.report import MODE_DIRECT, MODE_NONE, MODE_VXLAN, NOT_DIRECT, LinkCondition
from weave.controllers.component import Component
from weave.controllers.links.underlay import LinkDecision
from weave.mesh.views import PeerView
from weave.model.addresses import IPNetwork, ip_network
from weave.model.names import PeerName
from weave.net.direct.lan import DirectPeer
from weave.net.direct.service import DirectLinks
from weave.net.model import Endpoint
from weave.wire import Plain

DIRECT = "direct"
"""The feature that a host publishes if it allows direct packets: its subnets, and its container ranges."""
_SUBNETS = "subnets"
_RANGES = "ranges"


def encode_direct_capability(subnets: Sequence[IPNetwork], ranges: Sequence[IPNetwork]) -> Plain:
    """Encode this host's `--direct-subnets` and container ranges, for advertising to peers."""
    return {_SUBNETS: [str(subnet) for subnet in subnets], _RANGES: [str(range_) for range_ in ranges]}


def evaluate_direct_peer(
    peer: PeerView, link: LinkDecision, subnets: Sequence[IPNetwork], ranges: Sequence[IPNetwork]
) -> DirectPeer | str:
    """Return a peer's settings for unencapsulated forwarding (`--direct-subnets`), or why the peer is ineligible."""
    offered = peer.features.get(DIRECT)
    if link.mode != MODE_VXLAN or link.vtep is None:
        return (
            "that needs plain VXLAN"
            if LinkCondition.VXLAN_FAILED in link.reason_codes
            else ("direct packets are not encrypted, and this link is; name the LAN in --trusted-subnets too")
        )
    if not isinstance(offered, Mapping):
        return "that host has no --direct-subnets"
    if set(_parse_subnets(offered.get(_RANGES))) != set(ranges):
        return "that host has another --ipalloc-range"
    return DirectPeer(link.vtep, tuple(subnets), _parse_subnets(offered.get(_SUBNETS)), peer.reachable)


def annotate_direct_routing(link: LinkDecision, state: str | None) -> LinkDecision:
    """Return a link as the status report shows it, with the state of its direct (unencapsulated) path.

    `state` is the reason why the direct path is not in use, or an empty string if it is in use. None leaves the link
    unchanged.
    """
    if state is None or link.mode == MODE_NONE:
        return link
    if not state:
        return replace(link, mode=MODE_DIRECT, reason="both hosts have this LAN in --direct-subnets")
    return replace(
        link,
        reason=f"{link.reason}; {NOT_DIRECT}: {state}",
        reason_codes=(*link.reason_codes, LinkCondition.NOT_DIRECT),
    )


class DirectRoutingController:
    """Chooses the peers to reach without encapsulation, and records why the other peers are ineligible."""

    def __init__(self, subnets: Sequence[IPNetwork], ranges: Sequence[IPNetwork], links: DirectLinks) -> None:
        self.direct_links = links
        self._direct_subnets = subnets
        self._container_ranges = ranges
        self._ineligibility_reasons: dict[PeerName, str] = {}

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="direct links",
            tasks=(self.direct_links.run,),
            on_graceful_shutdown=self.direct_links.leave,
            capabilities={DIRECT: encode_direct_capability(self._direct_subnets, self._container_ranges)},
            warnings=codes.DIRECT_ROUTING_FAILED.make_warnings_callback(lambda: [self.direct_links.host_wide_error]),
        )

    def choose_direct_peers(
        self, peers: Sequence[PeerView], links: Sequence[LinkDecision], endpoints: Sequence[Endpoint], mtu: int
    ) -> None:
        """Choose again the peers to reach without encapsulation, after a change of peers, links or containers."""
        views = {peer.name: peer for peer in peers}
        candidates = {
            link.peer: evaluate_direct_peer(views[link.peer], link, self._direct_subnets, self._container_ranges)
            for link in links
            if link.peer in views
        }
        self._ineligibility_reasons = {
            name: outcome for name, outcome in candidates.items() if isinstance(outcome, str)
        }
        # After a restart, the inherited endpoints of a host that is not known yet have a placeholder for a peer name.
        known = [endpoint for endpoint in endpoints if endpoint.peer in views]
        self.direct_links.set_peers(
            {name: outcome for name, outcome in candidates.items() if isinstance(outcome, DirectPeer)}, known, mtu
        )

    def annotate_direct_routing(self, links: Sequence[LinkDecision]) -> list[LinkDecision]:
        """Return the links for the status report, each with the state of its direct (unencapsulated) path."""
        states = {**self._ineligibility_reasons, **self.direct_links.inactive_reasons()}
        return [annotate_direct_routing(link, states.get(link.peer)) for link in links]


def _parse_subnets(texts: object) -> tuple[IPNetwork, ...]:
    networks = []
    for text in texts if isinstance(texts, Sequence) and not isinstance(texts, (str, bytes)) else ():
        with suppress(ValueError):
            networks.append(ip_network(text))
    return tuple(networks)
