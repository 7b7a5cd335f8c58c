"""Who may change a service that the label `weave.service` declares, and when that service ends. No I/O.

The owners of a service are the workloads whose labels declare it. A service without owners belongs to the operator,
unless a label of weave 4.0.0 has defined it: the first label that declares such a service adopts it.

All containers outside Compose count as one project, because their names often change. They have one owner entry.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from weave.api.errors import Conflict
from weave.api.traffic.services import ServiceSpec, service_label_selector
from weave.model.containers.labels import Labels, compose_service_of
from weave.traffic.services.gossip import Placement, Service


@dataclass(frozen=True, slots=True)
class Declarer:
    """The container whose label declares a service."""

    container: str
    workload: str
    """PROJECT/SERVICE; outside Compose, the container's name without its number."""
    running_workloads: frozenset[str] = frozenset()
    """The workloads that run with a label for this service on any host, each as an `owner_key`."""


def project_of(workload: str) -> str:
    """Return the Compose project of a workload; empty outside Compose."""
    return workload.rpartition("/")[0]


def owner_key(workload: str) -> str:
    """Return what identifies a workload among the owners of a service; empty outside Compose."""
    return workload if project_of(workload) else ""


def is_from_label(service: Service) -> bool:
    """Return whether labels manage a service. `weave service add` always records a placement."""
    has_label_selector = service.spec.selector == service_label_selector(service.spec.name)
    return has_label_selector and service.placement is Placement.UNSPECIFIED and not service.spec.needs_operator


def is_sole_owner(service: Service, workload: str) -> bool:
    """Return whether a service belongs only to the Compose project of a workload."""
    return bool(project_of(workload)) and {*map(project_of, service.owners)} == {project_of(workload)}


def check_declaration(present: Service, spec: ServiceSpec, declarer: Declarer) -> None:
    """Raise `Conflict` if a label would change a service of the operator or of another project."""
    if spec == present.spec:
        return
    if not is_from_label(present):
        raise Conflict(
            f"the service {spec.name} has other settings, and only `weave service add` can change it; "
            f"choose another service name, or run `weave service rm {spec.name}`"
        )
    projects = {*map(project_of, present.owners or declarer.running_workloads)} - {project_of(declarer.workload)}
    if projects:
        owner = f"the project {max(projects)}" if max(projects) else "a container outside Compose"
        raise Conflict(
            f"the service {spec.name} belongs to {owner}, and has other settings; choose another service name, "
            f"or run `weave service rm {spec.name}` if its owner no longer needs it"
        )


def add_owner(owners: Iterable[str], workload: str) -> tuple[str, ...]:
    """Return the sorted owners with one more workload."""
    return tuple(sorted({workload, *(owner for owner in owners if owner_key(owner) != owner_key(workload))}))


def is_outdated(present: Service, spec: ServiceSpec, workload: str, running_containers: Collection[str]) -> bool:
    """Return whether a running container must declare its service again.

    During an update, two containers have different labels. The settings stay while their author runs.
    """
    if spec != present.spec:
        return present.author not in running_containers or project_of(workload) not in map(project_of, present.owners)
    return is_from_label(present) and owner_key(workload) not in map(owner_key, present.owners)


def admits_backend(service: Service, labels: Labels) -> bool:
    """Return false for a container of a project whose label the service has rejected."""
    compose = compose_service_of(labels)
    return not service.owners or compose is None or compose[0] in map(project_of, service.owners)
