"""VXLAN leaves a host with a password only where it may, whatever becomes of everything else. On the real kernel."""

import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

import pytest
import trio

from tests.lab.net.hosts import LAB, Host, Underlay, eventually, underlay
from weave.net.crypt.candidates import KernelCapabilities
from weave.net.crypt.cleanup import wipe_links
from weave.net.crypt.service import CryptConfig, SecureLinks
from weave.net.host.namespace import run_in_netns
from weave.noise.keys import KeyPair

pytestmark = LAB

UNABLE = KernelCapabilities("no WireGuard", "no ESP", "no ESP")
VXLAN_PORT, OTHER_PORT = 6784, 5555
TABLE = ("table", "inet", "weave_links")


@pytest.fixture
def lan() -> Iterator[Underlay]:
    with underlay() as made:
        yield made


@asynccontextmanager
async def running(host: Host) -> AsyncIterator[SecureLinks]:
    """Have encrypted links on a host whose kernel supports no tunnel, so that only the nftables table remains."""
    config = CryptConfig(host.config, KeyPair.from_private(b"\1" * 32), 1, (b"p" * 32,), 1450, 1500, UNABLE)
    async with SecureLinks.open(config, netns=host.place.descriptor) as links, trio.open_nursery() as nursery:
        await nursery.start(links.run)
        yield links
        nursery.cancel_scope.cancel()


def leaves(host: Host, target: Host, port: int, version: int = 4) -> bool:
    """Say whether a datagram can be sent."""
    family = socket.AF_INET if version == 4 else socket.AF_INET6
    with run_in_netns(host.place.descriptor, lambda: socket.socket(family, socket.SOCK_DGRAM)) as sock:
        try:
            sock.sendto(b"x", (str(target.address(version)), port))
        except PermissionError:
            return False
        return True


@pytest.mark.parametrize("version", [4, 6])
async def test_vxlan_is_sent_to_trusted_addresses_only(lan: Underlay, version: int) -> None:
    one, two, three = (lan.host(number) for number in (1, 2, 3))
    async with running(one) as links:
        await links.reconcile([two.address(version)])
        assert leaves(one, two, VXLAN_PORT, version)
        assert not leaves(one, three, VXLAN_PORT, version)
        assert leaves(one, three, OTHER_PORT, version)
        await links.reconcile([])
        assert not leaves(one, two, VXLAN_PORT, version)


async def test_the_table_fails_closed_from_the_start_and_outlives_the_router(lan: Underlay) -> None:
    one, two = lan.host(1), lan.host(2)
    async with running(one):
        assert not leaves(one, two, VXLAN_PORT)
    assert not leaves(one, two, VXLAN_PORT)
    await wipe_links(one.config, netns=one.place.descriptor)
    assert leaves(one, two, VXLAN_PORT)
    assert "weave_links" not in one.place.run("nft", "list", "tables")


async def test_deleted_table_is_restored(lan: Underlay) -> None:
    one, two = lan.host(1), lan.host(2)
    async with running(one):
        one.place.run("nft", "delete", *TABLE)

        async def closed() -> bool:
            return not leaves(one, two, VXLAN_PORT)

        await eventually(closed)


async def test_inner_addresses_are_dropped_outside_wireguard(lan: Underlay) -> None:
    one, two = lan.host(1), lan.host(2)
    two.place.run("ip", "address", "add", "fd77:6561:7665::2/48", "dev", "u0", "nodad")
    one.place.run("ip", "address", "add", "fd77:6561:7665::1/48", "dev", "u0", "nodad")
    await eventually(lambda: two.place.reaches("fd77:6561:7665::1"))
    async with running(one):
        assert not await two.place.reaches("fd77:6561:7665::1")
