"""A rendered Compose project, and the placement of its services by `x-weave`. No I/O.

The model is the output of `docker compose config`, in which each `$` is doubled and relative paths stay relative.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from weave.api.text.suggestions import suggest_similar_name
from weave.errors import LocalError

Model = Mapping[str, Any]
"""A mapping of a Compose file."""
EXAMPLE = "x-weave: {hosts: {home2: [db], home1: [web]}}"


@dataclass(frozen=True)
class Project:
    """A project, with the services of each ssh destination in the order of deployment."""

    model: Model
    placement: Mapping[str, tuple[str, ...]]
    inactive: frozenset[str] = frozenset()
    """The services whose profiles are not enabled. The model has only those that a host lists."""
    errors: Mapping[str, str] = field(default_factory=dict)
    """Why Compose cannot render a listed, inactive service. Such a service is not placed."""

    @property
    def name(self) -> str:
        """Return the project's name."""
        return str(self.model["name"])

    @property
    def services(self) -> Mapping[str, Model]:
        """Return the rendered services."""
        return self.model.get("services") or {}

    @property
    def proxy(self) -> str:
        """Return the workload that `x-weave` makes a proxy of sites; empty if there is none."""
        service = self.model.get("x-weave", {}).get("proxy")
        return f"{self.name}/{service}" if service else ""

    @cached_property
    def unlisted(self) -> frozenset[str]:
        """Return the services with a profile that no host lists, which weave neither starts nor removes."""
        optional = (name for name, service in self.services.items() if service.get("profiles"))
        return self.inactive.union(optional).difference(*self.placement.values())

    @property
    def builds_on_hosts(self) -> bool:
        """Return whether `x-weave` has `build: host`."""
        return "build" in self.model["x-weave"]

    def image_of(self, service: str) -> str:
        """Return a service's `image`, or else the name that Compose gives to its build."""
        return str(self.services[service].get("image", f"{self.name}-{service}"))

    def hosts_of(self, service: str) -> list[str]:
        """Return the hosts that list a service."""
        return [host for host, services in self.placement.items() if service in services]

    def networks_of(self, service: str) -> set[str]:
        """Return the keys of a service's networks."""
        return set(self.services[service].get("networks", ()))


def unescape(text: str) -> str:
    """Return a string of the model as Compose uses it."""
    return text.replace("$$", "$")


def add_dependencies(services: Iterable[str], dependencies: Mapping[str, Model]) -> set[str]:
    """Return some services with all that they require. `dependencies` has the `depends_on` of each service."""
    result, pending = set(), list(services)
    while pending:
        if (service := pending.pop()) not in result:
            result.add(service)
            pending += (name for name, edge in dependencies.get(service, {}).items() if edge.get("required", True))
    return result


def select_active(
    project: Project, running: Collection[str], selected: Collection[str], hosts: Collection[str]
) -> set[str]:
    """Return the listed services that are enabled, running or selected, with their dependencies."""
    for service, error in project.errors.items():
        if service in running or service in selected:
            raise LocalError(f"`docker compose config` cannot render the service {service}: {error}")
    listed = {service for services in project.placement.values() for service in services}
    roots = {name for name in listed if name not in project.inactive or name in running or name in selected}
    active = add_dependencies(roots, {name: project.services[name].get("depends_on", {}) for name in listed})
    if unlisted := sorted(active - listed):
        raise LocalError(f"another service depends on {unlisted[0]}; list {unlisted[0]} in x-weave.hosts")
    for host in hosts:
        services = project.placement[host]
        if services and active.isdisjoint(services) and not selected:
            profiles = ",".join(sorted({project.services[name]["profiles"][0] for name in services}))
            raise LocalError(
                f"all services of {host} have inactive profiles; set COMPOSE_PROFILES={profiles} in .env, "
                "or remove the profiles"
            )
    return active


def parse_project(model: Model, host_lists: Sequence[Sequence[str]]) -> Project:
    """Read `x-weave`. Compose sorts its keys, so `host_lists` has the keys of `hosts` in each file's order.

    The last file that lists all hosts decides their order. Otherwise each file appends its further hosts.
    """
    extension = model.get("x-weave")
    if not isinstance(extension, dict) or not isinstance(extension.get("hosts"), dict) or not extension["hosts"]:
        raise LocalError(f"the Compose file should list the services of each host at its top level: {EXAMPLE}")
    if unknown := sorted(extension.keys() - {"hosts", "build", "proxy"}):
        raise LocalError(f"x-weave has the unknown key {unknown[0]!r}; its keys are `hosts`, `build` and `proxy`")
    if extension.get("build", "host") != "host":
        raise LocalError("x-weave.build should be `host`; omit it to build on this machine")
    # Compose 2.26 prints [] as null.
    hosts = {unescape(host): services or [] for host, services in extension["hosts"].items()}
    complete_lists = [names for names in host_lists if hosts.keys() <= set(names)]
    host_order = complete_lists[-1] if complete_lists else [name for names in host_lists for name in names]
    for host, services in hosts.items():
        if host not in host_order:
            raise LocalError(f"the order of the host {host!r} is unknown; list it directly in x-weave.hosts")
        if not isinstance(services, list) or not all(isinstance(service, str) for service in services):
            raise LocalError(f"x-weave.hosts.{host} should be a list of services, such as [web, db] or []")
    if "proxy" in extension and not any(extension["proxy"] in services for services in hosts.values()):
        raise LocalError("x-weave.proxy should name the Traefik among the services of x-weave.hosts")
    return Project(model, {host: tuple(dict.fromkeys(hosts[host])) for host in host_order if host in hosts})


def require_deployable(project: Project, *, builds: bool = True) -> None:
    """Raise `LocalError` unless each host can start its services."""
    for host, services in project.placement.items():
        for service in services:
            if service not in project.services:
                similar = suggest_similar_name(service, project.services)
                raise LocalError(f"x-weave.hosts.{host} lists {service!r}, which is not a service{similar}")
    for service in sorted(project.services.keys() - project.unlisted):
        if not project.hosts_of(service):
            raise LocalError(f"no host runs the service {service}; list it in x-weave.hosts, or give it a profile")
    for host, services in project.placement.items():
        for service in services:
            definition = project.services[service]
            if "image" not in definition and not (builds and "build" in definition):
                raise LocalError(f"the service {service} has no `image`{'' if builds else ', which --no-build needs'}")
            _require_runs_on(project, service, host)


def _require_runs_on(project: Project, name: str, host: str) -> None:
    service = project.services[name]
    references = [
        *((key, target.partition(":")[0]) for key in ("links", "volumes_from") for target in service.get(key, ())),
        *(
            (key, service[key].removeprefix("service:"))
            for key in ("network_mode", "ipc", "pid")
            if service.get(key, "").startswith("service:")
        ),
    ]
    for key, target in references:
        if target in project.services and target not in project.placement[host]:
            raise LocalError(
                f"{key} of the service {name} works only within one host, but {host} does not list {target}"
            )
