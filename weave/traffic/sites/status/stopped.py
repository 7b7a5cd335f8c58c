"""Report the host names that a project owns, and that no running container has. No I/O.

A project also keeps the names that it has given up. So only a project with a stopped container gets a finding.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.findings import ContainerRef, Finding, Qualifier
from weave.api.monitoring.workloads import compose_workload_of, identify_workload
from weave.api.text.formatting import abbreviate_list
from weave.api.traffic.sites import SiteReport
from weave.model.containers.labels import compose_service_of
from weave.model.containers.runtime_containers import RuntimeContainer
from weave.traffic.sites.routing.ownership import host_name_of

MAX_LISTED = 5


def find_unserved_names(claims: Mapping[str, str], sites: Iterable[SiteReport]) -> dict[str, str]:
    """Return the project of each such host name."""
    served = {site["Name"] for site in sites}
    names = {host_name_of(claim): project for claim, project in sorted(claims.items())}
    return {name: project for name, project in names.items() if name and name not in served}


def unserved_name_notes(unserved: Mapping[str, str]) -> Iterator[Finding]:
    """Yield one note for all names."""
    if unserved:
        projects = abbreviate_list(sorted(set(unserved.values())), MAX_LISTED)
        note = codes.INGRESS_NOT_TESTED.finding(
            reason="no running container has the site", targets=abbreviate_list([*unserved], MAX_LISTED)
        )
        yield replace(note, remedy=f"to forget a site, run `weave sites release PROJECT` for {projects}")


def stopped_site_warnings(unserved: Mapping[str, str], stopped: Sequence[RuntimeContainer]) -> Iterator[Finding]:
    """Yield a finding for each project that has both such names and stopped containers."""
    for project in sorted(set(unserved.values())):
        names = [name for name, owner in unserved.items() if owner == project]
        containers = [container for container in stopped if _project_of(container) == project]
        if not containers:
            continue
        states = sorted(f"{container.name} is stopped" for container in containers)
        outage = codes.SITE_DOWN.finding(
            name=abbreviate_list(names, MAX_LISTED), states=abbreviate_list(states, MAX_LISTED)
        )
        remedy = (
            f"start the container; to give up the site, remove the container, or run `weave sites release {project}`"
        )
        first = containers[0]
        backend = ContainerRef(first.container_id, first.name, compose_workload_of(first.labels))
        yield replace(outage, container=backend, remedy=remedy).qualified(Qualifier.STOPPED)


def _project_of(container: RuntimeContainer) -> str:
    compose = compose_service_of(container.labels)
    return compose[0] if compose else identify_workload(container.container_id, [container.name], {}).workload_name
