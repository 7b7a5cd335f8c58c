"""The examples of the specification, and what it leaves open as CoreDNS has it."""

from ipaddress import ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.dns.cluster.zone_examples import DOCUMENTS, KUBERNETES, answer
from weave.dns.cluster.services import parse_service
from weave.dns.cluster.zone import ClusterZone
from weave.dns.labels import labels_of
from weave.dns.records.finding import LookupOutcome
from weave.wire import WireError

HTTP = ["http", "tcp", 80]


def small_zone() -> ClusterZone:
    zone = ClusterZone("cluster.local.", [ip_network("10.32.0.0/12"), ip_network("fd00:32::/64")])
    for document in DOCUMENTS:
        zone.set_service_records(f"{document['namespace']}/{document['name']}", parse_service(document))
    return zone


@pytest.mark.parametrize(
    ("name", "qtype", "expected"),
    [
        ("dns-version", "TXT", ['TXT "1.1.0"']),
        ("kubernetes.default.svc", "A", ["A 10.3.0.1"]),
        ("kubernetes.default.svc", "AAAA", ["AAAA fd00:3::1"]),
        ("kubernetes.default.svc", "ANY", ["A 10.3.0.1"]),
        ("kubernetes.default.svc", "TXT", "NODATA"),
        ("_https._tcp.kubernetes.default.svc", "SRV", ["SRV 0 100 443 kubernetes.default.svc.cluster.local."]),
        ("_tcp.kubernetes.default.svc", "SRV", "NODATA"),
        ("1.0.3.10.in-addr.arpa", "PTR", ["PTR kubernetes.default.svc.cluster.local."]),
        ("1.0.3.10.in-addr.arpa", "A", "NODATA"),
        ("9.0.3.10.in-addr.arpa", "PTR", "FOREIGN"),
        ("headless.default.svc", "A", ["A 10.32.0.100", "A 10.32.0.101"]),
        ("my-pet.headless.default.svc", "A", ["A 10.32.0.100"]),
        ("10-32-0-101.headless.default.svc", "A", ["A 10.32.0.101"]),
        (
            "_https._tcp.headless.default.svc",
            "SRV",
            [
                "SRV 0 100 8443 my-pet.headless.default.svc.cluster.local.",
                "SRV 0 100 8443 10-32-0-101.headless.default.svc.cluster.local.",
            ],
        ),
        ("100.0.32.10.in-addr.arpa", "PTR", ["PTR my-pet.headless.default.svc.cluster.local."]),
        ("foo.default.svc", "A", ["CNAME www.example.com."]),
        ("foo.default.svc", "CNAME", ["CNAME www.example.com."]),
        ("db.shop.svc", "A", ["A 10.3.0.2"]),
        ("db-0.db.shop.svc", "A", ["A 10.32.0.7"]),
        ("7.0.32.10.in-addr.arpa", "PTR", "FOREIGN"),
        ("10-32-0-9.shop.pod", "A", ["A 10.32.0.9"]),
        ("10-32-0-9.shop.pod", "AAAA", "NODATA"),
        ("fd00-32--9.shop.pod", "AAAA", ["AAAA fd00:32::9"]),
        ("192-0-2-9.shop.pod", "A", "NXDOMAIN"),
        ("10-32-0-999.shop.pod", "A", "NXDOMAIN"),
        ("web.shop.pod", "A", "NXDOMAIN"),
        ("shop.svc", "A", "NODATA"),
        ("svc", "A", "NODATA"),
        ("", "A", "NODATA"),
        ("nothing.shop.svc", "A", "NXDOMAIN"),
        ("example.com", "A", "NXDOMAIN"),
    ],
)
def test_the_zone_answers(name: str, qtype: str, expected: object) -> None:
    assert answer(small_zone(), name, qtype) == expected


def test_other_domains_are_foreign() -> None:
    assert small_zone().lookup(labels_of("weave.local"), 1).outcome is LookupOutcome.FOREIGN


def test_a_service_that_goes_leaves_nothing() -> None:
    zone = small_zone()
    for document in DOCUMENTS:
        zone.set_service_records(f"{document['namespace']}/{document['name']}", None)
    empty = ClusterZone("cluster.local", [])
    assert (zone._rrsets, zone._subtree_record_counts) == (empty._rrsets, empty._subtree_record_counts)
    assert answer(zone, "headless.default.svc") == "NXDOMAIN"


def test_a_service_that_changes_has_its_new_records_alone() -> None:
    zone = small_zone()
    zone.set_service_records("default/kubernetes", parse_service({**KUBERNETES, "addresses": ["10.3.0.9"]}))
    assert answer(zone, "kubernetes.default.svc") == ["A 10.3.0.9"]
    assert answer(zone, "1.0.3.10.in-addr.arpa", "PTR") == "FOREIGN"


KEYS = st.sampled_from([*KUBERNETES, "endpoints", "external_name", "hostname"])
VALUES = st.none() | st.booleans() | st.integers() | st.text(max_size=5) | st.sampled_from(["a", "10.0.0.1"])
JSON = st.recursive(VALUES, lambda inner: st.lists(inner, max_size=4) | st.dictionaries(KEYS, inner), max_leaves=20)


@pytest.mark.slow
@given(JSON)
def test_a_document_is_a_service_or_refused(document: object) -> None:
    try:
        service = parse_service(document)
    except WireError:
        return
    ClusterZone("cluster.local", []).set_service_records("x", service)


@pytest.mark.parametrize(
    "change",
    [
        {"name": "a.b"},
        {"name": "a b"},
        {"name": ""},
        {"ports": [["a", "tcp", 0]]},
        {"addresses": ["x"]},
        {"external_name": "a..b"},
        {"endpoints": [{}]},
        {"endpoints": [7]},
        {"ports": "80"},
    ],
)
def test_a_bad_field_is_named_with_its_service(change: dict[str, object]) -> None:
    with pytest.raises(WireError, match="the service default/"):
        parse_service({**KUBERNETES, **change})
