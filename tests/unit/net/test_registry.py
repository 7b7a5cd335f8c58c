"""What is known of the containers of this host follows each of them, and says what changed."""

from contextlib import suppress
from ipaddress import ip_address, ip_interface

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.net.containers.registry import Key, VethRecord, VethRegistry
from weave.net.model import Attachment, Mac, Packed

BRIDGE = Mac(bytes.fromhex("0200000000ff"))
MACS = ("02:00:00:00:00:01", "02:00:00:00:00:02", "02:00:00:00:00:03")
ADDRESSES = ("10.32.0.1/12", "10.32.0.2/12", "fd00::1/64")


def known(index: int, mac: str, *addresses: str) -> VethRecord:
    return VethRecord.from_attachment(
        index, Attachment("c", "eth0", mac, tuple(map(ip_interface, addresses)), 1410, f"vethwe{index}")
    )


def packed(text: str) -> Packed:
    return Packed(ip_address(text).packed)


KEYS = st.tuples(st.sampled_from("abc"), st.sampled_from(["eth0", "eth1"]))
PAIRS = st.builds(
    lambda index, mac, addresses: known(index, mac, *sorted(addresses)),
    st.integers(1, 9),
    st.sampled_from(MACS),
    st.sets(st.sampled_from(ADDRESSES)),
)


@pytest.mark.slow
@given(st.lists(st.tuples(KEYS, st.none() | PAIRS), max_size=12))
def test_indexes_match_the_records_and_report_every_change(steps: list[tuple[Key, VethRecord | None]]) -> None:
    registry = VethRegistry(BRIDGE)
    assert registry.take_changed_macs_and_ips() == ({BRIDGE}, set())
    for key, pair in steps:
        macs, neighbours = set(registry.mac_refcounts), dict(registry.newest_mac_by_ip)
        if pair is None:
            registry.drop(key)
        else:
            registry.put(key, pair)
        assert registry.records_by_key == {
            (container, interface): item
            for container in "abc"
            for interface, item in registry.records_of(container).items()
        }
        pairs = registry.records_by_key.values()
        assert set(registry.mac_refcounts) == {BRIDGE} | {item.mac for item in pairs}
        assert registry.newest_mac_by_ip.keys() == {address for item in pairs for address in item.packed_addresses}
        assert all(
            any(address in item.packed_addresses and item.mac == mac for item in pairs)
            for address, mac in registry.newest_mac_by_ip.items()
        )
        changed_macs, changed_addresses = registry.take_changed_macs_and_ips()
        assert macs ^ set(registry.mac_refcounts) <= changed_macs
        assert {ip for ip, _ in neighbours.items() ^ registry.newest_mac_by_ip.items()} <= changed_addresses


def test_an_address_that_two_have_stays_with_the_one_that_stays() -> None:
    registry = VethRegistry(BRIDGE)
    registry.put(("a", "eth0"), known(1, MACS[0], ADDRESSES[0]))
    registry.put(("b", "eth0"), known(2, MACS[1], ADDRESSES[0]))
    registry.drop(("b", "eth0"))
    assert registry.newest_mac_by_ip == {packed("10.32.0.1"): bytes.fromhex("020000000001")}


def test_a_pair_is_not_watched_while_we_remove_it_and_again_if_that_fails() -> None:
    registry = VethRegistry(BRIDGE)
    registry.put(("a", "eth0"), known(1, MACS[0]))
    registry.put(("b", "eth0"), known(2, MACS[1]))
    with suppress(OSError), registry.expect_removal(("a", "eth0")):
        assert (registry.has_ifindex(1), registry.has_ifindex(2)) == (False, True)
        raise OSError
    assert registry.has_ifindex(1)


def test_a_new_list_replaces_the_old_one_and_keeps_quiet_about_what_stayed() -> None:
    registry = VethRegistry(BRIDGE)
    stays, goes, comes = known(1, MACS[0], ADDRESSES[0]), known(2, MACS[1]), known(3, MACS[2], ADDRESSES[1])
    registry.put(("a", "eth0"), stays)
    registry.put(("b", "eth0"), goes)
    registry.take_changed_macs_and_ips()
    registry.replace({("a", "eth0"): stays, ("c", "eth0"): comes})
    assert [registry.has_ifindex(index) for index in (1, 2, 3)] == [True, False, True]
    assert registry.take_changed_macs_and_ips() == ({goes.mac, comes.mac}, {packed("10.32.0.2")})
