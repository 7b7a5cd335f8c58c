"""`Component`: the interface between the router and each controller or feature.

A component lists its tasks, the gossip channels and messages that it handles, its API operations, report rows,
metrics and warnings. The router only iterates over the components, and knows nothing else about them.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum, auto
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import Any

import trio

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.site_proxies import LocalProxy
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.api.monitoring.samples import Metric, Sample, SampleKind
from weave.api.report import EndpointReport, FeatureRows
from weave.api.server.operations import Operation
from weave.api.traffic.services import ServicePort
from weave.hooks import AsyncHook, Hook, QueryHook
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.handshake.reasons import Refusal, RefusalReason
from weave.mesh.service import AuthenticatedPeer
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.system.reconciler import running_reconcilers
from weave.wire import Plain


class Stage(IntEnum):
    """When a component restores its state and starts. The components of one stage start in the order of their list."""

    BEFORE_MESH = auto()
    MESH = auto()
    """The disk, IPAM, DNS and the mesh. They run before the later stages restore their state."""
    BEFORE_CONTAINERS = auto()
    CONTAINERS = auto()
    FEATURES = auto()
    LINKS = auto()
    AFTER_LINKS = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckInputs:
    """What a component contributes to `weave check` and `weave trace`, besides its warnings."""

    findings: Callable[[], Iterable[Finding]] = tuple
    """The findings that `weave check` shows in addition to the warnings."""
    inspect_containers: Callable[[], Awaitable[Sequence[Finding]]] | None = None
    """Reads further findings from the namespaces of local containers."""
    query_findings: Callable[[], Awaitable[Sequence[Finding]]] | None = None
    """Asks other processes or hosts for further findings about this host, for `weave check`."""
    virtual_servers: Callable[[], Iterable[VirtualServer]] = tuple
    """The service IPs and VIPs that `weave check` probes."""
    published_ports: Callable[[], Iterable[tuple[str, ServicePort]]] = tuple
    """The ports that this host publishes on its own addresses, each with the name of its service."""
    local_proxies: Callable[[], Iterable[LocalProxy]] = tuple
    """The reverse proxies on this host, with the sites that `weave check` requests."""
    explain_unreachable: Callable[[EndpointReport | None, IPAddress, str], Iterable[Finding]] = (
        lambda _client, _destination, _service: ()
    )
    """Why this component keeps a client from reaching an address. A client outside the weave network is None.

    The last argument names the probed service, because services can share an address; it is empty if there is none.
    `weave check` calls it after a probe has failed, and searches for other causes only if no component has a reason."""
    resolve_name: Callable[[str], Iterable[IPAddress]] = lambda _fqdn: ()
    """The addresses of a name in the weave domain that the report does not list, as a destination of `weave check`."""
    find_endpoint: Callable[[IPAddress], EndpointReport | None] = lambda _address: None
    """The endpoint of an address that the report does not list. `weave check` counts its probes on that host."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Component:
    """A controller or feature as the router sees it: tasks, event handlers, metrics and warnings."""

    name: str
    stage: Stage | None = None
    """By default, the stage of the enclosing component, or else `Stage.FEATURES`."""
    parts: Sequence[Component] = ()
    """The components that this component consists of, in start-up order."""
    api_operations: Sequence[Operation] = ()
    report_rows: Callable[[], FeatureRows] = FeatureRows
    """The keys that this component adds to the status report, with their values."""
    restore_state: Callable[[], Awaitable[None]] | None = None
    """Loads the stored state after a restart. The components recover one at a time."""
    tasks: tuple[Callable[..., Awaitable[Any]], ...] = ()
    """Started in this order by `nursery.start`, once all components have recovered."""
    wait_until_published: Callable[[], Awaitable[None]] | None = None
    """Returns once the component has replaced the gossip entries of the previous router process."""
    prepare_stop: Callable[[bool], None] | None = None
    """Chooses what stays with this host while no router runs. The argument is whether the router will start again."""
    on_graceful_shutdown: Callable[[], Awaitable[None]] | None = None
    """Called during a graceful shutdown, while the mesh is still connected."""
    on_reset: Callable[[], Awaitable[None]] | None = None
    """Called after the graceful shutdown, if the host leaves the network."""
    gossip_handlers: Mapping[str, Callable[[Sequence[ChannelChange]], None]] = field(default_factory=dict)
    """The handlers of changed gossip entries, by channel."""
    message_handlers: Mapping[str, Callable[[PeerName, bytes], None]] = field(default_factory=dict)
    """The handlers of messages from other peers, by kind."""
    capabilities: Mapping[str, Plain] = field(default_factory=dict)
    """The capabilities that this host advertises, so that peers know whether it supports and enables the component."""
    on_peers_changed: Callable[[frozenset[PeerName]], None] | None = None
    """Called with all reachable peers after a change."""
    peer_refusal_reason: Callable[[AuthenticatedPeer], RefusalReason | Refusal | None] | None = None
    """Returns the reason to refuse a peer's control connection. The first reason in start-up order is sent."""
    on_containers_changed: Callable[[], None] | None = None
    """Called when a local container has been attached, changed or detached."""
    before_attach: Callable[[ContainerAttachment], Awaitable[None]] | None = None
    """Awaited before a container is connected, or gets more addresses."""
    prepare_container: Callable[[ContainerAttachment], Awaitable[None]] | None = None
    """Awaited when a container has its interface, before the container is used."""
    metrics: Callable[[], Iterable[Metric]] = tuple
    warnings: Callable[[], Iterable[Finding]] = tuple
    """The warnings that `weave status` and `weave check` show."""
    check: CheckInputs = field(default_factory=CheckInputs)
    rejected_message_counts: Callable[[], Counter[str]] = Counter
    """Number of refused entries and messages of other peers, by reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Feature[T](Component):
    """A component whose controller is a dependency of other features or of the control API."""

    controller: T


def in_start_order(components: Iterable[Component]) -> list[tuple[Stage, Component]]:
    """Return the components and all their parts, each with its stage."""

    def walk(component: Component, default: Stage) -> Iterator[tuple[Stage, Component]]:
        stage = component.stage or default
        yield stage, component
        for part in component.parts:
            yield from walk(part, stage)

    return sorted((entry for component in components for entry in walk(component, Stage.FEATURES)), key=itemgetter(0))


class ComponentRegistry:
    """Dispatches events to the router's components (`Component`), and collects their metrics and warnings."""

    def __init__(self, components: Sequence[Component] = ()) -> None:
        self.components: list[Component] = []
        self.on_peers_changed = Hook[[frozenset[PeerName]]]()
        self.peer_refusal_reason = QueryHook[[AuthenticatedPeer], RefusalReason | Refusal]()
        self.on_containers_changed = Hook[[]]()
        self.before_attach = AsyncHook[[ContainerAttachment]]()
        self.prepare_container = AsyncHook[[ContainerAttachment]]()
        self._gossip_handlers: dict[str, list[Callable[[Sequence[ChannelChange]], None]]] = {}
        self._message_handlers: dict[str, Callable[[PeerName, bytes], None]] = {}
        for component in components:
            self.add(component)

    def add(self, component: Component) -> None:
        """Register a component, and subscribe its handlers. Register the components in start-up order."""
        if self._message_handlers.keys() & component.message_handlers.keys():
            raise ValueError(f"{component.name} handles the same message kind as another component")
        self.components.append(component)
        self._message_handlers |= component.message_handlers
        for channel, handle in component.gossip_handlers.items():
            self._gossip_handlers.setdefault(channel, []).append(handle)
        if component.on_peers_changed is not None:
            self.on_peers_changed.subscribe(component.on_peers_changed)
        if component.peer_refusal_reason is not None:
            self.peer_refusal_reason.subscribe(component.peer_refusal_reason)
        if component.on_containers_changed is not None:
            self.on_containers_changed.subscribe(component.on_containers_changed)
        if component.before_attach is not None:
            self.before_attach.subscribe(component.before_attach)
        if component.prepare_container is not None:
            self.prepare_container.subscribe(component.prepare_container)

    async def wait_until_published(self) -> None:
        """Wait until all components have replaced the gossip entries of the previous router process."""
        for wait in [component.wait_until_published for component in self.components]:
            if wait is not None:
                await wait()

    def prepare_stop(self, *, is_restart: bool) -> None:
        """Let all components choose what stays with this host while no router runs."""
        for component in self.components:
            if component.prepare_stop is not None:
                component.prepare_stop(is_restart)

    async def reset(self) -> None:
        """Notify all components that this host leaves the network."""
        for component in self.components:
            if component.on_reset is not None:
                await component.on_reset()

    async def shut_down_gracefully(self) -> None:
        """Run the graceful shutdown of all components concurrently."""
        async with trio.open_nursery() as nursery:
            for component in self.components:
                if component.on_graceful_shutdown is not None:
                    nursery.start_soon(component.on_graceful_shutdown)

    def dispatch_gossip_changes(self, channel: str, changes: Sequence[ChannelChange]) -> None:
        """Dispatch changed gossip entries by channel. Ignore unknown channels, which newer versions may have."""
        for handle in self._gossip_handlers.get(channel, ()):
            handle(changes)

    def dispatch_message(self, kind: str, source: PeerName, payload: bytes) -> None:
        """Dispatch a peer's message to its handler. Ignore unknown message kinds, which newer versions may send."""
        handle = self._message_handlers.get(kind)
        if handle is not None:
            handle(source, payload)

    def capabilities(self) -> dict[str, Plain]:
        """Return the capabilities that the components advertise to peers."""
        return {name: value for component in self.components for name, value in component.capabilities.items()}

    def metrics(self) -> list[Metric]:
        """Return the metrics of all components and of all running reconcilers."""
        return [*(metric for component in self.components for metric in component.metrics()), *_reconciler_metrics()]

    def api_operations(self) -> list[Operation]:
        """Return the API operations of all components."""
        return [operation for component in self.components for operation in component.api_operations]

    def report_rows(self) -> FeatureRows:
        """Return the keys that the components add to the status report, with their values."""
        rows = FeatureRows()
        for component in self.components:
            rows |= component.report_rows()
        return rows

    def warnings(self) -> list[Finding]:
        """Return the warnings of all components, and the last error of each failing reconciler, without duplicates."""
        warnings = [warning for component in self.components for warning in component.warnings()]
        warnings += [
            codes.RECONCILE_FAILED.finding(message=reconciler.error)
            for reconciler in running_reconcilers()
            if reconciler.error is not None
        ]
        unique: dict[str, Finding] = {}
        for warning in warnings:
            unique.setdefault(warning.text, warning)
        return list(unique.values())

    def check_only_findings(self) -> list[Finding]:
        """Return the findings of all components for `weave check`."""
        return [finding for component in self.components for finding in component.check.findings()]

    async def inspect_containers(self) -> list[Finding]:
        """Return the findings for which the components enter the local containers."""
        inspections = [component.check.inspect_containers for component in self.components]
        return [finding for inspect in inspections if inspect is not None for finding in await inspect()]

    async def query_findings(self) -> list[Finding]:
        """Return the findings for which the components ask other processes or hosts."""
        queries = [component.check.query_findings for component in self.components]
        return [finding for query in queries if query is not None for finding in await query()]

    def virtual_servers(self) -> list[VirtualServer]:
        """Return the service IPs and VIPs of all components."""
        return [server for component in self.components for server in component.check.virtual_servers()]

    def published_ports(self) -> list[tuple[str, ServicePort]]:
        """Return the ports that this host publishes for services."""
        return [port for component in self.components for port in component.check.published_ports()]

    def local_proxies(self) -> list[LocalProxy]:
        """Return the reverse proxies on this host."""
        return [proxy for component in self.components for proxy in component.check.local_proxies()]

    def find_imported_service(self, address: IPAddress) -> VirtualServer | None:
        """Return the imported service that has this ClusterSet IP, if any. The status report lists no such services."""
        return next(
            (server for server in self.virtual_servers() if server.is_clusterset_ip and server.address == address), None
        )

    def explain_unreachable(
        self, client: EndpointReport | None, destination: IPAddress, service: str = ""
    ) -> list[Finding]:
        """Ask each component why a client cannot reach `destination`, and return all their explanations."""
        return [
            step
            for component in self.components
            for step in component.check.explain_unreachable(client, destination, service)
        ]

    def find_endpoint(self, address: IPAddress) -> EndpointReport | None:
        """Return the endpoint of an address that the status report does not list; None if no component knows one."""
        return next(filter(None, (component.check.find_endpoint(address) for component in self.components)), None)

    def resolve_name(self, fqdn: str) -> list[IPAddress]:
        """Return the addresses of a name in the weave domain that the status report does not list."""
        return [address for component in self.components for address in component.check.resolve_name(fqdn)]

    def rejected_message_counts(self) -> Counter[str]:
        """Return the counts of rejected gossip entries and peer messages, by reason."""
        return sum((component.rejected_message_counts() for component in self.components), Counter[str]())


async def restore_component_states(components: Sequence[Component]) -> None:
    """Load the stored state of the components, one at a time."""
    for component in components:
        if component.restore_state is not None:
            await component.restore_state()


async def start_component_tasks(nursery: trio.Nursery, components: Sequence[Component]) -> None:
    """Start the tasks of the components in order; return once all are ready."""
    for component in components:
        for task in component.tasks:
            await nursery.start(task)


def _reconciler_metrics() -> Iterator[Sample]:
    """Yield the metrics of the reconcile loops, labelled by name. The counts of loops with the same name are summed."""
    for name, group in groupby(sorted(running_reconcilers(), key=attrgetter("name")), key=attrgetter("name")):
        reconcilers = list(group)
        labels = (("reconciler", name),)
        yield Sample(
            "weave_reconcile_passes_total",
            "Reconcile passes.",
            SampleKind.COUNTER,
            sum(reconciler.reconcile_count for reconciler in reconcilers),
            labels,
        )
        yield Sample(
            "weave_reconcile_failures_total",
            "Reconcile passes that failed.",
            SampleKind.COUNTER,
            sum(reconciler.failure_count for reconciler in reconcilers),
            labels,
        )
        yield Sample(
            "weave_reconcile_failing",
            "1 if the last reconcile pass failed, otherwise 0.",
            SampleKind.GAUGE,
            int(any(reconciler.error is not None for reconciler in reconcilers)),
            labels,
        )
