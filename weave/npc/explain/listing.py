"""List the policies that come from a host's files and from container labels, for `weave policy ls`.

`weave-npc` builds the listing, so that the command neither imports the policy model nor parses every manifest.
"""

from collections.abc import Mapping
from typing import Any

from weave.npc.policy.model import ClusterSnapshot
from weave.npc.policy.parsing.label_policies import list_label_policies
from weave.npc.policy.parsing.manifests import could_be_policy
from weave.npc.source.store import ObjectKey


def build_listing(cluster: ClusterSnapshot, manifests: Mapping[ObjectKey, Mapping[str, Any]]) -> dict[str, Any]:
    """Return the JSON of `GET /policy/listing`. `manifests` has the objects of the host's policy source."""
    return {
        "manifests": {str(key): manifest for key, manifest in manifests.items() if could_be_policy(manifest)},
        "labels": [
            {"name": policy.display_name, "host": pod.node or "", "labels": dict(labels)}
            for policy, pod, labels in list_label_policies(cluster)
        ],
    }
