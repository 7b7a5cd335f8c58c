"""Remove Weave Net's CNI files. They have the names of weave's files, so they are recognised by their content.

    BIN/weave-net, BIN/weave-ipam              symbolic links to BIN/weave-plugin-VERSION
    CONF/10-weave.conflist, CONF/10-weave.conf

A configuration that an operator has edited stays.
"""

import json
import re
from pathlib import Path

from weave.errors import EnvironmentFailure
from weave.system.text_files import read_file

BIN_DIR = Path("/opt/cni/bin")
CONF_DIR = Path("/etc/cni/net.d")
MAX_CONFIG_BYTES = 4096
"""Weave Net's configuration has about 300 bytes."""
_EXECUTABLE = re.compile(r"weave-plugin-(v?\d+\.\d+.*|git-[0-9a-f]+|latest|unreleased)")
_PORTMAP = {"type": "portmap", "capabilities": {"portMappings": True}, "snat": True}
_PLUGINS = [
    {"name": "weave", "type": "weave-net", **hairpin} for hairpin in ({}, {"hairpinMode": True}, {"hairpinMode": False})
]
_CONFIGS = [*_PLUGINS, *({"name": "weave", "plugins": [plugin, _PORTMAP]} for plugin in _PLUGINS)]
_VERSION_DEPENDENT_KEYS = ("cniVersion", "disableCheck")


def is_plugin_link(path: Path) -> bool:
    """Return whether a path is a symbolic link to Weave Net's CNI plugin."""
    try:
        return _EXECUTABLE.fullmatch(path.readlink().name) is not None
    except OSError:  # missing, or not a link
        return False


def remove_cni_files(bin_dir: Path, conf_dir: Path) -> None:
    """Remove Weave Net's CNI plugin, and the configuration that Weave Net generated."""
    paths = [
        *filter(_is_generated_config, (conf_dir / "10-weave.conf", conf_dir / "10-weave.conflist")),
        *(path for path in bin_dir.glob("weave-plugin-*") if _EXECUTABLE.fullmatch(path.name)),
        *filter(is_plugin_link, (bin_dir / "weave-ipam", bin_dir / "weave-net")),
    ]
    for path in paths:
        try:
            path.unlink(missing_ok=True)
        except OSError as exc:
            raise EnvironmentFailure(f"cannot remove Weave Net's file {path}: {exc.strerror}; delete the file") from exc


def _is_generated_config(path: Path) -> bool:
    try:
        config = json.loads(read_file(path, MAX_CONFIG_BYTES))
    except OSError, ValueError, RecursionError:  # not provably Weave Net's
        return False
    if not isinstance(config, dict):
        return False
    return {key: value for key, value in config.items() if key not in _VERSION_DEPENDENT_KEYS} in _CONFIGS
