"""When the router asks whether Docker answers."""

import trio
from trio.testing import MockClock

from weave.errors import EnvironmentFailure
from weave.runtimes.docker.client.daemon import DockerDaemon


class SwitchedEngine:
    """A Docker daemon that can be stopped. It counts requests."""

    def __init__(self) -> None:
        self.is_on = False
        self.requests = 0

    async def call(self, _method: str, *_segments: str, **_options: object) -> object:
        """Answer like Docker."""
        await trio.lowlevel.checkpoint()
        self.requests += 1
        if not self.is_on:
            raise EnvironmentFailure("there is no Docker here")
        return {}


async def test_docker_is_asked_until_it_answers_and_again_when_it_has_become_silent(autojump_clock: MockClock) -> None:
    engine, answered = SwitchedEngine(), []
    daemon = DockerDaemon(engine)  # type: ignore[arg-type]
    daemon.on_connected.subscribe(lambda: answered.append(trio.current_time()))
    async with trio.open_nursery() as nursery:
        await nursery.start(daemon.run)
        await trio.sleep(60)
        assert answered == []
        engine.is_on = True
        await trio.sleep(10)
        assert len(answered) == 1
        requests = engine.requests
        await trio.sleep(600)
        assert engine.requests == requests  # a daemon that answers is left alone
        engine.is_on = False
        assert await daemon.list_networks() is None
        engine.is_on = True
        await trio.sleep(10)
        assert len(answered) == 2
        nursery.cancel_scope.cancel()


class SlowEngine(SwitchedEngine):
    """A Docker daemon on a busy host."""

    async def find_container_by_endpoint(self, _network: str, endpoint: str) -> str:
        await trio.sleep(3)
        return endpoint


async def test_a_container_is_identified_as_soon_as_docker_responds(autojump_clock: MockClock) -> None:
    engine = SlowEngine()
    daemon = DockerDaemon(engine, lambda: False)  # type: ignore[arg-type]
    assert await daemon.list_networks() is None
    assert await daemon.find_joining_container("n1", "e1") is None
    engine.is_on = True
    assert await daemon.find_joining_container("n1", "e1") == "e1"


async def test_a_network_is_inspected_as_soon_as_docker_responds(autojump_clock: MockClock) -> None:
    engine = SwitchedEngine()
    daemon = DockerDaemon(engine)  # type: ignore[arg-type]
    assert await daemon.inspect_network("n1") is None
    engine.is_on = True
    assert await daemon.inspect_network("n1") is not None
