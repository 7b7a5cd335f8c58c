"""Register `weave revoke` and `weave password`. Only a router with a password imports their controller."""

from dataclasses import replace
from typing import TYPE_CHECKING

from weave.config.settings import Settings
from weave.controllers.component import Feature, Stage
from weave.controllers.router_core import RouterCore
from weave.features.clusters.feature import JoinedClusters
from weave.features.revocation import routes
from weave.model.names import PeerName

if TYPE_CHECKING:
    from weave.features.revocation.controller import RevocationController
    from weave.features.revocation.gate import RevocationAdmissionPolicy


def build_gate(settings: Settings, me: PeerName, psks: tuple[bytes, ...]) -> RevocationAdmissionPolicy | None:
    """Return the keys of a network whose password `weave revoke` can replace; None without a password."""
    if not settings.passwords:
        return None
    from weave.features.revocation.gate import RevocationAdmissionPolicy

    return RevocationAdmissionPolicy(me, settings.passwords, psks, settings.previous_passwords)


def build(
    core: RouterCore, gate: RevocationAdmissionPolicy | None, clusters: JoinedClusters
) -> Feature[RevocationController | None]:
    """Build the revocation controller, if the mesh has a `gate` from `build_gate`."""
    controller = None
    parts = []
    if gate is not None:
        from weave.features.revocation.controller import (
            KnownHostLookups,
            RevocationController,
            TunnelRevocationCallbacks,
        )

        controller = RevocationController(
            core.local_peer,
            gate,
            [core.mesh, *filter(None, [core.inter_cluster])],
            core.mirrored_store,
            TunnelRevocationCallbacks(core.link_manager.set_psks, core.link_manager.remove_links_to_unknown_peers),
            hosts=KnownHostLookups(
                lambda: {**core.hosts.nicknames(), **clusters.remote_host_nicknames()},
                clusters.public_keys_of,
                clusters.is_awaiting_first_remote_cluster,
            ),
            password_file=core.settings.password_file,
        )
        parts = [replace(controller.admission_component, stage=Stage.BEFORE_MESH), controller.component]
    return Feature(
        name="revocation",
        stage=Stage.AFTER_LINKS,
        controller=controller,
        parts=parts,
        api_operations=routes.api_operations(controller, core.mesh.invitations, clusters.controller),
        report_rows=lambda: {"Revoked": [] if controller is None else controller.revoked_peer_names},
    )
