"""The replica of a host h1, and the gossip that it receives."""

from pathlib import Path

import trio

from store import MemoryStore
from weave.controllers.synced import InitialGossipSync
from weave.features.policy.policy_set.controller import PolicySetController
from weave.features.policy.policy_set.gossip import CHUNKS, encode_set, split_into_chunks
from weave.features.policy.policy_set.state import Author, PolicySet
from weave.features.policy.policy_set.storage import ReplicaStorage
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.service import MeshService
from weave.model.names import PeerName

REMOTE = PeerName("02:00:00:00:00:02")


def make_replica(directory: Path, mesh: MeshService) -> PolicySetController:
    (me,) = mesh.core.reachable_peers()
    storage = ReplicaStorage(MemoryStore(), directory / "weave.sock", is_outdated=False)
    flags = dict.fromkeys(("expects_peers", "has_lost_state", "creates_ring_alone", "is_kubernetes_node"), False)
    return PolicySetController(
        mesh, me, Author(1, "h1"), storage, InitialGossipSync(me, expects_peers=False), set, **flags
    )


async def receive(replica: PolicySetController, policies: PolicySet) -> None:
    chunks = split_into_chunks(policies.digest, encode_set(policies))
    replica.component.gossip_handlers[CHUNKS.channel](
        [ChannelChange(REMOTE, CHUNKS.encode_key(index), CHUNKS.encode(chunk)) for index, chunk in chunks.items()]
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(replica.component.tasks[0])
        nursery.cancel_scope.cancel()
