"""The state machine of the encrypted links to all peers: takes events and the time, returns effects. No I/O.

The I/O layer must apply all effects in order before it passes in the next event. For example, a security association
(SA) must be in the kernel before a message allows the peer to use that SA. On `ReconcileKernelTunnels`, the I/O
layer makes the kernel match `desired_wireguard`, `outbound_spis` and `protected`.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from math import inf
from random import Random

from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.net.crypt import keys, limits, probe_messages
from weave.net.crypt.candidates import KernelTunnel
from weave.net.crypt.effects import (
    Effect,
    LinkStatusChanged,
    ReconcileKernelTunnels,
    SecureLink,
    SendProbe,
    TunnelQuality,
)
from weave.net.crypt.key_messages import UnderlayAddressPair
from weave.net.crypt.peer import LocalTunnelConfig, PeerTunnels, TunnelPeer
from weave.net.ipsec.plan import AssociationId
from weave.net.wireguard.plan import DesiredWireGuardDevice
from weave.noise.keys import KeyPair
from weave.wire import WireError

TUNNELS = frozenset(KernelTunnel)
MAX_EPOCHS_PER_PEER = 4
"""A peer uses at most three epochs; outdated epochs are purged when the index exceeds this many per peer."""


@dataclass(frozen=True, slots=True)
class AdoptedTunnels:
    """The tunnels that the previous router process left in the kernel."""

    wireguard_keys: frozenset[bytes] = frozenset()
    """The public keys of the device's peers."""
    outbound_spis: Mapping[UnderlayAddressPair, int] | None = None
    """The outbound SPI of each address pair that has XFRM policies."""
    vteps_in_use: frozenset[IPAddress] = frozenset()
    """The VTEPs to which the FDB points. Any other tunnel was configured, but may never have passed a packet."""


class EncryptedTunnelCore:
    """Manages the encrypted tunnels to all peers."""

    def __init__(
        self,
        host: LocalTunnelConfig,
        wireguard: KeyPair,
        adopted: AdoptedTunnels,
        *,
        rng: Random,
        entropy: Callable[[int], bytes],
        now: float,
    ) -> None:
        self.rejected_message_count = 0
        """The number of invalid or forged key exchange messages and probes."""
        self._local_config = host
        self._wireguard_key_pair = wireguard
        self._rng = rng
        self._random_bytes = entropy
        self._peers: dict[PeerName, PeerTunnels] = {}
        self._peers_by_epoch: dict[bytes, PeerName] = {}
        self._adopted_wireguard_keys = adopted.wireguard_keys
        self._adopted_outbound_spis = dict(adopted.outbound_spis or {})
        self._adopted_vteps_in_use = adopted.vteps_in_use
        self._adopted_tunnels_expire_at = now + limits.KEPT_S
        self._link_status_by_peer: dict[PeerName, SecureLink] = {}

    # -- queries --------------------------------------------------------------------------------------------------

    def link_status_by_peer(self) -> Mapping[PeerName, SecureLink]:
        """Return the cached status of each peer's encrypted tunnels."""
        return self._link_status_by_peer

    def desired_wireguard(self) -> DesiredWireGuardDevice:
        """Return the desired state of the WireGuard device."""
        peers = (peer.desired_wireguard() for peer in self._peers.values())
        return DesiredWireGuardDevice(
            self._wireguard_key_pair.private,
            self._local_config.tunnel_support.wireguard_port,
            tuple(peer for peer in peers if peer is not None),
            self._adopted_wireguard_keys,
        )

    def outbound_spis(self) -> dict[UnderlayAddressPair, int]:
        """Return the outbound SPI of each address pair that has XFRM policies."""
        return dict(
            peer.esp_ips_and_outbound_spi for peer in self._peers.values() if peer.esp_ips_and_outbound_spi is not None
        )

    def adopted_ipsec_pairs(self) -> frozenset[UnderlayAddressPair]:
        """Return the address pairs that still use XFRM policies and SAs from the previous router process."""
        return frozenset(self._adopted_outbound_spis) - self.outbound_spis().keys()

    def ipsec_addresses(self) -> frozenset[IPAddress]:
        """Return the peer addresses to which VXLAN must be encapsulated in IPsec ESP."""
        return frozenset(pair.other for pair in (*self.outbound_spis(), *self.adopted_ipsec_pairs()))

    def ipsec_sa_ids(self) -> set[AssociationId]:
        """Return all IPsec SAs in use."""
        return {
            (association.destination, association.spi)
            for peer in self._peers.values()
            for association in peer.key_exchange.installed_ipsec_sas()
        }

    def tunnel_quality_by_peer(
        self, traffic: Mapping[bytes | AssociationId, tuple[int, int]]
    ) -> dict[PeerName, TunnelQuality]:
        """Return the measurements, such as RTT and packet loss, of each tunnel in use.

        `traffic` maps each WireGuard public key and each IPsec SA to its counters of sent and received bytes.
        """
        qualities = {}
        for name, link in self._link_status_by_peer.items():
            peer = self._peers[name]
            if link.mode is None:
                continue
            current = peer.key_exchange.current_epoch
            is_ipsec = current is not None and link.mode is KernelTunnel.IPSEC
            held = (current.outbound_sa, current.inbound_sa) if current is not None and is_ipsec else ()
            keys_ = (
                [peer.peer_config.claim.wireguard_key]
                if link.mode is KernelTunnel.WIREGUARD
                else [(association.destination, association.spi) for association in held if association is not None]
            )
            sums = [traffic.get(key, (0, 0)) for key in keys_]
            qualities[name] = TunnelQuality(
                *peer.rtt_loss_and_probe_bytes(link.mode),
                sum(sent for sent, _ in sums),
                sum(received for _, received in sums),
            )
        return qualities

    def peers_using(self, tunnel: KernelTunnel) -> list[PeerName]:
        """Return the peers for which a tunnel of this type (WireGuard or IPsec) is to be configured in the kernel."""
        is_wireguard = tunnel is KernelTunnel.WIREGUARD
        return sorted(
            name
            for name, peer in self._peers.items()
            if (peer.desired_wireguard() if is_wireguard else peer.esp_ips_and_outbound_spi) is not None
        )

    def next_tick_at(self) -> float:
        """Return the time at which `tick` must run next."""
        return min(
            (peer.deadline() for peer in self._peers.values()),
            default=inf
            if not (self._adopted_wireguard_keys or self._adopted_outbound_spis)
            else self._adopted_tunnels_expire_at,
        )

    def set_overlay_mtu(self, segment_mtu: int) -> None:
        """Set the overlay MTU, which determines the size of the full-size tunnel probes."""
        self._local_config = replace(self._local_config, overlay_mtu=segment_mtu)
        for peer in self._peers.values():
            peer.set_local_config(self._local_config)

    def set_password_keys(self, password_keys: tuple[bytes, ...]) -> None:
        """Replace the pre-shared keys of the key exchange. Existing tunnels keep their keys until they are rekeyed."""
        self._local_config = replace(
            self._local_config, identity=replace(self._local_config.identity, password_keys=password_keys)
        )
        for peer in self._peers.values():
            peer.key_exchange.set_identity(self._local_config.identity)

    # -- events ---------------------------------------------------------------------------------------------------

    def set_peers(self, remote_peers: Iterable[TunnelPeer], now: float) -> list[Effect]:
        """Set the peers that need encrypted tunnels."""
        by_name = {remote.peer: remote for remote in remote_peers}
        effects: list[Effect] = []
        removed = sorted(self._peers.keys() - by_name.keys())
        changed = []
        for name in removed:
            effects += self._peers.pop(name).close()
        for name in sorted(by_name):
            desired = by_name[name]
            known = self._peers.get(name)
            if known is not None and known.peer_config.static_key == desired.static_key:
                if known.peer_config != desired:
                    changed.append(name)
                    effects += known.update(desired, now)
                continue
            changed.append(name)
            peer = self._peers[name] = PeerTunnels(
                self._local_config,
                desired,
                adopted=self._find_adopted_tunnels(desired),
                rng=self._rng,
                entropy=self._random_bytes,
                now=now,
            )
            effects += peer.tick(now)
        return self._refresh_link_status(effects, now, [*removed, *changed])

    def set_trusted_addresses(self, addresses: Collection[IPAddress], now: float) -> list[Effect]:
        """Allow plain VXLAN to these addresses: remove the XFRM policies that the previous router process left."""
        return self._refresh_link_status(
            self._release_adopted_tunnels(
                frozenset(), {pair for pair in self._adopted_outbound_spis if pair.other in addresses}
            ),
            now,
            (),
        )

    def remove_unused_adopted_tunnels(self, now: float) -> list[Effect]:
        """Remove the previous router process's tunnels, except those to the peers that were passed to `set_peers`."""
        known = [peer.peer_config for peer in self._peers.values()]
        return self._refresh_link_status(
            self._release_adopted_tunnels(
                self._adopted_wireguard_keys - {peer.claim.wireguard_key for peer in known},
                self._adopted_outbound_spis.keys() - {peer.underlay_address_pair for peer in known},
            ),
            now,
            (),
        )

    def handle_message(self, peer: PeerName, payload: bytes, now: float) -> list[Effect]:
        """Pass a key exchange message to the sending peer's state machine; ignore messages from unknown peers."""
        known = self._peers.get(peer)
        if known is None:
            return []
        rejected_before = known.key_exchange.rejected_message_count
        effects = known.handle_message(payload, now)
        self.rejected_message_count += known.key_exchange.rejected_message_count - rejected_before
        return self._refresh_link_status(effects, now, [peer])

    def handle_probe(self, data: bytes, now: float) -> list[Effect]:
        """Authenticate and process a tunnel probe or probe reply; count authentication failures.

        A probe arrives inside VXLAN, so the nftables tables have checked its source as for any data.
        """
        try:
            probe = probe_messages.decode(data)
        except WireError:
            self.rejected_message_count += 1
            return []
        name = self._peers_by_epoch.get(probe.epoch_id, PeerName(""))
        peer = self._peers.get(name)
        epoch = (
            next((epoch for epoch in peer.key_exchange.epochs() if epoch.id == probe.epoch_id), None) if peer else None
        )
        if (
            peer is None
            or epoch is None
            or probe.tunnel_type not in TUNNELS
            or not probe_messages.is_authentic(data, keys.probe_key(epoch.receive_key))
        ):
            self.rejected_message_count += 1
            return []
        return self._refresh_link_status(peer.handle_probe(probe, epoch, now), now, [name])

    def handle_expired_sas(self, association_ids: Iterable[AssociationId], now: float) -> list[Effect]:
        """Rekey the IPsec SAs that have expired or that the kernel no longer has."""
        expired = set(association_ids)
        effects: list[Effect] = []
        for peer in self._peers.values():
            current = peer.key_exchange.current_epoch
            held = (current.inbound_sa, current.outbound_sa) if current is not None else ()
            if any(
                association is not None and (association.destination, association.spi) in expired
                for association in held
            ):
                effects += peer.rekey(now)
        return self._refresh_link_status(effects, now, ())

    def handle_xfrm_acquire(self, destination: IPAddress, now: float) -> list[Effect]:
        """Rekey after an XFRM acquire: the kernel has packets for this address but no SA."""
        effects: list[Effect] = []
        for peer in self._peers.values():
            if peer.esp_ips_and_outbound_spi is not None and peer.esp_ips_and_outbound_spi[0].other == destination:
                effects += peer.rekey(now)
        return self._refresh_link_status(effects, now, ())

    def disable_tunnel(self, peer: PeerName, tunnel: KernelTunnel, reason: str, now: float) -> list[Effect]:
        """Disable a tunnel type for one peer temporarily, because the local kernel rejected its configuration."""
        known = self._peers.get(peer)
        return (
            [] if known is None else self._refresh_link_status(known.disable_tunnel(tunnel, reason, now), now, [peer])
        )

    def record_send_error(self, probe: SendProbe, error: str) -> None:
        """Record that a probe could not be sent."""
        known = self._peers.get(probe.peer)
        if known is not None and probe.tunnel in known.monitors:
            known.monitors[probe.tunnel].record_send_error(probe.nonce, error)

    def record_sent_bytes(self, qualities: Mapping[PeerName, TunnelQuality]) -> None:
        """Pass the byte counter of each tunnel in use to its monitor. An idle tunnel gets fewer large probes."""
        for name, quality in qualities.items():
            tunnel, monitors = self._link_status_by_peer[name].mode, self._peers[name].monitors
            if tunnel is not None and tunnel in monitors:
                monitors[tunnel].record_sent_bytes(quality.sent)

    def tick(self, now: float) -> list[Effect]:
        """Run the timers that are due."""
        due = [name for name in sorted(self._peers) if self._peers[name].deadline() <= now]
        effects = [effect for name in due for effect in self._peers[name].tick(now)]
        if now >= self._adopted_tunnels_expire_at:
            effects += self._release_adopted_tunnels(self._adopted_wireguard_keys, set(self._adopted_outbound_spis))
        return self._refresh_link_status(effects, now, due)

    # -- work -----------------------------------------------------------------------------------------------------

    def _find_adopted_tunnels(self, desired: TunnelPeer) -> Sequence[KernelTunnel]:
        """Return the tunnels through which the previous router process sent traffic to a peer."""
        in_use = self._adopted_vteps_in_use
        pair = desired.underlay_address_pair
        tunnels = []
        if desired.claim.wireguard_key in self._adopted_wireguard_keys and keys.inner_address(desired.peer) in in_use:
            tunnels.append(KernelTunnel.WIREGUARD)
        if pair in self._adopted_outbound_spis and pair.other in in_use:
            tunnels.append(KernelTunnel.IPSEC)
        return tunnels

    def _refresh_link_status(
        self, effects: list[Effect], now: float, changed_peers: Sequence[PeerName]
    ) -> list[Effect]:
        """Refresh the cached link status and key epochs of the `changed_peers` peers.

        Return `effects`, plus the removal of replaced tunnels, and `LinkStatusChanged` if a link's status has changed.
        """
        changed = False
        for name in changed_peers:
            peer = self._peers.get(name)
            before = self._link_status_by_peer.pop(name, None)
            if peer is None:
                changed = True
                continue
            link = self._link_status_by_peer[name] = peer.link_status(now)
            changed = changed or before is None or _link_status_without_rtt(before) != _link_status_without_rtt(link)
            self._peers_by_epoch |= {epoch.id: name for epoch in peer.key_exchange.epochs()}
            effects += self._release_superseded_tunnels(peer, link)
        if len(self._peers_by_epoch) > MAX_EPOCHS_PER_PEER * (1 + len(self._peers)):
            self._peers_by_epoch = {
                epoch.id: name for name, peer in self._peers.items() for epoch in peer.key_exchange.epochs()
            }
        return [*effects, LinkStatusChanged()] if changed else effects

    def _release_superseded_tunnels(self, peer: PeerTunnels, link: SecureLink) -> list[Effect]:
        """Remove the previous router process's tunnels to a peer, once a new tunnel to that peer works."""
        current = peer.key_exchange.current_epoch
        if current is None or not (self._adopted_wireguard_keys or self._adopted_outbound_spis):
            return []
        has_better = (
            current.outbound_sa is not None or current.esp_unavailable_reason or link.mode is KernelTunnel.WIREGUARD
        )
        return self._release_adopted_tunnels(
            {peer.peer_config.claim.wireguard_key}, {peer.peer_config.underlay_address_pair} if has_better else ()
        )

    def _release_adopted_tunnels(
        self, wireguard_keys: Collection[bytes], pairs: Collection[UnderlayAddressPair]
    ) -> list[Effect]:
        """Stop preserving these WireGuard peers and IPsec address pairs, which the previous router process left."""
        before = len(self._adopted_wireguard_keys) + len(self._adopted_outbound_spis)
        self._adopted_wireguard_keys -= frozenset(wireguard_keys)
        self._adopted_outbound_spis = {
            pair: spi for pair, spi in self._adopted_outbound_spis.items() if pair not in pairs
        }
        return (
            [ReconcileKernelTunnels()]
            if len(self._adopted_wireguard_keys) + len(self._adopted_outbound_spis) != before
            else []
        )


def _link_status_without_rtt(link: SecureLink) -> tuple[object, ...]:
    """Return the link status fields whose change triggers `LinkStatusChanged`. The RTT is not among these fields."""
    return link.mode, link.vtep, link.reasons, link.installed_vteps, link.has_wireguard_failed
