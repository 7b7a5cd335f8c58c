"""Add the labels of Kubernetes pods to the entries of the channel `endpoints` in the inter-cluster mesh. No I/O.

    value  the map of `weave.controllers.containers.gossip.endpoints`, and "p": map {"pod": labels, "namespace": labels}

The labels are in the same entry as the addresses, so a reused IP address never has the labels of its previous pod.
"""

from collections.abc import Callable, Mapping
from typing import cast

from weave.mesh.limits import MAX_BYTES_PER_OWNER
from weave.model.containers.labels import Labels, PodLabels, read_pod_labels
from weave.wire import Plain, expect_map, pack, unpack

KEY = "p"
MAX_HOST_BYTES = MAX_BYTES_PER_OWNER // 4
"""The maximum size of the pod labels of one host, so that labels cannot displace endpoints from the channel."""


def with_pod_labels(
    entries: Mapping[bytes, bytes | None], labels_of: Callable[[Labels], PodLabels]
) -> dict[bytes, bytes | None]:
    """Add pod labels to this host's endpoint entries.

    The added labels total at most `MAX_HOST_BYTES`. An entry whose pod labels do not fit is left unchanged.
    """
    result = dict(entries)
    free_bytes = MAX_HOST_BYTES
    for key, value in sorted(entries.items()):
        if value is None:
            continue
        body = cast("dict[str, Plain]", unpack(value))
        labels = labels_of(cast("Labels", body.get("l", {}))).to_dict
        extended = pack({**body, KEY: labels}) if labels else value
        if len(extended) - len(value) <= free_bytes:
            result[key] = extended
            free_bytes -= len(extended) - len(value)
    return result


def decode_pod_labels(value: bytes) -> PodLabels:
    """Return the pod labels in an endpoint entry; raise `WireError` if the entry is not a map."""
    return read_pod_labels(expect_map(unpack(value), "an endpoint").get(KEY))
