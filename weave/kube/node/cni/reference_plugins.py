"""Install the reference CNI plugins `loopback` and `portmap` on a node that lacks them, as k3s and RKE2 nodes do.

containerd runs `loopback` for every pod, and `portmap` implements `hostPort`. A node's own plugin is never replaced.

    BIN/portmap                 a launcher script; its content identifies the plugin as weave's
    BIN/weave-plugins/portmap   Debian's executable, beside the dynamic loader and the C library of the image

Debian's executables need glibc 2.34. The launcher makes them run on a node with an older glibc, or with musl.
"""

import os
import re
from pathlib import Path

from weave.errors import EnvironmentFailure
from weave.kube.node.files import EXECUTABLE, read_file, remove_file, write_if_changed

NAMES = ("loopback", "portmap")
DEFAULT_SOURCE = Path("/usr/lib/cni")
"""The directory of Debian's package containernetworking-plugins."""
DIRECTORY = "weave-plugins"
LOADER = "ld.so"
LIBC = "libc.so.6"
_LAUNCHER_HEADER = b"#!/bin/sh\n# Installed by weave, because this node lacked the plugin. You may replace this file.\n"
_MAPPED_FILES = {LOADER: r"/\S+/ld-linux[^/\s]*$", LIBC: r"/\S+/libc\.so\.6$"}


def install_missing(source_dir: Path, bin_dir: Path) -> None:
    """Install or update each plugin of `source_dir`, unless the node has its own."""
    names = provided_by_weave(source_dir, bin_dir)
    if not names:
        return
    for name, source in (_find_c_library() | {name: source_dir / name for name in names}).items():
        content = read_file(source)
        if content is None:
            raise EnvironmentFailure(f"cannot install the CNI plugins {', '.join(names)}: {source} is missing")
        write_if_changed(bin_dir / DIRECTORY / name, content, EXECUTABLE)
    for name in names:
        write_if_changed(bin_dir / name, _render_launcher(name), EXECUTABLE)


def provided_by_weave(source_dir: Path, bin_dir: Path) -> list[str]:
    """Return the plugins that `source_dir` has, and of which the node has no copy of its own."""
    return [name for name in NAMES if (source_dir / name).exists() and not _belongs_to_node(bin_dir / name)]


def installed_files(source_dir: Path, bin_dir: Path) -> list[Path]:
    """Return the files that `install_missing` writes."""
    names = provided_by_weave(source_dir, bin_dir)
    private = [*names, LOADER, LIBC] if names else []
    return [*(bin_dir / name for name in names), *(bin_dir / DIRECTORY / name for name in private)]


def remove(bin_dir: Path) -> None:
    """Remove the plugins that weave has installed."""
    for name in NAMES:
        if not _belongs_to_node(bin_dir / name):
            remove_file(bin_dir / name)
    directory = bin_dir / DIRECTORY
    try:
        for path in directory.iterdir():
            remove_file(path)
        directory.rmdir()
    except FileNotFoundError:
        return
    except OSError as exc:
        raise EnvironmentFailure(f"cannot remove {directory}: {exc.strerror}") from exc


def _belongs_to_node(plugin: Path) -> bool:
    """Return whether a plugin exists and is not weave's. A symlink may resolve only outside the agent's container."""
    if os.path.islink(plugin):
        return True
    try:
        with open(os.open(plugin, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            return file.read(len(_LAUNCHER_HEADER)) != _LAUNCHER_HEADER
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError as exc:
        raise EnvironmentFailure(f"cannot read {plugin}: {exc.strerror}") from exc


def _render_launcher(name: str) -> bytes:
    command = (
        f'directory=${{0%/*}}/{DIRECTORY}\nexec "$directory/{LOADER}" --library-path "$directory" "$directory/{name}"\n'
    )
    return _LAUNCHER_HEADER + command.encode()


def _find_c_library() -> dict[str, Path]:
    """Return the dynamic loader and the C library of this process, which come from the same image as the plugins."""
    mappings = Path("/proc/self/maps").read_text(encoding="utf-8", errors="replace")
    paths = {}
    for name, pattern in _MAPPED_FILES.items():
        match = re.search(pattern, mappings, re.MULTILINE)
        if match is None:
            raise EnvironmentFailure(
                f"cannot install the CNI plugins {', '.join(NAMES)} without glibc; install them on the node"
            )
        paths[name] = Path(match[0])
    return paths
