"""No verdict depends on the wording of a message: with nonsense for every template, all results stay the same."""

from collections.abc import Callable, Iterator, Mapping
from hashlib import sha256

import pytest

from tests.unit.features.diagnosis import test_host, test_mesh, test_trace_steps
from tests.unit.features.diagnosis.test_conclusion import OPEN, SHUT, path, sent
from weave.api import codes
from weave.api.check import CheckReport, FindingReport, FindingType, as_step
from weave.api.trace import StepReport
from weave.features.diagnosis.conclusion import path_report, tolerate_denials
from weave.features.diagnosis.findings.host import host_findings
from weave.features.diagnosis.findings.mesh import mesh_findings
from weave.features.diagnosis.findings.verdict import merge_findings
from weave.features.diagnosis.lan_check import blocks, client_verdict, unevaluated
from weave.features.diagnosis.trace.endpoints import find_endpoints
from weave.features.diagnosis.trace.path import ANY_FLOW, TracePath
from weave.features.diagnosis.trace.steps import steps
from weave.features.diagnosis.vip_check import first_fault

RENDER = FindingType._render


class Zeros(dict[str, object]):
    """Supplies 0 for every field of a template."""

    def __missing__(self, _: str) -> int:
        return 0


def english(finding_type: FindingType, fields: Mapping[str, object]) -> list[str]:
    return RENDER(finding_type, Zeros(fields))


def nonsense(finding_type: FindingType, fields: Mapping[str, object]) -> list[str]:
    return [text and sha256(text.encode()).hexdigest() for text in english(finding_type, fields)]


def verdicts(findings: list[FindingReport]) -> list[tuple[str, ...]]:
    return [(finding["Code"], finding["State"], finding["Subject"], finding["Host"]) for finding in findings]


def outcome(report: CheckReport) -> object:
    return report["Verdict"]["State"], verdicts(report["Findings"]), verdicts(first_fault(report, "the VIP"))


def problems() -> list[FindingReport]:
    return [
        known.finding("h2", other="h1") for known in codes.catalogue().values() if known.severity in ("broken", "doubt")
    ]


def paths_with(cause: StepReport) -> Iterator[object]:
    for packets in (OPEN, SHUT, {**sent("tcp/5432", 3), "Answered": 0}):
        checked = path(packets, cause=cause)  # type: ignore[arg-type]
        yield outcome(path_report([checked])), outcome(tolerate_denials(path_report([checked])))
        yield client_verdict(checked["Packets"][0], "client", "h3", blocks(checked["Trace"]), {})["State"]
        yield len(unevaluated(checked["Trace"], ANY_FLOW, "client"))


def each_step_on_a_path() -> Iterator[object]:
    for problem in problems():
        yield from paths_with(as_step(problem))


def each_finding_beside_a_lossy_link() -> Iterator[object]:
    for problem in problems():
        for symptom in (codes.PACKET_LOSS, codes.LINK_NO_REPLY):
            yield verdicts(merge_findings([symptom.finding("h1", other="h2"), problem]))


def faults_of_hosts() -> Iterator[object]:
    for facts, _ in test_host.BROKEN:
        yield verdicts(merge_findings(host_findings(test_mesh.healthy(), facts, vxlan_port=6784, is_gateway=True)))
    for change, _ in test_mesh.PROBLEMS:
        report = test_mesh.healthy()
        change(report)
        yield verdicts(merge_findings(mesh_findings(report)))


def faults_of_containers() -> Iterator[object]:
    report = test_trace_steps.network()
    for kernel, *_ in (*test_trace_steps.CONTAINERS, *test_trace_steps.ENTRY_FAULTS, *test_trace_steps.FILTERS):
        for step in steps(TracePath(report, kernel, *find_endpoints(report, "10.32.0.9", "c2"))):
            yield step["Code"], step["State"]


@pytest.mark.parametrize(
    "scenarios", [each_step_on_a_path, each_finding_beside_a_lossy_link, faults_of_hosts, faults_of_containers]
)
def test_verdicts_do_not_depend_on_the_wording(
    scenarios: Callable[[], Iterator[object]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(FindingType, "_render", english)
    expected = list(scenarios())
    monkeypatch.setattr(FindingType, "_render", nonsense)
    assert "bridge" not in codes.BRIDGE_MISSING.finding()["Text"]
    assert list(scenarios()) == expected
