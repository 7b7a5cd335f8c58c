"""Keep the learned addresses of domain names in a file, so that they survive a restart of the controller.

The file is next to the controller's socket, the only directory that the controller can write on Kubernetes. Records are
appended before their DNS reply is forwarded. They need no fsync, because a reboot also ends the pods that resolved the
names. Each line is a checksum and `[origin, address, expiry]` in JSON, and the expiry is in seconds since boot.

The checksum includes the boot ID. A line that is damaged, incomplete, or from an earlier boot is skipped, and so allows
nothing.
"""

import json
import logging
import time
from collections.abc import Iterable
from pathlib import Path
from zlib import crc32

from weave.errors import WeaveError
from weave.logs import fields
from weave.model.addresses import ip_address
from weave.npc.domains.addresses import LearnedAddress, LearnedAddressCache
from weave.system.text_files import replace_file, write_unbuffered

log = logging.getLogger("weave.npc")

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
MAX_FILE_BYTES = 64 << 20
"""The part of the file that is read; enough for 500,000 typical records."""
SPARE_LINES = 1000
"""The file is compacted when it has twice as many lines as the cache has records, plus this number."""


def uptime() -> float:
    """Return the seconds since boot. Unlike trio's clock, this clock is the same in every process."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class LearnedAddressJournal:
    """Mirrors the records of a `LearnedAddressCache` in a file."""

    def __init__(self, path: Path, cache: LearnedAddressCache, boot_id: bytes | None = None) -> None:
        self._journal_path = path
        self._cache = cache
        self._checksum_seed = crc32(BOOT_ID.read_bytes() if boot_id is None else boot_id)
        self._line_count = 0
        self.write_error = ""
        """The reason why the file is out of date; empty if it is current."""

    def load(self) -> None:
        """Add the file's valid records to the cache."""
        try:
            with self._journal_path.open("rb") as file:
                lines = file.read(MAX_FILE_BYTES).splitlines()
        except FileNotFoundError:
            return
        except OSError as exc:
            log.warning(
                "cannot read the learned IPs of domain names", extra=fields(file=self._journal_path, reason=exc)
            )
            return
        records = [record for record in map(self._decode, lines) if record is not None]
        if len(records) < len(lines):
            log.warning(
                "ignoring learned IPs of domain names that are damaged or from an earlier boot",
                extra=fields(file=self._journal_path, count=len(lines) - len(records)),
            )
        self._cache.restore(records)

    def append(self, records: Iterable[LearnedAddress]) -> None:
        """Store new or renewed records. After an error, nothing is stored until `rewrite` succeeds."""
        lines = list(map(self._encode, records))
        if not lines or self.write_error:
            return
        if not self._line_count or self._line_count > 2 * len(self._cache) + SPARE_LINES:
            self.rewrite()
            return
        try:
            write_unbuffered(self._journal_path, "".join(lines).encode("ascii"), 0o600, append=True)
        except OSError as exc:
            self._record_write_error(exc)
        self._line_count += len(lines)

    def rewrite(self) -> None:
        """Replace the file with the records of the cache. An empty cache has no file."""
        try:
            if len(self._cache):
                replace_file(self._journal_path, map(self._encode, self._cache.records()), 0o600)
            else:
                self._journal_path.unlink(missing_ok=True)
        except OSError as exc:
            self._record_write_error(exc)
            return
        self._line_count = len(self._cache)
        self.write_error = ""

    def _record_write_error(self, exc: OSError) -> None:
        error = f"cannot write {self._journal_path}: {exc.strerror}"
        if error != self.write_error:
            log.warning(
                "cannot store the learned IPs of domain names; a restart would lose their TTLs",
                extra=fields(reason=error),
            )
        self.write_error = error

    def _encode(self, record: LearnedAddress) -> str:
        body = json.dumps([record.queried_name_or_patterns, str(record.address), record.expires_at])
        return f"{crc32(body.encode(), self._checksum_seed):08x} {body}\n"

    def _decode(self, line: bytes) -> LearnedAddress | None:
        checksum, _, body = line.partition(b" ")
        if checksum != b"%08x" % crc32(body, self._checksum_seed):
            return None
        try:
            origin, address, expires_at = json.loads(body)
            origin = origin if isinstance(origin, str) else tuple(origin)
            return LearnedAddress(origin, ip_address(address), float(expires_at))
        except TypeError, ValueError, WeaveError:  # the format of a later release
            return None
