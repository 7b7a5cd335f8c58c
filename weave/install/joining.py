"""Fetch the settings for joining a mesh from one of its routers, with an invitation token.

Both hosts prove in the handshake that they know the token (`weave.mesh.keys.invitations`). A host without the token
cannot supply settings, and learns nothing that helps to guess the token.
"""

import secrets
import socket
from collections.abc import Callable, Mapping
from dataclasses import replace

import trio

from weave.config.options import DEFAULT_CONTROL_PORT
from weave.errors import LocalError, RemoteError
from weave.mesh.dialing.dial_address import normalize_address, split_address
from weave.mesh.handshake.exchange import Handshake, HandshakeRefused, HandshakeResult, Hello
from weave.mesh.handshake.hello import MAX_NICKNAME_CHARACTERS
from weave.mesh.handshake.preamble import PROTOCOL_MAX, PROTOCOL_MIN
from weave.mesh.handshake.reasons import Refusal, RefusalReason
from weave.mesh.keys.identity import SEED_BYTES, Identity
from weave.mesh.keys.invitations import (
    JOIN_PREVIEW,
    JOINING_PEER,
    MAX_SETTINGS_BYTES,
    JoinSettings,
    find_token,
    token_psk,
)
from weave.mesh.transport.link import ConnectionClosed, run_handshake
from weave.mesh.transport.sockets import connect
from weave.model.addresses import join_host_port, parse_host_ip
from weave.model.clusters import JOIN_VERSION
from weave.wire import Plain

__all__ = ["JOINING_PEER", "JoinSettings", "fetch_hello", "fetch_settings", "find_token", "make_settings_validator"]

RESPONSE_TIMEOUT_S = 10.0
_UNKNOWN_TOKEN = frozenset(
    {RefusalReason.WRONG_PASSWORD, RefusalReason.PASSWORD_MISSING_HERE, RefusalReason.PASSWORD_MISSING_THERE}
)
Check = Callable[[Hello], RefusalReason | Refusal | None]
"""Inspects the inviting router before the token is used. It may return a refusal, or raise `LocalError`."""


def fetch_settings(
    host: str, token: str, features: Mapping[str, Plain] | None = None, check: Check | None = None
) -> JoinSettings:
    """Fetch the mesh's settings from the inviting router at `host`; raise `LocalError` if the request fails.

    If the local host was in the mesh before, the returned peers omit the local host's address. `features` are sent in
    the handshake's hello message. The callback `check` can reject the inviting router before the token is used.
    """
    return trio.run(_request_settings, host, token, features, check)


def fetch_hello(host: str, token: str) -> Hello:
    """Return the hello of the router at `host`, without using the token; raise `LocalError` if the router is down."""
    hellos: list[Hello] = []

    def cancel(hello: Hello) -> RefusalReason:
        hellos.append(hello)
        return RefusalReason.JOIN_CANCELLED

    try:
        fetch_settings(host, token, check=cancel)
    except LocalError:
        if not hellos:
            raise
    return hellos[0]


def make_settings_validator(validate: Callable[[JoinSettings], None]) -> Check:
    """Return a check that validates the options in the hello of a router that has an open invitation."""

    def check(hello: Hello) -> None:
        if isinstance(preview := hello.features.get(JOIN_PREVIEW), bytes):
            validate(JoinSettings.decode(preview))

    return check


async def _request_settings(
    host: str, token: str, features: Mapping[str, Plain] | None = None, check: Check | None = None
) -> JoinSettings:
    invite = "weave cluster invite" if JOIN_VERSION in (features or {}) else "weave invite"
    key = normalize_address(host, DEFAULT_CONTROL_PORT)
    errors: list[LocalError] = []

    def authorize(hello: Hello) -> RefusalReason | Refusal | None:
        try:
            return None if check is None else check(hello)
        except LocalError as exc:  # raised below, once the inviting router has received the refusal
            errors.append(exc)
            return RefusalReason.JOIN_CANCELLED

    try:
        async with await connect(key) as stream:
            established = await run_handshake(stream, _build_invitation_handshake(token, features or {}, authorize))
            message = await _receive_settings(stream, established)
            own = parse_host_ip(join_host_port(*stream.socket.getsockname()[:2]))
        settings = JoinSettings.decode(message)
        return replace(
            settings,
            peer_addresses=tuple(peer for peer in settings.peer_addresses if parse_host_ip(peer) != own),
            inviter=established.hello.identity.name,
        )
    except HandshakeRefused as exc:
        if errors:
            raise errors[0] from None
        if exc.reason in _UNKNOWN_TOKEN:
            raise LocalError(
                f"{host} does not accept this token: the token is mistyped, used or expired, or that host's router "
                f"has restarted since the invitation; run `{invite}` on that host again"
            ) from exc
        raise LocalError(f"cannot join through {host}: {exc}") from exc
    except (ConnectionClosed, RemoteError) as exc:
        raise LocalError(
            f"cannot join through {host}: {exc}; check that its router is running and reachable, and "
            f"that firewalls allow TCP port {split_address(key)[1]} to {split_address(key)[0]}. If all hosts are "
            "behind NAT, install with --rejoin: docs/guide.md#add-a-vps-to-hosts-behind-nat"
        ) from exc


def _build_invitation_handshake(token: str, features: Mapping[str, Plain], check: Check) -> Handshake:
    """Return a handshake with ephemeral keys, because the host has no identity key until its router first starts."""
    identity = Identity.from_seed(secrets.token_bytes(SEED_BYTES))
    hello = Hello(
        identity=identity.public,
        nickname=socket.gethostname()[:MAX_NICKNAME_CHARACTERS],
        uid=secrets.randbits(63),
        protocol_min=PROTOCOL_MIN,
        protocol_max=PROTOCOL_MAX,
        control_port=0,
        trusts_remote=False,
        features=features,
    )
    return Handshake(
        identity=identity,
        hello=hello,
        psks=[token_psk(token)],
        initiator=True,
        ephemeral=secrets.token_bytes(32),
        authorize=lambda remote, _psk: check(remote),
    )


async def _receive_settings(stream: trio.SocketStream, established: HandshakeResult) -> bytes:
    """Return the first message that the inviting host sends after the handshake."""
    data = established.unread_bytes
    received = 0
    with trio.move_on_after(RESPONSE_TIMEOUT_S):
        while received <= 2 * MAX_SETTINGS_BYTES:
            messages = established.session.receive(data)
            if messages:
                return messages[0]
            data = await stream.receive_some(MAX_SETTINGS_BYTES)
            received += len(data)
            if not data:
                raise ConnectionClosed("the peer closed the connection; another host may have used the same token")
    raise ConnectionClosed("the peer's response to the join request is incomplete")
