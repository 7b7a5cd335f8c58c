"""The judge gives each recorded check the verdict in `replays/verdicts.txt`, as a plain and as a targeted check."""

from collections.abc import Iterator
from dataclasses import replace

from tests.unit.diagnosis import replays
from weave.api import codes
from weave.api.diagnosis.findings import NO_HOST, Basis, Finding
from weave.api.diagnosis.severity import BROKEN, WARNING, severity_of
from weave.api.text.check import render_check
from weave.diagnosis.judge.verdict import build_report, judge
from weave.diagnosis.observations import (
    ConnectionObservations,
    NetworkObservations,
    Observations,
    ProbedPaths,
    SiteObservations,
)
from weave.diagnosis.recording import parse_observations

RECORDINGS = {name: parse_observations(recording) for name, recording in replays.read_recordings().items()}


def test_each_recording_gets_its_verdict() -> None:
    verdicts = {name: replays.replay(recording) for name, recording in replays.read_recordings().items()}
    assert verdicts == replays.read_verdicts()


def test_the_first_line_says_ok_only_without_a_warning() -> None:
    for name, observations in RECORDINGS.items():
        report = build_report(observations)
        has_problem = bool(report["Silent"]) or any(row["State"] in (BROKEN, WARNING) for row in report["Findings"])
        assert render_check(report).startswith("ok") is not has_problem, name


def list_causes(observations: Observations) -> list[Finding]:
    """Return the root causes of the faults of a check. What was not tested is no fault."""
    return [
        finding
        for finding in judge(observations).findings
        if severity_of(finding) in (BROKEN, WARNING)
        and not finding.explained_by
        and codes.basis_of(finding) is not Basis.NOT_TESTED
    ]


def list_targets(recorded: Observations) -> Iterator[tuple[Observations, NetworkObservations]]:
    """Yield the observations of each target of a recording: for its own check, and for a plain check of only it."""
    if isinstance(recorded, ConnectionObservations):  # a plain check probes a connection on behalf of a site
        yield recorded, NetworkObservations((), [recorded.host], sites=[SiteObservations("a.test", (), [recorded])])
    elif isinstance(recorded, SiteObservations):
        yield (
            recorded,
            NetworkObservations((), [], addresses=recorded.addresses, sites=[recorded], ingress=recorded.ingress),
        )
    else:
        empty = NetworkObservations((), recorded.checked_hosts)
        for address in recorded.addresses:
            targeted = ConnectionObservations("host", address.target, NO_HOST, ProbedPaths(address.paths))
            yield targeted, replace(empty, addresses=[address])
        for site in recorded.sites:
            ingress = [probe for probe in recorded.ingress if probe.target == site.name]
            yield replace(site, ingress=ingress), replace(empty, sites=[site], ingress=ingress)


def test_the_plain_and_the_targeted_check_name_the_same_causes() -> None:
    """The plain check puts the name of the target before a cause, so the comparison searches its messages."""
    differences, fault_count = [], 0
    for name, recorded in RECORDINGS.items():
        for targeted, plain in list_targets(recorded):
            causes, plain_causes = list_causes(targeted), list_causes(plain)
            plain_findings = [row for row in judge(plain).findings if severity_of(row) in (BROKEN, WARNING)]
            fault_count += bool(causes)
            differences += [
                f"{name}: only the targeted check says {cause.code}"
                for cause in causes
                if not any(cause.cause in finding.cause for finding in plain_findings)
            ]
            differences += [
                f"{name}: only the plain check says {finding.code}"
                for finding in plain_causes
                if not any(cause.cause in finding.cause for cause in judge(targeted).findings)
            ]
    assert differences == []
    assert fault_count > 100
