"""Admit only the peers of `--members-file`, and evict a peer when it leaves that list.

A missing or invalid file admits no peer. The refusal is retryable, because a new node may connect before it is listed.
Another node may still relay the gossip of a removed peer, so the data plane also ignores non-members
(`MultiClusterMeshView`).
"""

from collections.abc import Awaitable, Callable

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Host
from weave.api.members import MemberList
from weave.controllers.component import Component
from weave.controllers.links.link_modes import ENCRYPTS_FOR_MEMBERS
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.members_file import MembersFile
from weave.mesh.handshake.reasons import RefusalReason
from weave.mesh.service import AuthenticatedPeer, MeshService
from weave.system.reconciler import Reconciler

MEMBERS_ONLY = "members-only"
"""The feature of a peer that admits only members. Routers of 4.0.0 report a member that lacks it."""


class MemberAdmission:
    """Applies the members file to the mesh and to the links."""

    def __init__(
        self,
        file: MembersFile,
        mesh: MeshService,
        linked: MultiClusterMeshView,
        *,
        on_members_changed: Callable[[], None],
        remove_links_to_unknown_peers: Callable[[], Awaitable[None]],
    ) -> None:
        self._file = file
        self._mesh = mesh
        self._linked = linked
        self._on_members_changed = on_members_changed
        self._remove_links_to_unknown_peers = remove_links_to_unknown_peers
        self._members = file.members or MemberList()
        self._applied_members = self._members
        self._reconciler = Reconciler("members", self._reconcile, impact="cannot disconnect removed nodes")
        linked.set_members(self._members)
        file.on_changed.subscribe(self._update_members)

    @property
    def component(self) -> Component:
        """Return the handshake's check, the task that evicts peers, and the findings."""
        return Component(
            name="members",
            tasks=(self._reconciler.run,),
            capabilities={MEMBERS_ONLY: True},
            peer_refusal_reason=self._refusal_reason,
            warnings=self._list_findings,
        )

    def _refusal_reason(self, peer: AuthenticatedPeer) -> RefusalReason | None:
        self._file.reload()  # a new node may connect before the next poll
        identity = peer.hello.identity
        is_member = self._members.has_peer(identity.name, identity.encode())
        return None if is_member else RefusalReason.NOT_A_MEMBER

    def _update_members(self) -> None:
        self._members = self._file.members or MemberList()
        self._linked.set_members(self._members)
        self._reconciler.trigger()

    async def _reconcile(self) -> None:
        members = self._members
        self._mesh.evict_non_members(members.has_peer, RefusalReason.NOT_A_MEMBER_HERE.message)
        self._on_members_changed()
        if self._applied_members.peers - members.peers:
            await self._remove_links_to_unknown_peers()
        self._applied_members = members

    def _list_findings(self) -> list[Finding]:
        peers = [peer for peer in self._linked.peers() if peer.features]
        plain = [peer for peer in peers if ENCRYPTS_FOR_MEMBERS not in peer.features]
        if len(plain) == len(peers):
            return []
        return [
            codes.ROUTER_DOES_NOT_ENCRYPT.finding(Host(peer.name, peer.nickname), host=peer.nickname) for peer in plain
        ]
