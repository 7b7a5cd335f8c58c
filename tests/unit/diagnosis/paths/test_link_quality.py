"""Links that are just changing are measured when they have changed."""

from collections.abc import Mapping
from copy import deepcopy

import pytest
import trio
from trio.testing import MockClock

from tests.unit.api.fake import report
from weave.api.report import MODE_SLEEVE, LinkCondition
from weave.diagnosis.facts import ProbeBurstResult
from weave.diagnosis.paths.link_quality import DEAD_LINK_DETECTION_S, LinkQualityMeter
from weave.diagnosis.status import RouterStatus, parse_status

ALIVE, SILENT = ProbeBurstResult(small_probe_count=60, small_reply_count=60), ProbeBurstResult(small_probe_count=60)


def link_report(mode: str = "vxlan", *conditions: str) -> RouterStatus:
    made = deepcopy(report())
    made["Links"][0]["Mode"], made["Links"][0]["Codes"] = mode, [*conditions]
    return parse_status(made)


class Network:
    """A link that carries nothing until some time, and how it is reported."""

    def __init__(self, *reports: tuple[float, RouterStatus], works_from: float = float("inf")) -> None:
        self.reports, self.works_from = reports, works_from

    def report(self) -> RouterStatus:
        return [made for since, made in self.reports if since <= trio.current_time() - self.started][-1]

    async def measure(self, report: RouterStatus, *, is_initiator: bool) -> Mapping[str, ProbeBurstResult]:
        return {"h2": ALIVE if trio.current_time() - self.started >= self.works_from else SILENT}

    async def run(self, *, times: int = 1) -> tuple[str, bool, float]:
        """Return the link mode, whether probes were answered, and how long the last measurement took."""
        self.started = trio.current_time()
        meter = LinkQualityMeter(self.report, self.measure)
        for _ in range(times):
            before = trio.current_time()
            seen, found = await meter.measure(self.report(), is_initiator=True)
        return seen.links[0].mode, found["h2"].has_replies, trio.current_time() - before


async def test_a_working_link_is_reported_at_once(autojump_clock: MockClock) -> None:
    assert await Network((0, link_report()), works_from=0).run() == ("vxlan", True, 0)


async def test_a_dead_link_is_measured_again_after_failover(autojump_clock: MockClock) -> None:
    starting = (5, link_report(MODE_SLEEVE, LinkCondition.SLEEVE_STARTING, LinkCondition.VXLAN_FAILED))
    assert await Network((0, link_report()), starting, (7, link_report(MODE_SLEEVE)), works_from=7).run() == (
        MODE_SLEEVE,
        True,
        pytest.approx(7, abs=1),
    )


async def test_a_host_that_drops_icmp_delays_only_the_first_check(autojump_clock: MockClock) -> None:
    assert await Network((0, link_report())).run() == ("vxlan", False, pytest.approx(DEAD_LINK_DETECTION_S))
    assert await Network((0, link_report())).run(times=2) == ("vxlan", False, 0)
