"""Register the policy set with the router."""

import os
from collections.abc import Callable
from pathlib import Path

from weave.config.settings import Settings
from weave.controllers.component import Feature
from weave.controllers.peer_state import StateFileOrigin
from weave.controllers.router_core import RouterCore
from weave.defaults import DEFAULT_POLICY_DIR, DEFAULT_SOCKET
from weave.features.policy.policy_set import routes
from weave.features.policy.policy_set.controller import PolicySetController
from weave.features.policy.policy_set.hold.controller import PolicyHoldController
from weave.features.policy.policy_set.hold.storage import LagStorage
from weave.features.policy.policy_set.hosts import PolicyHostsClient
from weave.features.policy.policy_set.npc_process import NpcProcess, started_marker_path
from weave.features.policy.policy_set.service import PolicySetService
from weave.features.policy.policy_set.state import Author
from weave.features.policy.policy_set.storage import ReplicaStorage
from weave.features.policy.policy_set.supervisor import MarkerFile, NpcSupervisor
from weave.ipam.bootstrap.modes import ConsensusMode, RejoinMode
from weave.nft.admission import has_policy_admission_table


def build(core: RouterCore, npc_has_policies: Callable[[], bool]) -> Feature[PolicySetService]:
    """Build the replica of the set, and the supervisor of `weave-npc`. A Kubernetes node runs neither."""
    settings, members = core.settings, core.hosts.nicknames
    is_kubernetes_node = settings.expect_agent or settings.is_in_pod
    replica = _build_replica(core, is_kubernetes_node=is_kubernetes_node)
    if core.ipam is not None:  # without a ring, every reconnect is reported as a join
        core.mesh.on_local_event.subscribe(replica.handle_mesh_event)
    process = NpcProcess(settings)
    started_marker = MarkerFile(started_marker_path(settings))
    if os.environ.get("WEAVE_ADOPT_NPC") and has_policy_admission_table():
        started_marker.set("")
    supervisor = NpcSupervisor(
        replica,
        process,
        started_marker=started_marker,
        wiped_marker=MarkerFile(Path(f"{settings.database_path}.policy-wiped")),
        directory=Path(DEFAULT_POLICY_DIR) if settings.socket == Path(DEFAULT_SOCKET) else None,
        attachments=core.containers.attachments,
        npc_has_policies=npc_has_policies,
    )
    hosts = PolicyHostsClient(
        core.mesh, core.local_peer, replica, supervisor, process, members, core.containers.attachments
    )
    hold = PolicyHoldController(
        core.mesh,
        replica,
        process,
        LagStorage(core.state_store),
        core.synced,
        members=members,
        remote_endpoints=core.link_manager.endpoints,
        local_addresses=lambda: [
            address.ip for attachment in core.containers.attachments() for address in attachment.addresses
        ],
    )
    hosts.before_reporting.subscribe(hold.apply)
    core.link_manager.before_forwarding.subscribe(hold.before_forwarding)
    service = PolicySetService(replica, supervisor, hosts, core.mesh_instance_id >> 16)
    return Feature(
        name="policy",
        controller=service,
        parts=(
            replica.component,
            *(() if is_kubernetes_node else (supervisor.component, hosts.component, hold.component)),
        ),
        api_operations=routes.api_operations(service),
    )


def _build_replica(core: RouterCore, *, is_kubernetes_node: bool) -> PolicySetController:
    state = core.state
    is_rebuilt = bool(state.state_file_loss_evidence) or isinstance(core.settings.ipalloc_init, RejoinMode)
    return PolicySetController(
        core.mesh,
        core.local_peer,
        Author(core.mesh_instance_id, core.settings.nickname),
        ReplicaStorage(core.state_store, core.settings.socket, is_outdated=state.origin.is_outdated),
        core.synced,
        core.ipam_controller.ring_owners,
        expects_peers=core.expects_peers,
        has_lost_state=is_rebuilt or state.origin is StateFileOrigin.RESTORED_OR_COPIED,
        creates_ring_alone=core.settings.ipalloc_init == ConsensusMode(1),
        is_kubernetes_node=is_kubernetes_node,
    )


async def remove_started_npc(settings: Settings) -> None:
    """Stop a `weave-npc` that the router has started, and remove its rules. `weave reset` calls this."""
    if started_marker_path(settings).exists():
        await NpcProcess(settings).remove()
