"""Compare a project with the state of its hosts: networks, files, dependencies and the result. No I/O."""

import posixpath
from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass
from itertools import product
from typing import TypedDict

from weave.api.check import CheckReport, FindingReport
from weave.api.networks import NetworkReport
from weave.api.report import Report
from weave.api.severity import BROKEN
from weave.api.workloads import endpoints_with_workloads
from weave.cli.remote.compose.host_file import FileUse, LocalPath
from weave.cli.remote.compose.project import Model, Project, is_data_mount
from weave.cli.remote.reports import peer_name_of, require_one_network
from weave.errors import LocalError
from weave.model.labels import COMPOSE_SERVICE

PROJECTS = "/srv/weave"
"""Has a directory for each new project, and a symbolic link to the directory of each adopted project."""
_HEALTHY = "service_healthy"

Mounts = Mapping[str, str]
"""The path or the volume's name of each mount with data, by target."""


class DataRecord(TypedDict):
    """What a host stores about the project's data. Unlike containers, this record outlasts `down`."""

    services: Mapping[str, Mounts]
    """The services that were deployed on this host, and have not moved."""
    hosts: Sequence[str]
    """All ssh destinations with data of the project, so that `up` notices a host that is no longer listed."""
    copied: Sequence[str]
    """The host's paths in whose place the services mount a copy."""


@dataclass(frozen=True, slots=True)
class Container:
    """A container of the project, in any state."""

    id: str
    service: str
    working_directory: str
    data: Mounts
    bind_sources: tuple[str, ...]
    status: str
    """Docker's state, such as `running` or `exited`."""
    exit_code: int
    health: str
    """Empty without a health check."""


@dataclass(frozen=True, slots=True)
class HostState:
    """What a host has of a project."""

    report: Report
    containers: Sequence[Container]
    directory: str
    """The project's directory, which may not exist yet."""
    home: str
    """What `~` means in a mount."""
    record: DataRecord
    digests: frozenset[str]
    """The copies that the host has."""
    networks: Mapping[str, Model]
    """The output of `docker network inspect`, by name."""
    was_deployed: bool = False
    """`weave compose up` has uploaded the project to this host before."""

    @property
    def services(self) -> frozenset[str]:
        """Return the services whose data is on this host."""
        return frozenset(self.record["services"]).union(container.service for container in self.containers)

    def data_of(self, service: str) -> dict[str, str]:
        """Return the mounts with data, by target, that a service has on this host, or had before `down`."""
        mounts = [container.data for container in self.containers if container.service == service]
        mounts = mounts or [self.record["services"].get(service, {})]
        return {target: source for mount in mounts for target, source in mount.items()}

    def driver_of(self, network: Model) -> str:
        """Return the driver that a network of the Compose file has on this host. `up` creates weave networks."""
        driver = self.networks.get(network["name"], {}).get("Driver") if network.get("external") else None
        return str(driver or network.get("driver", "weave"))

    def resolve(self, source: str) -> str:
        """Return the absolute path of a bind mount's source on this host."""
        if source == "~" or source.startswith("~/"):
            source = self.home + source[1:]
        return posixpath.normpath(posixpath.join(self.directory, source))


def parse_container(row: Model) -> Container:
    """Parse the output of `docker inspect`."""
    labels, state = row["Config"]["Labels"], row["State"]
    mounts = row["Mounts"]
    return Container(
        id=row["Id"],
        service=labels[COMPOSE_SERVICE],
        working_directory=labels.get("com.docker.compose.project.working_dir", ""),
        data={
            mount["Destination"]: mount.get("Name") or mount["Source"]
            for mount in mounts
            if is_data_mount(mount["Type"], mount.get("Source", ""), is_writable=mount["RW"])
        },
        bind_sources=tuple(mount["Source"] for mount in mounts if mount["Type"] == "bind"),
        status=state["Status"],
        exit_code=state["ExitCode"],
        health=(state.get("Health") or {}).get("Status", ""),
    )


def require_all_hosts_listed(project: Project, states: Mapping[str, HostState]) -> None:
    """Raise `LocalError` if the hosts are not of one network, or if the project runs on a host that is not listed."""
    require_one_network({host: state.report for host, state in states.items()})
    listed = {peer_name_of(state.report) for state in states.values()}
    others = {
        endpoint["Peer"]: endpoint["NickName"] or endpoint["Peer"]
        for state in states.values()
        for endpoint, workload in endpoints_with_workloads(state.report)
        if endpoint["Peer"] not in listed
        and workload.project == project.name
        and workload.workload_name.partition("/")[2] not in project.unlisted
    }
    if len(others) > len(project.placement) - len(states):  # the peer names of skipped hosts are unknown
        names = sorted(map(ascii, others.values()))
        raise LocalError(
            f"the project {project.name} also runs on {', '.join(names)}; add the ssh destination to x-weave.hosts, "
            f"as in `{names[0][1:-1]}: []` to stop the project there. If that host has failed permanently, "
            "remove it with `weave rmpeer`. If that is an unrelated project, rename this one"
        )


def require_connected_services(project: Project, host: str, state: HostState) -> None:
    """Raise `LocalError` if a host's service shares only bridges with a service of other hosts.

    On one host, Compose would connect the two services. A bridge ends at its host.
    """
    networks = project.model.get("networks", {})
    bridges = {key for key, network in networks.items() if state.driver_of(network) == "bridge"}
    local = project.placement[host]
    for service, other in product(local, sorted(project.services.keys() - project.unlisted - {*local})):
        shared = project.networks_of(service) & project.networks_of(other)
        if shared and shared <= bridges:
            raise LocalError(
                f"{service} on {host} would not reach {other} on {', '.join(project.hosts_of(other))}, because the "
                f"network {min(shared)} is a bridge; remove its `driver`, or attach both services to a weave network"
            )


def check_missing_path(host: str, path_on_host: str, use: FileUse, local: LocalPath) -> str:
    """Return a note about a source that is not copied and that a host lacks; raise `LocalError` if it is a file.

    Docker would create a directory in the place of that file.
    """
    if use.is_writable and local.is_file:
        raise LocalError(
            f"{host} lacks the file {path_on_host}, which {use.service} mounts; weave copies no writable mount, so add "
            "`:ro` to the mount, or create the file there"
        )
    if local.is_file or not use.is_bind_mount:
        raise LocalError(
            f"{host} lacks the file {path_on_host}, which {use.service} needs; weave copies only files that are in the "
            "project's directory and in no writable mount, so move the file, or create it there"
        )
    return f"{path_on_host} starts empty: {use.source} is not copied" if local.is_directory else ""


def plan_external_networks(
    host: str, model: Model, states: Mapping[str, HostState], known: Sequence[NetworkReport]
) -> list[list[str]]:
    """Return the arguments of `docker network create` for each external network that a host lacks.

    Raise `LocalError` if weave does not know such a network, or if a bridge has the name of a weave network.
    """
    commands = []
    for key, network in model.get("networks", {}).items():
        name = network["name"]
        existing = states[host].networks.get(name)
        if existing is not None and (existing["Driver"], network.get("driver")) == ("bridge", "weave"):
            raise LocalError(
                f"the network {name} on {host} is a bridge; to replace it by a weave network, run `weave compose down` "
                "first, which keeps the data, but detaches anonymous volumes"
            )
        if existing is not None or not network.get("external"):
            continue
        rows = [row for row in known if (row["Name"], row["Scope"]) == (name, "global")]
        if not rows:
            raise LocalError(
                f"{host} lacks the external network {name}, and no other host has a weave network of that name; "
                f"create it on one host: docker network create -d weave --opt subnet=own {name}"
            )
        attachments = [service.get("networks", {}).get(key) or {} for service in model["services"].values()]
        has_static_ip = any("ipv4_address" in attachment for attachment in attachments)
        namesakes = [state.networks[name] for state in states.values() if name in state.networks]
        commands.append([*_network_options(rows[0]["Subnets"], namesakes, has_static_ip=has_static_ip), "--", name])
    return commands


def _network_options(subnets: Sequence[str], namesakes: Collection[Model], *, has_static_ip: bool) -> Iterator[str]:
    yield from ("--driver=weave", f"--opt=subnet={'own' if subnets else 'common'}")
    if has_static_ip:
        yield from ("--ipam-driver=weave", *(f"--subnet={subnet}" for subnet in subnets))
    if any(network["Internal"] for network in namesakes):
        yield "--internal"
    if any(":" in subnet for subnet in subnets):
        yield from ("--ipv6", "--ipam-driver=weave")


def list_awaited_dependencies(
    project: Project, host: str, started_hosts: Collection[str]
) -> list[tuple[str, str, str]]:
    """Return the host, the service and the condition of each dependency that needs more than the order of the hosts."""
    return sorted(
        {
            (other, dependency, options["condition"])
            for _, dependency, options in project.remote_dependencies(host)
            for other in project.hosts_of(dependency)
            if other in started_hosts and options["condition"] != "service_started"
        }
    )


def meets_condition(container: Container, condition: str) -> bool:
    """Return whether a container meets `service_healthy`, or else `service_completed_successfully`."""
    if condition == _HEALTHY:
        return (container.status, container.health) == ("running", "healthy")
    return (container.status, container.exit_code) == ("exited", 0)


def describe_failed_dependency(container: Container, condition: str) -> str:
    """Return why a container will not meet a condition of `depends_on`; empty if it still may."""
    if condition == _HEALTHY and not container.health:
        return f"{container.service} has no health check"
    if condition == _HEALTHY and container.status == "exited":
        return f"{container.service} has exited"
    return "" if container.status == "restarting" else describe_failure(container)


def describe_failure(container: Container, *, has_wait_expired: bool = False) -> str:
    """Return why a container of a deployed service does not work, or an empty string."""
    if container.status in ("restarting", "dead"):
        return f"{container.service} is {container.status}"
    if container.status == "exited" and container.exit_code:
        return f"{container.service} has exited with status {container.exit_code}"
    if container.status == "running" and container.health == "unhealthy":
        return f"{container.service} is unhealthy"
    is_late = has_wait_expired and container.status == "running" and container.health == "starting"
    return f"{container.service} is still starting" if is_late else ""


def fails_deployment(finding: FindingReport) -> bool:
    """Return whether a finding of `weave check --wait` makes that command fail."""
    return finding["State"] == BROKEN or bool(finding.get("Starting"))


def select_findings(report: CheckReport, container_ids: Set[str]) -> list[FindingReport]:
    """Return the findings about a project's containers, or about their labels, sites, services or ports."""
    return [
        row
        for row in report["Findings"]
        if not container_ids.isdisjoint(row.get("Affected", ()))
        or ("Container" in row and row["Container"]["ID"] in container_ids)
    ]
