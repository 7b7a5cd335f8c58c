"""Measure, copy and replace the files of volumes and paths on one machine, with GNU tar and coreutils.

A copy arrives in a staging directory beside its place, and is renamed once it is verified. So a place never has a
partial copy, and a staging directory is all that weave ever deletes.
"""

import posixpath
import re
from collections.abc import Callable, Collection, Generator, Iterable, Mapping
from dataclasses import replace
from itertools import batched

from weave.deployer.compose.data.moves import Storage, Survey
from weave.deployer.compose.scripts import load_script
from weave.deployer.ssh import LONG_STEP_TIMEOUT_S, Host
from weave.model.containers.labels import COMPOSE_PROJECT

MIN_READ_BYTES_PER_S = 1 << 20
"""The speed of the slowest disk for which a checksum's timeout suffices."""

_FIELDS_PER_SOURCE = 6
_SEND = load_script("storage/files") + 'archive --create --sparse --format=posix --directory="${1%/*}/" "./${1##*/}"'
_DISCARD = load_script("storage/files") + 'for path; do rm -rf -- "$(staging "$path")"; done'
_USER_MAPPING = re.compile(r"/(\d+\.\d+)$")
"""With `userns-remap`, Docker's root directory is named after the first uid and gid."""


class Disk:
    """The files of a host or of the operator. `perform` runs a step under the host's lock."""

    def __init__(self, ssh: Host, perform: Callable[..., object], project_name: str = "") -> None:
        self._ssh = ssh
        self._perform = perform
        self._project_name = project_name

    def survey(self, paths: Mapping[str, str], ignored_ids: Collection[str], *, is_host: bool) -> Survey:
        """Describe some sources, for each of which `paths` has the absolute path or the volume."""
        step = "measure the data"
        arguments = ("1" * is_host, *paths.values())
        result = self._ssh.run(step, load_script("storage/survey"), *arguments, timeout_s=LONG_STEP_TIMEOUT_S)
        self._ssh.require_success(step, replace(result, stdout=""))  # the output has the containers' variables
        architecture, root, containers, *fields, _ = result.stdout.split("\0")
        sources = [
            Storage(path, content, int(size), mount_point, int(free), has_driver=driver not in ("", "local 0"))
            for path, content, size, mount_point, free, driver in batched(fields, _FIELDS_PER_SOURCE, strict=True)
        ]
        mounts = [
            (row["Name"].removeprefix("/"), mount.get("Source", ""))
            for row in self._ssh.parse_json(step, containers or "[]")
            if row["Id"] not in ignored_ids
            for mount in row["Mounts"]
        ]
        mapping = _USER_MAPPING.search(root)
        platform = f"{architecture} with the user mapping {mapping[1]}" if mapping else architecture
        return Survey(dict(zip(paths, sources, strict=True)), mounts, platform)

    def create_volume(self, name: str, labels: Mapping[str, str]) -> None:
        """Create a volume, unless it exists. With labels, it belongs to the project."""
        labels = {**labels, COMPOSE_PROJECT: self._project_name} if labels else {}
        options = (f"--label={key}={value}" for key, value in labels.items())
        self._perform(f"create the volume {name}", 'docker volume create "$@"', *options, "--", name)

    def send(self, path: str) -> Generator[bytes]:
        """Yield an archive of a directory or a file."""
        return self._ssh.pipe(f"read {path}", _SEND, path)

    def receive(self, path: str, archive: Iterable[bytes]) -> None:
        """Unpack an archive into the staging directory of a path."""
        for _ in self._ssh.pipe(f"write a copy for {path}", load_script("storage/receive"), path, stdin=archive):
            pass

    def checksum(self, original: Storage, staged_for: str = "") -> str:
        """Return a hash of the names, attributes and contents of the original, or of its copy, which is also synced."""
        step = f"verify {staged_for or original.path}"
        arguments = (staged_for, posixpath.basename(original.path)) if staged_for else (original.path,)
        timeout_s = LONG_STEP_TIMEOUT_S + original.size_bytes / MIN_READ_BYTES_PER_S
        result = self._ssh.run(step, load_script("storage/checksum"), *arguments, timeout_s=timeout_s)
        return self._ssh.require_success(step, result).stdout

    def install(self, original: Storage, path: str, aside: str) -> None:
        """Rename a staged copy to its path. If that has files, they go to `aside`, which is a path or a new volume."""
        step = f"rename the copy to {path}" + (f"; keep the retired copy as {aside}" if aside else "")
        self._perform(step, load_script("storage/install"), path, posixpath.basename(original.path), aside)

    def discard(self, paths: Iterable[str]) -> None:
        """Delete the staging directories of some paths."""
        self._perform("delete the incomplete copy", _DISCARD, *paths)
