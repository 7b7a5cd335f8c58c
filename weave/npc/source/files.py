"""Parse YAML and JSON manifest files into objects. No I/O.

A file may contain several documents and lists. Objects that policies do not depend on are ignored. There are three
kinds of error:

* An object that may be a policy cannot be parsed: the whole file is rejected (`ManifestError`), because omitting a
  policy would allow traffic that it denies.
* Another relevant object, such as a namespace, cannot be parsed: it is skipped and listed in `faults`.
* The input is a likely mistake, such as an unknown metadata field: it is listed in `warnings`.

`dependencies` decides which faults and which duplicate names could weaken isolation.
"""

import json
import re
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field, replace

from weave.errors import LocalError
from weave.npc.policy.parsing.fields import ManifestError, check_nested_value_limit, quote
from weave.npc.policy.parsing.manifests import Manifest, could_be_policy, find_manifest_parser, intended_kind
from weave.npc.policy.parsing.objects import DEFAULT_NAMESPACE
from weave.npc.source.documents import decode_manifest_text, read_documents
from weave.npc.source.store import NAMESPACED, Object, ObjectKey, read_object_key

IGNORED = "ignored file"
"""The pseudo-kind of an unparsable file that mentions nothing relevant to policies."""
NEEDED_KINDS = frozenset({"Pod", "Namespace", "Node", "file"})
"""An invalid object of these kinds makes the source unhealthy; an invalid workload or service does not."""
_REFERENCED_KINDS = frozenset({"Pod", "Namespace", "Node", "Service", "EndpointSlice"})
"""The kinds that policies can depend on."""
_POLICY_TEXT = re.compile(
    r"network\W?polic|podselector|\Wnetworking\.k8s\.io(?!.*\bingress)", re.IGNORECASE | re.DOTALL
)
_OBJECT_TEXT = re.compile(
    r"\bkind[\"']?\s*:\s*[\"']?"
    r"(Pod|Namespace|Node|Service|EndpointSlice|Deployment|\w+Set|ReplicationController|(?:Cron)?Job)\b"
)
_METADATA_FIELDS = frozenset(
    {"name", "generateName", "namespace", "labels", "annotations", "uid", "resourceVersion", "generation", "selfLink"}
    | {"creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "clusterName"}
    | {"ownerReferences", "finalizers", "managedFields"}
)
"""The fields of Kubernetes' ObjectMeta. Only files are checked, because a newer API server may add fields."""
_CHANGES_OTHERS = (
    "namespace",
    "namePrefix",
    "nameSuffix",
    "commonLabels",
    "labels",
    "patches",
    "replacements",
    "patchesStrategicMerge",
    "patchesJson6902",
)
"""The fields with which a Kustomization modifies other files."""


def choose_policy_file(files: Mapping[str, Set[ObjectKey]], name: str, objects: Set[ObjectKey]) -> str:
    """Return the policy file in which to save `objects`: the file that already defines any of them, or else `name`.

    Raise `LocalError` if overwriting that file would delete other objects, or if several files define the objects.
    """
    matches = sorted(place for place, contained in files.items() if contained & objects)
    if len(matches) > 1:
        raise LocalError(
            f"the objects in {name} are already defined in several files ({', '.join(matches)}), but "
            f"a file can replace only one other file; split {name} to match the existing files"
        )
    place = matches[0] if matches else name
    lost = sorted(map(str, files.get(place, frozenset()) - objects))
    if lost:
        raise LocalError(
            f"{place} would be replaced, but it also contains {', '.join(lost)}; "
            + (f"add those objects to {name}" if matches else "give the new file another name")
        )
    return place


@dataclass(frozen=True, slots=True)
class ParsedManifest:
    """One object, as its original manifest and as a parsed value."""

    raw_manifest: Object
    value: Manifest


@dataclass(frozen=True, slots=True)
class FileContents:
    """The objects and errors of one file."""

    objects: Mapping[ObjectKey, ParsedManifest] = field(default_factory=dict)
    faults: Mapping[ObjectKey, str] = field(default_factory=dict)
    """Invalid objects other than policies, and the reasons."""
    warnings: Sequence[str] = ()
    is_empty: bool = False
    """The file has only white space. A file with comments is not empty."""
    is_unrelated: bool = False
    """The file has data, such as an HTTP error page, but neither a Kubernetes object nor a list of objects."""
    invalid_kinds: frozenset[str] = frozenset()
    """The kinds that the objects in `faults` may have."""
    shadowed: Sequence[tuple[ObjectKey, ParsedManifest]] = ()
    """The definitions that a later definition in the same file replaces."""


def read_objects(data: bytes, *, is_json: bool, namespace: str = DEFAULT_NAMESPACE) -> FileContents:
    """Parse a manifest file; raise a one-line `ManifestError` if an unparsable part might be a policy.

    `namespace` is the default for objects without `metadata.namespace`.
    """
    if not data.strip():
        return FileContents(warnings=["the file is empty"], is_empty=True)
    try:
        documents = list(read_documents(decode_manifest_text(data), is_json=is_json))
    except ManifestError as exc:
        text = data.replace(b"\0", b"").decode("latin-1")
        if _POLICY_TEXT.search(text):
            raise
        kinds = frozenset(_OBJECT_TEXT.findall(text))
        return FileContents(faults={ObjectKey("file" if kinds else IGNORED, "", ""): str(exc)}, invalid_kinds=kinds)
    reader = _ObjectCollector(namespace)
    for document in documents:
        for value in _expand_list_objects(document):
            reader.add_object(value)
    values = [document for document in documents if document is not None]
    is_unrelated = bool(values) and not reader.objects and not any(map(_is_object_or_list, values))
    return FileContents(
        reader.objects,
        reader.faults,
        reader.warnings,
        is_unrelated=is_unrelated,
        invalid_kinds=frozenset(reader.invalid_kinds),
        shadowed=reader.shadowed,
    )


def _is_object_or_list(document: object) -> bool:
    """Return whether a document is a Kubernetes object or a list of objects. A Status is the API server's error."""
    if document == [] or (isinstance(document, Mapping) and document.get("items") == []):
        return True
    return any(value.get("kind") not in (None, "Status") for value in _expand_list_objects(document))


class _ObjectCollector:
    """Collect the objects of one file."""

    def __init__(self, namespace: str) -> None:
        self.objects: dict[ObjectKey, ParsedManifest] = {}
        self.faults: dict[ObjectKey, str] = {}
        self.warnings: list[str] = []
        self.invalid_kinds: set[str] = set()
        self.shadowed: list[tuple[ObjectKey, ParsedManifest]] = []
        self._default_namespace = namespace

    def add_object(self, value: Mapping[str, object]) -> None:
        try:
            self._parse_and_add(value)
        except ManifestError as exc:
            name = _describe_object(value)
            reason = f"{name}: {exc}" if name else str(exc)
            if could_be_policy(value):
                raise ManifestError(reason) from exc
            self.faults[_object_key_or_fallback(value, name)] = reason
            kind = intended_kind(value.get("apiVersion"), value.get("kind"))
            self.invalid_kinds |= {str(kind)} if kind else _REFERENCED_KINDS
        if value.get("kind") == "Kustomization":
            changing = [key for key in _CHANGES_OTHERS if value.get(key)]
            if changing:
                self.warnings.append(
                    f"a Kustomization modifies these files ({', '.join(changing)}); to check the "
                    "result, save the output of `kustomize build` and read that"
                )

    def _parse_and_add(self, value: Mapping[str, object]) -> None:
        read = find_manifest_parser(value)
        if read is None:
            return
        self._check_metadata_fields(value)
        value = self._apply_default_namespace(value)
        identity = read_object_key(value)
        check_nested_value_limit(value, str(identity))
        _require_json_serialisable(value)
        if identity in self.objects and self.objects[identity].raw_manifest != value:
            self.warnings.append(f"{identity} is defined twice; the last definition is used")
            self.shadowed.append((identity, self.objects[identity]))
        self.objects[identity] = ParsedManifest(value, read(value))

    def _check_metadata_fields(self, value: Mapping[str, object]) -> None:
        """Warn about unknown metadata fields. Raise `ManifestError` if a selected namespace or label may be lost."""
        has_selectable_labels = value.get("kind") in ("Namespace", "Node")
        if has_selectable_labels and "labels" in value:
            raise ManifestError("the field 'labels' is top-level but belongs under metadata; correct the indentation")
        metadata = value.get("metadata")
        if not isinstance(metadata, Mapping):
            return
        unknown = next((key for key in metadata if key not in _METADATA_FIELDS), None)
        if unknown is None:
            return
        message = f"metadata has the unknown field {quote(unknown)}; correct or remove it"
        if could_be_policy(value) and value.get("kind") in NAMESPACED and not metadata.get("namespace"):
            raise ManifestError(message)
        if has_selectable_labels and not metadata.get("labels"):
            raise ManifestError(message)
        self.warnings.append(f"{_describe_object(value)}: {message}")

    def _apply_default_namespace(self, value: Mapping[str, object]) -> Mapping[str, object]:
        """Return the object with the reader's default namespace, if the object is namespaced and sets no namespace."""
        metadata = value.get("metadata")
        if (
            self._default_namespace == DEFAULT_NAMESPACE
            or value.get("kind") not in NAMESPACED
            or not isinstance(metadata, Mapping)
            or metadata.get("namespace")
        ):
            return value
        return {**value, "metadata": {**metadata, "namespace": self._default_namespace}}


def path_order(name: str) -> list[str]:
    """Return the sort key of a file's relative name. The order decides between two definitions of an object."""
    return name.split("/")


def merge_file_contents(files: Mapping[str, FileContents]) -> FileContents:
    """Merge the contents of several files. If two objects have the same name, the later object wins."""
    objects: dict[ObjectKey, ParsedManifest] = {}
    places: dict[ObjectKey, str] = {}
    faults: dict[ObjectKey, str] = {}
    warnings: list[str] = []
    for place, contents in files.items():
        warnings += [f"{place}: {note}" for note in contents.warnings]
        faults |= {
            replace(identity, name=identity.name or place): f"{place}: {fault}"
            for identity, fault in contents.faults.items()
        }
        for identity, file_object in contents.objects.items():
            known = objects.get(identity)
            if known is not None and known.raw_manifest != file_object.raw_manifest:
                warnings.append(f"{identity} is in {places[identity]} and in {place}; the one in {place} is used")
            objects[identity] = file_object
            places[identity] = place
    return FileContents(objects, faults, warnings)


def _expand_list_objects(document: object, kind: str = "", version: object = None) -> Iterator[Mapping[str, object]]:
    """Yield the objects of a document, expanding lists. Items of a typed list, such as a PodList, may omit `kind`."""
    if isinstance(document, list):
        for element in document:
            yield from _expand_list_objects(element, kind, version)
    elif isinstance(document, Mapping):
        own = document.get("kind")
        if isinstance(document.get("items"), list) and (own is None or str(own).endswith("List")):
            yield from _expand_list_objects(
                document["items"], str(own or "").removesuffix("List"), document.get("apiVersion")
            )
        else:
            yield {"apiVersion": version, "kind": kind, **document} if kind and not own else document


def _describe_object(value: Mapping[str, object]) -> str:
    metadata = value.get("metadata")
    name = metadata.get("name") if isinstance(metadata, Mapping) else None
    kind = value.get("kind")
    parts = [kind] if isinstance(kind, str) and kind.isprintable() else []
    return " ".join([*parts, quote(name)] if isinstance(name, str) else parts)


def _object_key_or_fallback(value: Mapping[str, object], name: str) -> ObjectKey:
    try:
        return read_object_key(value)
    except ManifestError:
        return ObjectKey(str(value.get("kind") or "object"), "", name)


def _require_json_serialisable(value: object) -> None:
    """Raise `ManifestError` for values that JSON cannot represent: binary data, sets, NaN, lone surrogates."""
    seen: set[int] = set()
    waiting = [value]
    while waiting:
        inner = waiting.pop()
        if id(inner) in seen:  # YAML aliases may refer to a long string many times
            continue
        seen.add(id(inner))
        if isinstance(inner, dict):
            waiting += [*inner, *inner.values()]
        elif isinstance(inner, list):
            waiting += inner
        else:
            try:
                json.dumps(inner, allow_nan=False, ensure_ascii=False).encode()
            except (TypeError, ValueError) as exc:
                raise ManifestError(
                    f"JSON cannot represent the value {quote(inner)} ({type(inner).__name__}); put strings in quotes"
                ) from exc
