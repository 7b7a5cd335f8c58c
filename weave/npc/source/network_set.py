"""Turn the router's replica of the network's policy set into changes of a `PolicyStore`. No I/O.

A version of the set takes effect as a whole or not at all. If an object cannot be parsed, the previous version stays in
force, because omitting a policy would allow traffic that it denies.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from weave.api.policy_set import PolicySetReport, ReplacedPolicyReport
from weave.npc.policy.parsing.fields import ManifestError, expect_object
from weave.npc.policy.parsing.manifests import POLICIES, parse_manifest
from weave.npc.source.store import (
    ObjectChanged,
    ObjectRemoved,
    SourceChange,
    SourceHealth,
    SourceSynced,
    read_object_key,
)

SET_KINDS = frozenset({"Namespace", *(kind for _, kind in POLICIES)})
"""The kinds in the set. Pods, nodes and services are excluded, because they could widen the policies of a host."""
NOT_RECEIVED = SourceHealth(is_healthy=False, message="the router has not received the network's policies yet")


def encode_object(manifest: Mapping[str, object]) -> str:
    """Return the text under which the set stores an object. Equal objects have equal texts."""
    with_string_keys = json.loads(json.dumps(manifest))
    return json.dumps(with_string_keys, sort_keys=True, separators=(",", ":"))


def parse_object(name: str, text: str) -> ObjectChanged:
    """Parse an object of the set; raise `ManifestError` if it is invalid."""
    try:
        manifest = expect_object(json.loads(text), "the object")
        key = read_object_key(manifest)
        value = parse_manifest(manifest)
    except (ManifestError, ValueError, RecursionError) as exc:
        raise ManifestError(f"cannot read the network's {name}: {exc}; upgrade weave, or remove the object") from exc
    if str(key) != name or key.kind not in SET_KINDS:
        raise ManifestError(f"the network's {name} has the manifest of {key}; remove the object")
    return ObjectChanged(key, manifest, value)


def parse_if_valid(name: str, text: str) -> ObjectChanged | None:
    """Parse an earlier version of an object; None if it is invalid, and so has never been in force."""
    try:
        return parse_object(name, text)
    except ManifestError:
        return None


@dataclass(slots=True)
class NetworkSetReader:
    """Parses each version of the set. Unchanged objects are not parsed again."""

    version: int | None = None
    """The last version that has been accepted."""
    generation: int = 0
    local_policies: Mapping[str, str] = field(default_factory=dict)
    replaced: Sequence[ReplacedPolicyReport] = ()
    """These three fields are from the report of `version`."""
    _objects: dict[tuple[str, str], ObjectChanged] = field(default_factory=dict)

    def read(self, report: PolicySetReport) -> list[SourceChange]:
        """Return the changes since the last accepted version."""
        if not report["Complete"]:
            return [NOT_RECEIVED]
        texts = [(row["Name"], row["Manifest"] or "") for row in report["Objects"]]
        try:
            objects = {text: self._objects.get(text) or parse_object(*text) for text in texts}
        except ManifestError as exc:
            return [SourceHealth(is_healthy=False, message=str(exc))]
        keys = {change.key for change in objects.values()}
        changes: list[SourceChange] = [ObjectRemoved(old.key) for old in self._objects.values() if old.key not in keys]
        changes += [change for text, change in objects.items() if text not in self._objects]
        self._objects, self.version = objects, report["Version"]
        self.generation = report["Generation"]
        self.local_policies, self.replaced = report.get("LocalPolicies", {}), report.get("Replaced", ())
        return [*changes, SourceSynced(), SourceHealth(True, f"{len(objects)} objects in version {self.version}")]
