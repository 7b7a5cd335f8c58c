"""Keep the reply routes (`ruleset`) in the local backends that must see the IPs of their external clients."""

import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial

import trio

from weave.api.control import ContainerAttachment
from weave.api.text.ids import short_id
from weave.api.traffic.services import ServicePort
from weave.controllers.component import Component
from weave.controllers.containers.namespaces import ContainerNamespace, ManagedNamespaces, raise_first_failure
from weave.controllers.networks.registry import DOCKER_PREFIX
from weave.errors import LocalError, WeaveError
from weave.logs import fields
from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.net.containers.namespace_state import DEFAULT_DESTINATION, NamespaceRoute, NamespaceScope, NamespaceState
from weave.net.host.namespace import namespace
from weave.nft.header_rewrites import FORBIDDEN, can_rewrite_headers
from weave.nft.hooks import REPLY_SOURCE
from weave.nft.routing import FIRST_REPLY_TABLE
from weave.system.reconciler import Reconciler
from weave.ticks import ALIGNMENT_S
from weave.traffic.services.gossip import Service
from weave.traffic.services.replies.ruleset import (
    PRIORITIES,
    PublishedAddress,
    TargetPorts,
    choose_gateway,
    reply_rules,
    reply_source_table,
)

log = logging.getLogger("weave.services")

START_POLL_INTERVAL_S = 0.2
"""How often a backend is checked while its runtime has not yet moved the interface into the container."""

LocalBackend = tuple[ContainerAttachment, IPAddress, Sequence[ServicePort]]
"""An interface, its address that is a backend, and the ports of the service."""
_PortsByAttachment = dict[ContainerAttachment, dict[IPInterface, set[TargetPorts]]]


class ReplyRouteState(Enum):
    """Whether a backend has reply routes."""

    NONE = auto()
    ADOPTED = auto()
    """The backend keeps the rules of the previous router process, which may have added none."""
    MANAGED = auto()
    """The backend has its rules, or is about to get them."""


def select_backends(backends: Iterable[tuple[ContainerAttachment, IPAddress, Service]]) -> list[LocalBackend]:
    """Return the backends that need reply routes."""
    return [
        (attachment, ip, service.spec.ports)
        for attachment, ip, service in backends
        if service.spec.publish_hosts or _needs_routes_for_external_ip(attachment, ip, service)
    ]


def _needs_routes_for_external_ip(attachment: ContainerAttachment, ip: IPAddress, service: Service) -> bool:
    """Docker sets the default route in its networks. Elsewhere, the user chooses SNAT or not by the default route."""
    return (
        (attachment.network or "").startswith(DOCKER_PREFIX)
        and any(vip.version == ip.version for vip in service.external_ips)
        and (all(port.protocol == "tcp" for port in service.spec.ports) or _can_set_udp_source(attachment))
    )


def _can_set_udp_source(attachment: ContainerAttachment) -> bool:
    """A container that has no namespace yet counts as its host. Its start selects the backends again."""
    if attachment.netns is not None:
        with suppress(WeaveError), namespace(attachment.netns) as descriptor:
            return can_rewrite_headers(descriptor)
    return can_rewrite_headers()


class ReplyRouteController:
    """Requests the ip rules, the routing tables and the table `weave_reply_source` in local containers."""

    def __init__(
        self,
        container_ranges: Collection[IPNetwork],
        bridge_addresses: Callable[[], Collection[IPInterface]],
        adoptable_attachments: Callable[[], Collection[ContainerAttachment]],
        internal_networks: Callable[[], Collection[str]] = tuple,
    ) -> None:
        """`adoptable_attachments` returns the containers that may have rules of the previous router process."""
        self._container_ranges = container_ranges
        self._bridge_addresses = bridge_addresses
        self._adoptable_attachments = adoptable_attachments
        self._internal_networks = internal_networks
        self._backends: Sequence[LocalBackend] = ()
        self._adopted_macs = frozenset[str]()
        self._warned_macs: set[str] = set()
        """The backends for which the log says that their UDP replies keep their source."""
        self._is_synced = False
        self._namespaces = ManagedNamespaces(NamespaceScope(tables=[REPLY_SOURCE], rule_priorities=PRIORITIES))
        self.reconciler = Reconciler(
            "published-ports-replies",
            self._reconcile,
            impact="a backend cannot reply to the clients of published ports and external IPs",
        )

    @property
    def component(self) -> Component:
        """Return the task and the handlers that the router runs for reply routes."""
        return Component(
            name="reply routes", restore_state=self.adopt, tasks=(self.reconciler.run,), on_reset=self._remove_all
        )

    async def adopt(self) -> None:
        """Take over the rules of the previous router process. They stay unchanged until `mark_synced`."""
        attachments = self._adoptable_attachments()
        self._namespaces.adopt(attachments)
        self._adopted_macs = frozenset(attachment.mac for attachment in attachments)

    def mark_synced(self) -> None:
        """Start to apply the backends, because the router now knows all services."""
        if not self._is_synced:
            self._is_synced = True
            self.reconciler.trigger()

    def set_backends(self, backends: Sequence[LocalBackend]) -> None:
        """Replace the backends that need reply routes."""
        if backends != self._backends:
            self._backends = backends
            self.reconciler.trigger()

    def state_of(self, attachment: ContainerAttachment, ip: IPAddress, ports: Sequence[ServicePort]) -> ReplyRouteState:
        """Return the state of a backend's reply routes."""
        if (attachment, ip, ports) not in self._backends:
            return ReplyRouteState.NONE
        is_adopted = attachment.mac in self._adopted_macs and not self._is_synced
        return ReplyRouteState.ADOPTED if is_adopted else ReplyRouteState.MANAGED

    async def _remove_all(self) -> None:
        self._backends = ()
        self._is_synced = True
        try:
            await self.reconciler.reconcile_now()
        except WeaveError as exc:
            log.warning("cannot remove the reply routes of backends", extra=fields(reason=exc))

    async def _reconcile(self) -> None:
        if not self._is_synced:
            return
        ports = _group_ports(self._backends)
        self._warned_macs &= {attachment.mac for attachment in ports}
        errors = await self._namespaces.sync(ports, partial(self._desired_state, ports))
        if ports:
            self.reconciler.trigger_at((trio.current_time() // ALIGNMENT_S + 1) * ALIGNMENT_S)
        if any(isinstance(error, LocalError) for error in errors.values()):
            self.reconciler.trigger_at(trio.current_time() + START_POLL_INTERVAL_S)
        raise_first_failure(errors)

    async def _desired_state(self, ports: _PortsByAttachment, netns: ContainerNamespace) -> NamespaceState:
        internal = self._internal_networks()
        ifindexes = {
            PublishedAddress(
                address, attachment.mac, gateway, frozenset(targets), attachment.network_name in internal
            ): netns.require_link(attachment).index
            for attachment in netns.attachments
            for address, targets in ports[attachment].items()
            if (gateway := choose_gateway(address, self._bridge_addresses())) is not None
        }
        backends = sorted(ifindexes, key=lambda backend: backend.address.ip.packed)
        can_set_udp_source = can_rewrite_headers(netns.descriptor)
        if not can_set_udp_source and any(protocol == "udp" for backend in backends for protocol, *_ in backend.ports):
            self._warn_of_udp_source(netns.attachments[0])
        source_table = reply_source_table(backends, can_set_udp_source=can_set_udp_source)
        return NamespaceState(
            tables=[] if source_table is None else [source_table],
            rules=[*reply_rules(backends, self._container_ranges)],
            routes=[
                NamespaceRoute(
                    table,
                    DEFAULT_DESTINATION[backend.address.version],
                    ifindexes[backend],
                    backend.gateway,
                    is_on_link=True,
                )
                for table, backend in enumerate(backends, FIRST_REPLY_TABLE)
            ],
        )

    def _warn_of_udp_source(self, attachment: ContainerAttachment) -> None:
        if attachment.mac not in self._warned_macs:
            self._warned_macs.add(attachment.mac)
            log.warning(
                "a published UDP port works only if its server replies from the container's weave IP; bind that IP",
                extra=fields(container=short_id(attachment.container), reason=FORBIDDEN),
            )


def _group_ports(backends: Iterable[LocalBackend]) -> _PortsByAttachment:
    # Two services may have different versions of one attachment, but each address needs exactly one routing table.
    attachments_by_mac: dict[str, ContainerAttachment] = {}
    grouped: _PortsByAttachment = {}
    for attachment, ip, ports in backends:
        address = next(address for address in attachment.addresses if address.ip == ip)
        ports_by_address = grouped.setdefault(attachments_by_mac.setdefault(attachment.mac, attachment), {})
        ports_by_address.setdefault(address, set()).update(
            (port.protocol, port.target_port, port.target_port + port.port_count - 1) for port in ports
        )
    return grouped
