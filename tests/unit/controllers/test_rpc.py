"""Requests between routers, and the handling of invalid messages."""

from collections.abc import Mapping
from functools import partial
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from tests.unit.controllers.rpc_wire import H1, H2, Wire
from weave.controllers.rpc import MAX_QUEUED, Body, RpcChannel, call_all_hosts, refuse_until_restart
from weave.errors import RemoteError
from weave.model.names import PeerName
from weave.wire import Plain, WireError, pack


async def double(body: Body) -> Mapping[str, Plain]:
    number = body.get("n")
    if not isinstance(number, int):
        raise WireError("no number")
    return {"n": 100 // number}


@pytest.fixture
def wire() -> Wire:
    made = Wire()
    made.ends = {name: RpcChannel(made.from_(name), "test", double) for name in (H1, H2)}  # type: ignore[arg-type]
    return made


async def call(wire: Wire, *requests: Mapping[str, Plain]) -> list[object]:
    """Return what h2 answers to h1, None where it does not."""
    responses: list[object] = []

    async with trio.open_nursery() as nursery:
        await nursery.start(wire.ends[H2].run)
        for request in requests:
            responses.append(None)
            with trio.move_on_after(1):
                responses[-1] = (await wire.ends[H1].call(H2, request))["n"]
        nursery.cancel_scope.cancel()
    return responses


async def test_each_request_gets_its_response(wire: Wire, autojump_clock: MockClock) -> None:
    assert await call(wire, {"n": 5}, {"n": 50}) == [20, 2]


async def test_a_failed_request_does_not_crash_the_router(wire: Wire, autojump_clock: MockClock) -> None:
    assert await call(wire, {"n": 0}, {"n": "x"}, {"n": 5}) == [None, None, 20]
    assert wire.ends[H2].dropped_message_counts == {"failed test": 1, "malformed test": 1}


def test_a_message_without_meaning_is_counted(wire: Wire) -> None:
    wire.ends[H1].receive_message(H2, b"nonsense")
    assert wire.ends[H1].dropped_message_counts == {"malformed test": 1}


def test_pending_requests_are_bounded(wire: Wire) -> None:
    for _ in range(MAX_QUEUED + 2):
        wire.ends[H1].receive_message(H2, pack({"q": 1}))
    assert wire.ends[H1].dropped_message_counts == {"too many questions of kind test": 2}


def test_an_unsolicited_response_is_dropped(wire: Wire) -> None:
    wire.ends[H1].receive_message(H2, pack({"a": 1}))
    assert not wire.ends[H1].dropped_message_counts


HOSTS = {name: PeerName(f"02:00:00:00:00:0{number}") for number, name in enumerate(("good", "odd", "hurried", "mute"))}


async def test_each_host_responds_or_is_reported_missing(autojump_clock: MockClock) -> None:
    async def call(_: PeerName, host: str) -> str:
        match host:
            case "odd":
                raise RemoteError("no map")
            case "hurried":
                with trio.fail_after(1.0):
                    await trio.sleep_forever()
            case "mute":
                await trio.sleep_forever()
        return f"{host} is well"

    responses, errors = await call_all_hosts(HOSTS, call, 3.0)
    assert responses == {"good": "good is well"}
    assert errors == {
        "odd": "answered in a form that this version does not understand",
        "hurried": "did not answer within 3 s",
        "mute": "did not answer within 3 s",
    }


async def test_a_peer_that_cannot_load_its_handler_asks_for_a_restart(wire: Wire, autojump_clock: MockClock) -> None:
    wire.ends[H2] = SimpleNamespace(receive_message=partial(refuse_until_restart, wire.from_(H2), "test"))
    responses, errors = await call_all_hosts({"h2": H2}, lambda peer, _host: wire.ends[H1].call(peer, {"n": 1}), 5)
    assert responses == {}
    assert "run `weave restart`" in errors["h2"]
