"""Options that the commands of `weave policy` share."""

from collections.abc import Callable
from functools import wraps
from pathlib import Path

import click

from weave.api.client import NotRunning
from weave.cli.policy.manifests import load_snapshot_from_directory
from weave.cli.policy.network_set import fetch_running_snapshot
from weave.npc.policy.model import ClusterSnapshot

DEFAULT_NAMESPACE = "default"
namespace_option = click.option(
    "-n",
    "--namespace",
    metavar="NAME",
    default=DEFAULT_NAMESPACE,
    help="Default namespace for objects in files, and for pods in arguments.",
)
origin_option = click.option(
    "--origin",
    type=click.Choice(["host", "network"]),
    help="Treat the change as an edit of this host's policy files, or of the network's set. Default: the set, unless "
    "it is empty.",
)
since_option = click.option(
    "--since",
    metavar="DURATION",
    default="8d",
    show_default=True,
    help="Time range of recorded flows to use, up to 8d.",
)


def with_cluster_snapshot(function: Callable[..., None]) -> Callable[..., None]:
    """Add the options `--policy-dir` and `--namespace`, and pass the loaded cluster state to the command."""

    @click.option(
        "--policy-dir",
        type=click.Path(path_type=Path),
        metavar="DIR",
        help="Evaluate the manifests in DIR, instead of the policies of the running weave-npc.",
    )
    @namespace_option
    @wraps(function)
    def command(*args: object, policy_dir: Path | None, namespace: str, **options: object) -> None:
        cluster = _fetch_snapshot() if policy_dir is None else load_snapshot_from_directory(policy_dir, namespace)
        function(*args, cluster=cluster, kernel=policy_dir is None, namespace=namespace, **options)

    return command


def _fetch_snapshot() -> ClusterSnapshot:
    try:
        return fetch_running_snapshot(npc_socket_path())
    except NotRunning as exc:
        raise NotRunning(f"{exc}; or give a directory of manifests with --policy-dir") from exc


def npc_socket_path() -> str:
    """Return the path of the policy controller's socket, from the option `--npc-socket` of `weave policy`."""
    path: str = click.get_current_context().meta["npc_socket"]
    return path
