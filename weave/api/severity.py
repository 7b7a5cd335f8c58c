"""The rules that give each finding its severity. No other module assigns a severity. No I/O.

A finding type declares the severity of its plain case. Collectors and the judge add qualifiers to a finding: facts
such as "the probes on this path passed". The first rule in `RULES` whose qualifier a finding has decides its severity,
so the order in which the qualifiers were added does not matter. docs/reference/diagnosis.md is generated from `RULES`.
"""

from collections.abc import Collection
from enum import StrEnum
from typing import Final, Literal, NamedTuple

Severity = Literal["broken", "doubt", "repaired", "note", "ok"]
BROKEN: Final = "broken"
"""A probe or real traffic failed, or a policy is not enforced."""
WARNING: Final = "doubt"
"""A risk, or something that could not be tested. The value is kept for JSON compatibility."""
NOTE: Final = "note"
"""A condition that is unusual but harmless."""
OK: Final = "ok"
"""A test that passed."""


class Qualifier(StrEnum):
    """A fact about a finding. Each qualifier names one rule. The values appear in JSON and between routers."""

    PROBES_FILTERED = "probes-filtered"
    ROUTER_SILENT = "router-silent"
    PORT_NOT_SPECIFIED = "port-not-specified"
    OTHER_ADDRESS_WORKS = "other-address-works"
    SENT_FROM_HOST = "sent-from-host"
    EXPLAINS_FAILURE = "explains-failure"
    PROBES_PASSED = "probes-passed"
    UNCONFIRMED = "unconfirmed"
    BLOCKS_PATH = "blocks-path"
    UNUSED = "unused"
    DEGRADED = "degraded"
    EXPLAINS_WARNING = "explains-warning"
    HARMLESS = "harmless"


class Rule(NamedTuple):
    """The severity of the findings that have a qualifier, and when a finding gets that qualifier."""

    qualifier: Qualifier
    severity: Severity
    condition: str


RULES: Final = (
    Rule(
        Qualifier.PROBES_FILTERED,
        WARNING,
        "A connection limit, or a rule that matches a user, a mark or a source port, may have stopped only the "
        "probes, and no other fault was found.",
    ),
    Rule(Qualifier.ROUTER_SILENT, WARNING, "A router did not send the probes, or did not evaluate its policies."),
    Rule(
        Qualifier.PORT_NOT_SPECIFIED,
        WARNING,
        "No port was specified, the probed port is closed, and the client may use another port.",
    ),
    Rule(Qualifier.OTHER_ADDRESS_WORKS, WARNING, "The connection works at another address of the same name."),
    Rule(
        Qualifier.SENT_FROM_HOST,
        WARNING,
        "A host sent the probes in place of an external client, and the LAN did not deliver them.",
    ),
    Rule(Qualifier.EXPLAINS_FAILURE, BROKEN, "The finding is the cause of a failed probe, or of another error."),
    Rule(Qualifier.PROBES_PASSED, WARNING, "The probes that the fault would stop have passed."),
    Rule(
        Qualifier.UNCONFIRMED,
        WARNING,
        "No failed probe of the affected protocol, and no failed link, confirms the fault.",
    ),
    Rule(
        Qualifier.BLOCKS_PATH,
        BROKEN,
        "The tested connection, or DNS for all containers of a host, depends on what has failed.",
    ),
    Rule(
        Qualifier.UNUSED,
        WARNING,
        "No known traffic depends on what has failed, as with a drained host, a host without containers, or a VIP "
        "without backends.",
    ),
    Rule(
        Qualifier.DEGRADED, WARNING, "Most packets pass, a redundant session is up, or a resource is not yet exhausted."
    ),
    Rule(Qualifier.EXPLAINS_WARNING, WARNING, "The finding is the cause of a warning."),
    Rule(Qualifier.HARMLESS, NOTE, "Traffic passes, and the condition is normal, as with a route through a VPN."),
)


def deciding_rule(qualifiers: Collection[Qualifier]) -> Rule | None:
    """Return the first rule that applies; None if the finding keeps the severity that its type declares."""
    return next((rule for rule in RULES if rule.qualifier in qualifiers), None) if qualifiers else None


def decide_severity(declared: Severity, qualifiers: Collection[Qualifier]) -> Severity:
    """Return the severity of a finding."""
    rule = deciding_rule(qualifiers)
    return declared if rule is None else rule.severity
