"""Tokens that admit one host each, and the settings that such a host receives."""

import pytest

from weave.config.settings import parse_settings
from weave.errors import LocalError
from weave.mesh.keys.invitations import (
    MAX_FAILED_ATTEMPTS,
    MAX_OPEN,
    TOKEN_BYTES,
    VALID_S,
    InvitationStore,
    JoinSettings,
    find_token,
    make_token,
    token_psk,
)
from weave.router.invitation import build_invitation
from weave.wire import WireError, pack

TOKEN = make_token(bytes(range(TOKEN_BYTES)))
KEY = token_psk(TOKEN)
SETTINGS = JoinSettings(
    "geheim 1", ("192.0.2.2:6783", "[2001:db8::1]:6783"), {"--ipalloc-range": "10.0.0.0/16,fd00::/64"}
)


def an_invitation() -> InvitationStore:
    invitations = InvitationStore()
    invitations.add_token(TOKEN, 0)
    return invitations


def test_a_token_is_good_for_one_host():
    invitations = an_invitation()
    assert invitations.valid_psks(1) == (KEY,)
    assert invitations.redeem(KEY, 1)
    assert not invitations.redeem(KEY, 1)
    assert invitations.valid_psks(1) == ()


def test_a_token_ends_after_some_minutes():
    invitations = an_invitation()
    assert invitations.valid_psks(VALID_S - 1)
    assert not invitations.redeem(KEY, VALID_S)
    assert invitations.valid_psks(VALID_S) == ()


def test_guessing_ends_all_invitations():
    invitations = an_invitation()
    assert [invitations.record_failed_attempt(1) for _ in range(MAX_FAILED_ATTEMPTS)] == [False] * (
        MAX_FAILED_ATTEMPTS - 1
    ) + [True]
    assert not invitations.redeem(KEY, 1)
    assert not invitations.record_failed_attempt(1)  # nothing is left that could end
    invitations.add_token(TOKEN, 2)
    assert not invitations.record_failed_attempt(2)


def test_only_so_many_are_open_at_a_time():
    invitations = InvitationStore()
    for number in range(MAX_OPEN):
        invitations.add_token(make_token(bytes([number]) * TOKEN_BYTES), 0)
    with pytest.raises(LocalError, match="limit of 64 open invitations reached"):
        invitations.add_token(TOKEN, 1)
    invitations.add_token(TOKEN, VALID_S)


def test_a_token_is_found_in_the_line_that_brings_it():
    assert len(TOKEN) == 32
    for text in (TOKEN, f"  {TOKEN.upper()}\n", f"On another host run `weave install --join 192.0.2.1`: {TOKEN}"):
        assert find_token(text) == TOKEN
    for text in ("", TOKEN[:-1], TOKEN + "a", "a" * 33, f"0{TOKEN}"):
        assert find_token(text) is None


def test_keys_and_passwords_are_in_no_repr():
    assert repr(KEY) not in repr(an_invitation())
    assert "geheim" not in repr(SETTINGS)


def test_settings_arrive_as_they_were_sent():
    assert JoinSettings.decode(SETTINGS.encode()) == SETTINGS
    assert JoinSettings.decode(JoinSettings("", (), {}).encode()) == JoinSettings("", (), {})


@pytest.mark.parametrize("password", [" begins", "ends ", "two\nlines", "tab\t", "\x1b[2J"])
def test_a_password_that_no_file_can_hold_is_not_sent(password: str):
    with pytest.raises(LocalError, match="change the password first"):
        JoinSettings(password, (), {}).encode()


VALID = {"password": "x", "peers": ["h1"], "options": {}}


@pytest.mark.parametrize(
    "changes",
    [
        {"password": None},
        {"password": " x"},
        {"password": "x\ny"},
        {"peers": "h1"},
        {"peers": ["h1 --wipe"]},
        {"peers": ["$(id)"]},
        {"peers": [1]},
        {"options": []},
        {"options": {"--dns-domain": "a --password=b"}},
        {"options": {"--dns-domain": 'a"'}},
        {"options": {"--vxlan-port": 1}},
    ],
)
def test_nothing_gets_into_the_configuration_that_does_not_belong_there(changes: dict[str, object]):
    with pytest.raises(WireError):
        JoinSettings.decode(pack({**VALID, **changes}))  # type: ignore[arg-type]


def test_what_a_later_version_adds_is_ignored():
    later = {**VALID, "colour": "red", "options": {"--wipe": "yes", "--vxlan-port": "7000"}}
    assert JoinSettings.decode(pack(later)).shared_options == {"--vxlan-port": "7000"}


def test_an_invitation_has_the_id_by_which_it_is_listed() -> None:
    assert list(an_invitation().remaining_s_by_id(0)) == [build_invitation(parse_settings([], {}), (), TOKEN).id]
