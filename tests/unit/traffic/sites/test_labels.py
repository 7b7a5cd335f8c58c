"""Labels that Traefik would reject, and the host names of rules. tests/sites compares valid labels with Traefik."""

import pytest

from tests.unit.traffic.sites.builders import member
from weave.traffic.sites.traefik.rules import Rule, RuleError, parse_rule

SECRET = "s3cret"


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("http.routers.a.midlewares", SECRET),
        ("http.routers.a.rule.more", SECRET),
        ("http.routers.a.priority", SECRET),
        ("http.routers.a.priority", "9" * 19),
        ("http.routers.a.rule", f"Host('{SECRET}')"),
        ("http.routers.a.tls.domains.main", SECRET),
        ("http.routers.a.entrypoints[0]", SECRET),
        ("http.routers.a b.rule", SECRET),
        ("http.routers.a", SECRET),
        ("http.models.a.middlewares", SECRET),
        ("http.middlewares.a.basicauth", "true"),
        ("https.routers.a.middlewares", SECRET),
        ("http.middlewares.a.basicauth.users", ""),
        ("http.middlewares.a.basicauth.users", " "),
        ("http.middlewares.a.basicauth.removeheader", SECRET),
        ("http.middlewares.a.basicauth.realm", f"{SECRET}\x7f"),
        ("http.middlewares.a.chain.middlewares", f"{SECRET}\N{BOX DRAWINGS DOUBLE VERTICAL}b"),
        ("http.middlewares.a.retry.initialinterval", "5 seconds"),
        ("http.middlewares.a.retry.initialinterval", "9999999h"),
        ("http.services.a.loadbalancer.server.port", "65536"),
        ("http.services.a.loadbalancer.server.scheme", f"http://{SECRET}/#"),
        ("udp.routers.a.entrypoints", f"dns\n{SECRET}"),
        ("enable", "yes"),
        ("weave.site", f"a.example.com {{\n{SECRET}\n}}"),
        ("weave.site", f"a`{SECRET} 80"),
        ("weave.site", ""),
    ],
)
def test_an_invalid_label_rejects_the_container_and_is_named_without_its_value(key: str, value: str) -> None:
    parsed = member(1, "shop", {key: value})
    assert (parsed.objects, key in parsed.error, SECRET in parsed.error) == ((), True, False)


def test_a_container_needs_a_port() -> None:
    assert "exposes none" in member(1, "shop", {"weave.site": "a.example.com"}, lowest_port=0).error


@pytest.mark.parametrize(
    ("text", "names", "is_confined"),
    [
        ("Host(`A.example.com.`)", "a.example.com", True),
        ('host("a") || (HOST(`b`) && !Path(`/x`))', "a b", True),
        ("Host(`a`) || PathPrefix(`/`)", "a", False),
        ("Host(`a`) && Path(`/x`) || Path(`/y`)", "a", False),
        ("!Host(`a`)", "", False),
        ("Host(`*.example.com`)", "", False),
        ('Host("\\x61")', "", False),
        ("HostSNI(`*`)", "", False),
        ("Header(`X`, `) || Host(`) ", "", False),
    ],
)
def test_a_rule_is_confined_only_if_each_alternative_names_a_host(text: str, names: str, is_confined: bool) -> None:
    assert parse_rule(text) == Rule(frozenset(names.split()), is_confined)


@pytest.mark.parametrize("text", ["", "Host(`a`", "Host(`a`)) || (Path(`/`)", "Host(`a`) // x", "(" * 999, "Host()"])
def test_a_rule_with_a_syntax_error_is_refused(text: str) -> None:
    with pytest.raises(RuleError):
        parse_rule(text)
