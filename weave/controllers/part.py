"""`Part`: the interface between the router and each controller or feature.

A part lists its tasks, the gossip channels and messages that it handles, and its metrics and warnings. The router
only iterates over the parts, and knows nothing else about them.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from operator import attrgetter
from typing import Any

import trio

from weave.addresses import IPAddress
from weave.api.check import FindingReport
from weave.api.report import EndpointReport, NameReport, Report
from weave.api.samples import Metric, Sample, SampleKind
from weave.api.trace import StepReport
from weave.api.virtual_servers import VirtualServer
from weave.mesh.gossip.entries import ChannelChange
from weave.names import PeerName
from weave.system.reconciler import running_reconcilers
from weave.wire import Plain


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """A controller or feature as the router sees it: tasks, event handlers, metrics and warnings."""

    name: str
    recover: Callable[[], Awaitable[None]] | None = None
    """Loads the stored state after a restart. The parts recover one at a time."""
    tasks: tuple[Callable[..., Awaitable[Any]], ...] = ()
    """Started in this order by `nursery.start`, once all parts have recovered."""
    leave: Callable[[], Awaitable[None]] | None = None
    """Called during a graceful shutdown, while the mesh is still connected."""
    channels: Mapping[str, Callable[[Sequence[ChannelChange]], None]] = field(default_factory=dict)
    """The handlers of changed gossip entries, by channel."""
    messages: Mapping[str, Callable[[PeerName, bytes], None]] = field(default_factory=dict)
    """The handlers of messages from other peers, by kind."""
    features: Mapping[str, Plain] = field(default_factory=dict)
    """The capabilities that this host advertises, so that peers know whether it supports and enables the part."""
    peers_changed: Callable[[frozenset[PeerName]], None] | None = None
    """Called with all reachable peers after a change."""
    metrics: Callable[[], Iterable[Metric]] = tuple
    warnings: Callable[[], Iterable[str]] = tuple
    """The warnings that `weave status` shows."""
    findings: Callable[[], Iterable[FindingReport]] = tuple
    """The findings that `weave check` shows in addition to the warnings."""
    virtual_servers: Callable[[], Iterable[VirtualServer]] = tuple
    """The service IPs and VIPs that `weave check` probes."""
    explain: Callable[[EndpointReport | None, IPAddress], Iterable[StepReport]] = lambda _client, _destination: ()
    """Why this part keeps a client from reaching an address. The client is None if it is outside the weave network.

    `weave check` calls it after a probe has failed, and searches for other causes only if no part has a reason."""
    resolve: Callable[[str], Iterable[IPAddress]] = lambda _fqdn: ()
    """The addresses of a name in the weave domain that the report does not list, as a destination of `weave check`."""
    locate: Callable[[IPAddress], EndpointReport | None] = lambda _address: None
    """The endpoint of an address that the report does not list. `weave check` counts its probes on that host."""
    refused: Callable[[], Counter[str]] = Counter
    """Number of refused entries and messages of other peers, by reason."""


class Parts:
    """Dispatches events to the router's components (`Part`), and collects their metrics and warnings."""

    def __init__(self, parts: Sequence[Part]) -> None:
        """`parts` lists the router's components in start-up order."""
        self.parts = tuple(parts)
        self._channels: dict[str, list[Callable[[Sequence[ChannelChange]], None]]] = {}
        self._messages: dict[str, Callable[[PeerName, bytes], None]] = {}
        for part in parts:
            for channel, handle in part.channels.items():
                self._channels.setdefault(channel, []).append(handle)
            if self._messages.keys() & part.messages.keys():
                raise ValueError(f"{part.name} handles the same message kind as another component")
            self._messages |= part.messages

    async def leave(self) -> None:
        """Run the graceful shutdown of all components concurrently."""
        async with trio.open_nursery() as nursery:
            for part in self.parts:
                if part.leave is not None:
                    nursery.start_soon(part.leave)

    def entries_changed(self, channel: str, changes: Sequence[ChannelChange]) -> None:
        """Dispatch changed gossip entries by channel. Ignore unknown channels, which newer versions may have."""
        for handle in self._channels.get(channel, ()):
            handle(changes)

    def message(self, kind: str, source: PeerName, payload: bytes) -> None:
        """Dispatch a peer's message to its handler. Ignore unknown message kinds, which newer versions may send."""
        handle = self._messages.get(kind)
        if handle is not None:
            handle(source, payload)

    def peers_changed(self, reachable: frozenset[PeerName]) -> None:
        """Notify all components of the reachable peers."""
        for part in self.parts:
            if part.peers_changed is not None:
                part.peers_changed(reachable)

    def features(self) -> dict[str, Plain]:
        """Return the capabilities that the components advertise to peers."""
        return {name: value for part in self.parts for name, value in part.features.items()}

    def metrics(self) -> list[Metric]:
        """Return the metrics of all components and of all running reconcilers."""
        return [*(metric for part in self.parts for metric in part.metrics()), *_reconciler_metrics()]

    def warnings(self) -> list[str]:
        """Return the warnings of all components, and the last error of each failing reconciler."""
        errors = [reconciler.error for reconciler in running_reconcilers() if reconciler.error is not None]
        return list(dict.fromkeys([*(text for part in self.parts for text in part.warnings()), *errors]))

    def findings(self) -> list[FindingReport]:
        """Return the findings of all components for `weave check`."""
        return [item for part in self.parts for item in part.findings()]

    def virtual_servers(self) -> list[VirtualServer]:
        """Return the service IPs and VIPs of all components."""
        return [item for part in self.parts for item in part.virtual_servers()]

    def imported_at(self, address: IPAddress) -> VirtualServer | None:
        """Return the imported service that has this ClusterSet IP, if any. The status report lists no such services."""
        return next((item for item in self.virtual_servers() if item.is_imported and item.address == address), None)

    def explain(self, client: EndpointReport | None, destination: IPAddress) -> list[StepReport]:
        """Ask each component why a client cannot reach `destination`, and return all their explanations."""
        return [item for part in self.parts for item in part.explain(client, destination)]

    def locate(self, address: IPAddress) -> EndpointReport | None:
        """Return the endpoint of an address that the status report does not list; None if no component knows one."""
        return next(filter(None, (part.locate(address) for part in self.parts)), None)

    def with_name(self, report: Report, name: str) -> Report:
        """Return the status report, extended with the addresses to which the router's components resolve `name`.

        `name` may omit the weave domain. A report that already has a DNS record for `name` is returned unchanged.
        """
        dns = report["DNS"]
        if dns is None:
            return report
        fqdn = f"{name.lower().rstrip('.')}.".removesuffix(f".{dns['Domain']}").rstrip(".") + f".{dns['Domain']}"
        if any(row["Hostname"] == fqdn for row in dns["Entries"]):
            return report
        rows = [
            NameReport(Hostname=fqdn, Origin="", ContainerID="", Address=str(address), Reachable=True)
            for part in self.parts
            for address in part.resolve(fqdn)
        ]
        return {**report, "DNS": {**dns, "Entries": [*dns["Entries"], *rows]}}

    def refused(self) -> Counter[str]:
        """Return the counts of rejected gossip entries and peer messages, by reason."""
        return sum((part.refused() for part in self.parts), Counter[str]())


def _reconciler_metrics() -> Iterator[Sample]:
    """Yield the metrics of the reconcile loops, labelled by name. The counts of loops with the same name are summed."""
    for name, group in groupby(sorted(running_reconcilers(), key=attrgetter("name")), key=attrgetter("name")):
        reconcilers, labels = list(group), (("reconciler", name),)
        yield Sample(
            "weave_reconcile_passes_total",
            "Reconcile passes.",
            SampleKind.COUNTER,
            sum(each.passes for each in reconcilers),
            labels,
        )
        yield Sample(
            "weave_reconcile_failures_total",
            "Reconcile passes that failed.",
            SampleKind.COUNTER,
            sum(each.failures for each in reconcilers),
            labels,
        )
        yield Sample(
            "weave_reconcile_failing",
            "1 if the last reconcile pass failed, otherwise 0.",
            SampleKind.GAUGE,
            int(any(each.error is not None for each in reconcilers)),
            labels,
        )
