"""The words and shapes of `weave status`."""

from collections.abc import Callable

import pytest

from tests.unit.api.fake import ME, UNREACHABLE, YOU, add_warning, report
from tests.unit.api.reports import GOLDEN, OVERVIEW
from weave.api.diagnosis.findings import Finding
from weave.api.report import Report
from weave.api.text.ids import short_id
from weave.api.text.status import PARTS, render_overview, render_status_page


def test_overview() -> None:
    assert render_overview(report()) == OVERVIEW


def test_overview_leaves_out_what_is_off() -> None:
    text = render_overview(report(IPAM=None, DNS=None))
    assert [line for line in text.splitlines() if "Service" in line] == [
        "        Service: router",
        "        Service: bridge",
    ]


@pytest.mark.parametrize("name", PARTS)
def test_part(name: str) -> None:
    assert render_status_page(report(), name) == GOLDEN[name]


def turned(given: Report) -> Report:
    """Return the same report with all its lists the other way round."""

    def turn(value: object) -> object:
        match value:
            case dict():
                return {key: turn(inner) for key, inner in reversed(value.items())}
            case list():
                return [turn(item) for item in reversed(value)]
            case _:
                return value

    return turn(given)  # type: ignore[return-value]


@pytest.mark.parametrize("name", [name for name in PARTS if name != "endpoints"])
def test_order_of_the_report_does_not_show(name: str) -> None:
    assert render_status_page(turned(report()), name) == GOLDEN[name]


def test_peers_without_connections() -> None:
    one = report()
    one["Router"]["Peers"] = [{**one["Router"]["Peers"][1], **UNREACHABLE, "Connections": []}]
    one["Router"]["Connections"] = []
    assert render_status_page(one, "peers") == f"{ME}(h1) - unreachable!\n"
    assert "    Connections: 0\n          Peers: 1\n" in render_overview(one)


def test_addresses_of_ipv6_widen_their_column() -> None:
    one = report()
    one["Router"]["Connections"][0]["Address"] = "[2001:db8:aaaa:bbbb:cccc:dddd:eeee:ffff]:6783"
    first, second = render_status_page(one, "connections").splitlines()
    assert first.index("established") == second.index("failed") == 49


@pytest.mark.parametrize(("is_encrypted", "word"), [(True, "encrypted"), (False, "unencrypted"), (None, "-")])
def test_a_connection_shows_the_transport_of_container_traffic(is_encrypted: bool | None, word: str) -> None:
    one = report()
    up = next(connection for connection in one["Router"]["Connections"] if connection["Name"] is not None)
    up["Attrs"] = {"mode": "vxlan", **({} if is_encrypted is None else {"encrypted": is_encrypted})}
    first, _ = render_status_page(one, "connections").splitlines()
    assert first.split()[3] == word
    assert first.index("vxlan") == 49


def change_encryption(one: Report) -> None:
    one["Router"]["Encryption"] = False


def change_warnings(one: Report) -> None:
    add_warning(one, Finding("clock-late", "router", "clock is late", "look at it"))


def change_states(one: Report) -> None:
    for connection, state in zip(one["Router"]["Connections"], ["waiting", "odd"], strict=True):
        connection["State"] = state


def change_ipam(one: Report) -> None:
    assert one["IPAM"] is not None
    one["IPAM"].update(Status="awaiting consensus (quorum: 2, known: 1)", Code="awaiting-consensus")


@pytest.mark.parametrize(
    ("change", "line"),
    [
        (change_encryption, "     Encryption: disabled (no password: everyone who can connect may join)\n"),
        (change_warnings, "\n        WARNING: clock is late; look at it [clock-late]\n"),
        (change_states, "    Connections: 2 (1 waiting, 1 odd)\n"),
        (change_ipam, "         Status: awaiting consensus (quorum: 2, known: 1)\n"),
    ],
)
def test_overview_text(change: Callable[[Report], None], line: str) -> None:
    one = report()
    change(one)
    assert line in render_overview(one)


def test_ipam_shows_pending_requests_and_conflicts() -> None:
    one = report()
    assert one["IPAM"] is not None
    one["IPAM"]["PendingAllocates"] = ["c2 10.32.0.0/12", "c1 10.32.0.0/12"]
    one["IPAM"]["PendingClaims"] = [{"Ident": "c3", "CIDR": "10.40.0.1/12"}]
    one["IPAM"]["Conflicts"] = [f"10.40.0.0 is ours and {YOU}'s"]
    assert render_status_page(one, "ipam").splitlines()[2:] == [
        "waiting for an address: c1 10.32.0.0/12",
        "waiting for an address: c2 10.32.0.0/12",
        "waiting to claim: c3 10.40.0.1/12",
        f"conflict: 10.40.0.0 is ours and {YOU}'s",
    ]


@pytest.mark.parametrize(
    ("code", "status", "has_vote", "line"),
    [
        ("idle", "idle", True, ["status: idle (quorum: 2, known: 1)"]),
        ("idle", "idle", False, ["status: idle"]),
        (
            "awaiting-consensus",
            "awaiting consensus (quorum: 2, known: 1)",
            True,
            ["status: awaiting consensus (quorum: 2, known: 1)"],
        ),
        ("ready", "ready", False, []),
        ("conflict", "conflict: h2 runs another ring", False, ["status: conflict: h2 runs another ring"]),
    ],
)
def test_ipam_shows_what_an_uninitialised_ring_waits_for(
    code: str, status: str, has_vote: bool, line: list[str]
) -> None:
    """`weave prime` points here."""
    one = report()
    assert one["IPAM"] is not None
    one["IPAM"].update(
        Code=code,
        Status=status,
        Owners=[],
        Paxos={"Elector": True, "KnownNodes": 1, "Quorum": 2, "Expected": 3} if has_vote else None,
    )
    assert render_status_page(one, "ipam").splitlines() == line
    one["IPAM"]["Conflicts"] = ["h2 runs another ring"]
    assert render_status_page(one, "ipam").splitlines()[-1] == "conflict: h2 runs another ring"
    assert render_status_page(one, "ipam").count("another ring") == 1


def test_ipam_distinguishes_two_rings() -> None:
    one = report()
    assert one["IPAM"] is not None
    one["IPAM6"] = {**one["IPAM"], "Range": "fd00:32::/64"}
    lines = render_status_page(one, "ipam").splitlines()
    assert (lines[0], lines[3]) == ("10.32.0.0/12:", "fd00:32::/64:")


@pytest.mark.parametrize(
    ("container", "short"),
    [("c0ffee" * 8, "c0ffeec0ffee"), ("lab-h1-a-long-name", "lab-h1-a-long-name"), ("weave:expose", "weave:expose")],
)
def test_short_id_cuts_only_ids_of_runtimes(container: str, short: str) -> None:
    assert short_id(container) == short
