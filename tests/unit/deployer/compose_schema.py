"""Read the JSON schema that a Compose binary embeds."""

import json
from pathlib import Path

MAX_SCHEMA_BYTES = 1 << 20


def read_service_keys(compose: Path) -> set[str]:
    """Return the keys that a service may have."""
    binary = compose.read_bytes()
    start = binary.rindex(b"{", 0, binary.index(b'"title": "Compose Specification"'))
    schema, _ = json.JSONDecoder().raw_decode(binary[start : start + MAX_SCHEMA_BYTES].decode(errors="replace"))
    return set(schema["$defs"]["service"]["properties"])
