"""The evaluation of probe bursts."""

from dataclasses import replace

import pytest

from tests.unit.diagnosis.hosts import HOST1, HOST2, HOST3, host_of
from weave.api.diagnosis.severity import severity_of
from weave.diagnosis.facts import ProbeBurstResult
from weave.diagnosis.findings.paths.quality import format_milliseconds, link_quality_findings, path_quality_findings
from weave.diagnosis.gather.bursts import SMALL, _has_consecutive_loss

FINE = ProbeBurstResult(60, 60, 5, 5, 24, 24, 0.0002, 1e9)
DEFECTS = [
    (FINE, "", ""),
    (ProbeBurstResult(60, 0, 5, 0, 24, 0), "", ""),  # nothing comes back: the reason is found elsewhere
    (replace(FINE, small_reply_count=59), "", ""),
    (replace(FINE, back_to_back_reply_count=20), "", ""),
    (ProbeBurstResult(60, 60, 5, 5, 96, 23, 0.02, 1e7), "", ""),  # the queue of a 10 Mbit/s uplink
    (
        replace(FINE, small_reply_count=54, back_to_back_reply_count=20),
        "doubt",
        "10% of the packets between h1 and h2 are lost",
    ),
    (replace(FINE, small_reply_count=20), "broken", "67% of the packets between h1 and h2 are lost"),
    (
        replace(FINE, large_reply_count=0, back_to_back_reply_count=0),
        "broken",
        "large packets between h1 and h2 are lost, but",
    ),
    (replace(FINE, back_to_back_reply_count=6), "doubt", "packets between h1 and h2 are lost in bursts"),
    (replace(FINE, reply_bits_per_s=1e6), "doubt", "the path between h1 and h2 carries only 1.0 Mbit/s"),
    (replace(FINE, min_rtt_s=0.61), "doubt", "the round-trip time between h1 and h2 is high: 610 ms"),
    (replace(FINE, small_reply_count=20, has_consecutive_loss=True), "broken", "is flapping or failing over: 67% of"),
    (replace(FINE, small_reply_count=45, has_consecutive_loss=True), "doubt", "is flapping or failing over: 25% of"),
]


@pytest.mark.parametrize(("quality", "state", "text"), DEFECTS, ids=[text or "fine" for *_, text in DEFECTS])
def test_a_degraded_path_is_reported_with_a_fix_and_evidence(quality: ProbeBurstResult, state: str, text: str) -> None:
    found = list(path_quality_findings(quality, "h1 and h2"))
    assert [severity_of(item) for item in found] == ([state] if state else [])
    assert all(text in item.cause and item.remedy and item.evidence for item in found)


def test_links_that_share_a_slow_uplink_are_healthy() -> None:
    share = ProbeBurstResult(60, 60, 5, 5, 96, 8, 0.02, 2e6)
    assert not list(link_quality_findings(HOST1, {host_of(f"h{number}"): share for number in range(2, 7)}))
    assert [finding.other_host for finding in link_quality_findings(HOST1, {HOST2: share, HOST3: FINE})] == [HOST2]


def test_a_link_has_two_hosts() -> None:
    [found] = link_quality_findings(HOST1, {HOST2: replace(FINE, small_reply_count=50), HOST3: FINE})
    assert (found.host, found.other_host, found.category) == (HOST1, HOST2, "link")


@pytest.mark.parametrize(
    ("lost", "is_outage"),
    [
        (range(0), False),
        (range(0, SMALL, 2), False),
        (range(20, 40), True),
        (range(40, SMALL), True),
        (range(20), True),
    ],
)
def test_losses_in_a_row_are_an_outage(lost: range, is_outage: bool) -> None:
    assert _has_consecutive_loss([number for number in range(SMALL) if number not in lost]) == is_outage


@pytest.mark.parametrize(("seconds", "text"), [(0.00025, "0.25 ms"), (0.0041, "4.1 ms"), (0.61, "610 ms")])
def test_times_have_two_or_three_digits(seconds: float, text: str) -> None:
    assert format_milliseconds(seconds) == text
