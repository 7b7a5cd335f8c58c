"""The data feeds of the web UI, each with its own refresh interval. All viewers share the same data.

feed    content
report  hosts, containers, addresses and names, as this router knows them
hosts   sent instead of `report` if only the hosts' measurements have changed
flows   recent connections on all hosts
pairs   the same connections in the compact form that the web UI reads; sent instead of `flows` on request
check   the findings of `weave check`
"""

import json
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field

import trio

from weave.api.codes import advised_router_option
from weave.api.diagnosis.check import FindingReport
from weave.api.monitoring.flows import FlowEndpointReport, FlowQuery, FlowReport, FlowsReport, quota_owner_of_flow
from weave.api.monitoring.workloads import workload_of_flow_endpoint
from weave.config.advice import config_command_hint
from weave.defaults import DEFAULT_SOCKET
from weave.errors import WeaveError
from weave.model.quota import order_by_quota
from weave.page.overview import OverviewRenderer
from weave.page.source import PageSource

MAX_FLOWS = 2000
"""The maximum number of flows in a `flows` event. Denied flows are listed first."""
CHECK_INTERVAL_S = 15.0
"""A check sends a request to each site, which applications log. A change of a host's state starts a check at once."""


@dataclass(frozen=True, slots=True)
class SectionData:
    """The cached data of one section of the web UI."""

    json_text: str
    """The data as one line of JSON. The same string object is reused until the data changes."""
    hosts_json: str = ""
    """The hosts as JSON, which are sent alone if nothing else has changed."""


@dataclass(slots=True)
class WebUiSection:
    """One section of the web UI, with its cached data."""

    read_data: Callable[[], Awaitable[SectionData]]
    refresh_interval_s: float
    is_outdated: Callable[[], bool] = lambda: False
    data: SectionData = field(default_factory=lambda: SectionData(""))
    last_read_at: float = float("-inf")
    lock: trio.Lock = field(default_factory=trio.Lock)

    async def latest_data(self) -> SectionData:
        """Return the cached data; refresh the data first if it is older than the refresh interval."""
        async with self.lock:
            if self.is_outdated() or trio.current_time() >= self.last_read_at + self.refresh_interval_s:
                try:
                    self.data = await self.read_data()
                except WeaveError as exc:
                    self.data = SectionData(to_json({"Error": str(exc)}))
                self.last_read_at = trio.current_time()
            return self.data


def build_web_ui_sections(router: PageSource) -> Mapping[str, WebUiSection]:
    """Return the sections of a router's web UI."""
    overview = OverviewRenderer(to_json)

    async def report() -> SectionData:
        return SectionData(*overview.render(router.report(), router.network_reports(), time.time()))

    async def flows() -> SectionData:
        flows_report = await router.flows_report(FlowQuery())
        rows = sorted(flows_report["Flows"], key=lambda row: row["Verdict"] != "denied")
        return SectionData(
            to_json(
                {
                    **flows_report,
                    "Flows": order_by_quota(rows, quota_owner_of_flow)[:MAX_FLOWS],
                    "LeftOut": flows_report["LeftOut"] + max(0, len(rows) - MAX_FLOWS),
                }
            )
        )

    report_section = WebUiSection(report, 1.0)

    async def pairs() -> SectionData:
        await report_section.latest_data()  # the flows refer to its containers
        return SectionData(to_json(to_compact_flows_report(await router.flows_report(FlowQuery()), overview)))

    checked_generation = 0

    async def check() -> SectionData:
        nonlocal checked_generation
        await report()
        checked_generation = overview.host_generation
        check_report = await router.check_network()
        await report()
        if checked_generation != overview.host_generation:
            return SectionData("{}")
        return SectionData(
            to_json(
                {
                    "Verdict": check_report["Verdict"],
                    "Findings": [_add_config_hint(finding) for finding in check_report["Findings"]],
                    "Summary": check_report["Summary"],
                    "HostGeneration": checked_generation,
                }
            )
        )

    return {
        "report": report_section,
        "flows": WebUiSection(flows, 1.5),
        "pairs": WebUiSection(pairs, 1.5),
        "check": WebUiSection(check, CHECK_INTERVAL_S, lambda: checked_generation != overview.host_generation),
    }


def _add_config_hint(finding: FindingReport) -> FindingReport:
    hint = config_command_hint(advised_router_option(finding["Code"]), DEFAULT_SOCKET)
    return {**finding, "Remedy": f"{finding['Remedy']}. {hint.removesuffix('.')}"} if hint else finding


def _list_ips_with_conflicting_names(flows: Sequence[FlowReport]) -> set[str]:
    """Return the IPs that flows name differently. One container must not choose the name in the flows of another."""
    names = {flow["To"]["Address"]: flow["To"]["Name"] for flow in flows if "DNSNames" in flow}
    endpoints = (endpoint for flow in flows for endpoint in (flow["From"], flow["To"]))
    return {end["Address"] for end in endpoints if names.get(end["Address"], end["Name"]) != end["Name"]}


def to_compact_flows_report(flows_report: FlowsReport, overview: OverviewRenderer) -> Mapping[str, object]:
    """Return the flows in the web UI's compact format: one array per flow, about a sixth of the usual size.

    An array identifies its source and destination only by IP. The result's key `Ends` maps each IP to its details, such
    as its workload, unless the browser already has that IP from `overview`. A former owner of an IP is IP#ID.
    """
    listed = overview.listed_container_by_ip

    def refer_to(end: FlowEndpointReport) -> str:
        address, container = end["Address"], end["ContainerID"]
        return address if listed.get(address, container) == container else f"{address}#{container}"

    endpoints = (end for row in flows_report["Flows"] for end in (row["From"], row["To"]))
    ends = {reference: end for end in endpoints if (reference := refer_to(end)) not in listed}
    for address in _list_ips_with_conflicting_names(flows_report["Flows"]) & ends.keys():
        ends[address] = {**ends[address], "Name": address}
    return {
        "Pairs": [
            (
                refer_to(row["From"]),
                refer_to(row["To"]),
                row["Protocol"],
                row["Port"],
                row["Connections"],
                row["Bytes"],
                round(row["SecondsAgo"]),
                row["Verdict"] == "denied",
                row["Policy"],
                row["Host"],
                row.get("Probe", False),
            )
            for row in flows_report["Flows"]
        ],
        "Ends": {
            address: {
                **end,
                "Workload": workload_of_flow_endpoint(end, overview.workload_by_container),
                "IsCompose": "Workload" in end,
            }
            for address, end in ends.items()
        },
        "Requests": flows_report["Requests"],
        "Missing": flows_report["Missing"],
        "LeftOut": flows_report["LeftOut"],
    }


def to_json(value: object) -> str:
    """Return a value as JSON on one line."""
    return json.dumps(value, separators=(",", ":"))
