"""What two ends of a handshake make of each other."""

import pytest

from tests.unit.mesh.handshake.pairs import ALICE, BOB, End, connect, feed, reasons
from weave.errors import LocalError
from weave.mesh.handshake.exchange import Handshake, HandshakeRefused, HandshakeResult, RefusalReason
from weave.mesh.keys.identity import Identity

PLAIN = End(ALICE), End(BOB)


def established(first: End, second: End, size: int | None = None) -> tuple[HandshakeResult, HandshakeResult]:
    seen = connect(first, second, size)
    assert isinstance(seen.initiator, HandshakeResult), seen.initiator
    assert isinstance(seen.responder, HandshakeResult), seen.responder
    return seen.initiator, seen.responder


@pytest.mark.parametrize("size", [None, 1, 7, 64])
def test_two_ends_learn_each_other_and_talk(size: int | None) -> None:
    here, there = established(*PLAIN, size)
    assert here.hello == End(BOB).hello()
    assert there.hello == End(ALICE).hello()
    assert there.session.receive(here.session.encrypt(b"ping")) == [b"ping"]
    assert here.session.receive(there.session.encrypt(b"pong")) == [b"pong"]
    assert (here.unread_bytes, there.unread_bytes, here.protocol_version, there.protocol_version) == (b"", b"", 3, 3)


def test_open_mesh_connects_without_password() -> None:
    established(End(ALICE, words=("",)), End(BOB, words=("",)))


def test_what_follows_the_last_record_is_left_over() -> None:
    initiator, responder = End(ALICE).handshake(initiator=True), End(BOB).handshake(initiator=False)
    reply = initiator.receive(responder.receive(initiator.start()))
    verdict = responder.receive(reply)
    assert responder.result is not None
    early = responder.result.session.encrypt(b"early")
    assert initiator.receive(verdict + early) == b""
    assert initiator.result is not None
    assert initiator.result.session.receive(initiator.result.unread_bytes) == [b"early"]
    with pytest.raises(LocalError):
        initiator.receive(b"more")


REFUSALS = {
    "wrong password": (
        End(ALICE, words=("a",)),
        End(BOB, words=("b",)),
        RefusalReason.WRONG_PASSWORD,
        RefusalReason.WRONG_PASSWORD,
    ),
    "password only there": (
        End(ALICE, words=("",)),
        End(BOB),
        RefusalReason.PASSWORD_MISSING_HERE,
        RefusalReason.PASSWORD_MISSING_THERE,
    ),
    "password only here": (
        End(ALICE),
        End(BOB, words=("",)),
        RefusalReason.PASSWORD_MISSING_THERE,
        RefusalReason.PASSWORD_MISSING_HERE,
    ),
    "no common version": (
        End(ALICE, versions=(3, 3)),
        End(BOB, versions=(4, 6)),
        RefusalReason.VERSION_MISMATCH,
        RefusalReason.VERSION_MISMATCH,
    ),
    "no common version, reversed": (
        End(ALICE, versions=(4, 6)),
        End(BOB, versions=(1, 3)),
        RefusalReason.VERSION_MISMATCH,
        RefusalReason.VERSION_MISMATCH,
    ),
    "ourselves": (End(ALICE), End(ALICE), RefusalReason.SELF_CONNECTION, RefusalReason.SELF_CONNECTION),
    "copied disk": (End(ALICE, uid=1), End(ALICE, uid=2), RefusalReason.CLONED_IDENTITY, RefusalReason.CLONED_IDENTITY),
    "unauthorized here": (
        End(ALICE, authorize=lambda _: RefusalReason.DUPLICATE_NAME),
        End(BOB),
        RefusalReason.DUPLICATE_NAME,
        RefusalReason.DUPLICATE_NAME,
    ),
    "unauthorized there": (
        End(ALICE),
        End(BOB, authorize=lambda _: RefusalReason.DUPLICATE_NAME),
        RefusalReason.DUPLICATE_NAME,
        RefusalReason.DUPLICATE_NAME,
    ),
}


@pytest.mark.parametrize("size", [None, 1])
@pytest.mark.parametrize("case", REFUSALS)
def test_both_ends_show_the_reason(case: str, size: int | None) -> None:
    first, second, here, there = REFUSALS[case]
    assert reasons(connect(first, second, size)) == (here, there)


def test_version_mismatch_names_both_ranges() -> None:
    seen = connect(End(ALICE, versions=(3, 3)), End(BOB, versions=(4, 6)))
    assert "router supports protocol version 3, but the peer supports versions 4 to 6" in str(seen.initiator)
    assert "router supports protocol versions 4 to 6, but the peer supports version 3" in str(seen.responder)


def test_authorization_failure_names_both_peers() -> None:
    seen = connect(End(ALICE), End(BOB, authorize=lambda _: RefusalReason.DUPLICATE_NAME))
    assert isinstance(seen.initiator, HandshakeRefused)
    assert seen.initiator.detail.startswith("reported by the other end: host-")
    assert ALICE.name in seen.initiator.detail
    assert BOB.name in seen.initiator.detail


ROTATION = [
    # dials with, accepts: index of the password that the responder found
    (("old",), ("old", "new"), 0),
    (("new", "old"), ("old", "new"), 1),
    (("new",), ("new", "old"), 0),
    (("",), ("secret", ""), 1),
    (("secret", ""), ("", "secret"), 1),
]


@pytest.mark.parametrize(("dials", "accepts", "found"), ROTATION)
def test_passwords_rotate_without_an_outage(dials: tuple[str, ...], accepts: tuple[str, ...], found: int) -> None:
    here, there = established(End(ALICE, words=dials), End(BOB, words=accepts))
    assert (here.psk_index, there.psk_index) == (0, found)


def test_initiator_uses_its_first_password_only() -> None:
    seen = connect(End(ALICE, words=("new", "old")), End(BOB, words=("old",)))
    assert reasons(seen) == (RefusalReason.WRONG_PASSWORD, RefusalReason.WRONG_PASSWORD)


VERSIONS = [((3, 3), (3, 4), 3), ((3, 5), (2, 4), 4), ((1, 255), (3, 7), 7)]


@pytest.mark.parametrize(("one", "other", "agreed"), VERSIONS)
def test_highest_common_version_is_chosen(one: tuple[int, int], other: tuple[int, int], agreed: int) -> None:
    for first, second in ((one, other), (other, one)):
        here, there = established(End(ALICE, versions=first), End(BOB, versions=second))
        assert (here.protocol_version, there.protocol_version) == (agreed, agreed)


def test_newer_version_with_unknown_fields_connects() -> None:
    newer = End(BOB, versions=(3, 4), features={"zstd": True, "shard": [1, {"of": 3}]})
    here, there = established(End(ALICE), newer)
    assert dict(here.hello.features) == {"shard": [1, {"of": 3}], "zstd": True}
    assert here.session.receive(there.session.encrypt(b"x")) == [b"x"]


def test_downgrade_of_the_responder_is_noticed() -> None:
    lower = End(ALICE, versions=(3, 4)), End(BOB, versions=(3, 4))
    seen = connect(*lower, tamper_second=lambda data: data.replace(b"weave\x03\x04", b"weave\x03\x03"))
    assert isinstance(seen.initiator, HandshakeRefused)
    assert seen.initiator.reason is RefusalReason.TAMPERED
    assert reasons(seen)[1] is RefusalReason.TAMPERED


def test_downgrade_of_the_initiator_is_noticed() -> None:
    lower = End(ALICE, versions=(3, 4)), End(BOB, versions=(3, 4))
    seen = connect(*lower, tamper_first=lambda data: data.replace(b"weave\x03\x04", b"weave\x03\x03"))
    assert reasons(seen) == (RefusalReason.TAMPERED, RefusalReason.TAMPERED)


def test_borrowed_identity_is_refused() -> None:
    mallory = Identity.from_seed(b"m" * 32)
    end = End(mallory)
    handshake = end.handshake(initiator=True)
    stolen = End(BOB).hello()
    handshake._local_hello = stolen  # what a modified program would say
    responder = End(ALICE).handshake(initiator=False)
    reply = handshake.receive(responder.receive(handshake.start()))
    output, outcome = feed(responder, reply)
    assert isinstance(outcome, HandshakeRefused)
    assert outcome.reason is RefusalReason.IDENTITY_MISMATCH
    assert isinstance(feed(handshake, output)[1], HandshakeRefused)


def test_hello_with_other_versions_than_the_preamble_is_refused() -> None:
    initiator, responder = End(ALICE).handshake(initiator=True), End(BOB).handshake(initiator=False)
    initiator._local_hello = End(ALICE, versions=(3, 9)).hello()  # what a modified program would say
    _, outcome = feed(responder, initiator.receive(responder.receive(initiator.start())))
    assert isinstance(outcome, HandshakeRefused)
    assert outcome.reason is RefusalReason.MALFORMED


def test_handshake_introduces_its_own_identity_only() -> None:
    with pytest.raises(LocalError):
        Handshake(identity=ALICE, hello=End(BOB).hello(), psks=[bytes(32)], initiator=True, ephemeral=bytes(32))


def test_shell_can_refuse_for_reasons_of_its_own() -> None:
    initiator, responder = End(ALICE).handshake(initiator=True), End(BOB).handshake(initiator=False)
    initiator.start()
    refusal = responder.refuse(RefusalReason.TIMEOUT, "5 s\x1b[31m")
    assert refusal.detail == "5 s?[31m"
    _, outcome = feed(initiator, refusal.reply)
    assert isinstance(outcome, HandshakeRefused)
    assert str(outcome) == "the handshake was not finished in time (reported by the other end: 5 s?[31m)"


def test_nothing_secret_in_representations() -> None:
    end = End(ALICE).handshake(initiator=True)
    for thing in (end, ALICE, ALICE.static_keys):
        assert ALICE.static_private.hex() not in repr(thing)
        assert repr(ALICE.static_private) not in repr(thing)
