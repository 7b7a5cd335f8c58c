"""Maintain a BGP session with each neighbour in `--bgp`, and advertise this host's routes.

Graceful restart makes the neighbours keep the routes for two minutes while the router restarts, because the kernel
keeps forwarding in the meantime. `weave.traffic.bgp.anycast` explains which routes an orderly stop withdraws.
"""

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address
from random import Random
from typing import NoReturn

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.api.monitoring.samples import Metric, Sample, SampleKind
from weave.api.report import BgpReport
from weave.config.bgp import BgpPeerConfig
from weave.controllers.component import Component
from weave.errors import EnvironmentFailure, RemoteError, WeaveError
from weave.logs import fields
from weave.model.addresses import IPAddress, IPNetwork, ip_network, join_host_port, mac_bytes
from weave.model.names import PeerName
from weave.system.reconciler import Reconciler
from weave.traffic.bgp.anycast import ADVERTISED, AnycastAddressTracker
from weave.traffic.bgp.connection import connect, local_address
from weave.traffic.bgp.prefixes import AdvertisedPrefixes, next_hops_by_ip_version
from weave.traffic.bgp.session import Session, SessionConfig, SessionState

log = logging.getLogger("weave.bgp")

POLL_INTERVAL_S = 1.0
"""How often the desired routes are compared with the advertised routes."""
RETRY_S = 5.0
SEND_TIMEOUT_S = 30.0
NOTIFICATION_TIMEOUT_S = 1.0
FLUSH_S = 0.1
"""The time to wait for the sessions to send route withdrawals."""
DRAIN_GOSSIP_S = 0.5
"""How long a draining or stopping host delays a withdrawal, to learn whether the other hosts are withdrawing too."""
READ_BYTES = 1 << 16
WARNING_DELAY_S = 10.0
"""How long a session may be down before `weave status` warns. Either speaker may be restarting."""
NOT_EXPOSED = codes.BGP_NOT_EXPOSED.finding().text
DRAINED = (
    "this host is drained, so it keeps only the routes to its backends that no other host announces; "
    "after the maintenance, run `weave drain --undo`"
)
NEXT_HOP_CHECK_S = 10.0
"""How often a session checks that its next hops are still addresses of this host."""


@dataclass(slots=True, eq=False)
class _Neighbour:
    """A configured BGP neighbour and its session."""

    peer_config: BgpPeerConfig
    session: Session | None = None
    """The established BGP session; None while the session is down."""
    state_changed_at: float = 0.0
    """When the session last went up or down, or when this router started."""
    last_error: str = ""
    wakeup_scope: trio.CancelScope | None = None
    """Cancel this scope to make the session send at once."""
    was_ever_established: bool = False


class BgpSpeaker:
    """Advertises routes to all configured neighbours."""

    def __init__(
        self,
        routers: Sequence[BgpPeerConfig],
        asn: int,
        me: PeerName,
        *,
        routes: Callable[[], AdvertisedPrefixes | None],
        host_addresses: Callable[[], Mapping[IPAddress, str]],
        rng: Random,
        ready: Callable[[], Awaitable[None]],
        anycast: AnycastAddressTracker,
        hold_time_s: int,
    ) -> None:
        """Create the BGP speaker for the neighbours in `routers`.

        `routes` returns the prefixes to advertise, or None until `weave expose` gives this host an overlay IP.
        `host_addresses` returns the interface of each of this host's addresses, the most stable address first.

        `ready` waits until the prefixes are complete after a router start. No session starts earlier, because the
        neighbour would delete the retained routes that the new session does not advertise again.
        """
        self._neighbours = [_Neighbour(router) for router in routers]
        self._asn = asn
        self._hold_time_s = hold_time_s
        self._local_peer = me
        self._read_prefixes = routes
        self._host_addresses = host_addresses
        self._rng = rng
        self._wait_for_route_sources = ready
        self._anycast_tracker = anycast
        self._is_host_drained = False
        self._is_graceful_restart_planned = False
        self._has_connected_to_any_neighbour = False
        """Whether this process has connected to a neighbour."""
        self._anycast_addresses: frozenset[IPAddress] = frozenset()
        """The service IPs and VIPs among the routes."""
        self._is_stopping = False
        """Whether the router is shutting down without a restart."""
        self._prefixes_to_advertise: AdvertisedPrefixes | None = None
        self._announced_routes: frozenset[IPNetwork] = frozenset()
        self._route_reconciler = Reconciler(
            "bgp-routes",
            self._reconcile_advertised_routes,
            impact="BGP routes are not updated",
            resync_s=POLL_INTERVAL_S,
        )

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="BGP",
            tasks=(self.run,) if self._neighbours else (),
            on_graceful_shutdown=self._withdraw_at_shutdown,
            gossip_handlers={ADVERTISED.channel: self._anycast_tracker.gossip_table.receive},
            rejected_message_counts=lambda: (
                +Counter({"malformed BGP address": self._anycast_tracker.gossip_table.invalid_entry_count})
            ),
            metrics=self._metrics,
            warnings=self._warnings,
        )

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Advertise routes until cancelled."""
        for neighbour in self._neighbours:
            neighbour.state_changed_at = trio.current_time()
        async with trio.open_nursery() as self._nursery:
            await self._nursery.start(self._route_reconciler.run)
            task_status.started()
            for neighbour in self._neighbours:
                self._nursery.start_soon(self._run_session_with_reconnect, neighbour)

    async def withdraw_all_routes(self) -> None:
        """Withdraw all routes, because this host is leaving the network permanently."""
        self._read_prefixes = lambda: None
        await self._flush_updates()

    def set_host_drained(self, is_drained: bool) -> None:
        """Withdraw the routes while this host is drained, or advertise them again. The sessions stay up.

        The route to a local backend stays until another host advertises it, so that open connections can finish.
        """
        self._is_host_drained = is_drained
        self._route_reconciler.trigger()

    def prepare_graceful_restart(self) -> None:
        """Leave all routes with the neighbours after the shutdown, because the router restarts."""
        self._is_graceful_restart_planned = True

    async def reconcile_routes_now(self) -> None:
        """Advertise and withdraw routes now, and wait until their connections are handed over."""
        await self._route_reconciler.reconcile_now()

    async def _withdraw_at_shutdown(self) -> None:
        """On shutdown, withdraw the anycast addresses that another host also advertises."""
        self._is_stopping = not self._is_graceful_restart_planned
        await self._flush_updates()

    async def _flush_updates(self) -> None:
        """Recompute the routes to advertise, and give the BGP sessions time to send any changes."""
        before = self._announced_routes
        await self.reconcile_routes_now()
        if self._announced_routes != before and any(neighbour.session for neighbour in self._neighbours):
            await trio.sleep(FLUSH_S)

    def session_reports(self) -> list[BgpReport]:
        """Return the state of each session."""
        now = trio.current_time()
        return [self._report_session(neighbour, now) for neighbour in self._neighbours]

    def _report_session(self, neighbour: _Neighbour, now: float) -> BgpReport:
        routes = [] if neighbour.session is None else _sort_routes(neighbour.session.announced_prefixes)
        down_state = "failed" if neighbour.last_error else "connecting"
        return {
            "Router": str(neighbour.peer_config.address),
            "AS": neighbour.peer_config.asn,
            "State": "established" if neighbour.session else down_state,
            "Seconds": round(now - neighbour.state_changed_at),
            "Info": "" if neighbour.session else neighbour.last_error,
            "Routes": [str(route) for route in routes],
            "Omitted": self._explain_omitted_routes(neighbour.session),
        }

    def _explain_omitted_routes(self, session: Session | None) -> list[str]:
        """Return messages that explain why some addresses or address families are not advertised in a session."""
        if self._prefixes_to_advertise is None:
            return [NOT_EXPOSED]
        if self._is_host_drained:
            return [DRAINED]
        if session is None:
            return []
        missing = sorted({route.version for route in self._announced_routes} - session.negotiated_ip_versions)
        return [
            *self._prefixes_to_advertise.unadvertised_reasons,
            *(
                f"no IPv{version} routes are announced: the neighbour has not enabled IPv{version}, "
                f"or this host has no IPv{version} address on the interface to the neighbour"
                for version in missing
            ),
        ]

    async def _reconcile_advertised_routes(self) -> None:
        """Pass changed routes on to the sessions, and publish the advertised anycast addresses."""
        self._prefixes_to_advertise = self._read_prefixes()
        selected = self._prefixes_to_advertise or AdvertisedPrefixes(frozenset())
        if self._is_host_drained:
            selected = selected.for_drained_host()
        if self._is_stopping and self._prefixes_to_advertise is not None:
            selected = selected.for_stopping_host(self._anycast_addresses)
        families = {
            version
            for neighbour in self._neighbours
            if neighbour.session is not None
            for version in neighbour.session.negotiated_ip_versions
        }
        routes = selected.prefixes.union(map(ip_network, self._last_routes(selected.draining_addresses)))
        anycast = frozenset(
            address
            for address in selected.anycast_addresses | selected.draining_addresses
            if ip_network(address) in routes
        )
        before = self._anycast_addresses if any(neighbour.session for neighbour in self._neighbours) else anycast
        published = {address for address in selected.anycast_addresses if address.version in families}
        self._anycast_tracker.publish(published & before)  # a new route counts only once it is announced
        async with self._anycast_tracker.hand_over_connections(anycast - before, before - anycast):
            if draining := (before - anycast) & selected.draining_addresses:
                # Each host unpublishes before it waits, so the last of several draining hosts keeps its route.
                await trio.sleep(DRAIN_GOSSIP_S)
                kept = self._last_routes(draining)
                anycast |= kept
                routes |= {*map(ip_network, kept)}
            self._anycast_addresses = anycast
            self._announce_routes(routes)
            self._anycast_tracker.publish(published)

    def _last_routes(self, draining: frozenset[IPAddress]) -> frozenset[IPAddress]:
        """Return the draining addresses that only this host advertises. Open connections need their routes."""
        if not draining:
            return frozenset()
        unshared = draining - self._anycast_tracker.addresses_advertised_by_peers()
        return frozenset(address for address in unshared if ip_network(address) in self._announced_routes)

    def _announce_routes(self, routes: frozenset[IPNetwork]) -> None:
        if routes == self._announced_routes:
            return
        self._announced_routes = routes
        for neighbour in self._neighbours:
            if neighbour.session is not None:
                neighbour.session.announce(routes)
            if neighbour.wakeup_scope is not None:
                neighbour.wakeup_scope.cancel()

    async def _run_session_with_reconnect(self, neighbour: _Neighbour) -> None:
        """Run sessions with a neighbour, and reconnect after each failure."""
        await self._wait_for_route_sources()
        while True:
            try:
                await self._run_session(neighbour)
            except WeaveError as exc:
                failure = str(exc)
            except trio.BrokenResourceError:
                failure = _describe_closed_connection(neighbour)
            except trio.TooSlowError:
                failure = "the neighbour has stopped reading from the connection; check its load"
            if failure != neighbour.last_error or neighbour.session is not None:
                log.warning(
                    "BGP session is down",
                    extra=fields(
                        router=join_host_port(str(neighbour.peer_config.address), neighbour.peer_config.port),
                        reason=failure,
                    ),
                )
            if neighbour.session is not None:
                neighbour.state_changed_at = trio.current_time()
            neighbour.session = None
            neighbour.last_error = failure
            await trio.sleep(RETRY_S * self._rng.uniform(0.5, 1.0))

    async def _run_session(self, neighbour: _Neighbour) -> None:
        """Run one session until it ends with an error."""
        async with await connect(neighbour.peer_config) as stream:
            await self.reconcile_routes_now()
            if not self._has_connected_to_any_neighbour:
                self._has_connected_to_any_neighbour = True
                await self._nursery.start(self._take_over_anycast_connections)
            session = Session(
                self._session_config(neighbour.peer_config, local_address(stream)),
                self._announced_routes,
                trio.current_time(),
                is_restarting=not neighbour.was_ever_established,
            )
            try:
                await self._exchange_messages(neighbour, session, stream)
            except RemoteError as exc:
                end = exc
            with trio.move_on_after(NOTIFICATION_TIMEOUT_S):
                await stream.send_all(session.take_output())
            raise end

    async def _take_over_anycast_connections(
        self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Take over connections from the other hosts, because the first session adds this host to the ECMP paths."""
        async with self._anycast_tracker.hand_over_connections(self._anycast_addresses, frozenset()):
            task_status.started()

    async def _exchange_messages(self, neighbour: _Neighbour, session: Session, stream: trio.SocketStream) -> NoReturn:
        next_hop_check = trio.current_time() + NEXT_HOP_CHECK_S
        while True:
            while data := session.take_output():  # the routes may change during the send
                with trio.fail_after(SEND_TIMEOUT_S):
                    await stream.send_all(data)
            received = None
            with trio.CancelScope(deadline=session.deadline()) as neighbour.wakeup_scope:
                received = await stream.receive_some(READ_BYTES)
            neighbour.wakeup_scope = None
            now = trio.current_time()
            if received == b"":
                raise RemoteError(_describe_closed_connection(neighbour))
            if received is not None:
                session.receive(received, now)
            session.run_timers(now)
            if now >= next_hop_check:
                next_hop_check = now + NEXT_HOP_CHECK_S
                self._fail_if_next_hops_changed(session.config, local_address(stream))
            if neighbour.session is None and session.state is SessionState.ESTABLISHED:
                neighbour.session = session
                neighbour.state_changed_at = now
                neighbour.last_error = ""
                neighbour.was_ever_established = True
                session.announce(self._announced_routes)
                self._route_reconciler.trigger()
                log.info(
                    "BGP session established",
                    extra=fields(router=neighbour.peer_config.address, routes=len(session.announced_prefixes)),
                )

    def _session_config(self, router: BgpPeerConfig, local: IPAddress) -> SessionConfig:
        """Return the session configuration. The next hops are this host's addresses on the outgoing interface."""
        hops = next_hops_by_ip_version(local, self._host_addresses())
        router_id = hops.get(4)
        return SessionConfig(
            self._asn,
            router.asn,
            router_id if isinstance(router_id, IPv4Address) else IPv4Address(mac_bytes(self._local_peer)[2:]),
            hops,
            self._hold_time_s,
        )

    def _fail_if_next_hops_changed(self, config: SessionConfig, local: IPAddress) -> None:
        """Restart a BGP session if its next hop address was removed, or if another address family became usable."""
        addresses = self._host_addresses()
        for version, hop in next_hops_by_ip_version(local, addresses).items():
            if version not in config.next_hop_by_ip_version and any(
                route.version == version for route in self._announced_routes
            ):
                raise EnvironmentFailure(f"this host has a new IPv{version} next hop, {hop}; reconnecting to use it")
        for hop in config.next_hop_by_ip_version.values():
            if hop != local and local in addresses and hop not in addresses:
                raise EnvironmentFailure(f"the next hop {hop} is no longer an address of this host; reconnecting")

    def _warnings(self) -> list[Finding]:
        if self._neighbours and self._prefixes_to_advertise is None:
            return [codes.BGP_NOT_EXPOSED.finding()]
        due = trio.current_time() - WARNING_DELAY_S
        has_session = any(neighbour.session is not None for neighbour in self._neighbours)
        return [
            codes.BGP_SESSION_DOWN.finding(
                neighbour=neighbour.peer_config.address, error=neighbour.last_error
            ).qualified_if(has_session, Qualifier.DEGRADED)
            for neighbour in self._neighbours
            if neighbour.last_error and neighbour.state_changed_at <= due
        ]

    def _metrics(self) -> Iterable[Metric]:
        for neighbour in self._neighbours:
            labels = (("router", str(neighbour.peer_config.address)),)
            yield Sample(
                "weave_bgp_session_up",
                "Whether the session with a BGP router is established.",
                SampleKind.GAUGE,
                neighbour.session is not None,
                labels,
            )
            yield Sample(
                "weave_bgp_routes",
                "Routes announced to a BGP router.",
                SampleKind.GAUGE,
                0 if neighbour.session is None else len(neighbour.session.announced_prefixes),
                labels,
            )


def _describe_closed_connection(neighbour: _Neighbour) -> str:
    """Return the error for a connection that the neighbour closed without a NOTIFICATION."""
    return "the neighbour closed the connection; " + (
        "see its log" if neighbour.session else "check that this host is in its BGP configuration"
    )


def _sort_routes(routes: Iterable[IPNetwork]) -> list[IPNetwork]:
    return sorted(routes, key=lambda route: (route.version, route.network_address.packed, route.prefixlen))
