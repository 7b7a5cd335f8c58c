"""Which hosts may receive packets without VXLAN, and the reason reported for the others."""

from ipaddress import ip_address, ip_network
from unittest import mock

import pytest

from tests.unit.controllers.links.direct_peers import NAME, peer
from weave.api.report import MODE_DIRECT, MODE_NONE, MODE_SLEEVE, MODE_VXLAN
from weave.controllers.links.adopted_entries import AdoptedFdbEntries
from weave.controllers.links.direct import (
    DIRECT,
    DirectRoutingController,
    annotate_direct_routing,
    encode_direct_capability,
    evaluate_direct_peer,
)
from weave.controllers.links.underlay import LinkDecision, degrade_to_sleeve
from weave.net.direct.lan import DirectPeer
from weave.net.model import Endpoint

THERE = ip_address("192.0.2.2")
LAN, RANGE, OTHER_RANGE = ip_network("192.0.2.0/24"), ip_network("10.32.0.0/12"), ip_network("10.0.0.0/16")
PLAIN = LinkDecision(NAME, "h2", MODE_VXLAN, THERE, "no password is set", THERE)
SEALED = LinkDecision(NAME, "h2", MODE_SLEEVE, THERE, "a password is set")
FAILED = degrade_to_sleeve(PLAIN, "no answer")


def test_hosts_that_both_allow_it_are_tried() -> None:
    found = evaluate_direct_peer(peer(**{DIRECT: encode_direct_capability([LAN], [RANGE])}), PLAIN, [LAN], [RANGE])
    assert found == DirectPeer(THERE, (LAN,), (LAN,), is_reachable=True)


@pytest.mark.parametrize(
    ("features", "link", "says"),
    [
        ({}, PLAIN, "no --direct-subnets"),
        ({DIRECT: True}, PLAIN, "no --direct-subnets"),
        ({DIRECT: encode_direct_capability([LAN], [RANGE])}, SEALED, "--trusted-subnets"),
        ({DIRECT: encode_direct_capability([LAN], [RANGE])}, FAILED, "plain VXLAN"),
        ({DIRECT: encode_direct_capability([LAN], [OTHER_RANGE])}, PLAIN, "--ipalloc-range"),
        ({DIRECT: {"subnets": 5, "ranges": ["nonsense"]}}, PLAIN, "--ipalloc-range"),
    ],
)
def test_all_others_keep_their_link_and_the_reason_is_known(
    features: dict[str, object], link: LinkDecision, says: str
) -> None:
    unused_reason = evaluate_direct_peer(peer(**features), link, [LAN], [RANGE])
    assert isinstance(unused_reason, str)
    assert says in unused_reason
    assert annotate_direct_routing(link, unused_reason).mode == link.mode
    assert annotate_direct_routing(link, unused_reason).reason == f"{link.reason}; not direct: {unused_reason}"


def test_a_direct_link_is_reported_as_such() -> None:
    assert annotate_direct_routing(PLAIN, "").mode == MODE_DIRECT
    assert annotate_direct_routing(PLAIN, None) == PLAIN
    nothing = LinkDecision(NAME, "h2", MODE_NONE, None, "no sleeve")
    assert annotate_direct_routing(nothing, "it is not there") == nothing


def test_inherited_endpoints_of_an_unknown_host_are_not_passed_on() -> None:
    known, links = Endpoint("02:00:00:00:01:01", (), "web", "ethwe", NAME), mock.Mock()
    inherited = AdoptedFdbEntries({THERE + 1: [Endpoint("02:00:00:00:01:02", (), "", "", None)]}, 0.0)
    DirectRoutingController([LAN], [RANGE], links).choose_direct_peers(
        [peer()], [PLAIN], [known, *inherited.prune_and_list_endpoints([], lambda _: False)], 1
    )
    assert links.set_peers.call_args.args[1] == [known]
