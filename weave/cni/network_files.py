"""Read the CNI configurations in a directory, in the order in which container runtimes read them."""

from collections.abc import Iterator
from pathlib import Path

from weave.cni.chain import MAX_CONFIGURATION_BYTES
from weave.cni.errors import CniError
from weave.cni.reading import JsonFields, decode_cni_config
from weave.system.text_files import read_file

SUFFIXES = (".conf", ".conflist", ".json")
MAX_FILES = 256


def read_cni_configs(directory: Path) -> Iterator[JsonFields]:
    """Yield the CNI configurations in a directory; skip files that are unreadable, too long or not JSON."""
    return (configuration for _, configuration in read_cni_configs_by_file(directory) if configuration is not None)


def read_cni_configs_by_file(directory: Path) -> Iterator[tuple[str, JsonFields | None]]:
    """Yield the name of each file with its configuration, or with None if it is unreadable, too long or not JSON."""
    try:
        paths = sorted(path for path in directory.iterdir() if path.suffix in SUFFIXES and not path.is_dir())
    except OSError:
        return
    for path in paths[:MAX_FILES]:
        try:
            yield path.name, decode_cni_config(read_file(path, MAX_CONFIGURATION_BYTES))
        except CniError, OSError:
            yield path.name, None


def find_cni_config(directory: Path, name: str) -> JsonFields | None:
    """Return the configuration of the network with this name."""
    return next(
        (configuration for configuration in read_cni_configs(directory) if configuration.get("name") == name), None
    )
