"""A DNS name follows its answers, and keeps its addresses while the resolver fails, also across a restart."""

import socket
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from weave.model.addresses import parse_address
from weave.traffic.via.resolver import INTERVAL_S, TargetResolver

FIRST, SECOND = "192.168.1.20", "192.168.1.21"


@pytest.mark.parametrize(
    ("answer", "addresses"), [(SECOND, [SECOND]), (socket.EAI_AGAIN, [FIRST]), (socket.EAI_NONAME, [])]
)
async def test_only_a_definite_answer_replaces_the_addresses(
    answer: str | int,
    addresses: list[str],
    tmp_path: Path,
    nursery: trio.Nursery,
    autojump_clock: MockClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def getaddrinfo(*_: object) -> list[tuple[object, ...]]:
        if isinstance(answers[-1], int):
            raise socket.gaierror(answers[-1], "Failure")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (answers[-1], 0))]

    answers: list[str | int] = [FIRST]
    monkeypatch.setattr(trio.socket, "getaddrinfo", getaddrinfo)
    resolver = TargetResolver(tmp_path / "weave.sock", lambda: None)
    resolver.set_names(["nas.lan"])
    await nursery.start(resolver.reconciler.run)
    answers.append(answer)
    await trio.sleep(INTERVAL_S + 1)
    for current in (resolver, TargetResolver(tmp_path / "weave.sock", lambda: None)):
        assert current.resolutions["nas.lan"].addresses == tuple(map(parse_address, addresses))
