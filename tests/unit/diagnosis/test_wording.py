"""No verdict or election depends on a message: with nonsense for every template, all results stay the same."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from hashlib import sha256
from itertools import product

import pytest

from tests.unit.diagnosis import test_host, test_mesh, test_packets, test_trace_steps
from tests.unit.diagnosis.hosts import HOST1, HOST2
from tests.unit.diagnosis.message_rendering import english
from tests.unit.diagnosis.probed_paths import OPEN, SHUT, path, sent, verdict_of
from weave.api import codes
from weave.api.diagnosis.findings import Finding, FindingType
from weave.api.diagnosis.severity import default_severity, severity_of
from weave.api.traffic.vip import unowned_vip_warnings
from weave.diagnosis import results
from weave.diagnosis.findings.hosts.host import host_findings
from weave.diagnosis.findings.hosts.mesh import mesh_findings
from weave.diagnosis.findings.paths.packets import verdict_from_probe_outcomes
from weave.diagnosis.judge.addresses import first_unintended_path_fault
from weave.diagnosis.judge.causes import merge_findings
from weave.diagnosis.judge.check_result import build_check_result
from weave.diagnosis.judge.external_clients import (
    find_blocking_steps,
    infer_verdict_for_lan_client,
    unevaluated_policy_warnings,
)
from weave.diagnosis.judge.reassessment import reassess_check_without_port
from weave.diagnosis.results import CheckResult
from weave.diagnosis.status import parse_status
from weave.diagnosis.trace import messages
from weave.diagnosis.trace.endpoints import find_endpoints
from weave.diagnosis.trace.path import TraceContext, parse_flow
from weave.diagnosis.trace.steps import trace_steps
from weave.mesh.handshake.reasons import RefusalReason
from weave.model.addresses import ip_address
from weave.model.names import PeerName
from weave.traffic.vip.core import reasons
from weave.traffic.vip.core.election import VipClaim, decide_election_action, rank_candidates
from weave.traffic.vip.gossip import decode_claim, encode_claim
from weave.traffic.vip.report import explain_ownerless_vip, find_vips_without_eligible_host, vip_report


def nonsense(finding_type: FindingType, fields: Mapping[str, object]) -> list[str]:
    return [text and sha256(text.encode()).hexdigest() for text in english(finding_type, fields)]


def verdicts(findings: list[Finding]) -> list[tuple[str, ...]]:
    return [(finding.code, severity_of(finding), finding.category, finding.host) for finding in findings]


def outcome(report: CheckResult) -> object:
    return verdict_of(report)[0], verdicts(report.findings), verdicts(first_unintended_path_fault(report, "the VIP"))


def problems() -> list[Finding]:
    return [
        known.finding(HOST2, other_host=HOST1)
        for known in codes.finding_types_by_code().values()
        if default_severity(known.code) in ("broken", "doubt")
    ]


def paths_with(cause: Finding) -> Iterator[object]:
    for packets in (OPEN, SHUT, replace(sent("tcp/5432", 3), answered_count=0)):
        checked = path(packets, cause=cause)
        yield (
            outcome(build_check_result([checked])),
            outcome(reassess_check_without_port(build_check_result([checked]))),
        )
        yield severity_of(
            infer_verdict_for_lan_client(
                checked.probe_results[0], "client", "h3", find_blocking_steps(checked.trace), {}
            )
        )
        yield len(unevaluated_policy_warnings(checked.trace, "tcp/80", "client"))


def each_step_on_a_path() -> Iterator[object]:
    for problem in problems():
        yield from paths_with(problem)


def each_finding_beside_a_lossy_link() -> Iterator[object]:
    for problem in problems():
        for symptom in (codes.PACKET_LOSS, codes.LINK_NO_REPLY):
            yield verdicts(merge_findings([symptom.finding(HOST1, other_host=HOST2), problem]))


def faults_of_hosts() -> Iterator[object]:
    for facts, _ in test_host.BROKEN:
        yield verdicts(
            merge_findings(host_findings(parse_status(test_mesh.healthy()), facts, vxlan_port=6784, is_gateway=True))
        )
    for change, _ in test_mesh.PROBLEMS:
        report = test_mesh.healthy()
        change(report)
        yield verdicts(merge_findings(mesh_findings(parse_status(report))))


def faults_of_containers() -> Iterator[object]:
    report = test_trace_steps.network()
    for kernel, *_ in (*test_trace_steps.CONTAINERS, *test_trace_steps.ENTRY_FAULTS, *test_trace_steps.FILTERS):
        for step in trace_steps(
            TraceContext(parse_status(report), kernel, *find_endpoints(parse_status(report), "10.32.0.9", "c2"))
        ):
            yield step.code, severity_of(step)


def failing_mesh_connections() -> Iterator[object]:
    for refusal in RefusalReason:
        failure = refusal.to_failure()
        report = test_mesh.healthy()
        row = test_mesh.failure("10.0.0.3:6783", failure)
        report["Router"]["Connections"].append(row)
        yield verdicts(list(mesh_findings(parse_status(report))))


def lost_probes() -> Iterator[object]:
    for there, back, _ in test_packets.LOST:
        hops = [
            messages.HOP.decode([hop.host, *messages.encode_hop_counters(hop)], "a hop")
            for hop in test_packets.hops(there, back)
        ]
        yield verdict_from_probe_outcomes(parse_flow("tcp/80"), ("web", "db"), ["", "", ""], None, hops, "h2").code


def vip_elections() -> Iterator[object]:
    """Elect an owner from claims that crossed the wire, for each reason why h1 (perhaps the owner) is ineligible."""
    vip, hosts = ip_address("192.0.2.50"), frozenset(map(PeerName, ("h1", "h2", "h3")))
    h1, h2, h3 = sorted(hosts)
    for code, term, is_alone in product(reasons.TEMPLATES, (0, 1), (False, True)):
        reason = reasons.IneligibilityReason(code, ("a", "b"))
        others = VipClaim(ineligibility_reason=reason if is_alone else None)
        sent_claims = {h1: VipClaim(term, bool(term), reason), h2: others, h3: others}
        claims = {host: decode_claim(encode_claim(claim)) for host, claim in sent_claims.items()}
        yield [claim.ineligibility_reason for claim in claims.values()]
        yield (
            [decide_election_action(vip, host, claims, hosts) for host in (h1, h2, h3)],
            rank_candidates(vip, claims, hosts),
        )
        report = vip_report(vip, ["shop"], claims, hosts, frozenset(), {})
        yield (
            report["Holder"],
            [host["State"] for host in report["Hosts"]],
            list(find_vips_without_eligible_host([report])),
        )
        yield len(unowned_vip_warnings([report])), [step.code for step in explain_ownerless_vip([report], vip)]


def scramble_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FindingType, "_render_templates", nonsense)
    for templates in (reasons.TEMPLATES, results.HOP_TEMPLATES):
        for key in templates:
            monkeypatch.setitem(templates, key, "")
    for refusal in RefusalReason:
        monkeypatch.setattr(refusal, "cause", "connection refused")  # the wording of another failure


@pytest.mark.parametrize(
    "scenarios",
    [
        each_step_on_a_path,
        each_finding_beside_a_lossy_link,
        faults_of_hosts,
        faults_of_containers,
        failing_mesh_connections,
        lost_probes,
        vip_elections,
    ],
)
def test_verdicts_do_not_depend_on_the_wording(
    scenarios: Callable[[], Iterator[object]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(FindingType, "_render_templates", english)
    expected = list(scenarios())
    scramble_messages(monkeypatch)
    assert "bridge" not in codes.BRIDGE_MISSING.finding().text
    assert not reasons.DRAINED.message
    assert list(scenarios()) == expected
