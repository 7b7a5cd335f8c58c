"""Revoke peers or rotate the password, store the revocation record, and apply the new password to the tunnels.

A router switches to a new password at once. Next it stores the record, removes the tunnels of evicted peers, and
rewrites its password file. Last, it gossips the password's ID. `revoke` waits until every remaining peer has gossiped
that ID. A rotation is a revocation of no peer, whose record also lists the hosts that are off as members.
"""

import logging
import secrets
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import trio

from store import Store
from store.changes import Change, Delete, Put
from weave.api import codes
from weave.api.diagnosis.findings import Finding, Host
from weave.api.errors import Conflict, NotFound
from weave.api.revocation import RevocationHostReport, RevocationReport
from weave.controllers.component import CheckInputs, Component
from weave.controllers.hosts.nicknames import match_for_removal
from weave.controllers.stored_table import InvalidRow, StoredTable
from weave.errors import CannotStore
from weave.features.revocation.gate import PASSWORD_ID, RevocationAdmissionPolicy
from weave.features.revocation.password_file import replace_password
from weave.features.revocation.previous_password import PASSWORD_TAG, PreviousPasswordController, password_tag
from weave.features.revocation.record import ID_BYTES, PasswordAndPsk, RevocationRecord
from weave.features.revocation.state import Keyring, peers_reachable_without
from weave.mesh.handshake.password import PSK_BYTES, password_to_psk
from weave.mesh.handshake.reasons import RefusalReason, sanitize_text
from weave.mesh.service import MeshService
from weave.mesh.views import PeerView
from weave.model.names import PeerName, parse_peer_name
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.revocation")

TABLE = "router.revocation"
RECORDS = StoredTable(TABLE, (bytes, bytes), RevocationRecord.encode, RevocationRecord.decode, InvalidRow.FAIL)
RECORD_KEY = b"record"
PENDING_KEY = b"pending"
"""This row exists until the kernel has no more tunnels and forwarding entries of evicted peers."""
EXPIRED_KEY = b"expired"
"""This row has the keys of the configured passwords that are no longer accepted."""
PASSWORD_BYTES = 24
CONFIRM_S = 15.0
"""How long `revoke` waits for confirmations. It allows for a lost gossip entry and its repair by anti-entropy."""
POLL_S = 0.1
INTER_CLUSTER = "inter_cluster"
"""The feature of a peer that also runs the inter-cluster mesh."""
HIDDEN_PEER = "hidden_peer"
"""A feature in the inter-cluster mesh: a reachable host of the peer's cluster that other clusters cannot see."""


@dataclass(frozen=True, slots=True)
class TunnelRevocationCallbacks:
    """The operations on the sleeve and on the kernel tunnels that a revocation needs."""

    set_psks: Callable[[tuple[bytes, ...]], None]
    remove_unknown_peers: Callable[[], Awaitable[None]]
    """Removes the tunnels and forwarding entries of all peers that the mesh does not know."""


@dataclass(frozen=True, slots=True)
class KnownHostLookups:
    """The hosts of the local and the joined clusters, including hosts that the mesh has forgotten."""

    nicknames: Callable[[], Mapping[PeerName, str]] = dict
    identity_of: Callable[[PeerName], bytes | None] = lambda _peer: None
    """Returns the stored public keys of a host of another cluster."""
    is_local_cluster_unjoined: Callable[[], bool] = lambda: False
    """Returns whether this host belongs to an existing cluster that has not connected to another cluster yet."""


class RevocationController:
    """Owns the passwords of a running router. A router without a password has no `RevocationController`."""

    def __init__(
        self,
        local_peer: PeerName,
        gate: RevocationAdmissionPolicy,
        meshes: Sequence[MeshService],
        store: Store,
        tunnels: TunnelRevocationCallbacks,
        *,
        hosts: KnownHostLookups,
        password_file: Path | None = None,
    ) -> None:
        """`meshes` are the cluster's own mesh and, if it exists, the inter-cluster mesh. Both use `gate`."""
        self._admission_policy = gate
        self._local_peer = local_peer
        self._meshes = meshes
        self._store = store
        self._tunnels = tunnels
        self._host_lookups = hosts
        self._password_file = password_file
        self._password_at_next_start = gate.keyring.configured_secrets[0].password
        self._previous_password_controller = PreviousPasswordController(gate, meshes, self._known_hosts)
        self._stored_record: RevocationRecord | None = None
        self._stored_expired_psks: frozenset[bytes] = frozenset()
        self._needs_tunnel_rekey = False
        self._reconciler = Reconciler("revocation", self._reconcile, impact="a revocation is incomplete on this host")
        self._merge_reconciler = Reconciler(
            "revocation merge", self._merge_concurrent_revocations, impact="cannot merge concurrent revocations"
        )
        gate.on_password_replaced.subscribe(self._evict_non_members)
        gate.on_revocation_applied.subscribe(self._rekey_tunnels_after_revocation)
        gate.on_passwords_expired.subscribe(self._on_passwords_expired)
        gate.should_keep_accepted_passwords.subscribe(self._record_predates_cluster_join)
        gate.on_concurrent_revocation.subscribe(self._merge_reconciler.trigger)
        for mesh in meshes:
            mesh.core.add_features({PASSWORD_ID: b""})
        self._peer_without_inter_cluster_mesh = ""
        if len(meshes) > 1:
            meshes[0].core.add_features({INTER_CLUSTER: True})

    @property
    def admission_component(self) -> Component:
        """Return the admission check. List it first, so that a revoked peer learns no other reason for a refusal."""
        return Component(
            name="revoked peers",
            restore_state=self._load_stored_record,
            peer_refusal_reason=lambda peer: self._admission_policy.refusal_reason(peer.hello, peer.psk),
        )

    @property
    def component(self) -> Component:
        """Return the router's background tasks for revocation.

        The router must start them after the tasks of the control connections and of the sleeve tunnel.
        """
        return Component(
            name="revocation",
            tasks=(self._reconciler.run, self._merge_reconciler.run, self._previous_password_controller.reconciler.run),
            rejected_message_counts=lambda: self._admission_policy.rejected_message_counts,
            on_peers_changed=self._peers_changed,
            check=CheckInputs(findings=self._list_findings),
        )

    def _list_findings(self) -> list[Finding]:
        is_outdated = self._password_at_next_start != self.accepted_passwords[0]
        return [codes.PASSWORD_OUTDATED.finding(Host.named(self._local_peer))] if is_outdated else []

    @property
    def accepted_passwords(self) -> tuple[str, ...]:
        """Return the passwords in use, the primary password first."""
        return tuple(secret.password for secret in self._admission_policy.keyring.accepted_secrets)

    @property
    def revoked_peer_names(self) -> list[str]:
        """Return the names of the revoked peers, sorted."""
        return sorted(self._admission_policy.keyring.revoked_peers)

    async def _load_stored_record(self) -> None:
        """Load the revocation record from the state file, before the mesh accepts connections."""
        rows = await self._store.read(TABLE)
        if not rows:
            return
        expired = rows.get(EXPIRED_KEY, b"")
        self._stored_expired_psks = frozenset(
            expired[start : start + PSK_BYTES] for start in range(0, len(expired), PSK_BYTES)
        )
        self._stored_record = await RECORDS.get(self._store, RECORD_KEY)
        self._admission_policy.restore_keyring(self._stored_record, self._stored_expired_psks)
        keyring = self._admission_policy.keyring
        self._needs_tunnel_rekey = PENDING_KEY in rows
        self._tunnels.set_psks(keyring.psks)
        if keyring.is_configured_password_retired:
            log.info("the configured password was replaced by a revocation; `weave password` prints the new password")

    # --- requests ------------------------------------------------------------------------------------------------

    async def is_password_revoked(self, password: str) -> bool:
        """Return whether a revocation has retired a password, so that this router would not use the password."""
        if self._admission_policy.keyring.record is None:
            return False
        psk = await trio.to_thread.run_sync(password_to_psk, password)
        return psk in self._admission_policy.keyring.record.retired_psks

    def resolve_peer(self, selector: str) -> PeerName:
        """Resolve a nickname or a peer name to a peer name. A peer name is accepted even if the peer is unknown."""
        if selector.count(":") > 1:
            return parse_peer_name(selector)
        revoked = self._admission_policy.keyring.revoked_peers
        peers = sorted(match_for_removal(self._nicknames(), selector, last_resort=revoked).candidates)
        if not peers:
            raise NotFound(f"there is no host {selector}; `weave status peers` and `weave status ipam` list the hosts")
        if len(peers) > 1:
            raise Conflict(f"{len(peers)} peers are called {selector}: {', '.join(peers)}; specify their peer names")
        return peers[0]

    def plan_revocation(
        self, peers: Collection[PeerName], keep: Collection[PeerName] | None = None
    ) -> RevocationReport:
        """Return what `revoke` would do; raise `Conflict` if the revocation is impossible."""
        return self._build_report(
            peers, self._peers_remaining_after_revocation(peers, keep), self._unreachable_hosts(peers, keep), keep
        )

    async def revoke(self, peers: Collection[PeerName], keep: Collection[PeerName] | None = None) -> RevocationReport:
        """Revoke `peers`, and wait at most `CONFIRM_S` for the remaining peers to confirm the new password.

        If `keep` is given, only the peers in `keep` may receive the new password. Without `peers`, this is a rotation.
        """
        secret = await _new_secret()
        remaining = self._peers_remaining_after_revocation(peers, keep)
        unreachable = self._unreachable_hosts(peers, keep)
        report = self._build_report(peers, remaining, unreachable, keep)  # before the eviction removes the nicknames
        self._admission_policy.apply_revocation_record(
            self._admission_policy.keyring.revoke(
                peers,
                self._peer_identities(remaining | self._awaited_hosts(peers, unreachable)),
                secret,
                secrets.token_bytes(ID_BYTES),
                self._peer_identities(unreachable),
            )
        )
        with trio.move_on_after(CONFIRM_S):
            while remaining - self._peers_with_current_record():  # noqa: ASYNC110 - the meshes have no common event
                await trio.sleep(POLL_S)
        confirmed = self._peers_with_current_record()
        return {**report, "Unconfirmed": [host for host in report["Remaining"] if host["Name"] not in confirmed]}

    def _peers_remaining_after_revocation(
        self, peers: Collection[PeerName], keep: Collection[PeerName] | None
    ) -> frozenset[PeerName]:
        """Return the peers that stay in the network if `peers` are revoked, and so receive the new password.

        Raise `Conflict` if the revocation is impossible.
        """
        if self._local_peer in peers:
            raise Conflict(
                "a host cannot revoke itself; run `weave revoke NICKNAME` on a host that stays in the network"
            )
        views = self._peer_views()
        unlisted = () if keep is None else {view.name for view in views} - {self._local_peer, *keep}
        remaining = peers_reachable_without(self._local_peer, views, {*peers, *unlisted})
        self._require_known_peer_passwords(view for view in views if view.name in remaining)
        own = self._meshes[0].core.reachable_peers()
        for view in views:
            if view.name in remaining and view.name not in own and view.features.get(HIDDEN_PEER):
                raise Conflict(
                    f"{sanitize_text(str(view.features[HIDDEN_PEER]))} in the cluster of {view.nickname} cannot "
                    "receive a new password; set its --cluster-name first",
                    router_option="--cluster-name",
                )
        return remaining

    def _require_known_peer_passwords(self, peers: Iterable[PeerView]) -> None:
        """Raise `Conflict` if a peer would ignore the revocation, because this router lacks the peer's password."""
        tags = (None, *map(password_tag, self._admission_policy.psks()))
        for peer in peers:
            if peer.features.get(PASSWORD_TAG) not in tags:
                raise Conflict(
                    f"{peer.nickname} has switched to a password that this host does not have; run `weave revoke` there"
                )

    def _unreachable_hosts(self, peers: Collection[PeerName], keep: Collection[PeerName] | None) -> set[PeerName]:
        """Return the known hosts that may be on the other side of a partition, and so may revoke `peers` too."""
        reachable = {view.name for view in self._peer_views() if view.reachable}
        unreachable = self._known_hosts() - {*reachable, *peers, *self._admission_policy.keyring.revoked_peers}
        return unreachable if keep is None else unreachable.intersection(keep)

    def _awaited_hosts(self, revoked: Collection[PeerName], unreachable: Collection[PeerName]) -> set[PeerName]:
        """Return the unreachable hosts that get the new password on their return.

        After a revocation there are none, because such a host may be a second identity of the revoked host.
        """
        return set() if revoked else {peer for peer in unreachable if self._peer_identities([peer])}

    def _known_hosts(self) -> set[PeerName]:
        return {*self._host_lookups.nicknames(), *self._meshes[0].core.nicknames()}

    def _peer_identities(self, peers: Collection[PeerName]) -> list[bytes]:
        sources = (*(mesh.core.identity_of for mesh in self._meshes), self._host_lookups.identity_of)
        return [identity for identity_of in sources for peer in peers if (identity := identity_of(peer)) is not None]

    def _record_predates_cluster_join(self, record: RevocationRecord) -> bool:
        """Return whether a record is from the past of a network that this host's cluster is joining now."""
        return (
            self._host_lookups.is_local_cluster_unjoined()
            and record.revoked_peers.isdisjoint(self._known_hosts())
            and not self._peer_identities(record.revoked_peers)
        )

    def _peers_changed(self, _reachable: frozenset[PeerName]) -> None:
        self._previous_password_controller.reconciler.trigger()
        if len(self._meshes) > 1:
            self._publish_peer_without_inter_cluster_mesh()

    def _publish_peer_without_inter_cluster_mesh(self) -> None:
        """If a reachable host in this cluster does not run the inter-cluster mesh, publish the name of one such host.

        Other clusters cannot see that host, so a revocation in another cluster would lock the host out by mistake.
        """
        own, inter_cluster = self._meshes
        hidden = next(
            (
                f"{view.nickname} ({view.name})"
                for view in own.core.peers()
                if view.reachable and view.uid and INTER_CLUSTER not in view.features
            ),
            "",
        )
        if hidden != self._peer_without_inter_cluster_mesh:
            self._peer_without_inter_cluster_mesh = hidden
            inter_cluster.set_feature(HIDDEN_PEER, hidden)

    def _peers_with_current_record(self) -> set[PeerName]:
        """Return the peers that have stored the current revocation record and removed the tunnels of evicted peers."""
        current = self._admission_policy.keyring.password_id
        return {view.name for view in self._peer_views() if view.features.get(PASSWORD_ID) == current}

    def _peer_views(self) -> list[PeerView]:
        return [view for mesh in self._meshes for view in mesh.core.peers()]

    def _nicknames(self) -> dict[PeerName, str]:
        return {**self._host_lookups.nicknames(), **{view.name: view.nickname for view in self._peer_views()}}

    def _build_report(
        self,
        revoked: Collection[PeerName],
        remaining: Collection[PeerName],
        unreachable: Collection[PeerName],
        keep: Collection[PeerName] | None,
    ) -> RevocationReport:
        nicknames = self._nicknames()

        def hosts(peers: Collection[PeerName]) -> list[RevocationHostReport]:
            return [
                {"Name": peer, "NickName": nicknames.get(peer, "")}
                for peer in sorted(peers, key=lambda peer: (nicknames.get(peer, ""), peer))
            ]

        awaited = self._awaited_hosts(revoked, unreachable)
        offline = nicknames.keys() - {*revoked, *remaining, *awaited, *self._admission_policy.keyring.revoked_peers}
        return {
            "Revoked": hosts(revoked),
            "Remaining": hosts(remaining),
            "Offline": hosts(offline),
            "Excluded": hosts(() if keep is None else offline - {*keep}),
            "Unconfirmed": [],
            "Unreachable": hosts(unreachable),
            "UnreachableClusters": [],
            "Awaited": hosts(awaited),
        }

    # --- reconciliation ------------------------------------------------------------------------------------------

    def _evict_non_members(self) -> None:
        """Revoke all invitations, and disconnect the peers that do not get the new password."""
        for mesh in self._meshes:
            mesh.invitations.revoke_all()
            mesh.evict_non_members(
                self._admission_policy.is_member_after_rekey, RefusalReason.PASSWORD_REPLACED.message
            )

    def _rekey_tunnels_after_revocation(self) -> None:
        """Pass the new keys to the tunnels after a revocation, and schedule the removal of tunnels to revoked hosts.

        Even a router that started with the new password may have tunnels to revoked hosts.
        """
        self._tunnels.set_psks(self._admission_policy.keyring.psks)
        self._needs_tunnel_rekey = True
        self._reconciler.trigger()

    def _on_passwords_expired(self) -> None:
        self._tunnels.set_psks(self._admission_policy.keyring.psks)
        self._reconciler.trigger()

    async def _merge_concurrent_revocations(self) -> None:
        while self._admission_policy.has_revocation_to_merge():
            self._admission_policy.merge_concurrent_revocation(await _new_secret())

    async def _reconcile(self) -> None:
        """Store the revocation record, remove the tunnels to evicted peers, and gossip the new password's ID.

        The tunnels are removed even if the record cannot be stored, for example because the disk is full.
        """
        keyring = self._admission_policy.keyring
        if keyring.record is None:
            await self._store_keyring(keyring)
            return
        failure = None
        try:
            await self._store_keyring(keyring)
        except CannotStore as exc:
            failure = exc
        if self._needs_tunnel_rekey or failure is not None:
            await self._tunnels.remove_unknown_peers()
            if failure is not None:
                raise failure
            await self._store.commit([Delete(TABLE, PENDING_KEY)])
        await self._save_password(keyring.accepted_secrets[0].password)
        if keyring is self._admission_policy.keyring:  # otherwise another pass follows
            self._needs_tunnel_rekey = False
            for mesh in self._meshes:
                mesh.set_feature(PASSWORD_ID, keyring.password_id)

    async def _save_password(self, password: str) -> None:
        """Rewrite the password file. If that fails, as for a Kubernetes Secret, the finding stays."""
        if self._password_file is None or password == self._password_at_next_start:
            return
        try:
            await trio.to_thread.run_sync(replace_password, self._password_file, self._password_at_next_start, password)
        except (OSError, UnicodeDecodeError) as exc:
            log.warning("cannot write the new password to %s: %s", self._password_file, exc)
        else:
            self._password_at_next_start = password

    async def _store_keyring(self, keyring: Keyring) -> None:
        changes: list[Change] = []
        if keyring.record is not None and keyring.record != self._stored_record:
            changes += [RECORDS.put(RECORD_KEY, keyring.record), Put(TABLE, PENDING_KEY, b"")]
        if keyring.expired_psks != self._stored_expired_psks:
            expired = b"".join(sorted(keyring.expired_psks))
            changes.append(Put(TABLE, EXPIRED_KEY, expired) if expired else Delete(TABLE, EXPIRED_KEY))
        if changes:
            await self._store.commit(changes)
            self._stored_record = keyring.record
            self._stored_expired_psks = keyring.expired_psks


async def _new_secret() -> PasswordAndPsk:
    """Generate a password, and derive its key in a worker thread."""
    password = secrets.token_hex(PASSWORD_BYTES)
    return PasswordAndPsk(password, await trio.to_thread.run_sync(password_to_psk, password))
