"""What must hold in every lab apart from its packets: clean logs, and a router that does not grow."""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from tests.system.matrix import OWNER
from weave.lab.lab import Lab
from weave.lab.state import load

ALLOWED_GROWTH = {"MiB of memory": 16, "threads": 8, "file descriptors": 12}

Usage = Mapping[str, int]


def tracebacks(lab: Lab) -> Iterator[str]:
    """Yield the end of each log of a router or policy controller that contains a traceback."""
    for host in (view.name for view in lab.hosts()):
        for log in sorted(lab.log_file(host).parent.glob("*.log")):
            _, found, rest = log.read_text(errors="replace").partition("Traceback")
            if found:
                yield f"{host}/{log.name}: {found}{rest[:2000]}"


def usage(lab: Lab) -> Usage:
    """Return the resources of the router of h1, which runs until the last event."""
    router = load(lab.name).hosts[OWNER].router
    assert router is not None
    status = dict(re.findall(r"(\w+):\s+(\d+)", Path(f"/proc/{router.pid}/status").read_text()))
    return {
        "MiB of memory": int(status["RssAnon"]) // 1024,
        "threads": int(status["Threads"]),
        "file descriptors": len(os.listdir(f"/proc/{router.pid}/fd")),
    }


def growth(samples: Sequence[Usage]) -> Iterator[str]:
    """Yield the resources that are higher throughout the last third of the samples than ever in the first third."""
    third = len(samples) // 3
    for name, allowed in ALLOWED_GROWTH.items() if third > 1 else ():
        first, last = max(row[name] for row in samples[:third]), min(row[name] for row in samples[-third:])
        if last > first + allowed:
            yield f"the router of {OWNER} grew from {first} to {last} {name}"
