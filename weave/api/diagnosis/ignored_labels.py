"""Find the labels of containers and pods that are meant for weave, but have no effect. No I/O."""

import re
from collections.abc import Iterable
from functools import lru_cache

from weave.api import codes
from weave.api.diagnosis.findings import THIS_HOST, Finding, Host
from weave.api.traffic.egress import LABEL as EGRESS_IP_LABEL
from weave.api.traffic.services import LABEL as SERVICE_LABEL
from weave.api.traffic.sites import ENABLE_LABEL, SITE_LABEL, has_ignored_traefik_labels
from weave.api.traffic.via import FORWARDER_LABEL
from weave.model.containers.labels import HAS_VOLUME, LABELS_UNKNOWN, NAMESPACE, Labels, is_label_key, is_label_value
from weave.model.containers.policy_labels import ALLOW_LABEL, POLICY_LABELS, decode_policy_labels
from weave.model.containers.withheld_labels import MARKER_PREFIX

TEXT_LABELS = (*POLICY_LABELS, SERVICE_LABEL, SITE_LABEL, "weave.network/networks")
"""The labels whose value has a syntax of its own, which their feature validates."""
CONTAINER_LABELS = (*TEXT_LABELS, EGRESS_IP_LABEL, NAMESPACE, "weave.replicas")
POD_ANNOTATIONS = (EGRESS_IP_LABEL, *(f"weave.network/{name}" for name in ("addresses", "bandwidth", "name", "subnet")))
MAX_KEYS = 8
"""The maximum number of keys that are reported for one container or pod."""
MAX_KEY_CHARACTERS = 80
_SET_BY_WEAVE = (HAS_VOLUME, LABELS_UNKNOWN, FORWARDER_LABEL, "weave.network/options-checksum")
_SYNONYMS = {"weave.ingress": ALLOW_LABEL, "weave.egress-ip": EGRESS_IP_LABEL}
_KEY = re.compile(r"\w[-\w./]*")
"""Finds the key in a mistake such as `weave.allow: web:80` in a list of Compose."""
_WEAVE_PREFIX = re.compile(r"weave[./](?!works\b)")
_MIN_SIMILARITY = 0.85
"""For a key without the prefix: `waeve.allow` is a typo, and `web.service` is not."""


def find_misspelt_policy_labels(labels: Labels) -> dict[str, str]:
    """Return the keys that are near misses of a policy label that the container lacks, each with that label."""
    keys = [key for key in sorted(labels) if key not in CONTAINER_LABELS and _is_for_weave(key)]
    nearest = {key: _find_nearest(key, CONTAINER_LABELS, _MIN_SIMILARITY) for key in keys}
    return {key: label for key, label in nearest.items() if label in POLICY_LABELS and label not in labels}


def close_misspelt_policy_labels(labels: Labels) -> dict[str, str]:
    """Return the labels of a starting container. A near miss of a policy label counts as that label without entries."""
    return {**labels, **dict.fromkeys(find_misspelt_policy_labels(labels).values(), "")}


def mark_unusable_labels(labels: Labels) -> dict[str, str]:
    """Return a marker for each ignored label of a runtime that an attachment cannot have, because of its syntax."""
    keys = [
        key
        for key, value in sorted(labels.items())
        if key not in TEXT_LABELS and not (is_label_key(key) and is_label_value(value)) and _is_for_weave(key)
    ]
    if has_ignored_traefik_labels(labels):
        keys.append(ENABLE_LABEL)
    return {MARKER_PREFIX + _escape(key): "" for key in keys[:MAX_KEYS]}


def find_ignored_keys(labels: Labels) -> list[str]:
    """Return the marked and the unknown keys among the labels of an attachment."""
    return sorted(
        key.removeprefix(MARKER_PREFIX)
        for key in decode_policy_labels(labels)
        if key.startswith(MARKER_PREFIX) or (key not in CONTAINER_LABELS and _is_for_weave(key))
    )[:MAX_KEYS]


def ignored_label_finding(host: Host, container: str, key: str) -> Finding:
    """Return the finding for a key from `find_ignored_keys`."""
    if key == ENABLE_LABEL:
        return codes.SITE_LABELS_NOT_ENABLED.finding(host, container=container)
    if key in CONTAINER_LABELS:
        return codes.LABEL_VALUE_INVALID.finding(host, container=container, key=key)
    intended = _find_nearest(key, CONTAINER_LABELS)
    finding_type = codes.POLICY_LABEL_MISSPELLED if find_misspelt_policy_labels({key: ""}) else codes.LABEL_UNKNOWN
    return finding_type.finding(
        host, container=container, key=key if is_label_key(key) else f"'{key}'", intended=intended
    )


def find_ignored_pod_keys(labels: Iterable[str], annotations: Iterable[str]) -> list[str]:
    """Return the keys of a pod's labels and annotations that have no effect. Only annotations configure a pod."""
    keys = {*labels, *(key for key in annotations if key not in POD_ANNOTATIONS)}
    return sorted(filter(_is_for_weave, keys))[:MAX_KEYS]


def ignored_pod_key_finding(pod: str, key: str) -> Finding:
    """Return the finding for a key from `find_ignored_pod_keys`."""
    intended = _find_nearest(key, (*POD_ANNOTATIONS, *CONTAINER_LABELS))
    finding_type = codes.POD_ANNOTATION_INTENDED if intended in POD_ANNOTATIONS else codes.POD_LABEL_IGNORED
    return finding_type.finding(THIS_HOST, pod=pod, key=_escape(key), intended=intended)


def _is_for_weave(key: str) -> bool:
    name = _normalise(key)
    if key in _SET_BY_WEAVE or len(set(name[:6]).intersection("weav")) < 3:  # spares most keys the comparison
        return False
    return bool(
        _WEAVE_PREFIX.match(name) or _find_nearest(name, (*CONTAINER_LABELS, *POD_ANNOTATIONS), _MIN_SIMILARITY)
    )


@lru_cache(maxsize=256)
def _find_nearest(key: str, valid_keys: tuple[str, ...], min_similarity: float = 0.0) -> str:
    from difflib import get_close_matches  # few routers ever need it

    matches = get_close_matches(_normalise(key), [*valid_keys, *_SYNONYMS], n=1, cutoff=min_similarity)
    return _SYNONYMS.get(matches[0], matches[0]) if matches else ""


def _normalise(key: str) -> str:
    match = _KEY.search(key[:MAX_KEY_CHARACTERS].lower())
    return match[0] if match else ""


def _escape(key: str) -> str:
    return key.encode("unicode_escape").decode()[:MAX_KEY_CHARACTERS]
