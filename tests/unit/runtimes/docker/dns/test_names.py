"""Names of Docker's containers: out of Docker's answers into the catalogue, also after a change of name."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.unit.controllers.host import FakeHost, fake_host, spec
from tests.unit.runtimes.docker.driver_host import names_of
from weave.errors import EnvironmentFailure
from weave.runtimes.docker.client.engine import DockerApiClient
from weave.runtimes.docker.client.events import ContainerEvent, open_event_stream, parse_event
from weave.runtimes.docker.containers.container import parse_container, parse_inspection
from weave.runtimes.docker.dns.names import DockerDnsController

ID = "c0ffee" * 10 + "c0ff"
EVENT = b'{"Type": "container", "Action": "rename", "Actor": {"ID": "%s", "Attributes": {}}}\n' % ID.encode()


class Engine:
    """Docker with one container."""

    def __init__(self, name: str, *aliases: str) -> None:
        self.container: dict[str, Any] = {
            "Id": ID,
            "State": {},
            "Name": f"/{name}",
            "NetworkSettings": {
                "Networks": {
                    "mesh": {"EndpointID": "e1", "Aliases": [ID[:12], *aliases]},
                    "other": {"EndpointID": "e2"},
                }
            },
        }


def list_container_names(description: dict[str, Any], endpoint: str) -> list[str]:
    return parse_inspection(description).list_names(endpoint)


async def attached(home: FakeHost, names: DockerDnsController) -> None:
    await home.containers.attach(
        replace(spec(ID, fqdns=names.dns_interceptor.names_to_fqdns(["web", "shop"])), network="docker:e1")
    )


def test_a_container_has_its_name_and_the_aliases_of_one_network() -> None:
    assert list_container_names(Engine("web", "shop", "db.example.org").container, "e1") == [
        "web",
        ID[:12],
        "shop",
        "db.example.org",
    ]
    assert list_container_names(Engine("web", "shop").container, "e2") == ["web", ID[:12]]


def test_a_name_that_is_a_prefix_of_the_container_id_is_registered() -> None:
    assert list_container_names(Engine("c0", "c0ffee").container, "e1") == ["c0", ID[:12], "c0ffee"]


async def test_names_are_registered_in_our_domain_as_far_as_dns_has_them(autojump_clock: MockClock) -> None:
    async with fake_host() as home:
        names = names_of(home, Engine("web"))
        assert names.dns_interceptor.names_to_fqdns(["Web", "db.example.org", "api.weave.local", "-bad-", "web"]) == (
            "api.weave.local.",
            "db.example.org.weave.local.",
            "web.weave.local.",
        )


async def test_a_new_name_takes_the_place_of_the_former_one(autojump_clock: MockClock) -> None:
    async with fake_host() as home:
        names = names_of(home, engine := Engine("front", "shop"))
        await attached(home, names)
        assert home.record_store.addresses("web")
        await names.refresh_names(parse_container({"Id": ID}, parse_inspection(engine.container)))
        assert [home.record_store.addresses(name) != [] for name in ("web", "front", "shop")] == [False, True, True]
        assert home.containers.attachments()[0].fqdns == (
            f"{ID[:12]}.weave.local.",
            "front.weave.local.",
            "shop.weave.local.",
        )


async def test_events_are_read_as_they_come(tmp_path: Path) -> None:
    async def serve(stream: trio.SocketStream) -> None:
        await stream.receive_some()
        for part in (b"HTTP/1.0 200 OK\r\n", b"Content-Type: application/json\r\n\r\n" + EVENT[:9], EVENT[9:] + EVENT):
            await stream.send_all(part)
            await trio.sleep(0.01)
        await stream.aclose()

    listener = trio.socket.socket(trio.socket.AF_UNIX)
    await listener.bind(str(tmp_path / "docker.sock"))
    listener.listen()
    received = []

    async def receive() -> None:
        async with open_event_stream(DockerApiClient(tmp_path / "docker.sock"), "1.41") as events:
            async for event in events:
                received.append(event)  # noqa: PERF401 - what came before the end counts

    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, serve, [trio.SocketListener(listener)])
        with pytest.raises(EnvironmentFailure, match="ended"):
            await receive()
        nursery.cancel_scope.cancel()
    assert received == [ContainerEvent("rename", ID), ContainerEvent("rename", ID)]


@pytest.mark.parametrize(
    "line", [b"", b"{", b"[]", b"null", b"{}", b'{"Action": "start"}', b'{"Actor": []}', b"[" * 9999]
)
def test_an_event_without_a_container_is_a_failure(line: bytes) -> None:
    with pytest.raises(EnvironmentFailure, match="an event"):
        parse_event(line)
