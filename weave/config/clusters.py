"""Validate the options of joined clusters: `--cluster-name`, `--network-range` and `--cluster-peer`."""

from collections.abc import Mapping, Sequence

from weave.errors import LocalError
from weave.mesh.dialing.dial_address import normalize_address
from weave.model.addresses import IPAddress, IPNetwork, is_subnet_of
from weave.model.clusters import Cluster, check_cluster_name

MAX_CLUSTER_PEERS = 16
"""A few addresses suffice, because discovery finds the other hosts. The list must fit into an invitation."""


def parse_cluster(name: str | None, ranges: Sequence[IPNetwork], network_ranges: Sequence[IPNetwork]) -> Cluster | None:
    """Return the local cluster, or None without `--cluster-name`.

    Raise `LocalError` if `--cluster-name`, `--network-range` and `--ipalloc-range` are inconsistent.
    """
    if name is None:
        if network_ranges:
            raise LocalError("--network-range needs a --cluster-name")
        return None
    if not network_ranges:
        raise LocalError(
            "--cluster-name needs a --network-range that contains the --ipalloc-range of all clusters, "
            "such as 10.32.0.0/11"
        )
    for network in network_ranges:
        for range_ in ranges:
            if range_.version == network.version and (range_ == network or not is_subnet_of(range_, network)):
                raise LocalError(
                    f"--network-range {network} must contain --ipalloc-range {range_} and have room for "
                    f"other clusters; use a range such as {range_.supernet()}"
                )
    return Cluster(check_cluster_name(name), tuple(ranges)).restrict_to_families(network_ranges)


def refuse_host_ip_in_network_range(networks: Sequence[IPNetwork], local_addresses: Mapping[IPAddress, str]) -> None:
    """Raise `LocalError` if `--network-range` contains an IP address of this host.

    Masquerading, egress rules and VIPs treat every address in that range as a container.
    """
    for network in networks:
        for address, device in local_addresses.items():
            if address in network:
                raise LocalError(
                    f"--network-range {network} contains {address}, an address of this host ({device}); "
                    "choose a range that overlaps no host network, and use it in all clusters"
                )


def parse_cluster_peers(text: str, cluster: Cluster | None, port: int) -> tuple[str, ...]:
    """Return the addresses in `--cluster-peer`; raise `LocalError` if an address is invalid."""
    peers = tuple(dict.fromkeys(word.strip() for word in text.split(",") if word.strip()))
    if peers and cluster is None:
        raise LocalError("--cluster-peer needs a --cluster-name and a --network-range")
    if len(peers) > MAX_CLUSTER_PEERS:
        raise LocalError(f"--cluster-peer has {len(peers)} addresses; specify at most {MAX_CLUSTER_PEERS}")
    for peer in peers:
        normalize_address(peer, port)
    return peers
