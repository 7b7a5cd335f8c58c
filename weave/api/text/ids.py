"""Shorten container ids for display."""

import re

SHORT_CHARACTERS = 12
"""Container runtimes show this many characters of an id."""
_RUNTIME_ID = re.compile(r"[0-9a-f]{32,}")


def short_id(container: str) -> str:
    """Shorten a container runtime's hexadecimal ID for display. Other IDs, such as namespace names, stay unchanged."""
    return container[:SHORT_CHARACTERS] if _RUNTIME_ID.fullmatch(container) else container
