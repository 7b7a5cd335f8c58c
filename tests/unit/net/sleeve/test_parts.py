"""The small parts of the sleeve, each alone: replay window, reassembly, recovery, order, sizes, messages, door."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.net.sleeve.wires import PSK, encrypt_batch, key_pair
from weave.errors import RemoteError
from weave.net.sleeve import limits
from weave.net.sleeve.control.messages import (
    Keys,
    MacUpdate,
    Message,
    MessageReader,
    PeerListChunk,
    ProcessInfo,
    Quit,
    SleeveStatus,
    build_mac_update_messages,
    build_peer_list_messages,
    decode,
    encode_with_length,
)
from weave.net.sleeve.model import PeerConfig, PeerStatus
from weave.net.sleeve.path_quality import PathQuality
from weave.net.sleeve.probe_stats import PathMtuSearch, ProbeStats
from weave.net.sleeve.protocol.handshake_limiter import HandshakeLimiter, HandshakeVerdict, TokenBucket, decrypt_cookie
from weave.net.sleeve.protocol.keys import compute_auth_tag, derive_auth_tag_key, sleeve_psk
from weave.net.sleeve.protocol.reassembly import BatchReassembler
from weave.net.sleeve.protocol.recovery import LossRecovery
from weave.net.sleeve.protocol.reorder_buffer import ReorderBuffer
from weave.net.sleeve.protocol.repair_limiter import RepairLimiter
from weave.net.sleeve.protocol.replay import ReplayWindow
from weave.net.sleeve.protocol.session import SleeveSession
from weave.net.sleeve.protocol.wire import (
    HEADER_BYTES,
    RELAY_BYTES,
    TAG_BYTES,
    Control,
    Key,
    MissingBatch,
    Nack,
    PeerAddressHint,
    PeerAddressRequest,
    Probe,
    ProbeReply,
    SleeveError,
    decode_control,
    encode_control,
)

HERE, THERE = ("192.0.2.1", 6783), ("2001:db8::7", 40000)
KEY = Key(key_pair("a").public)


# -- replay window -------------------------------------------------------------------------------------------------


@pytest.mark.slow
@given(st.lists(st.integers(0, 3 * limits.REPLAY_WINDOW), max_size=60))
def test_the_window_lets_each_counter_in_once(counters: list[int]) -> None:
    window, seen, highest = ReplayWindow(), set(), -1
    for counter in counters:
        expected = counter not in seen and counter > highest - limits.REPLAY_WINDOW
        assert window.is_new(counter) == expected
        if expected:
            window.mark_seen(counter)
            seen.add(counter)
            highest = max(highest, counter)
    assert window.highest_counter == highest


# -- reassembly ----------------------------------------------------------------------------------------------------


@pytest.mark.slow
@given(st.binary(min_size=1, max_size=3000), st.integers(40, 700), st.randoms(use_true_random=False))
def test_fragments_in_any_order_make_the_unit(unit: bytes, size: int, rng: random.Random) -> None:
    pieces = [unit[at : at + size] for at in range(0, len(unit), size)]
    reorder_buffer = list(range(len(pieces)))
    rng.shuffle(reorder_buffer)
    reassembly = BatchReassembler(ReplayWindow())
    done = [reassembly.add(7, len(pieces), index, pieces[index], 0.0) for index in reorder_buffer]
    assert done[-1] == unit
    assert done[:-1] == [None] * (len(pieces) - 1)
    assert not reassembly.partial_batches


@pytest.mark.parametrize(
    ("counter", "total", "index"),
    [(limits.MAX_AHEAD + 1, 2, 0), (0, 0, 0), (0, limits.MAX_FRAGMENTS + 1, 0), (0, 2, 2), (0, 2, 255)],
)
def test_fragments_that_cannot_be_are_dropped(counter: int, total: int, index: int) -> None:
    reassembly = BatchReassembler(ReplayWindow())
    assert reassembly.add(counter, total, index, b"x", 0.0) is None
    assert reassembly.dropped_fragments_and_batches == 1
    assert all(unit.received_bytes == 0 for unit in reassembly.partial_batches.values())


def test_what_waits_for_fragments_is_bounded() -> None:
    reassembly = BatchReassembler(ReplayWindow())
    for counter in range(2 * limits.MAX_PARTIAL):
        reassembly.add(counter, 3, 0, bytes(1400), 0.0)
    assert sorted(reassembly.partial_batches) == list(range(limits.MAX_PARTIAL, 2 * limits.MAX_PARTIAL))
    big = BatchReassembler(ReplayWindow())
    for counter in range(limits.MAX_PARTIAL):
        for index in range(100):
            big.add(counter, 101, index, bytes(650), 0.0)
    assert sum(unit.received_bytes for unit in big.partial_batches.values()) <= limits.MAX_PARTIAL_BYTES


def test_a_unit_longer_than_any_is_thrown_away() -> None:
    reassembly = BatchReassembler(ReplayWindow())
    for index in range(limits.MAX_BATCH // 8000 + 1):
        reassembly.add(0, 20, index, bytes(8000), 0.0)
    assert not reassembly.partial_batches


# -- recovery ------------------------------------------------------------------------------------------------------


class UnlimitedRepairs(RepairLimiter):
    def admit(self, datagram_count: int, now: float) -> bool:
        return True


def recovery(limiter: RepairLimiter | None = None) -> tuple[LossRecovery, BatchReassembler, ReplayWindow]:
    window = ReplayWindow()
    reassembly = BatchReassembler(window)
    return LossRecovery(window, reassembly, limiter or UnlimitedRepairs()), reassembly, window


def arrive(it: LossRecovery, window: ReplayWindow, counter: int, now: float) -> None:
    before = window.highest_counter
    window.mark_seen(counter)
    it.record_arrival(counter, before, now)


def test_a_gap_is_asked_for_after_a_moment_and_a_few_times() -> None:
    it, _, window = recovery()
    arrive(it, window, 0, 0.0)
    arrive(it, window, 3, 1.0)
    assert it.due_nacks(1.0, 0.01) == []
    assert it.due_nacks(1.0 + limits.NACK_DELAY_S, 0.01) == [MissingBatch(1, 0), MissingBatch(2, 0)]
    asked = 1
    now = 1.0
    while not it.has_no_missing_batches:
        now += 0.05
        asked += bool(it.due_nacks(now, 0.01))
    assert asked == limits.NACKS
    assert it.lost_batch_count == 2


def test_reordering_alone_requests_no_retransmission() -> None:
    it, _, window = recovery()
    for counter in (0, 2, 1):
        arrive(it, window, counter, 1.0)
    assert it.has_no_missing_batches
    assert it.due_nacks(9.0, 0.0) == []


def test_of_an_incomplete_unit_only_what_lacks_is_asked_for() -> None:
    it, reassembly, window = recovery()
    arrive(it, window, 0, 1.0)
    reassembly.add(1, 4, 0, b"a", 1.0)
    reassembly.add(1, 4, 2, b"c", 1.0)
    assert it.next_nack_due_at() == 1.0 + limits.NACK_TAIL_S
    assert it.due_nacks(1.0 + limits.NACK_TAIL_S, 0.0) == [MissingBatch(1, 0b1010)]


def test_the_fragments_of_a_batch_on_a_slow_link_are_not_requested() -> None:
    it, reassembly, _ = recovery()
    for index in range(10):
        now = 0.8 * limits.NACK_TAIL_S * index
        assert it.due_nacks(now, 0.0) == []
        reassembly.add(0, 20, index, b"a", now)


@pytest.mark.parametrize("is_only_late", [False, True])
def test_a_declined_batch_blocks_no_later_batch_and_may_still_complete(is_only_late: bool) -> None:
    limiter = RepairLimiter()
    assert limiter.admit(limits.MAX_FRAGMENTS, 1.0)
    it, reassembly, window = recovery(limiter)
    reassembly.add(1, 2, 0, b"a", 1.0)
    arrive(it, window, 2, 1.0)
    assert it.due_nacks(1.1, 0.01) == []
    assert (it.first_missing_counter_after(-1), it.declined_batch_count) == (None, 2)
    assert it.next_nack_due_at() == 1.0 + limits.NACK_TIMEOUT_S
    if is_only_late:
        assert reassembly.add(1, 2, 1, b"b", 1.2) == b"ab"
    assert it.due_nacks(1.0 + limits.NACK_TIMEOUT_S, 0.01) == []
    assert it.has_no_missing_batches
    assert it.lost_batch_count == (1 if is_only_late else 2)


def test_a_long_hole_is_an_outage_and_not_asked_for_as_a_whole() -> None:
    it, _, window = recovery()
    arrive(it, window, 0, 1.0)
    arrive(it, window, 100_000, 1.0)
    assert len(it.due_nacks(2.0, 0.0)) == limits.MAX_NACK_ITEMS
    assert it.lost_batch_count == 100_000 - 1 - limits.MAX_MISSING


@pytest.mark.parametrize("total", [1, 8, 40, 160])
def test_nack_fits_the_smallest_datagram_and_a_second_requests_the_rest(total: int) -> None:
    it, reassembly, window = recovery()
    arrive(it, window, 0, 1.0)
    for counter in range(1, 101) if total > 1 else ():
        reassembly.add(counter, total, 0, b"a", 1.0)
    arrive(it, window, 101, 1.0)
    asked: list[MissingBatch] = []
    while it.next_nack_due_at() <= 2.0:
        units = it.due_nacks(2.0, 0.1)
        message = encode_control(Nack(tuple(units)))
        assert decode_control(message) == Nack(tuple(units))
        assert RELAY_BYTES + HEADER_BYTES + len(message) + TAG_BYTES <= limits.SIZES[0]
        asked += units
    assert [unit.batch_counter for unit in asked] == list(range(1, 101))


# -- order ---------------------------------------------------------------------------------------------------------


def test_units_are_delivered_in_order() -> None:
    reorder_buffer = ReorderBuffer()
    reorder_buffer.add(3, b"3", 0.0, 0.0)
    reorder_buffer.add(2, b"2", 0.0, 0.0)
    assert reorder_buffer.pop_deliverable_batches(1, 0.001) == []
    reorder_buffer.add(1, b"1", 0.002, 0.0)
    assert reorder_buffer.pop_deliverable_batches(None, 0.002) == [b"1", b"2", b"3"]
    assert not reorder_buffer.waiting_batches


def test_held_batches_leave_at_a_multiple_of_their_pace() -> None:
    reorder_buffer = ReorderBuffer()
    for counter in range(1, 31):
        reorder_buffer.add(counter, bytes([counter]), counter / 1000, 0.03)
    reorder_buffer.add(0, b"\0", 0.031, 0.03)
    now, bursts = 0.031, []
    while reorder_buffer.waiting_batches:
        bursts.append(reorder_buffer.pop_deliverable_batches(None, now))
        finished_at, now = now, reorder_buffer.next_release_at
    assert [batch[0] for burst in bursts for batch in burst] == list(range(31))
    assert max(map(len, bursts)) <= 5
    assert finished_at - 0.031 == pytest.approx(0.029 / limits.RELEASE_SPEEDUP, abs=limits.RELEASE_QUANTUM_S)


def test_a_second_gap_gets_a_whole_round_trip_too() -> None:
    reorder_buffer = ReorderBuffer()
    reorder_buffer.add(1, b"1", 0.0, 0.03)
    reorder_buffer.add(3, b"3", 0.028, 0.03)
    reorder_buffer.add(0, b"0", 0.03, 0.03)
    assert reorder_buffer.pop_deliverable_batches(2, 0.03) == [b"0", b"1"]
    assert reorder_buffer.next_release_at > 0.028 + 0.03


def test_no_unit_waits_for_ever_nor_do_too_many() -> None:
    reorder_buffer = ReorderBuffer()
    reorder_buffer.add(3, b"3", 0.0, 10.0)
    assert reorder_buffer.pop_deliverable_batches(1, limits.HOLD_MAX_S) == [b"3"]
    assert reorder_buffer.gaps_skipped_up_to_counter == 3
    for counter in range(5, 200):
        reorder_buffer.add(counter, bytes(60_000), 1.0, 10.0)
        if reorder_buffer.pop_deliverable_batches(4, 1.0):
            break
    assert counter < 5 + limits.HOLD_BYTES // 60_000 + 2


# -- path ----------------------------------------------------------------------------------------------------------


def test_probes_without_an_echo_count_as_lost() -> None:
    probes = ProbeStats()
    for number in range(1, 101):
        probes.record_sent(number, float(number))
        if number % 4:
            probes.record_reply(number, number + 0.01)
    assert 0.1 < probes.loss_ratio < 0.4
    assert probes.rtt_s == pytest.approx(0.01)


def test_an_outage_that_is_over_is_no_loss() -> None:
    probes = ProbeStats()
    for number in range(1, 60):
        probes.record_sent(number, float(number))
        if not 20 <= number < 40:
            probes.record_reply(number, number + 0.01)
        elif number > 30:
            assert probes.loss_ratio > 0.3
    assert probes.loss_ratio == 0


def test_sizes_go_up_by_what_got_through_and_down_by_what_vanished() -> None:
    search = PathMtuSearch(1472)
    assert search.datagram_size == limits.FIRST_SIZE
    assert set(search.sizes_to_probe(0.0)) == {1372, 1392, 1432, 1452, 1472}
    assert search.sizes_to_probe(0.0) == []
    assert search.record_success(1432)
    assert not search.record_success(1392)
    assert not search.record_success(8972), "more than our own device carries"
    assert [search.record_loss(1.0) for _ in range(limits.SIZE_PROBES_LOST)] == [False, False, True]
    assert search.datagram_size == limits.FIRST_SIZE


# -- control messages and the router's messages --------------------------------------------------------------------

CONTROLS: list[Control] = [
    Probe(1472, 9, 1 << 40),
    Probe(0, 1 << 31, 7, is_quality_probe=True),
    ProbeReply(0, 9, HERE),
    ProbeReply(0, 9, None, is_quality_probe=True),
    ProbeReply(0, 9, THERE),
    ProbeReply(0, 9, None),
    Nack((MissingBatch(1, 0), MissingBatch(1 << 50, 1 << 159))),
    PeerAddressRequest(KEY),
    PeerAddressHint(KEY, THERE),
]


@pytest.mark.parametrize("message", CONTROLS)
def test_control_messages_come_out_as_they_went_in_padded_or_not(message: Control) -> None:
    encoded = encode_control(message)
    assert decode_control(encoded) == message
    assert decode_control(encoded + bytes(100)) == message


@pytest.mark.parametrize("message", CONTROLS)
def test_control_messages_cut_short_are_refused(message: Control) -> None:
    encoded = encode_control(message)
    for length in range(len(encoded)):
        with pytest.raises(SleeveError):
            decode_control(encoded[:length])


def test_unknown_control_type_is_skipped() -> None:
    assert decode_control(b"\xee what is this") is None


MESSAGES: list[Message] = [
    Keys(b"s" * 32, (b"k" * 32, b"l" * 32)),
    PeerListChunk((PeerConfig("h2", KEY, (HERE, THERE)),), is_last_chunk=True),
    MacUpdate(((b"\2\0\0\0\0\1", "h2"), (b"\2\0\0\0\0\2", "")), is_full_sync=False),
    Quit(),
    ProcessInfo(1, 99),
    SleeveStatus(
        (
            PeerStatus("h2", True, HERE, 0.002, 0.25, 1472, 7, 8),
            PeerStatus("h3", False, None, None, 0.0, 1, 0, 0),
            PeerStatus("h4", True, None, 0.01, 0.0, 1452, 9, 9, "h2", PathQuality(0.3, 0.002), PathQuality(0.0, None)),
        ),
        {"lost": 3},
    ),
]


@pytest.mark.parametrize("message", MESSAGES)
def test_messages_to_the_process_survive_byte_by_byte(message: Message) -> None:
    reader = MessageReader()
    found = [each for byte in encode_with_length(message) for each in reader.feed(bytes([byte]))]
    assert found == [message]


def test_malformed_message_from_a_router_is_rejected() -> None:
    for body in (b"\xc0", b"\x80", b"\x81\xa1t\xa4what"):
        with pytest.raises(RemoteError):
            decode(body)
    with pytest.raises(RemoteError):
        list(MessageReader().feed(b"\xff" * 8))


def test_long_lists_are_cut_into_messages() -> None:
    configs = [PeerConfig(f"h{number}", KEY, (HERE,)) for number in range(2500)]
    parts = build_peer_list_messages(configs)
    assert [part.is_last_chunk for part in parts if isinstance(part, PeerListChunk)] == [False, False, True]
    assert [peer for part in parts if isinstance(part, PeerListChunk) for peer in part.peers] == configs
    assert build_peer_list_messages([]) == [PeerListChunk((), is_last_chunk=True)]
    macs = {number.to_bytes(6): "h2" for number in range(9000)}
    assert [
        part.is_full_sync for part in build_mac_update_messages(macs, is_full_sync=True) if isinstance(part, MacUpdate)
    ] == [True, False, False]
    assert build_mac_update_messages({}, is_full_sync=False) == []


def test_repr_hides_the_keys() -> None:
    assert "s" * 8 not in repr(MESSAGES[0])


# -- keys and sessions ---------------------------------------------------------------------------------------------


def test_the_key_of_the_sleeve_is_not_that_of_the_mesh() -> None:
    assert sleeve_psk(b"k" * 32) != b"k" * 32
    assert len({derive_auth_tag_key(PSK, Key(key_pair(name).public)) for name in "abc"}) == 3


def pair() -> tuple[SleeveSession, SleeveSession]:
    one, two = b"1" * 32, b"2" * 32
    return (
        SleeveSession(local_index=1, remote_index=2, keys=(one, two), is_initiator=True, now=0.0),
        SleeveSession(local_index=2, remote_index=1, keys=(two, one), is_initiator=False, now=0.0),
    )


def test_units_and_control_have_nonces_of_their_own_under_one_key() -> None:
    a, b = pair()
    sealed = encrypt_batch(a, a.allocate_counter(), 1, b"frame")
    control = a.encrypt_control(b"frame")
    assert sealed != control[16:]
    assert b.decrypt_batch(0, 1, sealed) == b"frame"
    assert b.decrypt_control(control) == (b"frame", True)


def test_the_number_of_fragments_is_authenticated() -> None:
    a, b = pair()
    sealed = encrypt_batch(a, a.allocate_counter(), 2, b"frame")
    with pytest.raises(SleeveError):
        b.decrypt_batch(0, 3, sealed)
    with pytest.raises(SleeveError):
        b.decrypt_batch(1, 2, sealed)
    assert b.decrypt_batch(0, 2, sealed) == b"frame"


def test_what_came_once_does_not_come_again() -> None:
    a, b = pair()
    sealed, control = encrypt_batch(a, a.allocate_counter(), 1, b"frame"), a.encrypt_control(b"word")
    b.decrypt_batch(0, 1, sealed)
    b.decrypt_control(control)
    with pytest.raises(SleeveError, match="twice"):
        b.decrypt_batch(0, 1, sealed)
    with pytest.raises(SleeveError, match="twice"):
        b.decrypt_control(control)


def test_a_session_ends_by_age_and_by_count() -> None:
    a, b = pair()
    assert not a.needs_rekey(limits.REKEY_AFTER_S - 1)
    assert a.needs_rekey(limits.REKEY_AFTER_S)
    assert not b.needs_rekey(limits.REKEY_AFTER_S)
    assert b.needs_rekey(limits.REKEY_AFTER_S + limits.REKEY_GRACE_S)
    assert not a.is_usable(limits.REJECT_AFTER_S)
    a.batch_sequence_counters.next_to_send = limits.REKEY_AFTER_BATCHES
    assert a.needs_rekey(1.0)


# -- the door ------------------------------------------------------------------------------------------------------


def test_a_bucket_gives_its_burst_and_then_its_rate() -> None:
    bucket = TokenBucket(10.0, 3.0)
    assert [bucket.take(0.0) for _ in range(4)] == [True, True, True, False]
    assert [bucket.take(0.15) for _ in range(2)] == [True, False]


def test_a_cookie_is_good_for_its_address_alone_and_not_for_ever() -> None:
    rng = random.Random(1)
    door = HandshakeLimiter(rng.randbytes)
    now = 100.0
    while door.evaluate_initiation(b"x", rng.randbytes(16), bytes(16), HERE, now) is HandshakeVerdict.SERVE:
        pass
    key, first = derive_auth_tag_key(PSK, KEY), rng.randbytes(16)
    cookie = decrypt_cookie(door.cookie_reply(key, first, 7, HERE, now), key, first)
    assert cookie is not None
    second = compute_auth_tag(cookie, b"signed")
    assert door.evaluate_initiation(b"signed", rng.randbytes(16), second, THERE, now) is HandshakeVerdict.COOKIE
    assert door.evaluate_initiation(b"signed", rng.randbytes(16), second, HERE, now) is HandshakeVerdict.SERVE
    assert door.evaluate_initiation(b"signed", first, second, HERE, now) is HandshakeVerdict.SERVE
    assert door.evaluate_initiation(b"signed", first, second, HERE, now) is HandshakeVerdict.REFUSE, "once each"


def test_a_forged_cookie_is_none() -> None:
    door = HandshakeLimiter(random.Random(1).randbytes)
    key, first = derive_auth_tag_key(PSK, KEY), b"1" * 16
    datagram = door.cookie_reply(key, first, 7, HERE, 1.0)
    assert decrypt_cookie(datagram, key, b"2" * 16) is None
    assert decrypt_cookie(datagram[:-1] + b"\0", key, first) is None
