"""Enumerate the packets between the pods of a cluster."""

from collections.abc import Iterator

from tests.unit.npc.random_clusters import OUTSIDE, PORTS, REMOTE
from weave.model.addresses import IPAddress
from weave.npc.policy.model import ClusterSnapshot, Protocol
from weave.npc.ruleset.interpreter import NewConnectionPacket


def ends(cluster: ClusterSnapshot) -> list[IPAddress]:
    found = [address for pod in cluster.pods.values() for address in pod.addresses]
    found += REMOTE if cluster.cluster_identity.name else ()
    return [*dict.fromkeys([*found, *OUTSIDE, *(one for node in cluster.nodes.values() for one in node.all_addresses)])]


def packets(cluster: ClusterSnapshot) -> Iterator[NewConnectionPacket]:
    for source in ends(cluster):
        for destination in ends(cluster):
            if source.version != destination.version:
                continue
            yield NewConnectionPacket(source, destination)
            yield NewConnectionPacket(source, destination, None, 13 if source.version == 4 else 139)
            for protocol in Protocol:
                for port in PORTS:
                    yield NewConnectionPacket(source, destination, protocol, port)
