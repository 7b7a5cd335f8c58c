"""Flows aggregated from the kernel's counters."""

from ipaddress import ip_address, ip_network

import pytest

from tests.unit.features.flows.counters import DB, HOST, OUTSIDE, WEB, endpoint, key, publish, seen
from weave.controllers.containers.ips.addresses import EXPOSE_OWNER_ID
from weave.features.flows.aggregation import MAX_FLOWS, FlowStore
from weave.features.flows.endpoints import UPDATE_BATCH, EndpointNameResolver
from weave.features.flows.snapshot import decode_flow_store, encode_flow_store
from weave.model.addresses import IPAddress
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE, POD_NAME, POD_NAMESPACE
from weave.model.protocols import IPPROTO_TCP, IPPROTO_UDP

NAMES = {WEB: ["web.weave.local."]}


@pytest.fixture
def ends() -> EndpointNameResolver:
    made = EndpointNameResolver(
        [ip_network("10.32.0.0/12")], "weave.local.", lambda address: NAMES.get(str(address), [])
    )
    publish(made, [endpoint("a" * 64, WEB), endpoint("b" * 64, DB), endpoint(EXPOSE_OWNER_ID, HOST)])
    return made


@pytest.fixture
def store(ends: EndpointNameResolver) -> FlowStore:
    return FlowStore(ends)


def test_only_the_increase_since_the_last_reading_is_added(store: FlowStore) -> None:
    store.add_counter_deltas({"opened4": {key(WEB, DB): 3}, "carried4": {key(WEB, DB): 900}}, 0)
    store.add_counter_deltas({"opened4": {key(WEB, DB): 3}, "carried4": {key(WEB, DB): 900}}, 10)
    store.add_counter_deltas({"opened4": {key(WEB, DB): 5}, "carried4": {key(WEB, DB): 1000}}, 20)
    assert seen(store) == [("web", "b" * 12, 5, 1000)]


@pytest.mark.parametrize(
    ("container_id", "denied_at", "name"),
    [
        ("b" * 64, 10, "shop/job"),
        ("c" * 64, 200, "shop/later"),
        ("d" * 64, 10, "d" * 12),  # the container ended before this router started
        ("", 10, DB),
        ("", 99, "shop/later"),  # weave-npc did not know the new container yet
    ],
)
def test_a_denial_never_names_a_later_owner_of_the_ip(container_id: str, denied_at: float, name: str) -> None:
    names = EndpointNameResolver([], "weave.local.", None)
    for now, letter, pod in ((0, "b", "job"), (100, "c", "later")):
        row = endpoint(letter * 64, DB)
        row["Labels"] = {"io.kubernetes.pod.namespace": "shop", "io.kubernetes.pod.name": pod}
        list(names.update_in_batches([row], now))
    assert names.endpoint_of_denial(ip_address(DB), container_id, denied_at)["Name"] == name


def test_a_smaller_total_is_that_of_a_new_element(store: FlowStore) -> None:
    store.add_counter_deltas({"opened4": {key(WEB, DB): 7}}, 0)
    store.add_counter_deltas({"opened4": {key(WEB, DB): 2}}, 10)
    assert seen(store) == [("web", "b" * 12, 9, 0)]


def test_a_recent_period_is_summed_up_to_the_minute(store: FlowStore) -> None:
    for minute in range(5):
        store.add_counter_deltas({"opened4": {key(WEB, DB): minute + 1}}, minute * 60)
    assert seen(store, now=240, since_s=60) == [("web", "b" * 12, 2, 0)]
    assert seen(store, now=1000, since_s=60) == []


def test_a_udp_flow_is_one_connection_however_many_packets_began_it(store: FlowStore) -> None:
    store.add_counter_deltas({"opened4": {key(WEB, DB, IPPROTO_UDP): 3}}, 0)
    store.add_counter_deltas({"opened4": {key(WEB, DB, IPPROTO_UDP): 5}}, 10)
    assert seen(store) == [("web", "b" * 12, 1, 0)]


@pytest.mark.parametrize(
    ("client", "counts"),
    [(WEB, False), ("10.32.7.7", False), (HOST, True), (OUTSIDE, True)],
    ids=["container", "unknown container", "host", "outside"],
)
def test_the_server_counts_only_clients_that_no_other_host_counts(store: FlowStore, client: str, counts: bool) -> None:
    store.add_counter_deltas({"served4": {key(client, DB): 2}}, 0)
    assert [row[2:] for row in seen(store)] == ([(2, None)] if counts else [])


def test_flooded_packets_are_not_counted(store: FlowStore, ends: EndpointNameResolver) -> None:
    publish(ends, [endpoint("a" * 64, WEB, is_local=False), endpoint("b" * 64, DB)])
    store.add_counter_deltas({"opened4": {key(WEB, DB): 1, key(DB, WEB): 1}, "carried4": {key(WEB, DB): 60}}, 0)
    assert seen(store) == [("b" * 12, "web", 1, 0)]


def test_removed_container_keeps_its_name_after_address_reuse(store: FlowStore, ends: EndpointNameResolver) -> None:
    publish(ends, [endpoint("b" * 64, DB)])
    store.add_counter_deltas({"opened4": {key(WEB, DB): 1}}, 0)
    publish(ends, [endpoint("c" * 64, DB), endpoint("d" * 64, WEB)])
    store.add_counter_deltas({"opened4": {key(WEB, DB): 5}}, 10)
    assert seen(store) == [("web", "c" * 12, 4, 0), ("web", "b" * 12, 1, 0)]
    assert seen(decode_flow_store(encode_flow_store(store), ends)) == seen(store)


def test_an_end_that_becomes_known_later_gets_its_name(store: FlowStore, ends: EndpointNameResolver) -> None:
    late = "10.32.0.3"
    store.add_counter_deltas({"opened4": {key(WEB, late): 1}}, 0)
    publish(ends, [endpoint("a" * 64, WEB), endpoint("e" * 64, late)])
    store.add_counter_deltas({"opened4": {key(WEB, late): 2}}, 10)
    assert seen(store) == [("web", "e" * 12, 2, 0)]


def test_a_container_keeps_its_name_if_its_dns_record_is_removed_before_its_endpoint() -> None:
    records = ["db.weave.local."]
    made, rows = EndpointNameResolver([], "weave.local.", lambda _: records), [endpoint("a" * 64, DB)]
    publish(made, rows)
    records.clear()
    made.invalidate_names(ip_address(DB))
    publish(made, rows)
    publish(made, [])
    assert made.endpoint_at(ip_address(DB))["Name"] == "db"
    publish(made, [endpoint("b" * 64, DB)])
    assert made.endpoint_at(ip_address(DB))["Name"] == "b" * 12


def test_only_changed_endpoints_are_processed_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """An update yields after each batch, and resolves only the names of the endpoints that have changed."""
    asked: list[str] = []

    def names(address: IPAddress) -> list[str]:
        asked.append(str(address))
        return NAMES.get(str(address), [])

    made = EndpointNameResolver([], "weave.local.", names)
    crowd = [endpoint("a" * 64, str(ip_address(0x0A300000 + number))) for number in range(10 * UPDATE_BATCH)]
    assert publish(made, crowd) >= 20
    assert len(asked) == len(crowd)
    asked.clear()
    assert publish(made, crowd) == 0
    publish(made, [*crowd[1:], endpoint("b" * 64, DB)])
    monkeypatch.setitem(NAMES, DB, ["db.weave.local."])
    made.invalidate_names(ip_address(DB))
    made.invalidate_names(ip_address(OUTSIDE))
    publish(made, [*crowd[1:], endpoint("b" * 64, DB)])
    assert set(asked) == {DB}
    assert made.endpoint_at(ip_address(DB))["Name"] == "db"


def test_a_pod_is_named_by_its_namespace_and_name(ends: EndpointNameResolver) -> None:
    publish(ends, [{**endpoint("a" * 64, WEB), "Labels": {POD_NAMESPACE: "shop", POD_NAME: "web-0"}}])
    assert ends.endpoint_at(ip_address(WEB))["Name"] == "shop/web-0"


def test_the_oldest_names_of_removed_containers_are_forgotten(
    ends: EndpointNameResolver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weave.features.flows.endpoints.MAX_REMOVED", 1)
    database = endpoint("b" * 64, DB)
    for endpoints in ([endpoint("a" * 64, WEB), database], [database], []):
        publish(ends, endpoints)
    assert [ends.endpoint_at(ip_address(address))["Name"] for address in (WEB, DB)] == [WEB, "b" * 12]


def test_an_active_flow_loses_its_counts_that_are_older_than_an_hour(store: FlowStore) -> None:
    for now, total in ((0, 5), (3000, 6), (3700, 7)):
        store.add_counter_deltas({"opened4": {key(WEB, DB): total}}, now)
    assert seen(store, now=3700, since_s=7200) == [("web", "b" * 12, 2, 0)]


@pytest.mark.slow
def test_flows_expire_after_an_hour_or_when_the_store_is_full(store: FlowStore) -> None:
    store.add_counter_deltas({"opened4": {key(WEB, DB): 1}}, 0)
    store.add_counter_deltas({"opened4": {key(WEB, DB): 1, key(DB, WEB): 1}}, 3601)
    assert len(store.flows) == 1
    many = {key(WEB, str(ip_address(0x0A300000 + number))): 1 for number in range(MAX_FLOWS)}
    store.add_counter_deltas({"opened4": many}, 3700)
    assert len(store.flows) == MAX_FLOWS
    assert key(DB, WEB) in store.flows
    assert store.truncated_at == {"web": 3700}


def test_a_flow_that_the_kernel_has_missed_marks_its_client(store: FlowStore, ends: EndpointNameResolver) -> None:
    for now in (10, 20):
        store.add_counter_deltas({"missed4": {ip_address(WEB).packed: 7}}, now)
    assert decode_flow_store(encode_flow_store(store), ends).truncated_at == {"web": 10}


def test_each_host_resolves_a_workload_to_its_ips(ends: EndpointNameResolver) -> None:
    publish(ends, [{**endpoint(name * 64, ip), "Labels": {"app": "shop"}} for name, ip in (("a", WEB), ("b", DB))])
    assert [ends.find_workload_ips(word) for word in ("shop", "web", "", "other")] == [{WEB, DB}, None, None, None]


def test_saved_store_resumes_counting(store: FlowStore, ends: EndpointNameResolver) -> None:
    totals = {"opened4": {key(WEB, DB): 3}, "carried4": {key(WEB, DB): 900}, "served4": {key(OUTSIDE, DB): 1}}
    store.add_counter_deltas(totals, 0)
    restored = decode_flow_store(encode_flow_store(store), ends)
    assert seen(restored) == seen(store)
    restored.add_counter_deltas({**totals, "opened4": {key(WEB, DB): 4}}, 60)
    assert seen(restored) == [("web", "b" * 12, 4, 900), (OUTSIDE, "b" * 12, 1, None)]


@pytest.mark.parametrize(
    "text",
    [
        "",
        "[]",
        "{}",
        '{"format": 2}',
        '{"format": 1, "seen": {}, "ends": [], "flows": [["00", 0, 0, 0, 0, []]]}',
        '{"format": 1, "seen": {"opened4": {"x": 1}}, "ends": [], "flows": []}',
        '{"format": 1, "seen": 1, "ends": [["a"]], "flows": []}',
    ],
)
def test_a_file_that_makes_no_sense_is_refused(ends: EndpointNameResolver, text: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        decode_flow_store(text, ends)


def test_cached_bytes_of_both_directions_count_for_their_connection(store: FlowStore) -> None:
    web, db = ip_address(WEB).packed, ip_address(DB).packed
    store.add_counter_deltas({"opened4": {key(WEB, DB): 1}, "carried4": {key(WEB, DB): 100}}, 100.0)
    store.add_flow_cache_bytes(
        {
            (web, db, IPPROTO_TCP, 40000, 80): 20,
            (db, web, IPPROTO_TCP, 80, 40000): 3,
            (db, web, IPPROTO_TCP, 40000, 81): 9,
        },
        100.0,
    )
    assert [row[2:] for row in seen(store)] == [(1, 123)]


def test_a_flow_keeps_the_workload_of_a_compose_container(store: FlowStore, ends: EndpointNameResolver) -> None:
    db = endpoint("e" * 64, DB)
    db["Labels"] = {COMPOSE_PROJECT: "blog", COMPOSE_SERVICE: "db"}
    publish(ends, [endpoint("a" * 64, WEB), db])
    store.add_counter_deltas({"opened4": {key(WEB, DB): 1}}, 0)
    [flow] = decode_flow_store(encode_flow_store(store), ends).reports(0, 60, "h1")
    assert (flow["From"].get("Workload"), flow["To"].get("Workload")) == (None, "blog/db")
