"""All backends get an even share of the slots, and a change moves few slots."""

from collections import Counter
from hashlib import blake2b

import pytest

from weave.model.addresses import parse_address
from weave.traffic.balancing.pools import BackendAddress, Pool
from weave.traffic.balancing.slots import (
    ONLY,
    PINNED,
    SPREAD,
    STICKY,
    assign_hash_slots,
    assign_pre_restart_backends,
    restore_assignment,
)

WEBS = tuple(BackendAddress(parse_address("10.32.0.0") + number, 8080) for number in range(1, 1001))
CLIENTS = [parse_address(f"10.33.0.{number}") for number in range(1, 60)]


@pytest.mark.parametrize("count", [2, 3, 8, 9, 64, 65, 100, pytest.param(1000, marks=pytest.mark.slow)])
def test_all_backends_get_an_even_share_on_all_hosts(count: int) -> None:
    found = assign_hash_slots(Pool(WEBS[:count]))
    assert assign_hash_slots(Pool(WEBS[:count][::-1])) == found
    assert found.first_slot_number == SPREAD[len(found.backend_by_slot)]
    shares = Counter(found.backend_by_slot)
    assert shares.keys() == {web.packed for web in WEBS[:count]}
    assert max(shares.values()) - min(shares.values()) <= 1
    assert min(shares.values()) >= min(8, 4096 // count)


def test_a_pool_with_one_backend_has_one_slot_and_an_empty_pool_has_none() -> None:
    assert assign_hash_slots(Pool(WEBS[:1]))[:2] == ((WEBS[0].packed,), ONLY)
    assert assign_hash_slots(Pool(())).backend_by_slot == ()


@pytest.mark.parametrize("count", [5, 9, 20, 100])
def test_most_connections_keep_their_backend_when_another_backend_is_removed(count: int) -> None:
    before, after = (assign_hash_slots(Pool(webs)).backend_by_slot for webs in (WEBS[:count], WEBS[1:count]))
    scale = len(before) // len(after)
    moved = [old for number, old in enumerate(before) if old not in (WEBS[0].packed, after[number // scale])]
    assert len(moved) < len(before) / 3


def test_small_pools_are_assigned_as_in_older_releases() -> None:
    """A VIP can fail over between routers of different releases."""
    preferred = min(range(64), key=lambda slot: blake2b(WEBS[0].packed + slot.to_bytes(2), digest_size=8).digest())
    assert assign_hash_slots(Pool(WEBS[:3])).backend_by_slot[preferred] == WEBS[0].packed


def test_sticky_slots_move_only_when_their_backend_fails() -> None:
    before, after = (assign_hash_slots(Pool(webs, is_sticky=True)) for webs in (WEBS[:5], WEBS[1:5]))
    assert before.first_slot_number == STICKY[64]
    assert all(
        old in (new, WEBS[0].packed) for old, new in zip(before.backend_by_slot, after.backend_by_slot, strict=True)
    )


def test_a_sticky_client_moves_only_when_its_backend_fails() -> None:
    chosen = [assign_hash_slots(Pool(WEBS[:5], is_sticky=True), client) for client in CLIENTS]
    assert {item.first_slot_number for item in chosen} == {PINNED}
    assert len({item.backend_by_slot for item in chosen}) == 5
    for client, before in zip(CLIENTS, chosen, strict=True):
        assert before.backend_by_slot in (
            (WEBS[0].packed,),
            assign_hash_slots(Pool(WEBS[1:5], is_sticky=True), client).backend_by_slot,
        )


@pytest.mark.parametrize("count", [1, 2, 100])
def test_a_sticky_backend_keeps_its_id_when_backends_are_added_and_across_a_restart(count: int) -> None:
    before, after = (
        assign_hash_slots(Pool(webs, is_sticky=True, service="shop")) for webs in (WEBS[5 : 5 + count], WEBS[:200])
    )
    for backend_id in set(before.backend_id_by_slot.values()):
        assert after.backend_by_number[backend_id] == before.backend_by_number[backend_id]
    assert restore_assignment(before.backend_by_number) == before


def test_sticky_backends_keep_their_clients_until_their_hosts_have_reported() -> None:
    before = assign_hash_slots(Pool(WEBS[:3], is_sticky=True), CLIENTS[0])
    reported = {web.address.packed for web in WEBS[:2]}
    kept = assign_pre_restart_backends(Pool(WEBS[:1], is_sticky=True), CLIENTS[0], before, reported)
    assert (kept.backend_by_slot, kept.sticky_backends) == ((WEBS[0].packed,), (WEBS[0].packed, WEBS[2].packed))


def test_backends_of_hosts_that_have_not_reported_yet_are_kept() -> None:
    kept = assign_pre_restart_backends(
        Pool(()), CLIENTS[0], assign_hash_slots(Pool(WEBS[:3])), {WEBS[0].address.packed}
    )
    assert kept == assign_hash_slots(Pool(WEBS[1:3]))
