"""The programs that tests may run: those that requirements/programs.txt declares and `make setup` provides."""

import os
import shutil
import sys
from collections.abc import Iterable
from pathlib import Path

PROJECT = Path(__file__).parents[1]
UNPACKED = PROJECT / "build" / "programs"
"""What scripts/programs.sh unpacked instead of installing it."""
MACHINE_PATH = os.environ.setdefault("TESTS_MACHINE_PATH", os.environ.get("PATH", os.defpath))
"""The PATH before pytest restricted it. Only scripts that install their own programs get it."""
SEARCH_PATH = f"{UNPACKED}/bin:/usr/sbin:/usr/bin:/sbin:/bin:{MACHINE_PATH}"
"""Debian's programs come first: a Docker client in /usr/local may be too new for Debian's daemon."""
PURPOSES = frozenset(os.environ.get("TESTS_PURPOSES", "check,test,test-all").split(","))
"""`make test` names only the purposes that it installs, so a test that needs more fails on every machine."""


def _read_declared() -> frozenset[str]:
    lines = (PROJECT / "requirements" / "programs.txt").read_text(encoding="utf-8").splitlines()
    rows = [line.split() for line in lines if line and not line.startswith("#")]
    return frozenset(name for row in rows if PURPOSES & set(row[0].split(",")) for name in row[3:])


DECLARED = _read_declared()
"""The names of programs, and the absolute paths of required files."""


def package_file(path: str) -> Path:
    """Return a file of a Debian package: the unpacked copy if there is one, otherwise the installed file."""
    relative = path.removeprefix("/")
    copies = (UNPACKED / "root" / name for name in (relative, relative.removeprefix("usr/")))  # /bin is /usr/bin
    return next((copy for copy in copies if copy.exists()), Path(path))


def _find(name: str) -> str | None:
    if name not in DECLARED:
        raise LookupError(f"{name} is not declared for {sorted(PURPOSES)}; add it to requirements/programs.txt")
    if name.startswith("/"):
        return str(package_file(name)) if package_file(name).exists() else None
    return shutil.which(name, path=SEARCH_PATH)


def describe_missing(names: Iterable[str]) -> str:
    """Return which of these declared programs are missing and how to get them; empty if none is missing."""
    missing = sorted(name for name in names if _find(name) is None)
    return f"not installed: {', '.join(missing)}; run `make setup`" if missing else ""


def program(name: str) -> str:
    """Return the path of a declared program."""
    found = _find(name)
    if found is None:
        raise FileNotFoundError(describe_missing([name]))
    return found


def link_programs(directory: Path) -> None:
    """Fill a directory with a link to each declared program that the machine has, and to Python."""
    (directory / "python3").symlink_to(Path(sys.executable).resolve())
    for name in DECLARED:
        if not name.startswith("/") and (found := _find(name)):
            (directory / name).symlink_to(found)
