"""The manifest, the chart and the image of an earlier release, built from the git history."""

import os
import re
import shutil
import subprocess
from pathlib import Path

from tests.programs import MACHINE_PATH, PROJECT

BUILDS = PROJECT / "build" / "releases"
BUILD_DEADLINE_S = 900
REPOSITORY = "weave.local/weave"


def _git(*words: str) -> bytes:
    return subprocess.run(["git", "-C", str(PROJECT), *words], check=True, capture_output=True).stdout


def is_in_history(commit: str) -> bool:
    """Return whether this checkout has a commit. A shallow clone may lack it."""
    try:
        _git("cat-file", "-e", commit)
    except subprocess.CalledProcessError:
        return False
    return True


def manifest(commit: str) -> str:
    """Return the manifest of a release, with the commit as the image tag."""
    text = _git("show", f"{commit}:deploy/kubernetes/weave.yaml").decode()
    return re.sub(rf"{re.escape(REPOSITORY)}:\S+", f"{REPOSITORY}:{commit}", text)


def chart(commit: str, directory: Path) -> Path:
    """Write the Helm chart of a release below a directory, with the commit as the image tag."""
    subprocess.run(["tar", "-x", "-C", str(directory)], input=_git("archive", commit, "deploy"), check=True)
    metadata = directory / "deploy" / "helm" / "weave" / "Chart.yaml"
    metadata.write_text(re.sub(r"appVersion: \S+", f'appVersion: "{commit}"', metadata.read_text()))
    return metadata.parent


def image(commit: str) -> Path:
    """Build the image of a release with that release's script, unless the archive exists."""
    archive, source = BUILDS / f"{commit}.tar", BUILDS / commit
    if not archive.exists():
        shutil.rmtree(source, ignore_errors=True)
        (source / "build").mkdir(parents=True)
        subprocess.run(["tar", "-x", "-C", str(source)], input=_git("archive", commit), check=True)
        (PROJECT / "build" / "containers").mkdir(exist_ok=True)
        (source / "build" / "containers").symlink_to(PROJECT / "build" / "containers")  # reuses the base image
        subprocess.run(
            [str(source / "deploy" / "image.sh"), "image.tar"],
            check=True,
            timeout=BUILD_DEADLINE_S,
            env={**os.environ, "PATH": MACHINE_PATH, "IMAGE": f"{REPOSITORY}:{commit}"},
        )
        (source / "image.tar").rename(archive)
        shutil.rmtree(source)
    return archive
