"""Sync the desired interfaces of local pods to the router, and update the pods' network-status annotations.

    NetworkAttachmentDefinitions ──┐
    local pods, namespaces ────────┴──> a document for each pod ──> the router (CNI ADD waits for the document)
    the router's interfaces ──> the pod's network-status annotation

A document also has the labels of the pod and of its namespace. There is no debounce, because the kubelet is already
starting the pod. While the API server is unreachable, the router keeps the documents that it last received.
"""

import json
import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path

import trio

from weave.cni.network_files import find_cni_config, read_cni_configs
from weave.cni.selections import MAIN_INTERFACE
from weave.kube import limits
from weave.kube.client import KubeClient
from weave.kube.delta import Document, build_router_sync_messages
from weave.kube.failure import CONFLICT, DENIED, NOT_FOUND, ApiFailure
from weave.kube.informer import Informer, identity_parser
from weave.kube.networks.plans import (
    NetworkDefinitions,
    add_pod_and_namespace_labels,
    desired_pod_interfaces_json,
    has_networks_annotation,
)
from weave.kube.node.clients import RouterClient
from weave.kube.node.options import NodeOptions
from weave.kube.resource import (
    CUSTOM_RESOURCE_DEFINITIONS,
    NAMESPACES,
    NETWORK_DEFINITIONS,
    PODS,
    Object,
    as_list,
    as_mapping,
    as_text,
    metadata,
)
from weave.kube.watch import list_and_watch, retry_until_done
from weave.model.containers.labels import POD_NAME, POD_NAMESPACE
from weave.system.reconciler import Reconciler

MULTUS_DIRECTORY = Path("/etc/cni/multus/net.d")
"""Multus searches this directory for the configuration of a definition that has no `spec.config`."""
SERVED_S = 1.0
"""The API server serves a new CRD about this long after its creation."""
SERVED_ATTEMPTS = 10
_SCHEMA = {
    "type": "object",
    "description": "A network that pods can select by the annotation k8s.v1.cni.cncf.io/networks.",
    "properties": {
        "apiVersion": {"type": "string"},
        "kind": {"type": "string"},
        "metadata": {"type": "object"},
        "spec": {
            "type": "object",
            "properties": {
                "config": {
                    "type": "string",
                    "description": "The CNI configuration: JSON with one plugin, or a list of plugins.",
                }
            },
        },
    },
}
CRD = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": f"{NETWORK_DEFINITIONS.plural}.{NETWORK_DEFINITIONS.group}"},
    "spec": {
        "group": NETWORK_DEFINITIONS.group,
        "scope": "Namespaced",
        "names": {
            "plural": NETWORK_DEFINITIONS.plural,
            "singular": "network-attachment-definition",
            "kind": NETWORK_DEFINITIONS.kind,
            "shortNames": ["net-attach-def"],
        },
        "versions": [
            {
                "name": NETWORK_DEFINITIONS.version,
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": _SCHEMA},
            }
        ],
    },
}
STATUS = "k8s.v1.cni.cncf.io/network-status"
WEAVE_NETWORK = "weave"
Row = Mapping[str, object]


def network_status(
    attachments: Iterable[object], secondary_interfaces: Iterable[object], documents: Mapping[str, Mapping[str, object]]
) -> dict[str, str]:
    """Return the network-status annotation of each pod, keyed by namespace and name.

    `attachments` are the weave interfaces and `secondary_interfaces` the interfaces of other plugins, as the router
    lists them. `documents` has each pod's desired interfaces. A pod is omitted until all its desired interfaces exist.
    """
    by_pod: dict[str, dict[str, Row]] = {}
    for attachment in map(as_mapping, attachments):
        labels = as_mapping(attachment.get("labels"))
        pod = f"{as_text(labels.get(POD_NAMESPACE))}/{as_text(labels.get(POD_NAME))}"
        by_pod.setdefault(pod, {})[as_text(attachment.get("interface"))] = _network_status_entry(
            WEAVE_NETWORK, attachment
        )
    for attachment in map(as_mapping, secondary_interfaces):
        by_pod.setdefault(as_text(attachment.get("pod")), {})[as_text(attachment.get("interface"))] = (
            _network_status_entry(as_text(attachment.get("network")), attachment)
        )
    return {
        pod: json.dumps([rows[name] for name in sorted(rows, key=MAIN_INTERFACE.__ne__)])
        for pod, rows in by_pod.items()
        if len(pod) > 1 and rows.keys() >= _requested_interface_names(documents.get(pod, {}))
    }


def _requested_interface_names(document: Mapping[str, object]) -> set[str]:
    return {as_text(as_mapping(interface).get("interface")) for interface in as_list(document.get("interfaces"))}


def _network_status_entry(network: str, attachment: Row) -> Row:
    interface = as_text(attachment.get("interface"))
    addresses = [as_text(address).partition("/")[0] for address in as_list(attachment.get("addresses"))]
    mac = {"mac": attachment["mac"]} if attachment.get("mac") else {}
    is_main = {"default": True} if interface == MAIN_INTERFACE else {}
    return {"name": network, "interface": interface, "ips": addresses, **mac, **is_main, "dns": {}}


def network_status_annotation(pod: object) -> str:
    """Return a pod's current network-status annotation."""
    return as_text(as_mapping(metadata(pod).get("annotations")).get(STATUS))


def network_status_patch(status: str) -> dict[str, object]:
    """Return the patch that sets a pod's network-status annotation."""
    return {"metadata": {"annotations": {STATUS: status}}}


def pods_with_stale_status(pods: Mapping[str, object], statuses: Mapping[str, str]) -> Sequence[str]:
    """Return the pods whose network-status annotation is missing or outdated, sorted."""
    return [
        key for key in sorted(pods.keys() & statuses.keys()) if network_status_annotation(pods[key]) != statuses[key]
    ]


async def create_crd(client: KubeClient) -> None:
    """Create the NetworkAttachmentDefinition CRD if it is missing and RBAC allows it; wait until the CRD is served.

    Multus installs the same CRD, so both can use the same objects. The CRD is not in weave's manifest, because
    `kubectl delete -f` would then delete all NetworkAttachmentDefinitions.
    """
    if await _is_crd_served(client):
        return
    try:
        with trio.fail_after(limits.REQUEST_DEADLINE_S):
            await client.create(CUSTOM_RESOURCE_DEFINITIONS.path(), CRD)
    except ApiFailure as failure:
        if failure.status in DENIED:
            return
        if failure.status != CONFLICT:  # a conflict means that another agent created the CRD
            raise
    for _ in range(SERVED_ATTEMPTS):
        if await _is_crd_served(client):
            return
        await trio.sleep(SERVED_S)


async def _is_crd_served(client: KubeClient) -> bool:
    try:
        with trio.fail_after(limits.REQUEST_DEADLINE_S):
            await client.get(f"{NETWORK_DEFINITIONS.path()}?limit=1")
    except ApiFailure as failure:
        if failure.status != NOT_FOUND:
            raise
        return False
    return True


class SecondaryNetworkController:
    """The controller for the secondary networks of the local pods."""

    def __init__(
        self,
        options: NodeOptions,
        client: KubeClient,
        router: RouterClient,
        rng: random.Random,
        pods: Informer[Object],
        report_problems: Callable[[], Mapping[str, object]],
    ) -> None:
        """`report_problems` returns the keys of `POST /pods` from which the router derives its findings."""
        self._options = options
        self._client = client
        self._router = router
        self._rng = rng
        self._pods = pods
        self._report_problems = report_problems
        self._attachment_definitions = Informer(identity_parser)
        self._namespaces = Informer(identity_parser)
        self._pods_sent_to_router: dict[str, Document] | None = None
        """The documents that the router has; None if it needs a full sync."""
        self._interface_reconciler = Reconciler(
            "pod-interfaces",
            self._sync,
            resync_s=limits.POLL_ROUTER_S,
            impact="cannot sync the interfaces of pods to the router",
        )
        self._status_reconciler = Reconciler(
            "network-status",
            self._annotate_pods,
            max_backoff_s=limits.DENIED_RETRY_S,
            impact="cannot update the network-status annotation of pods",
        )
        """A separate loop, so that a hanging API server does not delay the sync to the router."""
        for informer in (self._pods, self._attachment_definitions, self._namespaces):
            informer.subscribe(lambda _: self._interface_reconciler.trigger())

    async def run(self) -> None:
        """Sync the local pods' desired interfaces to the router and update their network status, until cancelled."""
        watch = partial(list_and_watch, self._client, rng=self._rng)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._interface_reconciler.run)
            nursery.start_soon(watch, NAMESPACES, self._namespaces.apply)
            if self._options.has_secondary_networks:
                nursery.start_soon(self._status_reconciler.run)
                await retry_until_done(
                    "network-crd",
                    partial(create_crd, self._client),
                    impact="cannot create the NetworkAttachmentDefinition CRD",
                )
                await watch(NETWORK_DEFINITIONS, self._attachment_definitions.apply, may_be_absent=True)

    async def _sync(self) -> None:
        if not (self._pods.is_synced and self._namespaces.is_synced):
            return
        if self._pods_sent_to_router is None and not await self._router.is_ready():
            return
        definitions = NetworkDefinitions(
            self._attachment_definitions.snapshot(),
            self._options.shared_k8s_namespaces,
            self._namespaces.snapshot(),
            partial(find_cni_config, MULTUS_DIRECTORY),
        )
        desired = await trio.to_thread.run_sync(
            partial(
                self._build_pods_json,
                self._pods.snapshot(),
                definitions,
                has_definitions=self._attachment_definitions.is_synced,
            )
        )
        sent, self._pods_sent_to_router = (
            self._pods_sent_to_router,
            None,
        )  # if this pass fails halfway, the next pass does a full sync
        for message in list(build_router_sync_messages(desired, sent)) or [{}]:
            is_complete = await self._router.send_pod_interfaces({**message, **self._report_problems(), "used": True})
        if is_complete:
            self._pods_sent_to_router = desired
        elif sent is not None:  # the router has restarted
            self._interface_reconciler.trigger()

    def _build_pods_json(
        self, pods: Mapping[str, Object], definitions: NetworkDefinitions, *, has_definitions: bool
    ) -> dict[str, Document]:
        """Return each pod's desired interfaces and labels. This method reads files, so it can block.

        A pod is omitted until the agent has cached its Namespace and, if the pod selects networks, the
        NetworkAttachmentDefinitions. An omitted pod does not start.
        """
        has_networks = self._options.has_secondary_networks and not has_multus(self._options.cni_conf)
        return {
            key: add_pod_and_namespace_labels(
                desired_pod_interfaces_json(pod, definitions, has_networks=has_networks), pod, namespace
            )
            for key, pod in pods.items()
            if (namespace := definitions.namespaces.get(key.partition("/")[0])) is not None
            and (has_definitions or not has_networks or not has_networks_annotation(pod))
        }

    async def _annotate_pods(self) -> None:
        pods = {key: pod for key, pod in self._pods.snapshot().items() if has_networks_annotation(pod)}
        if pods and (sent := self._pods_sent_to_router) is not None and not has_multus(self._options.cni_conf):
            statuses = network_status(await self._router.attachments(), await self._router.secondary_interfaces(), sent)
            for key in pods_with_stale_status(pods, statuses):
                await self._patch_network_status(key, statuses[key])
        self._status_reconciler.trigger_at(trio.current_time() + limits.POLL_ROUTER_S)

    async def _patch_network_status(self, key: str, status: str) -> None:
        namespace, _, name = key.partition("/")
        try:
            with trio.fail_after(limits.REQUEST_DEADLINE_S):
                await self._client.patch(PODS.path(namespace, name, "status"), network_status_patch(status))
        except ApiFailure as failure:
            if failure.status != NOT_FOUND:
                raise


def has_multus(directory: Path) -> bool:
    """Return whether Multus is configured on this node. Multus then calls weave to create secondary interfaces."""
    for top in read_cni_configs(directory):
        plugins = top.values.get("plugins")
        for plugin in [top.values, *(plugins if isinstance(plugins, list) else [])]:
            if isinstance(plugin, dict) and str(plugin.get("type")).startswith("multus"):
                return True
    return False
