"""Resolve the names that the web UI shows, such as `shop/web`, for commands whose API call does not know them."""

from collections.abc import Iterator
from itertools import product

from weave.api.client import Unreachable
from weave.api.monitoring.workloads import (
    WORKLOAD_LABEL_SETS,
    endpoints_with_names,
    find_endpoints_by_name,
    with_compose_labels,
)
from weave.api.report import EndpointReport, Report
from weave.api.text.ids import short_id
from weave.cli.common import router_client
from weave.errors import LocalError

MAX_LISTED = 5


def is_project_qualified_name(argument: str) -> bool:
    """Return whether an argument has the form PROJECT/NAME, unlike a path, a subnet or a label."""
    project, _, name = argument.partition("/")
    return (
        project[:1].isalnum() and bool(name) and not name.isdecimal() and not {*name} & {*"/="} and ":" not in project
    )


def find_workload_endpoints(argument: str) -> list[EndpointReport]:
    """Return the interfaces of the containers that PROJECT/NAME refers to; empty for any other argument."""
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
    for selector, selected in _candidate_selectors(router_client().report(), members[0]):
        if selected == wanted:
            return selector
    raise LocalError(f"no labels select only {argument}; label its containers, and use --of label:KEY=VALUE")


def _candidate_selectors(report: Report, member: EndpointReport) -> Iterator[tuple[str, set[str]]]:
    """Yield the selectors for the project and workload of `member`, each with the containers that it selects.

    A DNS name or a single label is no candidate, because it would also select a later container of another workload.
    """
    containers = [
        (row["ContainerID"], with_compose_labels(names, row["Labels"])) for row, names in endpoints_with_names(report)
    ]
    member_label_sets = [labels for container, labels in containers if container == member["ContainerID"]]
    for keys, member_labels in product(WORKLOAD_LABEL_SETS, member_label_sets):
        if all(key in member_labels for key in keys):
            required = {key: member_labels[key] for key in keys}
            yield (
                "label:" + ",".join(f"{key}={value}" for key, value in required.items()),
                {container for container, labels in containers if required.items() <= labels.items()},
            )
