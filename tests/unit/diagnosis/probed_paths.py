"""Build traced paths and probes, and read their verdict."""

from dataclasses import replace

from tests.unit.api.fake import ME, YOU
from tests.unit.diagnosis.builders import step
from weave.api.diagnosis.check import HopKind
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.severity import severity_of
from weave.api.text.check import format_probe_results
from weave.diagnosis.judge.check_result import build_check_result
from weave.diagnosis.judge.reassessment import reassess_ping_findings
from weave.diagnosis.results import (
    CapturePoint,
    CheckResult,
    HopPacketCounts,
    OneWayTrace,
    PathCheckResult,
    ProbeResult,
    TwoWayTrace,
    check_result_to_json,
)
from weave.diagnosis.status import Endpoint
from weave.diagnosis.trace.endpoints import TraceEndpoint
from weave.model.addresses import ip_address

C1 = TraceEndpoint("c1", ip_address("10.32.0.9"), Endpoint("c0ffee", "ethwe", "", (), ME, "h1", True, {}))
C3 = TraceEndpoint("c3", ip_address("10.40.0.1"), Endpoint("beef", "eth0", "", (), YOU, "h2", False, {}))
EXTERNAL = TraceEndpoint("api.example.org", ip_address("192.0.2.91"), None)


def sent(flow: str, answered: int, *, arrived: int = 3) -> ProbeResult:
    """Return three packets from h1, so many of which arrived at h2 and were answered."""
    tunnel = CapturePoint(HopKind.OTHER, "tunnel")
    remedy = "" if answered else "look for a firewall"
    verdict = step("packets", "ok" if answered else "broken", f"{flow}: {answered} answered", remedy)
    return ProbeResult(
        flow,
        3,
        answered,
        None,
        [HopPacketCounts("h1", tunnel, 3, answered), HopPacketCounts("h2", tunnel, arrived, answered)],
        verdict,
    )


def path(
    *packets: ProbeResult,
    cause: Finding | None = None,
    at_source: Finding | None = None,
    names: tuple[Finding, ...] = (),
    services: tuple[str, ...] = ("tcp/5432",),
    destination: TraceEndpoint = C3,
) -> PathCheckResult:
    """Return the path from c1, with the step `cause` on h2 and the step `at_source` on h1."""
    directions = [OneWayTrace(C1.host, [*filter(None, [at_source])]), OneWayTrace(C3.host, [*filter(None, [cause])])]
    return PathCheckResult(TwoWayTrace(C1, destination, directions), packets, names, services)


def verdict_of(result: CheckResult) -> tuple[str, str]:
    verdict = check_result_to_json(result)["Verdict"]
    return verdict["State"], verdict["Text"].partition("; ")[0]


def shown_probes(checked: PathCheckResult) -> list[str]:
    return list(format_probe_results(check_result_to_json(build_check_result([checked]))["Paths"][0]))


OPEN, SHUT = sent("tcp/5432", 3), sent("tcp/5432", 0)
DROP = step("firewall", "broken", "a rule drops tcp/5432", "accept it", "nft ...")
DENIAL = step("policy", "broken", "tcp/9090: ingress is denied: default/db", "change the policy", code="policy-denies")


def codes_of(*paths: PathCheckResult) -> list[tuple[str, str]]:
    compared = [replace(checked, dns_and_quality_findings=reassess_ping_findings(checked)) for checked in paths]
    return [(finding.code, severity_of(finding)) for finding in build_check_result(compared).findings]


def failed(flow: str, code: str) -> ProbeResult:
    return replace(sent(flow, 0), verdict=step("packets", "broken", code, code=code))
