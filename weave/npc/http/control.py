"""Use haproxy's runtime API to read and replace its maps, and to read its counters."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import trio

from weave.errors import EnvironmentFailure
from weave.npc.http.config import CONTROL, COUNTS, FILES
from weave.npc.http.maps import MAPS, HaproxyMaps, parse_map_rows, parse_request_counts

RESPONSE_DEADLINE_S = 10.0
COMMAND_BYTES = 12_000
"""The size limit of one runtime API command; haproxy accepts up to 16 KiB."""


@dataclass(frozen=True, slots=True)
class HaproxyRuntimeClient:
    """A client of haproxy's runtime API. Methods raise `EnvironmentFailure` if haproxy does not respond."""

    directory: Path
    """The directory with haproxy's files."""

    async def read_pid(self) -> int:
        """Return haproxy's pid."""
        return await self._read_info_field("Pid")

    async def count_connections(self) -> int:
        """Return the number of open client connections."""
        return await self._read_info_field("CurrConns")

    async def _read_info_field(self, name: str) -> int:
        output = (await self.send("show info")).partition(f"\n{name}: ")[2].partition("\n")[0]
        if not output.isdecimal():
            raise EnvironmentFailure(f"the HTTP proxy did not report its {name}; restarting the proxy")
        return int(output)

    async def read_maps(self) -> HaproxyMaps:
        """Return the contents of haproxy's maps."""
        return HaproxyMaps(**{name: parse_map_rows(await self.send(f"show map {FILES}/{name}.map")) for name in MAPS})

    async def read_request_counts(self) -> Mapping[tuple[str, str], int]:
        """Return the request counts since haproxy started, by policy and verdict."""
        return parse_request_counts(await self.send(f"show table {COUNTS}"))

    async def replace_map(self, name: str, rows: Sequence[tuple[str, str]]) -> None:
        """Replace the rows of a haproxy map atomically."""
        path = f"{FILES}/{name}.map"
        response = await self.send(f"prepare map {path}")
        version = response.rpartition(":")[2].strip()
        if not version.isdecimal():
            raise EnvironmentFailure(f"the HTTP proxy rejected a rule update: {response.strip()}")
        block: list[str] = []
        for key, value in rows:
            line = f"{key} {value}\n"
            if block and sum(map(len, block)) + len(line) > COMMAND_BYTES:
                await self._add_map_rows(version, path, block)
                block = []
            block.append(line)
        if block:
            await self._add_map_rows(version, path, block)
        await self._send_update_command(f"commit map @{version} {path}")

    async def _add_map_rows(self, version: str, path: str, block: Sequence[str]) -> None:
        await self._send_update_command(f"add map @{version} {path} <<\n{''.join(block)}")

    async def _send_update_command(self, command: str) -> None:
        response = (await self.send(command)).strip()
        if response:
            raise EnvironmentFailure(f"the HTTP proxy rejected a rule update: {response[:200]}")

    async def send(self, command: str) -> str:
        """Send one command to haproxy, and return the response."""
        path = self.directory / CONTROL
        try:
            with trio.fail_after(RESPONSE_DEADLINE_S):
                async with await trio.open_unix_socket(str(path)) as stream:
                    await stream.send_all(f"{command}\n".encode())
                    await stream.send_eof()
                    return b"".join([chunk async for chunk in stream]).decode(errors="replace")
        except (OSError, trio.BrokenResourceError, trio.TooSlowError) as exc:
            raise EnvironmentFailure(f"the HTTP proxy does not respond: {str(exc) or 'timeout'}; retrying") from exc
