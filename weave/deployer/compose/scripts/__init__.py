"""The POSIX shell scripts that run on the hosts, with `sh -e`. They carry out a step of a plan, and decide nothing.

A host has no copy of these files, so `load_script` inlines each `. FILE`. A step that changes a host runs after
`step.sh`, and has the functions and variables of `project.sh`.
"""

import re
from functools import cache
from pathlib import Path

from weave.api.replacements import EXIT_IP_IN_USE
from weave.model.containers.deployments import LEASE_S, PROJECTS

LOG_LINES = 20
"""How many lines of a failed container's log are shown."""
_CONSTANTS = f"ROOT={PROJECTS}; LEASE_S={LEASE_S}; LOG_LINES={LOG_LINES}; EXIT_IP_IN_USE={EXIT_IP_IN_USE}\n"
_INCLUDE = re.compile(r"^\. (\S+)\n", re.MULTILINE)
_COMMENT = re.compile(r"^ *#.*\n", re.MULTILINE)


@cache
def load_script(name: str) -> str:
    """Return a script such as `lock` or `images/pull`, without its comments."""
    return _CONSTANTS + _read(Path(__file__).parent / f"{name}.sh")


def _read(path: Path) -> str:
    return _INCLUDE.sub(lambda match: _read(path.parent / match[1]), _COMMENT.sub("", path.read_text()))
