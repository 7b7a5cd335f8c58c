"""The steps of `weave cluster join`: identify the local cluster, redeem the token, and derive the router's options."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from weave.addresses import parse_network
from weave.api.report import Report
from weave.clusters import CLUSTER, JOIN_VERSION, Cluster, check_cluster_name
from weave.config.clusters import parse_cluster_peers
from weave.config.options import DEFAULT_CONTROL_PORT, DEFAULT_DNS_DOMAIN, DEFAULT_VXLAN_PORT
from weave.config.settings import parse_settings
from weave.errors import EnvironmentFailure, LocalError
from weave.install import joining
from weave.install.layout import password_text
from weave.mesh.handshake.hello import Hello
from weave.mesh.handshake.reasons import Reason
from weave.mesh.invitations import JOINING_PEER, JoinSettings
from weave.system.text_files import replace_file

__all__ = [
    "JoinRequest",
    "JoinSettings",
    "cluster_options",
    "join_request",
    "option_warnings",
    "redeem",
    "save_password",
]

_PASSWORD_COMMENT = "# Made by `weave cluster join`. The first line is the password."  # noqa: S105 - no secret
_SAME_IN_ALL_CLUSTERS = {
    "--dns-domain": (DEFAULT_DNS_DOMAIN, "names do not resolve between the clusters"),
    "--vxlan-port": (str(DEFAULT_VXLAN_PORT), "traffic between the clusters uses the sleeve"),
}
"""For each option: its default, and the consequence of different values."""


@dataclass(frozen=True, slots=True)
class JoinRequest:
    """The cluster that asks to join, and the hosts through which it joins."""

    cluster: Cluster
    hosts: tuple[str, ...]
    """The first host has issued the token."""
    version: int = 0
    """The version of the cluster's registry entry, if the cluster has been in a network before."""
    has_password: bool = False
    peer: str = ""
    """The peer name of the local router; empty if the router is not running."""


def join_request(hosts: Sequence[str], name: str | None, ranges: str | None, report: Report | None) -> JoinRequest:
    """Build the request to join a network from the command's arguments and the local router's status report.

    `report` is None if the router is not running. Raise `LocalError` if the arguments are invalid, incomplete, or
    contradict the report.
    """
    given = None if ranges is None else parse_settings([f"--ipalloc-range={ranges}"], {}).ipalloc_range
    local = next(iter(report.get("Clusters", ())), None) if report is not None else None
    if local is not None and name not in (None, local["Name"]):
        raise LocalError(f"this host is in the cluster {local['Name']}, not {name}; omit --name")
    name = name if local is None else local["Name"]
    if name is None:
        raise LocalError("this cluster has no name yet; choose one with --name")
    used = (
        given
        if report is None
        else tuple(parse_network(ring["Range"]) for ring in (report["IPAM"], report["IPAM6"]) if ring is not None)
    )
    if used is None:
        raise LocalError(
            "the router is not running; start it, or specify the range of a new cluster with --ipalloc-range"
        )
    if given not in (None, used):
        raise LocalError(
            f"this cluster uses the range {','.join(map(str, used)) or 'none'}; to change the range, run "
            "`weave reset` on all its hosts, which detaches their containers"
        )
    cluster = Cluster(check_cluster_name(name), used)
    return JoinRequest(
        cluster,
        parse_cluster_peers(",".join(hosts), cluster, DEFAULT_CONTROL_PORT),
        0 if local is None else local["Version"],
        report is not None and report["Router"]["Encryption"],
        "" if report is None else report["Router"]["Name"],
    )


def redeem(request: JoinRequest, token: str) -> JoinSettings:
    """Redeem the invitation token: register this cluster with the inviting host, and return the network's settings.

    If either host refuses the handshake, the token stays valid.
    """
    network = joining.fetch_settings(
        request.hosts[0],
        token,
        {CLUSTER: str(request.cluster), JOIN_VERSION: request.version, JOINING_PEER: request.peer},
        _require_cluster,
    )
    if request.has_password and not network.password:
        raise LocalError(
            f"the network of {request.hosts[0]} has no password, so joining would turn off this cluster's "
            f"encryption; set a password there, run `weave cluster leave {request.cluster.name}` there, "
            "and join again"
        )
    return network


def _require_cluster(hello: Hello) -> Reason | None:
    return None if CLUSTER in hello.features else Reason.NO_CLUSTER


def cluster_options(request: JoinRequest, network: JoinSettings) -> dict[str, str]:
    """Return the options that every router of the joining cluster needs.

    Raise `LocalError` if the inviting host sent no `--network-range`.
    """
    if "--network-range" not in network.options:
        raise LocalError(f"{request.hosts[0]} sent no --network-range; restart its router with that option")
    return {
        "--cluster-name": request.cluster.name,
        "--network-range": network.options["--network-range"],
        "--cluster-peer": ",".join(request.hosts),
    }


def option_warnings(local_options: Mapping[str, str], network: JoinSettings) -> list[str]:
    """Return a warning for each option that should be the same in all clusters, but differs in the inviting one."""
    return [
        f"the other cluster uses {name} {wanted}; unless this cluster does too, {consequence}"
        for name, (default, consequence) in _SAME_IN_ALL_CLUSTERS.items()
        if (wanted := network.options.get(name, default)).rstrip(".") != local_options.get(name, default).rstrip(".")
    ]


def save_password(path: Path, password: str) -> None:
    """Write a password file that only its owner can read."""
    try:
        replace_file(path, [password_text(password, _PASSWORD_COMMENT)], 0o600)
    except OSError as exc:
        raise EnvironmentFailure(f"cannot write the password to {path}: {exc.strerror}") from exc
