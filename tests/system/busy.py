"""Keep some open connections busy, so that they are in the flow cache when an event starts."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import replace

from tests.system.deployment import Deployment
from tests.system.matrix import OWNER, Case, Cell, Client, Event, Phase, Target, Traffic
from tests.system.model import is_answered
from tests.system.prober import connection_id
from weave.features.flows.cache.controller import reason_unsupported

LOCAL = Cell(Client.C1, Target.SERVICE, Traffic.UDP, 4, backend=1)
"""Stays within h1, so it can be cached in every setup."""
CELLS = (
    LOCAL,
    Cell(Client.C1, Target.ADDRESS, Traffic.STREAM, 6, backend=1),
    Cell(Client.C1, Target.SERVICE, Traffic.UDP, 6, backend=2),
    Cell(Client.C3, Target.SERVICE, Traffic.STREAM, 4, backend=2),
)


@contextmanager
def cached_connections(site: Deployment, event: Event, held: Collection[Case]) -> Iterator[None]:
    """Send packets on some of the held connections. The block starts when the flow cache of h1 forwards packets.

    A TCP connection that the event ends stays silent, because sending would change how the connection ends.
    """
    before = site.lab.report(OWNER)["FlowCache"]
    assert before["Enabled"] == (not site.setup.no_flow_cache and not reason_unsupported()), before
    cells = [
        case.cell
        for case in held
        if before["Enabled"]
        and case.cell in CELLS
        and (
            case.cell.traffic is Traffic.UDP
            or is_answered(Case(site.setup, event, replace(case.cell, phase=Phase.OPEN)))
        )
    ]
    clients = sorted({cell.client for cell in cells})
    for client in clients:
        site.agents[client].call("keep_busy", [connection_id(cell) for cell in cells if cell.client is client])
    if LOCAL in cells:
        site.wait(OWNER, lambda report: report["FlowCache"]["Packets"] > before["Packets"], "no flow is cached")
    yield
    for client in clients:
        site.agents[client].call("keep_busy", [])
