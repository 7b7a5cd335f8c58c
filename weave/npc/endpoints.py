"""Parse the router's endpoints (interfaces on the weave network); keep remote ones during a router restart. No I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property

from weave.errors import RemoteError
from weave.model.addresses import IPAddress, IPNetwork, ip_address, ip_interface, ip_network
from weave.model.containers.bridge_services import BridgeServices, bridge_services_from_json
from weave.model.containers.foreign_interfaces import ForeignInterface, foreign_interface_from_json
from weave.model.containers.labels import POD_NAME, namespace_and_pod_name, pod_key_of, read_pod_labels
from weave.npc.policy.model import ClusterIdentity, Labels, NamespacedName, RemoteClusterEndpoint

HOST = "weave:expose"
"""The container id under which the router lists a host's own addresses."""
MAIN_INTERFACE = "eth0"
"""The name that Kubernetes gives a pod's primary interface."""
GRACE_S = 15.0
"""A restarted router relearns its peers' endpoints within two seconds. The previous ones stay valid this long."""
ContainerKey = tuple[str, str, str, str]
"""A container's namespace and ID, and its router's nickname and peer name."""


@dataclass(frozen=True)
class NetworkEndpoint:
    """A container's or host's interface on the weave network, as the router lists it."""

    mac: str
    container: str
    addresses: tuple[IPAddress, ...]
    is_local: bool
    peer_nickname: str
    """The nickname of the router that the interface is attached to."""
    labels: Labels = field(default_factory=dict)
    peer_name: str = ""
    """The unique name of that router; nicknames need not be unique."""
    subnets: tuple[str, ...] = ()
    """The subnets of the interface's addresses."""
    is_secondary: bool = False
    """The interface is a secondary interface of a pod, so the API server does not list its addresses."""
    interface: str = ""
    """The name of the interface in its container."""
    bridge_port: str = ""
    """The name of the host end of a local container's veth pair."""

    @cached_property
    def pod(self) -> NamespacedName | None:
        """Return the pod that owns the interface; None for a container outside Kubernetes."""
        pod = pod_key_of(self.labels)
        return None if pod is None else NamespacedName(*pod)

    @cached_property
    def is_host_interface(self) -> bool:
        """Return whether this interface belongs to a host (weave bridge, `weave expose`) rather than to a container."""
        return self.container == HOST

    @property
    def namespaced_name(self) -> NamespacedName:
        """Return the declared namespace and the ID of the container. Other hosts may use the same ID."""
        return NamespacedName(*namespace_and_pod_name(self.labels, self.container))

    @cached_property
    def container_key(self) -> ContainerKey:
        """Return a key that is equal for the interfaces of one container, and unique across hosts."""
        return *namespace_and_pod_name(self.labels, self.container), self.peer_nickname, self.peer_name

    @cached_property
    def address_set(self) -> frozenset[IPAddress]:
        """Return the addresses as a set. A union of sets reuses the hashes, which are slow to compute for IPs."""
        return frozenset(self.addresses)


@dataclass(frozen=True, slots=True)
class EndpointUpdate:
    """The endpoints in a response to `GET /endpoints`: all of them, or the changes since the previous response."""

    generation: int
    revision: int
    endpoints: Sequence[NetworkEndpoint]
    removed_macs: Sequence[str] | None = None
    """None if `endpoints` is the complete list."""


@dataclass(frozen=True, slots=True)
class MeshHost:
    """A host of the mesh, reachable or not, with the addresses of all its interfaces."""

    peer_name: str
    nickname: str
    addresses: frozenset[IPAddress]
    is_local: bool = False


@dataclass(frozen=True, slots=True)
class MeshHostList:
    """The hosts that the router knows."""

    hosts: tuple[MeshHost, ...] = ()
    is_complete: bool = True
    """False after the first start of a router, until the router has received the state of its peers."""


@dataclass(frozen=True, slots=True)
class HostNetwork:
    """The parts of this host's network, outside weave, that its containers use."""

    foreign_interfaces: tuple[ForeignInterface, ...] = ()
    resolvers: tuple[IPAddress, ...] = ()
    bridge_services: BridgeServices = ()
    local_networks: tuple[IPNetwork, ...] | None = None
    """weave's ranges and the host's public on-link prefixes; None if the router has not reported them."""


def subnets_of(endpoints: Sequence[NetworkEndpoint]) -> list[IPNetwork]:
    """Return the subnets of these interfaces, sorted."""
    return [ip_network(text) for text in sorted({text for endpoint in endpoints for text in endpoint.subnets})]


def parse_mesh_hosts(value: object) -> MeshHostList:
    """Parse the hosts in the response to `GET /endpoints`."""
    try:
        assert isinstance(value, Mapping)
        return MeshHostList(
            tuple(
                MeshHost(
                    str(entry["peer"]),
                    str(entry["nickname"]),
                    frozenset(ip_address(str(text)) for text in entry["addresses"]),
                    bool(entry["local"]),
                )
                for entry in value["hosts"]
            ),
            bool(value["hosts_complete"]),
        )
    except (AssertionError, KeyError, TypeError, ValueError) as exc:
        raise RemoteError(
            f"the router sent an invalid host ({exc!r}); run the same version of the router and weave-npc"
        ) from exc


def parse_host_network(value: object) -> HostNetwork:
    """Parse the host's own network in the response to `GET /endpoints`."""
    try:
        assert isinstance(value, Mapping)
        networks = value["local_networks"]
        return HostNetwork(
            tuple(map(foreign_interface_from_json, value["foreign_interfaces"])),
            tuple(ip_address(str(text)) for text in value["resolvers"]),
            bridge_services_from_json(value["bridge_services"]),
            None if networks is None else tuple(ip_network(str(text)) for text in networks),
        )
    except (AssertionError, KeyError, TypeError, ValueError) as exc:
        raise RemoteError(
            f"the router sent an invalid interface, resolver or network ({exc!r}); run the same version of the router "
            "and weave-npc"
        ) from exc


def is_endpoint_list_complete(value: object) -> bool:
    """Return whether the response to `GET /endpoints` is from after the router's initial sync with its peers."""
    return isinstance(value, Mapping) and value.get("endpoints_complete") is True


def parse_selector_keys(value: object) -> frozenset[str] | None:
    """Parse the selector keys in the response to `GET /endpoints`; None if the router does not know them."""
    keys = value.get("selector_keys") if isinstance(value, Mapping) else None
    return frozenset(map(str, keys)) if isinstance(keys, list) else None


def parse_cluster_identity(value: object) -> ClusterIdentity:
    """Parse the local cluster's name and IP ranges from the response to `GET /endpoints` or `GET /policy/state`.

    The result is empty if the router has no `--cluster-name`.
    """
    try:
        assert isinstance(value, Mapping)
        entry = value.get("cluster")
        return (
            ClusterIdentity()
            if entry is None
            else ClusterIdentity(
                str(entry["name"]),
                *(tuple(ip_network(str(text)) for text in entry[key]) for key in ("ranges", "network_ranges")),
            )
        )
    except (AssertionError, KeyError, TypeError, ValueError) as exc:
        raise RemoteError(
            f"the router sent an invalid cluster ({exc!r}); run the same version of the router and weave-npc"
        ) from exc


def parse_joined_cluster_endpoints(value: object) -> tuple[int | None, tuple[RemoteClusterEndpoint, ...] | None]:
    """Parse the router's list of other clusters' endpoints; return its generation number and the endpoints.

    Each of the two values is None if the router's response omits it.
    """
    try:
        assert isinstance(value, Mapping)
        generation = value.get("joined_generation")
        listed = value.get("joined_endpoints")
        return None if generation is None else int(generation), None if listed is None else tuple(
            RemoteClusterEndpoint(
                str(entry["cluster"]),
                tuple(ip_address(str(text)) for text in entry["addresses"]),
                {str(key): str(text) for key, text in entry["labels"].items()},
                bool(entry["host"]),
                read_pod_labels(entry.get("kubernetes_labels")),
                str(entry.get("mac", "")),
            )
            for entry in listed
        )
    except (AssertionError, AttributeError, KeyError, TypeError, ValueError) as exc:
        raise RemoteError(
            f"the router sent an invalid endpoint of another cluster ({exc!r}); run the same version of "
            "the router and weave-npc"
        ) from exc


def parse_router_endpoints(value: object) -> tuple[int, list[NetworkEndpoint]]:
    """Parse `GET /endpoints` into the list's generation number and the endpoints; raise `RemoteError` if invalid."""
    if not isinstance(value, Mapping) or not isinstance(value.get("endpoints"), list):
        raise RemoteError("the router's response has no endpoints; run the same version of the router and weave-npc")
    generation = value.get("generation")
    if not isinstance(generation, int):
        raise RemoteError(
            "the router's endpoint list has no generation number; run the same version of the router and weave-npc"
        )
    return generation, [_parse_router_endpoint(entry) for entry in value["endpoints"]]


def parse_endpoint_update(value: object, *, accepts_changes: bool) -> EndpointUpdate:
    """Parse `GET /endpoints`; raise `RemoteError` if it is invalid, or if it has changes that were not requested."""
    match value:
        case {
            "generation": int(generation),
            "revision": int(revision),
            "changed_endpoints": list(changed),
            "removed_macs": list(removed),
        } if accepts_changes:
            endpoints = [_parse_router_endpoint(entry) for entry in changed]
            return EndpointUpdate(generation, revision, endpoints, [str(mac) for mac in removed])
    generation, endpoints = parse_router_endpoints(value)
    assert isinstance(value, Mapping)
    first_revision = value.get("revision")
    if not isinstance(first_revision, int):
        raise RemoteError(
            "the router's endpoint list has no revision; run the same version of the router and weave-npc"
        )
    return EndpointUpdate(generation, first_revision, endpoints)


def _parse_router_endpoint(entry: object) -> NetworkEndpoint:
    try:
        assert isinstance(entry, Mapping)
        labels = entry["labels"]
        assert isinstance(labels, Mapping)
        return NetworkEndpoint(
            str(entry["mac"]),
            str(entry["container"]),
            tuple(
                sorted(
                    (ip_interface(str(cidr)).ip for cidr in entry["addresses"]),
                    key=lambda address: (address.version, int(address)),
                )
            ),
            bool(entry["local"]),
            str(entry["nickname"]),
            {str(key): str(text) for key, text in labels.items()},
            str(entry["peer"]),
            tuple(sorted({str(ip_interface(str(cidr)).network) for cidr in entry["addresses"]})),
            entry["interface"] != MAIN_INTERFACE and POD_NAME in labels,
            str(entry["interface"]),
            str(entry.get("bridge_port", "")),
        )
    except (AssertionError, KeyError, TypeError, ValueError) as exc:
        raise RemoteError(
            f"the router sent an invalid endpoint ({exc!r}); run the same version of the router and weave-npc"
        ) from exc


@dataclass(slots=True)
class EndpointStore:
    """Stores the interfaces that the router lists. Remote interfaces are kept for `GRACE_S` after a router restart."""

    has_received_endpoints: bool = False
    """The router has reported its endpoints at least once."""
    has_all_remote_endpoints: bool = True
    """False while a router that has just started waits for the endpoints of its peers."""
    mesh_hosts: MeshHostList = MeshHostList()
    host_network: HostNetwork = HostNetwork()
    cluster_identity: ClusterIdentity = field(default_factory=ClusterIdentity)
    joined_cluster_endpoints: tuple[RemoteClusterEndpoint, ...] = ()
    _endpoints_by_mac: dict[str, NetworkEndpoint] = field(default_factory=dict)
    _pre_restart_endpoints: dict[str, NetworkEndpoint] = field(default_factory=dict)
    """The remote endpoints from before the router's restart."""
    _restart_grace_ends_at: float = 0.0

    def record_router_restart(self, now: float) -> None:
        """Record a router restart: the known remote endpoints stay valid for `GRACE_S`, while the router resyncs."""
        remote = {mac: endpoint for mac, endpoint in self._endpoints_by_mac.items() if not endpoint.is_local}
        self._pre_restart_endpoints = {
            **(self._pre_restart_endpoints if now < self._restart_grace_ends_at else {}),
            **remote,
        }
        self._restart_grace_ends_at = now + GRACE_S

    def replace_endpoints(self, endpoints: Sequence[NetworkEndpoint]) -> None:
        """Replace the stored endpoints with the router's current list."""
        self.has_received_endpoints = True
        self._endpoints_by_mac = {endpoint.mac: self._intern_endpoint(endpoint) for endpoint in endpoints}

    def apply_update(self, update: EndpointUpdate) -> None:
        """Store the router's complete list, or apply its changes to the stored list."""
        if update.removed_macs is None:
            self.replace_endpoints(update.endpoints)
            return
        for mac in update.removed_macs:
            self._endpoints_by_mac.pop(mac, None)
        for endpoint in update.endpoints:
            self._endpoints_by_mac[endpoint.mac] = self._intern_endpoint(endpoint)

    def restart_grace_deadline(self) -> float | None:
        """Return the expiry time of the remote endpoints kept from before a router restart; None if there are none."""
        return self._restart_grace_ends_at if self._pre_restart_endpoints else None

    def endpoints(self, now: float) -> list[NetworkEndpoint]:
        """Return the router's endpoints, sorted by MAC.

        For `GRACE_S` after a router restart, the result includes remote endpoints that the router has not relearned.
        """
        if now >= self._restart_grace_ends_at:
            self._pre_restart_endpoints = {}
        endpoints_by_mac = self._pre_restart_endpoints | self._endpoints_by_mac
        return [endpoints_by_mac[mac] for mac in sorted(endpoints_by_mac)]

    def _intern_endpoint(self, endpoint: NetworkEndpoint) -> NetworkEndpoint:
        """Return the stored object that equals `endpoint`, or else `endpoint`.

        The policy compiler detects changes by object identity, so an unchanged endpoint must stay the same object.
        """
        known = self._endpoints_by_mac.get(endpoint.mac)
        return known if known == endpoint else endpoint
