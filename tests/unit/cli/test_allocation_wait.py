"""A slow address allocation is explained to the user."""

import threading
from copy import deepcopy

import pytest

from tests.unit.api.fake import report
from weave.api.client import Client
from weave.api.report import PaxosReport, Report
from weave.cli import allocation_wait
from weave.errors import LocalError
from weave.ipam.status import SYNCING

CODES = {"ready": "ready", "awaiting consensus": "awaiting-consensus", SYNCING: "syncing"}


def waits(status: str, known: int | None) -> Report:
    one = deepcopy(report())
    assert one["IPAM"] is not None
    one["IPAM"].update(Status=status, Code=CODES.get(status, "waiting"))
    one["IPAM"]["Paxos"] = None if known is None else PaxosReport(Elector=True, KnownNodes=known, Quorum=2, Expected=3)
    return one


@pytest.mark.parametrize(
    ("status", "known", "reason"),
    [
        ("ready", None, ""),
        ("awaiting consensus", 1, "2 of the 3 initial hosts must be connected, 1 is"),
        ("awaiting consensus", 0, "2 of the 3 initial hosts must be connected, 0 are"),
        ("awaiting consensus", 2, "the initial hosts are dividing the range"),
        ("waiting for IP(s) to become available", None, "waiting for IP(s) to become available"),
        (SYNCING, None, SYNCING),
    ],
)
def test_the_reason_follows_from_the_report(status: str, known: int | None, reason: str) -> None:
    assert allocation_wait.ipam_not_ready_reason(waits(status, known)) == reason


def test_a_full_subnet_is_named() -> None:
    full = waits("waiting for IP(s) to become available", None)
    assert full["IPAM"] is not None
    full["IPAM"]["PendingSubnets"] = ["10.32.0.0/12"]
    full["IPAM"]["Owners"] = [owner for owner in full["IPAM"]["Owners"] if owner["Reachable"]]
    assert allocation_wait.ipam_not_ready_reason(full).startswith(
        "10.32.0.0/12 is full: 1 container is waiting for an address;"
    )


class SlowRouter(Client):
    """A router that waits for other hosts."""

    def report(self) -> Report:
        return waits("awaiting consensus", 1)


def test_a_request_that_takes_long_is_explained_once(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    echoed = threading.Event()
    echo = allocation_wait.click.echo

    def record(text: str, *, err: bool) -> None:
        echo(text, err=err)
        echoed.set()

    monkeypatch.setattr(allocation_wait, "EXPLAIN_AFTER_S", 0.0)
    monkeypatch.setattr(allocation_wait.click, "echo", record)
    with allocation_wait.explain_allocation_delay(SlowRouter()):
        assert echoed.wait(10)
    assert capsys.readouterr().err == (
        "weave: waiting for an address: 2 of the 3 initial hosts must be connected, 1 is\n"
    )


def test_a_quick_or_failing_request_is_not_explained(capsys: pytest.CaptureFixture[str]) -> None:
    with allocation_wait.explain_allocation_delay(SlowRouter()):
        pass
    with pytest.raises(LocalError), allocation_wait.explain_allocation_delay(SlowRouter()):
        raise LocalError("no")
    assert capsys.readouterr().err == ""


def test_a_subnet_is_not_called_full_while_a_space_request_is_unanswered() -> None:
    waiting = waits("waiting for IP(s) to become available", None)
    assert waiting["IPAM"] is not None
    waiting["IPAM"]["PendingSubnets"], waiting["IPAM"]["AwaitedPeers"] = ["10.32.0.0/12"], ["h2"]
    waiting["IPAM"]["Owners"] = [owner for owner in waiting["IPAM"]["Owners"] if owner["Reachable"]]
    assert allocation_wait.ipam_not_ready_reason(waiting).startswith("this host has requested address space from h2")
