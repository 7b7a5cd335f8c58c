"""Describe the reply routes (`ruleset`) that the local backends of published services need in their namespaces."""

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial

import trio

from weave.api.control import ContainerAttachment
from weave.api.services import ServicePort
from weave.controllers.containers.namespaces import ContainerNamespace, ManagedNamespaces, raise_first_failure
from weave.errors import LocalError
from weave.features.traffic.services.publish.ruleset import (
    PRIORITIES,
    PublishedAddress,
    TargetPorts,
    choose_gateway,
    reply_rules,
    reply_source_table,
)
from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.net.containers.namespace_state import DEFAULT_DESTINATION, NamespaceRoute, NamespaceScope, NamespaceState
from weave.nft import runner as nft
from weave.nft.hooks import REPLY_SOURCE
from weave.nft.routing import FIRST_REPLY_TABLE
from weave.system.reconciler import Reconciler
from weave.ticks import ALIGNMENT_S

START_POLL_INTERVAL_S = 0.2
"""How often a backend is checked while its runtime has not yet moved the interface into the container."""

LocalBackend = tuple[ContainerAttachment, IPAddress, Sequence[ServicePort]]
"""An interface, its address that is a backend, and the ports of the service."""
_PortsByAttachment = dict[ContainerAttachment, dict[IPInterface, set[TargetPorts]]]


class ReplyRouteController:
    """Requests the ip rules, the routing tables and the table `weave_replies` in local containers."""

    def __init__(
        self, container_ranges: Collection[IPNetwork], bridge_addresses: Callable[[], Collection[IPInterface]]
    ) -> None:
        self._container_ranges = container_ranges
        self._bridge_addresses = bridge_addresses
        self._backends: Sequence[LocalBackend] | None = None
        """None while the rules of the previous router process must stay unchanged."""
        self._namespaces = ManagedNamespaces(NamespaceScope(tables=[REPLY_SOURCE], rule_priorities=PRIORITIES))
        self.reconciler = Reconciler(
            "published-ports-replies",
            self._reconcile,
            impact="a backend cannot reply to the clients of published ports",
        )

    def adopt(self, attachments: Iterable[ContainerAttachment]) -> None:
        """Assume that the previous router process has added rules to these containers."""
        self._namespaces.adopt(attachments)

    def set_backends(self, backends: Sequence[LocalBackend]) -> None:
        """Replace the local backends of all published services."""
        if backends != self._backends:
            self._backends = backends
            self.reconciler.trigger()

    async def remove_all(self) -> None:
        """Remove the rules from all containers."""
        self._backends = ()
        await self.reconciler.reconcile_now()

    async def _reconcile(self) -> None:
        if self._backends is None:
            return
        ports = _group_ports(self._backends)
        errors = await self._namespaces.sync(ports, partial(self._desired_state, ports))
        if ports:
            self.reconciler.trigger_at((trio.current_time() // ALIGNMENT_S + 1) * ALIGNMENT_S)
        if any(isinstance(error, LocalError) for error in errors.values()):
            self.reconciler.trigger_at(trio.current_time() + START_POLL_INTERVAL_S)
        raise_first_failure(errors)

    async def _desired_state(self, ports: _PortsByAttachment, netns: ContainerNamespace) -> NamespaceState:
        ifindexes = {
            PublishedAddress(address, attachment.mac, gateway, frozenset(targets)): netns.require_link(attachment).index
            for attachment in netns.attachments
            for address, targets in ports[attachment].items()
            if (gateway := choose_gateway(address, self._bridge_addresses())) is not None
        }
        backends = sorted(ifindexes, key=lambda backend: backend.address.ip.packed)
        # Recent kernels forbid header rewrites in a user namespace.
        source_table = None if nft.is_in_user_namespace() else reply_source_table(backends)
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
