"""Compute a pod's secondary interfaces from its annotations and the NetworkAttachmentDefinitions. No I/O.

The router receives the interfaces of each local pod as a JSON document. If the annotations are invalid, the
document contains an error instead. The router returns the error to the kubelet, which reports it as a pod event.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace

from weave.api.diagnosis.ignored_labels import find_ignored_pod_keys
from weave.cni.chain import PluginChain, read_plugin_chain
from weave.cni.errors import CniError
from weave.cni.extra import SecondaryInterfaceSpec, read_gateways
from weave.cni.reading import JsonFields, decode_cni_config
from weave.cni.selections import (
    DEFAULT_NETWORK,
    MAIN_INTERFACE,
    NETWORKS,
    NetworkSelection,
    assign_interface_names,
    parse_network_selections,
)
from weave.errors import LocalError
from weave.kube.delta import Document
from weave.kube.networks.weave_interface import annotations_to_cni_config
from weave.kube.resource import as_mapping, as_text, metadata
from weave.model.containers.labels import read_pod_labels

ALL_NAMESPACES = "*"
SYSTEM_NAMESPACE = "kube-system"
"""A default network is looked up in this namespace if the annotation names none."""
STATIC_POD_UID = "kubernetes.io/config.hash"
"""The annotation with the kubelet's UID for a static pod; the mirror pod has a different UID."""


@dataclass(frozen=True, slots=True)
class NetworkDefinitions:
    """The networks that pods can select."""

    attachment_definitions: Mapping[str, object]
    """The NetworkAttachmentDefinitions, by namespace and name."""
    shared_namespaces: Collection[str]
    """The namespaces whose definitions all pods may use; `*` means all."""
    namespaces: Mapping[str, object]
    """The cluster's namespaces; a namespace's annotations apply to all its pods."""
    find_network_config: Callable[[str], JsonFields | None]
    """Returns the configuration of a network that has a file on this node."""

    def plugin_chain(self, selection: NetworkSelection, pod_namespace: str) -> PluginChain:
        """Return the CNI configuration of a network; raise `LocalError` if the pod cannot use the network."""
        key = selection.attachment_definition_name
        allowed = {pod_namespace, *self.shared_namespaces}
        if ALL_NAMESPACES not in allowed and selection.namespace not in allowed:
            raise LocalError(
                f"pods of the namespace {pod_namespace} may not use the network {key}; create it in "
                f"{pod_namespace}, or add {selection.namespace} to NETWORK_NAMESPACES in the ConfigMap "
                "weave-net-options"
            )
        if key not in self.attachment_definitions:
            raise LocalError(
                f"there is no NetworkAttachmentDefinition {selection.name} in the namespace "
                f"{selection.namespace}; create it, or correct the annotation"
            )
        configuration = as_text(as_mapping(as_mapping(self.attachment_definitions[key]).get("spec")).get("config"))
        try:
            return read_plugin_chain(
                decode_cni_config(configuration.encode()) if configuration else self._read_network_file(selection.name),
                selection.name,
            )
        except CniError as exc:
            raise LocalError(f"the NetworkAttachmentDefinition {key} is invalid: {exc}") from exc

    def _read_network_file(self, name: str) -> JsonFields:
        configuration = self.find_network_config(name)
        if configuration is not None:
            return configuration
        raise LocalError(
            f"the NetworkAttachmentDefinition {name} has no configuration (spec.config), and no file in "
            "/etc/cni/multus/net.d on this node has a network of that name"
        )


def has_networks_annotation(pod: object) -> bool:
    """Return whether a pod has a network selection annotation."""
    annotations = as_mapping(metadata(pod).get("annotations"))
    return any(as_text(annotations.get(key)).strip() for key in (NETWORKS, DEFAULT_NETWORK))


def desired_pod_interfaces_json(pod: object, definitions: NetworkDefinitions, *, has_networks: bool = True) -> Document:
    """Return a pod's desired interfaces, as the JSON document that the agent sends to the router.

    If `has_networks` is false, secondary networks are ignored, and only the annotations for the weave interface apply.
    """
    meta = metadata(pod)
    annotations = as_mapping(meta.get("annotations"))
    name = f"{as_text(meta.get('namespace'))}/{as_text(meta.get('name'))}"
    document: dict[str, object] = {
        "pod": name,
        "uid": as_text(annotations.get(STATIC_POD_UID)) or as_text(meta.get("uid")),
    }
    try:
        own = annotations_to_cni_config(pod, definitions.namespaces.get(as_text(meta.get("namespace"))))
    except LocalError as exc:
        return {**document, "problem": f"pod {name}: {exc}"}
    if own:
        document["own"] = own
    if not has_networks or not has_networks_annotation(pod):
        return document
    interfaces: list[SecondaryInterfaceSpec] = []
    for key, read in ((DEFAULT_NETWORK, _default_network_interface), (NETWORKS, _secondary_interfaces)):
        try:
            interfaces += read(as_text(annotations.get(key)), as_text(meta.get("namespace")), definitions)
        except LocalError as exc:
            return {**document, "problem": f"cannot apply the annotation {key} of pod {name}: {exc}"}
    return {**document, "interfaces": [interface.to_json for interface in interfaces]}


def add_pod_and_namespace_labels(document: Document, pod: object, namespace: object) -> Document:
    """Add the labels of a pod and of its namespace to the JSON document that describes the pod to the router.

    The labels are for the network policies of clusters that are connected with `weave cluster join`. The router
    reports the keys that are meant for weave, but have no effect on a pod.
    """
    labels = {key: metadata(value).get("labels") or {} for key, value in (("pod", pod), ("namespace", namespace))}
    ignored = find_ignored_pod_keys(as_mapping(labels["pod"]), as_mapping(metadata(pod).get("annotations")))
    return {**document, "labels": read_pod_labels(labels).to_dict, **({"ignoredKeys": ignored} if ignored else {})}


def _default_network_interface(
    annotation: str, namespace: str, definitions: NetworkDefinitions
) -> list[SecondaryInterfaceSpec]:
    """Return the interface that a pod's default-network annotation selects in place of the weave interface.

    The list is empty if the annotation selects no network.
    """
    selections = parse_network_selections(annotation, SYSTEM_NAMESPACE)
    if len(selections) > 1:
        raise LocalError(
            f"the default-network annotation lists {len(selections)} networks, "
            "but a pod can have only one default network"
        )
    offered = replace(definitions, shared_namespaces={*definitions.shared_namespaces, SYSTEM_NAMESPACE})
    return [_build_interface(selection, MAIN_INTERFACE, namespace, offered) for selection in selections]


def _secondary_interfaces(
    annotation: str, namespace: str, definitions: NetworkDefinitions
) -> list[SecondaryInterfaceSpec]:
    selections = parse_network_selections(annotation, namespace)
    return [
        _build_interface(selection, name, namespace, definitions)
        for selection, name in zip(selections, assign_interface_names(selections), strict=True)
    ]


def _build_interface(
    selection: NetworkSelection, name: str, pod_namespace: str, definitions: NetworkDefinitions
) -> SecondaryInterfaceSpec:
    return SecondaryInterfaceSpec(
        name,
        selection.attachment_definition_name,
        definitions.plugin_chain(selection, pod_namespace),
        selection.capability_args,
        selection.args,
        read_gateways(selection.gateways),
    )
