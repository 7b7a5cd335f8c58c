"""The API operations that revoke hosts and invitations, and that read or rotate the password."""

from typing import TYPE_CHECKING, Protocol

import trio

from weave.api.clusters import LEFT, UNNAMED, UNREACHABLE, ClusterReport
from weave.api.errors import Conflict, FeatureDisabled, NotFound
from weave.api.revocation import UnusedInvitation, render_invitations, render_revocation
from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, Operation, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.errors import LocalError
from weave.mesh.keys.invitations import InvitationStore
from weave.model.names import PeerName

if TYPE_CHECKING:
    from weave.features.revocation.controller import RevocationController

_PEERS = "Each item has one or more comma-separated peer names or nicknames."
_KEEP = ArgumentSpec(
    "keep", ArgumentType.TEXTS, f"Send the new password only to these peers. {_PEERS}", ("host1,host2",)
)
_DRY_RUN = ArgumentSpec("dry_run", ArgumentType.FLAG, "Only report what would happen.", example=True)
_NO_PASSWORD = "this network has no password; --password-file sets one"  # noqa: S105 - a message


class JoinedClusterOperations(Protocol):
    """The operations on joined clusters that the revocation of a cluster needs."""

    def reports(self) -> list[ClusterReport]:
        """Return the name, IP ranges, state and host counts of each cluster."""

    def hosts_of(self, name: str) -> list[PeerName]:
        """Return the known peers of a cluster."""

    def departed_hosts(self) -> set[PeerName]:
        """Return the known peers of the other clusters that have left."""

    async def remove_cluster(self, name: str | None) -> list[str]:
        """Remove a cluster from the network."""


_api = OperationTable["RevocationController | None", JoinedClusterOperations | None]("mesh")
_password_api = OperationTable["RevocationController | None"]("mesh")
_invitation_api = OperationTable[InvitationStore]("mesh")


def _cluster_hosts(clusters: JoinedClusterOperations | None, name: str) -> list[PeerName]:
    """Return the known hosts of a cluster, even if the cluster has left the network."""
    if clusters is None:
        raise FeatureDisabled(UNNAMED)
    if all(row["Name"] != name for row in clusters.reports()):
        raise NotFound(f"there is no cluster {name}; `weave cluster ls` lists the clusters")
    return clusters.hosts_of(name)


def _resolve_peers(controller: RevocationController, call: ApiCall, name: str) -> set[PeerName]:
    return {controller.resolve_peer(selector) for text in call.list_argument(name) for selector in text.split(",")}


@_api.route(
    "POST",
    "/revoke",
    "Revoke hosts",
    "the revoked, remaining, offline and unconfirmed hosts",
    ArgumentSpec("peer", ArgumentType.TEXTS, f"The peers to revoke. {_PEERS}", ("host3",)),
    ArgumentSpec("cluster", ArgumentType.TEXT, "Revoke all hosts of this cluster, and remove the cluster.", "east"),
    _KEEP,
    _DRY_RUN,
    timeout_s=WAIT_DEADLINE_S,
)
async def _revoke(
    controller: RevocationController | None, clusters: JoinedClusterOperations | None, call: ApiCall
) -> ApiReply:
    if controller is None:
        raise Conflict(
            "this network has no password, so a revoked host could join again with a new identity; "
            "restart all other routers with --password-file instead",
            router_option="--password-file",
        )
    peers = _resolve_peers(controller, call, "peer")
    cluster = call.text_argument("cluster")
    if cluster is not None:
        peers.update(_cluster_hosts(clusters, cluster))
    elif not peers:
        raise LocalError("specify the peers or the cluster to revoke")
    return await _replace_password(controller, clusters, call, peers, cluster)


@_api.route(
    "POST",
    "/password/rotate",
    "Rotate the password",
    "the remaining, awaited, offline and unconfirmed hosts",
    _KEEP,
    _DRY_RUN,
    timeout_s=WAIT_DEADLINE_S,
)
async def _rotate_password(
    controller: RevocationController | None, clusters: JoinedClusterOperations | None, call: ApiCall
) -> ApiReply:
    if controller is None:
        raise NotFound(_NO_PASSWORD, router_option="--password-file")
    return await _replace_password(controller, clusters, call, set(), None)


async def _replace_password(
    controller: RevocationController,
    clusters: JoinedClusterOperations | None,
    call: ApiCall,
    peers: set[PeerName],
    cluster: str | None,
) -> ApiReply:
    """Revoke `peers`, which may be none, and remove `cluster` from the network."""
    keep = _resolve_peers(controller, call, "keep") or None
    departed = set() if clusters is None else clusters.departed_hosts()  # before the revocation evicts them
    rows = [] if clusters is None else clusters.reports()
    if call.bool_argument("dry_run"):
        report = controller.plan_revocation(peers, keep)
    else:
        report = await controller.revoke(peers, keep)
        if clusters is not None and any(row["Name"] == cluster and row["State"] != LEFT for row in clusters.reports()):
            await clusters.remove_cluster(cluster)
    report["Offline"] = [host for host in report["Offline"] if host["Name"] not in departed]
    report["Excluded"] = [host for host in report.get("Excluded", ()) if host["Name"] not in departed]
    report["UnreachableClusters"] = [
        row["Name"] for row in rows if row["State"] == UNREACHABLE and row["Name"] != cluster and (peers or cluster)
    ]
    return ApiReply(render_revocation(report), report)


@_password_api.route("GET", "/password", "Read the password in use", "the password, which is a secret")
async def _read_password(controller: RevocationController | None, _call: ApiCall) -> ApiReply:
    if controller is None:
        raise NotFound(_NO_PASSWORD, router_option="--password-file")
    return ApiReply(controller.accepted_passwords[0], {"password": controller.accepted_passwords[0]})


@_password_api.route(
    "POST",
    "/password/check",
    "Check whether a password is revoked",
    "whether a revocation has retired the password",
    ArgumentSpec("password", ArgumentType.TEXT, "The password to check.", "secret"),
)
async def _check_password(controller: RevocationController | None, call: ApiCall) -> ApiReply:
    password = call.text_argument("password")
    if not password:
        raise LocalError("specify the password to check")
    is_revoked = controller is not None and await controller.is_password_revoked(password)
    return ApiReply("revoked\n" if is_revoked else "not revoked\n", {"revoked": is_revoked})


@_invitation_api.route(
    "GET", "/invite", "List the open invitations of this host", "the ID and the remaining lifetime of each invitation"
)
async def _list_invitations(invitations: InvitationStore, _call: ApiCall) -> ApiReply:
    rows: list[UnusedInvitation] = [
        {"id": id_, "valid_s": round(valid_s)}
        for id_, valid_s in invitations.remaining_s_by_id(trio.current_time()).items()
    ]
    return ApiReply(render_invitations(rows), rows)


@_invitation_api.route("DELETE", "/invite", "Revoke all open invitations of this host", "nothing")
@_invitation_api.route("DELETE", "/invite/{invitation}", "Revoke an open invitation", "nothing")
async def _revoke_invitations(invitations: InvitationStore, call: ApiCall) -> ApiReply:
    id_ = call.path_parameters.get("invitation")
    if id_ is None:
        invitations.revoke_all()
    elif not invitations.revoke(id_, trio.current_time()):
        raise NotFound("this host has no open invitation with that ID; `weave invitations ls` lists the IDs")
    return DONE


def api_operations(
    controller: RevocationController | None, invitations: InvitationStore, clusters: JoinedClusterOperations | None
) -> tuple[Operation, ...]:
    """Return the API operations of this feature. `controller` is None on a router without a password."""
    return (*_api.bind(controller, clusters), *_password_api.bind(controller), *_invitation_api.bind(invitations))
