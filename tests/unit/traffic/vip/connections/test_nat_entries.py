"""Which conntrack entries move with a VIP, and their wire format."""

from ipaddress import ip_address, ip_network

import pytest

from weave.model.protocols import IPPROTO_TCP, IPPROTO_UDP
from weave.netlink.netfilter.conntrack import TCP_CONNTRACK_ESTABLISHED, NatEntry
from weave.nft.hooks import INGRESS_ZONE, TRANSIT_ZONE
from weave.traffic.vip.connections.nat_entries import (
    decode_entries,
    encode_entries,
    find_br_netfilter_duplicates,
    has_same_nat,
    is_unused_imported_entry,
    last_activity_rank,
    needs_handover,
    needs_local_snat,
    supersedes_local_entry,
    tcp_tuples_and_zones,
    vip_of,
)
from weave.wire import WireError

CLIENT, VIP, HOST, BACKEND = map(ip_address, ("192.0.2.90", "192.0.2.50", "192.0.2.1", "10.32.0.2"))
TIME_WAIT = 7
TCP = NatEntry(
    IPPROTO_TCP, CLIENT, 40000, VIP, 80, BACKEND, 8080, CLIENT, 40000, True, tcp_state=TCP_CONNTRACK_ESTABLISHED
)._replace(timeout_s=431000)
EGRESS = NatEntry(IPPROTO_UDP, BACKEND, 5060, CLIENT, 5060, CLIENT, 5060, VIP, 1024, False, timeout_s=30)


@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        (TCP, True),
        (EGRESS, True),
        (TCP._replace(tcp_state=TIME_WAIT), False),
        (TCP._replace(client_address=HOST), False),
        (TCP._replace(client_address=BACKEND), False),
        (TCP._replace(zone=1), False),
        (TCP._replace(server_address=VIP, server_port=80), False),
    ],
)
def test_only_open_connections_of_external_machines_move(entry: NatEntry, expected: bool) -> None:
    assert needs_handover(entry, {HOST}, [ip_network("10.32.0.0/12")]) is expected


def test_the_vip_is_the_destination_before_dnat_or_the_source_after_snat() -> None:
    assert vip_of(TCP) == vip_of(EGRESS) == VIP


def test_entries_survive_the_wire() -> None:
    client, vip, backend = map(ip_address, ("fd00::90", "fd00::50", "fd00:32::2"))
    entries = [
        TCP,
        EGRESS,
        TCP._replace(client_address=client, original_destination=vip, server_address=backend, snat_address=client),
    ]
    assert decode_entries(encode_entries(entries)) == entries


@pytest.mark.parametrize("data", [b"\4", b"\5" + encode_entries([TCP])[1:], b"\4\1" + encode_entries([TCP])[2:]])
def test_malformed_entries_are_refused(data: bytes) -> None:
    with pytest.raises(WireError):
        decode_entries(data)


def test_a_connection_with_data_in_flight_is_fresher_than_an_idle_one_or_a_copy() -> None:
    closed = TCP._replace(tcp_state=TIME_WAIT)
    copy = TCP._replace(timeout_s=200)
    idle = TCP._replace(is_assured=True)
    sending = idle._replace(timeout_s=300)
    assert (
        last_activity_rank(closed) < last_activity_rank(copy) < last_activity_rank(idle) < last_activity_rank(sending)
    )
    assert (is_unused_imported_entry(copy), is_unused_imported_entry(idle)) == (True, False)


def test_a_copy_supersedes_a_fresher_entry_of_bridged_frames_that_would_shadow_it() -> None:
    client, server, egress_ip = map(ip_address, ("10.32.0.2", "192.0.2.80", "192.168.1.60"))
    copy = NatEntry(17, client, 1, server, 2, server, 2, egress_ip, 1, has_seen_reply=True, timeout_s=10)
    bridged = NatEntry(17, server, 2, client, 1, client, 1, server, 2, has_seen_reply=True, zone=1, timeout_s=20)
    assert supersedes_local_entry(copy, bridged)
    assert not supersedes_local_entry(copy, copy._replace(timeout_s=20))


def test_only_masqueraded_udp_flows_get_the_source_of_their_new_host() -> None:
    udp = TCP._replace(protocol=IPPROTO_UDP, tcp_state=0)
    assert needs_local_snat(udp._replace(snat_address=HOST))
    assert not any(map(needs_local_snat, (udp, EGRESS, TCP._replace(snat_address=HOST))))


def test_an_entry_without_a_source_port_matches_any_port_but_no_other_source() -> None:
    assert has_same_nat(TCP, TCP._replace(snat_port=0))
    assert not has_same_nat(TCP, TCP._replace(snat_port=1))
    assert not has_same_nat(TCP, TCP._replace(snat_address=HOST, snat_port=0))


def test_the_entries_of_a_connection_include_those_of_its_bridged_frames() -> None:
    egress = EGRESS._replace(protocol=IPPROTO_TCP)
    masqueraded = TCP._replace(snat_address=HOST)
    assert (egress.original_tuple, TRANSIT_ZONE) in tcp_tuples_and_zones(egress)
    assert (TCP.reply_tuple, INGRESS_ZONE) in tcp_tuples_and_zones(TCP)
    assert (masqueraded.reply_tuple, 0) in tcp_tuples_and_zones(masqueraded)
    assert tcp_tuples_and_zones(EGRESS) == []


def test_an_entry_without_nat_is_a_duplicate_only_beside_a_zoned_entry() -> None:
    request = TCP._replace(original_destination=BACKEND, original_destination_port=8080)
    reply = NatEntry(IPPROTO_TCP, BACKEND, 8080, CLIENT, 40000, CLIENT, 40000, BACKEND, 8080, False)
    entries = [request, reply, reply._replace(snat_address=VIP)]
    assert find_br_netfilter_duplicates(entries) == []
    assert find_br_netfilter_duplicates([*entries, request._replace(zone=INGRESS_ZONE)]) == [request, reply]
