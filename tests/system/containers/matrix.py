"""The kinds of container, the paths between them, and the events. No I/O.

     server   remote          `server` and `remote` are the internet. The policies name `server` and `lan`.
        └───┬───┘
         gateway              h1 runs Docker or Podman, with every kind of container in every role. Events happen to h1.
     ┌──────┼──────┐          h2 runs Docker, with one container of each role. h2 owns the external IPs.
    h1     h2     lan

Every container is a server and a client.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import product

HOSTS = LOCAL_HOST, OTHER_HOST = "h1", "h2"


class Runtime(StrEnum):
    """The container runtime of h1."""

    DOCKER = "docker"
    PODMAN = "podman"


@dataclass(frozen=True, slots=True)
class Setup:
    """The settings of one lab."""

    runtime: Runtime = Runtime.DOCKER
    is_exposed: bool = False
    """Both hosts run `weave expose` before their containers start."""

    def __str__(self) -> str:
        return f"{self.runtime}, {'with' if self.is_exposed else 'without'} weave expose"


class Network(StrEnum):
    """A network of the runtime. The value is the network's name."""

    SHARED = "mesh"
    COMPOSE = "shop_default"
    BRIDGE = "legacy"
    """Has the runtime's own `bridge` driver, and exists only on h1."""


class Kind(StrEnum):
    """How a container is connected."""

    ATTACHED = "attached"
    """A network namespace, connected by `weave attach`."""
    SHARED = "shared"
    COMPOSE = "compose"
    BOTH = "both"
    BRIDGED = "bridged"


NETWORKS = {
    Kind.ATTACHED: (Network.SHARED,),
    Kind.SHARED: (Network.SHARED,),
    Kind.COMPOSE: (Network.COMPOSE,),
    Kind.BOTH: (Network.SHARED, Network.COMPOSE),
    Kind.BRIDGED: (Network.COMPOSE, Network.BRIDGE),
}


class Role(StrEnum):
    """The label `role` of a container."""

    SELECTED = "selected"
    """The policies restrict the ingress and the egress of these containers, and of no others."""
    ALLOWED = "allowed"
    """The policies name these containers as peers."""
    UNLISTED = "unlisted"


@dataclass(frozen=True, slots=True)
class Container:
    """A container of the lab."""

    host: str
    role: Role
    kind: Kind
    is_published: bool = False

    @property
    def name(self) -> str:
        return f"{self.host}-{self.role}-{self.kind}{'-published' * self.is_published}"

    @property
    def networks(self) -> tuple[Network, ...]:
        return NETWORKS[self.kind]

    @property
    def has_service(self) -> bool:
        """Whether the container is the only backend of a service, which also has an external IP."""
        return self.host == LOCAL_HOST and self.role is Role.SELECTED and self.kind is not Kind.BRIDGED


@dataclass(frozen=True, slots=True)
class Machine:
    """A host, or a machine without weave."""

    name: str

    @property
    def host(self) -> str | None:
        return self.name if self.name in HOSTS else None


Endpoint = Container | Machine
LAN_CLIENT, ALLOWED_SITE, UNLISTED_SITE = Machine("lan"), Machine("server"), Machine("remote")
MACHINES = (*map(Machine, HOSTS), LAN_CLIENT, ALLOWED_SITE, UNLISTED_SITE)
RUNTIME_KINDS = tuple(kind for kind in Kind if kind is not Kind.ATTACHED)
CONTAINERS = (
    *(Container(LOCAL_HOST, role, Kind.ATTACHED) for role in Role),
    *(Container(LOCAL_HOST, Role.SELECTED, *variant) for variant in product(RUNTIME_KINDS, (False, True))),
    *(Container(LOCAL_HOST, Role.ALLOWED, kind) for kind in RUNTIME_KINDS),
    *(Container(LOCAL_HOST, Role.UNLISTED, kind, is_published=True) for kind in RUNTIME_KINDS),
    *(Container(OTHER_HOST, role, Kind.BOTH, is_published=True) for role in Role),
)


class Path(StrEnum):
    """The address that the client calls."""

    ADDRESS = "container address"
    SERVICE = "service IP"
    EXTERNAL_IP = "external IP"
    PUBLISHED = "published port"
    PUBLISHED_IPV6 = "published port at the host's IPv6 address"
    """The containers have only IPv4, so docker-proxy makes this connection."""
    PUBLISHED_LOOPBACK = "published port at 127.0.0.1"
    INTERNET = "internet"
    HOST = "port of the client's host"


PUBLISHED_PATHS = (Path.PUBLISHED, Path.PUBLISHED_IPV6, Path.PUBLISHED_LOOPBACK)


class Traffic(StrEnum):
    """What the client sends. Each value has its own ingress rule; see `policies`."""

    GET = "HTTP GET"
    POST = "HTTP POST"
    STREAM = "TCP"
    UDP = "UDP"
    PUBLIC = "TCP to the port that is open to all"
    CLOSED = "TCP to the port without a rule"
    """The container's own process serves this port, from the moment at which the container starts."""


@dataclass(frozen=True, slots=True)
class Cell:
    """One client that calls one server."""

    client: Endpoint
    server: Endpoint
    path: Path
    traffic: Traffic
    network: Network | None = None
    """The network of the container address or of the service IP."""

    def __str__(self) -> str:
        network = f" in {self.network}" if self.network else ""
        return f"{self.client.name} → {self.server.name}, {self.path}{network}, {self.traffic}"


class Event(StrEnum):
    """What happens to h1. After each event, the lab has the same containers as before."""

    NONE = "none"
    RESTART_ROUTER = "restart-router"
    KILL_ROUTER = "kill-router"
    RESTART_NPC = "restart-npc"
    KILL_NPC = "kill-npc"
    RESTART_RUNTIME = "restart-runtime"
    """Docker restarts with its containers. Podman has no daemon, so only its containers restart."""
    REBOOT = "reboot"
    """The router starts first, then the runtime, and `weave-npc` last."""
    FLUSH = "flush"
    RECREATE = "recreate"
    """New containers replace the containers in reverse order, so IPs on the runtime's bridges change their owners."""
    RECONNECT = "reconnect"
    """The running containers leave the bridge network, and join it in reverse order."""
    REMOVE_POLICIES = "remove-policies"
    ADD_POLICIES = "add-policies"


@dataclass(frozen=True, slots=True)
class State:
    """All that the behaviour of a lab may depend on. The events that led to a state must not matter."""

    setup: Setup
    has_policies: bool = True
    has_runtime_rules: bool = True
    """A flush also removes the runtime's own NAT and filter rules, which return only when the runtime restarts."""

    def after(self, event: Event) -> State:
        """Return the state after an event."""
        match event:
            case Event.FLUSH | Event.RESTART_RUNTIME | Event.REBOOT:
                return replace(self, has_runtime_rules=event is not Event.FLUSH)
            case Event.REMOVE_POLICIES | Event.ADD_POLICIES:
                return replace(self, has_policies=event is Event.ADD_POLICIES)
            case _:
                return self


@dataclass(frozen=True, slots=True)
class Case:
    """A cell in its circumstances."""

    state: State
    cell: Cell


def is_selected(endpoint: Endpoint) -> bool:
    """Return whether the policies select an endpoint."""
    return isinstance(endpoint, Container) and endpoint.role is Role.SELECTED


def is_in(endpoint: Endpoint, network: Network) -> bool:
    """Return whether an endpoint is a container in a network."""
    return isinstance(endpoint, Container) and network in endpoint.networks


def cells(setup: Setup, containers: Iterable[Container] = CONTAINERS) -> Iterator[Cell]:
    """Yield every cell of a lab."""
    for client, server in product((*containers, *MACHINES), repeat=2):
        for path, network in _paths(setup, client, server) if client != server else ():
            for traffic in _traffic(client, server, path):
                yield Cell(client, server, path, traffic, network)


def _paths(setup: Setup, client: Endpoint, server: Endpoint) -> Iterator[tuple[Path, Network | None]]:
    has_default_route = isinstance(client, Machine) or client.kind is not Kind.ATTACHED or setup.is_exposed
    if isinstance(server, Machine):
        if isinstance(client, Container) and has_default_route and server in (ALLOWED_SITE, UNLISTED_SITE):
            yield Path.INTERNET, None
        if isinstance(client, Container) and has_default_route and server.name == client.host:
            yield Path.HOST, None
    elif isinstance(client, Machine):
        yield from ((path, None) for path in _paths_from_machine(setup, client, server))
    else:
        yield from _paths_between_containers(client, server, has_default_route)


def _paths_between_containers(
    client: Container, server: Container, has_default_route: bool
) -> Iterator[tuple[Path, Network | None]]:
    if server.has_service and has_default_route and set(server.networks).isdisjoint(client.networks):
        yield Path.EXTERNAL_IP, None
    if is_selected(client) == is_selected(server):
        return
    for network in server.networks:
        if network in client.networks:
            yield Path.ADDRESS, network
        if network in client.networks and server.has_service:
            yield Path.SERVICE, network
    if server.is_published and has_default_route:
        yield Path.PUBLISHED, None


def _paths_from_machine(setup: Setup, client: Machine, server: Container) -> Iterator[Path]:
    if client == ALLOWED_SITE or server.host != LOCAL_HOST:
        return
    if server.has_service and client.host is None:
        yield Path.EXTERNAL_IP
    if server.is_published:
        yield Path.PUBLISHED_LOOPBACK if client.host == server.host else Path.PUBLISHED
    if server.is_published and client == LAN_CLIENT and setup.runtime is Runtime.DOCKER:
        yield Path.PUBLISHED_IPV6


def _traffic(client: Endpoint, server: Endpoint, path: Path) -> list[Traffic]:
    if is_selected(client) and path is Path.EXTERNAL_IP:
        return [Traffic.PUBLIC]  # only the client's egress rules deny this port
    if isinstance(server, Machine) or is_selected(client):
        return [Traffic.STREAM, Traffic.UDP]  # the egress rules treat all ports alike
    has_process = server.kind is not Kind.ATTACHED and path not in (Path.SERVICE, Path.EXTERNAL_IP)
    return [traffic for traffic in Traffic if has_process or traffic is not Traffic.CLOSED]
