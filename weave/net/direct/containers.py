"""Track the containers that use direct links (no VXLAN), and compute the nftables map updates. No I/O.

There can be thousands of remote containers, so the map elements of each remote container are computed only once.
"""

from collections.abc import Collection, Container, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from math import inf

from weave.model.addresses import IPNetwork, mac_bytes
from weave.model.names import PeerName
from weave.net import naming
from weave.net.direct.limits import ELIGIBLE_AFTER_S
from weave.net.direct.table import local_container_element, remote_container_element, remote_container_element_text
from weave.net.model import Endpoint, Mac, Packed
from weave.netlink.netfilter.nftables import NftSetElement


@dataclass(frozen=True)
class RemoteEndpoint:
    """A container interface on another host, with its IPs that are eligible for direct links."""

    endpoint: Endpoint
    first_seen_at: float
    direct_routable_ips: tuple[Packed, ...]
    """The addresses that may get packets directly."""

    @cached_property
    def nft_map_elements(self) -> list[tuple[int, str, str]]:
        """Return the nftables map elements for this remote interface."""
        assert self.endpoint.peer is not None
        return [
            remote_container_element_text(Mac(mac_bytes(self.endpoint.mac)), address, self.endpoint.peer)
            for address in self.direct_routable_ips
        ]


@dataclass(frozen=True, slots=True)
class NftMapUpdate:
    """An update of the nftables maps: the elements to delete first, and the elements to add afterwards."""

    removed: Sequence[NftSetElement] = ()
    added: Sequence[NftSetElement] = ()


class DirectContainerMaps:
    """Tracks the local and remote containers, and which of them are programmed in the nftables maps."""

    def __init__(self, networks: Sequence[IPNetwork]) -> None:
        """Start with no containers. Only containers with IPs in `networks` use direct links."""
        self.local_macs_by_ip: Mapping[Packed, Mac] = {}
        """The local containers that are in the table."""
        self._container_networks = networks
        self._endpoints: Sequence[Endpoint] = ()
        self._endpoints_by_id: dict[int, RemoteEndpoint] = {}
        """By the identity of the endpoint, which is the same object until it is announced again."""
        self._programmed_endpoints: dict[int, RemoteEndpoint] = {}
        """The remote containers that are in the table."""

    def set_endpoints(self, endpoints: Sequence[Endpoint], now: float) -> None:
        """Replace the set of remote endpoints (overlay interfaces on other hosts)."""
        if endpoints is not self._endpoints:
            self._endpoints = endpoints
            previous = self._endpoints_by_id
            self._endpoints_by_id = {
                id(endpoint): previous.get(id(endpoint))
                or RemoteEndpoint(endpoint, now, self._direct_routable_ips(endpoint))
                for endpoint in endpoints
            }

    def remote_nft_map_elements(self) -> Iterator[tuple[int, str, str]]:
        """Yield the nftables map element, in nft syntax, for each remote container IP that uses a direct link."""
        return (text for remote in self._programmed_endpoints.values() for text in remote.nft_map_elements)

    def plan_update(self, usable: Collection[PeerName], local: Mapping[Packed, Mac], now: float) -> NftMapUpdate:
        """Return the nftables map elements to delete and to add, and assume that the caller applies them.

        `usable` are the peers with a working direct link. `local` maps the IPs of local containers to their MACs.
        """
        eligible = {
            key: remote
            for key, remote in self._endpoints_by_id.items()
            if remote.endpoint.peer in usable
            and remote.first_seen_at + ELIGIBLE_AFTER_S <= now
            and not _has_local_address(local, remote.direct_routable_ips)
        }
        stale = sorted(self._programmed_endpoints.keys() - eligible.keys())
        new = sorted(eligible.keys() - self._programmed_endpoints.keys())
        removed = [element for key in stale for element in _remote_endpoint_elements(self._programmed_endpoints[key])]
        added = [element for key in new for element in _remote_endpoint_elements(eligible[key])]
        if local != self.local_macs_by_ip:
            removed += [
                local_container_element(ip, mac) for ip, mac in self.local_macs_by_ip.items() if local.get(ip) != mac
            ]
            added += [
                local_container_element(ip, mac) for ip, mac in local.items() if self.local_macs_by_ip.get(ip) != mac
            ]
        self._programmed_endpoints = eligible
        self.local_macs_by_ip = dict(local)
        return NftMapUpdate(
            [element._replace(goto_chain=None, value=b"") for element in _sort_by_set_name(removed)],
            _sort_by_set_name(added),
        )

    def next_endpoint_routable_at(self, now: float) -> float:
        """Return the next time at which a new remote interface becomes eligible for direct links."""
        return min(
            (
                remote.first_seen_at + ELIGIBLE_AFTER_S
                for remote in self._endpoints_by_id.values()
                if now < remote.first_seen_at + ELIGIBLE_AFTER_S
            ),
            default=inf,
        )

    def _direct_routable_ips(self, endpoint: Endpoint) -> tuple[Packed, ...]:
        """Return the IPs of an endpoint that are eligible for direct links. A host's bridge IPs are never eligible."""
        if endpoint.peer is None or endpoint.mac == naming.bridge_mac(endpoint.peer):
            return ()
        return tuple(
            dict.fromkeys(
                Packed(address.packed)
                for address in endpoint.addresses
                if any(address.ip in network for network in self._container_networks)
            )
        )


def _remote_endpoint_elements(remote: RemoteEndpoint) -> list[NftSetElement]:
    peer = remote.endpoint.peer
    assert peer is not None
    mac = Mac(mac_bytes(remote.endpoint.mac))
    return [remote_container_element(mac, address, peer) for address in remote.direct_routable_ips]


def _has_local_address(local: Container[Packed], addresses: Sequence[Packed]) -> bool:
    return any(address in local for address in addresses)


def _sort_by_set_name(items: Collection[NftSetElement]) -> list[NftSetElement]:
    """Sort nftables set elements, so that the elements of one set are adjacent."""
    return sorted(items, key=lambda element: (element.set_name, element.key))
