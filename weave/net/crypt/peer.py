"""The encrypted link state of one peer: keys, tunnels and tunnel selection. No I/O.

WireGuard is preferred if both peers support it. IPsec needs extra security associations and key exchange messages, so
it is set up only if WireGuard is unavailable or has failed. IPsec is torn down some time after WireGuard recovers.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from math import inf
from random import Random

from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.net.crypt import key_effects, keys, limits, probe_messages
from weave.net.crypt.candidates import (
    KernelCapabilities,
    KernelTunnel,
    TunnelSupport,
    common_tunnels,
    unsupported_reason,
)
from weave.net.crypt.effects import (
    Effect,
    InstallIpsecSa,
    ReconcileKernelTunnels,
    SecureLink,
    SendKeyMessage,
    SendProbe,
    UninstallIpsecSa,
)
from weave.net.crypt.key_effects import KeyEpoch, LocalIdentity
from weave.net.crypt.key_exchange import KeyExchange
from weave.net.crypt.key_messages import UnderlayAddressPair
from weave.net.crypt.probe_messages import ANSWER, REQUEST, TunnelProbe
from weave.net.crypt.probing import FAILED, VERIFIED, ProbeToSend, TunnelMonitor
from weave.net.vxlan_probe.probe import encapsulate_tunnel_probe
from weave.net.wireguard.plan import DesiredWireGuardPeer


@dataclass(frozen=True, slots=True)
class TunnelPeer:
    """A remote peer that needs an encrypted tunnel: its key, supported tunnel types and underlay addresses."""

    peer: PeerName
    static_key: bytes
    claim: TunnelSupport
    way: UnderlayAddressPair
    translated: bool
    """Whether there is NAT between the two hosts."""
    reachable: bool = True
    """Whether the peer's router is reachable over the mesh.

    If the router is down, probes are not answered, but the kernel's tunnel keeps working.
    """

    @property
    def underlay_address_pair(self) -> UnderlayAddressPair:
        """Return the local and the remote underlay address of the link."""
        return self.way


@dataclass(frozen=True, slots=True)
class LocalTunnelConfig:
    """The local host's keys, tunnel support and MTUs, which apply to the encrypted links to all peers."""

    identity: LocalIdentity
    capabilities: KernelCapabilities
    tunnel_support: TunnelSupport
    overlay_mtu: int
    """The MTU of the container network."""
    tunnel_mtu: int
    """The MTU of the WireGuard device."""
    vxlan_port: int
    vni: int


class PeerTunnels:
    """The local state of all tunnels to one peer."""

    def __init__(
        self,
        host: LocalTunnelConfig,
        desired: TunnelPeer,
        *,
        adopted: Sequence[KernelTunnel],
        rng: Random,
        entropy: Callable[[int], bytes],
        now: float,
    ) -> None:
        self.peer_config = desired
        self.key_exchange = KeyExchange(
            host.identity, desired.peer, desired.static_key, rng=rng, entropy=entropy, now=now
        )
        self.monitors: dict[KernelTunnel, TunnelMonitor] = {}
        self.esp_ips_and_outbound_spi: tuple[UnderlayAddressPair, int] | None = None
        """The address pair with IPsec policies, and the outbound SPI."""
        self._local_config = host
        self._random_bytes = entropy
        self._needs_esp = KernelTunnel.IPSEC in adopted
        self._remove_esp_fallback_at = inf
        """The time at which the IPsec fallback is removed because WireGuard works."""
        self._disabled_tunnels: dict[KernelTunnel, tuple[str, float]] = {}
        """Tunnels that the local kernel rejected, each with the reason and the time of the next attempt."""
        self._adopted_tunnels = frozenset(adopted)
        self._adopted_tunnels_expire_at = now + limits.ADOPTED_S

    # -- queries --------------------------------------------------------------------------------------------------

    def candidate_tunnels(self) -> tuple[KernelTunnel, ...]:
        """Return the tunnel types that both peers support, except types that the local kernel recently rejected."""
        desired = self.peer_config
        tunnels = common_tunnels(
            self._local_config.tunnel_support,
            desired.claim,
            desired.underlay_address_pair.other.version,
            is_behind_nat=desired.translated,
        )
        return tuple(tunnel for tunnel in tunnels if tunnel not in self._disabled_tunnels)

    def vtep_address(self, tunnel: KernelTunnel) -> IPAddress:
        """Return the VXLAN destination address for traffic through this tunnel."""
        return (
            keys.inner_address(self.peer_config.peer)
            if tunnel is KernelTunnel.WIREGUARD
            else self.peer_config.underlay_address_pair.other
        )

    def desired_wireguard(self) -> DesiredWireGuardPeer | None:
        """Return the WireGuard peer configuration; None if the link does not use WireGuard or has no keys yet."""
        epoch = self.key_exchange.current_epoch
        desired = self.peer_config
        if epoch is None or KernelTunnel.WIREGUARD not in self.candidate_tunnels():
            return None
        remote = desired.claim.wireguard_key
        return DesiredWireGuardPeer(
            remote,
            keys.wireguard_psk(epoch.password_derived_key, self._local_config.tunnel_support.wireguard_key, remote),
            keys.inner_address(desired.peer),
            (desired.underlay_address_pair.other, desired.claim.wireguard_port),
            limits.KEEPALIVE_S if desired.translated else 0,
            has_failed=self._has_wireguard_failed(),
        )

    def link_status(self, now: float) -> SecureLink:
        """Return the status of the encrypted tunnels to this peer."""
        local = self.candidate_tunnels()
        has_wireguard_failed = self._has_wireguard_failed()
        reasons: list[tuple[KernelTunnel, str]] = []
        for tunnel in KernelTunnel:
            if tunnel in self._disabled_tunnels:
                reasons.append((tunnel, self._disabled_tunnels[tunnel][0]))
                continue
            if tunnel not in local:
                reasons.append(
                    (
                        tunnel,
                        unsupported_reason(
                            tunnel,
                            self._local_config.tunnel_support,
                            self.peer_config.claim,
                            self.peer_config.underlay_address_pair.other.version,
                            self._local_config.capabilities,
                        ),
                    )
                )
                continue
            monitor = self.monitors.get(tunnel)
            if self._is_usable_or_adopted(tunnel, now):
                return SecureLink(
                    self.peer_config.peer,
                    tunnel,
                    self.vtep_address(tunnel),
                    monitor.rtt_s if monitor else None,
                    tuple(reasons),
                    has_wireguard_failed=has_wireguard_failed,
                )
            reasons.append((tunnel, self._tunnel_unused_reason(tunnel, monitor)))
        return SecureLink(
            self.peer_config.peer, None, None, None, tuple(reasons), self._installed_vteps(), has_wireguard_failed
        )

    def rtt_loss_and_probe_bytes(self, tunnel: KernelTunnel) -> tuple[float | None, float, int]:
        """Return the RTT, the packet loss and the datagram size of a tunnel."""
        monitor = self.monitors.get(tunnel)
        return (
            (None, 0.0, 0) if monitor is None else (monitor.rtt_s, monitor.loss_rate, self._large_probe_bytes(tunnel))
        )

    def deadline(self) -> float:
        """Return the time at which `tick` must run next."""
        return min(
            self.key_exchange.deadline(),
            self._remove_esp_fallback_at,
            self._adopted_tunnels_expire_at if self._adopted_tunnels else inf,
            *(until for _, until in self._disabled_tunnels.values()),
            *(monitor.deadline() for monitor in self.monitors.values()),
        )

    def set_local_config(self, host: LocalTunnelConfig) -> None:
        """Store the local host's settings (`host`), which contain a new overlay MTU."""
        self._local_config = host

    # -- events ---------------------------------------------------------------------------------------------------

    def update(self, desired: TunnelPeer, now: float) -> list[Effect]:
        """Apply a change of the remote peer's tunnel parameters, such as its address or capabilities."""
        has_moved = replace(self.peer_config, reachable=desired.reachable) != desired
        self.peer_config = desired
        for monitor in self.monitors.values():
            if has_moved or desired.reachable:
                monitor.retry_now(now)
            monitor.set_peer_unreachable(now, suspended=not desired.reachable)
        return [
            *self._translate_key_effects(self.key_exchange.retry_now(now), now),
            *self.tick(now),
            ReconcileKernelTunnels(),
        ]

    def handle_message(self, payload: bytes, now: float) -> list[Effect]:
        """Advance the key exchange with a message from the peer."""
        return [*self._translate_key_effects(self.key_exchange.handle_message(payload, now), now), *self.tick(now)]

    def handle_probe(self, probe: TunnelProbe, epoch: KeyEpoch, now: float) -> list[Effect]:
        """Reply to an authenticated tunnel probe, or record a probe reply."""
        tunnel = KernelTunnel(probe.tunnel_type)
        monitor = self.monitors.get(tunnel)
        if probe.kind == ANSWER:
            if monitor is not None:
                monitor.record_reply(probe.nonce, now, peer_verified=probe.sender_probes_passed)
            return self.tick(now)
        answer = TunnelProbe(ANSWER, tunnel, self._reports_tunnel_as_working(tunnel, now), epoch.id, probe.nonce)
        if monitor is not None:
            monitor.record_peer_probe(now, peer_verified=probe.sender_probes_passed)
        return [self._address_probe(answer, epoch), *self.tick(now)]

    def rekey(self, now: float) -> list[Effect]:
        """Rekey, because the current keys have expired or are missing from the kernel."""
        return self._translate_key_effects(self.key_exchange.rekey(now), now)

    def disable_tunnel(self, tunnel: KernelTunnel, reason: str, now: float) -> list[Effect]:
        """Disable a tunnel for `REFUSED_S`, because the local kernel rejected it."""
        self._disabled_tunnels[tunnel] = reason, now + limits.REFUSED_S
        return self.tick(now)

    def tick(self, now: float) -> list[Effect]:
        """Run the timers that are due."""
        if self._adopted_tunnels_expire_at <= now:
            self._adopted_tunnels = frozenset()
        self._disabled_tunnels = {
            tunnel: failure for tunnel, failure in self._disabled_tunnels.items() if failure[1] > now
        }
        local = self.candidate_tunnels()
        for tunnel in [tunnel for tunnel in self.monitors if tunnel not in local]:
            del self.monitors[tunnel]
        effects: list[Effect] = []
        for tunnel, monitor in sorted(self.monitors.items()):
            before = monitor.probe_state
            effects += [self._build_probe(tunnel, request, now) for request in monitor.tick(now)]
            if monitor.probe_state == FAILED:
                self._adopted_tunnels -= {tunnel}
            if tunnel is KernelTunnel.IPSEC and monitor.probe_state == FAILED != before:
                effects += self._translate_key_effects(
                    self.key_exchange.rekey(now), now
                )  # the other end may have lost the keys
        effects += self._reconcile_esp(local, now)
        effects += self._translate_key_effects(self.key_exchange.tick(now), now)
        if KernelTunnel.WIREGUARD in local and self.key_exchange.current_epoch is not None:
            self._start_monitor(KernelTunnel.WIREGUARD, now)
        return effects

    def close(self) -> list[Effect]:
        """Return the effects that remove the peer's keys and tunnels from the kernel."""
        self.esp_ips_and_outbound_spi = None
        return [*self._translate_key_effects(self.key_exchange.close(), 0.0), ReconcileKernelTunnels()]

    # -- work -----------------------------------------------------------------------------------------------------

    def _has_wireguard_failed(self) -> bool:
        monitor = self.monitors.get(KernelTunnel.WIREGUARD)
        return monitor is not None and monitor.has_failed

    def _installed_vteps(self) -> tuple[IPAddress, ...]:
        """Return the VTEPs of the tunnels that encrypt outbound traffic, whether or not their probes succeed."""
        vteps = [] if self.desired_wireguard() is None else [self.vtep_address(KernelTunnel.WIREGUARD)]
        if self.esp_ips_and_outbound_spi is not None:
            vteps.append(self.esp_ips_and_outbound_spi[0].other)
        return tuple(vteps)

    def _is_usable_or_adopted(self, tunnel: KernelTunnel, now: float) -> bool:
        """Return whether a tunnel may carry traffic, because it is verified or was in use before the router restart."""
        monitor = self.monitors.get(tunnel)
        if monitor is not None and monitor.is_usable(now):
            return True
        return self._is_in_adoption_grace_period(tunnel, now)

    def _reports_tunnel_as_working(self, tunnel: KernelTunnel, now: float) -> bool:
        """Return whether this host reports the tunnel as verified in the probes that it sends to the peer.

        A tunnel counts as verified if it passed its probes. A tunnel that the previous router process left also counts
        for a limited time, unless it fails.
        """
        monitor = self.monitors.get(tunnel)
        return (monitor is not None and monitor.probe_state == VERIFIED) or self._is_in_adoption_grace_period(
            tunnel, now
        )

    def _is_in_adoption_grace_period(self, tunnel: KernelTunnel, now: float) -> bool:
        return tunnel in self._adopted_tunnels and now < self._adopted_tunnels_expire_at

    def _reconcile_esp(self, local: Sequence[KernelTunnel], now: float) -> list[Effect]:
        """Set up IPsec if WireGuard is unavailable or failed; tear IPsec down a while after WireGuard recovers."""
        wireguard = self.monitors.get(KernelTunnel.WIREGUARD)
        if KernelTunnel.IPSEC not in local:
            return self._set_esp_address_pair(None, now)
        if KernelTunnel.WIREGUARD not in local or (wireguard is not None and wireguard.probe_state == FAILED):
            self._remove_esp_fallback_at = inf
            return self._set_esp_address_pair(self.peer_config.underlay_address_pair, now)
        if self._needs_esp and wireguard is not None and wireguard.is_usable(now):
            self._remove_esp_fallback_at = min(self._remove_esp_fallback_at, now + limits.GRACE_S)
        if self._remove_esp_fallback_at <= now:
            return self._set_esp_address_pair(None, now)
        return self._set_esp_address_pair(self.peer_config.underlay_address_pair, now) if self._needs_esp else []

    def _set_esp_address_pair(self, pair: UnderlayAddressPair | None, now: float) -> list[Effect]:
        if pair is None:
            self._remove_esp_fallback_at = inf
        self._needs_esp = pair is not None
        effects = self._translate_key_effects(self.key_exchange.set_underlay_ips(pair, now), now)
        if self.esp_ips_and_outbound_spi is not None and self.esp_ips_and_outbound_spi[0] != pair:
            self._stop_esp()
            effects.append(ReconcileKernelTunnels())
        return effects

    def _start_monitor(self, tunnel: KernelTunnel, now: float) -> None:
        if tunnel not in self.monitors:
            self.monitors[tunnel] = TunnelMonitor(now, self._random_bytes)
            self.monitors[tunnel].set_peer_unreachable(now, suspended=not self.peer_config.reachable)

    def _stop_esp(self) -> None:
        self.esp_ips_and_outbound_spi = None
        self.monitors.pop(KernelTunnel.IPSEC, None)

    def _translate_key_effects(self, effects: Sequence[key_effects.Effect], now: float) -> list[Effect]:
        actions: list[Effect] = []
        for effect in effects:
            match effect:
                case key_effects.SendKeyExchangeMessage(payload):
                    actions.append(SendKeyMessage(self.peer_config.peer, payload))
                case key_effects.AddIpsecSa(association):
                    actions.append(InstallIpsecSa(self.peer_config.peer, association))
                case key_effects.RemoveIpsecSa(association):
                    actions.append(UninstallIpsecSa(association))
                case key_effects.ActivateOutboundSa(pair, spi):
                    self.esp_ips_and_outbound_spi = pair, spi
                    self._start_monitor(KernelTunnel.IPSEC, now)
                    actions.append(ReconcileKernelTunnels())
                case key_effects.ActivateKeyEpoch(epoch):
                    if epoch.outbound_sa is None:
                        self._stop_esp()
                    actions.append(ReconcileKernelTunnels())
        return actions

    def _build_probe(self, tunnel: KernelTunnel, request: ProbeToSend, now: float) -> SendProbe:
        epoch = self.key_exchange.current_epoch
        assert epoch is not None, "tunnels are monitored only once keys are agreed"
        probe = TunnelProbe(REQUEST, tunnel, self._reports_tunnel_as_working(tunnel, now), epoch.id, request.nonce)
        return self._address_probe(probe, epoch, self._large_probe_bytes(tunnel) if request.is_large else 0)

    def _address_probe(self, probe: TunnelProbe, epoch: KeyEpoch, size: int = 0) -> SendProbe:
        """Return the effect that sends a probe inside VXLAN, so that it meets the same firewall rules as the data."""
        local = self._local_config
        remote = self.peer_config
        tunnel = KernelTunnel(probe.tunnel_type)
        datagram = probe_messages.encode(probe, keys.probe_key(epoch.send_key))
        datagram = encapsulate_tunnel_probe(datagram, remote.peer, local.identity.name, vni=local.vni)
        padded = datagram.ljust(size, b"\0")
        return SendProbe(
            remote.peer,
            tunnel,
            probe.nonce,
            self.vtep_address(tunnel),
            local.vxlan_port,
            padded,
            is_reply=probe.kind == ANSWER,
        )

    def _large_probe_bytes(self, tunnel: KernelTunnel) -> int:
        """Return the probe size that matches the largest VXLAN-encapsulated container packet."""
        version = self.vtep_address(tunnel).version
        packet = self._local_config.overlay_mtu + limits.VXLAN_OVERHEAD[version]
        if tunnel is KernelTunnel.WIREGUARD:
            packet = min(packet, self._local_config.tunnel_mtu)
        return packet - probe_messages.UDP_OVERHEAD[version]

    def _tunnel_unused_reason(self, tunnel: KernelTunnel, monitor: TunnelMonitor | None) -> str:
        if self.key_exchange.current_epoch is None:
            return self.key_exchange.failure_reason or "the key exchange with the peer has not completed yet"
        if tunnel is KernelTunnel.IPSEC and self._needs_esp and self.esp_ips_and_outbound_spi is None:
            return (
                self.key_exchange.current_epoch.esp_unavailable_reason or "the IPsec key exchange has not completed yet"
            )
        if monitor is None:
            return "the tunnel is not needed"
        return monitor.unusable_reason or "the other end has not verified the tunnel yet"
