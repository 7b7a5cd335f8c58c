"""The catalogue of everything that `weave check` and `weave trace` report: findings, warnings and trace steps.

A code is a released interface, so it never changes and is never reused. Messages may change freely, because logic
compares only codes, subjects and qualifiers. docs/reference/findings.md is generated from the catalogue.
"""

from collections.abc import Mapping
from functools import cache

from weave.api.codes.clusters import *  # noqa: F403
from weave.api.codes.containers import *  # noqa: F403
from weave.api.codes.dns import *  # noqa: F403
from weave.api.codes.firewall import *  # noqa: F403
from weave.api.codes.hosts import *  # noqa: F403
from weave.api.codes.ingress import *  # noqa: F403
from weave.api.codes.ipam import *  # noqa: F403
from weave.api.codes.kubernetes import *  # noqa: F403
from weave.api.codes.mesh import *  # noqa: F403
from weave.api.codes.network_options import *  # noqa: F403
from weave.api.codes.paths import *  # noqa: F403
from weave.api.codes.policy import *  # noqa: F403
from weave.api.codes.probes import *  # noqa: F403
from weave.api.codes.router import *  # noqa: F403
from weave.api.codes.services import *  # noqa: F403
from weave.api.codes.sites import *  # noqa: F403
from weave.api.diagnosis.findings import Basis, Finding, FindingType


@cache
def finding_types_by_code() -> Mapping[str, FindingType]:
    """Return all types of findings by code."""
    return {value.code: value for value in globals().values() if isinstance(value, FindingType)}


def advised_router_option(code: str) -> str:
    """Return the router option that the findings with a code advise to change; empty if there is none."""
    finding_type = finding_types_by_code().get(code)
    return "" if finding_type is None else finding_type.router_option


def basis_of(finding: Finding) -> Basis:
    """Return how a finding is known. A router of another version has reported a finding with an unknown code."""
    finding_type = finding_types_by_code().get(finding.code)
    return Basis.REPORTED if finding_type is None else finding_type.basis
