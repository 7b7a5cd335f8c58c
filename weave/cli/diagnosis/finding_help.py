"""Describe a type of finding from its message templates, for `weave help CODE` and the reference. No I/O."""

import re

from weave.api.findings import FindingType, join_cause_and_fix

_OPTIONAL_FIELD = re.compile(r"\{nsenter\}|(?<=[\w}])(?<!IPv)\{\w+\}")
"""A prefix or a suffix that may be empty."""
_FIELD = re.compile(r"\{(\w+)[^}]*\}")


def describe_meaning(finding_type: FindingType) -> str:
    """Return what a finding means. Words in capitals stand for values."""
    return _name_fields(finding_type.meaning or finding_type.cause.removeprefix("{flow}: "))


def describe_fix(finding_type: FindingType) -> str:
    """Return the remedy and the command of a finding; empty if it has neither."""
    return join_cause_and_fix("", _name_fields(finding_type.remedy), _name_fields(finding_type.fix_command))


def _name_fields(template: str) -> str:
    return _FIELD.sub(lambda field: field[1].upper(), _OPTIONAL_FIELD.sub("", template))
