"""Decide where `weave policy apply` writes new policies: to files in a directory, or to Kubernetes objects."""

import json
import os
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from weave.cli.policy.manifests import STANDARD_INPUT, parse_manifest_file, read_manifest_bytes
from weave.defaults import MANIFEST_SUFFIXES
from weave.errors import LocalError
from weave.kube.config import MAX_FILE_BYTES, ApiConfig, discover_config, parse_kubeconfig
from weave.kube.resource import CILIUM_POLICIES, CLUSTER_NETWORK_POLICIES, NETWORK_POLICIES
from weave.npc.policy.parsing.fields import ManifestError
from weave.npc.policy.parsing.objects import DEFAULT_NAMESPACE
from weave.npc.source.documents import decode_manifest_text, read_documents
from weave.npc.source.files import FileContents, choose_policy_file
from weave.system.text_files import read_file

USER_KUBECONFIG = Path("~/.kube/config")
NO_KUBECONFIG = (
    "changing policies in Kubernetes needs your credentials: give your kubeconfig with --kubeconfig, or "
    "put it before the policies on standard input (docs/policy.md has the command)"
)


def plan_policy_dir_writes(
    directory: Path, data: Mapping[Path, bytes], changes: Mapping[Path, FileContents]
) -> dict[str, bytes]:
    """Choose the file in the policy directory to which each manifest is copied; return `{absolute path: content}`."""
    existing = {
        str(path.relative_to(directory)): frozenset(parse_manifest_file(path, content, DEFAULT_NAMESPACE).objects)
        for path, content in read_manifest_bytes([directory]).items()
    }
    by_path: dict[str, bytes] = {}
    for path, contents in changes.items():
        if not contents.objects:
            continue
        first = next(iter(contents.objects))
        name = first.name if path == STANDARD_INPUT else path.name
        place = choose_policy_file(
            existing,
            name if Path(name).suffix.lower() in MANIFEST_SUFFIXES else f"{name}.yaml",
            contents.objects.keys(),
        )
        where = (directory / place).resolve()
        if parse_manifest_file(where, data[path], DEFAULT_NAMESPACE).objects != contents.objects:
            raise LocalError(
                f"cannot copy {path} to {where}: the copy would be parsed differently from the original; "
                "give each object a namespace, and use the destination file's format (YAML or JSON)"
            )
        if where.is_file() and read_manifest_bytes([where])[where] == data[path]:
            raise LocalError(
                f"{where} has these policies already, so there is no change to apply; to change "
                "them, edit a copy outside the policy directory and apply the copy"
            )
        if str(where) in by_path:
            raise LocalError(f"several input files would overwrite {where}; merge them into one file")
        by_path[str(where)] = data[path]
    return by_path


def serialise_kubernetes_policies(changes: Mapping[Path, FileContents]) -> dict[str, bytes]:
    """Serialise the policies as Kubernetes objects, keyed by their Kubernetes API paths."""
    kinds = {
        (f"{kind.group}/{version}", kind.kind): replace(kind, version=version)
        for kind in (NETWORK_POLICIES, CLUSTER_NETWORK_POLICIES, *CILIUM_POLICIES)
        for version in kind.supported_versions or (kind.version,)
    }
    by_path = {}
    for contents in changes.values():
        for key, file_object in contents.objects.items():
            kind = kinds.get((str(file_object.raw_manifest.get("apiVersion")), key.kind))
            if kind is not None:
                by_path[kind.path(key.namespace or None, key.name)] = json.dumps(
                    {**file_object.raw_manifest, "metadata": _set_namespace(file_object.raw_manifest, key.namespace)}
                ).encode()
            elif "Polic" in key.kind:
                raise LocalError(
                    f"cannot apply {key}: weave-npc does not watch the apiVersion "
                    f"{file_object.raw_manifest.get('apiVersion')} in Kubernetes, so it would not enforce this policy"
                )
    return by_path


def _set_namespace(manifest: Mapping[str, object], namespace: str) -> Mapping[str, object]:
    metadata = manifest.get("metadata")
    assert isinstance(metadata, Mapping)
    return {**metadata, "namespace": namespace} if namespace else metadata


def load_kubernetes_credentials(kubeconfig: Path | None, data: Mapping[Path, bytes]) -> dict[str, str]:
    """Return the Kubernetes API address and the user's credentials, which the router needs to apply policies."""
    given = next(_parse_kubeconfigs(data.get(STANDARD_INPUT, b"")), None)
    if kubeconfig is None and given is not None:
        return _serialise_credentials(parse_kubeconfig(json.dumps(given), Path()))
    default = USER_KUBECONFIG.expanduser()
    if kubeconfig is None and not os.environ.get("KUBECONFIG") and not default.exists():
        raise LocalError(NO_KUBECONFIG)
    return _serialise_credentials(
        discover_config(os.environ, kubeconfig or (None if os.environ.get("KUBECONFIG") else default))
    )


def _parse_kubeconfigs(data: bytes) -> Iterator[object]:
    try:
        for document in read_documents(decode_manifest_text(data), is_json=False):
            if isinstance(document, Mapping) and document.get("kind") == "Config" and "clusters" in document:
                yield document
    except ManifestError as exc:
        raise LocalError(f"cannot read standard input: {exc}") from exc


def _serialise_credentials(config: ApiConfig) -> dict[str, str]:
    """Serialise the Kubernetes credentials for the router.

    The result contains the bearer token itself, because the router may be unable to read the token file.
    """
    token = config.token
    try:
        if config.token_file is not None:
            token = read_file(config.token_file, MAX_FILE_BYTES).decode("ascii").strip()
    except (OSError, ValueError) as exc:
        raise LocalError(f"cannot read the kubeconfig's bearer token: {exc}") from exc
    credentials = {
        "server": config.server,
        "authority": config.authority,
        "token": token,
        "key": config.key,
        "certificate": config.certificate,
        "server_name": config.server_name,
    }
    return {name: value for name, value in credentials.items() if value}
