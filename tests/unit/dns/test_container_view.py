"""What a container of Docker finds under a name; everything else is left to Docker's own resolver.

shop_front 10.40.1.0/24: web, db        shop_back 10.40.2.0/24: db, cache        common: all others
"""

from ipaddress import ip_address, ip_network

import dns.flags
import dns.message
import pytest

from tests.unit.dns.support import ME, OTHER, make_query, rcode, read, records, small_catalogue
from weave.dns.container_view import ContainerDnsView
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
def view() -> ContainerDnsView:
    return ContainerDnsView(small_catalogue(ZONE, network_of=network_of))


def ask(view: ContainerDnsView, name: str, *networks: str, qtype: str = "A") -> dns.message.Message | None:
    query = make_query(name, qtype)
    reply = view.answer_query(query.to_wire(), networks)
    return None if reply is None else read(reply, query)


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
    view: ContainerDnsView, name: str, networks: list[str], found: list[str]
) -> None:
    reply = ask(view, name, *networks)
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
def test_docker_answers_for_all_other_names(view: ContainerDnsView, name: str, networks: list[str]) -> None:
    assert ask(view, name, *networks) is None


@pytest.mark.parametrize(
    "junk",
    [b"", b"\0" * 11, b"\xff" * 40, make_query("web").to_wire()[:-1]],
    ids=["empty", "zeros", "ones", "cut short"],
)  # the query has another number each time
def test_what_is_no_query_is_left_to_docker(view: ContainerDnsView, junk: bytes) -> None:
    assert view.answer_query(junk, [""]) is None


def test_an_unregistered_name_in_the_weave_domain_is_nxdomain(view: ContainerDnsView) -> None:
    reply = ask(view, "db.weave.local", "")
    assert reply is not None
    assert rcode(reply) == "NXDOMAIN"


def test_an_address_has_its_names(view: ContainerDnsView) -> None:
    reply = ask(view, "4.2.40.10.in-addr.arpa", "shop_back", qtype="PTR")
    assert reply is not None
    assert records(reply) == ["PTR cache.weave.local."]


@pytest.mark.parametrize("network", ["shop_front", ""])
def test_a_reverse_lookup_hides_only_other_isolated_networks(view: ContainerDnsView, network: str) -> None:
    assert ask(view, "4.2.40.10.in-addr.arpa", network, qtype="PTR") is None
    assert ask(view, "6.0.33.10.in-addr.arpa", network, qtype="PTR") is not None


def test_a_name_without_ipv6_gets_nodata_and_is_not_forwarded(view: ContainerDnsView) -> None:
    reply = ask(view, "web", "shop_front", qtype="AAAA")
    assert reply is not None
    assert (rcode(reply), records(reply)) == ("NOERROR", [])


def test_a_long_answer_is_shortened_without_the_tc_bit(view: ContainerDnsView) -> None:
    reply = ask(view, "crowd", "")
    assert reply is not None
    assert 20 < len(records(reply)) < 199
    assert not reply.flags & dns.flags.TC


@pytest.mark.parametrize(("name", "is_answered"), [("six", False), ("BOTH", False), ("six.weave.local", True)])
def test_docker_answers_for_a_name_in_a_bridge_network(view: ContainerDnsView, name: str, is_answered: bool) -> None:
    assert (view.answer_query(make_query(name).to_wire(), [""], {"six", "both"}) is not None) is is_answered


def test_tasks_lists_the_replicas_of_all_hosts_in_the_networks_of_the_client() -> None:
    store = small_catalogue(ZONE, network_of=network_of)
    store.set_service_ips("both", [ip_address("10.32.9.9")])
    view = ContainerDnsView(store)
    reply = ask(view, "tasks.both", "")
    assert reply is not None
    assert {str(record) for record in reply.answer[0]} == {"10.32.0.1", "10.33.0.1"}
    assert ask(view, "tasks.both", "shop_front") is None
    assert ask(view, "tasks.db.example.org", "shop_back") is None


@pytest.mark.parametrize("name", ["cache", "cache.weave.local", "tasks.cache"])
@pytest.mark.parametrize("has_service", [False, True])
def test_a_name_in_the_project_hides_that_name_in_a_shared_network(name: str, has_service: bool) -> None:
    store = small_catalogue((*ZONE, (ME, "cache.weave.local.", "10.32.0.7")), network_of=network_of)
    store.set_service_ips("cache", [ip_address("10.32.9.9")] if has_service else [])
    view = ContainerDnsView(store)
    own, shared = ask(view, name, "shop_back", ""), ask(view, name, "shop_front", "")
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
    view = ContainerDnsView(small_catalogue(ZONE, network_of=lambda address: names[network_of(address)]))
    query = make_query(name)
    reply = view.answer_query(query.to_wire(), networks, project=project)
    assert reply is not None
    assert {str(record) for record in read(reply, query).answer[0]} == expected
