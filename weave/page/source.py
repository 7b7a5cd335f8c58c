"""The queries through which the web UI reads the router."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from weave.api.diagnosis.check import CheckReport
from weave.api.monitoring.flows import FlowQuery, FlowsReport
from weave.api.networks import NetworkReport
from weave.api.report import Report


@dataclass(frozen=True, slots=True, kw_only=True)
class PageSource:
    """Everything that the web UI can ask the router."""

    report: Callable[[], Report]
    network_reports: Callable[[], Sequence[NetworkReport]]
    flows_report: Callable[[FlowQuery], Awaitable[FlowsReport]]
    check_network: Callable[[], Awaitable[CheckReport]]
    check_path: Callable[[str, str, str | None], Awaitable[CheckReport]]
    """Checks the path from a source to a destination and a port, and repairs nothing."""
    policies_selecting_ip: Callable[[str], Awaitable[Sequence[object] | None]]
    """Returns None if weave-npc does not run on this host."""
