"""The kinds of Kubernetes objects, their API paths, and accessors for their fields."""

from collections.abc import Mapping
from dataclasses import dataclass
from urllib.parse import quote

Object = Mapping[str, object]
"""An object decoded from JSON. It is untrusted input: read it with the type-checking accessors below."""


@dataclass(frozen=True, slots=True)
class ApiResource:
    """One kind of Kubernetes object."""

    group: str
    """The API group; empty for the core group."""
    version: str
    plural: str
    kind: str
    supported_versions: tuple[str, ...] = ()
    """If set, a watch starts with `version`, and changes to whichever of these versions the API server offers."""

    def path(self, namespace: str | None = None, name: str | None = None, subresource: str | None = None) -> str:
        """Return the API path of this kind: for the whole cluster, for one namespace, or for one object."""
        segments = ["api", self.version] if not self.group else ["apis", self.group, self.version]
        segments += ["namespaces", namespace] if namespace else []
        segments += [self.plural, *([name] if name else []), *([subresource] if subresource else [])]
        return "".join(f"/{quote(segment, safe='')}" for segment in segments)


PODS = ApiResource("", "v1", "pods", "Pod")
NAMESPACES = ApiResource("", "v1", "namespaces", "Namespace")
NODES = ApiResource("", "v1", "nodes", "Node")
SERVICES = ApiResource("", "v1", "services", "Service")
ENDPOINT_SLICES = ApiResource("discovery.k8s.io", "v1", "endpointslices", "EndpointSlice")
ENDPOINT_SLICES_BETA = ApiResource("discovery.k8s.io", "v1beta1", "endpointslices", "EndpointSlice")
DAEMON_SETS = ApiResource("apps", "v1", "daemonsets", "DaemonSet")
CONFIG_MAPS = ApiResource("", "v1", "configmaps", "ConfigMap")
SERVICE_ACCOUNTS = ApiResource("", "v1", "serviceaccounts", "ServiceAccount")
ROLES = ApiResource("rbac.authorization.k8s.io", "v1", "roles", "Role")
ROLE_BINDINGS = ApiResource("rbac.authorization.k8s.io", "v1", "rolebindings", "RoleBinding")
CUSTOM_RESOURCE_DEFINITIONS = ApiResource(
    "apiextensions.k8s.io", "v1", "customresourcedefinitions", "CustomResourceDefinition"
)
NETWORK_DEFINITIONS = ApiResource(
    "k8s.cni.cncf.io", "v1", "network-attachment-definitions", "NetworkAttachmentDefinition"
)
SERVICE_EXPORTS = ApiResource("multicluster.x-k8s.io", "v1beta1", "serviceexports", "ServiceExport")
SERVICE_IMPORTS = ApiResource("multicluster.x-k8s.io", "v1beta1", "serviceimports", "ServiceImport")
EVENTS = ApiResource("", "v1", "events", "Event")
NETWORK_POLICIES = ApiResource("networking.k8s.io", "v1", "networkpolicies", "NetworkPolicy")
CLUSTER_NETWORK_POLICIES = ApiResource(
    "policy.networking.k8s.io", "v1alpha2", "clusternetworkpolicies", "ClusterNetworkPolicy", ("v1alpha2", "v1beta1")
)
CILIUM_POLICIES = (
    ApiResource("cilium.io", "v2", "ciliumnetworkpolicies", "CiliumNetworkPolicy"),
    ApiResource("cilium.io", "v2", "ciliumclusterwidenetworkpolicies", "CiliumClusterwideNetworkPolicy"),
)


def as_mapping(value: object) -> Mapping[str, object]:
    """Return the value if it is a map, otherwise an empty map."""
    return value if isinstance(value, dict) else {}


def as_list(value: object) -> list[object]:
    """Return the value if it is a list, otherwise an empty list."""
    return value if isinstance(value, list) else []


def as_text(value: object) -> str:
    """Return the value if it is a string, otherwise an empty string."""
    return value if isinstance(value, str) else ""


def metadata(value: object) -> Mapping[str, object]:
    """Return the metadata of an object."""
    return as_mapping(as_mapping(value).get("metadata"))


def key_of(value: object) -> str | None:
    """Return `namespace/name`, or the name if there is no namespace; None if there is no name."""
    meta = metadata(value)
    name = as_text(meta.get("name"))
    namespace = as_text(meta.get("namespace"))
    if not name:
        return None
    return f"{namespace}/{name}" if namespace else name


def resource_version_of(value: object) -> str:
    """Return the resource version of an object or a list, empty if there is none."""
    return as_text(metadata(value).get("resourceVersion"))


def service_key_of(endpoint_slice: object) -> str:
    """Return `namespace/name` of the service that an EndpointSlice belongs to."""
    meta = metadata(endpoint_slice)
    return (
        f"{as_text(meta.get('namespace'))}/{as_text(as_mapping(meta.get('labels')).get('kubernetes.io/service-name'))}"
    )
