"""Sessions with a BGP router over real sockets. The tests play the router."""

import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from ipaddress import IPv4Address, ip_address, ip_network
from random import Random
from types import SimpleNamespace
from typing import cast

import pytest
import trio
from trio.testing import MockClock

from tests.unit.codes.assertions import assert_replayed
from tests.unit.component_warnings import warning_texts
from tests.unit.controllers.presence.fakes import ScriptedPresence
from weave.api.diagnosis.severity import BROKEN, WARNING, is_broken
from weave.config.bgp import BgpPeerConfig
from weave.errors import EnvironmentFailure
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.traffic.bgp.anycast import ADVERTISED, AnycastAddressTracker, ConntrackExchange
from weave.traffic.bgp.connection import connect
from weave.traffic.bgp.controller import (
    DRAINED,
    NEXT_HOP_CHECK_S,
    NOT_EXPOSED,
    POLL_INTERVAL_S,
    RETRY_S,
    WARNING_DELAY_S,
    BgpSpeaker,
)
from weave.traffic.bgp.messages import (
    HEADER_BYTES,
    MARKER,
    MessageReader,
    MessageType,
    OpenMessage,
    encode_message,
    encode_open,
    encode_withdrawal,
)
from weave.traffic.bgp.prefixes import AdvertisedPrefixes, prefixes_to_advertise

LOCALHOST = ip_address("127.0.0.1")
HELLO = encode_open(OpenMessage(64512, 30, IPv4Address("192.0.2.9"))) + encode_message(MessageType.KEEPALIVE)
OVERSIZED = MARKER + (5000).to_bytes(2) + bytes([MessageType.UPDATE])
ROUTES = AdvertisedPrefixes(frozenset([ip_network("10.32.0.0/13")]), ("10.32.0.9 (shop) is not announced",))
ME, REACHABLE, UNREACHABLE = (PeerName(f"02:00:00:00:00:0{number}") for number in (1, 2, 3))
MESH = cast("MeshService", SimpleNamespace(publish=lambda *_: None))
Neighbour = Callable[[trio.SocketStream], Awaitable[None]]


async def no_exchange(*_args: object, is_first: bool) -> None:
    """Stand in for the handover of conntrack entries."""


async def start(
    nursery: trio.Nursery,
    neighbour: Neighbour,
    routes: Callable[[], AdvertisedPrefixes | None] = lambda: ROUTES,
    addresses: Mapping[IPAddress, str] | None = None,
    exchange: ConntrackExchange = no_exchange,
) -> BgpSpeaker:
    """Start a speaker, and a neighbour that runs `neighbour` for each connection."""
    [listener] = await trio.open_tcp_listeners(0, host=str(LOCALHOST))
    presence = ScriptedPresence(ME)
    presence.reach(REACHABLE)
    speaker = BgpSpeaker(
        [BgpPeerConfig(LOCALHOST, 64512, listener.socket.getsockname()[1])],
        64513,
        ME,
        routes=routes,
        host_addresses=lambda: addresses or {LOCALHOST: "lo"},
        rng=Random(1),
        ready=trio.lowlevel.checkpoint,
        anycast=AnycastAddressTracker(MESH, presence, exchange),
        hold_time_s=30,
    )
    await nursery.start(trio.serve_listeners, neighbour, [listener])
    await nursery.start(speaker.run)
    return speaker


async def until(speaker: BgpSpeaker, state: str) -> None:
    """Wait until the session is in a state."""
    while speaker.session_reports()[0]["State"] != state:
        await trio.lowlevel.checkpoint()


async def until_routes(speaker: BgpSpeaker, routes: list[str]) -> None:
    """Wait until the session advertises exactly these routes."""
    while speaker.session_reports()[0]["Routes"] != routes:
        await trio.lowlevel.checkpoint()


async def test_the_report_lists_advertised_and_omitted_routes(nursery: trio.Nursery, mock_clock: MockClock) -> None:
    async def neighbour(stream: trio.SocketStream) -> None:
        await stream.send_all(HELLO)
        await trio.sleep_forever()

    speaker = await start(nursery, neighbour)
    await until(speaker, "established")
    [report] = speaker.session_reports()
    assert (report["Routes"], report["Omitted"]) == (["10.32.0.0/13"], [*ROUTES.unadvertised_reasons])


@pytest.mark.parametrize(
    ("sent", "notification", "words"),
    [
        (b"GET / HTTP/1.1\r\n" * 4, b"\1\1", "not BGP"),
        (HELLO + OVERSIZED, b"\1\2", "invalid length 5000"),
        (encode_open(OpenMessage(64999, 30, IPv4Address("192.0.2.9"))), b"\2\2", "write as=64999"),
    ],
    ids=["garbled", "oversized", "wrong AS"],
)
async def test_a_protocol_violation_is_answered_with_a_notification(
    sent: bytes, notification: bytes, words: str, nursery: trio.Nursery, mock_clock: MockClock
) -> None:
    received: list[tuple[MessageType, bytes]] = []

    async def neighbour(stream: trio.SocketStream) -> None:
        await stream.send_all(sent)
        reader = MessageReader()
        async for data in stream:
            received.extend(reader.feed(bytes(data)))

    speaker = await start(nursery, neighbour)
    await until(speaker, "failed")
    assert words in speaker.session_reports()[0]["Info"]
    while MessageType.NOTIFICATION not in dict(received):
        await trio.lowlevel.checkpoint()
    assert dict(received)[MessageType.NOTIFICATION] == notification


async def test_only_a_session_that_is_down_for_long_causes_a_warning(
    nursery: trio.Nursery, mock_clock: MockClock
) -> None:
    async def neighbour(stream: trio.SocketStream) -> None:
        await stream.aclose()

    speaker = await start(nursery, neighbour)
    await until(speaker, "failed")
    assert warnings(speaker) == []
    mock_clock.jump(WARNING_DELAY_S)
    [warning] = warnings(speaker)
    assert "closed the connection; check that this host is in its BGP" in warning
    assert_replayed("bgp-session-down", BROKEN, speaker.component.warnings())


def warnings(speaker: BgpSpeaker) -> Sequence[str]:
    return warning_texts(speaker.component)


async def test_unexposed_host_reports_why_it_announces_nothing(nursery: trio.Nursery, mock_clock: MockClock) -> None:
    speaker = await start(nursery, trio.SocketStream.aclose, routes=lambda: None)
    assert warnings(speaker) == speaker.session_reports()[0]["Omitted"] == [NOT_EXPOSED]
    assert_replayed("bgp-not-exposed", WARNING, speaker.component.warnings())


async def test_the_speaker_reconnects_after_the_neighbour_closes_the_session(
    nursery: trio.Nursery, mock_clock: MockClock
) -> None:
    calls: list[int] = []

    async def neighbour(stream: trio.SocketStream) -> None:
        calls.append(1)
        await stream.send_all(HELLO)
        if len(calls) > 1:
            await trio.sleep_forever()
        await stream.receive_some(HEADER_BYTES)

    speaker = await start(nursery, neighbour)
    await until(speaker, "failed")
    mock_clock.jump(RETRY_S)
    await until(speaker, "established")


async def test_all_routes_are_withdrawn_when_the_host_leaves_the_network(
    nursery: trio.Nursery, mock_clock: MockClock
) -> None:
    received = bytearray()

    async def neighbour(stream: trio.SocketStream) -> None:
        await stream.send_all(HELLO)
        async for data in stream:
            received.extend(data)

    speaker = await start(nursery, neighbour)
    await until(speaker, "established")
    mock_clock.rate = 1.0
    await speaker.withdraw_all_routes()
    assert speaker.session_reports()[0]["Routes"] == []
    [withdrawal] = encode_withdrawal(ROUTES.prefixes, 4)
    while withdrawal not in received:
        await trio.lowlevel.checkpoint()


async def accept(stream: trio.SocketStream) -> None:
    """Play a neighbour that accepts the session."""
    await stream.send_all(HELLO)
    async for _ in stream:
        pass


async def test_an_orderly_stop_withdraws_only_what_a_reachable_host_advertises_too(nursery: trio.Nursery) -> None:
    shared, stale, own = (ip_address(f"203.0.113.{number}") for number in (1, 2, 3))
    speaker = await start(nursery, accept, lambda: prefixes_to_advertise(ROUTES.prefixes, [], [shared, stale, own]))
    await until(speaker, "established")
    speaker.component.gossip_handlers[ADVERTISED.channel](
        [
            ChannelChange(owner=peer, key=address.packed, value=ADVERTISED.encode(True))
            for peer, address in ((REACHABLE, shared), (UNREACHABLE, stale))
        ]
    )
    assert speaker.component.on_graceful_shutdown is not None
    await speaker.component.on_graceful_shutdown()
    assert speaker.session_reports()[0]["Routes"] == ["10.32.0.0/13", f"{stale}/32", f"{own}/32"]


async def sharing(nursery: trio.Nursery, exchange: ConntrackExchange = no_exchange) -> BgpSpeaker:
    """Start a speaker that advertises one VIP, which another host advertises too."""
    vip = ip_address("203.0.113.1")
    speaker = await start(nursery, accept, lambda: prefixes_to_advertise([], [], [vip]), exchange=exchange)
    await until(speaker, "established")
    speaker.component.gossip_handlers[ADVERTISED.channel](
        [ChannelChange(REACHABLE, vip.packed, ADVERTISED.encode(True))]
    )
    return speaker


async def test_a_restart_withdraws_nothing(nursery: trio.Nursery) -> None:
    speaker = await sharing(nursery)
    speaker.prepare_graceful_restart()
    await speaker.component.on_graceful_shutdown()
    assert speaker.session_reports()[0]["Routes"] == ["203.0.113.1/32"]


async def test_connections_are_handed_over_before_and_after_a_withdrawal(
    nursery: trio.Nursery, mock_clock: MockClock
) -> None:
    rounds = []

    async def exchange(_vips: object, senders: object, receivers: object, *, is_first: bool) -> None:
        rounds.append((is_first, senders, receivers, speaker.session_reports()[0]["Routes"]))

    speaker = await sharing(nursery, exchange)
    mock_clock.rate = 100.0
    speaker.set_host_drained(True)
    await speaker.reconcile_routes_now()
    assert rounds == [
        (True, {ME, REACHABLE}, {REACHABLE}, ["203.0.113.1/32"]),
        (False, {ME, REACHABLE}, {REACHABLE}, []),
    ]


@pytest.mark.parametrize(("is_host_drained", "is_backend_draining"), [(False, True), (True, True), (True, False)])
async def test_the_route_to_a_draining_backend_stays_until_another_host_advertises_it(
    is_host_drained: bool, is_backend_draining: bool, nursery: trio.Nursery, mock_clock: MockClock
) -> None:
    vip = ip_address("203.0.113.1")
    selected = [prefixes_to_advertise(ROUTES.prefixes, [], [vip])]
    speaker = await start(nursery, accept, lambda: selected[-1])
    await until(speaker, "established")
    speaker.component.gossip_handlers[ADVERTISED.channel](
        [ChannelChange(owner=UNREACHABLE, key=vip.packed, value=ADVERTISED.encode(True))]
    )  # a router that restarts cannot receive the connections
    speaker.set_host_drained(is_host_drained)
    if is_backend_draining:
        selected.append(AdvertisedPrefixes(frozenset(), draining_addresses=frozenset({vip})))
    await speaker.reconcile_routes_now()
    assert speaker.session_reports()[0]["Routes"] == [f"{vip}/32"]
    speaker.component.gossip_handlers[ADVERTISED.channel](
        [ChannelChange(owner=REACHABLE, key=vip.packed, value=ADVERTISED.encode(True))]
    )
    mock_clock.jump(POLL_INTERVAL_S)
    mock_clock.rate = 100.0
    await until_routes(speaker, [])


@pytest.mark.parametrize("is_stop", [False, True], ids=["drain", "stop"])
async def test_the_last_route_stays_if_the_other_host_withdraws_at_the_same_time(
    is_stop: bool, nursery: trio.Nursery, mock_clock: MockClock
) -> None:
    async def exchange(*_args: object, is_first: bool) -> None:
        speaker.component.gossip_handlers[ADVERTISED.channel](
            [ChannelChange(REACHABLE, ip_address("203.0.113.1").packed, None)]
        )

    speaker = await sharing(nursery, exchange)
    mock_clock.rate = 100.0
    if is_stop:
        await speaker.component.on_graceful_shutdown()
    else:
        speaker.set_host_drained(True)
    for _ in range(2):
        await speaker.reconcile_routes_now()
        assert speaker.session_reports()[0]["Routes"] == ["203.0.113.1/32"]


async def test_a_stop_keeps_the_last_route_of_a_vip_without_a_claim_and_a_reset_does_not(nursery: trio.Nursery) -> None:
    vips = [ip_address("203.0.113.1")]
    speaker = await start(nursery, accept, lambda: prefixes_to_advertise([], [], vips))
    await until(speaker, "established")
    vips.clear()
    await speaker.component.on_graceful_shutdown()
    assert speaker.session_reports()[0]["Routes"] == ["203.0.113.1/32"]
    await speaker.withdraw_all_routes()
    assert speaker.session_reports()[0]["Routes"] == []


async def test_a_drained_host_withdraws_the_routes_to_its_containers(
    nursery: trio.Nursery, mock_clock: MockClock
) -> None:
    speaker = await start(nursery, accept)
    await until(speaker, "established")
    for is_drained, routes in ((True, []), (False, ["10.32.0.0/13"])):
        speaker.set_host_drained(is_drained)
        await until_routes(speaker, routes)
        assert (DRAINED in speaker.session_reports()[0]["Omitted"]) == is_drained


async def test_a_session_restarts_when_its_next_hop_is_removed(nursery: trio.Nursery, mock_clock: MockClock) -> None:
    addresses = {LOCALHOST: "lo", ip_address("fd00::1"): "lo"}
    speaker = await start(nursery, accept, addresses=addresses)
    await until(speaker, "established")
    del addresses[ip_address("fd00::1")]
    mock_clock.jump(NEXT_HOP_CHECK_S)
    await until(speaker, "failed")
    assert "the next hop fd00::1 is no longer" in speaker.session_reports()[0]["Info"]


async def test_packets_are_sent_with_ttl_255() -> None:
    [listener] = await trio.open_tcp_listeners(0, host=str(LOCALHOST))
    async with listener, await connect(BgpPeerConfig(LOCALHOST, 64512, listener.socket.getsockname()[1])) as stream:
        assert stream.getsockopt(socket.IPPROTO_IP, socket.IP_TTL) == 255


async def test_a_refused_connection_is_explained() -> None:
    [listener] = await trio.open_tcp_listeners(0, host=str(LOCALHOST))
    port = listener.socket.getsockname()[1]
    await listener.aclose()
    with pytest.raises(EnvironmentFailure, match=r"^connection refused; start the BGP daemon on the neighbour$"):
        await connect(BgpPeerConfig(LOCALHOST, 64512, port))


@pytest.mark.parametrize("has_other_session", [True, False])
async def test_a_failed_session_is_an_error_only_without_another_session(
    nursery: trio.Nursery, mock_clock: MockClock, has_other_session: bool
) -> None:
    async def working(stream: trio.SocketStream) -> None:
        await stream.send_all(HELLO)
        await trio.sleep_forever()

    speaker = await start(nursery, trio.SocketStream.aclose)
    await until(speaker, "failed")
    if has_other_session:
        other = await start(nursery, working)
        await until(other, "established")
        speaker._neighbours = [*speaker._neighbours, *other._neighbours]
    speaker._neighbours[0].state_changed_at -= WARNING_DELAY_S
    [finding] = speaker._warnings()
    assert is_broken(finding) != has_other_session
