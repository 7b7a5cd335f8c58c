"""A host with a fake `weave-npc` to supervise."""

from pathlib import Path
from typing import Any

from store import MemoryStore
from tests.unit.mesh.loopback import make_service
from weave.controllers.synced import InitialGossipSync
from weave.features.policy.policy_set.controller import PolicySetController
from weave.features.policy.policy_set.state import Author
from weave.features.policy.policy_set.storage import ReplicaStorage
from weave.features.policy.policy_set.supervisor import MarkerFile, NpcSupervisor


class Host:
    """A host whose `weave-npc` loads its rules as soon as it starts, unless it is broken."""

    def __init__(self, place: Path) -> None:
        self.has_npc, self.is_broken, self.attachments = False, False, []
        self.npc_has_policies = self.policy_returns_during_removal = False
        mesh = make_service("h1")
        (me,) = mesh.core.reachable_peers()
        storage = ReplicaStorage(MemoryStore(), place / "weave.sock", is_outdated=False)
        flags = dict.fromkeys(("expects_peers", "has_lost_state", "creates_ring_alone", "is_kubernetes_node"), False)
        synced = InitialGossipSync(me, expects_peers=False)
        self.replica = PolicySetController(mesh, me, Author(1, "h1"), storage, synced, set, **flags)
        self.supervisor = NpcSupervisor(
            self.replica,
            self,
            started_marker=MarkerFile(place / "started"),
            wiped_marker=MarkerFile(place / "wiped"),
            directory=None,
            attachments=lambda: self.attachments,
            npc_has_policies=lambda: self.npc_has_policies,
        )

    def is_running(self) -> bool:
        return self.has_npc

    async def ensure_running(self) -> None:
        self.has_npc = not self.is_broken

    async def remove(self) -> None:
        self.npc_has_policies = self.policy_returns_during_removal
        self.has_npc = False

    abort_start = remove

    async def attach(self, attachment: Any) -> None:
        await self.supervisor.component.before_attach(attachment)
        self.attachments.append(attachment)
