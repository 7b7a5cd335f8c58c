import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.unit.kube.loadbalancers.services import addresses, of_our_class, requests_of, service
from weave.kube.loadbalancers.assignment import IpAssignment, assign_external_ips, services_losing_ips
from weave.kube.loadbalancers.requests import read_requests
from weave.model.address_ranges import parse_ranges

RANGE = parse_ranges("192.168.1.50-192.168.1.52")
BOTH = parse_ranges("192.168.1.50-192.168.1.52,fd00::50-fd00::52")
INTERNAL = {"metallb.io/address-pool": "internal"}
SHARED = {"weave.network/share-address": "web"}


def decide(*services, record=None, ranges=RANGE, reserved=None):
    return assign_external_ips(requests_of(*services), record or {}, ranges, reserved=reserved)


def with_pools(*services, record=None):
    return assign_external_ips(requests_of(*services), record or {}, RANGE, {"internal": parse_ranges("10.0.0.1")})


def given_to(decision):
    """Return the addresses of each service as text, without its namespace."""
    return {
        key.removeprefix("shop/"): [str(address) for address in entry.addresses]
        for key, entry in decision.assignments.items()
    }


def wants(address, **others):
    return {"annotations": {"weave.network/addresses": address, **others}}


def test_oldest_service_gets_the_first_address():
    decision = decide(service("b", created="2026-01-01T00:00:00Z"), service("a", created="2026-01-02T00:00:00Z"))
    assert given_to(decision) == {"a": ["192.168.1.51"], "b": ["192.168.1.50"]}
    assert not decision.errors


def test_service_keeps_its_address_when_others_come_and_go():
    record = decide(service("a"), service("b"), service("c")).assignments
    decision = decide(service("b"), service("new", created="2025-01-01T00:00:00Z"), record=record)
    assert given_to(decision) == {"b": ["192.168.1.51"], "new": ["192.168.1.50"]}
    assert services_losing_ips(record, decision.assignments) == ["shop/a", "shop/c"]


def test_recreated_service_does_not_inherit_the_allocation():
    record = {"shop/a": IpAssignment("of an earlier one", addresses("192.168.1.52"))}
    assert given_to(decide(service("a"), record=record)) == {"a": ["192.168.1.50"]}


def test_address_in_the_status_is_adopted_as_after_metallb():
    decision = decide(service("a"), service("b", present=["192.168.1.50"]))
    assert given_to(decision) == {"a": ["192.168.1.51"], "b": ["192.168.1.50"]}


def test_record_counts_more_than_the_status():
    record = {"shop/a": IpAssignment("uid-a", addresses("192.168.1.50"))}
    decision = decide(service("a"), service("b", present=["192.168.1.50"]), record=record)
    assert given_to(decision) == {"a": ["192.168.1.50"], "b": ["192.168.1.51"]}


def test_service_of_another_load_balancer_is_left_alone_unless_it_has_our_class():
    decision = decide(service("a", present=["203.0.113.9"]), of_our_class("b", present=["203.0.113.9"]))
    assert given_to(decision) == {"b": ["192.168.1.50"]}
    assert decision.services_with_other_lb_ips == {"shop/a"}
    assert "203.0.113.9 from another load balancer" in decision.errors["shop/a"]


def test_requested_address_is_not_given_to_others_first():
    decision = decide(service("a"), service("b", created="2026-02-01T00:00:00Z", **wants("192.168.1.50")))
    assert given_to(decision) == {"a": ["192.168.1.51"], "b": ["192.168.1.50"]}


def test_requested_address_that_another_has_is_refused_with_its_name():
    record = decide(service("a")).assignments
    decision = decide(service("a"), service("b", **wants("192.168.1.50")), record=record)
    assert given_to(decision) == {"a": ["192.168.1.50"]}
    assert "cannot allocate 192.168.1.50: service shop/a uses the IP" in decision.errors["shop/b"]


def test_requested_address_outside_the_range_is_refused_with_the_range():
    decision = decide(service("a", **wants("192.168.1.99")))
    assert not decision.assignments
    assert "not in EXTERNAL_RANGE (192.168.1.50-192.168.1.52)" in decision.errors["shop/a"]


def test_service_keeps_its_address_while_a_new_request_cannot_be_met():
    record = decide(service("a"), service("b")).assignments
    decision = decide(service("a", **wants("192.168.1.51")), service("b"), record=record)
    assert given_to(decision) == given_to(decide(service("a"), service("b")))
    assert decision.errors["shop/a"].endswith("the service keeps 192.168.1.50")
    assert given_to(decide(service("a", **wants("192.168.1.51")), record=record)) == {"a": ["192.168.1.51"]}


def test_address_outside_a_changed_range_is_replaced():
    record = decide(service("a")).assignments
    decision = decide(service("a", present=["192.168.1.50"]), record=record, ranges=parse_ranges("10.0.0.1"))
    assert given_to(decision) == {"a": ["10.0.0.1"]}


def test_exhausted_range_is_reported():
    decision = decide(*(service(name) for name in "abcd"))
    assert "no IPv4 address is free" in decision.errors["shop/d"]
    assert sorted(given_to(decision)) == ["a", "b", "c"]


def test_services_with_the_same_key_share_an_address_on_different_ports():
    decision = decide(
        service("a", annotations=SHARED),
        service("b", annotations=SHARED, ports=(443,)),
        service("c", annotations=SHARED, ports=(443, 444)),
        service("d"),
    )
    assert given_to(decision) == {
        "a": ["192.168.1.50"],
        "b": ["192.168.1.50"],
        "c": ["192.168.1.51"],
        "d": ["192.168.1.52"],
    }


def test_sharing_needs_the_same_key_other_ports_and_the_same_pods_if_traffic_is_local():
    first = service("a", annotations=SHARED, externalTrafficPolicy="Local")
    for other, why in (
        (service("b", **wants("192.168.1.50"), ports=(443,)), "the same value of weave.network/share-address"),
        (service("b", **wants("192.168.1.50", **SHARED)), "already uses port 80/tcp"),
        (service("b", **wants("192.168.1.50", **SHARED), ports=(443,)), "only services with the same selector"),
    ):
        assert why in decide(first, other, record=decide(first).assignments).errors["shop/b"]
    same = service(
        "b", **wants("192.168.1.50", **SHARED), ports=(443,), externalTrafficPolicy="Local", selector={"app": "a"}
    )
    assert given_to(decide(first, same)) == {"a": ["192.168.1.50"], "b": ["192.168.1.50"]}


@pytest.mark.parametrize("change", [{"ports": (80, 443)}, {"externalTrafficPolicy": "Local"}, {"annotations": {}}])
@pytest.mark.parametrize("annotations", [SHARED, wants("192.168.1.50", **SHARED)["annotations"]])
def test_conflict_after_a_change_is_reported_and_moves_no_address(change, annotations):
    common = {"annotations": annotations, "present": ["192.168.1.50"]}
    other = service("b", ports=(443,), **common)
    record = decide(service("a", **common), other).assignments
    for known in (record, {}):
        decision = decide(service("a", **common | change), other, record=known)
        assert decision.assignments == record
        assert decision.errors["shop/b"].startswith("conflict over 192.168.1.50: service shop/a")


def test_address_of_another_load_balancer_is_not_assigned():
    reserved = dict.fromkeys(addresses("192.168.1.50"), "shop/other")
    decision = decide(service("a"), service("b", **wants("192.168.1.50")), reserved=reserved)
    assert given_to(decision) == {"a": ["192.168.1.51"]}
    assert "service shop/other of another load balancer uses the IP" in decision.errors["shop/b"]
    kept = decide(service("a"), record=decide(service("a")).assignments, reserved=reserved)
    assert kept.errors["shop/a"].endswith("the service keeps 192.168.1.50")


def test_service_gets_an_address_only_from_the_pool_that_it_names():
    decision = with_pools(
        service("a", annotations=SHARED),
        service("b", annotations=INTERNAL | SHARED, ports=(53,)),
        service("c", annotations=INTERNAL),
        service("d", **wants("192.168.1.52", **INTERNAL)),
        service("e", annotations={"metallb.io/address-pool": "typo"}),
        service("f", annotations={"metallb.io/address-pool": "default"}),
    )
    assert given_to(decision) == {"a": ["192.168.1.50"], "b": ["10.0.0.1"], "f": ["192.168.1.51"]}
    assert "extend the pool internal in EXTERNAL_POOLS" in decision.errors["shop/c"]
    assert "not in the pool internal (10.0.0.1)" in decision.errors["shop/d"]
    assert "there is no address pool typo" in decision.errors["shop/e"]


def test_named_pool_is_used_only_on_request():
    assert "shop/d" not in with_pools(*map(service, "abcd")).assignments
    assert given_to(with_pools(service("a", **wants("10.0.0.1")))) == {"a": ["10.0.0.1"]}
    assert given_to(with_pools(service("a", present=["10.0.0.1"]))) == {"a": ["10.0.0.1"]}


def test_service_moves_to_its_pool_once_the_pool_exists():
    record = decide(service("a")).assignments
    assert decide(service("a", annotations=INTERNAL), record=record).assignments == record
    assert given_to(with_pools(service("a", annotations=INTERNAL), record=record)) == {"a": ["10.0.0.1"]}


@pytest.mark.parametrize(("first", "second", "count"), [("", "", 2), ("*", "", 2), ("*", "x, a", 1)])
def test_cilium_sharing_key_crosses_namespaces_only_if_both_services_allow_it(first, second, count):
    services = {
        f"{namespace}/web": service(
            namespace,
            ports=(port,),
            annotations={"lbipam.cilium.io/sharing-key": "k", "lbipam.cilium.io/sharing-cross-namespace": allowed},
        )
        for namespace, port, allowed in (("a", 80, first), ("b", 443, second))
    }
    record = assign_external_ips(read_requests(services, is_default_class=True), {}, RANGE).assignments
    assert len({entry.addresses for entry in record.values()}) == count


def test_service_of_two_families_gets_an_address_of_each():
    both = {"families": ("IPv6", "IPv4"), "ipFamilyPolicy": "RequireDualStack"}
    assert given_to(decide(service("a", **both), ranges=BOTH)) == {"a": ["fd00::50", "192.168.1.50"]}
    assert "no IPv6 addresses" in decide(service("a", **both)).errors["shop/a"]
    assert given_to(decide(service("a", **both, **wants("192.168.1.52")), ranges=BOTH)) == {
        "a": ["fd00::50", "192.168.1.52"]
    }


def test_service_that_prefers_two_families_takes_one():
    decision = decide(service("a", families=("IPv4", "IPv6"), ipFamilyPolicy="PreferDualStack"))
    assert given_to(decision) == {"a": ["192.168.1.50"]}
    assert not decision.errors


SERVICES = st.lists(
    st.builds(
        service,
        st.sampled_from("abcdef"),
        ports=st.sets(st.sampled_from([80, 443, 53]), min_size=1),
        created=st.sampled_from(["2026-01-01", "2026-01-02"]),
        present=st.lists(st.sampled_from(["192.168.1.50", "fd00::51", "10.9.9.9"]), max_size=2),
        families=st.sampled_from([("IPv4",), ("IPv6",), ("IPv4", "IPv6")]),
        ipFamilyPolicy=st.sampled_from(["SingleStack", "PreferDualStack"]),
        annotations=st.dictionaries(
            st.sampled_from(["weave.network/share-address", "weave.network/addresses"]),
            st.sampled_from(["192.168.1.50", "fd00::51"]),
        ),
        externalTrafficPolicy=st.sampled_from(["Local", "Cluster"]),
    ),
    max_size=6,
)


@pytest.mark.slow
@given(SERVICES, SERVICES)
@example(
    [service("a")],
    [service("a", present=["fd00::51"], families=("IPv6",), annotations={"weave.network/addresses": "192.168.1.50"})],
)
def test_no_new_allocation_shares_a_port_silently_and_the_record_is_stable(before, after):
    record = {}
    for services in (before, after):
        requests = requests_of(*services)
        decision = assign_external_ips(requests, record, BOTH)
        used = [
            (address, port)
            for key, entry in decision.assignments.items()
            for address in entry.addresses
            for port in requests[key].ports
        ]
        for key, entry in decision.assignments.items():
            contested = {
                address
                for address in entry.addresses
                for port in requests[key].ports
                if used.count((address, port)) > 1
            }
            assert contested <= {*requests[key].current_ips, *(record[key].addresses if key in record else ())}
            assert not contested or "conflict over" in decision.errors[key]
        assert assign_external_ips(requests, decision.assignments, BOTH).assignments == decision.assignments
        record = decision.assignments


@pytest.mark.parametrize("fields", [{}, wants("192.168.1.50"), {"present": ["192.168.1.50"]}, {"annotations": SHARED}])
@pytest.mark.parametrize("record", [{}, {"shop/a": IpAssignment("uid-a", addresses("192.168.1.50"))}])
def test_no_service_gets_or_keeps_a_protected_address(fields, record):
    protected = dict.fromkeys(addresses("192.168.1.50"), "node n2")
    pool = parse_ranges("192.168.1.50")
    decision = assign_external_ips(requests_of(service("a", **fields)), record, pool, protected=protected)
    assert not decision.assignments
    assert "node n2 uses" in decision.errors["shop/a"]
