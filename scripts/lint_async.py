"""Check `weave` and `store` with the rules of flake8-async, several of which ruff lacks.

The command of flake8-async parses each file with libcst, which takes 95% of its time. This script runs only the rules
that work on Python's own syntax tree. Of the other rules, ruff has ASYNC100, and ASYNC119 covers ASYNC101 in async
generators.
"""

import argparse
import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path

from flake8_async import Plugin
from flake8_async.base import Options
from flake8_async.runner import Flake8AsyncRunner

PACKAGES = ("weave", "store")
DISABLED = "ASYNC106,ASYNC114,ASYNC128,ASYNC4,ASYNC9"


def findings(path: Path, options: Options) -> Iterator[str]:
    """Yield the findings in a file that no `noqa` comment suppresses."""
    source = path.read_text(encoding="utf-8")
    if not re.search("async |trio", source):
        return
    for error in Flake8AsyncRunner.run(ast.parse(source), options):
        if error.code not in source.splitlines()[error.line - 1].partition("# noqa:")[2]:
            yield f"{path}:{error}"


def main() -> int:
    """Print the findings, and return the exit status."""
    parser = argparse.ArgumentParser()
    Plugin.add_options(parser)
    Plugin.parse_options(parser.parse_args([f"--disable={DISABLED}"]))
    options = Plugin.from_source("").options
    found = [
        line for package in PACKAGES for path in sorted(Path(package).rglob("*.py")) for line in findings(path, options)
    ]
    sys.stdout.writelines(f"{line}\n" for line in found)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
