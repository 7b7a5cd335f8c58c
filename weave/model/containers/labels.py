"""Container labels (`key=value`), including the labels that identify a pod and its namespace.

Keys and values have the syntax of Kubernetes labels, except that a value may be as long as the name of a pod. Labels
are gossiped with the endpoint to every peer, so their number and total size are bounded.
"""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from weave.errors import LocalError

MAX_LABELS = 64
MAX_VALUE_CHARACTERS = 253
"""The maximum length of a label value, enough for a pod name. Kubernetes limits label values to 63 characters."""
MAX_LABELS_CHARACTERS = 8192
"""The maximum total length of one container's label keys and values. Labels are gossiped to every peer."""
POD_NAMESPACE = "io.kubernetes.pod.namespace"
POD_NAME = "io.kubernetes.pod.name"
POD_UID = "io.kubernetes.pod.uid"
"""The labels that the CNI plugin sets for a pod. The kubelet uses the same keys for container runtimes."""
NOMAD_NAMESPACE = "com.hashicorp.nomad.namespace"
NOMAD_JOB = "com.hashicorp.nomad.job_id"
NOMAD_GROUP = "com.hashicorp.nomad.task_group_name"
"""The labels that the CNI plugin sets for a Nomad allocation. Nomad's Docker driver uses the same keys."""
COMPOSE_PROJECT = "com.docker.compose.project"
COMPOSE_SERVICE = "com.docker.compose.service"
"""The labels that Docker Compose and podman-compose set for a container."""
COMPOSE_PREFIX = "com.docker.compose."
COMPOSE_CONFIG_HASH = "com.docker.compose.config-hash"
_COMPOSE_VERSION = "com.docker.compose.version"
_PRE_START_SINCE = (5, 3)
COMPOSE_IMAGE = "com.docker.compose.image"
"""Docker Compose 2 sets this label to the id of the container's image."""
TRAEFIK_CONFIG_PREFIXES = ("traefik.http", "traefik.tcp", "traefik.udp", "traefik.tls")
"""The labels with Traefik's dynamic configuration. They may have secrets; see `weave.model.containers.withheld_labels`.

As in Traefik, a prefix has no final dot. So `traefik.https.routers` is an invalid option, and is not ignored."""

IDENTITY_LABELS = (
    COMPOSE_SERVICE,
    "app.kubernetes.io/name",
    "app",
    "k8s-app",
    "name",
    "app.kubernetes.io/instance",
    "app.kubernetes.io/component",
    "component",
    "tier",
    "role",
)
"""The well-known labels that name an application, in the order in which a suggested selector prefers them."""

HAS_VOLUME = "weave.local/has-volume"
"""Marks a Compose container that stores data on its host. The router sets the label."""

NAMESPACE = "weave.local/namespace"
"""The namespace of containers that are not pods."""
DEFAULT_NAMESPACE = "default"
LABELS_UNKNOWN = "weave.local/labels-unknown"
"""Marks a container whose real labels the router does not know. Policies and egress rules fail closed for it.

The mark is a label so that the state file and routers of every release carry it."""
_PREFIX = re.compile(r"(?=.{1,253}\Z)[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*", re.ASCII)
_WORD = re.compile(r"[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?", re.ASCII)
_MAX_NAME_CHARACTERS = 63
_RANDOM = "[bcdfghjklmnpqrstvwxz2456789]"
_REPLICA = re.compile(rf"(-({_RANDOM}{{6,10}}|[0-9]{{8,10}}))?-{_RANDOM}{{5}}\Z")
"""The suffix that Kubernetes appends to a workload's name: an optional template hash or CronJob timestamp, and five
random characters."""

Labels = Mapping[str, str]


@dataclass(frozen=True, slots=True)
class PodLabels:
    """The labels that the Kubernetes API server has for a pod and for its namespace. None means unknown."""

    pod_labels: Labels | None = None
    namespace_labels: Labels | None = None

    @property
    def to_dict(self) -> dict[str, Labels]:
        """Return the pod's and the namespace's labels as a dict. Omit a label set that has not been received."""
        both = {"namespace": self.namespace_labels, "pod": self.pod_labels}
        return {key: labels for key, labels in both.items() if labels is not None}


UNKNOWN_LABELS = PodLabels()


def read_pod_labels(value: object) -> PodLabels:
    """Parse the labels of a pod and of its namespace from the dict that `PodLabels.to_dict` returns.

    A set of labels that is invalid or exceeds a limit becomes None (unknown). A set is never truncated, because a
    selector with `NotIn` or `DoesNotExist` would match the remaining labels.
    """
    if not isinstance(value, dict):
        return UNKNOWN_LABELS
    return PodLabels(_valid_labels(value.get("pod")), _valid_labels(value.get("namespace")))


def _valid_labels(value: object) -> Labels | None:
    if not isinstance(value, dict) or not all(isinstance(text, str) for text in (*value, *value.values())):
        return None
    try:
        return check_labels(value)
    except LocalError:
        return None


def pod_key_of(labels: Labels) -> tuple[str, str] | None:
    """Return the namespace and name of a container's pod; None if the container's labels name no pod."""
    namespace = labels.get(POD_NAMESPACE)
    name = labels.get(POD_NAME)
    return (namespace, name) if namespace and name else None


def compose_service_of(labels: Labels) -> tuple[str, str] | None:
    """Return the Compose project and service of a container; None if Compose did not create the container."""
    project = labels.get(COMPOSE_PROJECT)
    service = labels.get(COMPOSE_SERVICE)
    return (project, service) if project and service else None


def may_be_init_container(labels: Labels) -> bool:
    """Return whether Compose may have created a container for `pre_start`.

    Compose 5.3 sets only the project, the service and its version, as it does on the images that it builds.
    """
    if compose_service_of(labels) is None or COMPOSE_CONFIG_HASH in labels or _COMPOSE_VERSION not in labels:
        return False
    version = tuple(map(int, re.findall("[0-9]{1,4}", labels[_COMPOSE_VERSION])))
    return not version or version >= _PRE_START_SINCE  # some builds of Compose have an empty version


def workload_name_of(name: str) -> str:
    """Strip the replica suffix from `NAMESPACE/POD` to get the workload's name; return other names unchanged."""
    return _REPLICA.sub("", name) if "/" in name else name


def namespaces_of(labels: Labels) -> tuple[str, ...]:
    """Return the policy namespaces of a container, its own first. A Compose container is also in `default`."""
    if (pod := pod_key_of(labels)) is not None:
        return (pod[0],)
    compose = compose_service_of(labels)
    if labels.get(NAMESPACE) or compose is None or compose[0] == DEFAULT_NAMESPACE:
        return (labels.get(NAMESPACE) or DEFAULT_NAMESPACE,)
    return compose[0], DEFAULT_NAMESPACE


def namespace_and_pod_name(labels: Labels, container: str) -> tuple[str, str]:
    """Return a pod's namespace and name; for another container, its declared namespace or `default`, and its ID."""
    return pod_key_of(labels) or (labels.get(NAMESPACE) or DEFAULT_NAMESPACE, container)


def check_labels(labels: Labels) -> dict[str, str]:
    """Return the labels sorted by key; raise `LocalError` if a label is invalid or a limit is exceeded."""
    if len(labels) > MAX_LABELS:
        raise LocalError(f"the container has {len(labels)} labels; the limit is {MAX_LABELS}")
    for key, value in labels.items():
        if not is_label_key(key):
            raise LocalError(f"{key[:80]!r} is not a valid label key; write it like app or example.com/app")
        if not is_label_value(value):
            raise LocalError(
                f"{value[:80]!r} is not a valid label value: up to {MAX_VALUE_CHARACTERS} letters, "
                "digits, '-', '_' and '.', beginning and ending with a letter or digit"
            )
    if sum(len(key) + len(value) for key, value in labels.items()) > MAX_LABELS_CHARACTERS:
        raise LocalError(f"the container's labels exceed the limit of {MAX_LABELS_CHARACTERS} characters in all")
    return dict(sorted(labels.items()))


def parse_labels(texts: Iterable[str]) -> dict[str, str]:
    """Parse `key=value` labels; raise `LocalError` if a label is invalid or a key is repeated."""
    return check_labels(split_labels(texts))


def split_labels(texts: Iterable[str]) -> dict[str, str]:
    """Split `key=value` labels without checking their syntax; raise `LocalError` if a key is repeated."""
    labels: dict[str, str] = {}
    for text in texts:
        key, equals, value = text.partition("=")
        if not equals:
            raise LocalError(f"{text[:80]!r} is not a valid label; write it like app=web")
        if labels.setdefault(key, value) != value:
            raise LocalError(f"the label {key[:80]!r} is given twice, as {labels[key][:80]!r} and {value[:80]!r}")
    return labels


def is_label_value(value: str, longest: int = MAX_VALUE_CHARACTERS) -> bool:
    """Return whether `value` has the syntax of a Kubernetes label value, with at most `longest` characters."""
    return not value or (len(value) <= longest and _WORD.fullmatch(value) is not None)


def is_label_key(key: str) -> bool:
    """Return whether `key` has the syntax of a Kubernetes label key."""
    prefix, slash, name = key.rpartition("/")
    return (
        len(name) <= _MAX_NAME_CHARACTERS
        and bool(_WORD.fullmatch(name))
        and (not slash or bool(_PREFIX.fullmatch(prefix)))
    )
