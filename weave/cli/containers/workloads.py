"""Resolve the names that the web UI shows, such as `shop/web`, for commands whose API call does not know them."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from weave.api.client import Unreachable
from weave.api.text.ids import short_id
from weave.cli.common import router_client
from weave.errors import LocalError

if TYPE_CHECKING:
    from weave.api.report import EndpointReport, Report

MAX_LISTED = 5


def is_project_qualified_name(argument: str) -> bool:
    """Return whether an argument has the form PROJECT/NAME, unlike a path, a subnet or a label."""
    project, _, name = argument.partition("/")
    return (
        project[:1].isalnum() and bool(name) and not name.isdecimal() and not {*name} & {*"/="} and ":" not in project
    )


def find_workload_endpoints(argument: str) -> "list[EndpointReport]":
    """Return the interfaces of the containers that PROJECT/NAME refers to; empty for any other argument."""
    from weave.api.workloads import find_endpoints_by_name

    try:
        return find_endpoints_by_name(router_client().report(), argument) if is_project_qualified_name(argument) else []
    except Unreachable:  # the caller needs no router, or reports the error with its next request
        return []


def find_container_id(argument: str, *, is_local: bool) -> str | None:
    """Return the ID of the container that PROJECT/NAME refers to; raise `LocalError` if there are several."""
    ids = sorted({row["ContainerID"] for row in find_workload_endpoints(argument) if row["Local"] or not is_local})
    if len(ids) > 1:
        examples = ", ".join(map(short_id, ids[:MAX_LISTED]))
        raise LocalError(f"{argument} has {len(ids)} containers; specify one of them, such as {examples}")
    return ids[0] if ids else None


def workload_to_selector(argument: str) -> str:
    """Translate PROJECT/NAME to a backend selector for exactly these containers. Return other arguments unchanged."""
    if not is_project_qualified_name(argument):
        return argument
    members = find_workload_endpoints(argument)
    if not members:
        raise LocalError(f"no host has a container {argument}; `weave ps --all` lists the containers")
    wanted = {row["ContainerID"] for row in members}
    for selector, selected in _candidate_selectors(router_client().report(), members[0], argument.partition("/")[2]):
        if selected == wanted:
            return selector
    raise LocalError(f"no name or label selects only {argument}; label its containers, and use --of label:KEY=VALUE")


def _candidate_selectors(report: "Report", member: "EndpointReport", name: str) -> Iterator[tuple[str, set[str]]]:
    """Yield a label selector and a name selector that may match `member`, each with the containers that it selects."""
    from weave.api.workloads import WORKLOAD_LABELS

    if labels := {key: value for key, value in member["Labels"].items() if key in WORKLOAD_LABELS}:
        yield (
            "label:" + ",".join(f"{key}={value}" for key, value in labels.items()),
            {row["ContainerID"] for row in report["Endpoints"] if labels.items() <= row["Labels"].items()},
        )
    if (dns := report["DNS"]) is not None:
        yield name, {row["ContainerID"] for row in dns["Entries"] if row["Hostname"] == f"{name}.{dns['Domain']}"}
