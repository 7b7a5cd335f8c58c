"""The values that the control API, its clients and the controllers exchange: attachments, hosts and invitations."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from weave.api.address_request import DEFAULT_REQUEST, AddressRequest
from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.model.containers.withheld_labels import rejoin_labels

DEFAULT_INTERFACE = "ethwe"
"""The interface name that Weave Net used inside a container. CNI runtimes request `eth0`."""

SpecRoute = tuple[IPNetwork, IPAddress | None] | tuple[IPNetwork, IPAddress | None, tuple[tuple[str, int], ...]]
"""A container route: destination, gateway and CNI route options."""


@dataclass(frozen=True, slots=True)
class AttachSpec:
    """An idempotent request to attach a container to the network."""

    container: str
    """The id that owns the container's addresses and DNS names."""
    netns: Path
    """The path of the network namespace: `/proc/123/ns/net`, `/run/netns/blue`."""
    interface: str = DEFAULT_INTERFACE
    address_requests: tuple[AddressRequest, ...] = (DEFAULT_REQUEST,)
    """Never empty."""
    fqdns: tuple[str, ...] = ()
    """Names to register, each with all addresses. The router refuses or ignores a name outside its domain."""
    default_fqdn: str | None = None
    """The default DNS name of a new attachment, used if `fqdns` is empty."""
    mac: str | None = None
    """The MAC of the interface; if None, the router derives a MAC."""
    mtu: int | None = None
    default_route: bool = False
    multicast_route: bool = True
    labels: Mapping[str, str] = field(default_factory=dict, hash=False)
    """Labels for selectors; they are added to the container's existing labels."""
    hairpin: bool = True
    """Enable hairpin mode, so that a backend can reach itself through its own service."""
    routes: tuple[SpecRoute, ...] = ()
    """Routes in addition to the default route and the multicast route."""
    routes_if_absent: tuple[SpecRoute, ...] = ()
    """Optional routes. Each is skipped if the container already routes its destination through another interface."""
    network: str | None = None
    """Name of the CNI network of this attachment."""
    fail_if_exists: bool = False
    """Refuse with `Conflict` if the interface exists already."""
    temporary_ifname: str | None = None
    """If set, the interface stays on the host under this name, and the runtime moves it into the container."""
    network_name: str = ""
    """The name of the Docker or Podman network."""


@dataclass(frozen=True, slots=True)
class DetachSpec:
    """A request to detach a container, an interface or addresses. The request is idempotent."""

    container: str
    interface: str | None = None
    """The interface to detach; None means all interfaces of the container."""
    address_requests: tuple[AddressRequest, ...] = ()
    """The addresses to remove; empty removes the whole interface. `DynamicIpRequest` selects a whole subnet."""


@dataclass(frozen=True, slots=True)
class ContainerAttachment:
    """A container on this host's bridge."""

    container: str
    interface: str
    mac: str
    addresses: tuple[IPInterface, ...]
    mtu: int
    netns: Path | None = None
    """The network namespace path; None if unknown, because the router found the container after a restart."""
    gateway: IPAddress | None = None
    """The bridge's address, if the host is exposed."""
    fqdns: tuple[str, ...] = ()
    labels: Mapping[str, str] = field(default_factory=dict, hash=False)
    network: str | None = None
    """Name of the CNI network; None for `weave attach`."""
    already_routed_subnets: tuple[IPNetwork, ...] = ()
    """Destinations of the optional routes that were left out; set only in the result of `attach`."""
    network_name: str = ""
    """The name of the Docker or Podman network."""
    withheld_labels: Mapping[str, str] = field(default_factory=dict, hash=False, repr=False)
    """The labels that must not leave this host, because they may hold secrets."""

    @property
    def all_labels(self) -> dict[str, str]:
        """Return the public and the withheld labels."""
        return rejoin_labels(self.labels, self.withheld_labels)


@dataclass(frozen=True, slots=True)
class HostAddresses:
    """The IP addresses of all interfaces of one host."""

    peer: str
    nickname: str
    is_local: bool
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class SecondaryInterfaceAttachment:
    """A secondary interface of a container, created by the CNI plugins of another network."""

    container: str
    interface: str
    network: str
    """The network name: a NetworkAttachmentDefinition such as `shop/cameras`, or the name in the CNI config."""
    mac: str
    """The MAC of the interface; empty if the CNI plugins reported none."""
    addresses: tuple[str, ...]
    """The addresses, in CIDR notation."""
    pod: str = ""
    """`NAMESPACE/NAME`; empty for a container that is not a pod."""


@dataclass(frozen=True, slots=True)
class Invitation:
    """The token and the address with which a new host fetches the network settings from this host."""

    token: str = field(repr=False)
    """A one-time secret."""
    host: str
    """The address at which the new host reaches this host."""
    valid_s: int
    has_password: bool
    """Whether the mesh has a password. Without a password, any host may join without a token."""
    id: str
    """The ID that `weave invitations ls` shows."""
