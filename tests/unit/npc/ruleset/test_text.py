"""Rulesets in the words of nft."""

import socket
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest

from weave.errors import LocalError
from weave.npc.options import parse_options
from weave.npc.policy.model import CidrPeer, Direction, Protocol
from weave.npc.ruleset.blocks import cidr_block_to_ranges, format_address
from weave.npc.ruleset.model import (
    Accept,
    AddressInSetMatch,
    ConnectionSide,
    CountAndDrop,
    HairpinMatch,
    HttpProxyMarkMatch,
    LogAction,
    Match,
    NamedPortMatch,
    NftRule,
    PolicyChain,
    PolicyRuleset,
    PortRangeMatch,
    PortSetMatch,
)
from weave.npc.ruleset.nft_text import render_rule, render_rules, render_ruleset, strip_log_rules
from weave.system.linux.sockets import is_socket_listening

MATCHES: list[tuple[Match, int, str]] = [
    (AddressInSetMatch(ConnectionSide.SOURCE, "s"), 4, "ct original ip saddr @s accept"),
    (AddressInSetMatch(ConnectionSide.DESTINATION, "s"), 6, "ct reply ip6 saddr @s accept"),
    (PortRangeMatch(Protocol.TCP, None), 4, "meta l4proto tcp accept"),
    (PortRangeMatch(Protocol.UDP, (53, 53)), 4, "meta l4proto udp ct reply proto-src 53 accept"),
    (PortRangeMatch(Protocol.SCTP, (1, 9)), 4, "meta l4proto sctp ct reply proto-src 1-9 accept"),
    (PortSetMatch(Protocol.TCP, "p"), 4, "meta l4proto tcp ct reply proto-src @p accept"),
    (NamedPortMatch(Protocol.TCP, "n"), 4, "meta l4proto tcp ct reply ip saddr . ct reply proto-src @n accept"),
    (HairpinMatch(), 4, "ct original ip saddr . ct reply ip saddr @itself4 accept"),
]


@pytest.mark.parametrize(("match", "family", "words"), MATCHES, ids=lambda value: type(value).__name__)
def test_matches_use_the_original_direction_of_the_connection(match: Match, family: int, words: str) -> None:
    assert render_rule(NftRule((match,), Accept()), family) == words


def test_a_rule_for_the_http_proxy_allows_no_untracked_packet() -> None:
    chain = PolicyChain(4, (NftRule((PortRangeMatch(Protocol.TCP, (80, 80)), HttpProxyMarkMatch()), Accept()),))
    assert [*render_rules(chain, has_header_rules=True)] == [render_rule(chain.rules[0], 4)]


def test_a_kernel_without_nflog_gets_no_log_rule_for_invalid_packets() -> None:
    rules = strip_log_rules(PolicyRuleset())
    assert " log " not in render_ruleset(rules, bridge="weave", port_prefix="vethwe", multicast=True)


def test_names_from_outside_cannot_leave_their_comment() -> None:
    text = render_rule(NftRule((), Accept(), 'a" drop; flush ruleset; \n\\'), 4)
    assert text == 'accept comment "a? drop? flush ruleset? ??"'
    assert len(render_rule(NftRule((), Accept(), "x" * 5000), 4)) < 128


def test_denials_are_logged_with_a_rate_limit_and_counted() -> None:
    assert "limit rate" in render_rule(NftRule((), LogAction("tag")), 4)
    assert render_rule(NftRule((), CountAndDrop(Direction.EGRESS)), 4) == "counter name refused-egress drop"


def test_multicast_is_open_or_closed_as_a_whole() -> None:
    opened = render_ruleset(PolicyRuleset(), bridge="weave", port_prefix="vethwe", multicast=True)
    closed = render_ruleset(PolicyRuleset(), bridge="weave", port_prefix="vethwe", multicast=False)
    assert 'ip daddr 224.0.0.0/4 iifname "weave" accept' in opened
    assert 'ip daddr 224.0.0.0/4 iifname "weave" counter name strays drop' in closed
    assert "255.255.255.255" not in closed


@pytest.mark.parametrize(
    ("block", "excepts", "ranges"),
    [
        ("10.0.0.0/8", [], ["10.0.0.0-10.255.255.255"]),
        ("10.0.0.0/30", ["10.0.0.1/32"], ["10.0.0.0", "10.0.0.2-10.0.0.3"]),
        ("10.0.0.0/30", ["10.0.0.2/31", "10.0.0.0/31"], []),
        ("10.0.0.0/30", ["10.0.0.0/8"], []),
        ("10.0.0.0/31", ["10.0.0.4/30", "fd00::/8"], ["10.0.0.0-10.0.0.1"]),
        ("fd00::/127", [], ["fd00::-fd00::1"]),
    ],
)
def test_a_block_is_what_its_exceptions_leave(block: str, excepts: list[str], ranges: list[str]) -> None:
    assert list(cidr_block_to_ranges(CidrPeer(ip_network(block), tuple(map(ip_network, excepts))))) == ranges


def test_the_scope_of_an_address_is_left_out() -> None:
    assert format_address(ip_address('fe80::1%"; drop')) == "fe80::1"


def test_options_come_from_arguments_and_environment() -> None:
    settings = parse_options(["--policy-dir", "/p", "--no-allow-multicast"], {"WEAVE_SOCKET": "/s", "NODE_NAME": "n1"})
    assert (str(settings.policy_dir), str(settings.socket), settings.node_name, settings.allows_multicast) == (
        "/p",
        "/s",
        "n1",
        False,
    )
    assert settings.metrics_address == ("127.0.0.1", 6781)
    assert parse_options(["--metrics-addr", "[::1]:1"], {}).metrics_address == ("::1", 1)
    assert parse_options(["--metrics-addr", "off"], {}).metrics_address is None


def test_minimum_lifetime_comes_from_the_option_or_the_environment() -> None:
    environ = {"WEAVE_NPC_DOMAIN_MIN_LIFETIME": "600"}
    assert parse_options([], {}).domain_min_lifetime_s == 0
    assert parse_options([], environ).domain_min_lifetime_s == 600
    assert parse_options(["--domain-min-lifetime=0"], environ).domain_min_lifetime_s == 0
    assert parse_options(["--domain-min-lifetime=1h"], environ).domain_min_lifetime_s == 3600


@pytest.mark.parametrize("text", ["-1", "8d", "nan", "604801", "9" * 5000], ids=lambda text: text[:8])
def test_invalid_minimum_lifetime_is_refused(text: str) -> None:
    with pytest.raises(LocalError, match=r"--domain-min-lifetime .*(minimum is 0s|maximum is 7d|not a valid duration)"):
        parse_options([f"--domain-min-lifetime={text}"], {})


def test_controller_and_cli_agree_on_the_socket() -> None:
    environ = {"WEAVE_NPC_SOCKET": "/n"}
    assert str(parse_options([], environ).status_socket) == "/n"
    assert str(parse_options(["--status-socket", "/m"], environ).status_socket) == "/m"
    assert str(parse_options([], {}).status_socket) == "/run/weave/npc.sock"


def test_a_running_controller_is_detected_by_its_socket(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "npc.sock"))
        listener.listen()
        assert is_socket_listening(tmp_path / "npc.sock")
    assert not is_socket_listening(tmp_path / "npc.sock")


@pytest.mark.parametrize(
    "words",
    [
        ["--metrics-addr", "x"],
        ["--metrics-addr", "127.0.0.1:99999"],
        ["--log-level", "loud"],
        ["--bridge", "a b"],
        ["--bridge", "x" * 16],
    ],
)
def test_options_that_make_no_sense_are_refused(words: list[str]) -> None:
    with pytest.raises(LocalError):
        parse_options(words, {})


def test_a_kernel_without_reports_gets_the_same_rules_without_them() -> None:
    chain = PolicyChain(4, (NftRule((), LogAction("tag")), NftRule((), CountAndDrop(Direction.EGRESS))))
    assert strip_log_rules(PolicyRuleset(chains={"refuse": chain})).chains == {
        "refuse": PolicyChain(4, (NftRule((), CountAndDrop(Direction.EGRESS)),))
    }
