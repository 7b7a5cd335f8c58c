"""The interface between the control API and the router, and the values that they exchange.

The API accesses the router only through `Control`, which `weave.router` implements. A request that involves several
controllers has a `Control` method. Other requests call one controller through `Control.components`.

A method that only reads memory is synchronous; a method that waits for the disk, the kernel or other peers is async.
Methods have no deadlines; the API sets them. A cancelled call leaves no partial change. To refuse a request, a
method raises an error of `weave.api.errors`, a plain `LocalError` (the request is invalid, 400) or an
`EnvironmentFailure` (kernel, disk or peers failed, 503).
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from weave.addresses import IPAddress, IPInterface, IPNetwork
from weave.api.address_request import DEFAULT_REQUEST, AddressRequest
from weave.api.check import CheckReport
from weave.api.clusters import JoinedClusterEndpointReport, LocalClusterReport
from weave.api.flows import FlowQuery, FlowsReport
from weave.api.networks import NetworkReport
from weave.api.report import EndpointReport, Report
from weave.api.samples import Metric
from weave.api.trace import TraceReport
from weave.foreign_interfaces import ForeignInterface
from weave.withheld_labels import rejoin_labels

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


class AllocatorApi(Protocol):
    """Allocates IP addresses on this host. `ident` is a container id or a reserved id such as `weave:expose`."""

    async def prime(self) -> None:
        """Wait until the peers have agreed how to divide the IPAM range."""

    async def allocate(self, owner_id: str, subnet: IPNetwork | None) -> IPInterface:
        """Return the address of `owner_id` in a subnet (None: the default subnet), and allocate one if it has none."""

    def lookup(self, owner_id: str, subnet: IPNetwork | None) -> Sequence[IPInterface]:
        """Return the IPs allocated to a container id or reserved id, optionally only those in one subnet."""

    def owned(self) -> Mapping[str, Sequence[IPInterface]]:
        """Return the IPs allocated on this host, keyed by container id or reserved id."""


class AddressManagerApi(Protocol):
    """Validates requests for IP addresses before they reach the IPAM allocator."""

    @property
    def ipam(self) -> AllocatorApi:
        """Return the allocator; raise `FeatureDisabled` if IPAM is disabled on this router."""

    async def claim(self, owner_id: str, interface: IPInterface) -> None:
        """Reserve one address for `owner_id`; raise `Conflict` if the address is allocated to another owner."""


class AttachmentManagerApi(Protocol):
    """Tracks the containers of this host."""

    def attachments(self) -> Sequence[ContainerAttachment]:
        """Return the attachments of the containers on this host's bridge."""


class SecondaryInterfacesApi(Protocol):
    """Attaches containers to secondary networks."""

    async def attach(self, container: str, netns: Path, description: bytes) -> SecondaryInterfaceAttachment:
        """Add a secondary interface to a container by running CNI plugins.

        `description` is the JSON request for the interface, in the format of `weave.cni.extra`.
        """

    def attachments(self) -> Sequence[SecondaryInterfaceAttachment]:
        """Return the secondary interfaces of this host's containers."""


class PodNetworkSelectionsApi(Protocol):
    """Tracks the secondary networks that Kubernetes pods select."""

    async def apply_agent_update(self, data: bytes) -> bool:
        """Apply a pod update from `weave-kube agent`; return whether all pods of the node have been reported."""


class HostExposureApi(Protocol):
    """Assigns container-network addresses to the host (`weave expose`)."""

    async def expose(
        self, requests: Sequence[AddressRequest], fqdn: str | None, *, masquerade: bool
    ) -> Sequence[IPInterface]:
        """Assign overlay addresses to the host; return the requested addresses, including those already assigned."""

    async def unexpose(self, requests: Sequence[AddressRequest]) -> Sequence[IPInterface]:
        """Remove container-network IPs from the host (all if `requests` is empty); return the removed IPs."""


class CniServerApi(Protocol):
    """Serves CNI requests."""

    async def handle_request(self, plugin: str, body: bytes) -> tuple[int, str]:
        """Handle a request to a CNI plugin; return the exit status and the output of its executable.

        `weave.cni.request` describes the formats. A CNI error is returned as output, not raised.
        """


class NameRegistrarApi(Protocol):
    """Resolves the DNS names of containers."""

    def resolve(self, name: str) -> Sequence[IPAddress]:
        """Return the addresses of a name in the weave domain. The domain suffix is optional."""


class KubeServiceDnsApi(Protocol):
    """Serves the DNS names of Kubernetes services."""

    async def apply_service_changes(self, data: bytes) -> None:
        """Apply a service update from `weave-kube agent`. `weave.dns.cluster.services` defines the format."""


class SupportBundlesApi(Protocol):
    """Collects support bundles: the files to attach to a bug report."""

    async def collect_from_all_hosts(self) -> Mapping[str, Mapping[str, str]]:
        """Collect the report, logs and kernel state of each host; return them as `{host: {file name: text}}`."""


class DiagnosisApi(Protocol):
    """Runs `weave check` and `weave trace`. A source or destination is an address, host, pod, container or DNS name."""

    @property
    def support_bundles(self) -> SupportBundlesApi:
        """Return the collector of support bundles."""

    async def trace(self, source: str, destination: str, port: str | None) -> TraceReport:
        """Return the kernel state and the settings on the path from `source` to a port of `destination`."""

    async def check(
        self,
        source: str | None,
        destination: str | None,
        port: str | None,
        *,
        repair: bool = True,
        record: bool = False,
    ) -> CheckReport:
        """Run `weave check` on all hosts, or on the path from `source` to `destination`.

        With `repair`, a host on the path reconciles its datapath at once if its kernel state differs from the desired
        state. With `record`, the report includes the observations that it was derived from.
        """

    async def policies_selecting_ip(self, address: str) -> Sequence[object] | None:
        """Return the policies that select the container with this IP; None if weave-npc does not run on this host."""


class NetworksApi(Protocol):
    """Lists the Docker and Podman networks of all hosts."""

    def network_reports(self) -> Sequence[NetworkReport]:
        """Return the Docker and Podman networks of all hosts, with their subnets."""


class FlowsApi(Protocol):
    """Reports the recorded connections (flows)."""

    async def report(self, query: FlowQuery) -> FlowsReport:
        """Return the recent connections on all hosts."""


class ApiComponents(Protocol):
    """The controllers that `weave.api.routes` and the web UI call."""

    @property
    def address_manager(self) -> AddressManagerApi:
        """Return the controller that validates requests for IP addresses and passes them to IPAM."""

    @property
    def containers(self) -> AttachmentManagerApi:
        """Return the container controller."""

    @property
    def secondary_interfaces(self) -> SecondaryInterfacesApi:
        """Return the controller of secondary networks."""

    @property
    def pod_interfaces(self) -> PodNetworkSelectionsApi:
        """Return the controller that tracks which secondary networks each Kubernetes pod requests."""

    @property
    def exposure(self) -> HostExposureApi:
        """Return the controller that assigns container-network addresses to the host (`weave expose`)."""

    @property
    def cni(self) -> CniServerApi:
        """Return the CNI server."""

    @property
    def name_registrar(self) -> NameRegistrarApi:
        """Return the DNS name registry."""

    @property
    def kube_service_dns(self) -> KubeServiceDnsApi:
        """Return the DNS zone of Kubernetes services."""

    @property
    def diagnosis(self) -> DiagnosisApi:
        """Return the controller behind `weave check` and `weave trace`."""

    @property
    def flows(self) -> FlowsApi:
        """Return the flow recorder."""

    @property
    def networks(self) -> NetworksApi:
        """Return the registry of Docker and Podman networks."""


class Control(Protocol):
    """The operations that a running router offers to the control API."""

    @property
    def is_ready(self) -> bool:
        """Return whether peers can connect and containers can be attached."""

    @property
    def components(self) -> ApiComponents:
        """Return the router's controllers."""

    def report(self) -> Report:
        """Return the router's full state as JSON values, with lists in a stable order."""

    def metrics(self) -> Sequence[Metric]:
        """Return the controllers' metrics, which are not part of the report."""

    # Mesh

    async def connect(self, targets: Sequence[str], *, replace: bool) -> None:
        """Add peer addresses (`host[:port]`) to connect to, or replace all of them; persist the list."""

    async def forget_peer_targets(self, targets: Sequence[str]) -> None:
        """Remove peer addresses from the list to connect to; ignore addresses that are not listed."""

    def create_invitation(self) -> Invitation:
        """Create a one-time invitation with which a new host can join the network. It expires after a few minutes."""

    async def take_over_ranges(self, peer: str) -> int:
        """Take over the IPAM ranges of a dead peer, given by name or nickname; return the number of addresses."""

    async def hand_over_ranges(self) -> None:
        """Hand this host's IPAM ranges over to another peer, before this host leaves the network permanently."""

    async def stop(self, *, wipe: bool) -> None:
        """Start the router's shutdown and return. With `wipe`, also remove the router's state and kernel objects."""

    # Containers, their addresses and names

    async def attach(self, spec: AttachSpec) -> ContainerAttachment:
        """Attach a container to the network; roll back if any step fails."""

    async def detach(self, spec: DetachSpec) -> Sequence[IPInterface]:
        """Detach a container, or remove some of its addresses; return the removed addresses.

        If `spec` lists no addresses, manually attached secondary interfaces are removed too.
        """

    async def endpoints(self, after: int | None) -> tuple[int, Sequence[EndpointReport]]:
        """Return the container interfaces of all hosts, and a generation number that increases with each change.

        If `after` is the current generation, wait without a deadline until an interface changes (long poll).
        """

    def host_addresses(self) -> tuple[Sequence[HostAddresses], bool]:
        """Return the IPs of all hosts, and whether that list is complete.

        When a host's IPs change, the generation number that the method `endpoints` returns increases.
        """

    def foreign_interfaces(self) -> Sequence[ForeignInterface]:
        """Return the local containers' interfaces on other bridges. A change increases the generation number."""

    def host_resolvers(self) -> Sequence[IPAddress]:
        """Return the name servers that the host, and so Docker's resolver, uses."""

    def policy_selector_keys(self) -> Sequence[str] | None:
        """Return the keys of Traefik's labels that this host's policies select on; None if they are unknown."""

    def set_policy_selector_keys(self, keys: Sequence[str]) -> None:
        """Replace these keys, and add their labels to the endpoints; raise `LocalError` for an invalid key."""

    def are_endpoints_synced(self) -> bool:
        """Return whether the router has finished waiting for its peers' endpoints after start-up.

        When this becomes true, the generation number that the method `endpoints` returns increases.
        """

    def local_cluster(self) -> LocalClusterReport | None:
        """Return the name and the IPAM ranges of the local cluster; None without `--cluster-name`."""

    async def wait_for_joined_cluster_endpoints(self, after: int | None) -> int:
        """Wait for a change to the endpoints of other clusters; return their new generation number.

        `after` is the generation number that the caller already has.
        """

    def joined_cluster_endpoints(self) -> Sequence[JoinedClusterEndpointReport]:
        """Return the container interfaces in the other clusters of the network."""

    async def release(self, owner_id: str, address: IPAddress | None) -> None:
        """Release one address of a container, or all; raise `NotFound` if the address is not allocated."""

    async def ensure_dns_server_address(self) -> IPAddress:
        """Return the address of this host's DNS server. Assign a bridge address first if necessary."""

    async def add_dns_name(self, container: str, fqdn: str, address: IPAddress) -> None:
        """Register a DNS name for one address of a container, or for an external address."""

    async def remove_dns_name(self, container: str | None, fqdn: str | None, address: IPAddress | None) -> None:
        """Remove the DNS names that match all given filters. Succeed even if no name matches."""
