"""The containers of a host as Docker and Podman describe them, on the weave network or not. No I/O.

`weave check` and `weave trace` request the list of `RuntimeContainer` when they run. Sites use `ContainerDetails`.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, IntEnum, auto
from pathlib import Path

from weave.model.addresses import IPAddress
from weave.model.containers.labels import Labels


@dataclass(frozen=True, slots=True)
class PublishedPort:
    """A port of the host that the runtime forwards to a container."""

    protocol: str
    host_ip: IPAddress | None
    """None, or the unspecified address of one IP family, if the port is not bound to one IP."""
    host_port: int
    container_port: int

    def accepts(self, address: IPAddress, protocol: str, port: int) -> bool:
        """Return whether a connection to this IP and port of the host reaches the container."""
        is_bound = self.host_ip in (None, address) or (
            self.host_ip is not None and self.host_ip.is_unspecified and self.host_ip.version == address.version
        )
        return is_bound and (protocol, port) == (self.protocol, self.host_port)


@dataclass(frozen=True, slots=True)
class ContainerNetworking:
    """How a runtime connects a container."""

    uses_host_network: bool = False
    network_names: tuple[str, ...] = ()
    """Empty for a container that has only a loopback interface, or no network namespace of its own."""
    netns_owner: str = ""
    """The id of the container whose network namespace this container shares."""
    published_ports: tuple[PublishedPort, ...] = ()
    has_userland_proxy: bool = False
    """`docker-proxy` forwards the connections that the kernel does not DNAT."""
    uses_weave_driver: bool = False
    """Docker connects the container to a weave network whenever the container runs."""


@dataclass(frozen=True, slots=True)
class RuntimeContainer:
    """A container of Docker or Podman."""

    container_id: str
    name: str
    labels: Labels = field(repr=False)
    """The labels that policies can select on, including the withheld labels."""
    networking: ContainerNetworking
    is_running: bool = True
    status: str = ""
    """The runtime's description of the state, such as `Exited (1) 5 minutes ago`."""
    pod_labels: Labels | None = field(default=None, repr=False)
    """For a Podman pod, the part of `labels` that does not come from the pod's containers."""
    inherited_namespace_keys: tuple[str, ...] = ()
    """The keys of the labels that decide a running container's policy namespace, and come from its image."""
    has_site_labels: bool = False
    """Only Docker reports that."""
    data_paths: Mapping[str, Path] = frozendict()
    """The sources of the writable mounts, each with the path at which the router finds it. Only Docker reports them."""


class Health(Enum):
    """The result of a runtime's health check. A container without a check is healthy."""

    HEALTHY = auto()
    STARTING = auto()
    UNHEALTHY = auto()


class Unready(IntEnum):
    """Why a running container should get no requests. Of two reasons, the later in this list counts."""

    UNHEALTHY = auto()
    """The runtime's health check fails. A service has a health check of its own instead."""
    PAUSED = auto()
    """The kernel accepts connections, but no process answers. Without a ready replica, the requests wait."""
    STANDBY = auto()
    """An update replaces the container, or is about to replace another container with it. It is drained."""


@dataclass(frozen=True, slots=True)
class HeldContainer:
    """A container whose new connections wait for its successor. It is a backend of last resort, even if stopped."""

    backend_ips: Mapping[IPAddress, IPAddress]
    """For each primary IP, the IP at which the connections of sites and services wait."""
    standby_ips: frozenset[IPAddress]
    """The IPs that DNS omits while another replica serves, whichever container has them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerDetails:
    """A running container with all its labels, which may have secrets."""

    container_id: str
    name: str
    labels: Labels = field(repr=False)
    has_own_compose_labels: bool = False
    """The Compose labels were set when the container was created. An image can carry such labels too."""
    created_at: int = 0
    exposed_ports: frozenset[int] = frozenset()
    lacks_web_ports: bool = False
    """The container publishes neither port 80 nor port 443 to the LAN. Only Docker reports that."""
    health: Health = Health.HEALTHY
    is_restarting: bool = False
    """The container has exited, and waits for its restart policy. Only Docker reports that."""
    polls_provider: bool = False
    """The container's command has the URL of weave's provider for Traefik. Only Docker reports that."""
    addresses: tuple[IPAddress, ...] = ()
    """The container's IPs in all its networks. Only Docker reports them."""
    netns_owner: str = ""
    """The container whose network namespace this container shares, if any."""
