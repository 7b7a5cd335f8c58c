"""Decode text files in any Unicode encoding, and replace them atomically."""

import codecs
import os
from collections.abc import Iterable
from pathlib import Path

_MARKS = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)


def decode_text(data: bytes) -> str:
    """Decode UTF-8, UTF-16 or UTF-32 file content, with or without a byte order mark.

    Raise `UnicodeDecodeError`, with the encoding that was tried, for anything else.
    """
    encoding = next((name for mark, name in _MARKS if data.startswith(mark)), None)
    if encoding is None:
        encoding = {b"\0": "utf-16-be"}.get(data[:1]) or {b"\0": "utf-16-le"}.get(data[1:2]) or "utf-8"
    return data.decode(encoding)


def replace_file(path: Path, parts: Iterable[str], mode: int, *, sync: bool = False) -> None:
    """Replace a file atomically. With `sync`, the content is on disk before the rename."""
    new = Path(f"{path}.new")
    new.unlink(missing_ok=True)
    with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "w", encoding="utf-8") as file:
        os.fchmod(file.fileno(), mode)
        file.writelines(parts)
        if sync:
            file.flush()
            os.fsync(file.fileno())
    new.replace(path)
