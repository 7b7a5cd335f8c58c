"""Only a link that was plain stays plain, and only until its encrypted path answers."""

from ipaddress import ip_address
from math import inf

import pytest

from weave.api.report import MODE_SLEEVE, MODE_VXLAN
from weave.controllers.links.plain_migration import DRAIN_S, MIGRATION_S, PlainLinkMigration
from weave.controllers.links.underlay import LinkDecision
from weave.model.names import PeerName
from weave.net.crypt.keys import inner_address

PEER, ADDRESS = PeerName("02:00:00:00:00:02"), ip_address("192.0.2.2")
PLAIN = LinkDecision(PEER, "h2", MODE_VXLAN, ADDRESS, "", ADDRESS)
SLEEVE = LinkDecision(PEER, "h2", MODE_SLEEVE, ADDRESS, "")
WIREGUARD = LinkDecision(PEER, "h2", "vxlan+wireguard", ADDRESS, "", inner_address(PEER))


@pytest.fixture(params=["the local router restarts", "the peer restarts"])
def migration(request):
    if request.param == "the local router restarts":
        return PlainLinkMigration([ADDRESS])
    migration = PlainLinkMigration([])
    assert migration.apply([PLAIN], {PEER}, (), -1000) == [PLAIN]
    return migration


@pytest.mark.parametrize(("link", "sessions"), [(WIREGUARD, ()), (SLEEVE, {PEER})])
def test_a_link_stays_plain_until_it_is_encrypted_and_never_falls_back(migration, link, sessions):
    assert migration.apply([SLEEVE], (), (), 0)[0].vtep == ADDRESS
    assert migration.apply([link], (), sessions, 1) == [link]
    assert migration.apply([SLEEVE], (), (), 2) == [SLEEVE]
    assert (migration.sources, migration.destinations, migration.deadline()) == ({ADDRESS}, set(), 1 + DRAIN_S)
    assert migration.apply([SLEEVE], (), (), 1 + DRAIN_S) == [SLEEVE]
    assert (migration.sources, migration.deadline()) == (set(), inf)


def test_a_link_with_blocked_tunnels_stops_at_the_deadline(migration):
    for now in (0, MIGRATION_S - 1):
        assert migration.apply([SLEEVE], (), (), now)[0].vtep == ADDRESS
    for now in (MIGRATION_S, MIGRATION_S + 1):
        assert migration.apply([SLEEVE], (), (), now) == [SLEEVE]
        assert not migration.sources


def test_a_trusted_link_that_loses_its_proof_does_not_stay_plain(migration):
    migration.apply([PLAIN], (), (), 0)
    assert migration.apply([SLEEVE], (), (), 1) == [SLEEVE]


def test_a_new_link_is_never_plain():
    assert PlainLinkMigration([]).apply([SLEEVE], (), (), 0) == [SLEEVE]


def test_an_adopted_vtep_without_a_link_ends_with_its_fdb_entries():
    migration = PlainLinkMigration([ADDRESS])
    migration.apply([], (), (), 0)
    migration.retain_adopted([ADDRESS])
    assert migration.destinations == {ADDRESS}
    migration.retain_adopted([])
    assert not migration.sources
