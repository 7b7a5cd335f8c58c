"""Other releases: of weave, from git, and of Debian, whose programs scripts/programs.sh unpacks."""

import os
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import chdir, contextmanager
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import patch

import pytest

from tests.programs import UNPACKED

LAST_RELEASE = "8376374"
"""The commit of weave 4.0.0. Every test of an upgrade or a rollback starts from it."""


@dataclass(frozen=True, slots=True)
class Release:
    """Where the programs and libraries of a release are."""

    root: Path

    @property
    def environment(self) -> Mapping[str, str]:
        """Return what has a program find its own libraries."""
        libraries = [*self.root.glob("usr/lib/*-linux-gnu"), *self.root.glob("lib/*-linux-gnu")]
        xtables = libraries[0] / "xtables"
        extensions = {"XTABLES_LIBDIR": str(xtables)} if xtables.exists() else {}
        return {"LD_LIBRARY_PATH": ":".join(map(str, libraries)), **extensions}

    def command(self, program: str, *words: str, directory: str = "usr/sbin") -> list[str]:
        """Return the command that runs a program of this release."""
        settings = [f"{name}={value}" for name, value in self.environment.items()]
        return ["env", *settings, str(self.root / directory / program), *words]

    def command_with_own_libc(self, program: str) -> list[str]:
        """Return the command that runs a program with this release's dynamic loader and C library."""
        [loader] = self.root.glob("usr/lib/*-linux-gnu/ld-linux-*")
        return [str(loader), "--library-path", str(loader.parent), str(self.root / "usr/sbin" / program)]


def release(suite: str, setup_command: str = "make setup") -> Release:
    """Return the unpacked packages of a Debian release. Skip the test only if the mirror could not provide them."""
    reason = UNPACKED / f"{suite}.unavailable"
    if reason.exists():
        pytest.skip(reason.read_text().strip())
    if not (UNPACKED / suite / "packages").exists():
        pytest.fail(f"the packages of Debian {suite} are not unpacked; run `{setup_command}`", pytrace=False)
    return Release(UNPACKED / suite)


def weave_release(commit: str, folder: Path) -> Path:
    """Unpack the source of a released commit into a folder; skip the test if this checkout lacks the commit."""
    done = subprocess.run(
        ["git", "-C", Path(__file__).parents[2], "archive", commit, "weave", "store", "pyproject.toml"],
        capture_output=True,
        check=False,
    )
    if done.returncode:
        pytest.skip(f"this checkout lacks the commit {commit}")
    subprocess.run(["tar", "-x", "-C", folder], input=done.stdout, check=True)
    return folder


@contextmanager
def run_from(source: Path) -> Iterator[None]:
    """Start weave's programs from this source, also a router's DNS process, which ignores the working directory."""
    with chdir(source), patch.dict(os.environ, PYTHONPATH=str(source)):
        yield
