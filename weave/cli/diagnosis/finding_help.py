"""Describe a type of finding from its message templates, for `weave help CODE` and the reference. No I/O."""

import re

from weave.api.codes import RETIRED_CODES, finding_types_by_code
from weave.api.findings import Basis, FindingType, join_cause_and_fix
from weave.api.severity import BROKEN, NOTE, OK, WARNING, default_severity
from weave.cli.tables import Terminal

_OPTIONAL_FIELD = re.compile(r"\{nsenter\}|(?<=[\w}])(?<!IPv)\{\w+\}")
"""A prefix or a suffix that may be empty."""
_FIELD = re.compile(r"\{(\w+)[^}]*\}")
_SEVERITIES = {BROKEN: "BROKEN", WARNING: "? (a warning)", NOTE: "a note", OK: "ok"}
_BASES = {
    Basis.MEASURED: "probes, queries or the kernel's counters show it",
    Basis.REPORTED: "a router, weave-npc or a container runtime reports it",
    Basis.INFERRED: "a setting implies it",
    Basis.NOT_TESTED: "something could not be tested",
}


def explain_code(code: str) -> str:
    """Return the text of `weave help CODE`; empty if no finding has this code."""
    if code in RETIRED_CODES:
        return f"{code}: {RETIRED_CODES[code]}. Only older routers report this code."
    finding_type = finding_types_by_code().get(code)
    if finding_type is None:
        return ""
    rows = {
        "meaning": describe_meaning(finding_type),
        "fix": describe_fix(finding_type),
        "severity": f"{_SEVERITIES[default_severity(code)]}, unless `weave check --verbose` names a rule",
        "basis": _BASES[finding_type.basis],
        "explains": ", ".join(finding_type.explains),
    }
    lines = [code]
    for name, text in rows.items():
        if text:
            label = f"  {name + ':':<11}"
            lines += Terminal().wrap_paragraph(label + text, " " * len(label))
    return "\n".join([*lines, "", "Words in capitals stand for values, which `weave check` fills in."])


def describe_meaning(finding_type: FindingType) -> str:
    """Return what a finding means. Words in capitals stand for values."""
    return _name_fields(finding_type.meaning or finding_type.cause.removeprefix("{flow}: "))


def describe_fix(finding_type: FindingType) -> str:
    """Return the remedy and the command of a finding; empty if it has neither."""
    if _FIELD.fullmatch(finding_type.remedy):
        return "depends on the cause; `weave check` prints it"
    return join_cause_and_fix("", _name_fields(finding_type.remedy), _name_fields(finding_type.fix_command))


def _name_fields(template: str) -> str:
    return _FIELD.sub(lambda field: field[1].upper(), _OPTIONAL_FIELD.sub("", template))
