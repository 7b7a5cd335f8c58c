"""Flow history is kept for days, in a file that survives reboots."""

import logging
import time
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest

from weave.api.monitoring.flows import MAX_SINCE_S, FlowEndpointReport
from weave.features.flows import history_file as files
from weave.features.flows.aggregation import FlowStore
from weave.features.flows.endpoints import EndpointNameResolver
from weave.features.flows.history import (
    FORMAT,
    MAX_PAIRS,
    FlowHistory,
    HistoryEntry,
    WatchedWorkload,
    decode_history,
    encode_history,
)
from weave.features.flows.history_file import FlowHistoryFile, history_path
from weave.model.protocols import IPPROTO_TCP

DAY_S = 86400.0


def end(name: str, container: str = "id", address: str = "10.32.0.1") -> FlowEndpointReport:
    return {"Name": name, "Address": address, "NickName": "h1", "ContainerID": container}


DB = end("shop/db-0")


def flow(client: FlowEndpointReport, last: float, port: int = 5432) -> HistoryEntry:
    return HistoryEntry(client, DB, "tcp", port, last)


def names(memory: FlowHistory, now: float, since_s: float = MAX_SINCE_S) -> list[str]:
    return [row["From"]["Name"] for row in memory.historical_flow_reports(now, since_s, "h1", [])]


def test_nightly_flow_stays_in_the_history() -> None:
    memory = FlowHistory([flow(end("backup"), 0), flow(end("web"), 5 * DAY_S)])
    assert names(memory, 6 * DAY_S) == ["backup", "web"]
    assert names(memory, 6 * DAY_S, 3 * DAY_S) == ["web"]
    memory.expire_flows(9 * DAY_S)
    assert names(memory, 9 * DAY_S) == ["web"]


def test_counted_flow_is_not_reported_twice() -> None:
    memory = FlowHistory([flow(end("web"), 0), flow(end("web"), 0, 80)])
    [first, second] = memory.historical_flow_reports(10, 100, "h1", [])
    assert list(memory.historical_flow_reports(10, 100, "h1", [first])) == [second]
    assert (first["Connections"], first["Bytes"], first["SecondsAgo"]) == (0, None, 10)


def test_pods_of_a_workload_are_one_client() -> None:
    jobs = [flow(end(f"shop/clean-2838000{number}-x2x4z", f"id{number}"), number) for number in range(10)]
    assert names(FlowHistory(jobs), 10) == ["shop/clean-28380009-x2x4z"]


@pytest.mark.slow
def test_external_flows_are_evicted_first() -> None:
    external = [flow(end(text, "", text), DAY_S) for text in (f"address {number}" for number in range(MAX_PAIRS))]
    memory = FlowHistory([flow(end("old"), 0), flow(end("web"), 1), *external])
    memory.expire_flows(DAY_S)
    assert len(memory.flows) == MAX_PAIRS
    assert names(memory, DAY_S)[:2] == ["old", "web"]


def test_full_history_fits_into_20_megabytes() -> None:
    client = end("a-long-namespace/a-deployment-with-a-long-name-6d5f7c9b8-x2x4z", "a" * 64, "fd00:1234:5678::ffff")
    assert MAX_PAIRS * max(map(len, encode_history([HistoryEntry(client, client, "tcp", 65535, 2e9)]))) < 20_000_000


def test_history_file_round_trips(tmp_path: Path) -> None:
    flows = [flow(end("web"), 5), flow(end("ü\n", "", "fd00::1"), 6)]
    assert list(decode_history("".join(encode_history(flows)).splitlines())) == flows


@pytest.mark.parametrize("text", ["", "other\n", f"{FORMAT}\n[]\n", f"{FORMAT}\n{{", f"{FORMAT}\n{'[' * 99999}"])
def test_a_file_that_makes_no_sense_is_reported_and_replaced(
    text: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = history_path(tmp_path / "weave.db")
    path.write_text(text)
    memory = FlowHistoryFile(path, "h1")
    memory.load()
    assert "cannot read the flow history" in caplog.text
    memory.save()
    assert path.read_text() == f"{FORMAT}\n"


def test_history_survives_a_reboot(tmp_path: Path) -> None:
    store = FlowStore(EndpointNameResolver([ip_network("10.32.0.0/12")], "weave.local.", None))
    key = (
        ip_address("198.51.100.7").packed + ip_address("10.32.0.2").packed + bytes([IPPROTO_TCP, 0, 0, 0, 0, 80, 0, 0])
    )
    store.add_counter_deltas({"served4": {key: 3}}, time.monotonic())
    before, after = (FlowHistoryFile(tmp_path / "flows", "h1") for _ in range(2))
    before.merge_new_flows(store)
    before.save()
    after.load()
    [found] = after.flow_reports(7 * DAY_S, [])
    assert (found["From"]["Address"], found["To"]["Address"], found["Port"]) == ("198.51.100.7", "10.32.0.2", 80)
    assert after.flow_reports(7 * DAY_S, [found]) == []
    (tmp_path / "flows").unlink()
    after.save()
    assert list(tmp_path.iterdir()) == [], "a restart does not rewrite an unchanged history"


def test_a_host_without_new_connections_writes_nothing(tmp_path: Path) -> None:
    memory = FlowHistoryFile(tmp_path / "flows", "h1")
    memory.save()
    (tmp_path / "flows").unlink()
    memory.save()
    assert list(tmp_path.iterdir()) == []


def test_a_host_without_connections_creates_no_file(tmp_path: Path) -> None:
    memory = FlowHistoryFile(tmp_path / "flows", "h1")
    memory.load()
    memory.save()
    assert list(tmp_path.iterdir()) == []


def test_a_disk_that_is_nearly_full_is_left_to_the_state_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(files, "MIN_FREE_BYTES", 1 << 70)
    memory = FlowHistoryFile(tmp_path / "flows", "h1")
    with caplog.at_level(logging.WARNING):
        memory.save()
        memory.save()
    assert len(caplog.records) == 1
    assert list(tmp_path.iterdir()) == []


def test_projects_with_the_same_aliases_keep_their_own_flows_across_a_restart() -> None:
    flows = [flow({**end("web", name), "Workload": f"{name}/web"}, DAY_S) for name in ("blog", "wiki")]
    assert [*FlowHistory(decode_history(encode_history(flows))).flows.values()] == flows


def peers(count: int) -> list[FlowEndpointReport]:
    return [end(f"peer {number}", "", f"peer {number}") for number in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize("is_inbound", [False, True])
def test_a_busy_neighbour_erases_only_its_own_history(is_inbound: bool) -> None:
    web, torrent = end("web"), end("torrent")
    quiet = [HistoryEntry(web, server, "tcp", 443, 1) for server in peers(500)]
    pairs = [(peer, torrent) if is_inbound else (torrent, peer) for peer in peers(33_000)]
    history = FlowHistory(quiet)
    history.flows |= {entry.key: entry for entry in (HistoryEntry(*pair, "udp", 6881, DAY_S) for pair in pairs)}
    history.expire_flows(DAY_S)
    history = FlowHistory(decode_history(encode_history(history.rows())))
    assert (len(history.flows), names(history, DAY_S).count("web")) == (MAX_PAIRS, 500)
    assert history.list_truncated(0) == {"to torrent" if is_inbound else "torrent"}
    assert history.list_truncated(DAY_S + 1) == set()


@pytest.mark.slow
@pytest.mark.parametrize(("count", "truncated"), [(MAX_PAIRS - 2, set()), (MAX_PAIRS - 1, {"web"})])
def test_a_history_without_quotas_opens_whole(count: int, truncated: set[str]) -> None:
    rows = [HistoryEntry(end("torrent"), peer, "udp", 6881, DAY_S) for peer in peers(count)]
    history = FlowHistory([WatchedWorkload("torrent", DAY_S), flow(end("web"), 1), *rows])
    history.expire_flows(DAY_S)
    assert (len(history.flows), history.list_truncated(0)) == (count + 1, truncated)
