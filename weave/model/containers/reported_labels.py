"""Hide the label values that a report must not show. No I/O.

Dashboards and other tools keep API keys in labels. So reports, support bundles and the web UI show a value only if
weave or a selector uses the label. The keys are always shown.
"""

from collections.abc import Collection

from weave.model.containers.labels import COMPOSE_PREFIX, IDENTITY_LABELS, Labels
from weave.model.containers.withheld_labels import is_traefik_key

HIDDEN = "***"
"""No label has this value."""
_PREFIXES = ("weave.", COMPOSE_PREFIX, "io.kubernetes.pod.", "com.hashicorp.nomad.")


def hide_unused_values(labels: Labels, selector_keys: Collection[str]) -> dict[str, str]:
    """Return the labels of an endpoint for a report. An endpoint has a label of Traefik only if a selector names it."""
    return {
        key: value
        if key in selector_keys or key in IDENTITY_LABELS or key.startswith(_PREFIXES) or is_traefik_key(key)
        else HIDDEN
        for key, value in labels.items()
    }
