"""Flows list the names that their client has resolved, in the counters, the history and the messages."""

import time
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest

from tests.unit.features.flows.counters import DB, OUTSIDE, WEB, endpoint, key, publish
from weave.api.monitoring.flows import MAX_SINCE_S, FlowQuery, FlowReport
from weave.dns.limits import MAX_RESOLVED_IPS
from weave.dns.resolved_names import ResolvedIp
from weave.features.flows.aggregation import FlowStore
from weave.features.flows.collector import _parse_denied_flow
from weave.features.flows.dns_names import MAX_REMOVED_IPS
from weave.features.flows.endpoints import EndpointNameResolver
from weave.features.flows.history import MAX_NAMES_PER_CLIENT, FlowHistory, decode_history, encode_history
from weave.features.flows.history_file import FlowHistoryFile
from weave.features.flows.messages import decode_flows, decode_watched_seconds, encode_flows
from weave.features.flows.snapshot import decode_flow_store, encode_flow_store
from weave.wire import WireError, expect_map, pack, unpack


class Host:
    def __init__(self) -> None:
        self.endpoints = EndpointNameResolver([ip_network("10.32.0.0/12")], "weave.local.", None)
        publish(self.endpoints, [endpoint("web", WEB), endpoint("db", DB)])
        self.store = FlowStore(self.endpoints)

    def resolve(self, container: str, name: str, address: str = OUTSIDE) -> None:
        self.endpoints.dns_names.add([ResolvedIp(container, ip_address(address).packed, (name,))])

    def poll(self, now: float, *connections: tuple[str, str]) -> list[FlowReport]:
        self.store.add_counter_deltas({"opened4": {key(*pair): 1 for pair in connections}}, now)
        return self.store.reports(now, 3600, "h1")

    def history(self) -> FlowHistory:
        history = FlowHistory()
        history.merge_flows(self.store.flows.values(), 0, 0)
        history.expire_flows(100)
        return history


def servers(flows) -> list[tuple[str, str]]:
    return [(flow["From"]["Name"], flow["To"]["Name"]) for flow in flows]


def cdn_ip(number: int) -> str:
    return str(ip_address("198.18.0.0") + number)


@pytest.fixture
def host() -> Host:
    return Host()


def test_a_flow_has_only_the_names_of_its_own_client(host: Host) -> None:
    host.resolve("web", "api.example")
    assert servers(host.poll(1, (WEB, OUTSIDE), (DB, OUTSIDE))) == [("web", "api.example"), ("db", OUTSIDE)]


def test_a_reply_cannot_rename_a_container(host: Host) -> None:
    host.resolve("web", "api.example", DB)
    assert servers(host.poll(1, (WEB, DB))) == [("web", "db")]


def test_a_flow_lists_the_four_latest_names_and_matches_each(host: Host) -> None:
    for letter in "ebdac":
        host.resolve("web", f"{letter}.example")
    [flow] = host.poll(1, (WEB, OUTSIDE))
    assert flow["DNSNames"] == ["a.example", "b.example", "c.example", "d.example"]
    matches = [FlowQuery(destination=word).matches(flow) for word in ("D.example.", OUTSIDE, "e.example")]
    assert matches == [True, True, False]


def test_a_name_may_arrive_after_its_connection_but_does_not_rename_an_idle_flow(host: Host) -> None:
    host.poll(100, (WEB, OUTSIDE))
    host.resolve("web", "late.example")
    for now in (115, 130):
        host.poll(now, (WEB, OUTSIDE))
    host.resolve("web", "unused.example")
    assert host.poll(145, (WEB, OUTSIDE))[0]["DNSNames"] == ["late.example"]


def test_a_denied_flow_has_names(host: Host) -> None:
    host.resolve("web", "api.example")
    row = {"source": WEB, "destination": OUTSIDE, "protocol": "tcp", "port": 80, "connections": 1, "seconds_ago": 0}
    flow = _parse_denied_flow({**row, "policy": "shop/label:web", "direction": "egress"}, host.endpoints, "h1")
    assert flow["DNSNames"] == ["api.example"]


def test_a_flood_evicts_only_the_names_of_its_container(host: Host) -> None:
    for container in ("web", "db"):
        host.resolve(container, "api.example")
    for number in range(MAX_RESOLVED_IPS):
        host.resolve("web", "flood.example", cdn_ip(number))
    assert servers(host.poll(1, (WEB, OUTSIDE), (DB, OUTSIDE))) == [("web", OUTSIDE), ("db", "api.example")]


def test_only_the_names_of_the_oldest_removed_containers_are_evicted(host: Host) -> None:
    jobs = [f"job{number}" for number in range(MAX_REMOVED_IPS + 1)]
    for container in ("web", *jobs):
        host.resolve(container, "api.example")
    host.endpoints.evict_removed_dns_names()
    client, server = (host.endpoints.endpoint_at(ip_address(address)) for address in (WEB, OUTSIDE))
    kept = [bool(host.endpoints.dns_names.find({**client, "ContainerID": name}, server)) for name in ("web", *jobs[:2])]
    assert kept == [True, False, True]


def test_names_survive_in_the_snapshot(host: Host) -> None:
    host.resolve("web", "api.example")
    flows = host.poll(1, (DB, OUTSIDE), (WEB, OUTSIDE))
    assert decode_flow_store(encode_flow_store(host.store), Host().endpoints).reports(1, 3600, "h1") == flows


def test_the_ips_of_a_cdn_are_one_entry_in_the_history_file(host: Host) -> None:
    for number in range(50):
        host.resolve("web", "cdn.example", cdn_ip(number))
    counted = host.poll(1, *((WEB, cdn_ip(number)) for number in range(50)))
    history = FlowHistory(decode_history(encode_history(host.history().rows())))
    [flow] = history.historical_flow_reports(100, MAX_SINCE_S, "h1", [])
    assert (flow["DNSNames"], flow["To"]["Address"]) == (["cdn.example"], cdn_ip(49))
    assert list(history.historical_flow_reports(100, MAX_SINCE_S, "h1", counted[:1])) == []


def test_a_late_name_replaces_the_ip_in_the_history(host: Host) -> None:
    host.poll(1, (WEB, OUTSIDE))
    history = host.history()
    host.resolve("web", "api.example")
    host.poll(2, (WEB, OUTSIDE))
    history.merge_flows(host.store.flows.values(), 0, 0)
    assert servers(history.historical_flow_reports(100, MAX_SINCE_S, "h1", [])) == [("web", "api.example")]


def test_a_flood_evicts_only_the_history_of_its_client(host: Host) -> None:
    host.resolve("db", "api.example")
    host.poll(1, (DB, OUTSIDE))
    addresses = [cdn_ip(number) for number in range(MAX_NAMES_PER_CLIENT // 2)]
    for address in addresses:
        for letter in "abc":
            host.resolve("web", f"{letter}.{address}.example", address)
    host.poll(2, *((WEB, address) for address in addresses))
    clients = [entry.client["Name"] for entry in host.history().flows.values()]
    assert (clients.count("db"), clients.count("web")) == (1, MAX_NAMES_PER_CLIENT)


def test_the_start_of_a_recording_survives_a_reboot(host: Host, tmp_path: Path, monkeypatch) -> None:
    [flow] = host.poll(time.monotonic(), (WEB, DB))
    before, after = (FlowHistoryFile(tmp_path / "flows", "h1") for _ in range(2))
    monkeypatch.setattr(time, "time", lambda: 1_000_000.0)
    before.start_watching(host.store)
    before.merge_new_flows(host.store)
    before.save()
    monkeypatch.setattr(time, "time", lambda: 1_007_200.0)
    after.load()
    after.start_watching(host.store)
    assert [after.watched_seconds(end) for end in (flow["From"], flow["To"])] == [7200, 7200]


def test_names_and_times_travel_in_keys_that_older_versions_skip(host: Host) -> None:
    host.resolve("web", "api.example")
    flows = host.poll(1, (WEB, OUTSIDE))
    body = expect_map(unpack(pack(encode_flows(flows, "", watched_s={"web": 60, "other": 5}))), "an answer")
    assert (decode_flows(body, "h1")[0], list(decode_watched_seconds(body))) == (flows, [("web", 60)])
    older = {name: value for name, value in body.items() if name not in ("d", "t")}
    assert (servers(decode_flows(older, "h1")[0]), list(decode_watched_seconds(older))) == (servers(flows), [])
    with pytest.raises(WireError):
        decode_flows({**body, "d": [[1, ["api.example"]]]}, "h1")
