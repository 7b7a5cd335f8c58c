"""Parse pods, namespaces and nodes from manifests. No I/O."""

from collections.abc import Iterable, Mapping, Sequence

from weave.errors import LocalError
from weave.model.addresses import IPAddress, parse_address
from weave.model.containers.labels import is_label_value
from weave.npc.policy.model import DEFAULT_SERVICE_ACCOUNT, SERVICE_ACCOUNT_LABEL, ContainerPort, Namespace, Node, Pod
from weave.npc.policy.parsing.fields import (
    Fields,
    ManifestError,
    expect_bool,
    expect_int,
    expect_list,
    expect_object,
    expect_text,
    parse_label_map,
    parse_object_name,
    quote,
)
from weave.npc.policy.parsing.parts import parse_protocol
from weave.npc.policy.selectors import SYNTAX, label_syntax_hint

NAME_LABEL = "kubernetes.io/metadata.name"
"""The API server sets this label on every namespace since Kubernetes 1.21."""
DEFAULT_NAMESPACE = "default"
_FINISHED = ("Succeeded", "Failed")
_NODE_ADDRESSES = ("InternalIP", "ExternalIP")
MESH_ADDRESS = "weave.local/MeshIP"
"""The address type under which weave-npc passes `Node.router_reported_ips` to the CLI."""


def parse_pod(manifest: object) -> Pod:
    """Parse a pod. A completed pod has no addresses, because another pod may already be using them."""
    read = expect_object(manifest, "the pod")
    namespace, name, pod_labels = parse_object_metadata(read)
    spec = expect_object(read.get("spec"), "spec")
    status = expect_object(read.get("status"), "status")
    is_finished = status.get("phase") in _FINISHED
    return Pod(
        namespace=namespace,
        name=name,
        labels=_with_service_account_label(pod_labels, spec),
        addresses=() if is_finished else _pod_addresses(status),
        ports=_parse_named_ports(spec),
        node=parse_object_name(spec["nodeName"], "spec.nodeName") if spec.get("nodeName") else None,
        host_network=expect_bool(spec.get("hostNetwork"), "spec.hostNetwork"),
    )


def _with_service_account_label(pod_labels: Mapping[str, str], spec: Fields) -> Mapping[str, str]:
    """Set the service account label from the pod's spec, so that a pod cannot spoof that label."""
    merged = {key: value for key, value in pod_labels.items() if key != SERVICE_ACCOUNT_LABEL}
    account = spec.get("serviceAccountName") or spec.get("serviceAccount")
    if account and account != DEFAULT_SERVICE_ACCOUNT:
        merged[SERVICE_ACCOUNT_LABEL] = parse_object_name(account, "spec.serviceAccountName")
    return merged


def parse_namespace(manifest: object) -> Namespace:
    """Parse a namespace, adding its name label if it is missing."""
    metadata = expect_object(expect_object(manifest, "the namespace").get("metadata"), "metadata")
    name = parse_object_name(metadata.get("name"), "metadata.name")
    own = parse_label_map(metadata.get("labels"), "metadata.labels")
    return Namespace(name, own if NAME_LABEL in own else dict(sorted({**own, NAME_LABEL: name}.items())))


def parse_node(manifest: object) -> Node:
    """Parse a node with its internal and external IPs."""
    read = expect_object(manifest, "the node")
    metadata = expect_object(read.get("metadata"), "metadata")
    status = expect_object(read.get("status"), "status")
    listed = [
        expect_object(entry, "status.addresses") for entry in expect_list(status.get("addresses"), "status.addresses")
    ]
    own, mesh = (
        parse_addresses([entry.get("address") for entry in listed if entry.get("type") in kinds], "status.addresses")
        for kinds in (_NODE_ADDRESSES, (MESH_ADDRESS,))
    )
    return Node(
        parse_object_name(metadata.get("name"), "metadata.name"),
        parse_label_map(metadata.get("labels"), "metadata.labels"),
        own,
        mesh,
    )


def parse_object_metadata(section: Fields) -> tuple[str, str, Mapping[str, str]]:
    """Return the namespace, name and labels; `generateName` is used if there is no name."""
    metadata = expect_object(section.get("metadata"), "metadata")
    name = metadata.get("name") or str(metadata.get("generateName", "")).rstrip("-") or None
    return (
        namespace_of(metadata),
        parse_object_name(name, "metadata.name"),
        parse_label_map(metadata.get("labels"), "metadata.labels"),
    )


def namespace_of(metadata: Fields) -> str:
    """Return the namespace of an object, or the default namespace.

    Raise `ManifestError` unless the namespace is a valid label value. Unlike in Kubernetes, upper case and underscores
    are accepted, because the namespaces of standalone containers may contain them.
    """
    declared = metadata.get("namespace")
    if declared is None or declared == "":
        return DEFAULT_NAMESPACE
    name = parse_object_name(declared, "metadata.namespace")
    if not is_label_value(name):
        raise ManifestError(
            f"metadata.namespace should be the name of a namespace, not {quote(name)}; "
            f"{label_syntax_hint(name) or f'use {SYNTAX}'}"
        )
    return name


def parse_addresses(values: Iterable[object], field_path: str) -> tuple[IPAddress, ...]:
    """Parse addresses, and return them sorted and unique."""
    return tuple(
        sorted(
            {_parse_address(value, field_path) for value in values}, key=lambda address: (address.version, int(address))
        )
    )


def _parse_address(value: object, field_path: str) -> IPAddress:
    try:
        return parse_address(expect_text(value, field_path))
    except LocalError as exc:
        raise ManifestError(f"{field_path} should be an IP address, not {quote(value)}") from exc


def _pod_addresses(status: Fields) -> tuple[IPAddress, ...]:
    listed = [
        expect_object(entry, "status.podIPs").get("ip") for entry in expect_list(status.get("podIPs"), "status.podIPs")
    ]
    return parse_addresses([entry for entry in [status.get("podIP"), *listed] if entry], "status.podIPs")


def _parse_named_ports(spec: Fields) -> tuple[ContainerPort, ...]:
    """Return the named ports of all containers, including sidecar init containers."""
    sidecars = [
        entry
        for entry in expect_list(spec.get("initContainers"), "spec.initContainers")
        if expect_object(entry, "spec.initContainers").get("restartPolicy") == "Always"
    ]
    containers: Sequence[object] = [*expect_list(spec.get("containers"), "spec.containers"), *sidecars]
    ports = {port for container in containers for port in _container_ports(container)}
    return tuple(sorted(ports, key=lambda port: (port.name, port.protocol.value, port.port)))


def _container_ports(container: object) -> Iterable[ContainerPort]:
    for entry in expect_list(expect_object(container, "a container").get("ports"), "ports of a container"):
        read = expect_object(entry, "a container's port")
        if read.get("name"):
            yield ContainerPort(
                expect_text(read["name"], "the name of a container's port"),
                expect_int(read.get("containerPort"), "containerPort", 1, 65535),
                parse_protocol(read.get("protocol", "TCP"), "the protocol of a container's port"),
            )
