"""Select this host's backends of each service, and run their health checks.

A backend is gossiped only after its first health check. So after a router restart, the other hosts keep using the
backends that this host gossiped before, and no healthy backend drops out in the meantime.
"""

import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from math import ceil, inf

import trio

from weave.api.control import ContainerAttachment
from weave.api.monitoring.workloads import with_compose_labels
from weave.api.traffic.services import CHECK_TIMEOUT_S, ServicePort
from weave.logs import RateLimit, fields
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.containers.runtime_containers import HeldContainer, Unready
from weave.netlink.messages import get_reply_route
from weave.system.daemon.resources import OutOfResources, max_concurrent_operations
from weave.traffic.balancing.pools import PROTOCOL_NUMBERS
from weave.traffic.services.backends.health import RECHECK_S, BackendHealth
from weave.traffic.services.backends.health_checks import run_health_check
from weave.traffic.services.definitions.networks import Member
from weave.traffic.services.definitions.ownership import admits_backend
from weave.traffic.services.gossip import Backend, BackendState, Service
from weave.traffic.services.replies.controller import ReplyRouteState
from weave.traffic.vip.kernel.container_route import ROUTE_CHECK_INTERVAL_S, find_output_device, routes_through_weave

log = logging.getLogger("weave.services")

MAX_CONCURRENT_CHECKS = 100
DESCRIPTORS_PER_CHECK = 2
"""The network namespace and a socket."""
RUNTIME_DEVICE_KINDS = ("veth", "macvlan", "ipvlan")
"""The reply routes take precedence over the routes of these devices, but not over the ip rules of a VPN client."""

GetReplyRouteState = Callable[[ContainerAttachment, IPAddress, Sequence[ServicePort]], ReplyRouteState]


@dataclass(slots=True)
class _LocalBackend:
    """One address of a local container in one service, or all addresses of a forwarder."""

    service: Service
    attachment: ContainerAttachment
    health: BackendHealth
    needs_masquerade: bool = False
    next_default_route_check_at: float = -inf
    is_background_check_running: bool = False
    """Whether a health check with a long timeout is running."""
    health_before_edit: BackendHealth | None = None
    """The result of the service's previous health check, if an edit has replaced that check."""

    @property
    def published_health(self) -> BackendHealth:
        """Return the health to gossip. The previous check's result counts until an edited check has a result."""
        return self.health if self.health.has_been_checked else self.health_before_edit or self.health


class LocalBackendTracker:
    """Tracks the health of each local backend."""

    def __init__(self, reply_route_state: GetReplyRouteState = lambda *_: ReplyRouteState.NONE) -> None:
        self._reply_route_state = reply_route_state
        self._backends_by_service: dict[str, dict[IPAddress, _LocalBackend]] = {}
        self._changed_services: set[str] = set()
        """The services whose backends may have changed since the last `take_changed_backends`."""
        self._background_check_limiter = _health_check_limiter()
        self._warning_rate_limit = RateLimit(burst=1)

    @property
    def are_all_checked(self) -> bool:
        """Return whether every backend has had a health check."""
        return all(
            member.health.has_been_checked
            for members in self._backends_by_service.values()
            for member in members.values()
        )

    @property
    def next_check_at(self) -> float:
        """Return the time at which the next health check is due."""
        return min(
            (
                member.health.next_check_at
                for members in self._backends_by_service.values()
                for member in members.values()
            ),
            default=inf,
        )

    def list_backends(self) -> Iterator[tuple[ContainerAttachment, IPAddress, Service]]:
        """Yield the local backends of all services, in any state."""
        for _, members in sorted(self._backends_by_service.items()):
            yield from ((member.attachment, address, member.service) for address, member in members.items())

    def select_backends(
        self,
        changed: Collection[str],
        services: Mapping[str, Service],
        attachments: Sequence[ContainerAttachment],
        names_of: Callable[[ContainerAttachment], Collection[str]],
        excluded_ips: Collection[IPAddress] = (),
    ) -> dict[str, list[Member]]:
        """Recompute the local backends of the `changed` services. `services` omits the deleted services.

        A backend that is still selected keeps its health. Return the subnets of the containers that each service
        selects, including the subnets in which the service has no IP.
        """
        before = {name: self._backends_by_service.pop(name, {}) for name in changed}
        self._changed_services.update(changed)
        members: dict[str, dict[str, set[IPNetwork]]] = {}
        for attachment in attachments:
            names = names_of(attachment)
            labels = with_compose_labels(names, attachment.labels)
            for name, service in services.items():
                if not service.spec.selects_container(names, labels) or not admits_backend(service, attachment.labels):
                    continue
                subnets = members.setdefault(name, {}).setdefault(attachment.container, set())
                subnets.update(address.network for address in attachment.addresses)
                networks = [address.network for address in service.addresses]
                ips = [address.ip for address in attachment.addresses if address.network in networks]
                for group in _group_by_health_check(service, [ip for ip in ips if ip not in excluded_ips]):
                    previous = next((before[name][ip] for ip in group if ip in before[name]), None)
                    member = _update_backend(previous, service, attachment)
                    self._backends_by_service.setdefault(name, {}).update(dict.fromkeys(group, member))
        return {name: [*map(frozenset, containers.values())] for name, containers in members.items()}

    def read_check_results(self, container: str) -> dict[str, bool]:
        """Return whether a container passes the health check of each service that selects it."""
        results: dict[str, bool] = {}
        for name, members in self._backends_by_service.items():
            if own := [member for member in members.values() if member.attachment.container == container]:
                results[name] = any(member.health.state == BackendState.UP for member in own)
        return results

    def expedite_checks(self, container: str) -> None:
        """Check the backends of a starting container within `RECHECK_S`, without their backoff."""
        for members in self._backends_by_service.values():
            for member in members.values():
                if member.attachment.container == container and not member.is_background_check_running:
                    member.health.next_check_at = min(member.health.next_check_at, member.health.checked_at + RECHECK_S)

    async def run_due_health_checks(self, background: trio.Nursery | None, on_result: Callable[[], None]) -> None:
        """Run the health checks that are due.

        A check with a long timeout must not delay the other checks. It runs in `background`, if that nursery is given,
        and calls `on_result` when it ends.
        """
        now = trio.current_time()
        limit = _health_check_limiter()
        due = {
            id(member): (name, address, member)
            for name, members in self._backends_by_service.items()
            for address, member in members.items()
            if member.health.next_check_at <= now
        }.values()
        async with trio.open_nursery() as nursery:
            for _, address, member in due:
                if background is None or member.service.spec.health_check.timeout_s <= CHECK_TIMEOUT_S:
                    nursery.start_soon(self._run_or_postpone_check, member, address, limit)
                else:
                    member.health.next_check_at = inf
                    member.is_background_check_running = True
                    background.start_soon(self._check_in_background, member, address, on_result)
        self._changed_services.update(name for name, _, _ in due)

    async def _check_in_background(
        self, member: _LocalBackend, address: IPAddress, on_result: Callable[[], None]
    ) -> None:
        await self._run_or_postpone_check(member, address, self._background_check_limiter)
        member.is_background_check_running = False
        self._changed_services.add(member.service.spec.name)
        on_result()

    async def _run_or_postpone_check(
        self, member: _LocalBackend, address: IPAddress, limit: trio.CapacityLimiter
    ) -> None:
        """Run a health check. If the router lacks the resources, the backend keeps its state until the next check."""
        try:
            await _check_backend(member, address, limit, self._reply_route_state)
        except OutOfResources as exc:
            now = trio.current_time()
            member.health.next_check_at = now + RECHECK_S
            held_back = self._warning_rate_limit.admit_log_event("postponed", now)
            if held_back is not None:
                log.warning("health check postponed", extra=fields(backend=address, reason=exc, held_back=held_back))

    def take_changed_backends(
        self, is_drained: Callable[[str, str], bool], unready: Mapping[str, Unready]
    ) -> dict[str, tuple[Backend, ...]]:
        """Return the local backends of each service that has changed since the last call.

        Backends that have not had a health check yet are omitted. `is_drained` takes a service name and a container ID.
        A drained backend that is up is reported as draining.
        """
        changed = sorted(self._changed_services)
        self._changed_services = set()
        return {
            name: tuple(_list_backends(self._backends_by_service.get(name, {}), is_drained, unready))
            for name in changed
        }


def retain_held_backends(
    attached: Sequence[Backend], published: Sequence[Backend], held: Collection[HeldContainer]
) -> tuple[Backend, ...]:
    """Keep each held backend that was up as a last resort, until a container that is up has its IP."""
    targets = {
        ip: target for container in held for own, target in container.backend_ips.items() for ip in (own, target)
    }
    backends = {backend.address: backend for backend in attached}
    for backend in published:
        if backend.state == BackendState.UP and (target := targets.get(backend.address)) is not None:
            successor = backends.get(target)
            if successor is None or successor.state != BackendState.UP:
                backends[target] = replace(backend, address=target, is_paused=True)
    return tuple(backends.values())


def _group_by_health_check(service: Service, ips: list[IPAddress]) -> list[list[IPAddress]]:
    """Group the IPs of one container. Those of a forwarder share one check, because they reach the same target."""
    return [ips] if service.spec.targets and ips else [[ip] for ip in ips]


def _list_backends(
    members: Mapping[IPAddress, _LocalBackend], is_drained: Callable[[str, str], bool], unready: Mapping[str, Unready]
) -> Iterator[Backend]:
    container_numbers: dict[str, int] = {}
    for address, member in members.items():
        health = member.published_health
        if not health.has_been_checked:
            continue
        container = member.attachment.container
        is_withdrawn = unready.get(container) is Unready.STANDBY or is_drained(member.service.spec.name, container)
        is_draining = health.state == BackendState.UP and is_withdrawn
        backend = Backend(
            address,
            BackendState.DRAINING if is_draining else health.state,
            health.down_reason,
            member.needs_masquerade,
            is_paused=unready.get(container) is Unready.PAUSED,
        )
        if sum(service_ip.version == address.version for service_ip in member.service.addresses) > 1:
            backend = replace(
                backend,
                prefix_length=next(own.network.prefixlen for own in member.attachment.addresses if own.ip == address),
                container_number=container_numbers.setdefault(container, len(container_numbers) + 1),
            )
        yield backend


def _health_check_limiter() -> trio.CapacityLimiter:
    return trio.CapacityLimiter(
        max_concurrent_operations("health_checks", MAX_CONCURRENT_CHECKS, descriptors_each=DESCRIPTORS_PER_CHECK)
    )


def _update_backend(member: _LocalBackend | None, service: Service, attachment: ContainerAttachment) -> _LocalBackend:
    unchecked = BackendHealth(trio.current_time(), service.spec.health_check.interval_s)
    if member is None or (member.attachment.container, member.attachment.mac) != (attachment.container, attachment.mac):
        return _LocalBackend(service, attachment, unchecked)
    if member.service.spec.health_check != service.spec.health_check:
        return _LocalBackend(
            service, attachment, unchecked, member.needs_masquerade, health_before_edit=member.published_health
        )
    if member.service.external_ips != service.external_ips and not member.is_background_check_running:
        member.health.next_check_at = trio.current_time()  # the health check also reads the container's route
    member.service = service
    member.attachment = attachment
    return member


async def _needs_masquerade(
    member: _LocalBackend, address: IPAddress, client: IPAddress, reply_route_state: GetReplyRouteState
) -> bool:
    """Return whether a backend's replies to an external client bypass weave.

    There is no SNAT while the reply routes are being added: a backend may trust the private IP that it would see.
    """
    attachment, ports = member.attachment, member.service.spec.ports
    state = reply_route_state(attachment, address, ports)
    if state is ReplyRouteState.NONE:
        return not await routes_through_weave(attachment, client)
    lookup = get_reply_route(client, address, PROTOCOL_NUMBERS[ports[0].protocol], ports[0].target_port)
    device = await find_output_device(attachment, lookup)
    if state is ReplyRouteState.ADOPTED:
        return device is None or device.name != attachment.interface
    return device is not None and device.kind not in RUNTIME_DEVICE_KINDS


async def _check_backend(
    member: _LocalBackend, address: IPAddress, limit: trio.CapacityLimiter, reply_route_state: GetReplyRouteState
) -> None:
    async with limit:
        external_ip = next((vip for vip in member.service.external_ips if vip.version == address.version), None)
        if external_ip is None or member.attachment.netns is None:
            member.needs_masquerade = False
            member.next_default_route_check_at = -inf
        elif trio.current_time() >= member.next_default_route_check_at:
            member.needs_masquerade = await _needs_masquerade(member, address, external_ip, reply_route_state)
            member.next_default_route_check_at = trio.current_time() + ROUTE_CHECK_INTERVAL_S
        failure = await run_health_check(member.attachment, address, member.service.spec.health_check)
    member.health.record_result(failure, trio.current_time())
    if member.service.spec.health_check.kind == "none" and not failure:
        is_route_checked = member.next_default_route_check_at > -inf
        member.health.next_check_at = ceil(member.next_default_route_check_at) if is_route_checked else inf
