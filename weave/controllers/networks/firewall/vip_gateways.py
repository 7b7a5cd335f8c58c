"""Prepare this host to forward between the LAN and the containers of external IPs and egress IPs.

Any host can become the owner of a VIP, so every host sets up these things, in this order, and removes them in reverse:

    1. isolation rules that close the container range to the LAN, except through DNAT; the LAN guard, if needed
    2. IPv4 forwarding, and accept rules in the host's firewall
    3. a gateway IP in each network of the VIP's backends

If weave had to enable forwarding, the host still forwards nothing between the interfaces that it had at that time.
Weave disables forwarding again, unless another program may have come to depend on it.
"""

from collections.abc import Collection, Iterable, Mapping
from enum import Enum, auto
from pathlib import Path

import trio

from weave.controllers.component import Component, Stage
from weave.controllers.containers.ips.exposure import GatewayPurpose, HostExposure
from weave.controllers.networks.firewall.forwarded_subnets import ForwardedSubnets
from weave.controllers.networks.firewall.isolation import NetworkIsolation
from weave.controllers.networks.firewall.lan_guard import LanGuard
from weave.controllers.networks.subnet_allocator import SubnetAllocator
from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.errors import EnvironmentFailure, WeaveError
from weave.hooks import Hook
from weave.model.addresses import IPAddress, IPNetwork, is_subnet_of
from weave.model.networks import outermost_subnets
from weave.net.datapath import Datapath
from weave.net.host import inspection, sysctl
from weave.netlink.connection import Netlink
from weave.netlink.replies import NetworkDevice
from weave.nft.hooks import is_quotable_ifname
from weave.system.reconciler import Reconciler

ALLOCATION_TIMEOUT_S = 5.0
"""The wait for a gateway IP. The free addresses of a subnet may all belong to an unreachable host."""
KEY = b"interfaces"


class GatewayUser(Enum):
    """A feature that requests gateways. Nothing is removed after a restart until each of them has made its request."""

    SERVICES = auto()
    EGRESS = auto()
    EGRESS_HOSTS = auto()
    VIA = auto()
    PUBLISHED_PORTS = auto()


VIP_USERS = (GatewayUser.SERVICES, GatewayUser.EGRESS)
"""The users whose addresses fail over. The work of the other users stays on a drained host."""
LAN_GUARD_USERS = (GatewayUser.EGRESS_HOSTS, GatewayUser.PUBLISHED_PORTS, GatewayUser.VIA)
"""The users that make hosts forward at sites whose LAN the containers must not reach."""


class VipGatewayController:
    """Owns the gateway IPs, the firewall rules and the forwarding setting that this host needs for VIPs."""

    def __init__(
        self,
        control_socket: Path,
        bridge: str,
        *,
        datapath: Datapath,
        exposure: HostExposure,
        isolation: NetworkIsolation,
        lan_guard: LanGuard,
        subnet_allocator: SubnetAllocator,
    ) -> None:
        self.on_prepared = Hook[[]]()
        """Called when `is_prepared` has become true for further VIPs."""
        self.on_requests_changed = Hook[[]]()
        self._bridge = bridge
        self._host_exposure = exposure
        self._isolation = isolation
        self._lan_guard = lan_guard
        self._subnet_allocator = subnet_allocator
        self._forwarded = ForwardedSubnets(control_socket, datapath.set_vip_subnets)
        self._subnets_by_user: dict[GatewayUser, Mapping[IPAddress, frozenset[IPNetwork]]] = {}
        self._routed_subnets: frozenset[IPNetwork] | None = None
        self._prepared_vips = frozenset[IPAddress]()
        self._is_drained = False
        self._unforwarded_interfaces = frozenset[str]()
        """The host's interfaces at the time when weave enabled forwarding; empty if forwarding is not weave's."""
        self._interface_copy = RuntimeTable[frozenset[str]](
            control_socket,
            RuntimeDirectory.TABLES,
            "unforwarded-interfaces",
            encode=lambda names: " ".join(sorted(names)).encode(),
            decode=lambda text: frozenset(text.decode().split()),
        )
        self._reconciler = Reconciler(
            "vip-gateways", self._reconcile, impact="this host cannot forward for some external IPs or egress IPs"
        )
        exposure.on_bridge_addresses_published.subscribe(lambda _addresses: self._check_forwarding_owner())

    @property
    def component(self) -> Component:
        """Return the recovery and the task. The recovery precedes that of `weave expose`, which writes the firewall."""
        return Component(
            name="VIP gateways",
            tasks=(self._lan_guard.run, self._reconciler.run),
            parts=(Component(name="VIP firewall", stage=Stage.BEFORE_CONTAINERS, restore_state=self._restore),),
        )

    def request(self, user: GatewayUser, subnets_by_vip: Mapping[IPAddress, Collection[IPNetwork]]) -> None:
        """Replace the VIPs of a feature, each with the subnets of its backends. The default is the common subnet."""
        requested = {
            vip: _of_version(subnets, vip.version) or _of_version(self._subnet_allocator.default_subnets, vip.version)
            for vip, subnets in subnets_by_vip.items()
        }
        if requested != self._subnets_by_user.get(user):
            self._subnets_by_user[user] = requested
            self._prepared_vips |= {vip for vip, subnets in requested.items() if self._is_set_up(subnets)}
            self._reconciler.trigger()
            self.on_requests_changed()

    @property
    def requested_ip_versions(self) -> frozenset[int]:
        """Return the IP versions for which any feature has requested gateways."""
        return frozenset(vip.version for request in self._subnets_by_user.values() for vip in request)

    def set_routed_subnets(self, subnets: frozenset[IPNetwork]) -> None:
        """Replace the further subnets that the host must forward, and in which it needs no gateway IP."""
        if subnets != self._routed_subnets:
            self._routed_subnets = subnets
            self._reconciler.trigger()

    def set_drained(self, is_drained: bool) -> None:
        """Stop or resume the allocation of gateway IPs. A drained host owns no VIP, so it needs no further one."""
        if is_drained != self._is_drained:
            self._is_drained = is_drained
            self._reconciler.trigger()

    def is_prepared(self, vip: IPAddress) -> bool:
        """Return whether the setup for a VIP has ended, so that the host can say whether it is eligible."""
        return vip in self._prepared_vips

    async def prepare(self, vips: Iterable[IPAddress]) -> None:
        """Wait for the setup of these requested VIPs; raise `EnvironmentFailure` if it fails."""
        if not self._prepared_vips.issuperset(vips):
            await self._reconciler.reconcile_now()

    def _is_set_up(self, subnets: frozenset[IPNetwork]) -> bool:
        is_forwarded = all(any(is_subnet_of(own, other) for other in self._forwarded.subnets) for own in subnets)
        return not subnets.isdisjoint(self._host_exposure.exposed_subnets) or (
            is_forwarded and subnets <= self._host_exposure.vip_gateway_subnets
        )

    async def _restore(self) -> None:
        self._unforwarded_interfaces = next(iter(self._interface_copy.read()), frozenset())
        await self._forwarded.restore()
        self._isolation.set_vip_forwarding(self._forwarded.subnets, self._unforwarded_interfaces)

    def _check_forwarding_owner(self) -> None:
        if self._unforwarded_interfaces and self._host_exposure.is_masquerading:
            self._reconciler.trigger()

    async def _reconcile(self) -> None:
        requests = [*self._subnets_by_user.values()]
        subnets = {subnet for request in requests for of_vip in request.values() for subnet in of_vip}
        gateways = set(filter(self._subnet_allocator.is_in_ipam_range, subnets))
        forwarded = subnets.union(self._routed_subnets or ())
        needs_lan_guard = any(map(self._subnets_by_user.get, LAN_GUARD_USERS))
        has_all_requests = len(requests) == len(GatewayUser) and self._routed_subnets is not None
        if not has_all_requests:
            gateways |= self._host_exposure.vip_gateway_subnets
            forwarded |= self._forwarded.subnets
        try:
            for subnet in sorted(self._host_exposure.vip_gateway_subnets - gateways, key=str):
                await self._host_exposure.remove_vip_gateway(subnet)
            if needs_lan_guard:
                await self._lan_guard.set_enabled(True)
            await self._set_forwarded_subnets(frozenset(outermost_subnets(forwarded)))
            if has_all_requests and not needs_lan_guard:
                await self._lan_guard.set_enabled(False)
            if self._is_drained:
                gateways &= self._subnets_without_vip()
            await self._add_gateways(gateways - self._host_exposure.vip_gateway_subnets)
        finally:
            before = self._prepared_vips
            requested = frozenset[IPAddress]().union(*self._subnets_by_user.values())
            self._prepared_vips = requested & before.union(*requests)
            if self._prepared_vips - before:
                self.on_prepared()

    def _subnets_without_vip(self) -> set[IPNetwork]:
        requests = (request for user, request in self._subnets_by_user.items() if user not in VIP_USERS)
        return {subnet for request in requests for subnets in request.values() for subnet in subnets}

    async def _add_gateways(self, subnets: Collection[IPNetwork]) -> None:
        failures = []
        for subnet in sorted(subnets, key=str):
            try:
                with trio.fail_after(ALLOCATION_TIMEOUT_S):
                    await self._host_exposure.ensure_gateway(GatewayPurpose.VIP, subnet)
            except (WeaveError, trio.TooSlowError) as exc:
                failures.append(f"cannot allocate a gateway IP in {subnet}: {str(exc) or 'timed out'}")
        if failures:
            raise EnvironmentFailure(f"{failures[0]}; `weave status ipam` shows the free addresses")

    async def _set_forwarded_subnets(self, subnets: frozenset[IPNetwork]) -> None:
        """Change what the host forwards. The isolation rules cover the old and the new subnets during the change."""
        if not (subnets or self._forwarded.subnets or self._unforwarded_interfaces):
            return
        needs_ipv4 = any(subnet.version == 4 for subnet in subnets)
        if self._host_exposure.is_masquerading:  # `weave expose` and Podman enable forwarding for good
            self._store_unforwarded_interfaces(frozenset())
        elif needs_ipv4 and not sysctl.is_forwarding(4):
            links = [link for link in self._list_other_links() if link.kind != "bridge"]
            self._store_unforwarded_interfaces(frozenset(link.name for link in links if is_quotable_ifname(link.name)))
        await self._load_isolation(subnets | self._forwarded.subnets)
        await self._forwarded.replace(subnets)
        if self._unforwarded_interfaces and not needs_ipv4:
            self._release_forwarding()
        await self._load_isolation(subnets)

    async def _load_isolation(self, subnets: frozenset[IPNetwork]) -> None:
        self._isolation.set_vip_forwarding(subnets, self._unforwarded_interfaces)
        await self._isolation.apply_rules()

    def _release_forwarding(self) -> None:
        """Disable forwarding, unless a bridge or a new interface shows that Docker, libvirt or a VPN may need it."""
        if all(link.name in self._unforwarded_interfaces for link in self._list_other_links()):
            try:
                sysctl.disable_ipv4_forwarding()
            except OSError as exc:
                raise EnvironmentFailure(f"cannot set net.ipv4.ip_forward=0: {exc.strerror}") from exc
        self._store_unforwarded_interfaces(frozenset())

    def _store_unforwarded_interfaces(self, names: frozenset[str]) -> None:
        if names:
            self._interface_copy.write(KEY, names)
        else:
            self._interface_copy.wipe()
        self._unforwarded_interfaces = names

    def _list_other_links(self) -> list[NetworkDevice]:
        """Return the interfaces that can route, except those of weave."""
        with Netlink() as netlink:
            links = inspection.list_links(netlink)
        bridges = {link.index for link in links if link.kind == "bridge"}
        return [link for link in links if link.master not in bridges and not link.name.startswith(self._bridge)]


def _of_version(subnets: Iterable[IPNetwork], version: int) -> frozenset[IPNetwork]:
    return frozenset(subnet for subnet in subnets if subnet.version == version)
