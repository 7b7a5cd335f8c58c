"""The labels that stay on a container's host: they are not gossiped, reported, or counted towards the limits. No I/O.

* A label of Traefik's configuration can hold a token, so it is withheld unless a selector names its key.
* A marker records the key of a label that weave cannot use, for a finding (`weave.api.diagnosis.ignored_labels`).
"""

from collections.abc import Collection, Iterable

from weave.errors import LocalError
from weave.model.containers.labels import (
    LABELS_UNKNOWN,
    MAX_LABELS,
    MAX_LABELS_CHARACTERS,
    TRAEFIK_CONFIG_PREFIXES,
    Labels,
    check_labels,
    is_label_key,
)

MAX_TRAEFIK_LABELS = 1024
"""With this many of the longest labels, an attachment's record stays below the store's limit of 1 MiB."""
MARKER_PREFIX = "="
"""No `key=value` has a key that begins like this."""
_OVER_LIMIT = "over-limit"
"""The value of `LABELS_UNKNOWN` while the labels that selectors name exceed a limit."""


def is_traefik_key(key: str) -> bool:
    """Return whether a key belongs to Traefik's dynamic configuration, and is valid in a selector."""
    return key.lower().startswith(TRAEFIK_CONFIG_PREFIXES) and is_label_key(key)


def traefik_keys(keys: Iterable[str]) -> frozenset[str]:
    """Return those keys whose labels are withheld unless a selector names them."""
    return frozenset(filter(is_traefik_key, keys))


def public_labels(labels: Labels, selector_keys: Collection[str] = ()) -> dict[str, str]:
    """Return the labels that are not withheld while selectors name these keys."""
    return {
        key: value
        for key, value in labels.items()
        if key in selector_keys or not (key.startswith(MARKER_PREFIX) or is_traefik_key(key))
    }


def check_container_labels(labels: Labels) -> dict[str, str]:
    """Return all labels of a container sorted by key; raise `LocalError` if one is invalid or a limit is exceeded."""
    check_labels(public_labels(labels))
    keys = traefik_keys(labels)
    if len(keys) > MAX_TRAEFIK_LABELS:
        raise LocalError(f"the container has {len(keys)} labels for Traefik; the limit is {MAX_TRAEFIK_LABELS}")
    for key in sorted(keys):
        check_labels({key: labels[key]})
    return dict(sorted(labels.items()))


def withhold_labels(labels: Labels, selector_keys: Collection[str]) -> tuple[Labels, Labels]:
    """Split a container's labels into the public and the withheld ones. If the former do not fit, fail closed."""
    public = public_labels(labels, selector_keys)
    if _exceeds_limits(public):
        weave_labels_last = sorted(public, key=lambda key: (key.startswith("weave."), not is_traefik_key(key), key))
        public.setdefault(LABELS_UNKNOWN, _OVER_LIMIT)
        for key in weave_labels_last:
            if key != LABELS_UNKNOWN and _exceeds_limits(public):
                del public[key]
    return public, {key: value for key, value in labels.items() if key not in public}


def rejoin_labels(public: Labels, withheld: Labels) -> dict[str, str]:
    """Undo `withhold_labels`."""
    return dict(sorted({**withheld, **public}.items() - {(LABELS_UNKNOWN, _OVER_LIMIT)}))


def _exceeds_limits(labels: Labels) -> bool:
    return len(labels) > MAX_LABELS or sum(len(key + value) for key, value in labels.items()) > MAX_LABELS_CHARACTERS
