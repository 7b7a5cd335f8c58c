"""The I/O layer of the encrypted links: connects `weave.net.crypt.core` to the kernel, sockets and a clock.

The core's I/O requests (effects) are applied immediately and in order, except for changes of the nftables table
`weave_links`, because `nft` is slow. That delay is safe: the table drops VXLAN to addresses that it does not list yet.
After the router exits, the tunnels stay in the kernel and keep carrying traffic.
"""

import logging
import random
import secrets
import socket
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass, field

import trio

from weave.clock import sleep_aligned_to_second
from weave.errors import EnvironmentFailure
from weave.hooks import Hook
from weave.logs import fields
from weave.model.addresses import IPAddress, ip_address
from weave.model.names import PeerName
from weave.net.crypt import limits
from weave.net.crypt.candidates import KernelCapabilities, KernelTunnel, TunnelSupport, build_tunnel_support
from weave.net.crypt.cleanup import encrypted_vxlan_filter_table
from weave.net.crypt.core import AdoptedTunnels, EncryptedTunnelCore
from weave.net.crypt.effects import (
    Effect,
    InstallIpsecSa,
    LinkStatusChanged,
    ReconcileKernelTunnels,
    SecureLink,
    SendKeyMessage,
    SendProbe,
    TunnelQuality,
    UninstallIpsecSa,
)
from weave.net.crypt.key_effects import LocalIdentity
from weave.net.crypt.key_messages import UnderlayAddressPair
from weave.net.crypt.keys import INNER_NETWORK, key_exchange_psk, wireguard_key_pair
from weave.net.crypt.peer import LocalTunnelConfig, TunnelPeer
from weave.net.crypt.probe_sockets import ProbeSockets, source_address_for
from weave.net.crypt.ruleset import PLAIN_SET, encryption_filter_table
from weave.net.host.namespace import run_in_netns
from weave.net.ipsec.kernel import Ipsec, dispatch_xfrm_events, open_xfrm_monitor
from weave.net.ipsec.plan import AssociationId, desired_policies
from weave.net.model import DatapathConfig
from weave.net.vxlan_probe.probe import decapsulate_tunnel_probe
from weave.net.vxlan_probe.receiver import open_frame_socket, receive_frames
from weave.net.wireguard.device import WireGuardDeviceManager
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.tunnels.xfrm import REQID, SaAcquire, SaExpired
from weave.nft.hooks import LINKS
from weave.nft.table import Table
from weave.noise.keys import KeyPair
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.net")


@dataclass(frozen=True, slots=True)
class CryptConfig:
    """The settings of the encrypted links."""

    datapath: DatapathConfig
    static: KeyPair
    incarnation: int
    password_keys: tuple[bytes, ...] = field(repr=False)
    segment_mtu: int
    underlay_mtu: int
    ability: KernelCapabilities
    vteps_in_use: frozenset[IPAddress] = frozenset()
    """The VTEPs in the previous router process's FDB entries. Their tunnels stay in use while they are probed."""
    adopts_plain_links: bool = False
    """The previous router process's plain VXLAN stays allowed until the first call of `SecureLinks.reconcile`."""

    @property
    def wireguard_port(self) -> int:
        """Return the UDP port of WireGuard."""
        return self.datapath.port + limits.WIREGUARD_PORT_OFFSET

    @property
    def claim(self) -> TunnelSupport:
        """Return the tunnel types that this host supports, with its WireGuard public key and UDP port, for gossip."""
        return build_tunnel_support(self.ability, wireguard_key_pair(self.static.private).public, self.wireguard_port)


class SecureLinks:
    """Manages the kernel's encrypted tunnels on this host."""

    def __init__(self, config: CryptConfig, netlink: Netlink, namespace: int | None, sockets: ProbeSockets) -> None:
        self.on_send = Hook[[PeerName, bytes]]()
        self.on_changed = Hook[[]]()
        self._config = config
        self._netns_fd = namespace
        self._probe_sockets = sockets
        self._vxlan_filter_table = encrypted_vxlan_filter_table(self._desired_vxlan_filter, namespace)
        self._allowed_vxlan_sources: tuple[frozenset[IPAddress], frozenset[IPAddress]] | None = None
        """The peer addresses for plain VXLAN and for VXLAN in ESP; None leaves the existing nftables table as is."""
        tunnel_mtu = config.underlay_mtu - limits.WIREGUARD_OVERHEAD
        self._wireguard = (
            None
            if config.ability.wireguard
            else WireGuardDeviceManager(config.datapath, tunnel_mtu, netlink, namespace)
        )
        has_esp = not (config.ability.esp4 and config.ability.esp6)
        self._ipsec = Ipsec(namespace) if has_esp else None
        self._adopted_inner_ip_by_key: dict[bytes, IPAddress] = {}
        """The inner addresses of the WireGuard peers that the previous router process left."""
        party = LocalIdentity(
            config.datapath.peer, config.static, config.incarnation, tuple(map(key_exchange_psk, config.password_keys))
        )
        self._core = EncryptedTunnelCore(
            LocalTunnelConfig(
                party,
                config.ability,
                config.claim,
                config.segment_mtu,
                tunnel_mtu,
                config.datapath.port,
                config.datapath.vni,
            ),
            wireguard_key_pair(config.static.private),
            self._read_adopted_tunnels(),
            rng=random.SystemRandom(),
            entropy=secrets.token_bytes,
            now=trio.current_time(),
        )
        self.adopted_plain_vteps = self._read_plain_vteps() if config.adopts_plain_links else frozenset()
        self._trusted_addresses = self.adopted_plain_vteps
        self._wakeup = trio.Event()
        self._wireguard_reconciler = Reconciler(
            "wireguard",
            self._reconcile_wireguard,
            debounce_s=limits.DEBOUNCE_S,
            impact="the WireGuard device is not up to date",
        )

    @classmethod
    @asynccontextmanager
    async def open(cls, config: CryptConfig, *, netns: int | None = None) -> AsyncIterator[SecureLinks]:
        """Adopt the tunnels that the previous router process left in a network namespace."""
        async with AsyncExitStack() as stack:
            netlink = stack.enter_context(run_in_netns(netns, Netlink))
            sockets = run_in_netns(
                netns, lambda: ProbeSockets(enabled=config.ability.max_encryption_overhead_bytes > 0)
            )
            stack.enter_context(closing(sockets))
            links = cls(config, netlink, netns, sockets)
            for owned in (links._wireguard, links._ipsec):
                if owned is not None:
                    stack.enter_context(closing(owned))
            yield links

    @property
    def claim(self) -> TunnelSupport:
        """Return the tunnel types that this host supports, with its WireGuard public key and UDP port, for gossip."""
        return self._config.claim

    @property
    def rejected_message_count(self) -> int:
        """Return the number of invalid or forged key exchange messages and tunnel probes."""
        return self._core.rejected_message_count

    def links(self) -> Mapping[PeerName, SecureLink]:
        """Return the state of the encrypted tunnels to each peer."""
        return self._core.link_status_by_peer()

    def tunnel_qualities(self) -> dict[PeerName, TunnelQuality]:
        """Return each active tunnel's RTT and packet loss from probes, and its byte counters from the kernel."""
        traffic: dict[bytes | AssociationId, tuple[int, int]] = {}
        with suppress(EnvironmentFailure):
            device = None if self._wireguard is None else self._wireguard.read_state()
            traffic |= (
                {}
                if device is None
                else {peer.public_key: (peer.sent_bytes, peer.received_bytes) for peer in device.peers}
            )
        with suppress(EnvironmentFailure):
            own = {pair.own for pair in self._core.outbound_spis()}
            traffic |= {
                (state.destination, state.spi): (0, state.byte_count)
                if state.destination in own
                else (state.byte_count, 0)
                for state in ([] if self._ipsec is None else self._ipsec.associations())
                if state.reqid == REQID
            }
        return self._core.tunnel_quality_by_peer(traffic)

    def adopted_vteps(self) -> frozenset[IPAddress]:
        """Return the VTEPs of all IPsec peers, and of the WireGuard peers that the previous router process left."""
        kept = self._core.desired_wireguard().preserved_peer_keys
        return frozenset(self._adopted_inner_ip_by_key[key] for key in kept) | self._core.ipsec_addresses()

    def address_pair(self, address: IPAddress) -> UnderlayAddressPair | None:
        """Return the source and destination address of packets to a host; None if there is no route."""
        source = run_in_netns(self._netns_fd, lambda: source_address_for(address))
        return None if source is None else UnderlayAddressPair(source, address)

    def accepted_vxlan_sources(self) -> frozenset[IPAddress]:
        """Return the source IPs from which VXLAN packets are accepted inside an encrypted tunnel."""
        return (
            frozenset(peer.inner_address for peer in self._core.desired_wireguard().peers)
            | self._core.ipsec_addresses()
        )

    def set_peers(self, counterparts: Iterable[TunnelPeer]) -> None:
        """Set the peers that need encrypted tunnels."""
        self._apply_effects(self._core.set_peers(counterparts, trio.current_time()))

    async def reconcile(self, trusted: Iterable[IPAddress]) -> None:
        """Allow plain VXLAN only to the `trusted` addresses; wait until the nftables table is updated."""
        self._trusted_addresses = frozenset(trusted)
        self._apply_effects(self._core.set_trusted_addresses(self._trusted_addresses, trio.current_time()))
        self._update_vxlan_filter()
        await self._vxlan_filter_table.apply()

    def set_psks(self, psks: Iterable[bytes]) -> None:
        """Replace the pre-shared keys derived from the mesh passwords. Tunnels keep their keys until they rekey."""
        self._core.set_password_keys(tuple(map(key_exchange_psk, psks)))

    async def remove_leftover_tunnels(self) -> None:
        """Remove the previous router process's tunnels to peers not in `set_peers`; wait until WireGuard is updated."""
        self._apply_effects(self._core.remove_unused_adopted_tunnels(trio.current_time()))
        await self._wireguard_reconciler.reconcile_now()

    def set_segment_mtu(self, segment_mtu: int) -> None:
        """Set the overlay MTU, which determines the size of the full-size tunnel probes."""
        self._core.set_overlay_mtu(segment_mtu)

    def handle_message(self, peer: PeerName, payload: bytes) -> None:
        """Pass a key exchange message from the mesh to the tunnel state machine."""
        self._apply_effects(self._core.handle_message(peer, payload, trio.current_time()))

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Send probes, renew keys and maintain the kernel's state until cancelled."""
        if self._allowed_vxlan_sources is None and self._vxlan_filter_table.nft_client.table_schema(LINKS) is None:
            self._update_vxlan_filter()
        await self._vxlan_filter_table.apply()  # fail closed: without the table, the router must not start
        async with trio.open_nursery() as nursery:
            if self._probe_sockets.ip_versions:
                nursery.start_soon(self._receive_vxlan_probes)
            nursery.start_soon(self._run_timers)
            nursery.start_soon(self._wireguard_reconciler.run)
            nursery.start_soon(self._resync_kernel_periodically)
            if self._ipsec is not None:
                monitor = run_in_netns(self._netns_fd, open_xfrm_monitor)
                nursery.start_soon(self._watch_xfrm_events, monitor)
            await nursery.start(self._vxlan_filter_table.run)
            task_status.started()

    # -- events -----------------------------------------------------------------------------------------------------

    async def _receive_vxlan_probes(self) -> None:
        with run_in_netns(self._netns_fd, open_frame_socket) as receiver:
            while True:
                frames = await receive_frames(receiver, self._config.datapath.bridge)
                for data in filter(None, map(decapsulate_tunnel_probe, frames)):
                    self._apply_effects(self._core.handle_probe(data, trio.current_time()))

    async def _run_timers(self) -> None:
        while True:
            self._wakeup = trio.Event()
            with trio.move_on_at(self._core.next_tick_at()):  # too costly to recompute after each event
                await self._wakeup.wait()
            self._apply_effects(self._core.tick(trio.current_time()))

    async def _watch_xfrm_events(self, monitor: socket.socket) -> None:
        with closing(monitor):
            await dispatch_xfrm_events(monitor, self._on_xfrm_event)

    def _on_xfrm_event(self, event: SaExpired | SaAcquire) -> None:
        now = trio.current_time()
        match event:
            case SaExpired(_, destination, spi, _):
                self._apply_effects(self._core.handle_expired_sas([(destination, spi)], now))
            case SaAcquire(_, destination):
                self._apply_effects(self._core.handle_xfrm_acquire(destination, now))

    async def _resync_kernel_periodically(self) -> None:
        """Periodically check the kernel's tunnel configuration, restore any missing parts, and read the counters."""
        while True:
            await sleep_aligned_to_second(limits.CHECK_INTERVAL_S)
            self._reconcile_kernel_tunnels()
            self._core.record_sent_bytes(self.tunnel_qualities())
            if self._ipsec is not None:
                try:
                    missing = self._ipsec.remove_orphans(self._core.ipsec_sa_ids(), self._core.adopted_ipsec_pairs())
                except EnvironmentFailure as exc:
                    log.warning("cannot check the IPsec SAs; retrying", extra=fields(reason=exc))
                    continue
                if missing:
                    log.warning("IPsec SAs are missing from the kernel; rekeying", extra=fields(count=len(missing)))
                    self._apply_effects(self._core.handle_expired_sas(missing, trio.current_time()))

    # -- effects ----------------------------------------------------------------------------------------------------

    def _apply_effects(self, effects: Sequence[Effect]) -> None:
        for effect in effects:
            self._perform_effect(effect)
        self._wakeup.set()

    def _perform_effect(self, effect: Effect) -> None:
        match effect:
            case SendKeyMessage(peer, payload):
                self.on_send(peer, payload)
            case InstallIpsecSa(peer, association):
                assert self._ipsec is not None, "there are associations only with ESP"
                try:
                    self._ipsec.install_association(association)
                except EnvironmentFailure as exc:
                    self._disable_tunnel([peer], KernelTunnel.IPSEC, exc)
            case UninstallIpsecSa(association):
                assert self._ipsec is not None, "there are associations only with ESP"
                try:
                    self._ipsec.remove_association((association.destination, association.spi))
                except EnvironmentFailure as exc:
                    log.warning("cannot remove an IPsec SA; retrying", extra=fields(reason=exc))
            case ReconcileKernelTunnels():
                self._reconcile_kernel_tunnels()
            case SendProbe():
                self._send_probe(effect)
            case LinkStatusChanged():
                self.on_changed()

    def _reconcile_kernel_tunnels(self) -> None:
        """Reconcile the XFRM policies immediately, and schedule the slower WireGuard update."""
        self._update_vxlan_filter()
        self._wireguard_reconciler.trigger()
        if self._ipsec is not None:
            policies = desired_policies(self._core.outbound_spis(), self._config.datapath.port)
            try:
                self._ipsec.reconcile_policies(policies, self._core.adopted_ipsec_pairs())
            except EnvironmentFailure as exc:
                self._disable_tunnel(self._core.peers_using(KernelTunnel.IPSEC), KernelTunnel.IPSEC, exc)

    def _update_vxlan_filter(self) -> None:
        allowed = self._trusted_addresses, self._core.ipsec_addresses()
        if allowed != self._allowed_vxlan_sources:
            self._allowed_vxlan_sources = allowed
            self._vxlan_filter_table.trigger()

    def _desired_vxlan_filter(self) -> list[Table] | None:
        if self._allowed_vxlan_sources is None:
            return None
        return [encryption_filter_table(*self._allowed_vxlan_sources, port=self._config.datapath.port)]

    async def _reconcile_wireguard(self) -> None:
        desired = self._core.desired_wireguard()
        if self._wireguard is not None and (desired.peers or self._wireguard.exists):
            try:
                self._wireguard.reconcile(desired)
            except EnvironmentFailure as exc:
                self._disable_tunnel(self._core.peers_using(KernelTunnel.WIREGUARD), KernelTunnel.WIREGUARD, exc)

    def _disable_tunnel(self, peers: Iterable[PeerName], tunnel: KernelTunnel, exc: EnvironmentFailure) -> None:
        log.warning(
            "cannot configure a WireGuard or IPsec tunnel in the kernel",
            extra=fields(tunnel=tunnel.link_mode, reason=exc),
        )
        now = trio.current_time()
        for peer in peers:
            self._apply_effects(self._core.disable_tunnel(peer, tunnel, str(exc), now))

    def _send_probe(self, probe: SendProbe) -> None:
        error = self._probe_sockets.send(probe.datagram, probe.address, probe.port)
        if error:
            self._core.record_send_error(probe, error)

    # -- state of the previous process -----------------------------------------------------------------------------

    def _read_adopted_tunnels(self) -> AdoptedTunnels:
        """Read the previous router process's tunnels from the kernel. Skip WireGuard if its private key differs."""
        device = None
        if self._wireguard is not None:
            with suppress(NetlinkFailure):
                device = self._wireguard.read_state()
        has_local_key = (
            device is not None and device.private_key == wireguard_key_pair(self._config.static.private).private
        )
        if device is not None and has_local_key:
            self._adopted_inner_ip_by_key = {
                peer.public_key: ip_address(network.network_address)
                for peer in device.peers
                for network in peer.allowed_ips
            }
        return AdoptedTunnels(
            frozenset(self._adopted_inner_ip_by_key), self._read_adopted_ipsec_pairs(), self._config.vteps_in_use
        )

    def _read_plain_vteps(self) -> frozenset[IPAddress]:
        """Return the VTEPs to which the previous router process sent plain VXLAN."""
        in_use = frozenset(vtep for vtep in self._config.vteps_in_use if vtep not in INNER_NETWORK)
        kernel = self._vxlan_filter_table.nft_client
        if kernel.table_schema(LINKS) is None:
            return in_use - self._core.ipsec_addresses()
        return in_use & {
            ip_address(key) for version in (4, 6) for key in kernel.element_keys(LINKS, f"{PLAIN_SET}{version}")
        }

    def _read_adopted_ipsec_pairs(self) -> dict[UnderlayAddressPair, int]:
        if self._ipsec is None:
            return {}
        association_ids = {
            (state.destination, state.spi) for state in self._ipsec.associations() if state.reqid == REQID
        }
        return {
            UnderlayAddressPair(policy.selector.source, policy.selector.destination): policy.spi
            for policy in self._ipsec.policies()
            if policy.reqid == REQID
            and policy.selector.outbound
            and policy.selector.port == self._config.datapath.port
            and (policy.selector.destination, policy.spi) in association_ids
        }
