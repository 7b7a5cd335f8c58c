"""The cache of learned IPs keeps name, IP and expiry across edits of the rules and across restarts."""

from ipaddress import ip_address

import pytest

from weave.model.dns.dns_reply import DnsResolution
from weave.npc.domains import addresses as addresses_module
from weave.npc.domains.addresses import GRACE_S, RECHECK_S, LearnedAddressCache
from weave.npc.domains.journal import SPARE_LINES, LearnedAddressJournal

A, B, V6 = ip_address("192.0.2.1"), ip_address("192.0.2.2"), ip_address("2001:db8::1")


def peers(*rules):
    return frozenset(tuple(rule.split()) for rule in rules)


def cache_for(*rules, min_lifetime_s=0.0):
    cache = LearnedAddressCache(min_lifetime_s)
    cache.set_policy_peer_patterns(peers(*rules))
    return cache


def learn(cache, name, *addresses, ttl_s=10, now=0.0):
    return cache.learn(DnsResolution(name, addresses, ttl_s), now)


def test_an_address_is_new_once_for_each_matching_pattern():
    cache = cache_for("a.x.org", "*.x.org")
    learn(cache, "a.x.org", A)
    assert learn(cache, "a.x.org", A, V6).new_pattern_ip_pairs == [("a.x.org", V6), ("*.x.org", V6)]
    assert learn(cache, "x.org", B) == ([], [])
    assert cache.addresses_by_pattern == {"a.x.org": {A, V6}, "*.x.org": {A, V6}}


def test_address_expires_unless_a_connection_uses_it():
    cache, end = cache_for("a.org"), 10 + GRACE_S
    learn(cache, "a.org", A)
    assert not cache.expire({A}, end)
    assert cache.addresses_by_pattern == {"a.org": {A}}
    assert cache.expire(set(), end + RECHECK_S)
    assert cache.addresses_by_pattern == {}


@pytest.mark.parametrize(
    ("ttls_s", "min_lifetime_s", "end"), [([100, 1], 0, 100 + GRACE_S), ([1], 600, 600), ([900], 600, 900 + GRACE_S)]
)
def test_the_longest_lifetime_applies(ttls_s, min_lifetime_s, end):
    cache = cache_for("a.org", min_lifetime_s=min_lifetime_s)
    for ttl_s in ttls_s:
        learn(cache, "a.org", A, ttl_s=ttl_s)
    assert (cache.has_expired_records(end - 1), cache.has_expired_records(end)) == (False, True)


def test_edited_rules_get_the_addresses_of_the_names_that_they_match():
    cache = cache_for("?.x.org")
    learn(cache, "a.x.org", A)
    learn(cache, "b.x.org", B)
    for rules, known in [
        (["a.x.org"], {"a.x.org": {A}}),
        ([], {}),
        (["*.org", "b?.x.org c.x.org"], {"*.org": {A, B}, "b?.x.org": {B}}),
    ]:
        cache.set_policy_peer_patterns(peers(*rules))
        assert cache.addresses_by_pattern == known


def test_a_pattern_has_a_bounded_number_of_addresses(monkeypatch):
    monkeypatch.setattr(addresses_module, "MAX_ADDRESSES", 2)
    cache = cache_for("*.x.org")
    learn(cache, "a.x.org", A, B, V6)
    assert (cache.addresses_by_pattern, cache.ips_rejected_by_limit_count, len(cache)) == ({"*.x.org": {A, B}}, 1, 2)


def test_many_names_neither_grow_the_cache_nor_block_new_addresses(monkeypatch):
    monkeypatch.setattr(addresses_module, "MAX_NAMED_RECORDS", 5)
    cache = cache_for("*.x.org")
    for number in range(50):
        learn(cache, f"n{number}.x.org", A)
    learn(cache, "deep.b.x.org", B)
    cache.set_policy_peer_patterns(peers("*.x.org", "?.x.org"))
    assert (cache.addresses_by_pattern, len(cache)) == ({"*.x.org": {A, B}, "?.x.org": {A}}, 7)


def test_kernel_sets_never_give_a_rule_the_address_of_another_rule():
    cache = cache_for("a.org b.org", "a.org")
    cache.import_nft_set_addresses({("a.org", "b.org"): {A, B}, ("a.org",): {A}}, 0.0)
    assert cache.addresses_by_pattern["a.org"] == {A}
    assert B in cache.addresses_by_pattern["b.org"]
    cache.set_policy_peer_patterns(peers("b.org"))
    assert cache.addresses_by_pattern == {"b.org": {B}}


def test_an_address_of_unknown_name_stays_only_in_rules_with_all_possible_names():
    cache = cache_for("a.org b.org")
    cache.import_nft_set_addresses({("a.org", "b.org"): {A}}, 0.0)
    cache.set_policy_peer_patterns(peers("a.org b.org c.org"))
    assert cache.addresses_by_pattern == {"a.org": {A}, "b.org": {A}}
    cache.set_policy_peer_patterns(peers("a.org", "b.org"))
    assert cache.addresses_by_pattern == {}


def test_kernel_sets_add_nothing_to_a_complete_cache():
    cache = cache_for("a.org b.org")
    learn(cache, "a.org", A)
    cache.import_nft_set_addresses({("a.org", "b.org"): {A}}, 0.0)
    assert (cache.addresses_by_pattern, len(cache)) == ({"a.org": {A}}, 1)


def journalled(path):
    cache = cache_for("a.org b.org")
    journal = LearnedAddressJournal(path, cache, b"boot")
    journal.append(learn(cache, "a.org", A, ttl_s=3600).new_or_renewed_records)
    journal.append(learn(cache, "b.org", B, V6).new_or_renewed_records)
    return cache, journal


def restarted(path, boot_id=b"boot"):
    cache = cache_for("a.org b.org")
    LearnedAddressJournal(path, cache, boot_id).load()
    return cache


def test_a_restart_keeps_name_address_and_expiry(tmp_path):
    cache, journal = journalled(tmp_path / "file")
    assert list(restarted(tmp_path / "file").records()) == list(cache.records())
    cache.import_nft_set_addresses({("a.org", "b.org"): {A + 9}}, 0.0)
    journal.rewrite()
    assert list(restarted(tmp_path / "file").records()) == list(cache.records())


def test_a_reboot_forgets_all_addresses(tmp_path):
    journalled(tmp_path / "file")
    assert restarted(tmp_path / "file", b"next boot").addresses_by_pattern == {}


def test_damaged_and_incomplete_lines_allow_nothing(tmp_path):
    path = tmp_path / "file"
    journalled(path)
    path.write_bytes(b"\xff\0\n" + path.read_bytes().replace(b"a.org", b"b.org")[:-3])
    assert restarted(path).addresses_by_pattern == {"b.org": {B}}


def test_renewals_do_not_grow_the_file(tmp_path):
    cache, journal = journalled(tmp_path / "file")
    for now in range(SPARE_LINES + 20):
        journal.append(learn(cache, "b.org", B, now=now).new_or_renewed_records)
    assert len((tmp_path / "file").read_text().splitlines()) < 20


def test_a_write_error_is_reported_until_a_rewrite_succeeds(tmp_path):
    path = tmp_path / "missing" / "file"
    cache, journal = journalled(path)
    assert journal.write_error.startswith(f"cannot write {path}")
    path.parent.mkdir()
    journal.rewrite()
    assert (journal.write_error, restarted(path).addresses_by_pattern) == ("", cache.addresses_by_pattern)
