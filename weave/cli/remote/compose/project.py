"""A rendered Compose project, and the placement of its services by `x-weave`. No I/O.

The model is the JSON of `docker compose config`, in which each `$` is doubled and relative paths stay relative.
"""

import posixpath
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from weave.cli.common import suggest_similar_name
from weave.errors import LocalError

Model = Mapping[str, Any]
"""A mapping of a Compose file."""
EXAMPLE = "x-weave: {hosts: {home2: [db], home1: [web]}}"
_SYSTEM_DIRECTORIES = ("/dev/", "/proc/", "/sys/", "/run/", "/var/run/", "/etc/localtime/", "/etc/timezone/")


@dataclass(frozen=True, slots=True)
class Project:
    """A project, with the services of each ssh destination in the order of deployment."""

    model: Model
    placement: Mapping[str, tuple[str, ...]]

    @property
    def name(self) -> str:
        """Return the project's name."""
        return str(self.model["name"])

    @property
    def services(self) -> Mapping[str, Model]:
        """Return all services, including those that no host lists."""
        return self.model.get("services") or {}

    @property
    def unlisted(self) -> frozenset[str]:
        """Return the services with a profile that no host lists, which weave neither starts nor removes."""
        optional = (name for name, service in self.services.items() if service.get("profiles"))
        return frozenset(optional).difference(*self.placement.values())

    def hosts_of(self, service: str) -> list[str]:
        """Return the hosts that list a service."""
        return [host for host, services in self.placement.items() if service in services]

    def networks_of(self, service: str) -> set[str]:
        """Return the keys of a service's networks."""
        return set(self.services[service].get("networks", ()))

    def remote_dependencies(self, host: str) -> Iterator[tuple[str, str, Model]]:
        """Yield each service of a host that depends on a service of other hosts, that dependency, and its options."""
        for service in self.placement[host]:
            for dependency, options in self.services[service].get("depends_on", {}).items():
                if dependency not in self.placement[host]:
                    yield service, dependency, options

    def data_mounts(self, service: str) -> dict[str, str]:
        """Return the path or the volume's name of each mount in which a service can store data, by target."""
        mounts = {}
        for mount in self.services[service].get("volumes", ()):
            source = unescape(mount.get("source", ""))
            if is_data_mount(mount["type"], source, is_writable=not mount.get("read_only")):
                volume = self.model["volumes"][source] if mount["type"] == "volume" and source else {}
                mounts[posixpath.normpath(unescape(mount["target"]))] = volume.get("name", source)
        return mounts

    def local_volume_of(self, mount: Model) -> str:
        """Return the name or the relative path of a mount's source, if each host has its own copy; otherwise "".

        An external volume, a volume with a driver, or an absolute path may be on a file server.
        """
        source = unescape(mount.get("source", ""))
        if mount["type"] == "bind" and not source.startswith(("/", "~")):
            return f"./{posixpath.normpath(source)}"
        if mount["type"] != "volume" or not source:
            return ""
        volume = self.model["volumes"][source]
        may_be_remote = volume.get("external") or volume.get("driver_opts") or volume.get("driver", "local") != "local"
        return "" if may_be_remote else str(volume["name"])


def unescape(text: str) -> str:
    """Return a string of the model as Compose uses it."""
    return text.replace("$$", "$")


def is_data_mount(kind: str, source: str, *, is_writable: bool) -> bool:
    """Return whether a mount can store data, unlike a device or Docker's socket."""
    return is_writable and kind in ("bind", "volume") and not f"{source}/".startswith(_SYSTEM_DIRECTORIES)


def parse_project(model: Model, host_lists: Sequence[Sequence[str]]) -> Project:
    """Read `x-weave`. Compose sorts its keys, so `host_lists` has the keys of `hosts` in each file's order.

    The last file that lists all hosts decides their order. Otherwise each file appends its further hosts.
    """
    extension = model.get("x-weave")
    if not isinstance(extension, dict) or not isinstance(extension.get("hosts"), dict) or not extension["hosts"]:
        raise LocalError(f"the Compose file should list the services of each host at its top level: {EXAMPLE}")
    if unknown := sorted(extension.keys() - {"hosts"}):
        raise LocalError(f"x-weave has the unknown key {unknown[0]!r}; its only key is `hosts`")
    hosts = {host: services or [] for host, services in extension["hosts"].items()}  # Compose 2.26 prints [] as null
    complete_lists = [names for names in host_lists if hosts.keys() <= set(names)]
    host_order = complete_lists[-1] if complete_lists else [name for names in host_lists for name in names]
    for host, services in hosts.items():
        if host not in host_order:
            raise LocalError(f"the order of the host {host!r} is unknown; list it directly in x-weave.hosts")
        if not isinstance(services, list) or not all(isinstance(service, str) for service in services):
            raise LocalError(f"x-weave.hosts.{host} should be a list of services, such as [web, db] or []")
    return Project(model, {host: tuple(dict.fromkeys(hosts[host])) for host in host_order if host in hosts})


def require_deployable(project: Project) -> None:
    """Raise `LocalError` unless each host can start its services, in the listed order."""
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
            _require_runs_on(project, service, host)
        _require_dependencies_first(project, host)


def _require_runs_on(project: Project, name: str, host: str) -> None:
    service = project.services[name]
    if "image" not in service:
        raise LocalError(f"the service {name} has no image, and weave builds none; push one to a registry")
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


def _require_dependencies_first(project: Project, host: str) -> None:
    order = list(project.placement)
    earlier_hosts = set(order[: order.index(host)])
    for service, dependency, options in project.remote_dependencies(host):
        hosts = project.hosts_of(dependency)
        if options.get("required", True) and earlier_hosts.isdisjoint(hosts):
            fix = f"list {hosts[0]} before {host}" if hosts else f"list {dependency}"
            raise LocalError(
                f"{service} on {host} depends on {dependency}, which no earlier host starts; {fix} in x-weave.hosts. "
                "If the hosts depend on each other, add `required: false` to one dependency"
            )
