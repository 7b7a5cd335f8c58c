"""Which of weave's own names a domain name rule allows."""

from ipaddress import ip_address

import pytest

from weave.dns.records.record_store import RecordStore
from weave.model.dns.dns_reply import DnsResolution
from weave.model.names import PeerName
from weave.model.networks import COMMON
from weave.npc.domains.addresses import LearnedAddressCache
from weave.traffic.services.destinations.names import resolve_patterns

ME = PeerName("02:00:00:00:00:01")
NAS, SITE, APPS, DB = map(ip_address, ("192.0.2.1", "192.0.2.2", "192.0.2.3", "10.32.0.4"))


@pytest.mark.parametrize(
    ("pattern", "addresses"),
    [
        *(("nas.home.test", {NAS}), ("sso.home.test", {SITE}), ("other.home.test", set())),
        *(("*.home.test", {NAS, SITE, APPS}), ("?.home.test", {NAS, SITE})),
        *((pattern, {APPS}) for pattern in ("a.apps.home.test", "*.a.apps.home.test", "api-?.apps.home.test")),
        *((pattern, {DB}) for pattern in ("db.weave.local", "*.weave.local", "d.test")),
        *((alias, set()) for alias in ("db.alias.test", "*.alias.test")),
    ],
)
def test_a_pattern_allows_the_answers_for_its_names(pattern: str, addresses: set[object]) -> None:
    store = RecordStore(me=ME)
    store.set_own_names({"nas.home.test": [NAS], "*.apps.home.test": [APPS], "d.test": ["db"]})
    store.set_site_names({"sso.home.test": frozenset({SITE})}, {})
    aliases = ("db", "db.alias.test", "sso.home.test")
    store.entries_changed([(ME, *store.add("c0ffee", f"{name}.weave.local", DB)) for name in aliases])
    cache = LearnedAddressCache()
    cache.set_policy_peer_patterns(frozenset({(pattern,)}))
    for name, answer in resolve_patterns(store, cache.patterns, [COMMON]).items():
        cache.learn(DnsResolution(name, tuple(answer), 0), now=0)
    assert cache.addresses_by_pattern.get(pattern, set()) == addresses
