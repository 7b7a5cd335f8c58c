"""Measure, copy and replace the files of volumes and paths on one machine, with GNU tar and coreutils.

A copy arrives in a staging directory beside its place, and is renamed once it is verified. So a place never has a
partial copy, and a staging directory is all that weave ever deletes.
"""

import posixpath
import re
from collections.abc import Callable, Collection, Generator, Iterable, Mapping
from dataclasses import replace
from itertools import batched

from weave.deployer.compose.moves import Storage, Survey
from weave.deployer.ssh import LONG_STEP_TIMEOUT_S, Host
from weave.model.containers.labels import COMPOSE_PROJECT

MIN_READ_BYTES_PER_S = 1 << 20
"""The speed of the slowest disk for which a checksum's timeout suffices."""

_FUNCTIONS = """
export LC_ALL=C; unset TAR_OPTIONS
staging() { printf %s "${1%/*}/.weave-incoming-${1##*/}"; }
is_filled() { [ -e "$1" ] && { [ ! -d "$1" ] || [ -n "$(ls -A "$1" | head -n 1)" ]; }; }
strictly() {
    { messages=$("$@" 2>&1 >&3) && [ -z "$messages" ]; } 3>&1 || { printf %s "$messages" | head -n 1 >&2; exit 1; }
}
archive() {
    strictly tar --file=- --blocking-factor=128 --numeric-owner --warning=no-timestamp --warning=no-file-ignored \
        --xattrs --xattrs-include='*' --xattrs-exclude=security.selinux "$@"
}
"""
"""`strictly` fails at any message, because tar only warns about an xattr that it cannot set.

ACLs travel as xattrs, which have numeric IDs. `--acls` would map them by the names of users.
"""
_SURVEY = """
field() { printf '%s\\0' "$@"; }
size() { if [ -e "$1" ]; then du -sB1 -- "$1" | head -n 1 | cut -f1; else echo 0; fi; }
{ tar --version | grep GNU && find --version && du --version; } >/dev/null ||
    { echo 'install GNU tar, findutils and coreutils' >&2; exit 1; }
if [ -n "$1" ]; then root=$(docker info -f '{{.DockerRootDir}}'); ids=$(docker ps -q)
else root=; ids=$(docker ps -q) || ids=; fi
shift; field "$(uname -m)" "$root" "$([ -z "$ids" ] || docker container inspect $ids)"
for path; do
    volume=${path%%/*}; driver=
    if [ -n "$volume" ]; then
        driver=$(docker volume inspect -f '{{.Driver}} {{len .Options}}' -- "$volume") || driver=
        path=$root/volumes/$volume/_data${path#"$volume"}
    fi
    path=$(realpath -m -- "$path"); parent=$path
    until [ -e "$parent" ]; do parent=$(dirname -- "$parent"); done
    if is_filled "$path"; then content=filled; elif [ -e "$path" ]; then content=empty; else content=missing; fi
    free=$(($(stat -fc '%a * %S' -- "$parent") + $(size "$(staging "$path")")))
    field "$path" "$content" "$(size "$path")" "$(stat -c %m -- "$parent")" "$free" "$driver"
done
"""
"""The operator's machine needs no Docker daemon. The staging directory of an interrupted move counts as free space."""
_FIELDS_PER_SOURCE = 6
_SEND = 'archive --create --sparse --format=posix --directory="${1%/*}/" "./${1##*/}"'
_RECEIVE = """
umask 022; mkdir -p -- "${1%/*}/"; staging=$(staging "$1"); rm -rf -- "$staging"; mkdir -m 700 -- "$staging"
archive --extract --same-owner --same-permissions --read-full-records --directory="$staging"
"""
_CHECKSUM = """
list() {
    find "$1" ! -type s -printf '%P %y %m %U %G %Ts %l\\0' | sort -z
    if [ -d "$1" ]; then cd "$1"; find . -type f -print0 | sort -z | xargs -0r cksum; else cksum < "$1"; fi
}
digest() { list "$1" | sha256sum; }
if [ $# = 1 ]; then strictly digest "$1"
else sync -f "$(staging "$1")" & strictly digest "$(staging "$1")/$2"; wait $!; fi
"""
"""An archive's hash would not do: it depends on tar's version, and on the file system's holes and order of xattrs."""
_INSTALL = """
path=$1; copy=$(staging "$1")/$2; aside=$3
if is_filled "$path"; then
    case $aside in
    "") fail "$path is no longer empty" ;;
    /*) ;;
    *) docker volume create -- "$aside"; aside=$(docker volume inspect -f '{{.Mountpoint}}' -- "$aside") ;;
    esac
    mv -T -- "$path" "$aside"
elif [ -e "$path" ]; then rmdir -- "$path"; fi
mv -T -- "$copy" "$path"; rmdir -- "$(staging "$path")"; sync -f "$path"
"""
_DISCARD = 'for path; do rm -rf -- "$(staging "$path")"; done'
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
        result = self._ssh.run(step, _FUNCTIONS + _SURVEY, *arguments, timeout_s=LONG_STEP_TIMEOUT_S)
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
        return self._ssh.pipe(f"read {path}", _FUNCTIONS + _SEND, path)

    def receive(self, path: str, archive: Iterable[bytes]) -> None:
        """Unpack an archive into the staging directory of a path."""
        for _ in self._ssh.pipe(f"write a copy for {path}", _FUNCTIONS + _RECEIVE, path, stdin=archive):
            pass

    def checksum(self, original: Storage, staged_for: str = "") -> str:
        """Return a hash of the names, attributes and contents of the original, or of its copy, which is also synced."""
        step = f"verify {staged_for or original.path}"
        arguments = (staged_for, posixpath.basename(original.path)) if staged_for else (original.path,)
        timeout_s = LONG_STEP_TIMEOUT_S + original.size_bytes / MIN_READ_BYTES_PER_S
        result = self._ssh.run(step, _FUNCTIONS + _CHECKSUM, *arguments, timeout_s=timeout_s)
        return self._ssh.require_success(step, result).stdout

    def install(self, original: Storage, path: str, aside: str) -> None:
        """Rename a staged copy to its path. If that has files, they go to `aside`, which is a path or a new volume."""
        step = f"rename the copy to {path}" + (f"; keep the retired copy as {aside}" if aside else "")
        self._perform(step, _FUNCTIONS + _INSTALL, path, posixpath.basename(original.path), aside)

    def discard(self, paths: Iterable[str]) -> None:
        """Delete the staging directories of some paths."""
        self._perform("delete the incomplete copy", _FUNCTIONS + _DISCARD, *paths)
