"""What another router publishes about clusters. Allowed: values that survive the wire."""

from contextlib import suppress

from weave.controllers.lww import VersionedValue
from weave.features.clusters.assignment import ASSIGNMENT, ClusterNameAssignment
from weave.features.clusters.gossip import ClusterRegistration, decode_cluster, decode_registration, encode_registration
from weave.model.clusters import Cluster
from weave.wire import WireError

EAST = Cluster("east")


def target(data: bytes) -> None:
    text = data.decode(errors="replace")
    with suppress(WireError):
        assert str(decode_cluster(text)) == text
    with suppress(WireError):
        entry = decode_registration(EAST, data)
        assert decode_registration(EAST, encode_registration(entry)) == entry
    with suppress(WireError):
        assignment = ASSIGNMENT.unpack(data)
        assert ASSIGNMENT.unpack(ASSIGNMENT.pack(assignment)) == assignment


SEEDS: list[bytes] = [
    b"hub",
    b"east 10.40.0.0/13 fd00:40::/64",
    encode_registration(VersionedValue(2, ClusterRegistration(False, "id", 1))),
    ASSIGNMENT.pack(ClusterNameAssignment(1, "west", "10.32.0.0/11")),
]
