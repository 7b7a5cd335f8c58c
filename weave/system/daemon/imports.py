"""Keep a daemon from mixing two versions after an upgrade, and from loading OpenSSL twice."""

import os
import sys
from importlib import import_module
from importlib.util import find_spec, module_from_spec
from typing import Any

import weave
from weave.errors import EnvironmentFailure

type _FileIdentity = tuple[int, int] | None


class PackageReplacedError(EnvironmentFailure, ImportError):
    """An import was refused, because the process has loaded other modules of that package from a previous version."""


def _file_identity(path: str) -> _FileIdentity:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_size, status.st_mtime_ns


_PACKAGE_AT_START = _file_identity(weave.__file__)


class _UpgradeGuard:
    """The first finder of every import. It finds nothing, but refuses the modules of a package that was replaced.

    Libraries import some modules at their first use, so the call sites of late imports cannot be listed.
    """

    def __init__(self) -> None:
        self._identities = {weave.__file__: _PACKAGE_AT_START, os.__file__: _file_identity(os.__file__)}

    def find_spec(self, name: str, *_: object) -> None:
        package = name.partition(".")[0]
        root = os if package in sys.stdlib_module_names else sys.modules.get(package)
        path = getattr(root, "__file__", None)
        if path is None:  # the process has loaded nothing of the package yet
            return
        identity = _file_identity(path)
        if self._identities.setdefault(path, identity) != identity:
            raise PackageReplacedError(
                f"cannot load {name}: weave was upgraded while this process ran; run `weave restart`"
            )


def guard_imports() -> None:
    """Refuse every later import that would mix two versions of a package. Call this first in each daemon."""
    sys.meta_path.insert(0, _UpgradeGuard())


def package_identity() -> str:
    """Return a text that differs between two installations of weave, also if they have the same version."""
    return f"{weave.__version__} {weave.__file__} {_PACKAGE_AT_START}"


def is_package_replaced() -> bool:
    """Return whether weave was upgraded since this process started, so that an import would mix two versions."""
    return _file_identity(weave.__file__) != _PACKAGE_AT_START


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
