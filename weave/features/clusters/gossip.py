"""The wire formats that only the inter-cluster mesh uses. No I/O.

channel `clusters`   key: "NAME RANGE..."     value: map {"v": version, "j": joined (true) or left (false)}
"""

from collections.abc import Mapping
from functools import lru_cache

from weave.addresses import parse_network
from weave.clusters import CLUSTER, Cluster, check_cluster_name
from weave.controllers.lww import Codec, Versioned
from weave.errors import LocalError
from weave.mesh.inter_cluster import REGISTRY_CHANNEL
from weave.wire import WireError, expect_bool, expect_int, expect_map, expect_str, pack, unpack

MAX_VERSION = 1 << 48
"""The highest version of a registry entry. A successor of every valid version can still be encoded."""
CACHED_CLUSTERS = 1024


def decode_cluster(value: object) -> Cluster:
    """Parse a cluster's name and IP ranges from `NAME RANGE...`; raise `WireError` if invalid or not canonical."""
    text = expect_str(value, "a cluster")
    name, *words = text.split(" ")
    try:
        cluster = Cluster(check_cluster_name(name), tuple(map(parse_network, words)))
    except LocalError as exc:
        raise WireError(str(exc)) from exc
    if str(cluster) != text or [range_.version for range_ in cluster.ranges] not in ([], [4], [6], [4, 6]):
        raise WireError(f"the cluster {name} has invalid ranges: expected at most one IPv4 and one IPv6 range")
    return cluster


def cluster_in(features: Mapping[str, object]) -> Cluster | None:
    """Return the cluster name and IP ranges that a peer advertises in `features`; None if missing or invalid."""
    text = features.get(CLUSTER)
    return _parse(text) if isinstance(text, str) else None


@lru_cache(CACHED_CLUSTERS)
def _parse(text: str) -> Cluster | None:
    try:
        return decode_cluster(text)
    except WireError:
        return None


def encode_entry(entry: Versioned[bool]) -> bytes:
    """Encode whether a cluster has joined or left, for the gossip channel `clusters`."""
    return pack({"j": bool(entry.value), "v": entry.version})


def decode_entry(_cluster: Cluster, value: bytes) -> Versioned[bool]:
    """Decode whether a cluster has joined or left, from the channel `clusters`; raise `WireError` if invalid."""
    body = expect_map(unpack(value), "a cluster")
    return Versioned(
        expect_int(body.get("v"), "the version of a cluster", 1, MAX_VERSION),
        expect_bool(body.get("j"), "the state of a cluster"),
    )


REGISTRY: Codec[Cluster, Versioned[bool]] = Codec(
    REGISTRY_CHANNEL,
    lambda cluster: str(cluster).encode(),
    lambda key: decode_cluster(key.decode()),
    encode_entry,
    decode_entry,
)
