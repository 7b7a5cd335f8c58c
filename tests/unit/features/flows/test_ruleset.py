"""The table that counts connections, and what is read from it."""

from ipaddress import ip_address

import pytest

from weave.features.flows.collector import READ_INTERVAL_S
from weave.features.flows.ruleset import (
    HIGH_WATER,
    LOW_WATER,
    FlowKey,
    build_flow_counter_table,
    decode_flow_key,
    read_counter_totals,
    seconds_until_full,
    select_counters_to_evict,
)
from weave.model.protocols import IPPROTO_TCP, IPPROTO_UDP
from weave.netlink.codec import attribute, nested
from weave.netlink.netfilter.nftables import GENERIC, NFTA_DATA_VALUE, NFTA_SET_ELEM_KEY, NFTA_SET_ELEM_LIST_ELEMENTS
from weave.netlink.netfilter.set_elements import (
    NFTA_COUNTER_BYTES,
    NFTA_COUNTER_PACKETS,
    NFTA_EXPR_DATA,
    NFTA_SET_ELEM_EXPR,
    ElementWithCounters,
    read_elements,
)

KEY = bytes([10, 32, 0, 1, 10, 32, 0, 2, IPPROTO_UDP, 0, 0, 0, 0, 53, 0, 0])
KEY6 = ip_address("fd00::1").packed + ip_address("fd00::2").packed + bytes([IPPROTO_TCP, 0, 0, 0, 0x1F, 0x90, 0, 0])


def element(key: bytes, packets: int, octets: int) -> bytes:
    """Return an element as the kernel reports it."""
    counter = nested(
        NFTA_EXPR_DATA,
        attribute(NFTA_COUNTER_BYTES, octets.to_bytes(8)),
        attribute(NFTA_COUNTER_PACKETS, packets.to_bytes(8)),
    )
    return nested(1, nested(NFTA_SET_ELEM_KEY, attribute(NFTA_DATA_VALUE, key)), nested(NFTA_SET_ELEM_EXPR, counter))


def test_elements_are_read_with_their_counters() -> None:
    body = GENERIC.pack(7, 0, 0) + nested(NFTA_SET_ELEM_LIST_ELEMENTS, element(KEY, 3, 300), element(KEY6, 1, 1 << 40))
    found = list(read_elements(body))
    assert found == [ElementWithCounters(KEY, 3, 300), ElementWithCounters(KEY6, 1, 1 << 40)]
    assert read_counter_totals("opened4", found, {}) == {KEY: 3, KEY6: 1}
    assert read_counter_totals("carried4", found, {}) == {KEY: 300, KEY6: 1 << 40}


def test_a_flow_in_two_sets_has_one_key_object() -> None:
    interned_keys: dict[bytes, bytes] = {}
    (opened,), (carried,) = (
        read_counter_totals(name, [ElementWithCounters(bytes(bytearray(KEY)), 1, 60)], interned_keys)
        for name in ("opened4", "carried4")
    )
    assert opened is carried


def test_keys_are_decoded() -> None:
    assert decode_flow_key(KEY) == FlowKey(ip_address("10.32.0.1"), ip_address("10.32.0.2"), IPPROTO_UDP, 53)
    assert decode_flow_key(KEY6) == FlowKey(ip_address("fd00::1"), ip_address("fd00::2"), IPPROTO_TCP, 8080)


def test_each_datagram_from_outside_renews_its_flow() -> None:
    """Otherwise a flow that lasts longer than its element would count as another one."""
    known = (
        build_flow_counter_table()
        .text_without_elements.partition("chain served_udp { \n")[2]
        .partition("update @served_quota")[0]
        .splitlines()
    )
    assert ["update @served" in rule for rule in known] == [True, True], "one rule for each version of IP"


@pytest.mark.parametrize("name", ["opened4", "served4"])
def test_a_crowded_set_evicts_only_the_idle_elements_of_its_busiest_container(name: str) -> None:
    def key(container: int, peer: int) -> bytes:
        ends = [container.to_bytes(4), peer.to_bytes(4)]
        return b"".join(ends if name == "opened4" else ends[::-1]) + KEY[8:]

    quiet = {key(1, peer): 1 for peer in range(500)}
    before = {key(2, peer): 1 for peer in range(HIGH_WATER)} | quiet
    assert select_counters_to_evict({name: quiet}, {name: quiet}) == {}
    evicted = select_counters_to_evict({name: before | {key(2, HIGH_WATER - 1): 2}}, {name: before})[name]
    assert len(before) - len(evicted) == LOW_WATER
    assert {*evicted}.isdisjoint({*quiet, key(2, HIGH_WATER - 1)})


def test_a_set_at_its_high_water_mark_lasts_until_the_next_poll() -> None:
    crowded = dict.fromkeys((number.to_bytes(4) for number in range(HIGH_WATER)), 1)
    assert seconds_until_full({"opened4": crowded}) == pytest.approx(READ_INTERVAL_S, abs=2)
