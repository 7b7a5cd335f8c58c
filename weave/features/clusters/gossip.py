"""The wire formats that only the inter-cluster mesh uses. No I/O.

channel `clusters`   key: "NAME RANGE..."     value: map {"v": version, "j": joined (true) or left (false),
                                                          "i": cluster ID, "g": generation}
"""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache

from weave.controllers.lww import ChannelCodec, VersionedValue
from weave.errors import LocalError
from weave.mesh.inter_cluster import REGISTRY_CHANNEL
from weave.model.addresses import parse_network
from weave.model.clusters import CLUSTER, CLUSTER_ID, Cluster, check_cluster_name
from weave.wire import WireError, expect_bool, expect_int, expect_map, expect_str, pack, unpack

MAX_VERSION = 1 << 48
"""The highest version of a registry entry. A successor of every valid version can still be encoded."""
CACHED_CLUSTERS = 1024
ID_CHARACTERS = 16


@dataclass(frozen=True, slots=True)
class ClusterRegistration:
    """The registry's value for one name and set of ranges."""

    is_current_member: bool
    id: str = ""
    """The ID of the cluster; empty if the ID is that of `derive_cluster_id`, as in the entries of earlier releases."""
    generation: int = 0
    """How often the cluster's name or ranges have changed. The entry with the highest generation is current."""


def derive_cluster_id(cluster: Cluster, version: int = 0) -> str:
    """Return the ID of a cluster that first registers with this name and these ranges.

    All hosts of a new cluster derive the same ID without an agreement. A `version` distinguishes a later cluster.
    """
    return hashlib.sha256(f"{cluster} {version}".encode()).hexdigest()[:ID_CHARACTERS]


def cluster_id_from_features(features: Mapping[str, object]) -> str:
    """Return the cluster ID in a peer's hello; empty if missing or invalid."""
    cluster_id = features.get(CLUSTER_ID)
    return cluster_id if isinstance(cluster_id, str) else ""


def decode_cluster(value: object) -> Cluster:
    """Parse a cluster's name and IP ranges from `NAME RANGE...`; raise `WireError` if invalid or not canonical."""
    text = expect_str(value, "a cluster")
    name, *ranges = text.split(" ")
    try:
        cluster = Cluster(check_cluster_name(name), tuple(map(parse_network, ranges)))
    except LocalError as exc:
        raise WireError(str(exc)) from exc
    if str(cluster) != text or [range_.version for range_ in cluster.ranges] not in ([], [4], [6], [4, 6]):
        raise WireError(f"the cluster {name} has invalid ranges: expected at most one IPv4 and one IPv6 range")
    return cluster


def cluster_from_features(features: Mapping[str, object]) -> Cluster | None:
    """Return the cluster name and IP ranges that a peer advertises in `features`; None if missing or invalid."""
    text = features.get(CLUSTER)
    return _parse_cluster(text) if isinstance(text, str) else None


@lru_cache(CACHED_CLUSTERS)
def _parse_cluster(text: str) -> Cluster | None:
    try:
        return decode_cluster(text)
    except WireError:
        return None


def encode_registration(entry: VersionedValue[ClusterRegistration]) -> bytes:
    """Encode whether a cluster has joined or left, for the gossip channel `clusters`."""
    registration = entry.value or ClusterRegistration(is_current_member=False)
    return pack(
        {"g": registration.generation, "i": registration.id, "j": registration.is_current_member, "v": entry.version}
    )


def decode_registration(_cluster: Cluster, value: bytes) -> VersionedValue[ClusterRegistration]:
    """Decode whether a cluster has joined or left, from the channel `clusters`; raise `WireError` if invalid."""
    body = expect_map(unpack(value), "a cluster")
    return VersionedValue(
        expect_int(body.get("v"), "the version of a cluster", 1, MAX_VERSION),
        ClusterRegistration(
            expect_bool(body.get("j"), "the state of a cluster"),
            expect_str(body.get("i", ""), "the ID of a cluster", max_len=ID_CHARACTERS),
            expect_int(body.get("g", 0), "the generation of a cluster", 0, MAX_VERSION // 2),
        ),
    )


REGISTRY: ChannelCodec[Cluster, VersionedValue[ClusterRegistration]] = ChannelCodec(
    REGISTRY_CHANNEL,
    lambda cluster: str(cluster).encode(),
    lambda key: decode_cluster(key.decode()),
    encode_registration,
    decode_registration,
)
