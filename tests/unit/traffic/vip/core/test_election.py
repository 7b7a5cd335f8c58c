"""The election of the owner of a VIP."""

from ipaddress import ip_address
from random import Random

import pytest

from weave.api.traffic.vip import VipOwnerPolicy
from weave.model.names import PeerName
from weave.traffic.vip.core.election import (
    AnnouncerKind,
    ElectionAction,
    VipClaim,
    VipRequest,
    decide_election_action,
    highest_term_claimant,
    merge_requests,
    next_term,
    owner_of,
    rank_candidates,
)
from weave.traffic.vip.core.reasons import DRAINED, NO_INTERFACE, IneligibilityCode, IneligibilityReason
from weave.traffic.vip.gossip import CLAIMS, HOST_ENTRY, HostGossipEntry, decode_claim, decode_vip, encode_claim
from weave.traffic.vip.report import vip_report
from weave.wire import WireError, pack, unpack

ADDRESS = ip_address("192.168.1.50")
HOSTS = frozenset(PeerName(f"02:00:00:00:00:0{number}") for number in range(1, 6))
READY = VipClaim()
CONFLICT = IneligibilityReason(IneligibilityCode.ADDRESS_CONFLICT, ("02:00:00:00:00:09",))


def ready():
    return dict.fromkeys(HOSTS, READY)


def test_one_host_acquires_a_vip_without_an_owner():
    steps = [decide_election_action(ADDRESS, peer, ready(), HOSTS) for peer in HOSTS]
    assert sorted(step.name for step in steps) == ["ACQUIRE"] + ["NONE"] * 4


def test_addresses_are_spread_over_the_hosts():
    firsts = {rank_candidates(ip_address(f"192.168.1.{last}"), ready(), HOSTS)[0] for last in range(1, 100)}
    assert firsts == HOSTS


def test_an_owner_is_not_preempted():
    best, *_, worst = rank_candidates(ADDRESS, ready(), HOSTS)
    claims = ready() | {worst: VipClaim(1, is_owner=True)}
    assert decide_election_action(ADDRESS, worst, claims, HOSTS) is ElectionAction.KEEP
    assert decide_election_action(ADDRESS, best, claims, HOSTS) is ElectionAction.MONITOR
    assert [
        peer for peer in HOSTS if decide_election_action(ADDRESS, peer, claims, HOSTS) is ElectionAction.MONITOR
    ] == [best]


def test_an_ineligible_owner_releases_the_vip_to_the_standby():
    owner = rank_candidates(ADDRESS, ready(), HOSTS)[0]
    claims = ready() | {owner: VipClaim(1, is_owner=True, ineligibility_reason=DRAINED)}
    assert decide_election_action(ADDRESS, owner, claims, HOSTS) is ElectionAction.RELEASE
    claims[owner] = VipClaim(ineligibility_reason=DRAINED)
    assert [decide_election_action(ADDRESS, peer, claims, HOSTS) for peer in HOSTS].count(ElectionAction.ACQUIRE) == 1


def test_host_that_returns_with_an_old_claim_gives_it_up():
    old, new = rank_candidates(ADDRESS, ready(), HOSTS)[:2]
    claims = ready() | {old: VipClaim(1, is_owner=True)}
    claims[new] = VipClaim(next_term(claims), is_owner=True)
    assert owner_of(ADDRESS, claims) == new
    assert decide_election_action(ADDRESS, old, claims, HOSTS) is ElectionAction.RELEASE
    assert decide_election_action(ADDRESS, new, claims, HOSTS) is ElectionAction.KEEP


def test_address_moves_to_a_preferred_host_only_if_one_is_eligible():
    owner, other, *_ = rank_candidates(ADDRESS, ready(), HOSTS)
    claims = ready() | {owner: VipClaim(1, is_owner=True)}
    assert decide_election_action(ADDRESS, owner, claims, HOSTS, frozenset({other})) is ElectionAction.RELEASE
    assert decide_election_action(ADDRESS, other, claims, HOSTS, frozenset({other})) is ElectionAction.MONITOR
    claims[other] = VipClaim(ineligibility_reason=NO_INTERFACE)
    assert decide_election_action(ADDRESS, owner, claims, HOSTS, frozenset({other})) is ElectionAction.KEEP


@pytest.mark.parametrize("preferred_count", range(4))
def test_one_standby_takes_over_before_the_mesh_notices_the_failure(preferred_count):
    preferred = frozenset(sorted(HOSTS)[:preferred_count])
    owner = rank_candidates(ADDRESS, ready(), HOSTS, preferred)[0]
    claims = ready() | {owner: VipClaim(1, is_owner=True)}

    def action(peer):
        return decide_election_action(ADDRESS, peer, claims, HOSTS, preferred)

    [standby] = (peer for peer in HOSTS if action(peer) is ElectionAction.MONITOR)
    report = vip_report(ADDRESS, [], claims, HOSTS, preferred, {})
    assert [host["NickName"] for host in report["Hosts"] if host["State"] == "next"] == [standby]
    claims[standby] = VipClaim(2, is_owner=True)
    assert (action(standby), action(owner)) == (ElectionAction.KEEP, ElectionAction.RELEASE)
    claims[owner] = READY
    assert action(standby) is (ElectionAction.RELEASE if preferred_count == 1 else ElectionAction.KEEP)


@pytest.mark.parametrize("seed", range(50))
def test_two_hosts_never_keep_an_address_with_the_same_knowledge(seed):
    rng = Random(seed)
    claims = {
        peer: VipClaim(term := rng.randrange(4), bool(term) and rng.random() < 0.8, rng.choice([None, None, DRAINED]))
        for peer in HOSTS
    }
    preferred = frozenset(rng.sample(sorted(HOSTS), rng.randrange(3)))
    steps = {peer: decide_election_action(ADDRESS, peer, claims, HOSTS, preferred) for peer in HOSTS}
    assert sum(step in {ElectionAction.KEEP, ElectionAction.ACQUIRE} for step in steps.values()) <= 1
    assert all(
        steps[peer] is ElectionAction.RELEASE
        for peer, claim in claims.items()
        if claim.term and peer != highest_term_claimant(ADDRESS, claims)
    )


@pytest.mark.parametrize(
    "claim", [READY, VipClaim(7, is_owner=True, has_default_route=True), VipClaim(ineligibility_reason=CONFLICT)]
)
@pytest.mark.parametrize("address", [ADDRESS, ip_address("fd00::50")])
def test_claims_are_read_as_they_were_written(address, claim):
    assert (decode_vip(address.packed), decode_claim(encode_claim(claim))) == (address, claim)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (b"abc", encode_claim(READY)),
        (ADDRESS.packed, b"\xc1"),
        (ADDRESS.packed, b""),
        (ADDRESS.packed, pack({"t": 0, "h": False, "p": "two\nlines"})),
    ],
)
def test_malformed_claims_are_refused(key, value):
    with pytest.raises(WireError):
        CLAIMS.decode(CLAIMS.decode_key(key), value)


@pytest.mark.parametrize("fields", [{}, {"c": "newer-code"}, {"c": "no-carrier", "a": []}])
def test_a_reason_without_a_usable_code_keeps_its_text(fields):
    assert (
        decode_claim(pack({"t": 0, "h": False, "p": "a {text}", **fields})).ineligibility_reason.message == "a {text}"
    )


def test_an_unprintable_error_is_escaped():
    claim = VipClaim(ineligibility_reason=IneligibilityReason(IneligibilityCode.OTHER, ("two\nlines",)))
    assert decode_claim(encode_claim(claim)).ineligibility_reason.message == repr("two\nlines")


def test_a_host_entry_survives_the_wire_and_is_not_drained_by_default():
    entry = HostGossipEntry(frozenset({"02:00:00:00:00:09"}), is_drained=True)
    assert HOST_ENTRY.unpack(HOST_ENTRY.pack(entry)) == entry
    assert HOST_ENTRY.unpack(pack({"m": []})) == HostGossipEntry(frozenset(), is_drained=False)


def test_the_requests_for_a_shared_vip_are_united():
    one, other = sorted(HOSTS)[:2]
    first = VipRequest(
        "service a", backend_hosts=frozenset({one}), owner_policy=VipOwnerPolicy((), ("h3",)), allows_bgp=False
    )
    second = VipRequest("service b", backend_hosts=frozenset({other}), owner_policy=VipOwnerPolicy(("h2",)))
    assert merge_requests([first, second]) == VipRequest(
        "service a",
        frozenset(),
        frozenset({one, other}),
        frozenset(),
        VipOwnerPolicy(("h2",), ("h3",)),
        allows_bgp=True,
    )


def test_a_host_outside_the_subnet_advertises_the_vip_by_bgp():
    one, other = sorted(HOSTS)[:2]
    claims = {one: VipClaim(announcer=AnnouncerKind.BGP), other: VipClaim(ineligibility_reason=NO_INTERFACE)}
    report = vip_report(ADDRESS, [], claims, frozenset({one, other}), frozenset(), {})
    assert [(host["State"], host["Reason"]) for host in report["Hosts"]] == [
        ("by BGP", ""),
        ("cannot", "no interface in its subnet"),
    ]


def test_the_bgp_announcer_is_sent_as_a_code():
    encoded = encode_claim(VipClaim(announcer=AnnouncerKind.BGP))
    assert (unpack(encoded)["c"], decode_claim(encoded).is_anycast) == ("by-bgp", True)


def test_a_claim_has_the_text_of_its_reason_for_routers_that_lack_the_code():
    assert unpack(encode_claim(VipClaim(ineligibility_reason=CONFLICT)))["p"] == CONFLICT.message


@pytest.mark.parametrize("reaches_gateway", [None, False, True])
def test_the_flags_of_a_claim_survive_the_wire(reaches_gateway):
    claim = VipClaim(1, reaches_gateway=reaches_gateway, is_cordoned=True, is_provisional=True)
    assert decode_claim(encode_claim(claim)) == claim
