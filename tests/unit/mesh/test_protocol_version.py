"""A router connects to weave 4.0, and refuses all earlier releases with a reason that both ends show."""

from dataclasses import replace

import pytest
import trio

from tests.unit.mesh.loopback import address_of, connected_to, make_service, running, until
from weave.errors import WeaveError
from weave.install import joining
from weave.mesh import service as service_module
from weave.mesh.handshake.hello import Hello
from weave.mesh.keys.invitations import TOKEN_BYTES, make_token

PROTOCOLS = {"weave-3.1": (3, 3), "weave-4.0": (3, 4)}
"""The ranges that these releases offer."""
REASON = "this router supports protocol version 4, but the peer supports version 3"
TOKEN = make_token(bytes(TOKEN_BYTES))


@pytest.fixture(autouse=True)
def released_protocols(monkeypatch: pytest.MonkeyPatch) -> None:
    def build_hello(**fields) -> Hello:
        hello = Hello(**fields)
        low, high = PROTOCOLS.get(hello.nickname, (hello.protocol_min, hello.protocol_max))
        return replace(hello, protocol_min=low, protocol_max=high)

    monkeypatch.setattr(service_module, "Hello", build_hello)


async def test_a_router_of_3_1_is_refused_when_it_dials() -> None:
    new, old = make_service("new"), make_service("weave-3.1")
    async with running(new, old):
        old.connect([address_of(new)])
        await until(lambda: new.inbound_refusals and old.core.dial_targets()[0].state_reason)
        assert REASON in str(new.inbound_refusals[0].failure)
        assert "the peer supports version 4" in old.core.dial_targets()[0].state_reason
        assert not new.core.connections()


async def test_a_router_of_3_1_is_refused_when_it_is_dialled() -> None:
    new, old = make_service("new"), make_service("weave-3.1")
    async with running(new, old):
        new.connect([address_of(old)])
        await until(lambda: new.core.dial_targets()[0].state_reason)
        assert REASON in new.core.dial_targets()[0].state_reason
        assert not new.core.connections()


async def test_a_router_of_4_0_is_admitted() -> None:
    new, old = make_service("new"), make_service("weave-4.0")
    async with running(new, old):
        old.connect([address_of(new)])
        await until(lambda: connected_to(new) == {"weave-4.0"})


async def test_an_invitation_of_a_router_of_3_1_is_not_used() -> None:
    old = make_service("weave-3.1")
    async with running(old):
        old.invitations.add_token(TOKEN, trio.current_time())
        with pytest.raises(WeaveError, match=REASON):
            await trio.to_thread.run_sync(joining.fetch_settings, address_of(old), TOKEN)
        assert old.invitations.valid_psks(trio.current_time())
