"""Rules for direct links follow the network cards of this host."""

import errno
from collections.abc import Iterable
from ipaddress import ip_address
from typing import cast

import pytest
import trio
import trio.testing

from weave.errors import EnvironmentFailure
from weave.model.addresses import mac_bytes
from weave.model.names import PeerName
from weave.net.direct import service
from weave.net.direct.devices import ensure_injection_veth
from weave.net.direct.lan import find_lan_route, route_device_exists
from weave.net.direct.table import LanRoute
from weave.net.model import DatapathConfig
from weave.netlink import codec, messages
from weave.netlink import constants as nl
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.nft import runner

HERE, THERE = ip_address("192.0.2.1"), ip_address("192.0.2.2")
OWN_MAC, MAC = "02:00:00:00:01:01", "02:00:00:00:01:02"


class Kernel:
    """A host with one NIC, or none."""

    def __init__(self, card: int | None) -> None:
        self.card = card

    def run(self, batch: Iterable[Message], subject: str) -> None:
        """Accept everything, and forget it."""

    def query(self, message: Message, subject: str) -> bytes:
        if self.card is None:
            raise NetlinkFailure(subject, errno.ENODEV)
        if message.message_type == nl.RTM_GETROUTE:
            return (
                messages.ROUTE.pack(nl.AF_INET, 32, 0, 0, 0, 0, 0, 0, 0)
                + codec.attribute(nl.RTA_DST, THERE.packed)
                + codec.u32(nl.RTA_OIF, self.card)
                + codec.attribute(nl.RTA_PREFSRC, HERE.packed)
            )
        if message.message_type == nl.RTM_GETNEIGH:
            return messages.set_neighbour(self.card, THERE.packed, mac_bytes(MAC)).body
        return (
            messages.LINK.pack(0, 0, self.card, nl.IFF_UP, 0)
            + codec.string_attribute(nl.IFLA_IFNAME, "eth0")
            + codec.attribute(nl.IFLA_ADDRESS, mac_bytes(OWN_MAC))
        )


def netlink(card: int | None) -> Netlink:
    return cast(Netlink, Kernel(card))


def test_recreated_nic_needs_new_rules() -> None:
    route = find_lan_route(netlink(4), THERE)
    assert route == LanRoute("eth0", 4, HERE, OWN_MAC, MAC)
    assert route != find_lan_route(netlink(5), THERE)


def test_rules_for_a_removed_nic_are_dropped() -> None:
    route = LanRoute("eth0", 4, HERE, OWN_MAC, MAC)
    assert [route_device_exists(netlink(card), route) for card in (4, 5, None)] == [True, False, False]


def test_the_router_survives_if_another_program_removes_its_devices_at_once() -> None:
    with pytest.raises(EnvironmentFailure, match="another program"):
        ensure_injection_veth(netlink(None), DatapathConfig(PeerName(MAC)), 3)


def test_router_survives_failed_removal_of_stale_rules(monkeypatch: pytest.MonkeyPatch) -> None:
    tried = []

    async def remove(tables: object) -> None:
        tried.append(tables)
        raise EnvironmentFailure("nft is missing")

    monkeypatch.setattr(runner, "remove", remove)
    trio.run(service.remove_stale_direct_links, clock=trio.testing.MockClock(autojump_threshold=0))
    assert tried
