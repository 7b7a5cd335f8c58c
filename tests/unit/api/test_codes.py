"""The catalogue of findings agrees with its callers and with the documentation."""

import ast
import re
from dataclasses import replace
from pathlib import Path
from string import Formatter

import pytest

from tests.lab.observability import remedies
from weave.api import codes
from weave.api.diagnosis.findings import Failure, Finding, FindingType, Qualifier
from weave.api.diagnosis.quotes import QUOTED_CODES
from weave.api.diagnosis.severity import RULES, default_severity
from weave.config.options import argparse_actions_by_option

ROOT = Path(__file__).parents[3]
TYPES = {name: value for name, value in vars(codes).items() if isinstance(value, FindingType)}


def templates(finding_type: FindingType) -> str:
    return " ".join((finding_type.cause, finding_type.remedy, finding_type.fix_command, finding_type.evidence))


@pytest.fixture(scope="module")
def sources() -> list[str]:
    texts = (path.read_text() for path in (ROOT / "weave").rglob("*.py"))
    return [text for text in texts if "from weave.api import codes" in text]


def test_each_code_is_named_like_its_constant() -> None:
    assert [finding_type.code for finding_type in TYPES.values()] == [name.lower().replace("_", "-") for name in TYPES]


def test_each_code_is_used(sources: list[str]) -> None:
    assert {name for text in sources for name in re.findall(r"\bcodes\.([A-Z0-9_]+)", text)} == {*TYPES}


def test_each_caller_passes_the_fields_of_the_templates(sources: list[str]) -> None:
    calls = [node for text in sources for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Call)]
    for call in calls:
        if called := re.fullmatch(r"codes\.(\w+)\.finding", ast.unparse(call.func)):
            fields = {field for _, field, _, _ in Formatter().parse(templates(TYPES[called[1]])) if field}
            assert {keyword.arg for keyword in call.keywords} - {"category", "other_host"} == fields, called[1]


def test_each_qualifier_has_one_rule() -> None:
    assert [rule.qualifier for rule in RULES] == list(Qualifier)


def test_each_code_declares_its_severity() -> None:
    assert {known.severity for known in TYPES.values()} == {"broken", "doubt", "note", "ok"}


def test_each_failure_has_a_fix_or_quotes_its_container() -> None:
    failures = (known for known in TYPES.values() if isinstance(known, Failure) and known.code not in QUOTED_CODES)
    assert [known.code for known in failures if not (known.remedy or known.fix_command)] == []


def test_a_symptom_keeps_its_fix_only_if_its_root_cause_has_none() -> None:
    symptom, cause = codes.SITE_PROBE_FAILED.finding(name="shop"), Finding("any", "router", "it failed")
    assert symptom.with_root_cause(cause).remedy == codes.SITE_PROBE_FAILED.remedy
    assert symptom.with_root_cause(replace(cause, remedy="restart it")).remedy == "restart it"


def test_an_observation_has_no_severity() -> None:
    assert [name for name in dir(Finding) if re.search("severity|broken", name)] == []


def test_an_advised_router_option_exists_and_is_named_in_the_remedy() -> None:
    for known in (known for known in TYPES.values() if known.router_option):
        assert known.router_option in argparse_actions_by_option()
        assert known.router_option in known.remedy


def test_no_finding_advises_running_the_check() -> None:
    assert [known.code for known in TYPES.values() if "weave check" in templates(known)] == []


def test_each_command_is_run_in_a_lab_or_has_a_reason_why_not() -> None:
    tested = {fault.code for fault in remedies.FAULTS} | remedies.TESTED_SEPARATELY
    listed = sorted([*tested, *remedies.NOT_RUNNABLE, *remedies.SHOW_ONLY])
    assert listed == sorted(known.code for known in TYPES.values() if known.fix_command)
    assert {known.code for known in TYPES.values() if known.is_safe_to_fix} - tested == {"conntrack-full"}


@pytest.mark.parametrize(
    "code",
    [
        "range-overlaps-route",
        "sleeve-failed",
        "direct-routing-failed",
        "dns-not-listening",
        "bgp-not-exposed",
        "temporary-address",
        "address-of-other-container",
        "vxlan-port-mismatch",
        "dns-domain-mismatch",
        "hosts-file-conflict",
        "egress-fault",
        "spoofed-mac",
        "spoofed-address",
        "ipam-request-unanswered",
    ],
)
def test_a_setting_that_traffic_may_not_depend_on_is_a_warning(code: str) -> None:
    assert code in codes.finding_types_by_code()
    assert default_severity(code) == "doubt"
