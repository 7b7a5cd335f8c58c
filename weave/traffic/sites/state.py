"""The inputs of the site table: the operator's settings, and the containers of all hosts. No I/O."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from hashlib import blake2s

from weave.api.traffic.sites import NETWORK_LABEL, BackendState, ProxyType
from weave.model.addresses import IPAddress, IPNetwork, parse_address, parse_network
from weave.model.names import PeerName
from weave.model.networks import NetworkMap
from weave.traffic.sites.gossip import MAX_LABEL_BYTES, MAX_LABELS, Arguments, SettingKey, SettingKind, SiteContainer
from weave.traffic.sites.routing.reservations import Reservation
from weave.traffic.sites.traefik.labels import LabelError, list_newer_options, parse_labels
from weave.traffic.sites.traefik.objects import ProxyObject, derive_objects

MAX_NAMED_OPTIONS = 4
"""The options that one finding names."""

Memberships = frozenset[tuple[IPNetwork, str]]
"""The subnet and the network name of each address of a container. The name is empty unless a runtime has set it."""


@dataclass(frozen=True, slots=True)
class SiteSettings:
    """The values in the channel `sites`."""

    proxies: Mapping[str, ProxyType] = field(default_factory=dict)
    allowed: frozenset[str] = frozenset()
    domains: Mapping[str, tuple[IPNetwork, ...]] = field(default_factory=dict)
    upstreams: Mapping[str, tuple[IPAddress, ...]] = field(default_factory=dict)
    """The DNS servers that have the public records of each domain."""
    drained: frozenset[str] = frozenset()
    claims: Mapping[str, str] = field(default_factory=dict)
    """The project that owns each host name and each object."""
    reservations: tuple[Reservation, ...] = ()
    shares: Mapping[str, Arguments] = field(default_factory=dict)
    """The projects that share each host name."""

    @classmethod
    def from_entries(cls, entries: Mapping[SettingKey, Arguments]) -> SiteSettings:
        """Group the entries of the channel by their kind."""
        kinds: dict[str, dict[str, Arguments]] = {kind: {} for kind in SettingKind}
        for (kind, name), arguments in sorted(entries.items()):
            kinds.setdefault(kind, {})[name] = arguments
        return cls(
            {name: ProxyType(arguments[0]) for name, arguments in kinds[SettingKind.PROXY].items()},
            frozenset(kinds[SettingKind.ALLOW]),
            {name: tuple(map(parse_network, subnets)) for name, subnets in kinds[SettingKind.DOMAIN].items()},
            {name: tuple(map(parse_address, servers)) for name, servers in kinds[SettingKind.UPSTREAM].items()},
            frozenset(kinds[SettingKind.DRAIN]),
            {name: arguments[0] for name, arguments in kinds[SettingKind.CLAIM].items()},
            tuple(Reservation.from_setting(*entry) for entry in kinds[SettingKind.RESERVE].items()),
            shares=kinds[SettingKind.SHARE],
        )

    def proxy_workload_of(self, container: SiteContainer) -> str | None:
        """Return the name under which the operator has made a container a proxy, if any."""
        return next((name for name in (container.workload, container.name) if name in self.proxies), None)

    def is_allowed(self, container: SiteContainer) -> bool:
        """Return whether a container has the operator's permission. A proxy has it."""
        is_named = not self.allowed.isdisjoint((container.workload, container.name))
        return is_named or self.proxy_workload_of(container) is not None


@dataclass(frozen=True, slots=True, eq=False)
class Member:
    """A container with its parsed labels."""

    peer: PeerName
    container: SiteContainer
    objects: tuple[ProxyObject, ...] = field(default=(), repr=False)
    error: str = ""
    """Why no label of the container has an effect. Without one bad middleware, the others could expose a site."""
    newer_options: tuple[str, ...] = ()
    """The options in the labels that not every Traefik knows."""

    @classmethod
    def parse(cls, peer: PeerName, container: SiteContainer) -> Member:
        """Parse the labels of a container."""
        if container.has_too_many_labels:
            return cls(peer, container, error=f"it has over {MAX_LABELS} site labels, or over {MAX_LABEL_BYTES} bytes")
        try:
            objects = tuple(derive_objects(container))
            return cls(peer, container, objects, newer_options=list_newer_options(parse_labels(container.labels)))
        except LabelError as exc:
            return cls(peer, container, error=str(exc))

    @property
    def option_set(self) -> str:
        """Return a digest of `newer_options`, which replicas and successors share; empty without such options."""
        return blake2s(" ".join(self.newer_options).encode(), digest_size=6).hexdigest() if self.newer_options else ""

    def checked_against(self, proxies: Iterable[Member]) -> Member:
        """Return the container, with an error if its labels keep one of these proxies from loading any site."""
        for proxy in proxies:
            if self.option_set in proxy.container.rejected_option_sets:
                options = " or ".join(self.newer_options[:MAX_NAMED_OPTIONS])
                error = f"the proxy {proxy.container.name} is too old for the option {options}"
                return Member(self.peer, self.container, error=error)
        return self

    @property
    def memberships(self) -> Memberships:
        """Return the networks of the container."""
        return frozenset((address.network, name) for address, name in self.container.addresses)

    def address_for(self, proxy: Memberships, networks: NetworkMap) -> IPAddress | None:
        """Return the container's IP in a network of a proxy. Prefer `traefik.docker.network`, then IPv4.

        All shared networks have one subnet, so the names must be equal too, unless one of them is empty.
        """
        shared = [
            (address, network)
            for address, network in self.container.addresses
            if networks.can_reach(
                (subnet for subnet, name in proxy if not network or name in ("", network)), address.ip
            )
        ]
        if len(shared) > 1:
            name = dict(self.container.labels).get(NETWORK_LABEL)
            preferred = (name, f"{self.container.project}_{name}")
            shared.sort(key=lambda row: (row[1] not in preferred, row[0].version))
        return shared[0][0].ip if shared else None


@dataclass(frozen=True, slots=True)
class ServingHosts:
    """The hosts whose containers get requests."""

    serving: frozenset[PeerName]
    last_resort: frozenset[PeerName] = frozenset()

    def state_of(self, member: Member) -> BackendState:
        """Return the state of a container, as far as its health and its host decide it."""
        return member.container.state if member.peer in self.serving else BackendState.UNREACHABLE

    def select(self, members: Collection[Member]) -> list[Member]:
        """Return the containers that get requests."""
        up = [member for member in members if member.container.state is BackendState.UP]
        serving = [member for member in up if member.peer in self.serving]
        paused = [member for member in members if member.container.is_paused and member.peer in self.serving]
        return serving or [member for member in up if member.peer in self.last_resort] or paused
