"""The nftables table for direct links, which carry container traffic over a LAN without VXLAN. No I/O.

    sender     container -> bridge -> VXLAN device, chain `to_lan` -> NIC
    receiver   NIC, chain `from_lan` -> veth pair weave-lan/weave-direct -> bridge -> container

`to_lan` diverts an IP packet if another host has announced the packet's destination MAC and IP, and probes have
verified the path to that host. `from_lan` accepts a packet from a verified host's MAC if the packet's source is a
container and its destination is a local container. The packet then enters the bridge as it would from VXLAN, so policy,
anti-spoofing, services and `weave flows` work unchanged. No packet is routed: the host's firewall, routes, conntrack
and reverse path filter do not apply, and the TTL stays the same.

The elements of the set `lease` expire after a few seconds. If no router renews them, all packets use VXLAN.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from weave.model.addresses import IPAddress, IPNetwork, ip_address
from weave.model.names import PeerName
from weave.net.direct.limits import LEASE_S
from weave.net.direct.probe import ETH_P, ETHERTYPE
from weave.net.model import DIRECT_DEVICE, Mac, Packed
from weave.netlink.netfilter.nftables import NFPROTO_NETDEV, NftSetElement
from weave.nft.hooks import DIRECT, quote_ifname
from weave.nft.table import IP, Chain, NftSet, SetUpdateMethod, Table, base_chain, commented_rule

PORT = DIRECT_DEVICE
INJECTOR = "weave-lan"
"""A veth pair: packets sent to the second device arrive at the first device, which is a bridge port."""
LEASE = "lease"
_NEIGHBOUR_DISCOVERY = "icmpv6 type { 133, 134, 135, 136, 137 }"


@dataclass(frozen=True, slots=True)
class LanRoute:
    """The next hop for a peer on the same LAN."""

    device: str
    ifindex: int
    """The interface index. A new device with the same name needs new rules."""
    source: IPAddress
    """This host's address on the LAN."""
    local_mac: str
    peer_mac: str
    """The peer's MAC."""


@dataclass(frozen=True, slots=True)
class DirectRuleInputs:
    """The inputs of the nftables rules for direct links. If any input changes, the whole table is reloaded."""

    bridge_mac: str
    vxlan_devices: tuple[tuple[str, int], ...]
    """Name and index of each VXLAN device. A new device with the same name needs new rules."""
    injection_veth_ifindex: int
    """Index of the device `INJECTOR`."""
    container_networks: tuple[IPNetwork, ...]
    """The ranges of containers."""
    routes: Mapping[PeerName, LanRoute]


def direct_table(
    inputs: DirectRuleInputs, local: Mapping[Packed, Mac], remote: Iterable[tuple[int, str, str]]
) -> Table:
    """Return the nftables table for direct links between these local and remote containers.

    The kernel binds rules and hooks to ifindexes. The rule comments contain the ifindexes, so the table changes and is
    reloaded when a device is recreated.
    """
    sets = [
        NftSet(LEASE, f"type ether_type; flags timeout; timeout {LEASE_S}s;", update_method=SetUpdateMethod.DYNAMIC)
    ]
    targets = {(version, key): element for version, key, element in remote}
    for version in IP:
        sets += [
            NftSet(
                f"remote{version}",
                f"type ether_addr . ipv{version}_addr : verdict;",
                frozenset(element for (family, _), element in targets.items() if family == version),
                SetUpdateMethod.NETLINK,
            ),
            NftSet(
                f"local{version}",
                f"type ipv{version}_addr : ether_addr;",
                frozenset(
                    f"{ip_address(address)} : {mac.hex(':')}"
                    for address, mac in local.items()
                    if _ip_version(address) == version
                ),
                SetUpdateMethod.NETLINK,
            ),
        ]
    chains = [
        Chain(
            _peer_chain_name(peer),
            [
                commented_rule(
                    f"ether saddr set {route.local_mac} ether daddr set {route.peer_mac} "
                    f"fwd to {quote_ifname(route.device)}",
                    f"ifindex {route.ifindex}",
                )
            ],
        )
        for peer, route in sorted(inputs.routes.items())
    ]
    if inputs.routes:
        chains += [
            base_chain(DIRECT, "to_lan", _egress_rules(inputs), [name for name, _ in inputs.vxlan_devices]),
            base_chain(
                DIRECT, "from_lan", _ingress_rules(inputs), sorted({route.device for route in inputs.routes.values()})
            ),
        ]
    return Table(DIRECT, sets, chains)


def remote_container_element(mac: Mac, address: Packed, peer: PeerName) -> NftSetElement:
    """Return the nftables map element that routes packets for a remote container over the direct link."""
    return _nft_element(f"remote{_ip_version(address)}", mac + b"\0\0" + address, goto=_peer_chain_name(peer))


def remote_container_element_text(mac: Mac, address: Packed, peer: PeerName) -> tuple[int, str, str]:
    """Return the IP version, map key and whole map element for a remote container's IP, in nft syntax."""
    key = f"{mac.hex(':')} . {ip_address(address)}"
    return _ip_version(address), key, f"{key} : goto {_peer_chain_name(peer)}"


def local_container_element(address: Packed, mac: Mac) -> NftSetElement:
    """Return the nftables map element that delivers direct-link packets to a local container."""
    return _nft_element(f"local{_ip_version(address)}", address, value=mac)


def nft_lease_elements() -> list[NftSetElement]:
    """Return the expiring set elements (the lease) that enable direct links while the router is running."""
    return [_nft_element(LEASE, protocol.to_bytes(2)) for protocol in ETH_P.values()]


def _nft_element(name: str, key: bytes, *, goto: str | None = None, value: bytes = b"") -> NftSetElement:
    return NftSetElement(NFPROTO_NETDEV, DIRECT.name, name, key, goto, value)


def _ip_version(address: Packed) -> int:
    return 4 if len(address) == 4 else 6


def _peer_chain_name(peer: PeerName) -> str:
    return f"to-{peer.replace(':', '')}"


def _egress_rules(inputs: DirectRuleInputs) -> Iterator[str]:
    """Yield the egress rules that redirect packets from the VXLAN devices to the LAN."""
    targets = ", ".join(f"{peer} : goto {_peer_chain_name(peer)}" for peer in sorted(inputs.routes))
    indexes = " ".join(
        str(index) for index in (*(index for _, index in inputs.vxlan_devices), inputs.injection_veth_ifindex)
    )
    yield commented_rule(
        f"{_probe_packet_match(inputs.container_networks[0])} ether daddr vmap {{ {targets} }}",
        f"probes; ifindex {indexes}",
    )
    yield f"meta protocol != @{LEASE} accept"
    yield f"{_NEIGHBOUR_DISCOVERY} accept"
    for network in inputs.container_networks:
        family = IP[network.version]
        yield f"{family} saddr {network} ether daddr . {family} daddr vmap @remote{network.version}"


def _ingress_rules(inputs: DirectRuleInputs) -> Iterator[str]:
    """Yield the NIC ingress rules that redirect direct-link packets from peers into the bridge."""
    peers = ", ".join(sorted({f"{quote_ifname(route.device)} . {route.peer_mac}" for route in inputs.routes.values()}))
    yield f"iifname . ether saddr != {{ {peers} }} accept"
    yield (
        f"{_probe_packet_match(inputs.container_networks[0])} ether type set {ETHERTYPE:#x} "
        f'ether daddr set {inputs.bridge_mac} fwd to "{INJECTOR}"'
    )
    for network in inputs.container_networks:
        family = IP[network.version]
        between = f"{family} saddr {network} {family} daddr {network}"
        yield f'{between} ether daddr set {family} daddr map @local{network.version} fwd to "{INJECTOR}"'
        yield f'{between} counter drop comment "to a container that is not on this host"'


def _probe_packet_match(network: IPNetwork) -> str:
    family = IP[network.version]
    return f"{family} saddr {network.network_address} {family} daddr {network.broadcast_address}"
