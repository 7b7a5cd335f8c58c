"""Leases of addresses outlive a restart, end some time after their namespace, and are not held when taking fails."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from store import MemoryStore, Put
from weave.api.address_request import AddressRequest, DynamicIpRequest
from weave.api.errors import Conflict, NotFound
from weave.controllers.containers.ips.leases import (
    GC_INTERVAL_S,
    GRACE_S,
    LEASES,
    IpamLease,
    IpamLeases,
    read_netns_inode,
)
from weave.errors import LocalError
from weave.model.addresses import IPAddress, IPInterface, parse_ip_interface

ADDRESS = parse_ip_interface("10.32.0.5/12")


class FakeAddressing:
    def __init__(self) -> None:
        self.held: dict[str, IPInterface] = {}
        self.is_full = False

    async def allocate(self, ident: str, request: AddressRequest) -> IPInterface:
        if self.is_full:
            raise Conflict("no address is free")
        return self.held.setdefault(ident, ADDRESS)

    async def release(self, ident: str, address: IPAddress | None) -> None:
        if self.held.pop(ident, None) is None:
            raise NotFound(f"{ident} holds nothing")


def lease(netns: Path) -> IpamLease:
    return IpamLease("c1", "eth0", "pods", str(netns), read_netns_inode(str(netns)))


async def test_a_lease_ends_some_time_after_its_namespace(tmp_path: Path, autojump_clock: MockClock) -> None:
    netns, address_manager = tmp_path / "netns", FakeAddressing()
    netns.write_text("")

    leases = IpamLeases(MemoryStore(), address_manager)  # type: ignore[arg-type]
    await leases.acquire(lease(netns), [DynamicIpRequest()])
    async with trio.open_nursery() as nursery:
        await nursery.start(leases.garbage_collector.run)
        await trio.sleep(GRACE_S * 3)
        assert address_manager.held
        netns.unlink()
        await trio.sleep(GRACE_S - GC_INTERVAL_S)
        assert address_manager.held, "a runtime may still call DEL"
        await trio.sleep(GC_INTERVAL_S * 3)
        assert not address_manager.held
        assert leases.list_by_network("pods") == []
        nursery.cancel_scope.cancel()


async def test_a_lease_outlives_a_restart(tmp_path: Path, autojump_clock: MockClock) -> None:
    store, address_manager = MemoryStore(), FakeAddressing()

    made = lease(tmp_path)
    await IpamLeases(store, address_manager).acquire(made, [DynamicIpRequest()])  # type: ignore[arg-type]
    again = IpamLeases(store, address_manager)  # type: ignore[arg-type]
    await again.load_stored_leases()
    assert again.list_by_network("pods") == [made]
    assert again.list_by_network("other") == []
    await again.release("c1", "eth0")
    await again.release("c1", "eth0")
    assert await store.read("router.leases") == {}


async def test_nothing_is_leased_where_no_address_is_had(tmp_path: Path, autojump_clock: MockClock) -> None:
    store, address_manager = MemoryStore(), FakeAddressing()
    address_manager.is_full = True

    leases = IpamLeases(store, address_manager)  # type: ignore[arg-type]
    with pytest.raises(Conflict):
        await leases.acquire(lease(tmp_path), [DynamicIpRequest()])
    assert not leases.has_lease("c1", "eth0")
    assert await store.read("router.leases") == {}


async def test_a_namespace_path_of_256_characters_is_refused_before_anything_is_stored() -> None:
    store, address_manager = MemoryStore(), FakeAddressing()
    leases = IpamLeases(store, address_manager)  # type: ignore[arg-type]
    with pytest.raises(LocalError, match="netns should be printable text of up to 255 characters"):
        await leases.acquire(lease(Path("/" + "n" * 255)), [DynamicIpRequest()])
    assert (await store.read("router.leases"), address_manager.held, leases.list_by_network("pods")) == ({}, {}, [])


async def test_a_namespace_path_of_256_characters_from_an_earlier_release_does_not_prevent_the_start() -> None:
    store, longest = MemoryStore(), lease(Path("/" + "n" * 254))
    too_long = replace(longest, container="c2", netns=longest.netns + "n")
    await store.commit([LEASES.put(longest.key, longest), Put("router.leases", b"c2\0eth0", LEASES.encode(too_long))])
    leases = IpamLeases(store, FakeAddressing())  # type: ignore[arg-type]
    await leases.load_stored_leases()
    assert leases.list_by_network("pods") == [longest]
