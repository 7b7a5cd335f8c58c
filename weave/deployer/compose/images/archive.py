"""Stream an archive of `docker save` without the layers that a host has.

`docker load` does not open a layer that it has on top of the same layers, so only a common prefix can be omitted.
"""

import json
import os
import tarfile
import zlib
from collections.abc import Iterable, Iterator, Sequence
from itertools import takewhile
from typing import IO

from weave.deployer.ssh import CHUNK_BYTES
from weave.errors import EnvironmentFailure


def count_common_layers(layers: Sequence[str], images: Iterable[Sequence[str]]) -> int:
    """Return the length of the longest prefix that some layers share with the layers of any image."""
    prefixes = (takewhile(lambda pair: pair[0] == pair[1], zip(layers, other, strict=False)) for other in images)
    return max((len(list(prefix)) for prefix in prefixes), default=0)


def explain_missing_layers(name: str) -> EnvironmentFailure:
    """Return the error for a local image of which the containerd store has only the unpacked form of a layer."""
    return EnvironmentFailure(
        f"this machine's Docker cannot export all layers of {name}; remove that image and its base image, "
        "run `docker builder prune`, and repeat the command"
    )


class Archive:
    """The archive of one image. Several threads may stream it at once."""

    def __init__(self, name: str, file: IO[bytes], layer_count: int) -> None:
        """Index a file; raise `EnvironmentFailure` if it lacks a layer, which `docker save` does not report."""
        self._file = file
        file.seek(0)
        try:
            with tarfile.open(fileobj=file, mode="r:") as archive:
                self._members = archive.getmembers()
                manifest = archive.extractfile("manifest.json")
                assert manifest is not None
                self._layers: list[str] = json.load(manifest)[0]["Layers"] or []
        except (tarfile.TarError, ValueError, LookupError, TypeError) as exc:
            raise EnvironmentFailure(f"`docker save` has written an invalid archive of {name}: {exc}") from exc
        if len(self._layers) != layer_count or not {member.name for member in self._members}.issuperset(self._layers):
            raise explain_missing_layers(name)

    def stream(self, omitted_layers: int) -> Iterator[bytes]:
        """Yield the archive in gzip format, without its lowest layers."""
        compressor = zlib.compressobj(zlib.Z_BEST_SPEED, wbits=16 + zlib.MAX_WBITS)
        omitted = set(self._layers[:omitted_layers]) - set(self._layers[omitted_layers:])  # a layer can occur twice
        for member in self._members:
            if member.name in omitted:
                continue
            end = member.offset_data + member.size + -member.size % tarfile.BLOCKSIZE
            for offset in range(member.offset, end, CHUNK_BYTES):
                yield compressor.compress(os.pread(self._file.fileno(), min(CHUNK_BYTES, end - offset), offset))
        yield compressor.compress(bytes(2 * tarfile.BLOCKSIZE)) + compressor.flush()
