"""Detect an upgrade of the package, and keep a daemon from loading OpenSSL twice."""

import sys
from importlib import import_module
from importlib.util import find_spec, module_from_spec
from pathlib import Path
from typing import Any

import weave


def _package_file_identity() -> tuple[int, int] | None:
    try:
        status = Path(weave.__file__).stat()
    except OSError:
        return None
    return status.st_size, status.st_mtime_ns


_PACKAGE_AT_START = _package_file_identity()


def package_identity() -> str:
    """Return a text that differs between two installations of weave, also if they have the same version."""
    return f"{weave.__version__} {weave.__file__} {_PACKAGE_AT_START}"


def is_package_replaced() -> bool:
    """Return whether weave was upgraded since this process started, so that an import would mix two versions."""
    return _package_file_identity() != _PACKAGE_AT_START


def use_built_in_hashes() -> None:
    """Save 3 MiB by keeping `hashlib` and `hmac` from loading OpenSSL. Call this before importing either.

    Without `_hashlib`, both use Python's built-in hash functions. Some builds of Python omit these functions, and keep
    `_hashlib`.
    """
    if find_spec("_sha2"):
        sys.modules.setdefault("_hashlib", None)  # type: ignore[arg-type]


def defer_openssl_imports() -> None:
    """Save 4 MiB in a process that uses trio, and rarely TLS. Call this before importing any dependency.

    trio imports `ssl`, which loads the system's OpenSSL. `cryptography` has its own copy.
    """
    use_built_in_hashes()
    spec = None if "ssl" in sys.modules else find_spec("ssl")
    if spec is None:
        return
    sys.modules["ssl"] = None  # type: ignore[assignment]
    import_module("asyncio")  # Starlette imports asyncio, which would load `ssl`, but also works without it
    placeholder = module_from_spec(spec)  # not `LazyLoader`, because the `import` statement loads a lazy module

    def load(attribute: str) -> Any:
        if attribute == "__path__":  # `from ssl import` reads this attribute
            raise AttributeError(attribute)
        if sys.modules.get("ssl") is placeholder:
            del sys.modules["ssl"]
        return getattr(import_module("ssl"), attribute)

    vars(placeholder).update(__getattr__=load)
    sys.modules["ssl"] = placeholder
