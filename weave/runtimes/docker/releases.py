"""Read the current release of each project that `weave compose up` has deployed to this host.

`weave.deployer.compose.host` describes the files. `weave compose down` removes the link to the current release.
"""

import fcntl
import json
import os
import time
from contextlib import suppress
from pathlib import Path

from weave.model.containers.deployments import LEASE_S, count_required_containers
from weave.runtimes.docker.containers.desired_state import Deployment
from weave.system.text_files import read_file

MAX_COMPOSE_FILE_BYTES = 16 << 20


def read_deployments(projects: Path) -> dict[str, Deployment]:
    """Return the deployments by project name. Blocking."""
    deployments = {}
    for directory in sorted(projects.glob("*")):
        try:
            if _is_locked(directory / ".weave"):
                deployments[directory.name] = Deployment(is_in_progress=True)
                continue
            compose_file = json.loads(read_file(directory / ".weave/compose.json", MAX_COMPOSE_FILE_BYTES))
            deployments[directory.name] = Deployment(count_required_containers(compose_file))
        except FileNotFoundError, NotADirectoryError:
            continue
        except (OSError, ValueError, LookupError, TypeError, AttributeError) as exc:
            deployments[directory.name] = Deployment(error=str(exc))
    return deployments


def _is_locked(directory: Path) -> bool:
    """Return whether a step of a deployment runs, or has just run."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(descriptor)
    with suppress(FileNotFoundError):
        return time.time() - (directory / "lease").stat().st_mtime < LEASE_S
    return False
