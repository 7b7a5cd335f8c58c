from ipaddress import ip_address, ip_network

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from tests.unit.dns.support import GONE, ME, OTHER, RANGES, register, small_catalogue
from weave.dns import rtypes
from weave.dns.labels import labels_of, reverse_name_of
from weave.dns.records.entry import NameEntry, encode_name_entry
from weave.dns.records.finding import LookupOutcome, LookupResult
from weave.dns.records.record_store import RecordStore
from weave.errors import LocalError
from weave.model.names import PeerName


def resolve(record_store: RecordStore, name: str, qtype: int = rtypes.A) -> LookupResult:
    return record_store.lookup(labels_of(name), qtype)


def test_add_changes_nothing_until_it_comes_back_as_an_entry() -> None:
    record_store = RecordStore(me=ME)
    key, value = record_store.add("abc", "c1", ip_address("10.32.0.1"))
    assert resolve(record_store, "c1.weave.local").outcome is LookupOutcome.NXDOMAIN
    record_store.entries_changed([(ME, key, value)])
    assert record_store.addresses("c1") == [ip_address("10.32.0.1")]
    record_store.entries_changed([(ME, key, None)])
    assert resolve(record_store, "c1.weave.local").outcome is LookupOutcome.NXDOMAIN
    assert record_store.entries() == []


@pytest.mark.parametrize(
    ("container", "fqdn", "address", "left"),
    [
        (None, None, None, []),
        ("a", None, None, ["x b", "y b"]),
        (None, "X", None, ["y a", "y b"]),
        ("a", "x.weave.local.", None, ["x b", "y a", "y b"]),
        (None, None, "10.32.0.1", ["x b", "y b"]),
        ("a", "y", "10.32.0.2", ["x a", "x b", "y a", "y b"]),
        ("nobody", None, None, ["x a", "x b", "y a", "y b"]),
    ],
)
def test_remove_returns_our_keys_that_match_everything_given(
    container: str | None, fqdn: str | None, address: str | None, left: list[str]
) -> None:
    record_store = RecordStore(me=ME)
    for owner in (ME, OTHER):
        for name in ("x", "y"):
            register(record_store, owner, name, "10.32.0.1", "a")
            register(record_store, owner, name, "10.32.0.2", "b")
    keys = record_store.remove(container, fqdn, None if address is None else ip_address(address))
    assert keys == sorted(keys)
    record_store.entries_changed([(ME, key, None) for key in keys])
    rows = [row for row in record_store.entries() if row.origin == ME]
    assert [f"{row.fqdn[0]} {row.container}" for row in rows] == left
    assert sum(row.origin == OTHER for row in record_store.entries()) == 4


def test_invalid_registrations_are_reported_to_the_caller() -> None:
    for fqdn, address in (("c1.example.com", "10.32.0.1"), ("c1", "0.0.0.0")):
        with pytest.raises(LocalError):
            RecordStore(me=ME).add("abc", fqdn, ip_address(address))
    with pytest.raises(LocalError):
        RecordStore(me=ME).remove(None, "c1.example.com", None)
    assert RecordStore(me=ME).addresses("c1.example.com") == []


def test_bad_entries_are_counted_and_replace_what_they_overwrite() -> None:
    record_store = RecordStore(me=ME)
    key, value = encode_name_entry(NameEntry("c1.weave.local.", ip_address("10.32.0.1"), ""))
    foreign = encode_name_entry(NameEntry("c1.example.com.", ip_address("10.32.0.1"), ""))
    apex = encode_name_entry(NameEntry("weave.local.", ip_address("10.32.0.1"), ""))
    record_store.entries_changed([(OTHER, key, value), (OTHER, *foreign), (OTHER, *apex), (OTHER, b"n", b"\xc1")])
    assert record_store.refused == {"outside our domain": 2, "malformed": 1}
    record_store.entries_changed([(OTHER, key, b"\xc1")])
    assert record_store.entries() == []


def test_one_address_registered_twice_is_answered_once() -> None:
    record_store = RecordStore(me=ME)
    register(record_store, ME, "c1", "10.32.0.1", "a")
    register(record_store, ME, "c1", "10.32.0.1", "b")
    assert len(resolve(record_store, "c1.weave.local").rdatas) == 1


def test_reachability_withholds_addresses_but_not_names() -> None:
    record_store = small_catalogue()
    assert resolve(record_store, "gone.weave.local").outcome is LookupOutcome.NODATA
    unreachable = [row.fqdn for row in record_store.entries() if not row.is_reachable]
    assert unreachable == ["gone.weave.local.", "many.weave.local."]
    before = record_store.generation
    record_store.reachable(frozenset((OTHER, ME)))
    assert record_store.generation == before
    record_store.reachable(frozenset((GONE,)))
    assert record_store.generation > before
    assert record_store.addresses("gone") == [ip_address("10.33.0.5")]
    assert record_store.addresses("c1") == [ip_address("10.32.0.1"), ip_address("fd00:32::1")]


def test_names_of_a_peer_that_went_a_moment_ago_are_given_where_there_are_no_others() -> None:
    record_store = small_catalogue()
    record_store.reachable(frozenset((ME, OTHER)), frozenset((GONE,)))
    assert record_store.addresses("gone") == [ip_address("10.33.0.5")]
    assert record_store.names(ip_address("10.33.0.5")) == ["gone.weave.local."]
    assert ip_address("10.33.0.4") not in record_store.addresses("many")


def test_names_of_an_address_are_all_of_them() -> None:
    record_store = RecordStore(me=ME, ranges=RANGES)
    for name in ("b", "a"):
        register(record_store, ME, name, "10.32.0.1")
    assert record_store.names(ip_address("10.32.0.1")) == ["a.weave.local.", "b.weave.local."]
    assert len(resolve(record_store, "1.0.32.10.in-addr.arpa", rtypes.PTR).rdatas) == 2


def test_a_range_smaller_than_an_octet_leaves_its_neighbours_alone() -> None:
    record_store = RecordStore(me=ME, ranges=[ip_network("192.0.2.64/26")])
    assert resolve(record_store, "64.2.0.192.in-addr.arpa", rtypes.PTR).outcome is LookupOutcome.NODATA
    assert resolve(record_store, "63.2.0.192.in-addr.arpa", rtypes.PTR).outcome is LookupOutcome.FOREIGN
    assert resolve(record_store, "128.2.0.192.in-addr.arpa", rtypes.PTR).outcome is LookupOutcome.FOREIGN
    assert resolve(record_store, "2.0.192.in-addr.arpa", rtypes.PTR).outcome is LookupOutcome.FOREIGN


def test_the_domain_can_be_another() -> None:
    record_store = RecordStore(me=ME, domain="Net.Example")
    register(record_store, ME, "c1", "10.32.0.1")
    assert record_store.domain == "net.example."
    assert resolve(record_store, "c1.net.example").outcome is LookupOutcome.RECORDS
    assert resolve(record_store, "example").outcome is LookupOutcome.FOREIGN


@pytest.mark.parametrize("domain", ["", ".", "we ave.", "a..b", "-a.", "a" * 64])
def test_a_domain_that_is_none_is_refused(domain: str) -> None:
    with pytest.raises(LocalError, match="domain"):
        RecordStore(me=ME, domain=domain)


@pytest.mark.slow
@given(st.lists(st.binary(min_size=1, max_size=63), max_size=8), st.integers(0, 65535))
def test_lookup_classifies_every_name(labels: list[bytes], qtype: int) -> None:
    record_store = small_catalogue()
    name = tuple(label.lower() for label in labels)
    for suffix in (
        (),
        record_store.apex,
        (b"in-addr", b"arpa"),
        (b"32", b"10", b"in-addr", b"arpa"),
        (b"ip6", b"arpa"),
    ):
        finding = record_store.lookup(name + suffix, qtype)
        assert bool(finding.rdatas) == (finding.outcome is LookupOutcome.RECORDS)
        assert name + suffix == () or finding.zone == (name + suffix)[-len(finding.zone) :] or not finding.zone


class CatalogueMachine(RuleBasedStateMachine):
    """The catalogue against a plain set of registrations."""

    peers = st.sampled_from([ME, OTHER, GONE])
    names = st.sampled_from(["a", "b", "x.a", "y.x.a"])
    numbers = st.integers(1, 3)

    def __init__(self) -> None:
        super().__init__()
        self.record_store = RecordStore(me=ME, ranges=RANGES)
        self.model: set[tuple[PeerName, str, int]] = set()
        self.reachable: frozenset[PeerName] = frozenset((ME,))

    def _entry(self, name: str, number: int) -> tuple[bytes, bytes]:
        return self.record_store.add("", f"{name}.weave.local.", ip_address(f"10.32.0.{number}"))

    @rule(owner=peers, name=names, number=numbers)
    def publish(self, owner: PeerName, name: str, number: int) -> None:
        self.record_store.entries_changed([(owner, *self._entry(name, number))])
        self.model.add((owner, name, number))

    @rule(owner=peers, name=names, number=numbers)
    def withdraw(self, owner: PeerName, name: str, number: int) -> None:
        self.record_store.entries_changed([(owner, self._entry(name, number)[0], None)])
        self.model.discard((owner, name, number))

    @rule(peers=st.frozensets(peers))
    def change_reachability(self, peers: frozenset[PeerName]) -> None:
        self.record_store.reachable(peers)
        self.reachable = peers | {ME}

    @invariant()
    def names_resolve_as_the_model_says(self) -> None:
        for name in ("a", "b", "x.a", "y.x.a", "z"):
            live = {n for owner, known, n in self.model if known == name and owner in self.reachable}
            exists = any(known == name or known.endswith("." + name) for _, known, _ in self.model)
            finding = self.record_store.lookup(labels_of(name + ".weave.local"), rtypes.A)
            assert {rdata[-1] for rdata in finding.rdatas} == live
            expected = LookupOutcome.RECORDS if live else LookupOutcome.NODATA if exists else LookupOutcome.NXDOMAIN
            assert finding.outcome is expected

    @invariant()
    def addresses_resolve_as_the_model_says(self) -> None:
        for number in (1, 2, 3):
            address = ip_address(f"10.32.0.{number}")
            live = {name for owner, name, n in self.model if n == number and owner in self.reachable}
            assert self.record_store.names(address) == sorted(f"{name}.weave.local." for name in live)
            exists = any(n == number for _, _, n in self.model)
            outcome = self.record_store.lookup(reverse_name_of(address), rtypes.A).outcome
            assert outcome is (LookupOutcome.NODATA if exists else LookupOutcome.NXDOMAIN)

    @invariant()
    def nothing_is_left_behind(self) -> None:
        if not self.model:
            assert not self.record_store._entries_by_name
            assert not self.record_store._subtree_entry_counts


TestCatalogue = pytest.mark.slow(CatalogueMachine.TestCase)
TestCatalogue.settings = settings(max_examples=30, stateful_step_count=30, deadline=None)
