"""Parse, match and format label selectors.

The semantics are those of Kubernetes: all requirements must match, an empty selector matches everything, and `NotIn`
and `DoesNotExist` also match objects without the key. An invalid key or value is an error, because the selector would
unintentionally match nothing (or, with `NotIn`, everything).
"""

import unicodedata

from weave.model.containers.labels import is_label_key, is_label_value
from weave.npc.policy.model import (
    DEFAULT_SERVICE_ACCOUNT,
    SERVICE_ACCOUNT_LABEL,
    Labels,
    Operator,
    Requirement,
    Selector,
)
from weave.npc.policy.parsing.fields import (
    MAX_LABEL_VALUE_CHARACTERS,
    ManifestError,
    expect_list,
    expect_object,
    expect_text,
    null_field_names,
    parse_label_key,
    parse_label_map,
    quote,
)

EVERYTHING = Selector()
_WITH_VALUES = (Operator.IN, Operator.NOT_IN)
_QUOTES = "\"'`´‘’‚‛“”„‟«»"
_PLACEHOLDERS = ("${", "$(", "{{", "}}", "%(", "<")
SYNTAX = "letters, digits, '-', '_' and '.', with a letter or digit at both ends"


def make_selector(requirements: list[Requirement]) -> Selector:
    """Return the canonical selector of these requirements: sorted and deduplicated."""
    return Selector(tuple(sorted(set(requirements), key=_requirement_sort_key)))


def select_by_labels(labels: Labels) -> Selector:
    """Return the selector that requires each of these labels, as `matchLabels` does."""
    return make_selector([Requirement(key, Operator.IN, frozenset({value})) for key, value in labels.items()])


def _requirement_sort_key(requirement: Requirement) -> tuple[str, str, list[str]]:
    return requirement.key, requirement.operator.value, sorted(requirement.values)


def parse_selector(value: object, field_path: str) -> Selector:
    """Parse a label selector; raise `ManifestError` if any part of it is invalid.

    A null label value, as a template leaves for a missing variable, is an error. Dropping that label would widen the
    selector, possibly to everything.
    """
    read = expect_object(value, field_path, ("matchLabels", "matchExpressions"))
    selected = parse_label_map(read.get("matchLabels"), f"{field_path}.matchLabels", MAX_LABEL_VALUE_CHARACTERS)
    for key in null_field_names(read.get("matchLabels")):
        raise ManifestError(f'{field_path}.matchLabels[{quote(key)}] is null; for an empty value write ""')
    requirements = [
        Requirement(
            _check_label_key(key, f"{field_path}.matchLabels"),
            Operator.IN,
            frozenset([_check_label_value(label, f"{field_path}.matchLabels[{quote(key)}]")]),
        )
        for key, label in selected.items()
    ]
    for index, expression in enumerate(expect_list(read.get("matchExpressions"), f"{field_path}.matchExpressions")):
        requirements.append(_parse_requirement(expression, f"{field_path}.matchExpressions[{index}]"))
    return make_selector(requirements)


def _parse_requirement(value: object, field_path: str) -> Requirement:
    read = expect_object(value, field_path, ("key", "operator", "values"))
    key = _check_label_key(parse_label_key(read.get("key"), field_path), f"{field_path}.key")
    try:
        operator = Operator(expect_text(read.get("operator"), f"{field_path}.operator"))
    except ValueError as exc:
        raise ManifestError(
            f"{field_path}.operator should be In, NotIn, Exists or DoesNotExist, not {quote(read.get('operator'))}"
        ) from exc
    values = frozenset(
        _check_label_value(
            expect_text(inner, f"{field_path}.values", MAX_LABEL_VALUE_CHARACTERS), f"{field_path}.values"
        )
        for inner in expect_list(read.get("values"), f"{field_path}.values")
    )
    if bool(values) != (operator in _WITH_VALUES):
        raise ManifestError(
            f"{field_path}.values should be {'empty' if values else 'non-empty'} when the operator is {operator.value}"
        )
    return Requirement(key, operator, values)


def _check_label_key(key: str, field_path: str) -> str:
    if not is_label_key(key):
        raise ManifestError(
            f"{field_path} has the key {quote(key)}, which is not a valid label key; "
            f"{label_syntax_hint(key) or 'write it like app or example.com/app'}"
        )
    return key


def _check_label_value(value: str, field_path: str) -> str:
    if not is_label_value(value, MAX_LABEL_VALUE_CHARACTERS):
        raise ManifestError(
            f"{field_path} has the value {quote(value)}, which is not a valid label value; "
            f"{label_syntax_hint(value) or f'a value has {SYNTAX}'}"
        )
    return value


def label_syntax_hint(written: str) -> str:
    """Suggest a fix for an invalid name or label, such as one with stray quotes or a template placeholder."""
    if any(mark in written for mark in _PLACEHOLDERS):
        return "fill in the template first"
    plain = unicodedata.normalize("NFKC", written).strip().strip(_QUOTES).strip()
    return f"write {quote(plain)}" if plain and plain != written and is_label_value(plain) else ""


def selector_matches(selector: Selector, subject: Labels) -> bool:
    """Return whether labels satisfy every requirement."""
    for requirement in selector.requirements:  # noqa: SIM110 - all() takes twice the time, and this runs very often
        if not matches_requirement(requirement, subject):
            return False
    return True


def matches_requirement(requirement: Requirement, subject: Labels) -> bool:
    """Return whether labels satisfy one requirement."""
    value = subject.get(requirement.key)
    if value is None and requirement.key == SERVICE_ACCOUNT_LABEL:
        value = DEFAULT_SERVICE_ACCOUNT
    match requirement.operator:
        case Operator.IN:
            return value in requirement.values
        case Operator.NOT_IN:
            return value not in requirement.values
        case Operator.EXISTS:
            return value is not None
        case Operator.DOES_NOT_EXIST:
            return value is None


def format_selector(selector: Selector) -> str:
    """Format a selector as for `kubectl -l`; empty if it matches everything."""
    return ",".join(_format_requirement(requirement) for requirement in selector.requirements)


def _format_requirement(requirement: Requirement) -> str:
    values = sorted(requirement.values)
    match requirement.operator:
        case Operator.IN if len(values) == 1:
            return f"{requirement.key}={values[0]}"
        case Operator.IN:
            return f"{requirement.key} in ({','.join(values)})"
        case Operator.NOT_IN if len(values) == 1:
            return f"{requirement.key}!={values[0]}"
        case Operator.NOT_IN:
            return f"{requirement.key} notin ({','.join(values)})"
        case Operator.EXISTS:
            return requirement.key
        case Operator.DOES_NOT_EXIST:
            return f"!{requirement.key}"
