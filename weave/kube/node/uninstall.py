"""Clean up after weave's DaemonSet is deleted. Helm's post-delete hooks and `deploy/uninstall.yaml` run these commands.

    DaemonSet weave-uninstall   `weave-kube uninstall-node`   host firewall rules, CNI configuration
    Job weave-uninstall         `weave-kube uninstall`        external IPs of services, CoreDNS stub zone

Running pods keep their connections, and a new installation resumes with the same IPs. With `--purge`, the commands also
remove the datapath and all state. Both commands refuse to run while the DaemonSet weave-net exists.
"""

import logging
from collections.abc import Awaitable, Callable
from functools import partial

import trio

from weave.errors import EnvironmentFailure, LocalError
from weave.kube import limits
from weave.kube.client import KubeClient
from weave.kube.config_map import SingleKeyConfigMap
from weave.kube.loadbalancers import record
from weave.kube.loadbalancers.requests import status_addresses
from weave.kube.loadbalancers.statuses import load_balancer_status_patch
from weave.kube.names.corefile import StubZone
from weave.kube.names.stub_zone import DAEMON_SET_NAME, StubZoneEditor
from weave.kube.node.cni import cni_install
from weave.kube.node.options import NodeOptions
from weave.kube.node.record import registry
from weave.kube.node.record.registration import run_python_module, wipe_router
from weave.kube.resource import CONFIG_MAPS, DAEMON_SETS, SERVICES, as_mapping, metadata
from weave.kube.watch import retry_until_done
from weave.logs import fields

log = logging.getLogger("weave.kube")

NAME = "weave-uninstall"
"""The name of the DaemonSet that runs `uninstall-node`."""


async def uninstall_node(options: NodeOptions, client: KubeClient) -> None:
    """Clean up this node. Retry until the DaemonSet weave-net is deleted and the router has stopped."""
    await retry_until_done(
        "uninstall", partial(_remove_weave_from_node, options, client), impact="cannot clean up this node yet"
    )
    log.info("removed weave from this node", extra=fields(node=options.node, purged=options.purge))


async def uninstall_cluster(options: NodeOptions, client: KubeClient) -> None:
    """Wait until `uninstall-node` has finished on all nodes, then clean up the cluster-wide objects.

    If a node does not finish in time, still clean up the cluster, and then raise `EnvironmentFailure`.
    """
    nodes_error = await _retry(partial(_require_nodes_uninstalled, options.namespace, client), limits.UNINSTALL_NODES_S)
    cluster_error = await _retry(partial(_remove_cluster_resources, options, client), limits.UNINSTALL_CLUSTER_S)
    if cluster_error or nodes_error:
        raise EnvironmentFailure(f"the uninstall is incomplete: {cluster_error or nodes_error}")
    log.info("removed weave from the cluster", extra=fields(purged=options.purge))


async def _retry(action: Callable[[], Awaitable[None]], deadline_s: float) -> str:
    """Retry an action until it succeeds or the deadline passes; return the last error, or "" after a success."""
    errors = [f"the API server did not respond within {deadline_s:g} s"]

    async def attempt() -> None:
        try:
            await action()
        except (EnvironmentFailure, LocalError) as exc:
            errors[0] = str(exc)
            raise

    with trio.move_on_after(deadline_s):
        await retry_until_done("uninstall", attempt, impact="the uninstall is not complete yet")
        return ""
    return errors[0]


async def _require_daemonset_deleted(namespace: str, client: KubeClient) -> None:
    with trio.fail_after(limits.REQUEST_DEADLINE_S):
        if await client.get_or_none(DAEMON_SETS.path(namespace, DAEMON_SET_NAME)) is not None:
            raise LocalError(
                "cannot clean up while weave is still installed; first run: "
                f"kubectl -n {namespace} delete daemonset {DAEMON_SET_NAME}"
            )


async def _remove_weave_from_node(options: NodeOptions, client: KubeClient) -> None:
    await _require_daemonset_deleted(options.namespace, client)
    await run_python_module(["weave.router.uninstall"])
    paths = cni_install.CniPaths(options.cni_source, options.cni_bin, options.cni_conf)
    if options.purge:
        cni_install.purge(paths)
        await wipe_router(options)
        await run_python_module(["weave.npc", "--wipe"])  # last, so that no pod is ever connected without policy
    else:
        cni_install.remove_configuration(paths)


async def _require_nodes_uninstalled(namespace: str, client: KubeClient) -> None:
    """Raise `EnvironmentFailure` unless `uninstall-node` has finished on every node."""
    status = as_mapping((await client.get(DAEMON_SETS.path(namespace, NAME))).get("status"))
    done = status.get("numberReady")
    nodes = status.get("desiredNumberScheduled")
    if not status.get("observedGeneration") or done != nodes:
        raise EnvironmentFailure(
            f"weave was removed from only {done} of {nodes} nodes; to find the other nodes, run: "
            f"kubectl -n {namespace} get pods -l name={NAME} -o wide"
        )


async def _remove_cluster_resources(options: NodeOptions, client: KubeClient) -> None:
    await _require_daemonset_deleted(options.namespace, client)
    if options.clears_external_ips:
        await _clear_external_ips(options.namespace, client)
    names = options.dns
    if names.is_enabled and names.has_stub_zone and names.addresses:
        await StubZoneEditor(client, StubZone(names.domain, options.pod_ranges, names.addresses)).remove()
    for name in (registry.NAME, record.NAME) if options.purge else ():
        await client.delete_if_present(CONFIG_MAPS.path(options.namespace, name))


async def _clear_external_ips(namespace: str, client: KubeClient) -> None:
    """Remove weave's external IPs from the status of each service. Keep the IPs of other load balancers."""
    stored = await SingleKeyConfigMap(client, namespace, record.NAME, record.KEY).read()
    for key, assignment in record.decode_allocations(stored.content).items():
        service_namespace, _, name = key.partition("/")
        service = await client.get_or_none(SERVICES.path(service_namespace, name))
        if service is None or metadata(service).get("uid") != assignment.service_uid:
            continue
        present = status_addresses(service)
        kept = tuple(address for address in present if address not in assignment.addresses)
        if kept != present:
            await client.patch(
                SERVICES.path(service_namespace, name, "status"), load_balancer_status_patch(service, kept)
            )
