"""Compare `weave check FROM TO` with the packets, cell by cell.

A cell is named by its client, its target and its port. The clients `lan` and `remote` are not in the mesh, so another
host sends their probes. Two kinds of traffic cannot be named: a large datagram, and a forbidden HTTP request.
"""

from collections.abc import Collection, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from random import Random
from typing import Any

from tests.system import prober
from tests.system.deployment import Deployment
from tests.system.matrix import FINAL_EVENTS, Case, Client, Event, Phase, Traffic
from tests.system.model import Outcome, expect
from tests.system.underlay import MACHINES, WAN
from tests.system.verdict import Result, disagreement
from weave.api.client import Refused
from weave.lab.lab import ETC_NETNS
from weave.lab.state import make_directory

CHECK_HOST = "h3"
NAMED_TRAFFIC = (Traffic.GET, Traffic.STREAM, Traffic.UDP)
CONCURRENT_CHECKS = 8
"""A check mostly waits for its probes."""
TIMEOUT_S = 90.0
LOAD_SUBJECTS = ("cpu", "link", "probe")
"""The subjects of the warnings that a busy machine causes: scheduling latency, loss in bursts, and slow probes."""


@dataclass(frozen=True, slots=True)
class Answer:
    """The verdict of `weave check`, and its findings as one line."""

    state: str
    text: str


def run_check(site: Deployment, host: str, query: Mapping[str, str], ignored: Collection[str] = ()) -> Answer:
    """Run `weave check` through the API. A refusal, as of a name that does not exist, counts as broken.

    Warnings about the subjects in `ignored` do not count.
    """
    try:
        report: Any = site.lab.client(host).value("GET", "check", query=query, timeout_s=TIMEOUT_S)
    except Refused as exc:
        return Answer("broken" if exc.reason == "not-found" else "an error", str(exc))
    counted = [item for item in report["Findings"]
               if item["State"] == "broken" or (item["State"] == "doubt" and item["Subject"] not in ignored)]
    return Answer(report["Verdict"]["State"] if counted or report["Silent"] else "ok", "; ".join(
        [report["Verdict"]["Text"], *(item["Text"] for item in report["Findings"] if item["State"] != "note")]))


def select(cases: Iterable[Case], count: int | None) -> list[Case]:
    """Return the cases that `weave check` can name: all, or a seeded sample of those with a defined outcome.

    A partition between the hosts separates the host that plays an external client, but not the real client.
    """
    named = sorted((case for case in cases if case.cell.phase is Phase.NEW and case.cell.traffic in NAMED_TRAFFIC
                    and (case.cell.client.host or case.event is not Event.PARTITION)
                    and (count is None or expect(case).outcome is not Outcome.ANY)), key=str)
    return named if count is None or count >= len(named) else Random(str(named[0])).sample(named, count)


def disagreements(site: Deployment, results: Mapping[Case, Result]) -> dict[Case, str]:
    """Check each case, and describe the verdicts that contradict the packets."""
    def compare(case: Case) -> str | None:
        query = _query(site, case)
        answer = run_check(site, _host(case), query)
        wrong = disagreement(answer.state, results[case])
        return wrong and f"{case}: `weave check {' '.join(query.values())}` {wrong}: {answer.text}"

    _write_resolvers(site)
    with ThreadPoolExecutor(CONCURRENT_CHECKS) as pool:
        return {case: wrong for case, wrong in zip(results, pool.map(compare, results), strict=True) if wrong}


def _write_resolvers(site: Deployment) -> None:
    """Point the resolv.conf of the clients to weave DNS, as a container runtime does. The lab removes the files."""
    for client in (client for client in Client if client.is_container):
        if not (site.setup.docker and client is Client.C3):
            directory = ETC_NETNS / site.container_netns(client)
            make_directory(directory)
            (directory / "resolv.conf").write_text(f"nameserver {site.resolvers[client.host or '']}\n")


def _host(case: Case) -> str:
    """Return the host on which to run the check: for IPv6 h3, which then asks the client's host to send the probes."""
    is_local = case.cell.family == 4 or case.event in FINAL_EVENTS  # h3 may not reach the client's host
    return (case.cell.client.host if is_local else None) or CHECK_HOST


def _query(site: Deployment, case: Case) -> dict[str, str]:
    cell = case.cell
    source = WAN.address(MACHINES["remote"], cell.family) if cell.client is Client.REMOTE else cell.client.value
    return {"from": source, "to": prober.destination(site, cell),
            "port": f"{'udp' if cell.traffic is Traffic.UDP else 'tcp'}/{prober.port(cell)}"}
