from collections.abc import Callable
from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network

from weave.api.report import MODE_SLEEVE, MODE_VXLAN
from weave.controllers.links.adopted_entries import ANNOUNCE_S, EXPIRY_S, AdoptedFdbEntries
from weave.controllers.links.underlay import LinkDecision
from weave.model.names import PeerName
from weave.net.model import Endpoint, Remote

#   after a restart: h2 (192.0.2.2) is known again, h3 (192.0.2.3) is still unknown
H2, H3 = ip_address("192.0.2.2"), ip_address("192.0.2.3")
P2, P3 = PeerName("02:00:00:00:00:02"), PeerName("02:00:00:00:00:03")
C2 = Endpoint("0a:00:00:00:00:02", (ip_interface("10.32.0.2"),), "", "", None)
C3 = Endpoint("0a:00:00:00:00:03", (ip_interface("10.32.0.3"),), "", "", None)
LINK2 = LinkDecision(P2, "h2", MODE_VXLAN, H2, "")


def matches_none(_: Endpoint) -> bool:
    return False


def announcing(announced: Endpoint) -> Callable[[Endpoint], bool]:
    """Return what says whether an endpoint has the MAC or an address of one that is announced."""
    addresses = {address.ip for address in announced.addresses}
    return lambda left: left.mac == announced.mac or not addresses.isdisjoint(item.ip for item in left.addresses)


def found() -> AdoptedFdbEntries:
    return AdoptedFdbEntries({H2: [C2], H3: [C3]}, now=0.0)


def test_all_entries_are_kept_while_no_peer_is_known() -> None:
    left = found()
    left.expire_entries([], now=1.0)
    assert [remote.vtep for remote in left.merge_with_announced_hosts([])] == [H2, H3]
    assert [endpoint.mac for endpoint in left.prune_and_list_endpoints([], matches_none)] == [C2.mac, C3.mac]
    peers = {remote.peer for remote in left.merge_with_announced_hosts([])}
    assert {endpoint.peer for endpoint in left.prune_and_list_endpoints([], matches_none)} == peers


def test_adopted_entries_of_a_known_peer_are_superseded_after_its_greeting() -> None:
    left, remotes = found(), [Remote(P2, H2)]
    left.expire_entries([LINK2], now=1.0)
    assert left.next_expiry_time() == 1.0 + ANNOUNCE_S
    assert [remote.vtep for remote in left.merge_with_announced_hosts(remotes)] == [H2, H3]
    assert left.prune_and_list_endpoints(remotes, matches_none)[0] == replace(C2, peer=P2)
    left.expire_entries([LINK2], now=1.0 + ANNOUNCE_S)
    assert [endpoint.mac for endpoint in left.prune_and_list_endpoints(remotes, matches_none)] == [C3.mac]


def test_peers_that_come_and_go_greet_once() -> None:
    left = found()
    left.expire_entries([LINK2], now=1.0)
    left.expire_entries([], now=3.0)
    left.expire_entries([LINK2], now=4.0)
    assert left.next_expiry_time() == 1.0 + ANNOUNCE_S


def test_who_announces_a_mac_or_an_address_is_believed() -> None:
    moved = Endpoint(C3.mac, (ip_interface("10.32.0.9/12"),), "c", "ethwe", P2)
    renewed = Endpoint("0a:00:00:00:00:99", (ip_interface("10.32.0.2/12"),), "c", "ethwe", P2)
    for announced in (moved, renewed):
        left = found()
        gone = {C2.mac, C3.mac} - {
            endpoint.mac for endpoint in left.prune_and_list_endpoints([], announcing(announced))
        }
        assert gone == {C3.mac if announced is moved else C2.mac}
        assert len(left.prune_and_list_endpoints([], matches_none)) == 1, "what was announced once came back"


def test_nothing_is_kept_for_ever_nor_where_plain_traffic_may_not_go() -> None:
    left = found()
    left.drop_entries_to([H2, None])
    assert left.vteps() == [H3]
    left.expire_entries([], now=EXPIRY_S)
    assert not left
    assert left.next_expiry_time() == float("inf")
    assert (left.merge_with_announced_hosts([]), left.prune_and_list_endpoints([], matches_none)) == ([], [])


def test_sleeve_entries_stay_with_their_peer_until_it_publishes() -> None:
    left = AdoptedFdbEntries({}, now=0.0, sleeve={P2: [C2], P3: [C3]})
    link = LinkDecision(P2, "h2", MODE_SLEEVE, H2, "")
    left.expire_entries([link], now=1.0)
    named = [Remote(P2, None)]
    assert left.merge_with_announced_hosts(named) == [Remote(P2, None), Remote(P3, None)]
    assert left.prune_and_list_endpoints(named, matches_none) == [replace(C2, peer=P2), replace(C3, peer=P3)]
    left.expire_entries([link], now=1.0 + ANNOUNCE_S)
    assert left.prune_and_list_endpoints(named, matches_none) == [replace(C3, peer=P3)]
    left.drop_entries_to([P3])
    assert left.merge_with_announced_hosts(named) == named


def test_only_hosts_with_an_ip_of_the_local_cluster_stay_after_it_has_left() -> None:
    joined = replace(C3, addresses=(ip_interface("10.48.0.3"),))
    adopted = AdoptedFdbEntries({H2: [C2], H3: [joined], H3 + 1: []}, now=0.0, sleeve={P2: [C2], P3: []})
    adopted.drop_entries_outside_ranges([ip_network("10.32.0.0/15")])
    assert (adopted.vteps(), adopted.sleeve_peers()) == ([H2], [P2])
