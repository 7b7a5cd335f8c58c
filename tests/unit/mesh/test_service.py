"""The mesh over real sockets: peers that join, unknown clients, and the reasons that both ends show."""

import os
import secrets
import socket
import tracemalloc

import pytest
import trio

from tests.unit.mesh.loopback import address_of, connected_to, free_port, linked, make_service, running, until
from weave.errors import EnvironmentFailure
from weave.mesh import limits
from weave.mesh import service as service_module
from weave.mesh.effects import CloneStateChanged, ResumedFromSuspend
from weave.mesh.handshake.reasons import RefusalReason
from weave.mesh.service import OBSERVED_ADDRESS
from weave.model.connection_failures import FailureCode


@pytest.mark.slow
async def test_three_peers_find_each_other_from_one_address_and_gossip():
    a, b, c = make_service("a"), make_service("b"), make_service("c")
    received = []
    c.on_channel_changed.subscribe(
        lambda channel, changes: received.extend((channel, change.value) for change in changes)
    )
    async with running(a, b, c):
        b.connect([address_of(a)])
        c.connect([address_of(a)])
        await until(lambda: connected_to(c) == {"a", "b"})
        a.publish("dns", b"key", b"value")
        await until(lambda: ("dns", b"value") in received)


async def test_each_end_learns_its_observed_address():
    async with linked() as (a, b):
        for service in (a, b):
            [view] = service.core.connections()
            assert view.features[OBSERVED_ADDRESS] == bytes([127, 0, 0, 1])


async def test_connection_has_tcp_keepalive():
    async with linked() as (a, b):
        for service in (a, b):
            [view] = service.core.connections()
            kept = service.connection_transport(view.connection_id).stream
            assert kept.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
            assert kept.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == limits.KEEPALIVE_IDLE_S


async def test_on_a_wan_only_the_end_that_dialled_sends_keepalives():
    async with linked() as services:
        idle_s_by_outbound = {}
        for service in services:
            [view] = service.core.connections()
            service.set_wan_neighbours(frozenset({view.peer}))
            link = service.connection_transport(view.connection_id)
            assert link.seconds_since_received() < limits.HOST_DEAD_AFTER_S
            idle_s_by_outbound[view.outbound] = link.stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)
        assert idle_s_by_outbound == {True: limits.KEEPALIVE_IDLE_S, False: limits.DEAD_AFTER_S}


async def test_silence_of_a_host_is_that_of_its_kernel():
    async with linked() as (a, b):
        [view] = a.core.connections()
        link = a.connection_transport(view.connection_id)
        await until(lambda: link.seconds_since_received() > 0.1)
        sent_at = trio.current_time()
        b.publish("dns", b"key", b"value")
        await until(lambda: link.seconds_since_received() < trio.current_time() - sent_at + 0.05)


@pytest.mark.slow
async def test_a_connection_to_a_host_that_no_longer_answers_ends(monkeypatch):
    monkeypatch.setattr(limits, "HOST_DEAD_AFTER_S", 1.0)
    a, b = make_service("a"), make_service("b")
    async with running(a, b):
        b.connect([address_of(a)])
        await until(lambda: connected_to(b) == {"a"})
        monkeypatch.setattr(
            service_module.ConnectionTransport, "seconds_since_received", lambda _: limits.HOST_DEAD_AFTER_S
        )
        await until(lambda: b.closed_connection_count)


async def test_wrong_password_shows_the_same_reason_on_both_ends():
    a, b = make_service("a", psk=b"1" * 32), make_service("b", psk=b"2" * 32)
    async with running(a, b):
        b.connect([address_of(a)])
        await until(lambda: a.inbound_refusals and b.core.dial_targets()[0].state_reason)
        assert RefusalReason.WRONG_PASSWORD.cause in a.inbound_refusals[0].failure.cause
        assert RefusalReason.WRONG_PASSWORD.cause in b.core.dial_targets()[0].state_reason


async def test_a_refusal_is_forgotten_once_its_host_has_connected():
    a, wrong, corrected = (make_service(name, psk=key * 32) for name, key in (("a", b"1"), ("b", b"2"), ("b", b"1")))
    async with running(a, corrected):
        async with running(wrong):
            wrong.connect([address_of(a)])
            await until(lambda: a.inbound_refusals)
        corrected.connect([address_of(a)])
        await until(a.core.connections)
        assert not a.inbound_refusals


async def test_a_copied_disk_is_refused_and_named():
    seed = secrets.token_bytes(32)
    a, b = make_service("a", seed=seed), make_service("b", seed=seed)
    async with running(a, b):
        b.connect([address_of(a)])
        await until(lambda: a.inbound_refusals and b.core.is_local_peer_cloned())
        assert a.inbound_refusals[0].failure.code == FailureCode.CLONED
        assert a.core.is_local_peer_cloned()


async def test_two_machines_with_one_key_report_each_other():
    seed = secrets.token_bytes(32)
    a, b = make_service("a", seed=seed), make_service("b", seed=seed)
    reported = []
    a.on_local_event.subscribe(lambda updates: reported.append(("a", updates)))
    b.on_local_event.subscribe(lambda updates: reported.append(("b", updates)))
    async with running(a, b):
        b.connect([address_of(a)])
        await until(lambda: len(reported) == 2)
    assert sorted(reported, key=lambda each: each[0]) == [
        ("a", CloneStateChanged(True)),
        ("b", CloneStateChanged(True)),
    ]


async def test_a_suspension_is_reported_once_before_the_next_request(monkeypatch):
    slept = [100.0]
    monkeypatch.setattr(service_module, "total_suspend_time_s", lambda: slept[0])

    service = make_service("a")
    reported = []
    service.on_local_event.subscribe(reported.append)
    service.detect_resume_from_suspend()
    slept[0] += limits.SUSPENDED_S + 1
    service.detect_resume_from_suspend()
    service.detect_resume_from_suspend()
    assert reported == [ResumedFromSuspend()]


async def test_stalled_process_counts_as_a_suspend(monkeypatch):
    service = make_service("a")
    reported = []
    service.on_local_event.subscribe(reported.append)
    service.core.start(trio.current_time())
    due = service.core.deadline()
    monkeypatch.setattr(service_module.trio, "current_time", lambda: due + limits.SUSPENDED_S + 1)
    service.detect_resume_from_suspend()
    monkeypatch.undo()
    assert reported == [ResumedFromSuspend()]


async def test_others_go_on_when_a_peer_leaves_for_good():
    a, b = make_service("a"), make_service("b")
    left = b._identity.public.name
    async with running(a):
        async with running(b):
            b.connect([address_of(a)])
            await until(lambda: connected_to(a) == {"b"})
            await b.withdraw_gossip_entries()
        await until(lambda: left not in a.core.nicknames() and not a.core.is_reachable(left))


async def test_our_own_address_is_no_peer():
    a = make_service("a")
    async with running(a):
        a.connect([address_of(a)])
        await until(lambda: a.core.dial_targets()[0].state == "failed")
        assert a.core.dial_targets()[0].next_retry_at is None


@pytest.mark.parametrize(
    "noise",
    [b"", b"\0", b"GET / HTTP/1.1\r\n\r\n", os.urandom(64), os.urandom(1 << 16)],
    ids=["nothing", "zero", "http", "random", "much"],
)
async def test_unknown_client_is_rejected_and_counted_and_peers_still_join(noise):
    a, b = make_service("a"), make_service("b")
    async with running(a, b):
        stream = await trio.open_tcp_stream("127.0.0.1", a._config.port)
        async with stream:
            try:
                await stream.send_all(noise)
                await stream.send_eof()
            except trio.BrokenResourceError:
                pass  # the connection was closed before all data was sent
            await until(lambda: sum(a.handshake_failure_counts.values()) == 1)
        b.connect([address_of(a)])
        await until(lambda: connected_to(a) == {"b"})


@pytest.mark.slow
async def test_idle_clients_lose_their_handshake_slots(monkeypatch):
    monkeypatch.setattr("weave.mesh.transport.link.HANDSHAKE_DEADLINE_S", 0.2)
    monkeypatch.setattr(service_module, "MAX_HALF_OPEN", 4)

    a, b = make_service("a"), make_service("b")
    async with running(a, b):
        outsiders = [await trio.open_tcp_stream("127.0.0.1", a._config.port) for _ in range(8)]
        await until(lambda: a.handshake_failure_counts["too many at once"] >= 4)
        await until(lambda: a.handshake_failure_counts["timeout"] >= 4)
        b.connect([address_of(a)])
        await until(lambda: connected_to(a) == {"b"})
        for outsider in outsiders:
            await outsider.aclose()


@pytest.mark.slow
async def test_a_peer_that_breaks_the_framing_loses_its_connection_and_nothing_else():
    a, b, c = make_service("a"), make_service("b"), make_service("c")
    async with running(a, b, c):
        b.connect([address_of(a)])
        c.connect([address_of(a)])
        await until(lambda: connected_to(a) == {"b", "c"} and connected_to(b) == {"a", "c"})
        link = next(iter(b._transports_by_connection_id.values()))
        await link.stream.socket.send(b"\0\x20" + os.urandom(32))  # beside the writer, which may be busy
        await until(lambda: a.closed_connection_count + c.closed_connection_count >= 1)
        await until(lambda: connected_to(a) == {"b", "c"})


async def test_memory_stays_bounded_under_a_flood_of_unknown_clients(monkeypatch):
    monkeypatch.setattr("weave.mesh.transport.link.HANDSHAKE_DEADLINE_S", 1.0)

    a = make_service("a")
    async with running(a):
        tracemalloc.start()
        for _ in range(20):
            stream = await trio.open_tcp_stream("127.0.0.1", a._config.port)
            with trio.move_on_after(0.2):
                try:
                    while True:
                        await stream.send_all(bytes(65536))
                except trio.BrokenResourceError:
                    pass
            await stream.aclose()
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        assert peak < 8 << 20
        assert sum(a.handshake_failure_counts.values()) == 20


async def test_a_port_in_use_is_an_error_with_a_fix():
    port = free_port()
    a, b = make_service("a", port=port), make_service("b", port=port)
    async with running(a):
        with pytest.RaisesGroup(pytest.RaisesExc(EnvironmentFailure, match="--port"), flatten_subgroups=True):
            async with running(b):
                pass


async def test_malformed_message_is_dropped_and_the_link_stays_up():
    a, b = make_service("a"), make_service("b")
    async with running(a, b):
        b.connect([address_of(a)])
        await until(lambda: connected_to(a) == {"b"})
        link = next(iter(b._transports_by_connection_id.values()))
        link._outbox.append(b"\xc1 no message")
        link._wakeup.set()
        await until(lambda: a.core.message_rejection_counts["malformed message"] == 1)
        b.publish("dns", b"key", b"value")
        await until(lambda: a.core.gossip_entries("dns"))
        assert a.closed_connection_count == 0


async def test_a_new_policy_status_is_not_a_change_of_peers():
    async with linked() as (a, b):
        events = []
        await until(lambda: len(b.core.reachable_peers()) == 2 and all(peer.uid for peer in b.core.peers()))
        b.on_peers_changed.subscribe(lambda: events.append("peers"))
        b.on_policy_status_changed.subscribe(lambda: events.append("policy"))
        a.set_feature("mtu", 1400)
        await until(lambda: events and any("mtu" in peer.features for peer in b.core.peers()))
        await trio.sleep(limits.GRAPH_INTERVAL_S)
        assert set(events) == {"peers"}
        events.clear()
        a.set_feature("policy", [1])
        await until(lambda: events)
        assert events == ["policy"]
