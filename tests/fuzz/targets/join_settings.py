"""What a new host reads from the router that invited it, and the token that a user types or pipes in.

Allowed: `WireError`, or settings that fit into the host's files as they are.
"""

from weave.defaults import SHARED_OPTIONS
from weave.install.environment import OPTIONS, PEERS, add_peers, apply_join_settings, read_variable
from weave.mesh.keys.invitations import JoinSettings, find_token
from weave.wire import WireError, pack


def target(data: bytes) -> None:
    token = find_token(data.decode("utf-8", "replace"))
    assert token is None or (len(token) == 32 and token.isascii() and token.isalnum())
    try:
        settings = JoinSettings.decode(data)
    except WireError:
        return
    assert JoinSettings.decode(settings.encode()) == settings
    assert f"{settings.password}\n".splitlines() == [settings.password]
    text = apply_join_settings(add_peers("", settings.peer_addresses), settings)
    assert read_variable(text, PEERS) == list(dict.fromkeys(settings.peer_addresses))
    assert len(text.splitlines()) <= 2
    for word in read_variable(text, OPTIONS):
        assert word.partition("=")[0] in {"--password-file" if settings.password else "--no-password", *SHARED_OPTIONS}


SEEDS: list[bytes] = [
    b"",
    b"a" * 32 + b"\n",
    JoinSettings("", (), {}).encode(),
    JoinSettings("secret", ("h1", "[2001:db8::1]:7000"), dict.fromkeys(SHARED_OPTIONS, "1")).encode(),
    pack({"password": "a b", "peers": ["h1 h2"], "options": {"--dns-domain": "x y", "--wipe": "1"}}),
]
