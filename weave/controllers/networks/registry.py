"""Store this host's networks and their subnets, and gossip them in the channel `networks`.

Networks with the same name form one network across all hosts and runtimes. They normally have the same subnet, because
the subnet is derived from the name (`subnets`). Hosts may disagree after a partition. Then all hosts prefer the subnet
that most hosts use, and the containers in both subnets keep their addresses and reach each other (`siblings`).
Different subnets that users have chosen stay isolated.

An address outside all dedicated subnets belongs to the common network. A network on the common subnet is published
with no subnets, so that hosts detect when they disagree on whether it has a dedicated subnet.

A network with the option `scope=host` is published as `NAME@PEER`, so that it merges with no other network.

key    the Docker id of the network; `podman/NAME` for a Podman network; `fixed` for the host's static IPs;
       `unhealthy` for the IPs that DNS omits: those of unhealthy containers, and previous IPs
value  a `NetworkEntry`; unknown keys are skipped
"""

import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from shlex import quote

from store import Store
from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.networks import NetworkReport
from weave.controllers.component import Component
from weave.controllers.lww import ChannelCodec, PerPeerMap
from weave.controllers.networks.compose import ComposeServiceDigests, find_unrelated_services
from weave.controllers.networks.spec import NetworkOptions
from weave.controllers.replicated import GossipTable
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.hooks import Hook
from weave.mesh import channels
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress, IPNetwork, is_subnet_of, parse_network
from weave.model.names import PeerName
from weave.model.networks import NetworkMap, Siblings, find_siblings
from weave.schema import BOOL, IP, TEXT, Key, Record, list_of, row_of, text

log = logging.getLogger("weave.networks")

CHANNEL = channels.NETWORKS
TABLE = "router.networks"
DOCKER_PREFIX = "docker:"
"""Precedes the Docker endpoint id in an attachment's `network` field."""
PODMAN_PREFIX = "podman/"
"""Precedes the name of a Podman network, in the keys of this channel and in attachments."""
STATIC_IPS = "fixed"
"""The key of the entry that lists the static IPs of a host's containers. This entry is not a network."""
UNHEALTHY_IPS = "unhealthy"
"""The key of the entry that lists the IPs of a host's unhealthy containers. This entry is not stored."""
MAX_SUBNETS = 8
"""The maximum number of subnets per network, which can have several for each address family."""
MAX_IPS = 1024
"""The maximum number of static or unhealthy IPs in one gossip entry. A full entry is 20 kB."""
MAX_SERVICES = 128
MAX_SERVICE_CHARACTERS = 63
"""The limits for the Compose services in one gossip entry. A full entry is 21 kB."""
HOST_SEPARATOR = "@"


@dataclass(frozen=True, slots=True)
class NetworkEntry:
    """A network on one host."""

    name: str
    """The network's name; empty until the name has been read from Docker."""
    subnets: tuple[IPNetwork, ...]
    """The dedicated subnets; empty if the network uses the common subnet."""
    static_ips: tuple[IPAddress, ...] = ()
    """The static IPs of all containers on the host, including stopped containers."""
    compose_service_digests: tuple[ComposeServiceDigests, ...] = ()
    """The running Compose services."""
    deployed_services: tuple[str, ...] = ()
    """The services that `weave compose` has started. It gives each host a Compose file of its own."""
    unhealthy_container_ips: tuple[IPAddress, ...] = ()
    is_internal: bool | None = None
    """None until the setting has been read from the runtime."""
    is_shared_by_default: bool = False
    """Whether the network uses the common subnet without the option `subnet=common`."""
    has_automatic_subnets: bool = False
    """Whether weave chose the dedicated subnets. Earlier releases did not record that."""


_DIGEST = text(MAX_SERVICE_CHARACTERS)
_COMPOSE_SERVICE = row_of(
    ComposeServiceDigests,
    service=text(MAX_SERVICE_CHARACTERS, truncates=True),
    config=_DIGEST,
    repository=_DIGEST,
    image=_DIGEST,
    command=_DIGEST,
)
_ENTRY = Record(
    NetworkEntry,
    name=Key("n", TEXT),
    subnets=Key("s", list_of(TEXT.convert(parse_network, str), MAX_SUBNETS)),
    static_ips=Key("f", list_of(IP, MAX_IPS, truncates=True), omits_default=True),
    compose_service_digests=Key("p", list_of(_COMPOSE_SERVICE, MAX_SERVICES, truncates=True), omits_default=True),
    deployed_services=Key(
        "w", list_of(text(MAX_SERVICE_CHARACTERS, truncates=True), MAX_SERVICES, truncates=True), omits_default=True
    ),
    unhealthy_container_ips=Key("u", list_of(IP, MAX_IPS), omits_default=True),
    is_internal=Key("i", BOOL, omits_default=True),
    is_shared_by_default=Key("d", BOOL, omits_default=True),
    has_automatic_subnets=Key("a", BOOL, omits_default=True),
)
CODEC = ChannelCodec(CHANNEL, str.encode, bytes.decode, _ENTRY.pack, lambda _key, value: _ENTRY.unpack(value))
NETWORKS = StoredTable(TABLE, TEXT_KEY, _ENTRY.pack, _ENTRY.unpack, InvalidRow.FAIL)
"""A skipped row would end the isolation of its subnets."""


class NetworkRegistry:
    """Gossips this host's networks in the channel `networks`, and stores the networks of all hosts."""

    def __init__(self, store: Store, mesh: MeshService, local_peer: PeerName) -> None:
        self.on_changed = Hook[[]]()
        """Called after every change of names, subnets or static IPs."""
        self.network_map = NetworkMap()
        """The isolated networks of all hosts. Each change replaces the object."""
        self._store = store
        self._local_peer = local_peer
        self._mesh = mesh
        self._entries_by_peer = PerPeerMap[str, NetworkEntry]()
        self._gossip = GossipTable(
            mesh, local_peer, CODEC, self._entries_by_peer, lambda _keys: self._on_networks_changed()
        )
        self._logged_conflict_warnings: frozenset[str] = frozenset()
        """The conflicts that have already been logged."""
        self._restored_siblings: Siblings = {}
        self._unpersisted_networks: set[str] = set()
        self._unhealthy_container_ips: frozenset[IPAddress] = frozenset()

    @property
    def component(self) -> Component:
        """Return the gossip channel and the warnings that the router registers for networks."""
        return Component(
            name="network registry",
            restore_state=self.republish_stored_networks,
            gossip_handlers={CHANNEL: self.apply_network_gossip},
            warnings=self._list_warnings,
        )

    @property
    def invalid_entry_count(self) -> int:
        """Return the number of invalid gossip entries received in the channel `networks`."""
        return self._gossip.invalid_entry_count

    async def republish_stored_networks(self) -> None:
        """Gossip this host's stored networks again after a router restart."""
        for key, network in (await NETWORKS.read(self._store)).items():
            self._gossip.publish(key, network)

    def set_restored_siblings(self, siblings: Siblings) -> None:
        """Set the siblings that the previous router process knew. Those of local subnets count as gossiped."""
        self._restored_siblings = siblings
        self._on_networks_changed()

    # --- networks of this host -----------------------------------------------------------------------------------

    @property
    def local_docker_networks(self) -> Mapping[str, NetworkEntry]:
        """Return the Docker networks of this host by their id, and the entry `STATIC_IPS`."""
        return {
            key: network
            for key, network in sorted(self._local_networks.items())
            if not key.startswith(PODMAN_PREFIX) and key != UNHEALTHY_IPS
        }

    @property
    def local_podman_networks(self) -> Mapping[str, NetworkEntry]:
        """Return the Podman networks of this host by their key."""
        return {key: network for key, network in sorted(self._local_networks.items()) if key.startswith(PODMAN_PREFIX)}

    @property
    def _local_networks(self) -> Mapping[str, NetworkEntry]:
        return self._entries_by_peer.published_by(self._local_peer)

    def docker_network_names(self) -> list[str]:
        """Return the names of this host's Docker networks."""
        entries = self.local_docker_networks.values()
        return sorted(self._strip_host_suffix(network.name, self._local_peer) for network in entries if network.name)

    def docker_network_name(self, network_id: str) -> str:
        """Return the name of a Docker network of this host; empty if the name has not been read yet."""
        network = self._local_networks.get(network_id)
        return "" if network is None else self._strip_host_suffix(network.name, self._local_peer)

    def internal_network_names(self) -> set[str]:
        """Return the names of this host's internal networks, of Docker and of Podman."""
        entries = self._local_networks.values()
        return {self._strip_host_suffix(network.name, self._local_peer) for network in entries if network.is_internal}

    def cluster_wide_network_name(self, name: str, options: NetworkOptions) -> str:
        """Return the name under which a network is gossiped, which is `NAME@PEER` with `scope=host`."""
        return f"{name}{HOST_SEPARATOR}{self._local_peer}" if options.is_host_scoped else name

    def publish_unhealthy_container_ips(self, addresses: Sequence[IPAddress]) -> None:
        """Gossip the IPs of this host's unhealthy containers."""
        entry = NetworkEntry("", (), unhealthy_container_ips=tuple(addresses[:MAX_IPS])) if addresses else None
        if entry != self._local_networks.get(UNHEALTHY_IPS):
            self._gossip.publish(UNHEALTHY_IPS, entry)

    async def put(self, network_id: str, network: NetworkEntry) -> None:
        """Store and publish a network of this host, if it is new or has changed."""
        is_published = self._local_networks.get(network_id) == self._gossip.validate(network_id, network)
        if is_published and network_id not in self._unpersisted_networks:
            return
        await self._store.commit([NETWORKS.put(network_id, network)])
        self._unpersisted_networks.discard(network_id)
        self._gossip.publish(network_id, network)

    def publish_without_persisting(self, network_id: str, network: NetworkEntry) -> None:
        """Publish a network of this host without waiting for the disk. The next `put` stores the network."""
        self._gossip.publish(network_id, self._gossip.validate(network_id, network))
        self._unpersisted_networks.add(network_id)

    async def remove(self, network_id: str) -> None:
        """Remove a network of this host, if it exists."""
        if network_id not in self._local_networks:
            return
        await self._store.commit([NETWORKS.delete(network_id)])
        self._unpersisted_networks.discard(network_id)
        self._gossip.publish(network_id, None)

    def conflict_warnings(self) -> frozenset[str]:
        """Return the warnings about local networks that conflict with other networks."""
        return frozenset(warning.text for warning in self._list_warnings())

    def _list_warnings(self) -> list[Finding]:
        """Return the conflicts as findings. A Compose digest also differs between directories."""
        return sorted(
            self.subnet_mismatch_findings() | self._find_compose_conflicts() | self._find_shared_networks(),
            key=lambda warning: warning.cause,
        )

    def _find_shared_networks(self) -> frozenset[Finding]:
        """Return a warning for each local network that shares its traffic with another network, without the option."""
        shared = {network.name for network in self._networks_of_all_hosts() if network.name and not network.subnets}
        return frozenset(
            codes.NETWORKS_SHARED.finding(
                network=quote(network.name),
                other=min(others),
                runtime="podman" if key.startswith(PODMAN_PREFIX) else "docker",
            )
            for key, network in self._local_networks.items()
            if network.is_shared_by_default and (others := shared - {network.name})
        )

    def _find_compose_conflicts(self) -> frozenset[Finding]:
        """Return a warning for each Compose service that another host runs with a different configuration."""
        local = {network.name: network for network in self._local_networks.values() if network.compose_service_digests}
        warnings = set()
        for peer, remote in self._list_peer_network_pairs() if local else ():
            if (own := local.get(remote.name)) is None:
                continue
            replicas = set(own.deployed_services).intersection(remote.deployed_services)
            others = (digests for digests in remote.compose_service_digests if digests.service not in replicas)
            if different := find_unrelated_services(own.compose_service_digests, others):
                warnings.add(
                    codes.COMPOSE_CONFIG_DIFFERS.finding(
                        network=remote.name, peer=self.find_nickname(peer), services=", ".join(different)
                    )
                )
        return frozenset(warnings)

    def subnet_mismatch_findings(self) -> frozenset[Finding]:
        """Return a warning for each local network that is not connected to its subnet on most other hosts."""
        warnings = set()
        for network in self._local_networks.values():
            others = self.subnets(network.name) if network.name else ()
            for version in {subnet.version for subnet in others}:
                remote = next(subnet for subnet in others if subnet.version == version)
                local = [subnet for subnet in network.subnets if subnet.version == version]
                if (local or not network.subnets) and remote not in self.network_map.with_siblings(local):
                    warnings.add(
                        codes.DOCKER_SUBNET_MISMATCH.finding(
                            network=network.name, local=local[0] if local else "the common subnet", remote=remote
                        )
                    )
        return frozenset(warnings)

    # --- networks of all hosts -----------------------------------------------------------------------------------

    def apply_network_gossip(self, changes: Sequence[ChannelChange]) -> None:
        """Apply the changes to networks that other peers have gossiped."""
        self._gossip.receive(changes)

    def network_of(self, address: IPAddress) -> str:
        """Return the name of the network that contains an address; empty if no dedicated subnet contains it."""
        return self.network_map.name_of(address)

    def subnets(self, name: str) -> tuple[IPNetwork, ...]:
        """Return a network's subnets on all hosts, by address family. The subnet that most hosts use comes first."""
        counts = Counter(
            subnet for network in self._networks_of_all_hosts() if network.name == name for subnet in network.subnets
        )
        return tuple(sorted(counts, key=lambda subnet: (subnet.version, -counts[subnet], subnet)))

    def is_shared_on_other_host(self, name: str) -> bool:
        """Return whether another host has a network of this name in the common subnet."""
        remote = (network for peer, network in self._list_peer_network_pairs() if peer != self._local_peer)
        return any(network.name == name and not network.subnets for network in remote)

    def allows_external_access(self, name: str) -> bool:
        """Return whether a network is known not to be internal, and no host reports the opposite."""
        settings = {network.is_internal for network in self._networks_of_all_hosts() if network.name == name}
        return settings - {None} == {False}

    def isolated_subnets(self) -> frozenset[IPNetwork]:
        """Return the dedicated subnets of all networks, which are isolated from each other."""
        return frozenset(self.network_map.names_by_subnet)

    def find_overlapping_networks(self, subnet: IPNetwork) -> list[tuple[str, IPNetwork]]:
        """Return the name and the subnet of each network whose dedicated subnet overlaps `subnet`."""
        return sorted(
            {
                (network.name, other)
                for network in self._networks_of_all_hosts()
                for other in network.subnets
                if is_subnet_of(subnet, other) or is_subnet_of(other, subnet)
            }
        )

    def static_ips(self) -> frozenset[IPAddress]:
        """Return the static IPs of the containers on all hosts."""
        return frozenset(address for network in self._networks_of_all_hosts() for address in network.static_ips)

    def unhealthy_container_ips(self) -> frozenset[IPAddress]:
        """Return the IPs of the containers on all hosts that fail their runtime's health check."""
        return self._unhealthy_container_ips

    def network_reports(self) -> list[NetworkReport]:
        """Return the networks of all hosts, with one report per distinct name and set of subnets."""
        hosts: dict[tuple[str, tuple[str, ...]], set[PeerName]] = {}
        for peer, network in self._list_peer_network_pairs():
            if network.name:
                hosts.setdefault((network.name, tuple(map(str, network.subnets))), set()).add(peer)
        return [
            {
                "Name": (shown := self._strip_host_suffix(name, min(peers))),
                "Subnets": list(subnets),
                "Scope": "global" if shown == name else "host",
                "Hosts": sorted(map(self.find_nickname, peers)),
            }
            for (name, subnets), peers in sorted(hosts.items())
        ]

    @staticmethod
    def _strip_host_suffix(name: str, peer: PeerName) -> str:
        return name.removesuffix(f"{HOST_SEPARATOR}{peer}")

    def find_nickname(self, peer: PeerName) -> str:
        """Return the name under which findings and reports list a host."""
        return self._mesh.core.nicknames().get(peer) or peer

    def _list_peer_network_pairs(self) -> list[tuple[PeerName, NetworkEntry]]:
        return [
            entry
            for key in self._entries_by_peer.all_keys()
            for entry in self._entries_by_peer.entries_by_peer(key).items()
        ]

    def _networks_of_all_hosts(self) -> list[NetworkEntry]:
        return [network for _, network in self._list_peer_network_pairs()]

    def _on_networks_changed(self) -> None:
        # If two networks have one subnet, the lowest name that is known wins.
        networks = sorted(self._networks_of_all_hosts(), key=lambda network: (not network.name, network.name))
        named = [(network.name, subnet) for network in networks for subnet in network.subnets]
        named += [
            (network.name, sibling)
            for network in self._local_networks.values()
            for subnet in network.subnets
            for sibling in self._restored_siblings.get(subnet, ())
        ]
        explicit = {
            subnet
            for network in networks
            if network.name and not network.has_automatic_subnets
            for subnet in network.subnets
        }
        self.network_map = NetworkMap(
            {subnet: name for name, subnet in reversed(named)}, find_siblings(named, explicit)
        )
        self._unhealthy_container_ips = frozenset(
            address for network in self._networks_of_all_hosts() for address in network.unhealthy_container_ips
        )
        conflicts = self.conflict_warnings()
        for conflict in sorted(conflicts - self._logged_conflict_warnings):
            log.warning(conflict)
        self._logged_conflict_warnings = conflicts
        self.on_changed()
