"""The API encoding of a policy change that the router monitors and may roll back. No I/O.

A policy change consists of the new contents of policy files, of Kubernetes policy objects, or of objects in the
network's policy set.
"""

import json
import zlib
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, TypedDict

from weave.errors import LocalError

MAX_WATCH_S = 86_400 + 3600
"""The maximum watch time of a policy change: one day, plus time to confirm."""
MAX_CHANGE_BYTES = 8 << 20
"""The maximum uncompressed size of a policy change. The request body limit is lower, but policies compress well."""


class PolicyChangeReport(TypedDict):
    """The state of a `weave policy apply`: the new policies are still monitored, were kept, or were rolled back."""

    State: Literal["watched", "kept", "taken back"]
    Reason: str
    """The reason for the rollback, or empty."""


@dataclass(frozen=True, slots=True)
class PolicyChange:
    """New network policies, and how long to monitor them for denied connections."""

    manifests: Mapping[str, bytes]
    """The new manifests, keyed by file path or by Kubernetes API path."""
    confirm_timeout_s: int
    """The change is rolled back unless it is confirmed within this time."""
    kube_api_config: Mapping[str, str] | None = field(default=None, repr=False)
    """The API server and the user's credentials, as fields of `weave.kube.config.ApiConfig`; None for files."""
    set_objects: Mapping[str, str | None] = field(default_factory=dict)
    """The new objects of the network's policy set, by name; None removes an object."""
    replaced_files: Sequence[str] = ()
    """The policy files of this host that are removed once `set_objects` are in force."""

    @property
    def removed_objects(self) -> list[str]:
        """Return the names of the objects that the change removes."""
        return [name for name, text in self.set_objects.items() if text is None]


def encode_policy_change(change: PolicyChange) -> bytes:
    """Encode a policy change as a request body."""
    contents = {place: b64encode(content).decode() for place, content in change.manifests.items()}
    written = {name: text for name, text in change.set_objects.items() if text is not None}
    network: list[object] = [written, change.replaced_files] if change.set_objects else []
    if removed := change.removed_objects:
        network.append(removed)
    return zlib.compress(json.dumps([contents, change.confirm_timeout_s, change.kube_api_config, *network]).encode())


def decode_policy_change(data: bytes) -> PolicyChange:
    """Decode the policy change in a request body; raise `LocalError` if it is invalid."""
    try:
        contents, watch_s, access, *network = json.loads(zlib.decompressobj().decompress(data, MAX_CHANGE_BYTES))
        set_objects, replaced_files, *removals = network or ({}, [])
        (removed,) = removals or ([],)
        change = PolicyChange(
            {str(place): b64decode(content, validate=True) for place, content in contents.items()},
            int(watch_s),
            None if access is None else {str(key): str(access[key]) for key in access},
            {str(name): str(text) for name, text in set_objects.items()} | dict.fromkeys(map(str, removed)),
            tuple(map(str, replaced_files)),
        )
    except (zlib.error, ValueError, TypeError, AttributeError, RecursionError) as exc:
        raise LocalError(
            f"the policy change cannot be read, or is larger than {MAX_CHANGE_BYTES} bytes: {exc}"
        ) from exc
    paths = (*change.manifests, *change.replaced_files)
    if not (change.manifests or change.set_objects) or not all(path.startswith("/") for path in paths):
        raise LocalError("invalid policy change: expected file contents keyed by absolute path")
    if not 1 <= change.confirm_timeout_s <= MAX_WATCH_S:
        raise LocalError(f"the --watch period of a policy change must be 1 to {MAX_WATCH_S} seconds")
    return change
