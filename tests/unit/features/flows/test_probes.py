"""A denial counts as a probe of `weave check` unless the log of the client's router refutes that."""

from pathlib import Path
from typing import Any

import pytest
import trio

from weave.api.diagnosis.findings import ContainerRef
from weave.api.monitoring.flows import merge_flows
from weave.api.text.flows import render_flows
from weave.features.flows.probe_store import StoredProbeLog
from weave.features.flows.probes import (
    LOG_START,
    MAX_LOGGED_PROBES,
    MAX_PROBES,
    AgedProbe,
    Probe,
    ProbeLog,
    any_destination_of,
    mark_probes,
)

WEB = {"Name": "web", "Address": "10.32.0.1", "NickName": "h1", "ContainerID": "c1"}
DB = {"Name": "db", "Address": "10.40.0.1", "NickName": "h2", "ContainerID": "c2"}
LAN_HOST = {"Name": "192.0.2.1", "Address": "192.0.2.1", "NickName": "", "ContainerID": ""}
SENT = Probe("tcp", 40_000, DB["Address"], 5432)
BEFORE_DNAT = Probe("tcp", 40_000, any_destination_of(ContainerRef("c1", "web")), 8080)
FROM_HOST = Probe("tcp", 40_000, "", 8080)


def denial(**changes: object) -> Any:
    flow = {"From": WEB, "To": DB, "Protocol": "tcp", "Port": 5432, "Connections": 1, "Bytes": None, "SecondsAgo": 10}
    return {**flow, "Verdict": "denied", "Policy": "db (ingress)", "Host": "h2", **changes}


def mark(flows: list[Any], *probes: AgedProbe, logged_s: float | None = 1000) -> list[Any]:
    logs = {} if logged_s is None else {"h1": [(LOG_START, logged_s), *probes]}
    return mark_probes(flows, logs)


@pytest.mark.parametrize(
    ("changes", "probe"),
    [
        ({}, SENT),
        ({}, BEFORE_DNAT),
        ({"From": LAN_HOST}, BEFORE_DNAT),
        ({"From": LAN_HOST}, FROM_HOST),
        ({"Protocol": "icmpv6", "Port": 0}, Probe("icmp", 40_000, DB["Address"], 0)),
    ],
)
def test_a_confirmed_probe_is_marked(changes: dict[str, object], probe: Probe) -> None:
    assert mark([denial(ProbeID=40_000, **changes)], (probe, 11)) == [denial(Probe=True, **changes)]


@pytest.mark.parametrize(
    "sent",
    [
        (SENT._replace(probe_id=40_001), 11),
        (SENT._replace(protocol="udp"), 11),
        (SENT._replace(port=22), 11),
        (SENT._replace(destination="10.40.0.2"), 11),
        (FROM_HOST, 11),
        (BEFORE_DNAT._replace(destination=any_destination_of(ContainerRef("c3", "other"))), 11),
        (SENT, 60),
    ],
)
def test_a_container_cannot_disguise_its_traffic_as_a_probe(sent: AgedProbe) -> None:
    assert mark([denial(ProbeID=40_000)], sent) == [denial()]


def test_probes_and_real_denials_of_one_flow_are_two_rows() -> None:
    flows = [denial(Connections=5, SecondsAgo=30), *(denial(ProbeID=port) for port in (40_000, 40_001, 50_000))]
    marked = mark(flows, (SENT, 11), (SENT._replace(probe_id=40_001), 11))
    assert marked == [denial(Connections=2, Probe=True), denial(Connections=6)]
    _, probes, real = render_flows(merge_flows(marked, {}, 0)).splitlines()
    assert probes.endswith("denied by db (ingress); probe of weave check")
    assert real.endswith("denied by db (ingress)")


def test_the_log_has_the_latest_unanswered_probes() -> None:
    log = ProbeLog()
    for number in range(2 * MAX_LOGGED_PROBES):
        log.add(SENT._replace(probe_id=number), 0)
    assert len(log.list_recent(100, 300)) == MAX_PROBES
    log.add(FROM_HOST, 90)
    log.add(SENT, 90)
    log.discard(FROM_HOST)
    assert log.list_recent(100, 30) == [
        (SENT._replace(probe_id=2 * MAX_LOGGED_PROBES - MAX_PROBES + 1), 100),
        (SENT, 10),
    ]


@pytest.mark.parametrize("logged_s", [None, 5], ids=["the router is down", "its host has rebooted"])
def test_a_claim_that_no_log_covers_is_no_traffic(logged_s: float | None) -> None:
    assert mark([denial(ProbeID=40_000), denial()], logged_s=logged_s) == [denial(Probe=True), denial()]


def test_the_log_survives_a_restart(tmp_path: Path) -> None:
    async def send() -> None:
        log = StoredProbeLog(tmp_path / "weave.sock")
        for probe in (SENT, FROM_HOST):
            log.add(probe, trio.current_time())
        log.discard(FROM_HOST)

    async def restart() -> list[AgedProbe]:
        return StoredProbeLog(tmp_path / "weave.sock").list_recent(trio.current_time(), 300)

    trio.run(send)
    assert [(probe, -0.1 < age_s < 60) for probe, age_s in trio.run(restart)] == [(LOG_START, True), (SENT, True)]
