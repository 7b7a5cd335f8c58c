"""The dimensions of the system test and their values. No I/O.

         server   remote                      h1 owns every VIP and runs the backend web1
            └───┬───┘                         h2 runs the backend web2, and the spare backends
             gateway (BIRD)                   h3 runs no backend
     ┌──────┬───┴──┬──────┬──────┐            cN is a client container on hN
    h1     h2     h3     lan    h4            h4 is a second cluster, with the backend web4; only some labs have it

A `Setup` is one lab, an `Event` happens to the lab, and a `Cell` is one client that calls one target.
"""

from collections.abc import Iterator
from dataclasses import dataclass, fields, replace
from enum import StrEnum
from itertools import product

HOSTS = ("h1", "h2", "h3")
OWNER = "h1"
FORWARDING_HOST = "h2"
"""Forwards one service of each IP family to the server."""
JOINED_HOST, JOINED_BACKEND = "h4", 4
"""The host of the second cluster, and the number of its backend."""
PUBLISHING_HOSTS = {1: "h2", 2: "h3"}
"""The host that publishes the service of each backend on its own addresses."""


class Link(StrEnum):
    """The mode of the links between the hosts."""

    VXLAN = "vxlan"
    SLEEVE = "sleeve"
    DIRECT = "direct"
    WIREGUARD = "vxlan+wireguard"
    ESP = "vxlan+ipsec"
    """The switch drops WireGuard, so the links fall back to ESP."""

    @property
    def needs_stock_kernel(self) -> bool:
        """Whether the kernel encrypts the link."""
        return self in (Link.WIREGUARD, Link.ESP)


class Nic(StrEnum):
    """The NICs of each host. With `OTHER_LAN`, the external IPs are in the subnet of the second NIC."""

    ONE = "one NIC"
    SAME_LAN = "a second NIC on the same LAN"
    OTHER_LAN = "a second NIC on another LAN"


@dataclass(frozen=True, slots=True)
class Setup:
    """The features and host settings of one lab. Each field is a dimension."""

    link: Link = Link.VXLAN
    nic: Nic = Nic.ONE
    policy: bool = False
    """The backends deny c2, and UDP from the machine behind the gateway."""
    http_rules: bool = False
    """The HTTP port of the backends allows only GET."""
    egress: bool = False
    """An egress IP is assigned to c1 and c3. Another egress rule sends m2 through the address of h1."""
    docker: bool = False
    """c3 is a container in a Docker network, which has only IPv4."""
    second_subnet: bool = False
    """c2, web2 and the service of web2 are in a second subnet."""
    br_netfilter: bool = False
    strict_rp_filter: bool = False
    no_flow_cache: bool = False
    """The routers run with `--no-flow-cache`. Otherwise some open connections are cached when each event starts."""
    forward_drop: bool = False
    oldest_nft: bool = False
    second_cluster: bool = False
    """h1, h2 and h3 are the cluster west, and h4 is the cluster east. East has no policies and no services."""

    @property
    def is_supported(self) -> bool:
        """Whether the docs support this combination. Direct links and HTTP rules need nft 1.0.1."""
        return not (self.oldest_nft and (self.link is Link.DIRECT or self.http_rules))

    def __str__(self) -> str:
        changed = [
            (field.name, getattr(self, field.name))
            for field in fields(self)
            if getattr(self, field.name) != field.default
        ]
        return ", ".join(f"{name} on" if value is True else value for name, value in changed) or "defaults"


class Event(StrEnum):
    """What happens to a running lab."""

    NONE = "none"
    RESTART = "restart"
    """The router of h2 gets SIGTERM and starts again."""
    KILL = "kill"
    """The router of h2 gets SIGKILL and starts again."""
    REBOOT = "reboot"
    """h2 reboots, and its containers start again."""
    FLUSH = "flush"
    """Every host runs `nft flush ruleset`."""
    DRAIN = "drain"
    """The health checks of web1 and web2 fail. In this event and the next two, each service has a spare backend."""
    EXIT = "exit"
    """The servers in web1 and web2 exit."""
    REMOVE = "remove"
    """web1 and web2 are detached."""
    SHUTDOWN = "shutdown"
    """h1 stops its router and powers off. In this event and the next, the service of web1 has a spare backend."""
    POWER_LOSS = "power-loss"
    PARTITION = "partition"
    """No IP packet passes between h1 and the other hosts. h1 still reaches the LAN."""


BACKEND_EVENTS = (Event.DRAIN, Event.EXIT, Event.REMOVE)
OWNER_DOWN = (Event.SHUTDOWN, Event.POWER_LOSS)
FINAL_EVENTS = (*OWNER_DOWN, Event.PARTITION)
"""A VIP does not fail back, so each of these events is the last of its lab."""


class Client(StrEnum):
    """The namespace that opens the connection."""

    C1 = "c1"
    C2 = "c2"
    C3 = "c3"
    C4 = "c4"
    """Has the labels of c1, but is in the second cluster."""
    M2 = "m2"
    """A container on h2 that only opens outbound connections."""
    H1 = "h1"
    H3 = "h3"
    LAN = "lan"
    REMOTE = "remote"

    @property
    def host(self) -> str | None:
        """The host on which the client runs; None for a machine without weave."""
        return f"h{self[1]}" if self[1].isdigit() else None

    @property
    def is_container(self) -> bool:
        """Whether the client is a container of the first cluster."""
        return self in (Client.C1, Client.C2, Client.C3)


class Target(StrEnum):
    """The address that the client calls."""

    ADDRESS = "container address"
    NAME = "container name"
    SERVICE = "service IP"
    ARP_VIP = "external IP by ARP"
    BGP_VIP = "external IP by BGP"
    PUBLISHED = "port on a host's address"
    MASQUERADE = "outside server by masquerading"
    EGRESS = "outside server by egress IP"
    EGRESS_VIA = "outside server by the address of h1"
    DEVICE = "outside server by a service with --via"
    PORT_AT_ARP_VIP = "host port at the external IP by ARP"
    PORT_AT_BGP_VIP = "host port at the external IP by BGP"
    PORT_AT_EGRESS_IP = "host port at the egress IP"


CONTAINER_TARGETS = (Target.ADDRESS, Target.NAME)
EXTERNAL_IPS = (Target.ARP_VIP, Target.BGP_VIP)
INGRESS_ADDRESSES = (*EXTERNAL_IPS, Target.PUBLISHED)
BALANCED = (Target.SERVICE, *INGRESS_ADDRESSES)
OUTBOUND = (Target.MASQUERADE, Target.EGRESS, Target.EGRESS_VIA)
HOST_PORTS = (Target.PORT_AT_ARP_VIP, Target.PORT_AT_BGP_VIP, Target.PORT_AT_EGRESS_IP)


class Traffic(StrEnum):
    """What the client sends."""

    GET = "short TCP"
    POST = "a forbidden HTTP request"
    STREAM = "long TCP"
    """The server sends first, and the client sends nothing."""
    UDP = "UDP"
    LARGE_UDP = "large UDP"


DATAGRAMS = (Traffic.UDP, Traffic.LARGE_UDP)


class Phase(StrEnum):
    """When the connection starts, relative to the event."""

    NEW = "new"
    OPEN = "open"
    """Before the event. A UDP flow keeps its source port."""
    RACING = "racing"
    """After a server has exited, and before its health check fails. The client does not retry."""


@dataclass(frozen=True, slots=True)
class Cell:
    """One client that calls one target."""

    client: Client
    target: Target
    traffic: Traffic
    family: int
    backend: int | None = None
    """The number of the backend behind the target: 1 for web1, 2 for web2, 4 for web4."""
    phase: Phase = Phase.NEW

    @property
    def crosses_clusters(self) -> bool:
        """Whether the client and the backend are in different clusters."""
        return (self.client is Client.C4) != (self.backend == JOINED_BACKEND)

    @property
    def is_balanced_by_bgp(self) -> bool:
        """Whether the gateway may choose among the hosts that announce the target."""
        return self.target is Target.BGP_VIP or (self.target is Target.SERVICE and self.client.host is None)


@dataclass(frozen=True, slots=True)
class Case:
    """A cell in its circumstances."""

    setup: Setup
    event: Event
    cell: Cell
    owner: str = OWNER
    """The host that owns the VIP of the cell. After a failover, the election decides between h2 and h3."""

    @property
    def uses_spare(self) -> bool:
        """Whether the event replaces the backend of the cell with its spare."""
        return self.cell.target in BALANCED and self.cell.backend in replaced_backends(self.event)

    @property
    def backend_host(self) -> str | None:
        """The host of the backend that should answer."""
        if self.cell.backend is None:
            return None
        is_old_stream = self.cell.phase is Phase.OPEN and self.cell.traffic is Traffic.STREAM
        return "h2" if self.uses_spare and not is_old_stream else f"h{self.cell.backend}"

    @property
    def publishing_host(self) -> str | None:
        """The host whose published port the client calls."""
        return PUBLISHING_HOSTS[self.cell.backend or 1] if self.cell.target is Target.PUBLISHED else None

    def __str__(self) -> str:
        cell = self.cell
        backend = f", backend on {self.backend_host}" if cell.backend else ""
        event = "" if self.event is Event.NONE else f", {cell.phase} connection, event {self.event}"
        return f"{cell.client} → {cell.target}{backend}, {cell.traffic}, IPv{cell.family}{event}, {self.setup}"


def replaced_backends(event: Event) -> tuple[int, ...]:
    """Return the backends that an event takes out of service."""
    return (1, 2) if event in BACKEND_EVENTS else (1,) if event in OWNER_DOWN else ()


def cells(setup: Setup, event: Event = Event.NONE) -> Iterator[Cell]:
    """Yield every cell that exists in a lab after an event."""
    for client, target, traffic, family in product(Client, Target, Traffic, (4, 6)):
        if not _exists(setup, client, target, traffic) or (event in OWNER_DOWN and client.host == OWNER):
            continue
        if setup.docker and client is Client.C3 and family == 6:
            continue
        for backend in _backends(setup, client, target, traffic):
            cell = Cell(client, target, traffic, family, backend)
            yield cell
            if event is not Event.NONE and traffic in (Traffic.STREAM, Traffic.UDP) and target not in HOST_PORTS:
                yield replace(cell, phase=Phase.OPEN)
            if event is Event.EXIT and traffic is Traffic.GET and target in BALANCED and backend == 2:
                yield replace(cell, phase=Phase.RACING)


def _backends(setup: Setup, client: Client, target: Target, traffic: Traffic) -> tuple[int | None, ...]:
    if target not in (*CONTAINER_TARGETS, *BALANCED):
        return (None,)
    calls_east = (
        setup.second_cluster and client.host in HOSTS and target in CONTAINER_TARGETS and traffic is not Traffic.POST
    )
    return (1, 2, JOINED_BACKEND) if calls_east else (1, 2)


def _exists(setup: Setup, client: Client, target: Target, traffic: Traffic) -> bool:
    if client is Client.C4:  # services and VIPs stay in their cluster
        return (
            setup.second_cluster and target in CONTAINER_TARGETS and (setup.http_rules or traffic is not Traffic.POST)
        )
    if traffic is Traffic.POST:
        return setup.http_rules and client.is_container and target in (Target.ADDRESS, Target.SERVICE)
    if client is Client.M2 or target is Target.EGRESS_VIA:
        return setup.egress and client is Client.M2 and target is Target.EGRESS_VIA
    if target is Target.PUBLISHED:
        return client.host is None
    if target in OUTBOUND:
        return client.is_container and (target is Target.EGRESS) == (setup.egress and client is not Client.C2)
    if target is Target.DEVICE:
        return client.host is not None
    if target is Target.NAME:
        return client.is_container
    return target is not Target.PORT_AT_EGRESS_IP or setup.egress
