"""Decide whether the containers of a deployment have reached their goals. The router defines "ready". No I/O."""

from collections.abc import Set
from dataclasses import dataclass
from enum import Enum, auto

from weave.api.diagnosis.check import CheckReport, FindingReport
from weave.api.diagnosis.severity import BROKEN
from weave.api.replacements import STABLE_S
from weave.deployer.compose.state import Container


class Goal(Enum):
    """What a deployment expects of a container."""

    STARTED = auto()
    """It has not failed for good. It may still wait for a service that starts later."""
    SETTLED = auto()
    """It works, or has exited with status 0."""
    WORKING = auto()
    """It works without a restart, as the container that it replaces did."""
    HEALTHY = auto()
    COMPLETED = auto()


@dataclass(frozen=True, slots=True)
class Verdict:
    """A container is ready, has a failure, or needs more time."""

    is_ready: bool = False
    failure: str = ""
    may_recover: bool = False
    needs_watch: bool = False
    """The container is ready, but has not yet stayed up for `STABLE_S`."""


def evaluate(container: Container, goal: Goal, earlier_restarts: int = 0) -> Verdict:
    """Compare a container with a goal. `earlier_restarts` is its count from before the deployment."""
    if container.status == "exited":
        is_expected = not container.exit_code and goal not in (Goal.WORKING, Goal.HEALTHY)
        return (
            Verdict(is_ready=True) if is_expected else Verdict(failure=f"has exited with status {container.exit_code}")
        )
    if not container.is_live:
        return Verdict(failure=f"is {container.status}")
    if goal is Goal.STARTED:
        return Verdict(is_ready=True)
    if not container.is_working:
        failure = "is unhealthy" if container.status == "running" else f"is {container.status}"
        return Verdict(failure=failure, may_recover=goal is not Goal.WORKING)
    if goal is Goal.WORKING and container.restarts > earlier_restarts:
        return Verdict(failure="has crashed, and was restarted")
    if goal is Goal.HEALTHY and not container.health:
        return Verdict(failure="has no health check")
    if goal is Goal.COMPLETED:
        return Verdict()
    if container.readiness is None:  # the router is not yet upgraded, and has replaced no container
        return Verdict(container.health == "healthy" if container.health else (container.uptime_s or 0) >= STABLE_S)
    if container.readiness["HasFailed"]:
        return Verdict(failure=container.readiness["Reason"], may_recover=goal is not Goal.WORKING)
    if container.readiness["Reason"]:
        return Verdict()
    return Verdict(is_ready=True, needs_watch=not container.readiness["IsStable"])


def fails_deployment(finding: FindingReport) -> bool:
    """Return whether a finding of `weave check --wait` makes that command fail."""
    return finding["State"] == BROKEN or bool(finding.get("Starting"))


def may_pass_later(report: CheckReport, container_ids: Set[str]) -> bool:
    """Return whether a project fails the check while something starts, which may be another project's proxy."""
    is_failing = any(map(fails_deployment, select_findings(report, container_ids)))
    return is_failing and any(finding.get("Starting") for finding in report["Findings"])


def select_findings(report: CheckReport, container_ids: Set[str]) -> list[FindingReport]:
    """Return the findings about a project's containers, or about their labels, sites, services or ports."""
    return [
        row
        for row in report["Findings"]
        if not container_ids.isdisjoint(row.get("Affected", ()))
        or ("Container" in row and row["Container"]["ID"] in container_ids)
    ]
