"""Describe a type of finding, for `weave help CODE` and the reference. No I/O."""

import re

from weave.api.codes import finding_types_by_code
from weave.api.diagnosis.findings import Basis, FindingType, join_cause_and_fix
from weave.api.diagnosis.severity import BROKEN, NOTE, OK, WARNING, default_severity
from weave.cli.diagnosis.explanations import EXPLANATIONS
from weave.cli.tables import Terminal
from weave.diagnosis.judge.fault_table import list_symptoms

_OPTIONAL_FIELD = re.compile(r"\{nsenter\}|(?<=[\w}])(?<!IPv)\{\w+\}")
"""A prefix or a suffix that may be empty."""
_FIELD = re.compile(r"\{(\w+)[^}]*\}")
_INCOMPLETE_REMEDY = re.compile(r"\{|, run$")
_DETAIL = re.compile(r"(\. [^.]*)?: \{\w+\}$| \([^()]*\{[^()]*\)")
_NOUN_AND_FIELD = re.compile(
    r"\b(address|cluster|container|device|egress IP|host|interface|label|MAC|nameserver|network|pod|policy"
    r"|port|project|proxy|service|subnet|VIP) \{\w+\}"
)
_BEFORE_ARTICLE = re.compile(
    r"(^|[,:;] |\b(and|at|because|between|but|by|for|from|has|in|of|on|reach|resolves?|serves?|so|to|via|while) )$"
)
_NOUNS = {
    "address": "the address",
    "client": "the client",
    "container": "the container",
    "destination": "the destination",
    "device": "the device",
    "flow": "the port",
    "host": "the host",
    "interface": "the interface",
    "name": "the name",
    "network": "the network",
    "nickname": "the host",
    "pair": "two hosts",
    "peer": "the peer",
    "source": "the client",
    "target": "the target",
    "url": "the URL",
}
_SEVERITIES = {BROKEN: "BROKEN", WARNING: "? (a warning)", NOTE: "a note", OK: "ok"}
_BASES = {
    Basis.MEASURED: "probes, queries or the kernel's counters show it",
    Basis.REPORTED: "a router, weave-npc or a container runtime reports it",
    Basis.INFERRED: "a setting implies it",
    Basis.NOT_TESTED: "something could not be tested",
}


def explain_code(code: str) -> str:
    """Return the text of `weave help CODE`; empty if no finding has this code."""
    finding_type = finding_types_by_code().get(code)
    if finding_type is None:
        return ""
    explanation, page = EXPLANATIONS.get(code, ("", f"reference/findings.md#{code}"))
    rows = {
        "meaning": explanation or _describe_without_fields(finding_type),
        "fix": "" if explanation or _INCOMPLETE_REMEDY.search(finding_type.remedy) else finding_type.remedy,
        "severity": f"{_SEVERITIES[default_severity(code)]}, unless `weave check --verbose` names a rule",
        "basis": _BASES[finding_type.basis],
        "explains": ", ".join(list_symptoms(code)),
        "manual": f"docs/{page}",
    }
    lines = [code]
    for name, text in rows.items():
        if text:
            label = f"  {name + ':':<11}"
            lines += Terminal().wrap_paragraph(label + text, " " * len(label))
    return "\n".join(lines)


def _describe_without_fields(finding_type: FindingType) -> str:
    """Return the message of a finding with a noun for each field. A value such as a count has no such noun."""
    text = _DETAIL.sub("", _OPTIONAL_FIELD.sub("", finding_type.meaning or finding_type.cause.removeprefix("{flow}: ")))
    text = _NOUN_AND_FIELD.sub(lambda match: f"the {match[1]}" if _takes_article(match) else match[1], text)
    text = _FIELD.sub(lambda field: _NOUNS.get(field[1], field[0]) if _takes_article(field) else field[0], text)
    return "the finding's own message has the cause and the fix" if _FIELD.search(text) else text


def _takes_article(match: re.Match[str]) -> bool:
    return _BEFORE_ARTICLE.search(match.string[: match.start()]) is not None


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
