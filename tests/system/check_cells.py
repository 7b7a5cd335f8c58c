"""Compare `weave check FROM TO` with the packets, cell by cell.

A cell is named by its client, its target and its port. The clients `lan` and `remote` are not in the mesh, so another
host sends their probes. The check opens new connections, so it cannot be compared with a connection that was opened
before an event (`Phase.OPEN`) or during an event (`Phase.RACING`).
The check does not test the ports that a host publishes.

To save time, cells with the same FROM, TO and port share one check. A check without a port probes all ports of a
service or all TCP ports of a container, so it stands for each port that its report lists.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any, NamedTuple

from tests.system import prober
from tests.system.deployment import CONTAINERS, Deployment
from tests.system.matrix import (
    BALANCED,
    CONTAINER_TARGETS,
    DATAGRAMS,
    FINAL_EVENTS,
    Case,
    Client,
    Event,
    Phase,
    Traffic,
)
from tests.system.model import Outcome, expect, is_answered, is_hairpin
from tests.system.underlay import MACHINES, WAN
from tests.system.verdict import Result, disagreement
from weave.api.client import Refused
from weave.lab.lab import ETC_NETNS
from weave.lab.state import make_directory

CHECK_HOST = "h3"
CONCURRENT_CHECKS = 12
"""A check mostly waits for its probes."""
CONCURRENT_RECHECKS = 3
"""Twelve checks can overload a router, which then misses their timeouts. A lasting disagreement has another cause."""
TIMEOUT_S = 90.0
LOAD_SUBJECTS = ("cpu", "link", "probe")
"""The subjects of the warnings that a busy machine causes: scheduling latency, loss in bursts, and slow probes."""


@dataclass(frozen=True, slots=True)
class Answer:
    """The verdict of `weave check`, and its findings as one line."""

    state: str
    text: str
    ports: Mapping[str, str] = field(default_factory=dict)
    """The verdict on each port, as far as the report shows it."""


class Route(NamedTuple):
    """The host on which a check runs, and its arguments FROM and TO."""

    host: str
    source: str
    destination: str


def run_check(site: Deployment, host: str, query: Mapping[str, str], ignored: Collection[str] = ()) -> Answer:
    """Run `weave check` through the API. A refusal, as of a name that does not exist, counts as broken.

    Warnings about the subjects in `ignored` do not count.
    """
    try:
        report: Any = site.lab.client(host).request_json("GET", "check", query=query, timeout_s=TIMEOUT_S)
    except Refused as exc:
        return Answer("broken" if exc.reason == "not-found" else "an error", str(exc))
    counted = [
        item
        for item in report["Findings"]
        if item["State"] == "broken" or (item["State"] == "doubt" and item["Subject"] not in ignored)
    ]
    return Answer(
        report["Verdict"]["State"] if counted or report["Silent"] else "ok",
        "; ".join(
            [report["Verdict"]["Text"], *(item["Text"] for item in report["Findings"] if item["State"] != "note")]
        ),
        _port_states(report),
    )


def select(cases: Iterable[Case], count: int | None) -> list[Case]:
    """Return the cases of new connections: all, or a seeded sample."""
    new = (case for case in cases if case.cell.phase is Phase.NEW and case.publishing_host is None)
    named = sorted((case for case in new if _is_decidable(case) and (count is None or _is_sampled(case))), key=str)
    return named if count is None or count >= len(named) else Random(str(named[0])).sample(named, count)


def _is_decidable(case: Case) -> bool:
    """Return False for a hairpin client's unanswered UDP. The check only warns, because the server may be silent."""
    return is_answered(case) or not (is_hairpin(case) and case.cell.traffic in DATAGRAMS)


def _is_sampled(case: Case) -> bool:
    """Return whether a case has a defined outcome, and is one that the check reproduces exactly."""
    return (
        case.cell.traffic not in (Traffic.POST, Traffic.LARGE_UDP)
        and expect(case).outcome is not Outcome.ANY
        and (case.cell.client.host is not None or case.event is not Event.PARTITION)
    )


def disagreements(
    site: Deployment, results: Mapping[Case, Result], concurrency: int, *, shares_ports: bool
) -> dict[Case, str]:
    """Check each case, and describe the verdicts that contradict the packets.

    With `shares_ports`, one check without a port answers for all ports that it probes.
    """

    def compare(route: Route) -> dict[Case, str]:
        cases, query = by_route[route], {"from": route.source, "to": route.destination}
        answers: dict[str, Answer] = {}
        if shares_ports and cases[0].cell.target in (*BALANCED, *CONTAINER_TARGETS):
            shared = run_check(site, route.host, query)
            answers = {port: replace(shared, state=state) for port, state in shared.ports.items()}
        for port in sorted({_port(case) for case in cases} - answers.keys()):
            answers[port] = run_check(site, route.host, {**query, "port": port})
        return {
            case: f"{case}: {route.host}# `weave check {' '.join(query.values())}` for {_port(case)} {wrong}: "
            f"{answers[_port(case)].text}"
            for case in cases
            if (wrong := disagreement(answers[_port(case)].state, results[case]))
        }

    by_route: dict[Route, list[Case]] = defaultdict(list)
    for case in results:
        by_route[_route(site, case)].append(case)
    _write_resolvers(site)
    with ThreadPoolExecutor(concurrency) as pool:  # in random order, to spread the checks over the routers
        found = pool.map(compare, Random(0).sample(list(by_route), len(by_route)))
        return {case: text for some in found for case, text in some.items()}


def _port_states(report: Any) -> dict[str, str]:
    """Return the verdict on each port that a check has probed. A port that worked has the verdict of the whole check.

    If the check is broken although a port worked, the verdict on that port is unknown.
    """
    if not report["Paths"]:
        return {}
    path, state = report["Paths"][0], report["Verdict"]["State"]
    return {
        row["Flow"]: "broken" if row["Verdict"]["State"] == "broken" else state
        for row in path["Packets"]
        if row["Flow"] in path["Services"] and (state != "broken" or row["Verdict"]["State"] == "broken")
    }


def _write_resolvers(site: Deployment) -> None:
    """Point the resolv.conf of the clients to weave DNS, as a container runtime does. The lab removes the files."""
    for client in (client for client in Client if client in CONTAINERS and client in site.agents):
        if not (site.setup.docker and client is Client.C3):
            directory = ETC_NETNS / site.container_netns(client)
            make_directory(directory)
            (directory / "resolv.conf").write_text(f"nameserver {site.resolvers[client.host or '']}\n")


def _host(case: Case) -> str:
    """Return the host on which to run the check: for IPv6 h3, which then asks the client's host to send the probes.

    h3 cannot ask a host of another cluster, and may not reach the client's host after a final event.
    A partition does not affect external clients, so their check runs on the backend's side of the partition.
    """
    if case.event is Event.PARTITION and case.cell.client.host is None:
        return case.backend_host or CHECK_HOST
    is_local = case.cell.family == 4 or case.event in FINAL_EVENTS or case.cell.client is Client.C4
    return (case.cell.client.host if is_local else None) or CHECK_HOST


def _route(site: Deployment, case: Case) -> Route:
    cell = case.cell
    source = WAN.address(MACHINES["remote"], cell.family) if cell.client is Client.REMOTE else cell.client.value
    return Route(_host(case), source, prober.destination(site, cell))


def _port(case: Case) -> str:
    return f"{'udp' if case.cell.traffic in DATAGRAMS else 'tcp'}/{prober.port(case.cell)}"
