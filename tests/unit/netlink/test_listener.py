"""If the kernel does not support the subscription, the error names the failed operation."""

from collections.abc import Callable
from ipaddress import ip_network
from socket import AF_INET, AF_INET6, AF_UNIX, SOCK_DGRAM, socket, socketpair

import pytest

from weave.netlink.codec import HEADER, attribute, string_attribute
from weave.netlink.connection import NetlinkFailure
from weave.netlink.constants import (
    AF_BRIDGE,
    IFF_UP,
    IFLA_IFNAME,
    NEW_DEVICE,
    RTA_DST,
    RTA_TABLE,
    RTM_DELLINK,
    RTM_DELNEIGH,
    RTM_DELROUTE,
    RTM_NEWADDR,
    RTM_NEWLINK,
    RTM_NEWNEIGH,
    RTM_NEWROUTE,
)
from weave.netlink.listener import (
    ignore_changes_by,
    ignore_link_updates,
    ignore_neighbours_except,
    ignore_routes_except_default_and_global_ipv6,
    link_update_filter,
    listen,
    receive_notifications,
)
from weave.netlink.messages import LINK, NEIGHBOUR, ROUTE

NO_PROTOCOL = 200
UPLINK, BRIDGE = 2, 300


def test_a_protocol_that_the_kernel_lacks_is_an_expected_failure() -> None:
    with pytest.raises(NetlinkFailure, match="cannot hear of nothing"):
        listen(NO_PROTOCOL, (), subject="hear of nothing")


def test_queued_notifications_are_received_together() -> None:
    notices = [HEADER.pack(HEADER.size + 4, kind, 0, 0, 0) + b"body" for kind in (16, 17, 18)]
    here, there = socketpair(AF_UNIX, SOCK_DGRAM)
    with here, there:
        here.setblocking(False)
        there.send(notices[0] + notices[1])
        there.send(notices[2])
        taken = receive_notifications(here)
        assert taken is not None
        assert [notice.message_type for notice in taken] == [16, 17, 18]
        assert receive_notifications(here) == []


@pytest.mark.parametrize(
    ("message_type", "family", "ifindex", "is_received"),
    [
        (RTM_NEWNEIGH, AF_INET, UPLINK, False),
        (RTM_DELNEIGH, AF_INET6, UPLINK, False),
        (RTM_NEWNEIGH, AF_INET6, BRIDGE, True),
        (RTM_DELNEIGH, AF_INET, BRIDGE, True),
        (RTM_DELNEIGH, AF_BRIDGE, UPLINK, True),
        (RTM_DELLINK, AF_INET, UPLINK, True),
    ],
)
def test_the_filter_drops_only_the_neighbours_of_other_devices(
    message_type: int, family: int, ifindex: int, is_received: bool
) -> None:
    body = NEIGHBOUR.pack(family, ifindex, 0, 0, 0)
    listener, kernel = socketpair(AF_UNIX, SOCK_DGRAM)
    with listener, kernel:
        listener.setblocking(False)
        ignore_neighbours_except(listener, UPLINK)
        ignore_neighbours_except(listener, BRIDGE)
        kernel.send(HEADER.pack(HEADER.size + len(body), message_type, 0, 0, 0) + body)
        assert bool(receive_notifications(listener)) == is_received


def passes(attach: Callable[[socket], None], message_type: int, body: bytes, port_id: int = 0) -> bool:
    listener, kernel = socketpair(AF_UNIX, SOCK_DGRAM)
    with listener, kernel:
        listener.setblocking(False)
        attach(listener)
        kernel.send(HEADER.pack(HEADER.size + len(body), message_type, 0, 0, port_id) + body)
        return bool(receive_notifications(listener))


@pytest.mark.parametrize(
    ("message_type", "name", "flags", "changed", "is_received"),
    [
        (RTM_NEWLINK, "vethwe1a2b3c4d", IFF_UP, IFF_UP, False),
        (RTM_NEWLINK, "vethwe1a2b3c4d", IFF_UP, 0, False),
        (RTM_NEWLINK, "vethwe1a2b3c4d", 0, 0, False),
        (RTM_NEWLINK, "vethwe1a2b3c4d", 0, NEW_DEVICE, False),
        (RTM_NEWLINK, "vethwe1a2b3c4d", 0, IFF_UP, True),
        (RTM_DELLINK, "vethwe1a2b3c4d", IFF_UP, 0, True),
        (RTM_NEWLINK, "vethwx1a2b3c4d", IFF_UP, 0, True),
        (RTM_NEWLINK, "vethwe-bridge", IFF_UP, 0, True),
        (RTM_NEWLINK, "w", IFF_UP, 0, True),
    ],
)
def test_the_link_filter_drops_only_routine_updates_of_matching_devices(
    message_type: int, name: str, flags: int, changed: int, is_received: bool
) -> None:
    first = link_update_filter("vethwe00000000", len("vethwe"))
    body = LINK.pack(0, 0, 9, flags, changed) + string_attribute(IFLA_IFNAME, name)
    assert passes(lambda listener: ignore_neighbours_except(listener, BRIDGE, first), message_type, body) == is_received


@pytest.mark.parametrize(
    ("name", "is_received"), [("vethwe1a2b3c4d", False), ("weave", False), ("weave0", True), ("veth1a2b3c4", True)]
)
def test_link_filters_can_be_combined(name: str, is_received: bool) -> None:
    filters = link_update_filter("vethwe00000000", len("vethwe")) + link_update_filter("weave", len("weave"))
    body = LINK.pack(0, 0, 9, 0, NEW_DEVICE) + string_attribute(IFLA_IFNAME, name)
    assert passes(lambda listener: ignore_link_updates(listener, filters), RTM_NEWLINK, body) == is_received


@pytest.mark.parametrize(
    ("message_type", "destination", "is_received"),
    [
        (RTM_NEWROUTE, "::/0", True),
        (RTM_DELROUTE, "0.0.0.0/0", True),
        (RTM_NEWROUTE, "2a00:1::/64", True),
        (RTM_DELROUTE, "2a00:1::/64", True),
        (RTM_NEWROUTE, "fe80::/64", False),
        (RTM_DELROUTE, "ff00::/8", False),
        (RTM_NEWROUTE, "10.0.0.0/8", False),
        (RTM_NEWADDR, "10.0.0.0/8", True),
    ],
)
def test_the_route_filter_passes_only_default_and_global_ipv6_routes(
    message_type: int, destination: str, is_received: bool
) -> None:
    network = ip_network(destination)
    body = ROUTE.pack(AF_INET if network.version == 4 else AF_INET6, network.prefixlen, 0, 0, 0, 0, 0, 0, 0)
    body += attribute(RTA_TABLE, bytes(4)) + attribute(RTA_DST, network.network_address.packed)
    assert passes(ignore_routes_except_default_and_global_ipv6, message_type, body) == is_received


@pytest.mark.parametrize("own", [4711, 0xFFFFEFFF])
def test_the_port_filter_drops_only_the_changes_of_one_socket(own: int) -> None:
    senders = (own, own + 1, 0)
    received = [passes(lambda listener: ignore_changes_by(listener, own), RTM_NEWLINK, b"", port) for port in senders]
    assert received == [False, True, True]
