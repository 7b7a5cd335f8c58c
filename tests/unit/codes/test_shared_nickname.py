"""The result of a check does not depend on whether two hosts share a nickname (see `simulated_hosts`)."""

from collections.abc import Sequence
from typing import Any

import pytest

from tests.unit.codes.simulated_hosts import (
    H1,
    H2,
    VIP,
    Change,
    egress_ip,
    everywhere,
    h1,
    h2,
    run_check,
    run_evaluation,
    service,
)
from tests.unit.codes.test_ingress import NOT_FORWARDED, ports
from weave.api.diagnosis.check import CheckReport, HopKind
from weave.api.diagnosis.findings import Scope, Subject
from weave.api.diagnosis.subjects import subject_of
from weave.api.errors import NotFound
from weave.diagnosis.facts import DiskFacts
from weave.model.names import disambiguate_nicknames

UNIQUE = {host.name: f"pi ({host.peer})" for host in (H1, H2)}
LOST_IN_TUNNEL = everywhere(probe_outcomes={"tcp": "", "icmp": ""}), h2(captured=dict.fromkeys(HopKind, (0, 0)))


def rename(row: Any) -> None:
    """Call both hosts `pi`, as a router reports them."""
    for key, value in row.items() if isinstance(row, dict) else enumerate(row):
        if isinstance(value, dict | list):
            rename(value)
        elif isinstance(value, str) and value in UNIQUE:
            has_peer_name = isinstance(row, dict) and ("Peer" in row or "Name" in row)
            row[key] = "pi" if has_peer_name else UNIQUE[value]


SHARED = everywhere(edit_report=rename)


def summarise(report: CheckReport) -> list[tuple[str, str, str]]:
    rows = (row for row in report["Findings"] if row["Code"] != "nickname-duplicate")
    return [(row["Code"], row["State"], UNIQUE.get(row["Host"], row["Host"])) for row in rows]


@pytest.mark.parametrize(
    ("command", "changes", "codes"),
    [
        ("c1 c2 80", LOST_IN_TUNNEL, ["probes-lost-in-tunnel"]),
        (f"lan {VIP} 80", [service(vip_owner="h1")], []),
        (f"lan {H1.underlay_ip} 80", [ports(80), *NOT_FORWARDED], ["published-port-dead"]),
        ("", [egress_ip("h2"), h1(probe_outcomes={"tcp": ""})], ["egress-probes-lost"]),
    ],
)
def test_a_shared_nickname_changes_no_finding(command: str, changes: Sequence[Change], codes: list[str]) -> None:
    expected = summarise(run_check(command, *changes))
    assert [code for code, *_ in expected] == codes
    editors = [change.readings["edit_report"] for change in changes if "edit_report" in change.readings]
    renamed = (
        everywhere(edit_report=rename),
        h1(edit_report=lambda report: [edit(report) for edit in (*editors, rename)]),
    )
    assert summarise(run_check(command, *changes, *renamed)) == expected


def test_each_host_gets_its_own_incident() -> None:
    full = everywhere(read_disk_facts=DiskFacts("/var/lib/weave", 0, False))
    subjects = {subject_of(error) for error in run_evaluation(full, SHARED).errors}
    assert subjects == {Subject(Scope.HOST, H1.peer), Subject(Scope.HOST, H2.peer)}


def test_a_shared_nickname_selects_no_host() -> None:
    with pytest.RaisesGroup(pytest.RaisesExc(NotFound, match=f"use a peer name: {H1.peer}, {H2.peer}")):
        run_check("pi c2 80", SHARED)


@pytest.mark.parametrize(
    ("reachable", "expected"),
    [("abc", ["pi (a)", "pi (b)", "c"]), ("ac", ["pi", "pi (b)", "c"]), ("c", ["pi (a)", "pi (b)", "c"])],
)
def test_only_the_single_reachable_host_keeps_a_shared_nickname(reachable: str, expected: list[str]) -> None:
    assert [*disambiguate_nicknames({"a": "pi", "b": "pi", "c": ""}, set(reachable)).values()] == expected
