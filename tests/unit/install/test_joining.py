"""A new host and the router that invited it, over a real connection."""

from dataclasses import replace
from functools import partial

import pytest
import trio

from tests.unit.mesh.loopback import address_of, make_service, running, until
from weave.errors import LocalError
from weave.install.joining import _request_settings, make_settings_validator
from weave.mesh.handshake.password import OPEN_PSK
from weave.mesh.keys.invitations import JOIN_PREVIEW, VALID_S, JoinSettings, make_token
from weave.mesh.service import MeshService

TOKEN, OTHER = make_token(b"t" * 20), make_token(b"o" * 20)
SETTINGS = JoinSettings("secret", ("192.0.2.9:6783",), {"--vxlan-port": "7000"})


def inviting(psk: bytes = b"1" * 32, age_s: float = 0, settings: JoinSettings = SETTINGS) -> MeshService:
    service = make_service("h1", psk=psk)
    service.join_settings_hook.subscribe(settings.encode)
    service.invitations.add_token(TOKEN, trio.current_time() - age_s)
    return service


@pytest.mark.parametrize("psk", [b"1" * 32, OPEN_PSK])
async def test_a_token_fetches_the_settings_once_and_makes_no_peer(psk: bytes):
    service = inviting(psk)
    async with running(service):
        assert await _request_settings(address_of(service), TOKEN) == SETTINGS
        assert service.core.connections() == []
        with pytest.raises(
            LocalError, match="the token is mistyped, used or expired, or that host's router has restarted"
        ):
            await _request_settings(address_of(service), TOKEN)


async def test_a_host_that_joins_again_is_no_peer_of_its_own():
    service = inviting(
        settings=replace(SETTINGS, peer_addresses=("127.0.0.1", "127.0.0.1:7000", *SETTINGS.peer_addresses))
    )
    async with running(service):
        assert await _request_settings(address_of(service), TOKEN) == SETTINGS


async def test_a_wrong_or_an_old_token_gets_nothing():
    fresh, old = inviting(), inviting(age_s=VALID_S)
    async with running(fresh, old):
        for service, token in ((fresh, OTHER), (old, TOKEN)):
            with pytest.raises(LocalError, match="does not accept this token"):
                await _request_settings(address_of(service), token)
        await until(lambda: fresh.handshake_failure_counts["wrong_password"])
        assert await _request_settings(address_of(fresh), TOKEN) == SETTINGS


async def test_of_two_hosts_with_one_token_one_joins():
    service, results = inviting(), []

    async def ask() -> None:
        try:
            results.append(await _request_settings(address_of(service), TOKEN))
        except LocalError as exc:
            results.append(str(exc))

    async with running(service), trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(ask)
    assert results.count(SETTINGS) == 1
    assert len(results) == 5


async def test_a_host_that_is_no_router_gets_no_token():
    async with trio.open_nursery() as nursery:
        received = bytearray()

        async def pretend(stream: trio.SocketStream) -> None:
            received.extend(await stream.receive_some())
            await stream.send_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")

        [listener] = await nursery.start(partial(trio.serve_tcp, pretend, 0, host="127.0.0.1"))
        port = listener.socket.getsockname()[1]
        with pytest.raises(LocalError, match="what is at the other end is not a weave router"):
            await _request_settings(f"127.0.0.1:{port}", TOKEN)
        assert TOKEN.encode() not in received
        nursery.cancel_scope.cancel()


def test_a_router_that_does_not_run_is_named():
    with pytest.raises(LocalError, match="connection refused; check that its router is running"):
        trio.run(_request_settings, "127.0.0.1:1", TOKEN)


async def test_options_that_the_new_host_refuses_leave_the_token_valid():
    def refuse(preview: JoinSettings) -> None:
        raise LocalError(f"cannot use {preview.shared_options['--vxlan-port']}")

    service = inviting()
    service.hello_features_hook.subscribe(lambda: {JOIN_PREVIEW: replace(SETTINGS, password="").encode()})
    async with running(service):
        with pytest.raises(LocalError, match=r"^cannot use 7000$"):
            await _request_settings(address_of(service), TOKEN, check=make_settings_validator(refuse))
        await until(lambda: service.handshake_failure_counts["join_cancelled"])
        assert not service.inbound_refusals
        assert await _request_settings(address_of(service), TOKEN) == SETTINGS
