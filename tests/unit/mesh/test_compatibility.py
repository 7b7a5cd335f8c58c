"""A router connects to weave 3.1, and refuses all earlier releases with a reason that both ends show."""

from dataclasses import replace

import pytest
import trio

from tests.unit.mesh.loopback import address_of, connected_to, make_service, running, until
from weave.errors import LocalError
from weave.install import joining
from weave.mesh import channels
from weave.mesh import service as service_module
from weave.mesh.handshake.hello import Hello
from weave.mesh.keys.invitations import TOKEN_BYTES, JoinSettings, make_token
from weave.mesh.peers import MeshConfig

REASON = "old runs weave 3.0 or older; 3.1 or newer is required"
TOKEN = make_token(bytes(TOKEN_BYTES))


@pytest.fixture(autouse=True)
def old_routers_have_protocol_3(monkeypatch: pytest.MonkeyPatch) -> None:
    def build_hello(**fields) -> Hello:
        hello = Hello(**fields)
        return replace(hello, protocol_max=3) if hello.nickname == "old" else hello

    monkeypatch.setattr(service_module, "Hello", build_hello)


@pytest.mark.parametrize("is_old_router_dialling", [False, True])
async def test_a_router_before_3_1_is_refused_and_both_ends_show_why(is_old_router_dialling: bool) -> None:
    new, old = make_service("new"), make_service("old")
    initiator, responder = (old, new) if is_old_router_dialling else (new, old)
    async with running(new, old):
        initiator.connect([address_of(responder)])
        await until(lambda: responder.inbound_refusals and initiator.core.dial_targets()[0].state_reason)
        assert REASON in str(responder.inbound_refusals[0].failure)
        assert REASON in initiator.core.dial_targets()[0].state_reason
        assert not new.core.connections()


async def test_a_router_of_3_1_is_admitted() -> None:
    config = MeshConfig(negotiated_channels=frozenset({channels.NOTIFY}))
    new, old = make_service("new"), make_service("old", config=config)
    async with running(new, old):
        old.connect([address_of(new)])
        await until(lambda: connected_to(new) == {"old"})


async def test_the_command_line_of_3_1_redeems_an_invitation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(joining, "PROTOCOL_MAX", 3)
    new = make_service("new")
    new.join_settings_hook.subscribe(JoinSettings("secret", (), {}).encode)
    async with running(new):
        new.invitations.add_token(TOKEN, trio.current_time())
        settings = await trio.to_thread.run_sync(joining.fetch_settings, address_of(new), TOKEN)
    assert settings == replace(JoinSettings("secret", (), {}), inviter=settings.inviter)


async def test_an_invitation_of_a_router_before_3_1_is_not_used() -> None:
    old = make_service("old")
    async with running(old):
        old.invitations.add_token(TOKEN, trio.current_time())
        with pytest.raises(LocalError, match=REASON):
            await trio.to_thread.run_sync(joining.fetch_settings, address_of(old), TOKEN)
        assert old.invitations.valid_psks(trio.current_time())
