"""The state, the health check and the log of a container become bounded, printable lines."""

import struct
from typing import Any

import pytest

from weave.api.diagnosis.quotes import MAX_CHARACTERS, MAX_QUOTES
from weave.errors import EnvironmentFailure
from weave.runtimes.docker.containers.quotes import read_quotes

RUNNING = {"Status": "running", "Running": True, "ExitCode": 0}


class Engine:
    """A container with the log lines from before the check, and those since."""

    def __init__(self, state: dict[str, Any], old: list[bytes] | None, new: list[bytes], has_tty: bool = False) -> None:
        self.description = {"Name": "/db", "State": state, "Config": {"Tty": has_tty}, "HostConfig": {}}
        self._old, self._new, self._has_tty = old, new, has_tty

    async def inspect(self, *_segments: str) -> dict[str, Any]:
        return self.description

    async def fetch(self, *_segments: str, query: dict[str, str]) -> bytes:
        if self._old is None:
            raise EnvironmentFailure("configured logging driver does not support reading")
        lines = (self._new if float(query["since"]) else self._old + self._new)[-int(query["tail"]) :]
        return b"".join((b"" if self._has_tty else struct.pack(">B3xI", 2, len(line))) + line for line in lines)


async def read(engine: Any) -> list[tuple[str, str]]:
    return [*await read_quotes(engine, "c1", 2.0)]


@pytest.mark.parametrize("has_tty", [False, True])
async def test_a_crashed_container_has_its_exit_and_its_last_lines(has_tty: bool) -> None:
    state = {"Status": "exited", "Running": False, "ExitCode": 137, "OOMKilled": True}
    assert await read(Engine(state, [b"FATAL\r\n"], [b"bye\n"], has_tty)) == [
        ("state", "db is exited; exit code 137; OOM-killed; restart policy: no"),
        ("log", "FATAL"),
        ("log", "bye"),
    ]


async def test_a_running_container_has_the_lines_since_the_check_or_else_its_last_lines() -> None:
    assert (await read(Engine(RUNNING, [b"old\n"], [b"new\n"])))[1:] == [("log", "new")]
    assert (await read(Engine(RUNNING, [b"old\n"], [])))[1:] == [("log", "old")]


async def test_only_a_failed_health_check_is_quoted() -> None:
    results = [{"ExitCode": 0, "Output": "fine"}, {"ExitCode": 127, "Output": "sh: curl: not found\n"}]
    assert (await read(Engine({**RUNNING, "Health": {"Log": results}}, [], [])))[1:] == [
        ("health", "sh: curl: not found")
    ]
    assert (await read(Engine({**RUNNING, "Health": {"Log": results[::-1]}}, [], [])))[1:] == []


async def test_a_log_is_bounded_and_cannot_control_the_terminal() -> None:
    quotes = await read(
        Engine(RUNNING, [], [b"\x1b[2J\rok\xe2\x80\xae\xff\n", *[b"\x07" * 9999 + b"\n"] * 99, b"end\n"])
    )
    assert (quotes[1], quotes[-1]) == (("log", "\\x1b[2J\\rok\\u202e\ufffd"), ("log", "end"))
    assert len(quotes) <= MAX_QUOTES
    assert all(text.isprintable() and len(text) <= MAX_CHARACTERS for _, text in quotes)


async def test_an_unreadable_log_keeps_the_state() -> None:
    state, log = await read(Engine(RUNNING, None, []))
    assert (state[0], log) == ("state", ("log", "(not read: configured logging driver does not support reading)"))
