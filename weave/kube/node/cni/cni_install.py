"""Install the CNI plugins and their configuration on the node.

The configuration is written last, because it makes the node Ready, and pods must then be able to start. A configuration
that an operator edited is kept. Edits are detected by a hash stored in the file, whichever version of weave wrote the
file.
"""

import hashlib
import json
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from weave.cni.versions import VERSIONS
from weave.errors import EnvironmentFailure
from weave.kube.node.cni import portmap, reference_plugins, weave_net_cni
from weave.kube.node.files import EXECUTABLE, READABLE, read_file, remove_file, write_if_changed

PLUGINS = ("weave-net", "weave-ipam")
CONFLIST = "10-weave.conflist"
CNI_VERSION = "1.0.0"
"""The newest CNI specification version that containerd 1.6 accepts."""
CNI_VERSIONS = ("0.4.0", "1.0.0", "1.1.0")
"""A recent runtime picks the newest version that it supports from this list; an older one uses `CNI_VERSION`."""
CAPABILITIES = ("bandwidth", "ips", "mac", "dns", "aliases")
SEAL = "weaveSeal"


@dataclass(frozen=True, slots=True)
class CniPaths:
    """The path of the CNI plugin binary, and the directories for CNI binaries and configuration."""

    plugin_source: Path
    bin_dir: Path
    conf_dir: Path
    reference_source: Path = reference_plugins.DEFAULT_SOURCE
    """The directory from which `loopback` and `portmap` are installed."""


def find_portmap_directory(paths: CniPaths) -> Path:
    """Return the directory that has the `portmap` which pods use after `install`: the node's own, or weave's."""
    is_provided = portmap.NAME in reference_plugins.provided_by_weave(paths.reference_source, paths.bin_dir)
    return paths.reference_source if is_provided else paths.bin_dir


def render_conflist(*, hairpin: bool, portmap_versions: Sequence[str] | None) -> str:
    """Return the CNI configuration list, with `portmap` chained if that plugin is installed.

    If `portmap` did not report its versions, the configuration offers a single version.
    """
    plugins: list[dict[str, object]] = [
        {
            "type": "weave-net",
            "hairpinMode": hairpin,
            "podNames": True,
            "capabilities": dict.fromkeys(CAPABILITIES, True),
        }
    ]
    if portmap_versions is not None:
        plugins.append({"type": portmap.NAME, "capabilities": {"portMappings": True}, "snat": True})
    document = {**_cni_version_fields(portmap_versions), "name": "weave", "plugins": plugins}
    return json.dumps({**document, SEAL: _checksum(document)}, indent=2) + "\n"


def _cni_version_fields(portmap_versions: Sequence[str] | None) -> dict[str, object]:
    """Return the version fields of the CNI configuration, limited to versions that all chained plugins support."""
    if portmap_versions is None:
        return {"cniVersion": CNI_VERSION, "cniVersions": CNI_VERSIONS}
    common = [version for version in CNI_VERSIONS if version in portmap_versions]
    if not common:
        older = [version for version in VERSIONS if version in portmap_versions]
        return {"cniVersion": older[-1] if older else CNI_VERSION}
    return {"cniVersion": CNI_VERSION if CNI_VERSION in common else common[0], "cniVersions": common}


def install(paths: CniPaths, *, hairpin: bool, portmap_versions: Sequence[str] | None) -> bool:
    """Install or update the CNI plugins and configuration, in place of Weave Net's.

    If an operator has edited the configuration, keep it and return False. An empty file is not an edit. Raise
    `EnvironmentFailure` if the edited file is not JSON, because the runtime then starts no pod.
    """
    content = read_file(paths.plugin_source)
    if content is None:
        raise EnvironmentFailure(
            f"the CNI plugin {paths.plugin_source} is missing; the image is incomplete, or --cni-source is wrong"
        )
    weave_net_cni.remove_cni_files(paths.bin_dir, paths.conf_dir)
    for plugin in PLUGINS:
        write_if_changed(paths.bin_dir / plugin, content, EXECUTABLE)
    reference_plugins.install_missing(paths.reference_source, paths.bin_dir)
    path = paths.conf_dir / CONFLIST
    before = read_file(path)
    if before and not _has_valid_checksum(path, before):
        return False
    desired = render_conflist(hairpin=hairpin, portmap_versions=portmap_versions)
    write_if_changed(path, desired.encode(), READABLE)
    return True


def find_missing_file(paths: CniPaths) -> Path | None:
    """Return a CNI plugin or configuration file of `install` that is missing or empty; None if there is none."""
    files = (*_installed_files(paths), *reference_plugins.installed_files(paths.reference_source, paths.bin_dir))
    return next((path for path in files if _is_missing_or_empty(path)), None)


def _is_missing_or_empty(path: Path) -> bool:
    try:
        return path.stat().st_size == 0
    except OSError:
        return True  # `install` reports the error


def _installed_files(paths: CniPaths) -> tuple[Path, ...]:
    return paths.conf_dir / CONFLIST, *(paths.bin_dir / plugin for plugin in PLUGINS)


def remove_configuration(paths: CniPaths) -> bool:
    """Remove the CNI configuration unless an operator has edited it; return whether it was removed."""
    path = paths.conf_dir / CONFLIST
    content = read_file(path)
    try:
        if content is None or not _has_valid_checksum(path, content):
            return False
    except EnvironmentFailure:
        return False  # a file that is not JSON was edited
    remove_file(path)
    return True


def purge(paths: CniPaths) -> None:
    """Remove the CNI plugins and the CNI configuration, even if an operator has edited the configuration."""
    for path in _installed_files(paths):
        remove_file(path)
    reference_plugins.remove(paths.bin_dir)


def _has_valid_checksum(path: Path, content: bytes) -> bool:
    """Return whether a configuration is unedited; raise `EnvironmentFailure` if it is not JSON."""
    try:
        document = json.loads(content)
        return isinstance(document, dict) and document.pop(SEAL, None) == _checksum(document)
    except (ValueError, RecursionError) as exc:
        raise EnvironmentFailure(
            f"the CNI configuration {path} is not valid JSON ({exc}); fix the file, or delete it to get the default"
        ) from exc


def _checksum(document: object) -> str:
    """Return a hash of the CNI configuration. The hash is stored in the file to detect manual edits."""
    return hashlib.blake2b(json.dumps(document, sort_keys=True).encode(), digest_size=8).hexdigest()
