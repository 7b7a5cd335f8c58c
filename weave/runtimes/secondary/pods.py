"""Store the networks that this node's pods select with their annotations. The Kubernetes agent reports them.

The kubelet may start a pod before the agent has reported it, so CNI ADD waits briefly for the agent. A pod that the
agent has not reported does not start, because an annotation may give it an egress IP, a subnet or another interface.
The selections are stored, so a reported pod can restart while the agent or the API server is down. A static pod starts
even if it is unreported, because the API server itself may be a static pod.

A router with a `--cluster-name` also stores the labels of the pods and of their namespaces, to share them with joined
clusters.
"""

import logging
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field

import trio

from store import Store
from store.changes import Change, Delete, Put
from weave.api import codes
from weave.api.diagnosis.findings import THIS_HOST, Finding
from weave.api.diagnosis.ignored_labels import MAX_KEYS, ignored_pod_key_finding
from weave.cni.errors import CniError, ErrorCode
from weave.cni.extra import SecondaryInterfaceSpec, read_secondary_interface
from weave.cni.reading import JsonFields, decode_cni_config, invalid_config_error
from weave.controllers.component import CheckInputs, Component
from weave.controllers.stored_table import document_table
from weave.logs import fields
from weave.model.containers.labels import POD_UID, UNKNOWN_LABELS, Labels, PodLabels, pod_key_of, read_pod_labels

TABLE = "router.pods"
USED = b"used"
"""The state file key whose presence means that an agent reports every pod. All other keys name a pod."""
AGENT_TIMEOUT_S = 3.0
"""How long ADD waits for the agent, which sees a new pod at about the same time as the kubelet."""
LOG_WAIT_S = 0.1
"""The threshold above which a pod's wait for the agent is logged."""
MAX_PODS = 4096
MAX_NAMED_PODS = 5
"""A finding names this many pods, and counts the rest."""
MAX_IGNORED_KEYS = 32
"""The limit on the findings for the ignored labels of a node's pods, which repeat for each replica."""
log = logging.getLogger("weave.cni")


@dataclass(frozen=True, slots=True)
class PodNetworkSelection:
    """The networks that one pod selects with its annotations."""

    uid: str
    interfaces: tuple[SecondaryInterfaceSpec, ...] = ()
    cni_overrides: Mapping[str, object] = field(default_factory=dict, hash=False)
    """The CNI configuration overrides for the weave interface."""
    error: str = ""
    """The reason why the selected networks cannot be used; empty if they can be used."""
    labels: PodLabels = field(default=UNKNOWN_LABELS, hash=False)
    ignored_keys: tuple[str, ...] = ()
    """The labels and annotations that are meant for weave, but have no effect."""


NOTHING = PodNetworkSelection("")


class PodNetworkSelectionStore:
    """Stores the networks that each pod on this node selects with its annotations."""

    def __init__(self, store: Store, node: str = "", *, expects_agent: bool = False) -> None:
        """With `expects_agent`, CNI ADD waits for the agent to report a pod, even if the agent has never connected."""
        self._store = store
        self._node = node
        self._expects_kubernetes_agent = expects_agent
        self._selections_by_pod: dict[str, PodNetworkSelection] = {}
        """The selections, by `namespace/name` of the pod."""
        self._uid_and_labels_by_pod: dict[str, tuple[str, PodLabels]] = {}
        """The UID and the labels of each pod. Unlike a selection, labels apply even if they cannot be stored."""
        self._on_labels_changed: Callable[[], None] | None = None
        self._agent_reports_every_pod = False
        self._is_agent_sync_complete = False
        self._pods_seen_in_full_sync: set[str] = set()
        """The pods that the current full sync has listed so far."""
        self._pods_changed = trio.Event()
        self._agent_findings: list[Finding] = []

    @property
    def component(self) -> Component:
        """Return the startup step that loads the pods' networks from the state file, and the agent's findings."""
        return Component(
            name="networks of pods",
            restore_state=self.load_stored_selections,
            warnings=lambda: [*self._agent_findings, *self._list_ignored_keys()],
            check=CheckInputs(findings=self._list_ignored_keys),
        )

    def _list_ignored_keys(self) -> list[Finding]:
        pairs = ((pod, key) for pod, selection in self._selections_by_pod.items() for key in selection.ignored_keys)
        return [ignored_pod_key_finding(pod, key) for pod, key in sorted(pairs)[:MAX_IGNORED_KEYS]]

    def watch_labels(self, on_changed: Callable[[], None]) -> None:
        """Keep the pod and namespace labels that the Kubernetes agent reports; call `on_changed` when they change."""
        self._on_labels_changed = on_changed

    def labels_of(self, endpoint_labels: Labels) -> PodLabels:
        """Return the labels of an endpoint's pod.

        A pod's name can be reused, so the result is `UNKNOWN_LABELS` unless the stored pod has the endpoint's pod UID.
        """
        uid, labels = self._uid_and_labels_by_pod.get("/".join(pod_key_of(endpoint_labels) or ()), ("", UNKNOWN_LABELS))
        return labels if uid == endpoint_labels.get(POD_UID) else UNKNOWN_LABELS

    async def load_stored_selections(self) -> None:
        """Load from the state file the networks that each pod selects with its annotations."""
        rows = await self._store.read(TABLE)
        self._agent_reports_every_pod = USED in rows
        rows.pop(USED, None)
        self._selections_by_pod |= {pod: selection for pod, (selection, _) in PODS.decode_rows(rows).items()}
        self._update_labels(self._selections_by_pod, set())

    async def apply_agent_update(self, data: bytes) -> bool:
        """Apply an update from the Kubernetes agent. Return whether a full sync has completed since the router started.

        The update's keys are `changed` (pods), `gone` (names of deleted pods) and `used` (true if the agent reports
        every pod). A full sync is one or more updates; the first has `begins` and the last has `ends`. Every
        update has `overridingConfig` and `unattached`: the CNI configuration and the pods that bypass weave.
        `needPassword` lists the unconnected nodes whose public addresses the agent withholds. `denied` is the error
        with which the API server denies the agent.
        """
        top = decode_cni_config(data)
        self._agent_findings = [*_read_agent_findings(top)]
        if top.get_bool("begins"):
            self._pods_seen_in_full_sync = set()
        items = top.get_objects("changed", MAX_PODS)
        if self._on_labels_changed is None:
            items = [document.without_key("labels") for document in items]
        changed = {document.get_string("pod"): (_read_selection(document), document) for document in items}
        self._pods_seen_in_full_sync |= changed.keys()
        unlisted = (
            {*self._selections_by_pod, *self._uid_and_labels_by_pod} - self._pods_seen_in_full_sync
            if top.get_bool("ends")
            else ()
        )
        gone = {*top.get_strings("gone"), *unlisted}
        is_used = bool(top.get_bool("used"))
        selections = {pod: selection for pod, (selection, _) in changed.items()}
        self._update_labels(selections, gone)
        rows: list[Change] = [
            PODS.put(pod, row) for pod, row in changed.items() if row[0] != self._selections_by_pod.get(pod)
        ]
        rows += map(PODS.delete, sorted(gone))
        if is_used != self._agent_reports_every_pod:
            rows.append(Put(TABLE, USED, b"") if is_used else Delete(TABLE, USED))
        if rows:
            await self._store.commit(rows)
        self._selections_by_pod |= selections
        for pod in gone:
            self._selections_by_pod.pop(pod, None)
        self._pods_seen_in_full_sync -= gone
        self._agent_reports_every_pod = is_used
        self._is_agent_sync_complete |= bool(top.get_bool("ends"))
        self._pods_changed.set()
        self._pods_changed = trio.Event()
        return self._is_agent_sync_complete

    def _update_labels(self, changed: Mapping[str, PodNetworkSelection], deleted: set[str]) -> None:
        if self._on_labels_changed is None:
            return
        merged = self._uid_and_labels_by_pod | {
            pod: (selection.uid, selection.labels) for pod, selection in changed.items()
        }
        labels = {pod: value for pod, value in merged.items() if pod not in deleted}
        if labels != self._uid_and_labels_by_pod:
            self._uid_and_labels_by_pod = labels
            self._on_labels_changed()

    async def wait_for_selection(self, args: Mapping[str, str]) -> PodNetworkSelection:
        """Return the networks that the pod in `CNI_ARGS` selects; raise `CniError` if they are unknown or invalid."""
        namespace, name, uid = (args.get(f"K8S_POD_{key}", "") for key in ("NAMESPACE", "NAME", "UID"))
        if not namespace or not name:
            return NOTHING
        pod = f"{namespace}/{name}"
        started = trio.current_time()
        with trio.move_on_after(AGENT_TIMEOUT_S):
            while not self._can_cni_add_proceed(pod, uid):
                await self._pods_changed.wait()
        if trio.current_time() - started > LOG_WAIT_S:
            log.info(
                "a pod's start was delayed until the node agent reported the pod's networks",
                extra=fields(pod=pod, waited_s=round(trio.current_time() - started, 3)),
            )
        selection = self._find_selected_networks(pod, uid)
        if selection is None and self._must_wait_for_agent and not self._is_static_pod(pod, uid):
            raise CniError(
                ErrorCode.TRY_AGAIN,
                f"the node's agent has not reported the networks of pod {pod} yet; check "
                "that the `agent` container of weave-net is running and can reach the API server",
            )
        if selection is not None and selection.error:
            raise invalid_config_error(selection.error)
        return selection or NOTHING

    def _can_cni_add_proceed(self, pod: str, uid: str) -> bool:
        """Return whether CNI ADD can stop waiting for the agent to report the pod's network selection.

        ADD keeps waiting if the selection has an error, because a missing NetworkAttachmentDefinition is often created
        at the same time as the pod.
        """
        selection = self._find_selected_networks(pod, uid)
        if selection is None:
            return not self._must_wait_for_agent and (not self._is_agent_sync_complete or self._is_static_pod(pod, uid))
        # Without a UID, a stored selection may belong to a previous pod with the same name.
        return not selection.error and (bool(uid) or self._is_agent_sync_complete)

    @property
    def _must_wait_for_agent(self) -> bool:
        return self._expects_kubernetes_agent or self._agent_reports_every_pod

    def _find_selected_networks(self, pod: str, uid: str) -> PodNetworkSelection | None:
        """Return the networks that a pod selects; None if unknown, or known only for an earlier pod of that name."""
        selection = self._selections_by_pod.get(pod)
        return selection if selection is not None and uid in ("", selection.uid) else None

    def _is_static_pod(self, pod: str, uid: str) -> bool:
        """Return whether a pod is a static pod.

        The UID of a static pod is a hash without hyphens. If the runtime passes no UID, the pod's name decides: the
        kubelet appends the node name to the name of a static pod.
        """
        return "-" not in uid if uid else pod.endswith(f"-{self._node}")


def _read_agent_findings(update: JsonFields) -> Iterator[Finding]:
    if name := update.get_string("overridingConfig"):
        yield codes.CNI_CONFIG_OVERRIDDEN.finding(THIS_HOST, file=name)
    if nodes := update.get_strings("needPassword"):
        yield codes.NODE_NEEDS_PASSWORD.finding(THIS_HOST, nodes=", ".join(nodes))
    if error := update.get_string("denied"):
        yield codes.AGENT_DENIED.finding(THIS_HOST, error=error)
    if pods := update.get_strings("unattached"):
        others = f" and {len(pods) - MAX_NAMED_PODS} more" if len(pods) > MAX_NAMED_PODS else ""
        yield codes.PODS_NOT_ATTACHED.finding(THIS_HOST, pods=", ".join(pods[:MAX_NAMED_PODS]) + others)


def _read_selection(document: JsonFields) -> PodNetworkSelection:
    interfaces = tuple(read_secondary_interface(interface) for interface in document.get_objects("interfaces"))
    return PodNetworkSelection(
        document.get_string("uid"),
        interfaces,
        document.get_object("own").values,
        document.get_string("problem"),
        read_pod_labels(document.values.get("labels")),
        document.get_strings("ignoredKeys")[:MAX_KEYS],
    )


PODS = document_table(TABLE, _read_selection)
