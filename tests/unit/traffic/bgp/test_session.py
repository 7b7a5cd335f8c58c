"""A session with a router, whose part the tests play."""

from dataclasses import replace
from ipaddress import IPv4Address, ip_address, ip_network

import pytest

from weave.defaults import DEFAULT_BGP_HOLD_TIME_S as HOLD_S
from weave.errors import RemoteError
from weave.traffic.bgp.messages import (
    MessageReader,
    MessageType,
    OpenMessage,
    encode_end_of_rib,
    encode_message,
    encode_notification,
    encode_open,
)
from weave.traffic.bgp.session import OPEN_TIMEOUT_S, Session, SessionConfig, SessionState

LOCAL = SessionConfig(64513, 64512, IPv4Address("192.0.2.1"), {4: ip_address("192.0.2.1")})
ROUTER = OpenMessage(
    64512, HOLD_S, IPv4Address("192.0.2.9"), frozenset({4, 6}), has_route_refresh=True, restart_time_s=240
)
NETWORK = ip_network("10.32.0.0/13")
KEEPALIVE = encode_message(MessageType.KEEPALIVE)


def sent(session: Session) -> list[tuple[MessageType, bytes]]:
    return list(MessageReader().feed(session.take_output()))


def established(speaker: SessionConfig = LOCAL, router: OpenMessage = ROUTER) -> Session:
    session = Session(speaker, [NETWORK], 0.0, is_restarting=True)
    assert [kind for kind, _ in sent(session)] == [MessageType.OPEN]
    session.receive(encode_open(router), 1.0)
    assert session.take_output() == KEEPALIVE
    session.receive(KEEPALIVE, 1.0)
    assert session.state is SessionState.ESTABLISHED
    return session


def test_a_new_session_sends_all_routes_and_then_end_of_rib() -> None:
    session = established()
    (kind, body), (_, end) = sent(session)
    assert (kind, body[-3:]) == (MessageType.UPDATE, b"\x0d\x0a\x20")
    assert end == bytes(4)
    assert session.announced_prefixes == {NETWORK}


def test_only_changes_are_sent_later() -> None:
    session = established()
    session.take_output()
    session.announce([NETWORK])
    assert session.take_output() == b""
    session.announce([ip_network("10.40.0.0/13")])
    withdrawn, announced = sent(session)
    assert withdrawn[1] == b"\0\3\x0d\x0a\x20\0\0"
    assert announced[1].endswith(b"\x0d\x0a\x28")


def test_route_refresh_resends_all_routes() -> None:
    session = established()
    first = session.take_output()
    session.receive(encode_message(MessageType.ROUTE_REFRESH, bytes.fromhex("00010001")), 2.0)
    assert first == session.take_output() + encode_end_of_rib(4)


def test_a_family_without_next_hop_or_negotiation_is_not_advertised() -> None:
    both = SessionConfig(64513, 64512, LOCAL.router_id, {4: ip_address("192.0.2.1"), 6: ip_address("fd00::1")})
    assert established(both).negotiated_ip_versions == {4, 6}
    assert established(both, OpenMessage(64512, HOLD_S, ROUTER.router_id)).negotiated_ip_versions == {4}
    assert established().negotiated_ip_versions == {4}


def test_keepalives_are_sent_and_expected() -> None:
    session = established()
    session.take_output()
    session.run_timers(session.deadline())
    assert session.take_output() == KEEPALIVE
    session.receive(KEEPALIVE, 20.0)
    session.run_timers(20.0 + HOLD_S - 1)
    session.take_output()
    with pytest.raises(RemoteError, match="has sent nothing for 30 s"):
        session.run_timers(20.0 + HOLD_S)
    assert sent(session) == [(MessageType.NOTIFICATION, b"\4\0")]


def test_hold_time_zero_disables_keepalives() -> None:
    session = established(router=OpenMessage(64512, 0, ROUTER.router_id))
    session.run_timers(1e6)
    assert session.deadline() > 1e6


def test_the_session_ends_when_the_neighbour_is_silent() -> None:
    session = Session(LOCAL, [], 0.0, is_restarting=False)
    assert session.deadline() == OPEN_TIMEOUT_S
    with pytest.raises(RemoteError, match="sends no OPEN"):
        session.run_timers(OPEN_TIMEOUT_S)


@pytest.mark.parametrize(
    ("router", "words"),
    [
        (OpenMessage(65000, HOLD_S, ROUTER.router_id), "the neighbour has AS 65000, but --bgp specifies 64512"),
        (OpenMessage(64512, 1, ROUTER.router_id), "hold time"),
    ],
)
def test_an_incompatible_open_is_refused(router: OpenMessage, words: str) -> None:
    session = Session(LOCAL, [], 0.0, is_restarting=False)
    session.take_output()
    with pytest.raises(RemoteError, match=words):
        session.receive(encode_open(router), 1.0)
    assert [kind for kind, _ in sent(session)] == [MessageType.NOTIFICATION]


def test_close_by_the_router_reports_the_reason() -> None:
    session = Session(LOCAL, [], 0.0, is_restarting=False)
    with pytest.raises(RemoteError, match="another AS number"):
        session.receive(encode_notification(2, 2), 1.0)


def test_an_unexpected_message_ends_the_session() -> None:
    session = Session(LOCAL, [], 0.0, is_restarting=False)
    session.take_output()
    with pytest.raises(RemoteError, match="KEEPALIVE"):
        session.receive(KEEPALIVE, 1.0)
    assert sent(session) == [(MessageType.NOTIFICATION, b"\5\0")]


def test_full_table_of_the_router_is_ignored() -> None:
    session = established()
    session.take_output()
    update = encode_message(MessageType.UPDATE, bytes(4000))
    for _ in range(1000):
        session.receive(update, 2.0)
    assert session.take_output() == b""


def test_a_shorter_hold_time_is_offered_and_sets_the_keepalive_interval() -> None:
    config = replace(LOCAL, hold_time_s=3)
    [(_, body)] = sent(Session(config, [], 0.0, is_restarting=True))
    assert int.from_bytes(body[3:5]) == 3
    assert established(config).deadline() == 2.0
