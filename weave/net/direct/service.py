"""Bypass VXLAN for container traffic to hosts on the same LAN, while probes confirm that the direct path works.

This service keeps renewing a lease in nftables. If the router crashes, the lease expires and traffic returns to VXLAN.
Direct packets are accepted for a while after this host stops sending, because the peer may stop later.
"""

import logging
import secrets
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from itertools import batched

import trio

from weave.clock import DeadlineTimer, sleep_aligned_to_second
from weave.errors import EnvironmentFailure
from weave.hooks import Hook
from weave.logs import fields
from weave.model.addresses import IPNetwork
from weave.model.names import PeerName
from weave.net.bridge.devices import find_device
from weave.net.direct import devices
from weave.net.direct.containers import DirectContainerMaps
from weave.net.direct.core import DirectProbeCore, SendDirectProbe
from weave.net.direct.lan import DirectPeer, find_lan_route, route_device_exists, untrusted_lan_reason
from weave.net.direct.limits import ACCEPTED_S, DEBOUNCE_S, HANDOVER_S, RENEW_S, ROUTE_AGE_S
from weave.net.direct.probe import ETH_P, ETHERTYPE
from weave.net.direct.table import LEASE, DirectRuleInputs, LanRoute, direct_table, nft_lease_elements
from weave.net.model import DatapathConfig, Endpoint, Mac, Packed
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.netfilter.nftables import (
    NFPROTO_NETDEV,
    NftSetElement,
    add_elements,
    element_transaction,
    flush_set,
    wrap_in_batch,
)
from weave.nft import runner as nft
from weave.nft.hooks import DIRECT
from weave.nft.managed import ManagedTable
from weave.nft.table import Table

log = logging.getLogger("weave.links")

ADVICE = "direct links need Linux 5.17 and nftables 1.0.1, or newer"
MAX_FRAME = 65535
BATCH = 1024
"""Elements in one transaction. The kernel takes about 200 KB at once, and an element has some 60 bytes."""


class DirectLinks:
    """Owns the nftables table, devices and probes for direct links."""

    def __init__(
        self, config: DatapathConfig, networks: Sequence[IPNetwork], near: Callable[[], Mapping[Packed, Mac]]
    ) -> None:
        """`networks` are the container IP ranges; `near` is a callback that returns the local containers' IPs."""
        self.on_changed = Hook[[]]()
        """Called when the set of hosts that get packets directly changes, or the reason why one does not."""
        self._config = config
        self._container_networks = tuple(networks)
        self._local_macs_by_ip = near
        self._probe_core = DirectProbeCore(config.peer, networks[0], secrets.token_bytes)
        self._timer = DeadlineTimer(self._probe_core.deadline)
        self._candidate_peers: Mapping[PeerName, DirectPeer] = {}
        self._container_maps = DirectContainerMaps(self._container_networks)
        self._routes: dict[PeerName, LanRoute | str] = {}
        """The route to each peer, or why there is none."""
        self._routes_resolved_at = 0.0
        self._ingress_allowed_peers: dict[PeerName, tuple[LanRoute, float]] = {}
        """The hosts from which packets are accepted, and until when."""
        self._table = ManagedTable(
            "direct-links",
            (DIRECT,),
            self._desired_tables,
            advice=ADVICE,
            debounce_s=DEBOUNCE_S,
            impact="container traffic uses VXLAN instead of direct links",
        )
        self._table.on_applied.subscribe(self._on_nft_table_loaded)
        self._peers_with_desired_chain: frozenset[PeerName] | None = None
        """The peers that have a chain in the latest description of the table; None before the first description."""
        self._peers_with_loaded_chain: frozenset[PeerName] = frozenset()
        """The subset of those peers whose chain is also in the kernel."""
        self._is_stopping = False
        self._active_direct_peers: frozenset[PeerName] = frozenset()
        """The hosts that get packets directly."""
        self._reported_link_states: Mapping[PeerName, str] = {}
        self._probe_socket: socket.socket | None = None

    @property
    def host_wide_error(self) -> str | None:
        """Return the error that disables all direct links on this host; None if there is no error."""
        return self._table.reconciler.error

    def set_peers(self, peers: Mapping[PeerName, DirectPeer], endpoints: Sequence[Endpoint], mtu: int) -> None:
        """Set the overlay MTU, the remote container interfaces, and the peers that are eligible for direct links."""
        if peers != self._candidate_peers:
            self._routes_resolved_at = 0.0
        self._candidate_peers = dict(peers)
        self._probe_core.overlay_mtu = mtu
        self._container_maps.set_endpoints(endpoints, trio.current_time())
        self._send_due_probes()
        self._table.trigger()

    def check(self) -> None:
        """Trigger a reconcile, because the local containers or the devices may have changed."""
        self._table.trigger()

    def inactive_reasons(self) -> Mapping[PeerName, str]:
        """Return, for each peer, the reason why its direct link is not in use; empty for an active direct link."""
        return {
            name: "" if name in self._active_direct_peers else self.link_unused_reason(name)
            for name in self._candidate_peers
        }

    def link_unused_reason(self, peer: PeerName) -> str:
        """Return the reason why the direct link to a host is not in use. The host need not be a current peer."""
        if peer not in self._candidate_peers:
            return "its link is no longer plain VXLAN, or the host has left"
        route = self._routes.get(peer, "its address has not been looked up yet")
        if isinstance(route, str):
            return route
        return self.host_wide_error or (
            "its router cannot be reached"
            if not self._candidate_peers[peer].is_reachable
            else self._probe_core.probe_failure_reason(peer)
        )

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Probe the direct paths and reconcile the nftables rules until cancelled."""
        task_status.started()
        if self._table.nft_client.table_schema(DIRECT) is not None:
            await trio.sleep(HANDOVER_S)
        with _open_receive_socket() as receiver, _open_send_socket() as self._probe_socket:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._receive_probes, receiver)
                nursery.start_soon(self._renew_nft_lease)
                nursery.start_soon(self._table.run)
                while True:
                    await self._timer.wait()
                    self._send_probes_and_update_table(self._probe_core.tick(trio.current_time()))

    async def leave(self) -> None:
        """Fall back to VXLAN at shutdown, because a stopped router cannot detect the failure of a direct link."""
        self._is_stopping = True
        self._renew_or_revoke_nft_lease([])

    # -- probes ---------------------------------------------------------------------------------------------------

    async def _receive_probes(self, receiver: socket.socket) -> None:
        while True:
            await trio.lowlevel.wait_readable(receiver)
            try:
                frame, source = receiver.recvfrom(MAX_FRAME)
            except OSError:
                continue  # an error of a device that went down
            if source[0] == self._config.bridge and source[2] == socket.PACKET_HOST:
                self._send_probes_and_update_table(self._probe_core.handle_frame(frame, trio.current_time()))

    def _send_probes_and_update_table(self, sends: Sequence[SendDirectProbe]) -> None:
        """Send probes, and apply the latest probe results to the nftables table."""
        for send in sends:
            peer = self._candidate_peers.get(send.peer)
            if peer is None or self._probe_socket is None:
                continue
            device = self._config.tunnel_device_names[peer.address.version]
            try:
                self._probe_socket.sendto(send.frame, (device, ETH_P[self._container_networks[0].version]))
            except OSError as exc:
                self._probe_core.record_send_error(send, f"cannot send to {peer.address}: {exc.strerror}")
        self._timer.reschedule()
        if self._probe_core.usable_peers(trio.current_time()) != self._active_direct_peers:
            self._update_nft_maps()
        self._notify_if_changed()

    def _send_due_probes(self) -> None:
        """Send the due probes to the peers for which the nftables table has a direct route."""
        eligible = {
            name
            for name, peer in self._candidate_peers.items()
            if peer.is_reachable
            and name in self._peers_with_loaded_chain
            and isinstance(self._routes.get(name), LanRoute)
        }
        self._send_probes_and_update_table(self._probe_core.set_peers(eligible, trio.current_time()))

    def _notify_if_changed(self) -> None:
        states = self.inactive_reasons()
        if states != self._reported_link_states:
            self._reported_link_states = states
            self.on_changed()

    # -- the kernel -----------------------------------------------------------------------------------------------

    def _desired_tables(self) -> list[Table]:
        now = trio.current_time()
        with closing(Netlink()) as netlink:
            if (
                now >= self._routes_resolved_at + ROUTE_AGE_S or self.host_wide_error is not None
            ):  # a device may have been removed
                self._resolve_lan_routes(netlink, now)
            routes = {name: route for name, (route, _) in sorted(self._ingress_allowed_peers.items())}
            bridge = find_device(netlink, self._config.bridge)
            if bridge is None:
                raise EnvironmentFailure(f"the bridge {self._config.bridge} is missing; the router will recreate it")
            tunnels = [
                link
                for version in ETH_P
                if (link := find_device(netlink, self._config.tunnel_device_names[version])) is not None
            ]
            rules = DirectRuleInputs(
                bridge.mac,
                tuple((link.name, link.index) for link in tunnels),
                devices.ensure_injection_veth(netlink, self._config, bridge.index),
                self._container_networks,
                routes,
            )
        self._peers_with_desired_chain = frozenset(routes)
        self._peers_with_loaded_chain &= self._peers_with_desired_chain
        self._update_nft_maps()
        return [
            direct_table(rules, self._container_maps.local_macs_by_ip, self._container_maps.remote_nft_map_elements())
        ]

    def _on_nft_table_loaded(self) -> None:
        now = trio.current_time()
        self._peers_with_loaded_chain = self._peers_with_desired_chain or frozenset()
        self._renew_or_revoke_nft_lease(nft_lease_elements())
        self._update_nft_maps()
        self._send_due_probes()
        self._table.reconciler.trigger_at(min(now + ROUTE_AGE_S, self._container_maps.next_endpoint_routable_at(now)))

    def _resolve_lan_routes(self, netlink: Netlink, now: float) -> None:
        """Look up the LAN next hop of each peer that is eligible for a direct link."""
        self._routes_resolved_at = now
        for name, peer in self._candidate_peers.items():
            route = find_lan_route(netlink, peer.address)
            if isinstance(route, LanRoute):
                route = untrusted_lan_reason(peer, route.source) or route
            self._routes[name] = route
            if isinstance(route, LanRoute):
                self._ingress_allowed_peers[name] = route, now + ACCEPTED_S
        self._routes = {name: route for name, route in self._routes.items() if name in self._candidate_peers}
        self._ingress_allowed_peers = {
            name: (route, until)
            for name, (route, until) in self._ingress_allowed_peers.items()
            if until > now and route_device_exists(netlink, route)
        }

    def _update_nft_maps(self) -> None:
        """Update the nftables maps of local and remote containers via netlink, which takes under a millisecond."""
        if self._peers_with_desired_chain is None:
            return
        self._set_active_direct_peers(
            self._probe_core.usable_peers(trio.current_time()) & self._peers_with_loaded_chain
        )
        change = self._container_maps.plan_update(
            self._active_direct_peers, self._local_macs_by_ip(), trio.current_time()
        )
        for changes in (
            *(element_transaction(removed, ()) for removed in batched(change.removed, BATCH)),
            *(element_transaction((), added) for added in batched(change.added, BATCH)),
        ):
            self._update_nft_elements(changes)

    def _set_active_direct_peers(self, usable: frozenset[PeerName]) -> None:
        """Record the peers whose direct path is in use. After a path failure, resolve the next-hop MACs again."""
        for name in sorted(usable ^ self._active_direct_peers):
            mode, reason = ("direct", "") if name in usable else ("vxlan", self.link_unused_reason(name))
            log.info("link mode changed", extra=fields(peer=name, mode=mode, reason=reason))
        if self._active_direct_peers - usable:
            self._routes_resolved_at = 0.0
            self._table.trigger()
        self._active_direct_peers = usable

    async def _renew_nft_lease(self) -> None:
        while True:
            await sleep_aligned_to_second(RENEW_S)
            if self.host_wide_error is None:
                self._renew_or_revoke_nft_lease(nft_lease_elements())
            else:
                self._peers_with_loaded_chain = frozenset()
                self._send_due_probes()
            self._notify_if_changed()

    def _renew_or_revoke_nft_lease(self, elements_: Sequence[NftSetElement]) -> None:
        """Renew or revoke the expiring nftables set element (the lease) that enables direct links."""
        elements_ = [] if self._is_stopping else elements_
        self._update_nft_elements(
            wrap_in_batch([flush_set(NFPROTO_NETDEV, DIRECT.name, LEASE), *add_elements(elements_)])
        )

    def _update_nft_elements(self, messages: Sequence[Message]) -> None:
        if self._peers_with_desired_chain is None:
            return
        try:
            self._table.update_elements(messages)
        except NetlinkFailure as exc:
            log.warning("cannot update the nftables table for direct links; reloading it", extra=fields(reason=exc))


async def remove_stale_direct_links() -> None:
    """Wait for peers to stop using direct links, then remove the table `weave_direct` and the links' veth pair."""
    await trio.sleep(HANDOVER_S)
    try:
        await nft.remove([DIRECT])
        with closing(Netlink()) as netlink:
            devices.remove_injection_veth(netlink)
    except EnvironmentFailure as exc:
        log.warning(
            "cannot remove the unused rules of direct links; retrying at the next router start",
            extra=fields(reason=exc),
        )


def _open_receive_socket() -> socket.socket:
    """Return a socket that receives probes on every device. The caller must check the ingress device."""
    return socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.htons(ETHERTYPE))


def _open_send_socket() -> socket.socket:
    """Return a send-only socket that can send frames on any device."""
    return socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
