"""Read the file of `weave attach --plugin`: a CNI configuration, or a NetworkAttachmentDefinition that contains one."""

import json
import re
from collections.abc import Mapping
from pathlib import Path

from weave.errors import LocalError
from weave.kube.resource import NETWORK_DEFINITIONS, as_mapping, as_text, metadata
from weave.npc.policy.parsing.fields import ManifestError
from weave.npc.source.documents import decode_manifest_text, read_documents
from weave.system.text_files import read_file

MAX_FILE_BYTES = 1 << 20


def read_cni_config_file(path: Path) -> Mapping[str, object]:
    """Read a CNI configuration from a file, which may be a NetworkAttachmentDefinition.

    If the configuration has no network name, use the name of the NetworkAttachmentDefinition, or else of the file.
    """
    document = _parse_cni_config_file(path)
    name = re.sub(r"[^A-Za-z0-9_.-]+", "-", path.stem).strip("_.-") or "network"
    if document.get("kind") == NETWORK_DEFINITIONS.kind:
        name = as_text(metadata(document).get("name")) or name
        document = _parse_nad_spec_config(path, as_text(as_mapping(document.get("spec")).get("config")))
    return {**document, "name": document.get("name") or name}


def _parse_cni_config_file(path: Path) -> Mapping[str, object]:
    try:
        content = decode_manifest_text(read_file(path, MAX_FILE_BYTES, allow_pipe=True))
        is_json = NETWORK_DEFINITIONS.kind not in content or content.lstrip("{ \t\r\n").startswith('"')
        documents = (
            [json.loads(content)]
            if is_json
            else [
                document
                for document in read_documents(content, is_json=False)
                if as_mapping(document).get("kind") == NETWORK_DEFINITIONS.kind
            ]
        )
    except OSError as exc:
        raise LocalError(f"cannot read {path}: {exc.strerror}") from exc
    except ManifestError as exc:
        raise LocalError(f"cannot read {path}: {exc}") from exc
    except (ValueError, RecursionError) as exc:
        raise LocalError(f"{path} is not JSON: {exc}") from exc
    if len(documents) != 1 or not isinstance(documents[0], dict):
        raise LocalError(f"{path} should contain exactly one CNI configuration or NetworkAttachmentDefinition")
    return documents[0]


def _parse_nad_spec_config(path: Path, configuration: str) -> Mapping[str, object]:
    if not configuration.strip():
        raise LocalError(
            f"the NetworkAttachmentDefinition in {path} has no spec.config; pass the network's CNI "
            "configuration file instead"
        )
    try:
        document = json.loads(configuration)
    except (ValueError, RecursionError) as exc:
        raise LocalError(f"spec.config in {path} is not JSON: {exc}") from exc
    if not isinstance(document, dict):
        raise LocalError(f"spec.config in {path} should be a JSON object")
    return document
