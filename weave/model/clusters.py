"""A cluster: the hosts that share one IPAM ring, described by `--cluster-name` and `--ipalloc-range`.

Routers send this description in the handshake and in gossip, as the text `NAME [RANGE [RANGE]]`. The registry of
clusters maps each description to an ID, which a cluster keeps when its description changes.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from weave.errors import LocalError
from weave.model.addresses import IPNetwork, ip_network

MAX_NAME_CHARACTERS = 32
"""The same limit as in Cilium. Two ranges and a name fit into the detail text of a handshake refusal."""
MIN_FREE_ADDRESSES = 256
"""The smallest range that `find_free_range` suggests as a replacement for a larger range."""
SITE_BITS = 5
"""A new site gets 1/32 of `--network-range`: a /16 of the usual /11."""
CLUSTER = "cluster"
"""The key of the sender's cluster in a hello, and in a peer record of the inter-cluster mesh."""
CLUSTER_ID = "cluster_id"
"""The key of the ID of the sender's cluster in a hello."""
JOIN_VERSION = "cluster_version"
"""The hello key with which `weave cluster join` asks to register a cluster. The value is the version of that cluster's
own registry entry, which the registration must supersede."""
FREE_RANGES = "free_ranges"
"""The hello key for the `--ipalloc-range` that a router with an open invitation offers to a new site."""
_NAME = re.compile(rf"(?=.{{1,{MAX_NAME_CHARACTERS}}}\Z)[a-z0-9]([-a-z0-9]*[a-z0-9])?", re.ASCII)


@dataclass(frozen=True, slots=True)
class Cluster:
    """A cluster's name, and the IP ranges through which other clusters address its containers."""

    name: str
    ranges: tuple[IPNetwork, ...] = ()
    """At most one range per address family, IPv4 first. A relay without containers has no range."""

    def __str__(self) -> str:
        return " ".join([self.name, *map(str, self.ranges)])

    def has_compatible_ranges(self, former: Cluster) -> bool:
        """Return whether `former` can have become this cluster without `weave reset`: no range has been replaced."""
        ranges = set(self.ranges)
        former_ranges = set(former.ranges)
        return bool(ranges) == bool(former_ranges) and (ranges >= former_ranges or ranges <= former_ranges)

    def restrict_to_families(self, network_ranges: Iterable[IPNetwork]) -> Cluster:
        """Return a copy of this cluster without the IP ranges whose address family is not in `network_ranges`."""
        versions = {network.version for network in network_ranges}
        return Cluster(self.name, tuple(range_ for range_ in self.ranges if range_.version in versions))


def check_cluster_name(name: str) -> str:
    """Return the name; raise `LocalError` unless it is a DNS label of lower-case letters, digits and hyphens."""
    if not _NAME.fullmatch(name):
        raise LocalError(
            f"{name[:80]!r} is not a valid cluster name; use up to {MAX_NAME_CHARACTERS} lower-case "
            "letters, digits and hyphens, such as eu-west"
        )
    return name


def find_free_range(wanted: IPNetwork, network: IPNetwork, taken: Sequence[IPNetwork]) -> IPNetwork | None:
    """Return a free IP range for a cluster: a subnet of `network` that overlaps no range in `taken`.

    The range has the size of `wanted` if possible, but is at most half of `network`, so that other clusters can join.
    Return None if no free subnet is large enough.
    """
    shortest = max(wanted.prefixlen, network.prefixlen + 1)
    longest = max(shortest, network.max_prefixlen - (MIN_FREE_ADDRESSES - 1).bit_length())
    used = sorted((int(range_[0]), int(range_[-1])) for range_ in taken if range_.version == network.version)
    for prefix in range(shortest, min(longest, network.max_prefixlen) + 1):
        start = int(network[0])
        size = 1 << (network.max_prefixlen - prefix)
        for first, last in used:
            if first < start + size and last >= start:
                start = (last // size + 1) * size
        if start + size - 1 <= int(network[-1]):
            return ip_network((network[start - int(network[0])], prefix))
    return None


def choose_free_cluster_range(network: IPNetwork, taken: Sequence[IPNetwork], avoided: IPNetwork) -> IPNetwork | None:
    """Return a free range for a new site that leaves room for further sites; None if `network` is full.

    The range overlaps `avoided`, the default range, only as a last resort, so that an existing cluster can join later.
    """
    smallest = network.max_prefixlen - (MIN_FREE_ADDRESSES - 1).bit_length()
    prefix = max(network.prefixlen + SITE_BITS, 64 if network.version == 6 else 0)
    wanted = ip_network((network[0], min(prefix, smallest)))
    return find_free_range(wanted, network, [*taken, avoided]) or find_free_range(wanted, network, taken)
