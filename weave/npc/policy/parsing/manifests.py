"""Parse the manifests of all kinds that policies depend on into model values. No I/O.

`parse_manifest` raises `ManifestError` for an invalid object. It never raises for a policy that has a name: the invalid
parts fail closed and are listed in `problems`, because omitting a policy would allow traffic that it denies. For the
same reason `find_manifest_parser` rejects anything that could be a policy but is not supported: a misspelt kind,
another API version, or another product's policy.
"""

import unicodedata
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from weave.npc.policy.model import (
    ClusterPolicy,
    ClusterSnapshot,
    EndpointSlice,
    Namespace,
    NamespacedName,
    NetworkPolicy,
    Node,
    Pod,
    PolicyService,
    TranslatedCiliumPolicy,
)
from weave.npc.policy.parsing.cilium import CILIUM_KIND, CLUSTERWIDE_KIND, parse_cilium_policy
from weave.npc.policy.parsing.cluster_policies import (
    ADMIN_NETWORK_POLICY,
    BASELINE_ADMIN_NETWORK_POLICY,
    CLUSTER_NETWORK_POLICY,
    ClusterPolicySchema,
    parse_cluster_policy,
)
from weave.npc.policy.parsing.fields import (
    Fields,
    ManifestError,
    expect_list,
    expect_object,
    expect_text,
    parse_object_name,
    quote,
    sanitise_name,
)
from weave.npc.policy.parsing.network_policies import parse_network_policy
from weave.npc.policy.parsing.objects import (
    DEFAULT_NAMESPACE,
    NAME_LABEL,
    namespace_of,
    parse_namespace,
    parse_node,
    parse_pod,
)
from weave.npc.policy.parsing.workloads import READERS as WORKLOADS

__all__ = ["DEFAULT_NAMESPACE", "NAME_LABEL", "Manifest", "build_snapshot", "parse_manifest"]

Manifest = (
    Pod | Namespace | Node | NetworkPolicy | ClusterPolicy | TranslatedCiliumPolicy | PolicyService | EndpointSlice
)
Reader = Callable[[object], Manifest]
_TOP_FIELDS = frozenset({"apiVersion", "kind", "metadata", "spec", "status"})


def parse_manifest(manifest: object) -> Manifest:
    """Parse one object of a kind that policies depend on; raise `ManifestError` for other kinds."""
    read = expect_object(manifest, "the manifest")
    reader = find_manifest_parser(read)
    if reader is None:
        raise ManifestError(
            f"unsupported object kind {quote(read.get('kind'))}, apiVersion {quote(read.get('apiVersion'))}"
        )
    return reader(read)


# Policies


def _parse_network_policy_manifest(manifest: object) -> NetworkPolicy:
    metadata, name, no_name = _parse_policy_metadata(manifest)
    assert isinstance(manifest, Mapping)
    policy = parse_network_policy(namespace_of(metadata), name, manifest.get("spec"))
    return replace(policy, problems=(*no_name, *policy.problems))


def _make_cluster_policy_parser(dialect: ClusterPolicySchema, prefix: str = "") -> Reader:
    def read(manifest: object) -> ClusterPolicy:
        _, name, no_name = _parse_policy_metadata(manifest)
        assert isinstance(manifest, Mapping)
        policy = parse_cluster_policy(f"{prefix}{name}", manifest.get("spec"), dialect)
        return replace(policy, problems=(*no_name, *policy.problems))

    return read


def _parse_cilium_manifest(manifest: object) -> NetworkPolicy | ClusterPolicy | TranslatedCiliumPolicy:
    """Parse a policy that has `spec`, `specs` or both."""
    read = expect_object(manifest, "the policy")
    beside = ("specs", "description")
    metadata, name, no_name = _parse_policy_metadata({key: value for key, value in read.items() if key not in beside})
    namespace = None if read.get("kind") == CLUSTERWIDE_KIND else namespace_of(metadata)
    listed = {f"specs[{index}]": spec for index, spec in enumerate(expect_list(read.get("specs"), "specs"))}
    if "spec" in read or not listed:
        listed = {"spec": read.get("spec"), **listed}
    parts: list[NetworkPolicy | ClusterPolicy] = []
    for number, (field_path, spec) in enumerate(listed.items(), 1):
        policy = parse_cilium_policy(namespace, name if number == 1 else f"{name}:{number}", spec, field_path)
        parts += policy.translated_policies if isinstance(policy, TranslatedCiliumPolicy) else [policy]
    parts[0] = replace(parts[0], problems=(*no_name, *parts[0].problems))
    return parts[0] if len(parts) == 1 else TranslatedCiliumPolicy(tuple(parts))


def _parse_policy_metadata(manifest: object) -> tuple[Fields, str, Sequence[str]]:
    """Return a policy's metadata, its name, and a message if an invalid name was replaced by a valid one.

    Raise `ManifestError` if the name is missing, or if there is an unknown top-level field, which indicates wrong
    indentation.
    """
    read = expect_object(manifest, "the policy")
    for name in read.keys() - _TOP_FIELDS:
        raise ManifestError(f"the field {quote(name)} is top-level but belongs under spec; correct the indentation")
    metadata = expect_object(read.get("metadata"), "metadata")
    value = metadata.get("name")
    try:
        return metadata, parse_object_name(value, "metadata.name"), ()
    except ManifestError as exc:
        if not isinstance(value, str):
            raise ManifestError("metadata.name is missing; give the policy a name") from exc
        return metadata, sanitise_name(value), (f"{exc}; the policy is in force as {sanitise_name(value)}.",)


POLICIES: Mapping[tuple[str, str], Reader] = {
    ("networking.k8s.io/v1", "NetworkPolicy"): _parse_network_policy_manifest,
    ("policy.networking.k8s.io/v1alpha2", "ClusterNetworkPolicy"): _make_cluster_policy_parser(CLUSTER_NETWORK_POLICY),
    ("policy.networking.k8s.io/v1beta1", "ClusterNetworkPolicy"): _make_cluster_policy_parser(CLUSTER_NETWORK_POLICY),
    ("policy.networking.k8s.io/v1alpha1", "AdminNetworkPolicy"): _make_cluster_policy_parser(
        ADMIN_NETWORK_POLICY, "AdminNetworkPolicy/"
    ),
    ("policy.networking.k8s.io/v1alpha1", "BaselineAdminNetworkPolicy"): _make_cluster_policy_parser(
        BASELINE_ADMIN_NETWORK_POLICY, "BaselineAdminNetworkPolicy/"
    ),
    ("cilium.io/v2", CILIUM_KIND): _parse_cilium_manifest,
    ("cilium.io/v2", CLUSTERWIDE_KIND): _parse_cilium_manifest,
}
READERS: Mapping[tuple[str, str], Reader] = {
    ("v1", "Pod"): parse_pod,
    ("v1", "Namespace"): parse_namespace,
    ("v1", "Node"): parse_node,
    **POLICIES,
    **WORKLOADS,
}


# Kinds

_PRODUCTS = {
    "cilium.io": "Cilium",
    "crd.projectcalico.org": "Calico",
    "projectcalico.org": "Calico",
    "crd.antrea.io": "Antrea",
    "k8s.ovn.org": "OVN-Kubernetes",
    "network.openshift.io": "OpenShift",
    "k8s.cni.cncf.io": "Multus",
    "networking.k8s.aws": "AWS",
}
_POLICY_GROUPS = ("networking.k8s.io", "policy.networking.k8s.io")
_BESIDE_POLICIES = ("Ingress", "IngressClass", "IPAddress", "ServiceCIDR", "ClusterCIDR")
"""The kinds in `_POLICY_GROUPS` that are not network policies."""
_POLICY_FIELDS = frozenset({"podSelector", "policyTypes"})
_CORE_KINDS = {kind.casefold(): kind for version, kind in READERS if version == "v1"}
_MIN_TYPO_SIMILARITY = 0.85
"""Matches `Namspace` and `Nod`, but no other kind of the core API."""


def find_manifest_parser(manifest: Fields) -> Reader | None:
    """Return the parser for an object's kind; None if policies do not depend on the kind.

    Raise `ManifestError` for an object that may be a mistyped policy or pod, because ignoring a policy would allow
    traffic that it denies.
    """
    version = manifest.get("apiVersion")
    kind = manifest.get("kind")
    if isinstance(version, str) and isinstance(kind, str) and (version, kind) in READERS:
        return READERS[version, kind]
    if could_be_policy(manifest) or _is_misspelled_type(version, kind, manifest):
        raise ManifestError(_unsupported_kind_message(version, kind))
    return None


def could_be_policy(manifest: Fields) -> bool:
    """Return whether an object may be intended as a network policy, regardless of its declared kind."""
    kind = _normalised_kind(manifest.get("kind"))
    version = str(manifest.get("apiVersion") or "").casefold()
    if kind.endswith("networkpolicy") or kind in ("egressfirewall", "networkpolicyset"):
        return True
    if version.partition("/")[0].strip() in _POLICY_GROUPS:
        return kind not in map(_normalised_kind, _BESIDE_POLICIES)
    spec = manifest.get("spec")
    inner = spec.keys() if isinstance(spec, Mapping) else frozenset()
    if not kind:
        return bool(_POLICY_FIELDS & (manifest.keys() | inner))
    return "podSelector" in inner and bool(inner & {"ingress", "egress", "policyTypes"})


def _is_misspelled_type(version: object, kind: object, manifest: Fields) -> bool:
    """Return whether an object looks like a supported kind with a missing or misspelled `kind` or `apiVersion`."""
    if not kind:
        return isinstance(version, str) and isinstance(manifest.get("metadata"), Mapping)
    group = version.partition("/")[0] if isinstance(version, str) and "/" in version else ""
    kind = intended_kind(version, kind)
    return any(
        _normalised_kind(known) == _normalised_kind(kind) and group in ("", own.rpartition("/")[0])
        for own, known in READERS
    )


def intended_kind(version: object, kind: object) -> object:
    """Return the supported kind of which `kind` is a misspelling, or else `kind`."""
    from difflib import get_close_matches  # imported late: only manifests from files can be misspelt

    written = _normalised_kind(kind)
    typos = get_close_matches(written, _CORE_KINDS, 1, _MIN_TYPO_SIMILARITY) if version == "v1" else []
    if typos:
        return _CORE_KINDS[typos[0]]
    return next((known for _, known in READERS if _normalised_kind(known) == written), kind)


def _unsupported_kind_message(version: object, kind: object) -> str:
    """Return the error message for an unsupported kind, with the fix."""
    product = _PRODUCTS.get(str(version).partition("/")[0])
    if product and kind:
        return (
            f"weave-npc does not enforce {kind} of {product}; write it as NetworkPolicy or "
            "ClusterNetworkPolicy, or move its file elsewhere"
        )
    alike = [known for known in READERS if known[1] == intended_kind(version, kind)]
    if not kind:
        return "kind is missing; for a policy write kind: NetworkPolicy and apiVersion: networking.k8s.io/v1"
    own, known = next(iter(alike), ("networking.k8s.io/v1", "NetworkPolicy"))
    if not version:
        return f"apiVersion is missing; for kind: {known} write apiVersion: {own}"
    return (
        f"kind {quote(kind)} of apiVersion {quote(version)} is not supported; write kind: {known} and apiVersion: {own}"
    )


def _normalised_kind(kind: object) -> str:
    """Normalise a kind to singular lower-case letters, so that common typos compare equal."""
    written = (
        unicodedata.normalize("NFKC", expect_text(kind, "kind")) if isinstance(kind, str) and kind.isprintable() else ""
    )
    letters = "".join(filter(str.isalnum, written.casefold()))
    return f"{letters[:-3]}y" if letters.endswith("ies") else letters.removesuffix("s")


# Building a cluster


def build_snapshot(manifests: Sequence[Manifest]) -> ClusterSnapshot:
    """Build a `ClusterSnapshot` from these objects. If two objects have the same name, the later object wins."""
    manifests = [
        part
        for manifest in manifests
        for part in (manifest.translated_policies if isinstance(manifest, TranslatedCiliumPolicy) else (manifest,))
    ]
    return ClusterSnapshot(
        pods={
            NamespacedName(manifest.namespace, manifest.name): manifest
            for manifest in manifests
            if isinstance(manifest, Pod)
        },
        namespaces={manifest.name: manifest for manifest in manifests if isinstance(manifest, Namespace)},
        nodes={manifest.name: manifest for manifest in manifests if isinstance(manifest, Node)},
        policies={manifest.key: manifest for manifest in manifests if isinstance(manifest, NetworkPolicy)},
        cluster_policies={manifest.key: manifest for manifest in manifests if isinstance(manifest, ClusterPolicy)},
        services={
            NamespacedName(manifest.namespace, manifest.name): manifest
            for manifest in manifests
            if isinstance(manifest, PolicyService)
        },
        endpoint_slices={
            NamespacedName(manifest.namespace, manifest.name): manifest
            for manifest in manifests
            if isinstance(manifest, EndpointSlice)
        },
    )


def add_undeclared_namespaces(cluster: ClusterSnapshot) -> ClusterSnapshot:
    """Return the cluster with a Namespace added for each undeclared namespace of a pod, service or policy."""
    implied = {key.namespace for part in (cluster.pods, cluster.policies, cluster.services) for key in part}
    missing = sorted(implied - cluster.namespaces.keys())
    return replace(
        cluster, namespaces={**cluster.namespaces, **{name: Namespace(name, {NAME_LABEL: name}) for name in missing}}
    )
