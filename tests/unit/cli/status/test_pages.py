"""The pages of `weave status` on a terminal."""

import pytest

from tests.unit.api.fake import UNREACHABLE, report
from weave.api.report import Report
from weave.api.text.status import render_overview, render_status_page
from weave.cli.status.pages import PAGES, render_page
from weave.cli.tables import Cell, Terminal

PLAIN = Terminal(80)


def mesh() -> Report:
    """Return a healthy report of two hosts."""
    state = report()
    state["Router"]["Connections"] = state["Router"]["Connections"][1:]
    return state


def test_the_overview_starts_with_a_verdict_and_one_table() -> None:
    assert render_page(mesh(), None, PLAIN).splitlines()[:5] == [
        "h1: ok, 1 of 1 other host connected, weave 3.0.0",
        "",
        "HOST  ADDRESS   STATE      PATH   RTT  LOSS  CONTAINERS",
        "h1    -         this host  -      -    -     1",
        "h2    10.0.0.9  connected  vxlan  -    -     1",
    ]


@pytest.mark.parametrize(("other", "is_shown"), [("3.0.0", True), ("4.0.0", False), ("", False)])
def test_the_versions_are_shown_only_if_they_differ(other: str, is_shown: bool) -> None:
    state = mesh()
    for peer, version in zip(state["Router"]["Peers"], (other, "4.0.0"), strict=True):
        peer["Release"] = version
    for text in (render_page(state, None, PLAIN), render_overview(state)):
        assert ("Versions: 3.0.0 on h2; 4.0.0 on h1" in text) == ("Versions" in text) == is_shown


def test_a_partitioned_host_is_not_shown_as_healthy() -> None:
    state = mesh()
    state["Router"]["Peers"][0] |= UNREACHABLE
    text = render_page(state, None, PLAIN)
    assert text.startswith("h1: 1 problem, 0 of 1 other host connected")
    assert "unreachable  -" in text
    assert "BROKEN mesh on h1: h2 may be off" in text


def test_the_overview_is_not_ok_while_a_drained_host_is_down() -> None:
    state = mesh()
    state["Router"]["Peers"][0] |= UNREACHABLE
    assert render_page({**state, "Drained": ["h2"]}, None, PLAIN).startswith("h1: 1 host unreachable, 0 of 1")


def test_the_overview_names_the_components_without_their_c_library() -> None:
    assert "Python" not in render_page(mesh(), None, PLAIN)
    assert "slower Python path is in use for: sleeve." in render_page({**mesh(), "SlowPaths": ["sleeve"]}, None, PLAIN)


def test_a_shared_reason_is_printed_once() -> None:
    state = mesh()
    state["Links"] = [{**state["Links"][0], "Reason": "a long reason " * 12, "NickName": name} for name in ("h2", "h3")]
    assert render_page(state, "links", PLAIN).count("vxlan to all hosts: a long reason") == 1


def test_hosts_are_listed_separately_only_if_their_reasons_differ() -> None:
    state = mesh()
    state["Links"] = [
        {
            **state["Links"][0],
            "Mode": "sleeve",
            "NickName": name,
            "Address": f"10.0.0.{number}:6783",
            "Reason": f"{first}10.0.0.{number} is not trusted; no module",
        }
        for number, name, first in ((2, "h2", ""), (3, "h3", "it starts; "), (4, "h4", ""))
    ]
    found = [line for line in render_page(state, "links", PLAIN).splitlines() if line.startswith("sleeve to")]
    assert found == ["sleeve to all hosts: its address is not trusted; no module", "sleeve to h3: it starts"]


@pytest.mark.parametrize(
    ("modes", "has_password", "line"),
    [
        (("sleeve", "vxlan+wireguard"), True, "encrypted: yes"),
        (("sleeve", "vxlan"), True, "encrypted: yes, but not to h3"),
        (("vxlan", "vxlan"), True, "encrypted: no"),
        (("sleeve", "none"), False, "encrypted: no"),
        (("none", "none"), True, ""),
    ],
)
def test_the_overview_shows_whether_packets_are_encrypted(
    modes: tuple[str, str], has_password: bool, line: str
) -> None:
    state = mesh()
    state["Router"]["Encryption"] = has_password
    state["Links"] = [
        {**state["Links"][0], "Mode": mode, "NickName": name} for mode, name in zip(modes, ("h2", "h3"), strict=True)
    ]
    found = [text for text in render_page(state, None, PLAIN).splitlines() if text.startswith("encrypted")]
    assert found == ([line] if line else [])


@pytest.mark.parametrize("part", [None, *PAGES])
def test_every_page_fits_80_columns(part: str | None) -> None:
    state = mesh()
    for row in state["Endpoints"]:
        row["Addresses"].append("fd00:32::1234:5678:9abc:def0/64")
    state["Links"][0]["Reason"] = "because of this and that " * 10
    lines = render_page(state, part, PLAIN).splitlines()
    assert lines
    assert max(map(len, lines)) <= 80


def test_colours_are_used_only_when_enabled() -> None:
    rows = [(Cell("down", "bad"), "x")]
    assert Terminal(80, supports_colour=True).render_table(("A", "B"), rows)[1] == "\x1b[31mdown\x1b[0m  x"
    assert Terminal(80).render_table(("A", "B"), rows)[1] == "down  x"


def test_a_column_without_values_is_left_out() -> None:
    assert PLAIN.render_table(("A", "B", "C"), [("1", "", "3")]) == ["A  C", "1  3"]


def test_the_overview_explains_a_link_mode_only_if_the_link_is_degraded() -> None:
    state = mesh()
    state["Links"][0] |= {"Mode": "sleeve", "Reason": "a password is set"}
    assert "a password is set" not in render_page(state, None, PLAIN)
    assert "sleeve to h2: a password is set" in render_page(state, "links", PLAIN)
    state["Links"][0] |= {"Reason": "the sleeve is starting", "Codes": ["sleeve-starting"]}
    assert "sleeve to h2: the sleeve is starting" in render_page(state, None, PLAIN)


def test_connections_to_other_clusters_are_listed_with_their_cluster() -> None:
    state = mesh()
    state["Router"]["ClusterConnections"] = [
        {**state["Router"]["Connections"][0], "NickName": "e1", "Attrs": {"cluster": "east"}}
    ]
    assert "e1 (east)" in render_page(state, "connections", PLAIN)
    assert "(e1) cluster=east" in render_status_page(state, "connections")
