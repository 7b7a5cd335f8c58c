"""The rules that override the severity of a finding's code. No I/O.

Collectors and the judge add qualifiers to a finding: facts such as "the probes on this path passed". The first rule in
`RULES` whose qualifier a finding has decides its severity, so the order in which the qualifiers were added does not
matter. If no rule applies, the finding has the severity of its code. The code of a newer router is a warning.

Collectors must not import this module. docs/reference/findings.md is generated from its tables.
"""

from typing import Final, NamedTuple

from weave.api.codes import finding_types_by_code
from weave.api.diagnosis.findings import Finding, Qualifier, Severity

BROKEN: Final = "broken"
WARNING: Final = "doubt"
"""The value is kept for JSON compatibility."""
NOTE: Final = "note"
OK: Final = "ok"


class Rule(NamedTuple):
    """The severity of the findings that have a qualifier, and when a finding gets that qualifier."""

    qualifier: Qualifier
    severity: Severity
    condition: str


RULES: Final = (
    Rule(Qualifier.STARTING, WARNING, "The container has just started, or is in the start period of its health check."),
    Rule(Qualifier.STOPPED, WARNING, "What has failed is stopped, drained or scaled to zero."),
    Rule(Qualifier.WORKED_BEFORE, BROKEN, "Clients have reached the port of a proxy before, and no longer reach it."),
    Rule(
        Qualifier.PROBES_FILTERED,
        WARNING,
        "The probes may have tripped a connection limit, their own host's reverse path filter or another "
        "program's network policy, and no other fault was found.",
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
    Rule(Qualifier.RESTARTING, BROKEN, "The container has crashed, and its restart policy starts it again."),
    Rule(
        Qualifier.DEGRADED, WARNING, "Most packets pass, a redundant session is up, or a resource is not yet exhausted."
    ),
    Rule(Qualifier.EXPLAINS_WARNING, WARNING, "The finding is the cause of a warning."),
    Rule(
        Qualifier.HARMLESS,
        NOTE,
        "The condition is normal, as with a route through a VPN, or a denied client that does not fail.",
    ),
    Rule(Qualifier.REPORTED_FAILURE, BROKEN, "A router has reported the finding as a failure, without naming a rule."),
    Rule(Qualifier.REPORTED_WARNING, WARNING, "The same, as a warning."),
    Rule(Qualifier.REPORTED_NOTE, NOTE, "The same, as a note."),
    Rule(Qualifier.REPORTED_PASS, OK, "The same, as a test that passed."),
)
_REPORTED_AS: Final = {
    BROKEN: Qualifier.REPORTED_FAILURE,
    WARNING: Qualifier.REPORTED_WARNING,
    NOTE: Qualifier.REPORTED_NOTE,
    OK: Qualifier.REPORTED_PASS,
}


def severity_of(finding: Finding) -> Severity:
    """Return the severity of a finding."""
    rule = deciding_rule(finding)
    return default_severity(finding.code) if rule is None else rule.severity


def is_broken(finding: Finding) -> bool:
    """Return whether a finding is an error."""
    return severity_of(finding) == BROKEN


def deciding_rule(finding: Finding) -> Rule | None:
    """Return the first rule that applies to a finding; None if its code decides."""
    return next((rule for rule in RULES if rule.qualifier in finding.qualifiers), None)


def default_severity(code: str) -> Severity:
    """Return the severity of the findings with a code to which no rule applies."""
    finding_type = finding_types_by_code().get(code)
    return WARNING if finding_type is None else finding_type.severity


def as_reported(finding: Finding, severity: Severity) -> Finding:
    """Return a finding that a router has reported, with a qualifier if the rules would give it another severity.

    A trace step and the JSON of a finding have no qualifiers, and another version may have other codes and rules.
    """
    return finding.qualified_if(severity_of(finding) != severity, _REPORTED_AS.get(severity, Qualifier.REPORTED_NOTE))
