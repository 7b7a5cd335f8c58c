"""Everything that an operator has configured in a lab of three hosts, as one value. No I/O.

    h1 ── h2        the cluster west; h2 dials h1, and h1 dials no host
     └─── h3        dials h1, as a third host of west, or as the only host of the cluster east
    lan             a machine without weave: the upstream resolver, three web sites, and a client

All addresses are static, so that two labs with the same configuration have the same addresses.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum

from tests.system.underlay import LAN

HOSTS = ("h1", "h2", "h3")
FIRST_HOST, EAST_HOST = "h1", "h3"
LAN_MACHINE = "lan"
LAN_ADDRESS = LAN.address(80, 4)
SITES = {f"{name}.example.org": LAN.address(number, 4) for number, name in enumerate("abc", 81)}
DOMAIN = "weave.local"
APPS = ("web", "db", "job")
ALIASES = ("cache", "queue")
CONTAINER_SLOTS, SERVICE_SLOTS, EGRESS_SLOTS = range(1, 7), (1, 2), (1, 2)
HTTP_PORT, FLOW_PORT = 8080, 5000
"""Policies filter the TCP port. They always allow the UDP port, whose long-lived flows create the NAT entries."""
SERVICE_PORT = 80
DEVICE_SERVICE, DEVICE_SERVICE_ADDRESS = "device", "10.32.2.9"
"""The service with `--via`."""


class East(StrEnum):
    """The relation of h3 to the cluster west."""

    ABSENT = "is a host of west"
    STANDALONE = "is a separate network"
    JOINED = "has joined west as the cluster east"
    LEFT = "has left the joined clusters"


@dataclass(frozen=True, slots=True)
class Host:
    """The settings of one host."""

    options: frozenset[str] = frozenset()
    """The router options that turn a feature on or off."""
    runs_npc: bool = True
    masquerades: bool = True
    has_second_subnet: bool = False
    is_drained: bool = False


@dataclass(frozen=True, slots=True)
class Container:
    """An attached container. Its slot determines its addresses; a replacement in the same slot has another ID."""

    id: str
    host: str
    app: str
    aliases: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Owners:
    """The two hosts that may own a VIP. A third candidate would make the owner depend on earlier elections."""

    preferred: str
    standby: str


@dataclass(frozen=True, slots=True)
class Service:
    """A service of the cluster west."""

    app: str
    is_sticky: bool
    owners: Owners | None
    """The owners of the external IP; None if the service has no external IP."""
    drained: frozenset[str] = frozenset()
    """The IDs of the drained backends."""


@dataclass(frozen=True, slots=True)
class Device:
    """The target and the host of the service with `--via`. Two hosts would make the slots depend on dynamic IPs."""

    target: str
    host: str


@dataclass(frozen=True, slots=True)
class Egress:
    """An egress IP of the cluster west."""

    app: str
    owners: Owners


@dataclass(frozen=True, slots=True)
class Ingress:
    """The ingress policy of an app."""

    apps: frozenset[str]
    is_deny_list: bool
    """Whether the policy denies these apps and allows all other clients, instead of the reverse."""
    selects_all_clusters: bool
    allows_only_get: bool


@dataclass(frozen=True, slots=True)
class Configuration:
    """The configuration of all hosts. Containers, services and egress IPs are keyed by slot, and policies by app."""

    east: East
    has_password: bool
    hosts: Mapping[str, Host]
    containers: Mapping[int, Container] = field(default_factory=dict)
    services: Mapping[int, Service] = field(default_factory=dict)
    egress: Mapping[int, Egress] = field(default_factory=dict)
    ingress: Mapping[str, Ingress] = field(default_factory=dict)
    domains: Mapping[str, frozenset[str]] = field(default_factory=dict)
    """The only external domain names that an app may connect to."""
    device: Device | None = None
    published: Mapping[int, str] = field(default_factory=dict)
    """The host that publishes the service of a slot on its own address, while that service exists."""
    egress_hosts: Mapping[str, str] = field(default_factory=dict)
    """The hosts that an egress rule names with `--via`, each with the app that the rule selects."""
    used_names: frozenset[tuple[str, str]] = frozenset()
    """Each host, with each DNS name that one of its containers has had. This is no setting: routers remember it."""

    @property
    def west(self) -> list[str]:
        """Return the hosts of the cluster west."""
        return [host for host in self.hosts if not self.is_east(host)]

    def is_east(self, host: str) -> bool:
        return host == EAST_HOST and self.east is not East.ABSENT

    def same_cluster(self, host: str, other: str) -> bool:
        return self.is_east(host) == self.is_east(other)

    def are_connected(self, host: str, other: str) -> bool:
        return self.same_cluster(host, other) or self.east is East.JOINED

    def bridge_addresses(self, host: str) -> tuple[str, str]:
        return self._addresses(host, 9, int(host[1:]))

    def container_addresses(self, slot: int) -> tuple[str, str]:
        return self._addresses(self.containers[slot].host, 1, slot)

    def second_subnet_address(self, host: str) -> str:
        return f"10.{49 if self.is_east(host) else 33}.9.{host[1:]}"

    def backends(self, service: Service) -> dict[int, Container]:
        """Return the backends of a service that accept new connections."""
        return {
            slot: container
            for slot, container in self.containers.items()
            if container.app == service.app and container.id not in service.drained
            if container.host in self.west and not self.hosts[container.host].is_drained
        }

    def owner(self, owners: Owners) -> str | None:
        """Return the host that owns a VIP."""
        candidates = (host for host in (owners.preferred, owners.standby) if host in self.hosts)
        return next((host for host in candidates if not self.hosts[host].is_drained), None)

    def without(self, host: str) -> Configuration:
        """Return the configuration that remains while a host is off."""
        return replace(
            self,
            hosts={name: settings for name, settings in self.hosts.items() if name != host},
            containers={slot: container for slot, container in self.containers.items() if container.host != host},
        )

    def _addresses(self, host: str, group: int, number: int) -> tuple[str, str]:
        if self.is_east(host):
            return f"10.48.{group}.{number}", f"fd00:33::{group}:{number}"
        return f"10.32.{group}.{number}", f"fd00:32::{group}:{number}"


def host_address(host: str) -> str:
    return LAN.address(int(host[1:]), 4)


def container_name(slot: int) -> str:
    return f"c{slot}"


def service_name(slot: int) -> str:
    return f"service{slot}"


def service_address(slot: int) -> str:
    return f"10.32.2.{slot}"


def external_ip(slot: int) -> str:
    return LAN.address(50 + slot, 4)


def egress_ip(slot: int) -> str:
    return LAN.address(60 + slot, 4)
