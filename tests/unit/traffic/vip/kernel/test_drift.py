"""Which rtnetlink notifications cause a resync of the VIP routes and the reply routes."""

import pytest

from weave.model.addresses import parse_address
from weave.netlink import constants as nl
from weave.netlink import policy_routing, vips
from weave.netlink.codec import KernelReply, Message
from weave.netlink.messages import ROUTE
from weave.traffic.external_ips.uplinks import is_routing_change
from weave.traffic.vip.kernel.lan import LEASE_ADDRESS, requires_resync

VIP = parse_address("203.0.113.50")
RTPROT_BGP = 186


def reported(request: Message) -> KernelReply:
    return KernelReply(request.message_type, 0, 0, request.body)


def route(kind: int, table: int, protocol: int) -> KernelReply:
    return KernelReply(kind, 0, 0, ROUTE.pack(nl.AF_INET, 24, 0, 0, table, protocol, 0, nl.RTN_UNICAST, 0))


def test_a_deleted_vip_route_causes_a_resync_of_the_vips() -> None:
    assert requires_resync(reported(vips.delete_host_route(5, VIP)))


@pytest.mark.parametrize(
    "notification",
    [
        route(nl.RTM_NEWROUTE, nl.RT_TABLE_MAIN, nl.RTPROT_KERNEL),
        route(nl.RTM_DELROUTE, nl.RT_TABLE_COMPAT, nl.RTPROT_STATIC),
        reported(policy_routing.delete_rule(4, 6790, 6791, iif="lo")),
    ],
    ids=["link up", "deleted reply route", "deleted rule"],
)
def test_a_link_flap_or_a_deletion_causes_a_resync_of_the_reply_routes(notification: KernelReply) -> None:
    assert is_routing_change(notification)


def test_the_writes_of_a_resync_cause_no_further_resync() -> None:
    vip_route = reported(vips.set_host_route(5, VIP, LEASE_ADDRESS))
    reply_route = route(nl.RTM_NEWROUTE, nl.RT_TABLE_COMPAT, nl.RTPROT_STATIC)
    rule = reported(policy_routing.add_fwmark_rule(4, 6790, 6791, mark=1, mask=1, iif="lo"))
    assert not any(map(requires_resync, (vip_route, reply_route, reported(vips.set_vip_lease(LEASE_ADDRESS, 6)))))
    assert not any(map(is_routing_change, (vip_route, reply_route, rule)))


@pytest.mark.parametrize("kind", [nl.RTM_NEWROUTE, nl.RTM_DELROUTE])
def test_the_routes_of_a_routing_daemon_cause_no_resync(kind: int) -> None:
    notification = route(kind, nl.RT_TABLE_MAIN, RTPROT_BGP)
    assert not requires_resync(notification)
    assert not is_routing_change(notification)
