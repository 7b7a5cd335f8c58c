"""Read the state, the last health check and the log of a container that `weave check` has found failing."""

import struct
import time
from collections.abc import Iterator, Mapping
from typing import Any

from weave.api.diagnosis.quotes import Quote, quote
from weave.errors import EnvironmentFailure
from weave.runtimes.docker.client.engine import DockerApiClient, translate_parse_errors

LOG_LINES = 5
"""The number of last lines. Of the lines since the check's request, as many first lines are quoted too."""
READ_LINES = 200
"""Docker splits a longer line at 16 KiB, so this bounds the response to 3 MiB."""
HEALTH_LINES = 2
_FRAME_HEADER = struct.Struct(">4xI")


async def read_quotes(engine: DockerApiClient, container_id: str, age_s: float) -> list[Quote]:
    """Return the quotes of a container, for a check that began `age_s` ago; raise `EnvironmentFailure`."""
    description = await engine.inspect("containers", container_id, "json")
    with translate_parse_errors(f"container {container_id[:12]}"):
        quotes = [quote("state", _describe_state(description)), *_quote_health(description["State"])]
        has_tty = bool(description["Config"].get("Tty"))
        has_crashed = not description["State"]["Running"] or bool(description.get("RestartCount"))
    try:
        # The line that explains a crash is older than the check.
        lines = [] if has_crashed else await _read_log(engine, container_id, READ_LINES, time.time() - age_s, has_tty)
        lines = lines or await _read_log(engine, container_id, LOG_LINES, 0, has_tty)
    except EnvironmentFailure as exc:  # as with the log driver `none`
        lines = [f"(not read: {exc})"]
    if len(lines) > 2 * LOG_LINES:
        lines[LOG_LINES:-LOG_LINES] = ["(...)"]
    return [*quotes, *(quote("log", line) for line in lines)]


def _describe_state(description: Mapping[str, Any]) -> str:
    state = description["State"]
    is_stopped = state["Status"] in ("exited", "restarting", "dead")
    facts = (
        f"{description['Name'].strip('/')} is {state['Status']}",
        f"exit code {state['ExitCode']}" if is_stopped else "",
        "OOM-killed" if state.get("OOMKilled") else "",
        f"restart policy: {(description['HostConfig'].get('RestartPolicy') or {}).get('Name') or 'no'}",
        f"restarts: {description['RestartCount']}" if description.get("RestartCount") else "",
    )
    return "; ".join(filter(None, facts))


def _quote_health(state: Mapping[str, Any]) -> list[Quote]:
    """Return the end of the last health check's output, unless that check has passed."""
    results = (state.get("Health") or {}).get("Log")
    if not results or not results[-1]["ExitCode"]:
        return []
    lines = _split_lines(results[-1]["Output"]) or [f"(no output; exit code {results[-1]['ExitCode']})"]
    return [quote("health", line) for line in lines[-HEALTH_LINES:]]


async def _read_log(engine: DockerApiClient, container_id: str, count: int, since: float, has_tty: bool) -> list[str]:
    query = {"stdout": "1", "stderr": "1", "tail": str(count), "since": f"{since:.3f}"}
    body = await engine.fetch("GET", "containers", container_id, "logs", query=query)
    return _split_lines((body if has_tty else b"".join(_read_frames(body))).decode(errors="replace"))


def _read_frames(body: bytes) -> Iterator[bytes]:
    """Yield the payloads of the stream in which Docker multiplexes stdout and stderr."""
    offset = 0
    while offset + _FRAME_HEADER.size <= len(body):
        start = offset + _FRAME_HEADER.size
        offset = start + _FRAME_HEADER.unpack_from(body, offset)[0]
        yield body[start:offset]


def _split_lines(text: str) -> list[str]:
    return [line.rstrip().expandtabs(4) for line in text.split("\n") if line.strip()]
