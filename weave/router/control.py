"""The control API operations that involve several router components.

For an operation that involves only one component, the API calls that component directly.

Methods have no deadlines; the API sets them. A cancelled call leaves no partial change. To refuse a request, a
method raises an error of `weave.api.errors`, a plain `LocalError` (the request is invalid, 400) or an
`EnvironmentFailure` (kernel, disk or peers failed, 503).
"""

import secrets
from collections.abc import Sequence
from dataclasses import replace
from typing import Protocol

import trio

from weave.api.clusters import JoinedClusterEndpointReport, LocalClusterReport
from weave.api.control import AttachSpec, ContainerAttachment, DetachSpec, HostAddresses
from weave.api.errors import Conflict, NotFound, RouterNotReady
from weave.api.monitoring.samples import Metric
from weave.api.presence import HostState
from weave.api.report import EndpointReport, Report
from weave.controllers.hosts.nicknames import match_for_removal
from weave.controllers.peer_state import persist_dial_targets
from weave.controllers.presence.limits import HOLD_S
from weave.controllers.report_rows import EndpointHistory
from weave.controllers.router_core import GENERATION_BITS
from weave.defaults import EXTERN_OWNER_ID
from weave.dns.forwarder.upstream import read_host_resolvers
from weave.ipam.encoding.entries import decode_ring_membership
from weave.ipam.requests.takeovers import peer_alive_error
from weave.mesh import channels
from weave.mesh.dialing.dial_address import normalize_address
from weave.mesh.limits import HOST_DEAD_AFTER_S
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, ip_interface
from weave.model.containers.bridge_services import BridgeServices
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.model.names import PeerName
from weave.page import derive_token
from weave.router.components import RouterComponents
from weave.system.concurrency import poll_until

PRESENCE_VERDICT_S = HOST_DEAD_AFTER_S + 5.0
"""How long a host that has just been switched off can seem alive: the mesh times out, and then the probes do."""


class StopCallback(Protocol):
    """Stops the router."""

    def __call__(self, *, wipe: bool) -> None:
        """Start the shutdown. With `wipe`, also remove everything that the router created."""


class RouterControl:
    """The operations that a running router offers to `weave.router.routes`."""

    def __init__(self, components: RouterComponents, on_stop: StopCallback) -> None:
        self.components = components
        self.endpoint_history = EndpointHistory(secrets.randbits(GENERATION_BITS))
        self._core = components.core
        self._on_stop = on_stop
        self._dial_targets_lock = trio.Lock()
        """Stores changes to targets in the order of the requests."""

    # -- reports --------------------------------------------------------------------------------------------------

    @property
    def is_ready(self) -> bool:
        """Return whether peers can connect and containers can be attached."""
        return self.components.is_ready

    @property
    def ui_token(self) -> str:
        """Return the bearer token of the web UI and of the reports on the metrics port."""
        return self._core.settings.ui_token or derive_token(self._core.state.identity.static_private)

    def report(self) -> Report:
        """Return the router's status report."""
        return self.components.report()

    def metrics(self) -> Sequence[Metric]:
        """Return the metrics that are not derived from the status report."""
        return self._core.component_registry.metrics()

    # -- mesh -----------------------------------------------------------------------------------------------------

    async def connect(self, targets: Sequence[str], *, replace: bool) -> None:
        """Add or replace the connection targets (peer addresses to dial), and persist the list."""
        self._core.mesh.connect(targets, replace=replace)
        async with self._dial_targets_lock:
            await persist_dial_targets(
                self._core.state_store, targets, (), port=self._core.settings.port, replace=replace
            )

    async def forget_peer_targets(self, targets: Sequence[str]) -> None:
        """Stop dialling these peer addresses. Unknown addresses are ignored; an invalid address fails the call."""
        for target in targets:
            normalize_address(target, self._core.settings.port)
        self._core.mesh.remove_dial_targets(targets)
        if self._core.inter_cluster is not None:
            self._core.inter_cluster.remove_dial_targets(targets)
        async with self._dial_targets_lock:
            await persist_dial_targets(self._core.state_store, (), targets, port=self._core.settings.port)
        await self._core.store_writer.reconciler.reconcile_now()  # deletes the stored discovered peers

    async def take_over_ranges(self, peer: str, *, force: bool = False) -> int:
        """Remove a dead peer, given by name or nickname; return the number of addresses that were taken over."""
        ipam, mesh = self._core.ipam, self._core.mesh
        name = self._find_peer_to_remove(peer)
        if not force and name != self._core.local_peer:
            await self._refuse_live_host(name, peer)
        if ipam is not None and any(view.owners for view in ipam.views()):
            count = await ipam.take_over_ranges(name)
        elif name in self._core.presence.current.connected:
            raise peer_alive_error(peer)
        elif any(
            decode_ring_membership(entry.key, entry.value or b"")
            for entry in mesh.core.gossip_entries_of(channels.IPAM, name)
        ):
            raise Conflict(f"this host allocates no addresses; run `weave rmpeer {peer}` on a host that does")
        else:
            count = 0
        mesh.remove_peer(name)
        await self._core.store_writer.reconciler.reconcile_now()
        return count

    async def _refuse_live_host(self, peer: PeerName, selector: str) -> None:
        """Wait for the verdict on a host. Raise `Conflict` if it is alive although its router is not connected."""
        presence = self._core.presence

        def is_restarting() -> bool:
            return presence.current.state_of(peer) is HostState.RESTARTING

        def seems_alive() -> bool:
            is_up = presence.current.state_of(peer) is HostState.UP
            return is_up or (is_restarting() and peer in presence.current.carrying)

        with trio.move_on_after(PRESENCE_VERDICT_S):
            await poll_until(lambda: not seems_alive())
        # Silent probes prove nothing while the router may return, because the host may have no containers.
        with trio.move_on_after(HOLD_S + PRESENCE_VERDICT_S):
            await poll_until(lambda: seems_alive() or not is_restarting())
        if is_restarting():
            raise Conflict(f"the router of {selector} is restarting; if it does not return, try again in a minute")
        if seems_alive() and peer not in presence.current.connected:
            raise Conflict(
                f"{selector} still answers through the tunnel, although its router is unreachable; switch the host "
                "off or run `weave reset --force` there, and try again"
            )

    def _find_peer_to_remove(self, selector: str) -> PeerName:
        core = self._core
        owners, presence = core.ipam_controller.ring_owners(), core.presence.current
        known = dict.fromkeys(owners.union(presence.states), "") | core.hosts.nicknames()
        known |= {name: nickname or known.get(name, "") for name, nickname in core.mesh.core.nicknames().items()}
        matches = sorted(match_for_removal(known, selector, last_resort=presence.connected).candidates)
        if not matches:
            raise NotFound(f"there is no peer {selector}; `weave status peers` and `weave status ipam` list them")
        unnamed = sorted(name for name in owners - presence.connected if not known[name])
        if unnamed and matches == [self._core.local_peer]:
            raise Conflict(
                f"{selector} is this host; if it has lost its state file, specify its old peer name. "
                f"Unreachable peers without a known nickname: {', '.join(unnamed)}"
            )
        if len(matches) > 1:
            raise Conflict(
                f"{len(matches)} peers are called {selector}: {', '.join(matches)}; specify one of these peer names"
            )
        return matches[0]

    async def hand_over_ranges(self) -> None:
        """Hand this peer's IPAM ranges over to another peer. Refuse while another machine runs with this peer's key."""
        if self._core.mesh.core.is_local_peer_cloned():
            raise Conflict(
                f"another machine runs with the key of this peer ({self._core.local_peer}) and allocates the same "
                "addresses, so the IP ranges cannot be handed over; `weave reset --force` removes this "
                "router without a handover"
            )
        if self._core.ipam is not None:
            await self._core.ipam.hand_over()

    async def stop(self, *, wipe: bool) -> None:
        """Start the shutdown, without waiting for it to finish."""
        self._on_stop(wipe=wipe)

    # -- containers, their addresses and names --------------------------------------------------------------------

    async def release(self, owner_id: str, address: IPAddress | None) -> None:
        """Release one or all IPs allocated to `owner_id`. The host's own IPs must be released with `weave hide`."""
        self._core.address_manager.refuse_reserved_owner_id(owner_id)
        await self._core.address_manager.release(owner_id, address)

    async def attach(self, spec: AttachSpec) -> ContainerAttachment:
        """Attach a container to the network."""
        multicast = spec.multicast_route and not self._core.settings.no_multicast_route
        done = await self._core.containers.attach(replace(spec, multicast_route=multicast))
        if self.components.docker is not None:
            await self.components.docker.reattacher.handle_attach(replace(spec, multicast_route=multicast), done)
        return done

    async def detach(self, spec: DetachSpec) -> Sequence[IPInterface]:
        """Detach a container, or remove some of its addresses."""
        removed = await self._core.containers.detach(spec)
        if self.components.docker is not None:
            await self.components.docker.reattacher.handle_detach(spec.container)
        if spec.address_requests:
            return removed
        secondary_interfaces = await self.components.secondary_interfaces.remove(
            spec.container, owner="", interface=spec.interface
        )
        if self.components.docker is not None:
            await self.components.docker.secondary_networks.handle_detach(spec.container)
        return [*removed, *(ip_interface(address) for record in secondary_interfaces for address in record.addresses)]

    async def endpoints(self, after: int | None) -> tuple[int, Sequence[EndpointReport]]:
        """Long poll: return the endpoints' change counter and all endpoints, once the counter differs from `after`."""
        generation = await self._core.endpoint_watch.wait_for_change(after)
        return generation, self._core.all_endpoints()

    def host_addresses(self) -> tuple[Sequence[HostAddresses], bool]:
        """Return the addresses of all hosts, and whether the list is complete (read from disk or synced with peers)."""
        return self._core.hosts.host_addresses_snapshot()

    def foreign_interfaces(self) -> Sequence[ForeignInterface]:
        """Return the local containers' interfaces on other bridges."""
        return self._core.foreign_interfaces.interfaces

    def bridge_services(self) -> BridgeServices:
        """Return the IPs of the local Compose services that are in no weave network."""
        return self._core.runtime_inventory.bridge_services

    def host_resolvers(self) -> Sequence[IPAddress]:
        """Return the name servers that the host, and so Docker's resolver, uses."""
        return read_host_resolvers(self._core.settings.resolv_conf)

    def local_networks(self) -> Sequence[IPNetwork] | None:
        """Return weave's ranges and this host's public on-link prefixes; None until the prefixes are read."""
        settings, prefixes = self._core.settings, self._core.hosts.public_prefixes
        return None if prefixes is None else (*settings.ipalloc_range, *settings.network_range, *prefixes)

    def policy_selector_keys(self) -> Sequence[str] | None:
        """Return the label keys that this host's policies select on; None if they are unknown."""
        return self._core.selector_keys.policy_keys

    def set_policy_selector_keys(self, keys: Sequence[str]) -> None:
        """Replace these keys, and add their labels to the endpoints; raise `LocalError` for an invalid key."""
        self._core.selector_keys.set_policy_keys(keys)
        self._core.endpoint_watch.increment()

    def are_endpoints_synced(self) -> bool:
        """Return whether the router has finished waiting for its peers' state after start-up."""
        return self._core.synced.is_finished()

    def local_cluster(self) -> LocalClusterReport | None:
        """Return the name and the ranges of the local cluster; None without `--cluster-name`."""
        settings = self._core.settings
        return (
            None
            if settings.cluster is None
            else {
                "name": settings.cluster.name,
                "ranges": list(map(str, settings.cluster.ranges)),
                "network_ranges": list(map(str, settings.network_range)),
            }
        )

    async def wait_for_joined_cluster_endpoints(self, after: int | None) -> int:
        """Long poll for other clusters' endpoints: return their change counter once it differs from `after`."""
        return await self.components.clusters.endpoint_change_counter.wait_for_change(after)

    def joined_cluster_endpoints(self) -> Sequence[JoinedClusterEndpointReport]:
        """Return the endpoints (container interfaces) of the joined clusters."""
        controller = self.components.clusters.controller
        return [] if controller is None else controller.joined_cluster_endpoints()

    async def ensure_dns_server_address(self) -> IPAddress:
        """Return the address of the DNS server, which is an address of the bridge."""
        bridge = await self._core.address_manager.ensure_bridge_ip()
        addresses = (address.ip for address in self._core.datapath.bridge_addresses())
        address = next(addresses, None) if bridge is None else bridge.ip
        if address is None:
            raise RouterNotReady(
                "the bridge has no address, and this router allocates none (--ipalloc-range none); "
                "assign one with `weave expose ADDRESS`",
                router_option="--ipalloc-range",
            )
        return address

    async def add_dns_name(self, container: str, fqdn: str, address: IPAddress) -> None:
        """Register a DNS name for one address of a container, or for an external address."""
        if container == EXTERN_OWNER_ID and self._core.external_names is not None:
            await self._core.external_names.add(fqdn, address)
        else:
            await self._core.name_registrar.add(container, fqdn, address)

    async def remove_dns_name(self, container: str | None, fqdn: str | None, address: IPAddress | None) -> None:
        """Remove all DNS records that match every given argument."""
        await self._core.containers.remove_stored_dns_names(container, fqdn, address)
        await self._core.name_registrar.remove(container, fqdn, address)
        if container in (None, EXTERN_OWNER_ID) and self._core.external_names is not None:
            await self._core.external_names.remove(fqdn, address)
