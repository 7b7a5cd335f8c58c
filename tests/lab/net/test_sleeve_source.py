"""The sleeve of a multihomed host sends from the IP that its peer uses. On the real kernel.

site, other ──→ floating IP of the hub      routing on the hub chooses another source IP

The sockets of the sites are connected, so they drop datagrams from other IPs, as a NAT does.
"""

import os
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from ipaddress import ip_address

import pytest

from tests.lab.addresses import wait_for_ipv6_addresses
from tests.lab.net.hosts import LAB
from tests.unit.net.sleeve.ends import MTU, Clock, End
from tests.unit.net.sleeve.fast_relay import Relay
from tests.unit.net.sleeve.relayed_datagrams import passed_on
from tests.unit.net.sleeve.sessions import exchange
from weave.lab import kernel

pytestmark = LAB

ADDRESSES = {4: ("0.0.0.0", "192.0.2.1", "192.0.2.2"), 6: ("::", "2001:db8::1", "2001:db8::2")}
"""The wildcard address, the IP of the sites, and the floating IP."""


def ip(*args: str) -> None:
    subprocess.run(["ip", *args], check=True)


def replies_from_the_floating_ip(clock: Clock, site: End, hub: End, _other: End) -> None:
    for length in (64, 64, 20_000, 20_000):  # the first frame opens the peer slot
        exchange(clock, site, hub, site.frame(hub, os.urandom(length)))
        exchange(clock, hub, site, hub.frame(site, os.urandom(length)))


def relays_from_the_floating_ip(clock: Clock, site: End, hub: End, other: End) -> None:
    relay = Relay(site, hub, other, clock.now)
    for end in (hub, other):
        end.waiting()
    for _ in range(2):  # the first batch caches the route
        fragments = relay.fragments()
        site.sockets.send(fragments[0], hub.address)
        hub.turn(clock.now)
        assert other.waiting() == passed_on(fragments[:1])


def ignores_unauthenticated_datagrams(clock: Clock, site: End, hub: End, _other: End) -> None:
    for kind in range(8):
        site.sockets.send(bytes((kind,)) * 100, (site.address[0], hub.address[1]))
    hub.turn(clock.now)
    exchange(clock, hub, site, hub.frame(site, b"still pinned"))


def survives_the_loss_of_the_floating_ip(clock: Clock, site: End, hub: End, other: End) -> None:
    replies_from_the_floating_ip(clock, site, hub, other)
    ip("address", "del", f"{hub.address[0]}/{ip_address(hub.address[0]).max_prefixlen}", "dev", "lo")
    site.sock.connect((site.address[0], hub.address[1]))
    hub.send(hub.frame(site, bytes(20_000)), clock.now)
    hub.send(hub.frame(site, b"from the route's source"), clock.now)
    clock.run([site, hub], lambda: site.core.peers["hub"].address != hub.address)
    assert site.core.peers["hub"].address == (site.address[0], hub.address[1])
    assert hub.core.peers["a"].mtu_search.datagram_size == MTU


@pytest.mark.parametrize("is_native", [False, True])
@pytest.mark.parametrize("version", ADDRESSES)
@pytest.mark.parametrize(
    "scenario",
    [
        replies_from_the_floating_ip,
        relays_from_the_floating_ip,
        ignores_unauthenticated_datagrams,
        survives_the_loss_of_the_floating_ip,
    ],
)
def test_multihomed_host(scenario: Callable[[Clock, End, End, End], None], version: int, is_native: bool) -> None:
    wildcard, site_ip, floating_ip = ADDRESSES[version]

    def run() -> None:
        os.unshare(os.CLONE_NEWNET)
        ip("link", "set", "lo", "up")
        for address in (site_ip, floating_ip):
            ip("address", "add", address, "dev", "lo", *(("nodad",) if version == 6 else ()))
        wait_for_ipv6_addresses(kernel.run)
        with ExitStack() as stack:
            hub = stack.enter_context(closing(End("hub", listen=wildcard, is_native=is_native)))
            hub.address = (floating_ip, hub.address[1])
            site, other = (stack.enter_context(closing(End(name, listen=site_ip))) for name in "ac")
            clock = Clock()
            hub.meet([site, other], clock.now)
            for end in (site, other):
                end.sock.connect(hub.address)
                end.meet([hub], clock.now)
            ends = [site, other, hub]
            clock.run(
                ends,
                lambda: all(
                    peer.is_established and peer.mtu_search.datagram_size == MTU
                    for end in ends
                    for peer in end.core.peers.values()
                ),
            )
            scenario(clock, site, hub, other)

    with ThreadPoolExecutor(1) as thread:  # the namespace ends with the thread
        thread.submit(run).result()
