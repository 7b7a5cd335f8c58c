"""Choose the mode of the link to each peer: plain VXLAN, an encrypted kernel tunnel, or the sleeve.

The rules are in `underlay`. This module collects their inputs from the mesh, the probes and the tunnels, and requests
the tunnels. `link_manager` programs the result.
"""

import logging
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from weave.api.report import BEHIND_NAT, MODE_VXLAN
from weave.config.settings import Settings
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.links.plain_migration import PlainLinkMigration
from weave.controllers.links.proof_store import VerifiedAddressStore
from weave.controllers.links.underlay import (
    LinkDecision,
    LocalLinkCapabilities,
    PeerUnderlay,
    alternate_vxlan_sources,
    choose_link_mode,
    degrade_to_sleeve,
    has_nat_on_path,
    keep_kernel_path,
    sleeve_candidate_addresses,
    upgrade_to_tunnel,
    wants_encrypted_tunnel,
)
from weave.errors import RemoteError
from weave.logs import fields
from weave.mesh.keys.identity import static_key_of
from weave.mesh.limits import MAX_ADDRESSES
from weave.mesh.service import OBSERVED_ADDRESS, TRUSTS_LOCAL
from weave.mesh.views import ConnectionView, PeerView
from weave.model.addresses import IPAddress, ip_address, ip_network, parse_host_ip
from weave.model.names import PeerName
from weave.net.crypt.candidates import TunnelSupport, read_features
from weave.net.datapath import Datapath
from weave.net.sleeve.control.client import SleeveClient
from weave.net.sleeve.model import PeerConfig
from weave.net.sleeve.protocol.wire import Key
from weave.net.vxlan_probe.core import VxlanPath
from weave.net.vxlan_probe.prober import VxlanProber

if TYPE_CHECKING:
    from weave.net.crypt.peer import TunnelPeer
    from weave.net.crypt.service import SecureLinks

log = logging.getLogger("weave.links")

STARTING_S = 6.0
"""A new link without an answer is reported as starting for this time: the sleeve handshakes and measures first."""
ENCRYPTED = "encrypted"
ENCRYPTS_FOR_MEMBERS = "member-keys"
CAN_SLEEVE = "sleeve"
CAN_VXLAN = "vxlan"
CARRIES = "mtu"
"""Features that a peer publishes in the mesh."""


class LinkModeSelector:
    """Owns the decision about each link, and the facts about the peers from which it was made."""

    def __init__(
        self,
        settings: Settings,
        mesh: MultiClusterMeshView,
        datapath: Datapath,
        sleeve: SleeveClient,
        capabilities: LocalLinkCapabilities,
        prober: VxlanProber,
        secure: SecureLinks | None,
        verified_addresses: VerifiedAddressStore,
    ) -> None:
        self._settings = settings
        self._mesh = mesh
        self._datapath = datapath
        self._sleeve = sleeve
        self._capabilities = capabilities
        self._vxlan_prober = prober
        self._encrypted_tunnels = secure
        self._verified_addresses = verified_addresses
        self.links: list[LinkDecision] = []
        self.migration = PlainLinkMigration(() if secure is None else secure.adopted_plain_vteps)
        self._mode_and_start_by_peer: dict[PeerName, tuple[str, float]] = {}
        """The mode of the link to each reachable peer, and since when."""
        self.vxlan_unreachable_peers: dict[PeerName, IPAddress] = {}
        """Peers that plain VXLAN does not reach, with the addresses to which its probes go."""
        self.vxlan_paths_to_probe: dict[PeerName, VxlanPath] = {}
        """The paths on which plain VXLAN must be probed."""
        self.alternate_vxlan_sources: set[IPAddress] = set()
        """The other IPs from which multihomed peers may send plain VXLAN and its probes."""
        self.sleeve_capable_peers: set[PeerName] = set()
        self._tunnel_support: dict[PeerName, TunnelSupport] = {}
        """The encrypted tunnels that the peers' kernels support."""
        self.sleeve_peer_configs: dict[PeerName, PeerConfig] = {}
        """Key and addresses of each peer, for the sleeve."""
        self._last_underlay_addresses: tuple[IPAddress, ...] = ()
        self._reflexive_addresses: frozenset[IPAddress] = frozenset()
        """Addresses of this host at which another host has seen it."""
        self._last_connected_peer_addresses: dict[PeerName, str] = {}
        """The addresses of the connected peers at the last decision."""
        self._last_connection_addresses: dict[PeerName, IPAddress | None] = {}
        """The remote address of the most recent control connection to each known peer."""

    def peers_with_recent_mode_change(self) -> frozenset[PeerName]:
        """Return the peers whose link entered its current mode, such as VXLAN, within the last `STARTING_S`."""
        now = trio.current_time()
        return frozenset(peer for peer, (_, since) in self._mode_and_start_by_peer.items() if now < since + STARTING_S)

    def replace_sleeve_peers(self, configs: Sequence[PeerConfig]) -> None:
        """Replace the sleeve's keys and addresses of the peers. `choose` adds the peers that the mesh knows."""
        self.sleeve_peer_configs = {PeerName(config.name): config for config in configs}

    def have_addresses_changed(self) -> bool:
        """Return whether an address of this host or of a connected peer has changed since `refresh_addresses`."""
        return (
            self._last_underlay_addresses != self._underlay_addresses()
            or self._last_connected_peer_addresses != self._read_connected_addresses()
        )

    def refresh_addresses(self) -> None:
        """Read the addresses of this host and of the connected peers, and advertise this host's addresses."""
        self._last_underlay_addresses = self._underlay_addresses()
        self._last_connected_peer_addresses = self._read_connected_addresses()
        self._advertise_addresses()

    def choose(self, pinned: Collection[IPAddress] | None, pass_duration_s: float) -> bool:
        """Choose all links again; return whether any has changed.

        `pinned` has the addresses with a proved interface; None if plain VXLAN needs no proof. `pass_duration_s` is the
        time that this host last needed to program its kernel.
        """
        peers = self._collect_peer_underlays()
        self._last_connection_addresses = {peer.name: peer.last_connection_address for peer in peers}
        links = self._upgrade_to_tunnels(
            peers,
            [
                choose_link_mode(
                    peer,
                    encrypts=bool(self._settings.passwords),
                    own_addresses=self._last_underlay_addresses,
                    trusted_subnets=self._settings.trusted_subnets,
                    capabilities=self._capabilities,
                    pinned_addresses=pinned,
                )
                for peer in peers
            ],
        )
        self.alternate_vxlan_sources = {
            source
            for peer, link in zip(peers, links, strict=True)
            for source in alternate_vxlan_sources(peer, link, encrypts=bool(self._settings.passwords))
        }
        links = self._keep_kernel_paths(self._fall_back_from_broken_vxlan(peers, links, pass_duration_s))
        if self._settings.encrypts_for_members:
            plain_peers = {peer.name for peer in peers if not peer.encrypts}
            links = self.migration.apply(links, plain_peers, self._sleeve_sessions(), trio.current_time())
        self._record_mode_changes(links)
        if links == self.links:
            return False
        before = {link.peer: link for link in self.links}
        for link in links:
            if before.get(link.peer) != link:
                log.info(
                    "link mode changed",
                    extra=fields(
                        peer=link.peer,
                        nickname=link.nickname,
                        mode=link.mode,
                        address=link.underlay_address,
                        reason=link.reason,
                    ),
                )
        self.links = links
        return True

    def _record_mode_changes(self, links: Sequence[LinkDecision]) -> None:
        """Record the time at which each reachable peer's link entered its current mode."""
        reachable = self._mesh.reachable_peers()
        now = trio.current_time()
        modes = {link.peer: link.mode for link in links if link.peer in reachable}
        kept = {peer: start for peer, start in self._mode_and_start_by_peer.items() if modes.get(peer) == start[0]}
        self._mode_and_start_by_peer = {peer: kept.get(peer, (mode, now)) for peer, mode in modes.items()}

    def _underlay_addresses(self) -> tuple[IPAddress, ...]:
        """Return this host's underlay addresses, from `--advertise-address` or else from auto-detection."""
        if self._settings.advertise_address:
            return self._settings.advertise_address
        reported = (
            parse_reflexive_address(view.features.get(OBSERVED_ADDRESS))
            for view in self._mesh.connections()
            if view.established
        )
        seen = self._reflexive_addresses.union(address for address in reported if address is not None)
        addresses = self._datapath.underlay_addresses(seen)
        self._reflexive_addresses = seen & frozenset(addresses)
        return addresses

    def _read_connected_addresses(self) -> dict[PeerName, str]:
        """Return the addresses of the connected peers. The caller polls this method to detect new connections."""
        return {view.peer: view.address for view in self._mesh.connections() if view.established}

    def _advertise_addresses(self) -> None:
        """Publish the underlay addresses of this host if they have changed."""
        addresses = tuple(map(str, self._last_underlay_addresses[:MAX_ADDRESSES]))
        if addresses != self._mesh.local_underlay_addresses():
            log.info("underlay addresses", extra=fields(addresses=",".join(addresses)))
            self._mesh.advertise_underlay_addresses(addresses)

    def _fall_back_from_broken_vxlan(
        self, peers: Sequence[PeerUnderlay], links: Sequence[LinkDecision], pass_duration_s: float
    ) -> list[LinkDecision]:
        """Select a fallback mode for links whose plain VXLAN probes fail, and record which paths to probe."""
        self.sleeve_capable_peers = {
            peer.name for peer in peers if peer.supports_sleeve and self._capabilities.supports_sleeve
        }
        rtts = {view.peer: view.rtt_s for view in self._mesh.connections() if view.established}
        # Expect answers no faster than this: a peer answers only after it has programmed its kernel for this host.
        slow_s = max(pass_duration_s, min((rtt_s for rtt_s in rtts.values() if rtt_s is not None), default=0.0))
        to_prove = {
            link.peer: VxlanPath(
                link.underlay_address,
                self._mesh.is_reachable(link.peer),
                link.peer in rtts,
                max(slow_s, rtts.get(link.peer) or 0.0),
            )
            for link in links
            if link.mode == MODE_VXLAN and link.underlay_address is not None and link.peer in self.sleeve_capable_peers
        }
        self.vxlan_paths_to_probe = to_prove
        broken = self._vxlan_prober.broken()
        self.vxlan_unreachable_peers = {peer: way.address for peer, way in to_prove.items() if peer in broken}
        translated = {peer.name for peer in peers if has_nat_on_path(peer, self._last_underlay_addresses)}
        return [
            degrade_to_sleeve(link, BEHIND_NAT if link.peer in translated else broken[link.peer])
            if link.peer in self.vxlan_unreachable_peers
            else link
            for link in links
        ]

    def _keep_kernel_paths(self, links: Sequence[LinkDecision]) -> list[LinkDecision]:
        """Keep each link that falls back to the sleeve on its kernel path until the sleeve has a session."""
        previous_vteps = {link.peer: link.vtep for link in self.links}
        tunnels = {} if self._encrypted_tunnels is None else self._encrypted_tunnels.links()
        permitted_vteps = {peer: tunnel.installed_vteps for peer, tunnel in tunnels.items()}
        permitted_vteps |= {peer: (address,) for peer, address in self.vxlan_unreachable_peers.items()}
        sessions = self._sleeve_sessions()
        return [
            keep_kernel_path(
                link,
                previous_vteps.get(link.peer),
                permitted_vteps.get(link.peer, ()),
                has_sleeve_session=link.peer in sessions,
            )
            for link in links
        ]

    def _sleeve_sessions(self) -> set[PeerName]:
        return {PeerName(peer) for peer, status in self._sleeve.statuses.items() if status.established}

    def _upgrade_to_tunnels(self, peers: Sequence[PeerUnderlay], links: Sequence[LinkDecision]) -> list[LinkDecision]:
        """Request encrypted kernel tunnels for eligible peers, and switch each link to its tunnel once that is up."""
        if self._encrypted_tunnels is None:
            return list(links)
        desired = [
            (peer, link)
            for peer, link in zip(peers, links, strict=True)
            if wants_encrypted_tunnel(peer, link, encrypts=self._settings.encrypts, capabilities=self._capabilities)
        ]
        remote_peers = (self._tunnel_peer_config(peer, link) for peer, link in desired)
        self._encrypted_tunnels.set_peers([counterpart for counterpart in remote_peers if counterpart is not None])
        tunnels = self._encrypted_tunnels.links()
        return [upgrade_to_tunnel(link, tunnels[link.peer]) if link.peer in tunnels else link for link in links]

    def _tunnel_peer_config(self, peer: PeerUnderlay, link: LinkDecision) -> TunnelPeer | None:
        """Return a peer's parameters for an encrypted tunnel; None if its public key or the route to it is unknown."""
        from weave.net.crypt.peer import TunnelPeer

        identity = self._mesh.identity_of(peer.name)
        way = (
            None
            if link.underlay_address is None or self._encrypted_tunnels is None
            else self._encrypted_tunnels.address_pair(link.underlay_address)
        )
        if identity is None or way is None:
            return None
        return TunnelPeer(
            peer.name,
            static_key_of(identity),
            self._tunnel_support.get(peer.name, TunnelSupport()),
            way,
            has_nat_on_path(peer, self._last_underlay_addresses),
            self._mesh.is_reachable(peer.name),
        )

    def _record_tunnel_support(self, peer: PeerView) -> None:
        """Record which kinds of encrypted tunnel a peer advertises support for."""
        try:
            self._tunnel_support[peer.name] = read_features(peer.features)
        except RemoteError as exc:
            self._tunnel_support[peer.name] = TunnelSupport()
            log.warning("cannot parse the feature list of a peer", extra=fields(peer=peer.name, reason=exc))

    def _collect_peer_underlays(self) -> list[PeerUnderlay]:
        connections = {view.peer: view for view in self._mesh.connections() if view.established}
        result = []
        for peer in self._mesh.peers():
            if peer.is_self:
                continue
            connection = connections.get(peer.name)
            reported = {} if connection is None else connection.features
            trusts = reported.get(TRUSTS_LOCAL)
            host = None if connection is None else parse_host_ip(connection.address)
            advertised = _parse_skipping_invalid(peer.addresses, ip_address)
            self._update_sleeve_peer_config(peer, connection, advertised)
            self._record_tunnel_support(peer)
            result.append(
                PeerUnderlay(
                    name=peer.name,
                    nickname=peer.nickname,
                    control_connection_address=host,
                    advertised_addresses=advertised,
                    encrypts=self._does_peer_encrypt(peer),
                    supports_sleeve=bool(peer.features.get(CAN_SLEEVE)),
                    allows_vxlan=peer.features.get(CAN_VXLAN) is not False,
                    trusts_local_host=trusts if isinstance(trusts, bool) else None,
                    trusted_subnets=_parse_skipping_invalid(peer.trusted_subnets, ip_network),
                    verified_address=self._verified_addresses.verified_address_by_peer.get(peer.name),
                    local_reflexive_address=parse_reflexive_address(reported.get(OBSERVED_ADDRESS)),
                    last_connection_address=host or self._last_connection_addresses.get(peer.name),
                )
            )
        return result

    def _does_peer_encrypt(self, peer: PeerView) -> bool:
        """Return whether a peer encrypts its link to this host. Only a member's signed record permits plaintext."""
        if self._settings.encrypts_for_members:
            return not peer.features or ENCRYPTS_FOR_MEMBERS in peer.features
        return bool(peer.features.get(ENCRYPTED))

    def _update_sleeve_peer_config(
        self, peer: PeerView, connection: ConnectionView | None, advertised: Sequence[IPAddress]
    ) -> None:
        """Record a peer's key and addresses for the sleeve process, once the key is known."""
        identity = self._mesh.identity_of(peer.name)
        if identity is None:
            return
        addresses = sleeve_candidate_addresses(connection, advertised, peer.control_port)
        self.sleeve_peer_configs[peer.name] = PeerConfig(peer.name, Key(static_key_of(identity)), addresses)


def _parse_skipping_invalid[T](texts: Sequence[str], parse: Callable[[str], T]) -> tuple[T, ...]:
    """Parse the addresses or subnets that a peer advertises, and skip invalid values."""
    parsed = []
    for text in texts:
        with suppress(ValueError):
            parsed.append(parse(text))
    return tuple(parsed)


def parse_reflexive_address(value: object) -> IPAddress | None:
    """Parse this host's address as observed by a peer; None if it is missing or invalid."""
    return ip_address(value) if isinstance(value, bytes) and len(value) in (4, 16) else None
