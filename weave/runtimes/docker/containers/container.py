"""`DockerContainer`: all that weave knows about one container of Docker. No I/O.

Docker lists a container at any time, but describes it only while it does not start or stop the container. So the state
comes from the list, and an `Inspection` adds what the list omits.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from weave.api.text.ids import short_id
from weave.controllers.containers.runtime_labels import with_volume_label
from weave.defaults import MAX_PORT
from weave.errors import LocalError
from weave.model.addresses import IPAddress, ip_address, parse_address
from weave.model.containers.labels import Labels
from weave.model.containers.runtime_containers import Health, PublishedPort

_HEALTH_BY_SUFFIX = {"(health: starting)": Health.STARTING, "(unhealthy)": Health.UNHEALTHY}
"""Before Docker 29, the list has a container's health only as the end of its status text."""
DEFAULT_STOP_TIMEOUT_S = 10
"""Docker's default for `stop_grace_period`."""
_FIRST_PORT = re.compile(r"[0-9]{1,5}")
"""Matches the start of an exposed port, which Docker stores as written: `80`, `80/tcp` or `80-90/tcp`."""


@dataclass(frozen=True, slots=True)
class ListedEndpoint:
    """A running container's interface in one network."""

    endpoint_id: str
    network_id: str
    mac: str
    addresses: tuple[IPAddress, ...]
    gateway_priority: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Inspection:
    """The result of `docker inspect`."""

    container_id: str = ""
    name: str = ""
    state: str = ""
    """The state at the time of the inspection, for a caller that cannot wait for the next list."""
    health_status: str = ""
    """`starting`, `healthy` or `unhealthy`; empty without a health check."""
    pid: int = 0
    """0 if the container has no process."""
    exit_code: int = 0
    started_at: float = 0.0
    """The Unix time of a running container's last start."""
    last_run_s: float = 0.0
    """How long a stopped container has run."""
    was_oom_killed: bool = False
    start_error: str = ""
    restart_count: int = 0
    has_restart_policy: bool = False
    stop_timeout_s: int = DEFAULT_STOP_TIMEOUT_S
    """A negative timeout is unlimited."""
    own_names: tuple[str, ...] = ()
    """The name, the short id and the hostname."""
    aliases_by_endpoint: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    names_by_network: Mapping[str, frozenset[str]] = field(default_factory=dict)
    """The lower-case name and aliases, also while the container is stopped."""
    exposed_ports: frozenset[int] = frozenset()
    requests_published_ports: bool = False
    dns_servers: tuple[str, ...] = ()
    resolv_conf_path: str = ""

    def list_names(self, endpoint: str) -> list[str]:
        """Return the container's names in the network of an endpoint."""
        return [*dict.fromkeys(filter(None, (*self.own_names, *self.aliases_by_endpoint.get(endpoint, ()))))]


@dataclass(frozen=True, slots=True, kw_only=True)
class DockerContainer:
    """A container in any state."""

    container_id: str
    name: str
    state: str
    """Such as `created`, `running`, `paused`, `restarting` or `exited`."""
    status: str = field(compare=False)
    """Docker's text for users, such as `Restarting (1) 5 seconds ago`."""
    health: Health
    created_at: int
    labels: Labels = field(repr=False)
    writable_mounts: tuple[str, ...]
    data_paths: tuple[str, ...]
    """The sources of `writable_mounts` on the host. The list has none for a volume that is not mounted."""
    image: str
    """The image's name, or its id if the name now belongs to another image."""
    image_id: str
    command: str = field(repr=False)
    network_mode: str
    """The name or id of the first network with which the container was created."""
    network_names: frozenset[str]
    endpoints: tuple[ListedEndpoint, ...]
    static_ips: tuple[IPAddress, ...]
    published_ports: tuple[PublishedPort, ...]
    inspection: Inspection
    """`NOT_INSPECTED` until Docker has described the container."""

    @property
    def is_running(self) -> bool:
        """Return whether the container has a process, which may be paused."""
        return self.state in ("running", "paused")

    @property
    def has_finished(self) -> bool:
        """Return whether the container has exited with 0. Its restart policy may start it again."""
        return self.status.startswith(("Exited (0)", "Restarting (0)"))

    @property
    def endpoint_ids(self) -> frozenset[str]:
        """Return the ids of the container's endpoints."""
        return frozenset(endpoint.endpoint_id for endpoint in self.endpoints)

    @property
    def addresses(self) -> tuple[IPAddress, ...]:
        """Return the IPs that Docker has assigned to the container, in all its networks."""
        return tuple(address for endpoint in self.endpoints for address in endpoint.addresses)

    @property
    def netns_owner(self) -> str:
        """Return the container whose network namespace this container shares; empty if there is none."""
        kind, _, owner = self.network_mode.partition(":")
        return owner if kind == "container" else ""

    @property
    def labels_with_volume(self) -> Labels:
        """Return the labels for an attachment, which also mark a container that has a volume."""
        return with_volume_label(self.labels, self.writable_mounts)


NOT_INSPECTED = Inspection()


def parse_container(entry: Mapping[str, Any], inspection: Inspection = NOT_INSPECTED) -> DockerContainer:
    """Parse an entry of the response to `GET /containers/json`."""
    networks = (entry.get("NetworkSettings") or {}).get("Networks") or {}
    names = entry.get("Names") or [short_id(entry["Id"])]
    status = str(entry.get("Status") or "")
    mounts = [
        mount for mount in entry.get("Mounts") or () if mount.get("Type") in ("volume", "bind") and mount.get("RW")
    ]
    ports = [_parse_published_port(port) for port in entry.get("Ports") or () if port.get("PublicPort")]
    return DockerContainer(
        container_id=str(entry["Id"]),
        name=str(min(names, key=lambda name: name.count("/"))).strip("/"),  # a legacy link adds /OTHER/ALIAS
        state=str(entry.get("State") or ""),
        status=status,
        health=next((health for end, health in _HEALTH_BY_SUFFIX.items() if status.endswith(end)), Health.HEALTHY),
        created_at=int(entry.get("Created") or 0),
        labels=dict(entry.get("Labels") or {}),
        writable_mounts=tuple(sorted(str(mount.get("Destination")) for mount in mounts)),
        data_paths=tuple(sorted(str(mount["Source"]) for mount in mounts if mount.get("Source"))),
        image=str(entry.get("Image") or ""),
        image_id=str(entry.get("ImageID") or ""),
        command=str(entry.get("Command") or ""),
        network_mode=str((entry.get("HostConfig") or {}).get("NetworkMode") or ""),
        network_names=frozenset(networks),
        endpoints=tuple(_parse_endpoint(network) for network in networks.values() if network.get("EndpointID")),
        static_ips=tuple(address for network in networks.values() for address in _parse_static_ips(network)),
        published_ports=tuple(sorted(ports, key=str)),
        inspection=inspection,
    )


def _parse_endpoint(network: Mapping[str, Any]) -> ListedEndpoint:
    return ListedEndpoint(
        endpoint_id=str(network["EndpointID"]),
        network_id=str(network.get("NetworkID") or ""),
        mac=str(network.get("MacAddress") or ""),
        addresses=tuple(ip_address(network[key]) for key in ("IPAddress", "GlobalIPv6Address") if network.get(key)),
        gateway_priority=int(network.get("GwPriority") or 0),
    )


def _parse_static_ips(network: Mapping[str, Any]) -> Iterator[IPAddress]:
    config = network.get("IPAMConfig") or {}
    for text in filter(None, (config.get("IPv4Address"), config.get("IPv6Address"))):
        with suppress(LocalError):  # Docker creates a container with an invalid IP, and only refuses to start it
            yield parse_address(text)


def _parse_published_port(port: Mapping[str, Any]) -> PublishedPort:
    host_ip = ip_address(port["IP"]) if port.get("IP") else None
    return PublishedPort(str(port["Type"]), host_ip, int(port["PublicPort"]), int(port["PrivatePort"]))


def parse_inspection(description: Mapping[str, Any]) -> Inspection:
    """Parse the response to `GET /containers/ID/json`."""
    state = description["State"]
    config = description.get("Config") or {}
    host_config = description.get("HostConfig") or {}
    networks = (description.get("NetworkSettings") or {}).get("Networks") or {}
    name = str(description["Name"]).strip("/")
    hostname = "" if host_config.get("UTSMode") else str(config.get("Hostname") or "")  # the host's name is no alias
    aliases_by_endpoint, names_by_network = {}, {}
    for network_name, network in networks.items():
        aliases = [str(alias) for key in ("Aliases", "DNSNames") for alias in network.get(key) or ()]
        names_by_network[network_name] = frozenset(alias.lower() for alias in (name, *aliases))
        if endpoint := network.get("EndpointID"):
            aliases_by_endpoint[endpoint] = tuple(aliases)
    exposed = (int(number[0]) for port in config.get("ExposedPorts") or () if (number := _FIRST_PORT.match(port)))
    has_start_time = state.get("Status") == "running" and "StartedAt" in state
    return Inspection(
        container_id=str(description["Id"]),
        name=name,
        state=str(state.get("Status") or ""),
        health_status=str((state.get("Health") or {}).get("Status") or ""),
        pid=int(state.get("Pid") or 0),
        exit_code=int(state.get("ExitCode") or 0),
        started_at=datetime.fromisoformat(state["StartedAt"]).timestamp() if has_start_time else 0.0,
        last_run_s=_parse_last_run_s(state),
        was_oom_killed=state.get("OOMKilled") is True,
        start_error=str(state.get("Error") or ""),
        restart_count=int(description.get("RestartCount") or 0),
        has_restart_policy=((host_config.get("RestartPolicy") or {}).get("Name") or "no") != "no",
        stop_timeout_s=DEFAULT_STOP_TIMEOUT_S if config.get("StopTimeout") is None else int(config["StopTimeout"]),
        own_names=(name, short_id(str(description["Id"])), hostname),
        aliases_by_endpoint=aliases_by_endpoint,
        names_by_network=names_by_network,
        exposed_ports=frozenset(port for port in exposed if 0 < port <= MAX_PORT),
        requests_published_ports=bool(host_config.get("PortBindings") or host_config.get("PublishAllPorts")),
        dns_servers=tuple(host_config.get("Dns") or ()),
        resolv_conf_path=str(description.get("ResolvConfPath") or ""),
    )


def _parse_last_run_s(state: Mapping[str, Any]) -> float:
    if not (state.get("StartedAt") and state.get("FinishedAt")):
        return 0.0
    duration = datetime.fromisoformat(state["FinishedAt"]) - datetime.fromisoformat(state["StartedAt"])
    return max(0.0, duration.total_seconds())
