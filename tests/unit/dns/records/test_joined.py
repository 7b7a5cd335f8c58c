"""Names of joined clusters: qualified names, and the precedence of local names."""

from ipaddress import ip_address

import pytest

from tests.unit.dns.support import GONE, ME, OTHER, intercept, make_query, rcode, read, register
from weave.dns import rtypes
from weave.dns.labels import labels_of, labels_to_wire, reverse_name_of
from weave.dns.records.entry import NameEntry
from weave.dns.records.finding import LookupOutcome
from weave.dns.records.record_store import RecordStore
from weave.dns.responder import Responder
from weave.model.networks import COMMON


def west(**dependencies) -> RecordStore:
    record_store = RecordStore(me=ME, cluster_name="west", **dependencies)
    register(record_store, ME, "web", "10.32.0.1", "a")
    register(record_store, GONE, "down", "10.32.0.2", "b")
    record_store.joined.reachable_peers = frozenset({OTHER})
    for number, name in enumerate(("web", "db", "down", "a.prod"), 1):
        entry = NameEntry(f"{name}.weave.local.", ip_address(f"10.40.0.{number}"), name)
        record_store.joined.put(OTHER, name.encode(), "east", entry)
    return record_store


def answer(record_store: RecordStore, name: str) -> str:
    found = record_store.lookup(labels_of(f"{name}.weave.local."), rtypes.A)
    return " ".join(str(ip_address(rdata)) for rdata in found.rdatas) or found.outcome.name


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("web", "10.32.0.1"),
        ("web.west", "10.32.0.1"),
        ("web.east", "10.40.0.1"),
        ("db", "10.40.0.2"),
        ("a.prod.east", "10.40.0.4"),
        ("db.west", "NXDOMAIN"),
        ("db.north", "NXDOMAIN"),
        ("down", "NODATA"),
        ("down.west", "NODATA"),
        ("east", "NODATA"),
        ("west", "NODATA"),
        ("prod.east", "NODATA"),
    ],
)
def test_local_names_win_and_qualified_names_select_a_cluster(name: str, expected: str) -> None:
    assert answer(west(), name) == expected


def test_a_name_of_an_unreachable_host_has_no_address_and_a_removed_name_does_not_exist() -> None:
    record_store = west()
    record_store.joined.reachable_peers = frozenset()
    assert answer(record_store, "db.east") == "NODATA"
    record_store.joined.remove(OTHER, b"a.prod")
    assert answer(record_store, "a.prod.east") == answer(record_store, "prod.east") == "NXDOMAIN"


def test_the_reverse_name_is_qualified() -> None:
    found = west().lookup(reverse_name_of(ip_address("10.40.0.2")), rtypes.PTR)
    assert (found.outcome, found.rdatas) == (
        LookupOutcome.RECORDS,
        (labels_to_wire(labels_of("db.east.weave.local.")),),
    )


def test_isolated_networks_and_dockers_own_names_do_not_resolve_to_other_clusters() -> None:
    record_store, name = west(), labels_of("db.weave.local.")
    assert (
        record_store.resolve_in_networks(name, ("shop_back",))
        == record_store.resolve_in_networks(name, (COMMON,), (COMMON,))
        == []
    )


@pytest.mark.parametrize(
    ("name", "rtype", "expected"),
    [
        ("api.weave.local", "A", "SERVFAIL"),
        ("e4.east.weave.local", "AAAA", "SERVFAIL"),
        ("down.weave.local", "A", "SERVFAIL"),
        ("web.shop.svc.clusterset.local", "A", "SERVFAIL"),
        ("web.weave.local", "A", "NOERROR"),
        ("web.weave.local", "AAAA", "NOERROR"),
        ("weave.local", "A", "NOERROR"),
    ],
)
def test_a_name_without_addresses_gets_servfail_until_the_router_has_synced(
    name: str, rtype: str, expected: str
) -> None:
    record_store, query = west(), make_query(name, rtype)
    responder = Responder(record_store)

    def rcodes() -> set[str]:
        replies = (
            responder.handle_datagram(query.to_wire(), "127.0.0.1"),
            intercept(record_store, query.to_wire(), COMMON),
        )
        return {rcode(read(reply, query)) for reply in replies}

    syncing = [True]
    record_store.is_syncing.subscribe(lambda: syncing[0])
    assert rcodes() == {expected}
    syncing[0] = False
    assert "SERVFAIL" not in rcodes()


def test_records_of_a_restored_state_file_get_servfail_until_the_router_has_synced() -> None:
    outdated = [True]
    record_store = west(may_answer_wrongly=lambda: outdated[0])
    assert answer(record_store, "web") == "SERVFAIL"
    outdated[0] = False
    assert answer(record_store, "web") == "10.32.0.1"
