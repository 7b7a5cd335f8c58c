"""Admit only the peers of `--members-file`, and evict a peer when it leaves that list.

A missing or invalid file admits no peer. The refusal is retryable, because a new node may connect before it is listed.
Another node may still relay the gossip of a removed peer, so the data plane also ignores non-members
(`MultiClusterMeshView`).
"""

import logging
from collections.abc import Awaitable, Callable
from pathlib import Path

from weave.api import codes
from weave.api.diagnosis.findings import THIS_HOST, Finding, Host
from weave.api.members import MAX_FILE_BYTES, MemberList, decode_members
from weave.controllers.component import Component
from weave.controllers.links.link_modes import ENCRYPTS_FOR_MEMBERS
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.errors import RemoteError
from weave.logs import fields
from weave.mesh.handshake.reasons import RefusalReason
from weave.mesh.service import AuthenticatedPeer, MeshService
from weave.system.reconciler import Reconciler
from weave.system.text_files import StatSignature, read_file, stat_signature

log = logging.getLogger("weave.mesh")

MEMBERS_ONLY = "members-only"
"""The feature of a peer that admits only members. Routers of 4.0.0 report a member that lacks it."""
POLL_S = 3.0
"""The interval at which the file is checked for changes. Each handshake also checks it."""


class MemberAdmission:
    """Applies the members file to the mesh and to the links."""

    def __init__(
        self,
        path: Path,
        mesh: MeshService,
        linked: MultiClusterMeshView,
        *,
        on_members_changed: Callable[[], None],
        remove_links_to_unknown_peers: Callable[[], Awaitable[None]],
    ) -> None:
        self._path = path
        self._mesh = mesh
        self._linked = linked
        self._on_members_changed = on_members_changed
        self._remove_links_to_unknown_peers = remove_links_to_unknown_peers
        self._signature: StatSignature | None = None
        self._read_error = ""
        self._members = MemberList()
        self._reload()
        self._applied_members: MemberList | None = None
        self._reconciler = Reconciler(
            "members", self._reconcile, impact="cannot disconnect removed nodes", resync_s=POLL_S
        )

    @property
    def component(self) -> Component:
        """Return the handshake's check, the task that follows the file, and the findings."""
        return Component(
            name="members",
            tasks=(self._reconciler.run,),
            capabilities={MEMBERS_ONLY: True},
            peer_refusal_reason=self._refusal_reason,
            warnings=self._list_findings,
        )

    def _refusal_reason(self, peer: AuthenticatedPeer) -> RefusalReason | None:
        self._reload()
        if self._members is not self._applied_members:
            self._reconciler.trigger()
        identity = peer.hello.identity
        is_member = self._members.has_peer(identity.name, identity.encode())
        return None if is_member else RefusalReason.NOT_A_MEMBER

    def _reload(self) -> None:
        signature = stat_signature(self._path)
        if signature == self._signature and not self._read_error:
            return
        self._signature = signature
        try:
            self._members = decode_members(read_file(self._path, MAX_FILE_BYTES))
            self._read_error = ""
        except (OSError, RemoteError) as exc:
            reason = str(exc.strerror if isinstance(exc, OSError) else exc)
            if reason == self._read_error:
                return
            log.warning("cannot read the members file; admitting no peer", extra=fields(path=self._path, reason=reason))
            self._members = MemberList()
            self._read_error = reason
        self._linked.set_members(self._members)

    async def _reconcile(self) -> None:
        self._reload()
        members, before = self._members, self._applied_members
        if members is before:
            return
        self._mesh.evict_non_members(members.has_peer, RefusalReason.NOT_A_MEMBER_HERE.message)
        self._on_members_changed()
        if before is not None and before.peers - members.peers:
            await self._remove_links_to_unknown_peers()
        self._applied_members = members

    def _list_findings(self) -> list[Finding]:
        if self._read_error:
            return [codes.MEMBERS_FILE_UNREADABLE.finding(THIS_HOST, path=self._path, reason=self._read_error)]
        peers = [peer for peer in self._linked.peers() if peer.features]
        plain = [peer for peer in peers if ENCRYPTS_FOR_MEMBERS not in peer.features]
        if len(plain) == len(peers):
            return []
        return [
            codes.ROUTER_DOES_NOT_ENCRYPT.finding(Host(peer.name, peer.nickname), host=peer.nickname) for peer in plain
        ]
