"""The layer 2 announcer: answer ARP and NDP for the VIPs that this host owns, and probe the LAN.

The module `lan` describes the kernel state of a VIP. The kernel answers ordinary ARP requests. The router answers the
rest: DAD queries, which proxy ARP ignores; neighbour solicitations; and ARP requests for a VIP on kube-proxy's
`kube-ipvs0`.
"""

import logging
import socket
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from math import inf

import trio

from weave.errors import EnvironmentFailure
from weave.hooks import Hook
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.net.arp_ndp import NeighbourPacket
from weave.net.host.sysctl import answers_arp_for_other_interfaces
from weave.net.limits import LOCAL_ROUTE_POLL_S
from weave.netlink.connection import Netlink
from weave.netlink.replies import KernelRoute
from weave.traffic.vip.core.election import VipRequest
from weave.traffic.vip.core.eligibility import LanSnapshot, Nic
from weave.traffic.vip.core.reasons import IneligibilityCode, IneligibilityReason
from weave.traffic.vip.kernel import lan
from weave.traffic.vip.kernel.lan import LEASE_ADDRESS
from weave.traffic.vip.kernel.packet_sockets import ArpNdpProber, ArpNdpResponder, FrameFilter
from weave.traffic.vip.limits import LEASE_S, PROBE_TIMEOUT_S

log = logging.getLogger("weave.vip")

EXPIRY_MARGIN_S = 0.5
"""The lease counts as expired this long before the kernel removes it."""
ANNOUNCE_DELAYS_S = (0.2, 1.0)
"""The delays between the gratuitous announcements of a new VIP. A neighbour may miss the first announcement."""
RESYNC_S = 30.0
"""How often the owned VIPs are announced again, and their routes and proxy entries are restored."""
MAX_NEIGHBOURS = 32
"""The number of neighbours that one test probes. It limits the broadcast traffic."""
ADMISSION_PROBES = 3
"""The number of address conflict probes before a command accepts an address as a VIP."""
NEIGHBOUR_PROBES = 3
"""The number of probes without a reply after which a neighbour counts as unreachable."""
PROBES_PER_RENEWAL = 8
"""The number of owned VIPs that each renewal probes for an address conflict, round-robin."""


class Layer2Announcer:
    """Manages the kernel state of the VIPs that this host owns. Implements `Announcer`."""

    def __init__(self, bridge: str, on_dad: Callable[[IPAddress, str], None]) -> None:
        """`on_dad` gets the owned VIP of a DAD probe, and the sender's MAC."""
        self._bridge = bridge
        self._on_dad_probe = on_dad
        self.lan = LanSnapshot((), (), bridge)
        self.on_lan_changed = Hook[[]]()
        """Called when `refresh_if_lan_changed` has reread the interfaces, addresses and ip rules."""
        self.on_lease_expired = Hook[[]]()
        """Called when the announcer has dropped all VIPs, because the router was stalled."""
        self.prober = ArpNdpProber(lambda: self.lan.local_macs)
        self._nic_cache: dict[IPAddress, Nic | IneligibilityReason] = {}
        """A cache of `nic_or_reason`."""
        self._nic_by_owned_vip: dict[IPAddress, Nic] = {}
        self._lease_expires_at = self._resync_at = -inf
        self._probe_seq_by_vip: dict[IPAddress, int] = {}
        self._conflict_probe_queue: list[IPAddress] = []
        """The VIPs that remain in the current round of conflict probes."""
        self._lan_change_listener: socket.socket | None = None
        self._is_lan_snapshot_stale = True
        """Whether the interfaces have changed since the last successful `refresh_if_lan_changed`."""

    @contextmanager
    def open_sockets(self, nursery: trio.Nursery) -> Iterator[None]:
        """Keep the netlink and packet sockets open. Tasks in `nursery` send ARP and NDP replies and announcements."""
        self._nursery = nursery
        self._responder = ArpNdpResponder(nursery, self._should_answer)
        with ExitStack() as self._cleanup, Netlink() as self._netlink:
            self._cleanup.callback(self.prober.close_sockets_except, ())
            yield

    @property
    def announced_vips(self) -> frozenset[IPAddress]:
        """Return the VIPs for which this host answers ARP and NDP."""
        return frozenset(self._nic_by_owned_vip)

    def refresh_if_lan_changed(self) -> bool:
        """Reread the host's interfaces and reassign the owned VIPs to NICs. Return False if nothing has changed."""
        if self._lan_change_listener is None:
            self._lan_change_listener = self._cleanup.enter_context(lan.open_lan_change_listener())
        self._is_lan_snapshot_stale |= lan.has_lan_changed(self._lan_change_listener)
        if not self._is_lan_snapshot_stale:
            return False
        known = [*self._nic_cache]
        self._read_lan()
        self.prober.close_sockets_except({nic for vip in known if (nic := self.nic(vip)) is not None})
        self._release_if_lease_expired()
        before = self._nic_by_owned_vip
        self._nic_by_owned_vip = {vip: nic for vip in self._nic_by_owned_vip if (nic := self.nic(vip)) is not None}
        try:
            if before:
                self._sync_kernel_state()
        except EnvironmentFailure:
            self._remove_vips(
                self.announced_vips
            )  # otherwise the same error would block every election, and the VIPs would stay
            raise
        for vip, _ in self._nic_by_owned_vip.items() - before.items():
            self.send_gratuitous(vip)
        self._is_lan_snapshot_stale = False
        self.on_lan_changed()
        return True

    def _read_lan(self) -> None:
        self.lan = lan.read_lan(self._netlink, self._bridge)
        self._nic_cache = {}

    def nic_or_reason(self, vip: IPAddress) -> Nic | IneligibilityReason:
        """Return the NIC for a VIP, or the reason why there is none, as of the last `refresh_if_lan_changed`."""
        if vip not in self._nic_cache:
            self._nic_cache[vip] = self.lan.find_nic(vip)
        nic = self._nic_cache[vip]
        if (
            isinstance(nic, Nic)
            and vip.version == 4
            and vip in self.lan.ipvs_addresses
            and answers_arp_for_other_interfaces(nic.ifname)
        ):
            return IneligibilityReason(IneligibilityCode.NEEDS_STRICT_ARP)
        return nic

    def nic(self, vip: IPAddress) -> Nic | None:
        """Return the NIC for a VIP, if there is one."""
        nic = self.nic_or_reason(vip)
        return nic if isinstance(nic, Nic) else None

    def ineligibility_reason(self, vip: IPAddress, _request: VipRequest, /) -> IneligibilityReason | None:
        """Return why this host has no usable NIC for a VIP; None if it has one."""
        nic = self.nic_or_reason(vip)
        return nic if isinstance(nic, IneligibilityReason) else None

    def read_default_route(self, version: int) -> KernelRoute | None:
        """Return this host's route to the Internet for an IP version, if it has one."""
        return lan.read_default_route(self._netlink, version)

    async def probe(self, vip: IPAddress) -> str | None:
        """Probe a VIP by ARP or NDP; return the MAC of the machine that replies, or None."""
        nic = self.nic(vip)
        if nic is None:
            return None
        number = self.prober.send_probe(nic, vip)
        await trio.sleep(PROBE_TIMEOUT_S)
        reply = self.prober.read_reply(nic, vip, number)
        return None if reply is None else reply.sender_mac

    def list_neighbours(self, nic: Nic) -> list[IPAddress]:
        """Return the addresses in the kernel's neighbour table of a NIC."""
        return lan.list_neighbours(self._netlink, nic)

    async def is_any_address_answered(
        self, nic: Nic, addresses: Sequence[IPAddress], ignored_macs: Collection[str] = ()
    ) -> bool:
        """Return whether any of these addresses answers ARP or NDP on a NIC, from another MAC than `ignored_macs`."""
        first_probes: dict[IPAddress, int] = {}
        for _ in range(NEIGHBOUR_PROBES):
            for address in addresses:
                first_probes.setdefault(address, self.prober.send_probe(nic, address))
            await trio.sleep(PROBE_TIMEOUT_S)
            replies = (self.prober.read_reply(nic, address, number) for address, number in first_probes.items())
            if any(reply is not None and reply.sender_mac not in ignored_macs for reply in replies):
                return True
        return False

    async def reaches_clients(self, nic: Nic, peer_macs: Collection[str]) -> bool:
        """Return whether a NIC's default gateway answers, or without a gateway, any neighbour that is not a peer."""
        if (gateway := nic.gateway_of(self.read_default_route(nic.address.version))) is not None:
            return await self.is_any_address_answered(nic, [gateway])
        return await self.is_any_address_answered(nic, self.list_neighbours(nic)[:MAX_NEIGHBOURS], peer_macs)

    async def find_address_conflict(self, address: IPAddress) -> str:
        """Return who already uses an IP: an interface of this host, or another machine's MAC; empty if unused."""
        if address in self.lan.permanent_addresses:
            return f"this host ({self.lan.permanent_addresses[address]})"
        for _ in range(ADMISSION_PROBES):
            if mac := await self.probe(address):
                return mac
        return ""

    async def adopt_vips(self) -> None:
        """Adopt the previous router process's VIPs whose lease has not expired, and remove its other VIPs.

        `keep_vips_for_restart` configures a VIP as an address of the NIC. Such an address is removed once the VIP's
        route and proxy neighbour entry are in place.
        """
        routed = lan.read_vip_routes(self._netlink)
        self._read_lan()
        previous = {address.cidr.ip for address in self.lan.vip_and_lease_addresses}
        if LEASE_ADDRESS in previous:
            previous |= {vip for vip, device in routed.items() if device == self.lan.bridge_ifindex}
        nics = {vip: nic for vip in previous - {LEASE_ADDRESS} if (nic := self.nic(vip)) is not None}
        probes = {vip: self.prober.send_probe(nic, vip) for vip, nic in nics.items()}
        if probes:
            await trio.sleep(PROBE_TIMEOUT_S)
        self._nic_by_owned_vip = {
            vip: nic for vip, nic in nics.items() if self.prober.read_reply(nic, vip, probes[vip]) is None
        }
        self._sync_kernel_state()

    def announce(self, vip: IPAddress) -> None:
        """Start answering ARP or NDP for a VIP, and update the caches of the neighbours."""
        nic = self.nic(vip)
        if nic is None:
            raise EnvironmentFailure(f"this host no longer has an interface in the subnet of {vip}")
        self._release_if_lease_expired()
        self._nic_by_owned_vip[vip] = nic
        try:
            self._renew_lease()
            self._update_responder()
            lan.add_vips(self._netlink, {vip: nic}, self.lan.bridge_ifindex)
            self._sync_ip_rules()
        except EnvironmentFailure:
            self._remove_vips([vip])
            raise
        self.send_gratuitous(vip)

    def withdraw(self, vip: IPAddress) -> None:
        """Stop answering ARP or NDP for a VIP."""
        if vip in self._nic_by_owned_vip:
            self._remove_vips([vip])

    def _remove_vips(self, vips: Collection[IPAddress]) -> None:
        lan.remove_vips(self._netlink, {vip: self._nic_by_owned_vip[vip] for vip in vips}, self.lan.bridge_ifindex)
        for vip in vips:
            del self._nic_by_owned_vip[vip]
            self._probe_seq_by_vip.pop(vip, None)
        self._update_responder()
        self._sync_ip_rules()

    async def keep_vips_for_restart(self) -> None:
        """Let the kernel answer ARP and NDP for this host's VIPs until the next router process adopts the VIPs."""
        kept = self._nic_by_owned_vip
        self._nic_by_owned_vip = {}
        pending = {vip: nic for vip, nic in kept.items() if vip.version == 6}
        try:
            lan.extend_lease_for_restart(self._netlink, kept)
            while pending:
                await trio.sleep(LOCAL_ROUTE_POLL_S)
                pending = {
                    vip: nic for vip, nic in pending.items() if not lan.delete_local_route(self._netlink, vip, nic)
                }
        finally:
            if pending:  # after an error or the shutdown deadline: a VIP must not stay a local address
                lan.end_vip_lease(self._netlink)

    def send_gratuitous(self, vip: IPAddress) -> None:
        """Send a gratuitous ARP or an unsolicited neighbour advertisement now, and repeat it in the background."""
        self._send_gratuitous_once(vip)
        self._nursery.start_soon(self._repeat_gratuitous, vip)

    def renew_lease_and_find_conflicts(self, contested: Collection[IPAddress]) -> list[NeighbourPacket]:
        """Renew the lease of the owned VIPs, and return the answers of other machines that use one of them.

        The `contested` VIPs get no periodic gratuitous ARP, which could take the clients of a better owner.
        """
        self._release_if_lease_expired()
        if not self._nic_by_owned_vip:
            return []
        self._renew_lease()
        if trio.current_time() >= self._resync_at:
            self._sync_kernel_state()
            self._resync_at = trio.current_time() + RESYNC_S
            for vip in self._nic_by_owned_vip.keys() - contested:
                self._send_gratuitous_once(vip)
        return self._poll_address_conflicts()

    def _release_if_lease_expired(self) -> None:
        """Release all VIPs if the router stalled past the lease expiry, because the VIPs may have failed over."""
        if self._nic_by_owned_vip and trio.current_time() > self._lease_expires_at:
            log.warning("the router was stalled and its VIP lease has expired; releasing all VIPs")
            self._remove_vips(self.announced_vips)
            self.on_lease_expired()

    def _renew_lease(self) -> None:
        lan.renew_vip_lease(self._netlink)
        self._lease_expires_at = trio.current_time() + LEASE_S - EXPIRY_MARGIN_S

    def _sync_kernel_state(self) -> None:
        """Make the kernel's routes and proxy neighbour entries, and the ARP and NDP responder, match the owned VIPs."""
        if self._nic_by_owned_vip:
            self._renew_lease()
        lan.add_vips(self._netlink, self._nic_by_owned_vip, self.lan.bridge_ifindex)
        self._update_responder()
        self._sync_ip_rules()
        lan.remove_stale_vips(
            self._netlink,
            self._nic_by_owned_vip,
            self.lan.bridge_ifindex,
            [
                address
                for address in self.lan.vip_and_lease_addresses
                if address.cidr.ip != LEASE_ADDRESS and self.nic(address.cidr.ip) is not None
            ],
        )

    def _sync_ip_rules(self) -> None:
        lan.sync_vip_ip_rules(self._netlink, self._nic_by_owned_vip, self.lan.bridge_ifindex)

    def _update_responder(self) -> None:
        frames = {
            nic: FrameFilter.ARP_DAD if vip.version == 4 else FrameFilter.SOLICITATIONS
            for vip, nic in self._nic_by_owned_vip.items()
        }
        self._responder.listen(
            frames
            | {
                self._nic_by_owned_vip[vip]: FrameFilter.ARP_REQUESTS
                for vip in self.lan.ipvs_addresses & self._nic_by_owned_vip.keys()
                if vip.version == 4
            }
        )

    def _should_answer(self, nic: Nic, query: NeighbourPacket) -> bool:
        if (
            self._nic_by_owned_vip.get(query.target_ip) != nic
            or trio.current_time() > self._lease_expires_at
            or query.sender_mac in self.lan.local_macs
            or query.sender_ip == query.target_ip
        ):
            return False
        if query.sender_ip.is_unspecified:
            self._on_dad_probe(query.target_ip, query.sender_mac)
        return True

    def _poll_address_conflicts(self) -> list[NeighbourPacket]:
        """Return the answers to the last probes of owned VIPs, and probe the next batch of owned VIPs."""
        replies = [
            self.prober.read_reply(self._nic_by_owned_vip[vip], vip, number)
            for vip, number in self._probe_seq_by_vip.items()
            if vip in self._nic_by_owned_vip
        ]
        self._conflict_probe_queue = self._conflict_probe_queue or [*self._nic_by_owned_vip]
        chosen = self._conflict_probe_queue[:PROBES_PER_RENEWAL]
        self._conflict_probe_queue = self._conflict_probe_queue[PROBES_PER_RENEWAL:]
        self._probe_seq_by_vip = {
            vip: self.prober.send_probe(self._nic_by_owned_vip[vip], vip)
            for vip in chosen
            if vip in self._nic_by_owned_vip
        }
        return [*filter(None, replies)]

    def _send_gratuitous_once(self, vip: IPAddress) -> None:
        if vip not in self._nic_by_owned_vip or trio.current_time() > self._lease_expires_at:
            return
        try:
            self.prober.announce(self._nic_by_owned_vip[vip], vip)
        except EnvironmentFailure as exc:
            log.warning("cannot announce a VIP; neighbours may keep the previous owner's MAC", extra=fields(reason=exc))

    async def _repeat_gratuitous(self, vip: IPAddress) -> None:
        for delay_s in ANNOUNCE_DELAYS_S:
            await trio.sleep(delay_s)
            self._send_gratuitous_once(vip)
