"""Detect pods that bypass weave, and so its network policies.

A container runtime uses only the first CNI configuration of a node, in the order of the file names. A file that another
pod network left behind therefore takes all new pods. Pods that started before weave keep their old network, too.
"""

import logging
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

import trio

from weave.cni.network_files import read_cni_configs_by_file
from weave.kube.informer import Informer
from weave.kube.node.clients import RouterClient
from weave.kube.node.cni.cni_install import CONFLIST
from weave.kube.resource import Object, as_list, as_mapping, as_text, metadata
from weave.logs import fields
from weave.model.containers.labels import POD_NAME, POD_NAMESPACE
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.kube")

GRACE_S = 10.0
"""How long a pod must be unattached. The kubelet updates a pod's status a few seconds after it detaches the pod."""
DEBOUNCE_S = 1.0
"""Lets a burst of pod updates share one request to the router."""
RESYNC_S = 60.0
"""Finds a pod that has lost its interface without a change of its status."""
MAX_REPORTED_PODS = 256
DEFAULT_NETWORK = "v1.multus-cni.io/default-network"
"""The annotation with which a pod selects another network instead of weave."""


def find_overriding_config(directory: Path) -> str:
    """Return the name of the CNI configuration that the runtime uses, if that file bypasses weave; otherwise "".

    The runtime does not skip a file that it cannot parse: it starts no pod. The agent repairs or reports weave's own.
    """
    for name, config in read_cni_configs_by_file(directory):
        calls_weave = name == CONFLIST if config is None else _calls_weave(config.values)
        return "" if calls_weave else name
    return ""


def _calls_weave(config: Mapping[str, object]) -> bool:
    """Return whether a configuration attaches pods to weave.

    A Multus without `delegates` has its default network elsewhere. If that is not weave, its pods are reported.
    """
    for plugin in _plugins(config):
        if as_text(plugin.get("type")).startswith("multus"):
            delegates = as_list(plugin.get("delegates"))
            return not delegates or any(_has_weave_plugin(as_mapping(delegate)) for delegate in delegates)
    return _has_weave_plugin(config)


def _has_weave_plugin(config: Mapping[str, object]) -> bool:
    return any(plugin.get("type") == "weave-net" for plugin in _plugins(config))


def _plugins(config: Mapping[str, object]) -> list[Mapping[str, object]]:
    return [config, *map(as_mapping, as_list(config.get("plugins")))]


def find_unattached_pods(pods: Mapping[str, Object], attachments: Iterable[object]) -> Iterator[str]:
    """Yield the running pods that should have a weave interface, but have none.

    An attachment whose labels the router has lost is matched by its IP.
    """
    attached_pods = set[str]()
    unlabelled_ips = set[str]()
    for attachment in map(as_mapping, attachments):
        labels = as_mapping(attachment.get("labels"))
        if POD_NAME in labels:
            attached_pods.add(f"{labels.get(POD_NAMESPACE)}/{labels[POD_NAME]}")
        else:
            unlabelled_ips.update(as_text(cidr).partition("/")[0] for cidr in as_list(attachment.get("addresses")))
    for key, pod in sorted(pods.items()):
        pod_ip = as_text(as_mapping(pod.get("status")).get("podIP"))
        if pod_ip and _needs_attachment(pod) and key not in attached_pods and pod_ip not in unlabelled_ips:
            yield key


def _needs_attachment(pod: Object) -> bool:
    statuses = as_list(as_mapping(pod.get("status")).get("containerStatuses"))
    return (
        any("running" in as_mapping(as_mapping(status).get("state")) for status in statuses)
        and not as_mapping(pod.get("spec")).get("hostNetwork")
        and "deletionTimestamp" not in metadata(pod)
        and DEFAULT_NETWORK not in as_mapping(metadata(pod).get("annotations"))
    )


class CniMonitor:
    """Tracks the overriding CNI configuration and the unattached pods of this node."""

    def __init__(self, conf_dir: Path, router: RouterClient, pods: Informer[Object]) -> None:
        self._conf_dir = conf_dir
        self._router = router
        self._pods = pods
        self._overriding_config = ""
        self._unattached_since: dict[str, float] = {}
        self._unattached_pods: list[str] = []
        """The pods that have been unattached for `GRACE_S`."""
        self.reconciler = Reconciler(
            "unattached-pods",
            self._check_pods,
            debounce_s=DEBOUNCE_S,
            resync_s=RESYNC_S,
            impact="cannot check that all pods use weave",
        )
        pods.subscribe(lambda _: self.reconciler.trigger())

    def report(self) -> dict[str, object]:
        """Return the keys of `POST /pods` from which the router derives its findings."""
        return {"overridingConfig": self._overriding_config, "unattached": self._unattached_pods[:MAX_REPORTED_PODS]}

    async def check_config(self) -> str:
        """Read the node's CNI configurations again, and return the result of `find_overriding_config`."""
        self._overriding_config = await trio.to_thread.run_sync(find_overriding_config, self._conf_dir)
        return self._overriding_config

    async def _check_pods(self) -> None:
        if not await self._router.is_ready():
            self.reconciler.trigger_at(trio.current_time() + GRACE_S)
            return
        pods = self._pods.snapshot()  # first, because a pod is attached before its status shows an IP
        unattached = [*find_unattached_pods(pods, await self._router.attachments())]
        now = trio.current_time()
        self._unattached_since = {pod: self._unattached_since.get(pod, now) for pod in unattached}
        confirmed = [pod for pod, since in self._unattached_since.items() if now - since >= GRACE_S]
        for pod in sorted({*confirmed} - {*self._unattached_pods}):
            log.error("a pod is not attached to weave, so no network policy applies; delete it", extra=fields(pod=pod))
        self._unattached_pods = confirmed
        if unattached:
            self.reconciler.trigger_at(now + GRACE_S)
