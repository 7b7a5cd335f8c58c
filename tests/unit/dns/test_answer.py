"""The answer to a query in each view. A container's other queries are left to Docker's own resolver.

shop_front 10.40.1.0/24: web, db        shop_back 10.40.2.0/24: db, cache        common: all others
"""

from ipaddress import ip_address, ip_network

import dns.flags
import dns.message
import pytest

from tests.unit.dns.support import ME, OTHER, make_query, rcode, read, records, register, small_catalogue
from weave.defaults import EXTERN_OWNER_ID
from weave.dns.answer import ContainerView
from weave.dns.records.record_store import RecordStore
from weave.dns.responder import Responder
from weave.dns.server import DnsConfig, DnsServer
from weave.model.addresses import IPAddress

ISOLATED_SUBNETS = {"shop_front": ip_network("10.40.1.0/24"), "shop_back": ip_network("10.40.2.0/24")}
ZONE = (
    (ME, "web.weave.local.", "10.40.1.2"),
    (OTHER, "db.weave.local.", "10.40.1.3"),
    (OTHER, "db.weave.local.", "10.40.2.3"),
    (OTHER, "cache.weave.local.", "10.40.2.4"),
    (OTHER, "db.example.org.weave.local.", "10.40.2.3"),
    (ME, "both.weave.local.", "10.32.0.1"),
    (OTHER, "both.weave.local.", "10.33.0.1"),
    (OTHER, "six.weave.local.", "10.33.0.6"),
    (OTHER, "six.weave.local.", "fd00:32::6"),
    *((OTHER, "crowd.weave.local.", f"10.34.0.{number}") for number in range(1, 200)),
)


def network_of(address: IPAddress) -> str:
    return next((name for name, subnet in ISOLATED_SUBNETS.items() if address in subnet), "")


@pytest.fixture
def store() -> RecordStore:
    return small_catalogue(ZONE, network_of=network_of)


@pytest.fixture
def responder(store: RecordStore) -> Responder:
    return Responder(store)


def ask(
    responder: Responder, name: str, *networks: str, qtype: str = "A", own_ip: str = "", **view
) -> dns.message.Message | None:
    query = make_query(name, qtype)
    addresses = frozenset([ip_address(own_ip)] if own_ip else [])
    reply = responder.handle_intercepted_query(
        query.to_wire(), ContainerView(frozenset(networks), addresses=addresses, **view)
    )
    return None if reply is None else read(reply, query)


def ips(reply: dns.message.Message) -> list[str]:
    return [record.split()[1] for record in records(reply)]


@pytest.mark.parametrize(
    ("name", "networks", "found"),
    [
        ("web", ["shop_front"], ["10.40.1.2"]),
        ("WEB.weave.local", ["shop_front"], ["10.40.1.2"]),
        ("db", ["shop_front"], ["10.40.1.3"]),
        ("db", ["shop_back"], ["10.40.2.3"]),
        ("db.example.org", ["shop_back"], ["10.40.2.3"]),
        ("db.shop_back", ["shop_front", "shop_back"], ["10.40.2.3"]),
        ("db.shop_back.weave.local", [""], ["10.40.2.3"]),
        ("db.dns.podman", ["shop_back"], ["10.40.2.3"]),
        ("both", [""], ["10.32.0.1"]),
        ("six", [""], ["10.33.0.6"]),
    ],
)
def test_a_name_has_the_addresses_of_the_askers_networks(
    responder: Responder, name: str, networks: list[str], found: list[str]
) -> None:
    reply = ask(responder, name, *networks)
    assert reply is not None
    assert records(reply) == [f"A {address}" for address in found]


@pytest.mark.parametrize(
    ("name", "networks"),
    [
        ("cache", ["shop_front"]),
        ("db", [""]),
        ("cache.dns.podman", ["shop_front"]),
        ("dns.podman", [""]),
        ("db.example.org", ["shop_front"]),
        ("db.shop_back", ["shop_front"]),
        ("www.example.org", [""]),
        ("unknown", [""]),
        ("localhost", [""]),
        (".", [""]),
        ("9.2.0.192.in-addr.arpa", [""]),
    ],
)
def test_docker_answers_for_all_other_names(responder: Responder, name: str, networks: list[str]) -> None:
    assert ask(responder, name, *networks) is None


@pytest.mark.parametrize(
    "junk",
    [b"", b"\0" * 11, b"\xff" * 40, make_query("web").to_wire()[:-1]],
    ids=["empty", "zeros", "ones", "cut short"],
)  # the query has another number each time
def test_what_is_no_query_is_left_to_docker(responder: Responder, junk: bytes) -> None:
    assert responder.handle_intercepted_query(junk, ContainerView(frozenset({""}))) is None


def test_an_unregistered_name_in_the_weave_domain_is_nxdomain(responder: Responder) -> None:
    reply = ask(responder, "db.weave.local", "")
    assert reply is not None
    assert rcode(reply) == "NXDOMAIN"


def test_an_address_has_its_names(responder: Responder) -> None:
    reply = ask(responder, "4.2.40.10.in-addr.arpa", "shop_back", qtype="PTR")
    assert reply is not None
    assert records(reply) == ["PTR cache.weave.local."]


@pytest.mark.parametrize("network", ["shop_front", ""])
def test_a_reverse_lookup_hides_only_other_isolated_networks(responder: Responder, network: str) -> None:
    assert ask(responder, "4.2.40.10.in-addr.arpa", network, qtype="PTR") is None
    assert ask(responder, "6.0.33.10.in-addr.arpa", network, qtype="PTR") is not None


def test_a_name_without_ipv6_gets_nodata_and_is_not_forwarded(responder: Responder) -> None:
    reply = ask(responder, "web", "shop_front", qtype="AAAA")
    assert reply is not None
    assert (rcode(reply), records(reply)) == ("NOERROR", [])


def test_a_long_answer_is_shortened_without_the_tc_bit(responder: Responder) -> None:
    reply = ask(responder, "crowd", "")
    assert reply is not None
    assert 20 < len(records(reply)) < 199
    assert not reply.flags & dns.flags.TC


@pytest.mark.parametrize(("name", "is_answered"), [("six", False), ("BOTH", False), ("six.weave.local", True)])
def test_docker_answers_for_a_name_in_a_bridge_network(responder: Responder, name: str, is_answered: bool) -> None:
    assert (ask(responder, name, "", bridge_names=frozenset({"six", "both"})) is not None) is is_answered


def test_tasks_lists_the_replicas_of_all_hosts_in_the_networks_of_the_client() -> None:
    store = small_catalogue(ZONE, network_of=network_of)
    store.set_service_ips("both", [ip_address("10.32.9.9")])
    responder = Responder(store)
    reply = ask(responder, "tasks.both", "")
    assert reply is not None
    assert {str(record) for record in reply.answer[0]} == {"10.32.0.1", "10.33.0.1"}
    assert ask(responder, "tasks.both", "shop_front") is None
    assert ask(responder, "tasks.db.example.org", "shop_back") is None


@pytest.mark.parametrize("name", ["cache", "cache.weave.local", "tasks.cache"])
@pytest.mark.parametrize("has_service", [False, True])
def test_a_name_in_the_project_hides_that_name_in_a_shared_network(name: str, has_service: bool) -> None:
    store = small_catalogue((*ZONE, (ME, "cache.weave.local.", "10.32.0.7")), network_of=network_of)
    store.set_service_ips("cache", [ip_address("10.32.9.9")] if has_service else [])
    responder = Responder(store)
    own, shared = ask(responder, name, "shop_back", ""), ask(responder, name, "shop_front", "")
    assert own is not None
    assert shared is not None
    assert records(own) == ["A 10.40.2.4"]
    assert records(shared) in (["A 10.32.0.7"], ["A 10.32.9.9"])


@pytest.mark.parametrize(
    ("project", "networks", "expected"),
    [
        ("shop", ["shop_default", "proxy"], {"10.40.1.3"}),
        ("shop", ["proxy"], {"10.40.2.3"}),
        ("sho", ["shop_default", "proxy"], {"10.40.1.3", "10.40.2.3"}),
    ],
)
@pytest.mark.parametrize("name", ["db", "tasks.db"])
def test_a_name_in_the_project_hides_that_name_in_another_isolated_network(
    name: str, project: str, networks: list[str], expected: set[str]
) -> None:
    names = {"shop_front": "shop_default", "shop_back": "proxy", "": ""}
    responder = Responder(small_catalogue(ZONE, network_of=lambda address: names[network_of(address)]))
    assert set(ips(ask(responder, name, *networks, project=project))) == expected


NOT_OURS = "forwarded, or passed on"
SAME = object()


@pytest.mark.parametrize(
    ("name", "qtype", "from_server", "in_container"),
    [
        ("six.weave.local", "A", "10.33.0.6", SAME),
        ("SIX", "AAAA", "fd00:32::6", SAME),
        ("six.weave.local", "ANY", "10.33.0.6", SAME),
        ("six.weave.local", "TXT", "NOERROR", SAME),
        ("six", "MX", "NOERROR", SAME),
        ("cache.weave.local", "A", "NXDOMAIN", SAME),
        ("cache.shop_back.weave.local", "A", "10.40.2.4", SAME),
        ("tasks.both.weave.local", "A", "10.32.0.1 10.33.0.1", SAME),
        ("replicas.both.weave.local", "A", "10.32.0.1 10.33.0.1", SAME),
        ("replicas.both.weave.local", "AAAA", "NOERROR", SAME),
        ("replicas.nope.weave.local", "A", "NXDOMAIN", SAME),
        ("weave.local", "NS", "ns.weave.local.", SAME),
        ("6.0.33.10.in-addr.arpa", "PTR", "six.weave.local.", SAME),
        ("nas", "A", "192.0.2.7", SAME),
        ("nas", "TXT", "NOERROR", SAME),
        ("site.example.org", "HTTPS", "NOERROR", SAME),
        ("site.example.org", "TXT", NOT_OURS, SAME),
        ("www.example.org", "A", NOT_OURS, SAME),
        ("com", "NS", NOT_OURS, SAME),
        # A container is served as by Docker's resolver, and has a name server of its own.
        ("both", "A", "10.32.0.1 10.33.0.1", "10.32.0.1"),
        ("example.org", "A", NOT_OURS, "10.32.0.8"),
        ("example.org", "AAAA", NOT_OURS, "NOERROR"),
        ("example.org", "MX", NOT_OURS, "NOERROR"),
        *(("example.org", qtype, NOT_OURS, SAME) for qtype in ("SOA", "TXT", "NS", "CAA", "SRV", "HTTPS", "ANY")),
        *(("six", qtype, "NOERROR", SAME) for qtype in ("SRV", "TXT", "HTTPS")),
        ("localhost", "A", "127.0.0.1", NOT_OURS),
        ("99.0.32.10.in-addr.arpa", "PTR", "NXDOMAIN", NOT_OURS),
    ],
)
def test_both_transports_answer(store: RecordStore, name: str, qtype: str, from_server: str, in_container) -> None:
    register(store, ME, "example.org.weave.local.", "10.32.0.8")
    register(store, ME, "site.example.org.weave.local.", "10.32.0.8")
    register(store, ME, "nas.weave.local.", "192.0.2.7", EXTERN_OWNER_ID)
    store.set_site_names({"site.example.org": frozenset({ip_address("10.32.0.8")})}, {})
    responder, query = Responder(store), make_query(name, qtype)

    def describe(reply: object) -> str:
        if not isinstance(reply, bytes):
            return NOT_OURS
        return " ".join(sorted(ips(read(reply, query)))) or rcode(read(reply, query))

    for _ in ("cache miss", "cache hit"):
        assert describe(responder.handle_datagram(query.to_wire(), "127.0.0.1")) == from_server
        reply = responder.handle_intercepted_query(query.to_wire(), ContainerView(frozenset({""})))
        assert describe(reply) == (from_server if in_container is SAME else in_container)


@pytest.fixture
def replicas() -> RecordStore:
    """Return the replicas 1 and 2 on this host, and 3 and 4 on another. 2 and 4 are unhealthy, and 3 was 5 before."""
    unhealthy = {ip_address(f"10.32.0.{number}") for number in (2, 4, 5)}
    store = small_catalogue((), unhealthy_ips=lambda: unhealthy)
    for owner, number, container in ((ME, 1, "a"), (ME, 2, "b"), (OTHER, 3, "c"), (OTHER, 4, "d"), (OTHER, 5, "c")):
        register(store, owner, "nats.weave.local.", f"10.32.0.{number}", container)
    return store


@pytest.mark.parametrize(("name", "expected"), [("nats", [1]), ("tasks.nats", [1, 3]), ("replicas.nats", [1, 2, 3, 4])])
def test_only_replicas_lists_unhealthy_containers(replicas: RecordStore, name: str, expected: list[int]) -> None:
    reply = ask(Responder(replicas), name, "", own_ip="10.32.0.9")
    assert sorted(ips(reply)) == [f"10.32.0.{number}" for number in expected]


def test_an_alias_of_the_form_replicas_wins(replicas: RecordStore) -> None:
    register(replicas, OTHER, "replicas.nats.weave.local.", "10.32.0.7")
    assert ips(ask(Responder(replicas), "replicas.nats", "")) == ["10.32.0.7"]


@pytest.mark.parametrize("name", ["nats", "nats.weave.local"])
def test_a_member_gets_all_replicas_with_its_own_ip_first(replicas: RecordStore, name: str) -> None:
    responder = Responder(replicas)
    everyone = {f"10.32.0.{number}" for number in (1, 2, 3, 4)}
    for own_ip in ("10.32.0.1", "10.32.0.2"):
        answers = [ips(ask(responder, name, "", own_ip=own_ip)) for _ in range(3)]
        assert all(answer[0] == own_ip and set(answer) == everyone for answer in answers)
        assert {answer[1] for answer in answers} == everyone - {own_ip}


def test_a_member_gets_the_service_ip_if_a_service_has_its_name(replicas: RecordStore) -> None:
    replicas.set_service_ips("nats", [ip_address("10.32.9.9")])
    assert ips(ask(Responder(replicas), "nats", "", own_ip="10.32.0.1")) == ["10.32.9.9"]


def test_each_replica_comes_first_in_turn() -> None:
    responder = Responder(small_catalogue([(ME, "web.weave.local.", f"10.32.0.{number}") for number in range(1, 21)]))
    assert len({ips(ask(responder, "web", ""))[0] for _ in range(20)}) == 20


def test_a_cached_answer_ends_with_a_change_of_records_or_health() -> None:
    unhealthy = set()
    store = small_catalogue((), unhealthy_ips=lambda: unhealthy)
    responder = Responder(store)
    assert ask(responder, "web", "") is None
    register(store, ME, "web.weave.local.", "10.32.0.1")
    register(store, OTHER, "web.weave.local.", "10.33.0.1")
    assert ips(ask(responder, "web", "")) == ["10.32.0.1"]
    unhealthy.add(ip_address("10.32.0.1"))
    store.networks_changed()
    assert ips(ask(responder, "web", "")) == ["10.33.0.1"]


def test_a_cached_answer_stays_in_its_view(responder: Responder) -> None:
    assert ips(ask(responder, "db", "shop_front")) == ["10.40.1.3"]
    assert ips(ask(responder, "db", "shop_back")) == ["10.40.2.3"]
    assert ask(responder, "db", "") is None
    assert not isinstance(responder.handle_datagram(make_query("db").to_wire(), "127.0.0.1"), bytes)


def test_the_counters_of_the_server_include_the_queries_of_containers(store: RecordStore) -> None:
    server = DnsServer(store, DnsConfig())
    for name in ("six", "six", "nope.weave.local", "example.org", "example.org"):
        ask(server.responder, name, "")
    expected = {
        "queries": 3,
        "queries_A": 3,
        "replies_NOERROR": 2,
        "replies_NXDOMAIN": 1,
        "prebuilt": 1,
        "passed_on": 2,
    }
    assert expected.items() <= server.counters().items()
    store.networks_changed()
    server.responder.flush_cache_if_stale()
    assert expected.items() <= server.counters().items()
