"""Stop accepting the password that a cluster had before it joined, once all known hosts have switched.

Each router publishes a tag of its primary password in its peer record. A known host without the local tag delays the
expiry: the host has not switched yet, or is offline.
"""

import hashlib
import logging
from collections.abc import Callable, Collection, Sequence

import trio

from weave.features.revocation.gate import RevocationAdmissionPolicy
from weave.mesh.service import MeshService
from weave.model.names import PeerName
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.revocation")

PASSWORD_TAG = "password_tag"  # noqa: S105 - a field name
"""The key of the primary password's tag in the peer record."""
TAG_BYTES = 4
"""Enough to distinguish two passwords. Only authenticated peers receive the tag."""
START_DELAY_S = 15.0
"""No password expires this soon after the router's start, so that the router has received the list of hosts."""
DEBOUNCE_S = 1.0
RESYNC_S = 60.0


def password_tag(psk: bytes) -> bytes:
    """Return the tag that a router publishes if this is the key of its primary password."""
    return hashlib.sha256(b"weave password tag\0" + psk).digest()[:TAG_BYTES]


class PreviousPasswordController:
    """Publishes which password this router uses, and expires the previous passwords."""

    def __init__(
        self,
        gate: RevocationAdmissionPolicy,
        meshes: Sequence[MeshService],
        known_hosts: Callable[[], Collection[PeerName]],
    ) -> None:
        """`known_hosts` includes offline hosts."""
        self._admission_policy = gate
        self._meshes = meshes
        self._known_hosts = known_hosts
        self._published_password_tag = b""
        self._startup_grace_ends_at = trio.current_time() + START_DELAY_S
        self.reconciler = Reconciler(
            "previous password",
            self._reconcile,
            debounce_s=DEBOUNCE_S,
            resync_s=RESYNC_S,
            impact="the previous password does not expire",
        )
        gate.on_revocation_applied.subscribe(self.reconciler.trigger)

    async def _reconcile(self) -> None:
        keyring = self._admission_policy.keyring
        tag = password_tag(keyring.psks[0])
        if tag != self._published_password_tag:
            self._published_password_tag = tag
            for mesh in self._meshes:
                mesh.set_feature(PASSWORD_TAG, tag)
        previous = self._admission_policy.previous_psks()
        if not previous:
            return
        if trio.current_time() < self._startup_grace_ends_at:
            self.reconciler.trigger_at(self._startup_grace_ends_at)
            return
        switched = {
            view.name for mesh in self._meshes for view in mesh.core.peers() if view.features.get(PASSWORD_TAG) == tag
        }
        if (switched | keyring.revoked_peers).issuperset(self._known_hosts()):
            log.info("all known hosts have switched passwords; the previous password is no longer accepted")
            self._admission_policy.expire_passwords(previous)
