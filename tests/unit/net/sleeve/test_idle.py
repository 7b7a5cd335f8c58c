"""On-demand links: `a` and `b` are at different sites, and `r` and `s` are rendezvous relays."""

from collections.abc import Iterator
from dataclasses import replace

import pytest

from tests.unit.net.sleeve.ends import Clock, End
from tests.unit.net.sleeve.wires import PSK, Net, place
from weave.net.bridge.queries import general_query_frames
from weave.net.containers.frames import gratuitous_arp_ndp_frame
from weave.net.model import Mac, Packed
from weave.net.sleeve import limits
from weave.net.sleeve.control.messages import MessageReader, PeerListChunk, SleeveStatus, encode_with_length
from weave.net.sleeve.idle import QUEUE_FULL, WAKE_FAILED
from weave.net.sleeve.peer import Peer
from weave.net.sleeve.protocol.cluster_scope import is_cluster_local_batch
from weave.net.sleeve.protocol.wire import NAT_KEEPALIVE_DATAGRAM, RECORD_LENGTH, Address

A, B, R = place("a"), place("b"), place("r")
SETTLE_S = limits.IDLE_AFTER_S + 2 * limits.PROBE_IDLE_S
PROMPT_S = 0.02
IGMP, MLD = general_query_frames(bytes(6))
SOLICITATION = bytes(12) + b"\x86\xdd" + bytes(6) + b"\x3a" + bytes(33) + b"\x85"
BOTH_DIRECTIONS = pytest.mark.parametrize(("source", "target"), ["ab", "ba"])


def configure(net: Net, name: str, *, relays: str = "rs", on_demand: str = "ab", other_cluster: bool = True) -> None:
    net.hosts[name].core.set_peers(
        [
            replace(
                net.config(other),
                on_demand=name in on_demand and other in on_demand,
                rendezvous=other in relays,
                other_cluster=other_cluster,
            )
            for other in net.hosts
            if other != name
        ],
        net.now,
    )


def joined(names: str = "abr", *, on_demand: str = "ab") -> Net:
    net = Net(names)
    for name in names:
        configure(net, name, on_demand=on_demand)
    return net


def idle(names: str = "abr") -> Net:
    net = joined(names)
    net.run(SETTLE_S)
    assert are_idle(net) == [True, True]
    return net


def link(net: Net, name: str = "a", other: str = "b") -> Peer:
    return net.hosts[name].core.peers[other]


def are_idle(net: Net) -> list[bool]:
    return [link(net).is_idle, link(net, "b", "a").is_idle]


def cut(net: Net, *pairs: set[Address]) -> None:
    net.drop = lambda source, to, _: {source, to} in pairs


def test_an_idle_link_sends_nothing_keeps_no_keys_and_counts_as_established() -> None:
    net = idle()
    net.run(limits.REJECT_AFTER_S)
    net.seen.clear()
    net.run(600)
    assert {frozenset(each[:2]) for each in net.seen} == {frozenset((A, R)), frozenset((B, R))}
    assert not link(net).receive_states()
    assert not link(net, "b", "a").receive_states()
    status = link(net).status()
    assert (status.established, status.idle, status.address, status.loss) == (True, True, B, 0.0)
    assert status.rtt_s is not None


@BOTH_DIRECTIONS
@pytest.mark.parametrize("idle_s", [0, 1000])
def test_the_first_frames_wake_the_link_and_arrive_in_order(source: str, target: str, idle_s: float) -> None:
    net = idle()
    net.run(idle_s)
    for payload in (b"first", b"second"):
        net.unit(source, target, payload)
    assert link(net, source, target).status().established
    net.run(PROMPT_S)
    assert net.hosts[target].received == [b"first", b"second"]
    assert link(net).is_directly_reachable
    net.run(SETTLE_S)
    assert are_idle(net) == [True, True]


@BOTH_DIRECTIONS
def test_the_first_frame_uses_the_relay_if_the_direct_path_failed_while_idle(source: str, target: str) -> None:
    net = idle("abcder")  # `c`, `d` and `e` are as near as the relay, but do not reach the target
    cut(net, {A, B}, *({place(other), place(target)} for other in "cde"))
    net.unit(source, target, b"first")
    net.run(PROMPT_S)
    assert net.hosts[target].received == [b"first"]
    assert link(net).relay_name == "r"


def test_the_first_frame_arrives_if_the_direct_path_works_in_one_direction() -> None:
    net = idle()
    net.drop = lambda source, to, _: (source, to) == (B, A)
    net.unit("a", "b", b"first")
    net.run(2 * limits.HANDSHAKE_RETRY_S)
    assert net.hosts["b"].received == [b"first"]


@BOTH_DIRECTIONS
def test_expired_nat_mappings_are_bypassed_and_then_opened_again(source: str, target: str) -> None:
    net, sent_at = joined(), dict[tuple[Address, Address], float]()

    def is_filtered(sender: Address, to: Address, _datagram: bytes) -> bool:
        sent_at[sender, to] = net.now
        return to != R and net.now - sent_at.get((to, sender), 0.0) > 30

    net.drop = is_filtered
    net.run(600)
    assert are_idle(net) == [True, True]
    net.unit(source, target, b"first")
    net.run(PROMPT_S)
    assert net.hosts[target].received == [b"first"]
    net.run(10)
    assert link(net).is_directly_reachable


def idle_in_one_cluster() -> tuple[Net, set[Address]]:
    """Return an idle link between two NATs that forget mappings after 30 s, and the set of hosts that are off."""
    net, sent_at, off = Net("abr"), dict[tuple[Address, Address], float](), set[Address]()

    def is_dropped(sender: Address, to: Address, _datagram: bytes) -> bool:
        sent_at[sender, to] = net.now
        return not off.isdisjoint((sender, to)) or (to != R and net.now - sent_at.get((to, sender), 0.0) > 30)

    net.drop = is_dropped
    for name in "abr":
        configure(net, name, other_cluster=False)
    net.run(600)
    assert are_idle(net) == [True, True]
    return net, off


def test_an_idle_link_in_one_cluster_sends_only_nat_keepalives() -> None:
    net, _ = idle_in_one_cluster()
    net.seen.clear()
    net.run(10 * limits.PROBE_IDLE_S)
    assert [datagram for source, to, datagram in net.seen if R not in (source, to)] == [NAT_KEEPALIVE_DATAGRAM] * 20
    assert not net.hosts["a"].core.drop_counts


@BOTH_DIRECTIONS
@pytest.mark.parametrize("has_new_public_ip", [False, True])
def test_an_idle_link_in_one_cluster_wakes_without_its_relay(source: str, target: str, has_new_public_ip: bool) -> None:
    net, off = idle_in_one_cluster()
    if has_new_public_ip:
        net.hosts["b"].address = ("198.51.100.9", 6783)
        net.run(600)
        assert are_idle(net) == [True, True]
    off.add(R)
    net.unit(source, target, b"first")
    net.run(PROMPT_S)
    assert net.hosts[target].received == [b"first"]


def test_a_relayed_link_becomes_idle_too() -> None:
    net = joined()
    cut(net, {A, B})
    net.run(SETTLE_S)
    assert are_idle(net) == [True, True]
    net.unit("b", "a", b"first")
    net.run(PROMPT_S)
    assert net.hosts["a"].received == [b"first"]


def test_both_ends_may_wake_the_link_simultaneously() -> None:
    net = idle()
    net.unit("a", "b", b"there")
    net.unit("b", "a", b"back")
    net.run(PROMPT_S)
    assert (net.hosts["b"].received, net.hosts["a"].received) == ([b"there"], [b"back"])


@BOTH_DIRECTIONS
def test_frames_sent_while_the_link_becomes_idle_are_not_lost(source: str, target: str) -> None:
    net = joined()
    net.run(limits.PROBE_IDLE_S - 0.01)
    while not any(are_idle(net)):
        net.run(0.0005)
    assert not all(are_idle(net))
    for number in range(20):
        net.unit(source, target, bytes([number]))
        net.run(0.0005)
    net.run(1)
    assert sorted(net.hosts[target].received) == [bytes([number]) for number in range(20)]
    assert are_idle(net) == [False, False]


def test_a_link_with_occasional_frames_stays_active_and_fails_over_in_time() -> None:
    net = joined("abcder")
    for _ in range(4):
        net.run(1)
        net.unit("a", "b", b"frame")
        net.run(limits.IDLE_AFTER_S - 2)
        assert are_idle(net) == [False, False]
    cut(net, {A, B}, *({place(other), B} for other in "cde"))
    for _ in range(60):
        net.unit("a", "b", b"after the cut")
        net.run(0.1)
    assert b"after the cut" in net.hosts["b"].received


@pytest.mark.parametrize("name", ["a", "b"])
@pytest.mark.parametrize("config", [{"on_demand": ""}, {"relays": ""}], ids=["not on demand", "other relay"])
def test_a_link_is_idle_only_while_both_ends_agree(name: str, config: dict[str, str]) -> None:
    net = idle()
    configure(net, name, **config)
    net.run(SETTLE_S)
    assert are_idle(net) == [False, False]
    assert link(net).is_directly_reachable


@pytest.mark.parametrize("lost", [A, B])
def test_a_link_stays_active_while_an_end_does_not_reach_the_relay(lost: Address) -> None:
    net = idle()
    cut(net, {lost, R})
    net.run(SETTLE_S)
    assert are_idle(net) == [False, False]
    assert link(net).is_directly_reachable


def test_the_second_relay_replaces_a_lost_relay() -> None:
    net = idle("abrs")
    lost = link(net).idle_rendezvous_relay
    net.drop = lambda source, to, _: place(lost) in (source, to)
    net.run(2 * SETTLE_S)
    assert {link(net).idle_rendezvous_relay, link(net, "b", "a").idle_rendezvous_relay} == {"r", "s"} - {lost}


def test_a_link_that_relays_another_link_stays_active() -> None:
    net = joined("abcr")
    cut(net, {A, place("c")}, {R, place("c")})
    net.run(2 * SETTLE_S)
    assert link(net, "a", "c").relay_name == "b"
    assert are_idle(net) == [False, False]


def test_a_restarted_peer_wakes_the_link() -> None:
    net = idle()
    net.hosts["b"] = net.host("b", [PSK])
    configure(net, "b")
    net.run(1)
    assert link(net).is_directly_reachable


def test_a_removed_peer_cannot_wake_the_link() -> None:
    net = idle()
    net.hosts["a"].core.set_peers([net.config("r")], net.now)
    net.unit("b", "a", b"first")
    net.run(10)
    assert net.hosts["a"].received == []


def test_the_queue_is_bounded_and_a_link_that_does_not_wake_is_reported_down() -> None:
    net = idle()
    cut(net, {A, B}, {R, B})
    for _ in range(limits.WAKE_QUEUE_BATCHES + 3):
        net.unit("a", "b", b"frame")
    net.run(6)
    core = net.hosts["a"].core
    assert (core.drop_counts[QUEUE_FULL], core.drop_counts[WAKE_FAILED]) == (3, limits.WAKE_QUEUE_BATCHES)
    assert not link(net).status().established
    assert not core.idle_links.wake_and_enqueue(link(net), b"late", net.now)
    cut(net)
    net.run(10)
    assert (link(net).is_directly_reachable, net.hosts["b"].received) == (True, [])


def test_the_router_and_the_sleeve_exchange_the_idle_state() -> None:
    peers = idle().hosts["a"].core.peers.values()
    sent = PeerListChunk(tuple(replace(peer.config, other_cluster=peer.is_idle) for peer in peers), is_last_chunk=True)
    configs, status = MessageReader().feed(
        encode_with_length(sent) + encode_with_length(SleeveStatus(tuple(peer.status() for peer in peers), {}))
    )
    assert configs == sent
    assert isinstance(status, SleeveStatus)
    assert [peer.idle for peer in status.peers] == [True, False]


@pytest.mark.parametrize(
    ("frames", "stays"),
    [
        ([IGMP], True),
        ([MLD], True),
        ([SOLICITATION], True),
        ([IGMP, MLD], True),
        ([b""], False),
        ([MLD[:60]], False),
        ([IGMP[:23] + b"\x11" + IGMP[24:]], False),
        ([gratuitous_arp_ndp_frame(Mac(bytes(6)), Packed(bytes(16)))], False),
        ([IGMP, gratuitous_arp_ndp_frame(Mac(bytes(6)), Packed(bytes(4)))], False),
    ],
)
def test_only_periodic_multicast_stays_in_the_cluster(frames: list[bytes], stays: bool) -> None:
    batch = b"".join(
        RECORD_LENGTH.pack(limits.TAP_HEADER + len(each)) + bytes(limits.TAP_HEADER) + each for each in frames
    )
    assert is_cluster_local_batch(memoryview(batch)) == stays


@pytest.fixture(params=[False, True], ids=["python", "native"])
def ends(request: pytest.FixtureRequest) -> Iterator[list[End]]:
    made = [End(name, is_native=request.param) for name in "abr"]
    yield made
    for end in made:
        end.close()


@pytest.mark.slow
@pytest.mark.parametrize("other_cluster", [False, True])
def test_frames_from_the_bridge_wake_the_link_but_multicast_queries_do_not(
    ends: list[End], other_cluster: bool
) -> None:
    (a, b, r), clock = ends, Clock()
    for end in ends:
        end.meet([other for other in ends if other is not end], clock.now)
        end.core.set_peers(
            [
                replace(
                    peer.config,
                    other_cluster=other_cluster and end is not r and name != "r",
                    rendezvous=name == "r",
                    on_demand=end is not r and name != "r",
                )
                for name, peer in end.core.peers.items()
            ],
            clock.now,
        )
    for _ in range(2):  # the second time, the fast path has carried frames
        clock.run(ends, lambda: a.core.peers["b"].is_idle and b.core.peers["a"].is_idle, step_s=0.25, poll_ms=0)
        r.frames.clear()
        a.send(bytes(limits.TAP_HEADER) + MLD, clock.now)
        clock.run(ends, lambda: bool(r.frames))
        assert a.core.peers["b"].is_idle
        sent, b.frames = [a.frame(b, bytes(size)) for size in (64, 60_000, 1400, 64)], []
        for burst in (sent[:2], sent[2:]):
            for each in burst:
                a.send(each, clock.now)
            clock.run(ends, lambda burst=burst: burst[-1] in b.frames[-1:])  # type: ignore[misc]
        assert b.frames == sent
