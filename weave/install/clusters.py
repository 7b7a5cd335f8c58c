"""The steps of `weave cluster join`: identify the local cluster, redeem the token, and derive the router's options."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from weave.api.clusters import LEFT
from weave.api.report import Report
from weave.config.clusters import parse_cluster_peers
from weave.config.options import DEFAULT_CONTROL_PORT, DEFAULT_DNS_DOMAIN, DEFAULT_VXLAN_PORT
from weave.config.settings import parse_settings
from weave.errors import EnvironmentFailure, LocalError
from weave.install import joining, validation
from weave.install.layout import render_password_file
from weave.mesh.handshake.hello import Hello
from weave.mesh.handshake.reasons import HandshakeRefused, Refusal, RefusalReason
from weave.mesh.keys.invitations import JOINING_PEER, JoinSettings
from weave.model.addresses import IPNetwork, parse_network
from weave.model.clusters import CLUSTER, CLUSTER_ID, FREE_RANGES, JOIN_VERSION, Cluster, check_cluster_name
from weave.system.text_files import replace_file
from weave.wire import Plain

__all__ = [
    "ClusterJoinRequest",
    "JoinSettings",
    "check_joined_cluster_options",
    "cluster_options",
    "find_inviting_cluster_if_removed",
    "format_cluster_ranges",
    "join_request",
    "option_mismatch_warnings",
    "parse_ranges",
    "redeem_invitation",
    "require_ranges",
    "save_password",
]

RANGE_ATTEMPTS = 3
"""Sites that join at the same time are offered the same range. Each site that is refused asks again."""

_SAME_IN_ALL_CLUSTERS = {
    "--dns-domain": (DEFAULT_DNS_DOMAIN, "names do not resolve between the clusters"),
    "--vxlan-port": (str(DEFAULT_VXLAN_PORT), "traffic between the clusters uses the sleeve"),
}
"""For each option: its default, and the consequence of different values."""


@dataclass(frozen=True, slots=True)
class ClusterJoinRequest:
    """The cluster that asks to join, and the hosts through which it joins."""

    local_cluster: Cluster
    peer_hosts: tuple[str, ...]
    """The first host has issued the token."""
    registry_entry_version: int = 0
    """The version of the cluster's registry entry, if the cluster has been in a network before."""
    has_password: bool = False
    local_peer_name: str = ""
    """The peer name of the local router; empty if the router is not running."""
    cluster_id: str = ""
    """The cluster's ID, if the cluster has joined before and may need a new password."""
    uses_inviter_offered_range: bool = False
    """Whether this is a new site, which takes the range that the inviting host offers."""


Validator = Callable[[ClusterJoinRequest, JoinSettings], None]
"""Raises `LocalError` if the router would refuse the options that result from a join."""


def join_request(
    hosts: Sequence[str], name: str | None, ranges: str | None, report: Report | None
) -> ClusterJoinRequest:
    """Build the request to join a network from the command's arguments and the local router's status report.

    `report` is None if the router is not running. Raise `LocalError` if the arguments are invalid, incomplete, or
    contradict the report.
    """
    rows = [] if report is None else report.get("Clusters", [])
    if rows and name not in (None, rows[0]["Name"]):
        raise LocalError(
            f"this host is in the cluster {rows[0]['Name']}, not {name}; omit --name, or first rename the "
            "cluster with --cluster-name"
        )
    name = rows[0]["Name"] if rows else name
    if name is None:
        raise LocalError("this cluster has no name yet; choose one with --name")
    cluster = Cluster(check_cluster_name(name), () if ranges is None else parse_ranges(ranges))
    peers = parse_cluster_peers(",".join(hosts), cluster, DEFAULT_CONTROL_PORT)
    if report is None:
        return ClusterJoinRequest(cluster, peers, uses_inviter_offered_range=ranges is None)
    if ranges is not None:
        require_ranges(cluster.ranges, report)
    return ClusterJoinRequest(
        replace(cluster, ranges=cluster.ranges or _ipam_ranges_in_use(report)),
        peers,
        rows[0]["Version"] if rows else 0,
        report["Router"]["Encryption"] and not report["Router"].get("MembersOnly"),
        report["Router"]["Name"],
        rows[0].get("ID", "") if len(rows) > 1 else "",
    )


def parse_ranges(text: str) -> tuple[IPNetwork, ...]:
    """Parse the value of `--ipalloc-range`; raise `LocalError` if it is invalid."""
    return parse_settings([f"--ipalloc-range={text}"], {}).ipalloc_range


def require_ranges(ranges: Sequence[IPNetwork], report: Report) -> None:
    """Raise `LocalError` unless `ranges` include the ranges that the running router uses."""
    used = _ipam_ranges_in_use(report)
    if not set(ranges).issuperset(used):
        raise LocalError(
            f"this cluster uses the range {','.join(map(str, used))}; to change the range, run "
            "`weave reset` on all its hosts, which detaches their containers"
        )


def _ipam_ranges_in_use(report: Report) -> tuple[IPNetwork, ...]:
    return tuple(parse_network(ring["Range"]) for ring in (report["IPAM"], report["IPAM6"]) if ring is not None)


def redeem_invitation(
    request: ClusterJoinRequest, token: str, validate: Validator
) -> tuple[ClusterJoinRequest, JoinSettings]:
    """Redeem the invitation token, which registers this cluster; return the final request and the network's settings.

    If `validate` raises `LocalError` for the inviting host's options, or if either host refuses the handshake, the
    token stays valid.
    """
    if request.uses_inviter_offered_range:
        request, network = _redeem_with_offered_range(request, token, validate)
    else:
        network = _fetch_settings(request, token, validate)
    if request.has_password and not network.password:
        raise LocalError(
            f"the network of {request.peer_hosts[0]} has no password, so joining would turn off this cluster's "
            f"encryption; set a password there, run `weave cluster leave {request.local_cluster.name}` there, "
            "and join again"
        )
    validate(request, network)
    return request, network


def _redeem_with_offered_range(
    request: ClusterJoinRequest, token: str, validate: Validator, attempts: int = RANGE_ATTEMPTS
) -> tuple[ClusterJoinRequest, JoinSettings]:
    cluster = replace(request.local_cluster, ranges=_fetch_offered_ipam_ranges(request.peer_hosts[0], token))
    request = replace(request, local_cluster=cluster)
    try:
        return request, _fetch_settings(request, token, validate)
    except LocalError as exc:
        refusal = exc.__cause__
        if attempts == 1 or not (
            isinstance(refusal, HandshakeRefused) and refusal.reason is RefusalReason.CLUSTER_CONFLICT
        ):
            raise
    return _redeem_with_offered_range(request, token, validate, attempts - 1)


def _fetch_settings(request: ClusterJoinRequest, token: str, validate: Validator) -> JoinSettings:
    def check(hello: Hello) -> RefusalReason | Refusal | None:
        if CLUSTER not in hello.features:
            return RefusalReason.NO_CLUSTER
        return joining.make_settings_validator(lambda preview: validate(request, preview))(hello)

    features: dict[str, Plain] = {
        CLUSTER: str(request.local_cluster),
        JOIN_VERSION: request.registry_entry_version,
        JOINING_PEER: request.local_peer_name,
    }
    if request.cluster_id:
        features[CLUSTER_ID] = request.cluster_id
    return joining.fetch_settings(request.peer_hosts[0], token, features, check)


def _fetch_offered_ipam_ranges(host: str, token: str) -> tuple[IPNetwork, ...]:
    """Return the free ranges in the inviting host's hello. The handshake is cancelled, so the token stays valid."""
    offer = joining.fetch_hello(host, token).features.get(FREE_RANGES)
    if not isinstance(offer, str):
        raise LocalError(
            f"{host} offers no range: it has no open invitation (a router restart ends all invitations); "
            "run `weave cluster invite` there again, or specify the range with --ipalloc-range"
        )
    if not offer:
        raise LocalError(f"the --network-range of {host} has no free range; enlarge it in all clusters")
    return parse_ranges(offer)


def check_joined_cluster_options(request: ClusterJoinRequest, network: JoinSettings) -> None:
    """Raise `LocalError` if a router that is not a systemd service would refuse the options of the joined cluster."""
    options = {"--ipalloc-range": format_cluster_ranges(request.local_cluster), **cluster_options(request, network)}
    validation.check_no_host_network_overlap(
        parse_settings([f"{name}={value}" for name, value in options.items()], {}),
        is_new_range=not request.local_peer_name,
        is_new_network=not request.registry_entry_version,
    )


def format_cluster_ranges(cluster: Cluster) -> str:
    """Return a cluster's ranges as the value of `--ipalloc-range`."""
    return ",".join(map(str, cluster.ranges)) or "none"


def find_inviting_cluster_if_removed(report: Report, network: JoinSettings) -> Cluster | None:
    """Return the inviting cluster if the local router lists its name as having left; otherwise None."""
    name = network.shared_options.get("--cluster-name")
    if not any(row["Name"] == name and row["State"] == LEFT and "ID" in row for row in report.get("Clusters", ())):
        return None
    return parse_settings([f"{option}={value}" for option, value in network.shared_options.items()], {}).cluster


def cluster_options(request: ClusterJoinRequest, network: JoinSettings) -> dict[str, str]:
    """Return the options that every router of the joining cluster needs.

    Raise `LocalError` if the inviting host sent no `--network-range`.
    """
    if "--network-range" not in network.shared_options:
        raise LocalError(f"{request.peer_hosts[0]} sent no --network-range; restart its router with that option")
    return {
        "--cluster-name": request.local_cluster.name,
        "--network-range": network.shared_options["--network-range"],
        "--cluster-peer": ",".join(request.peer_hosts),
    }


def option_mismatch_warnings(local_options: Mapping[str, str], network: JoinSettings) -> list[str]:
    """Return a warning for each option that should be the same in all clusters, but differs in the inviting one."""
    return [
        f"the other cluster uses {name} {wanted}; unless this cluster does too, {consequence}"
        for name, (default, consequence) in _SAME_IN_ALL_CLUSTERS.items()
        if (wanted := network.shared_options.get(name, default)).rstrip(".")
        != local_options.get(name, default).rstrip(".")
    ]


def save_password(path: Path, password: str) -> None:
    """Write a password file that only its owner can read."""
    try:
        replace_file(path, [render_password_file(password, "cluster join")], 0o600)
    except OSError as exc:
        raise EnvironmentFailure(f"cannot write the password to {path}: {exc.strerror}") from exc
