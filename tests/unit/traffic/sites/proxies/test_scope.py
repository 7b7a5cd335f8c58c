"""An internal Traefik in the network `proxy`, and a public proxy in the network `public`."""

from ipaddress import ip_interface
from typing import Any

import pytest

from tests.unit.traffic.sites.builders import member, parse_document, table_of
from weave.api.traffic.sites import ProxyType
from weave.api.traffic.via import FORWARDER_PROJECT
from weave.traffic.sites.proxies.documents import render_caddyfile, render_traefik
from weave.traffic.sites.state import Member, SiteSettings
from weave.traffic.sites.status.probe_targets import describe_proxy
from weave.traffic.sites.status.report import list_sites

PROXIES = dict.fromkeys(("edge/traefik", "ext/web"), ProxyType.TRAEFIK)
DASHBOARD = {"http.routers.api.rule": "Host(`traefik.test`)", "http.routers.api.service": "api@internal"}
LOGIN = {"http.middlewares.login.basicauth.users": "a:hash", "http.routers.inner.middlewares": "login"}
BLOG = {"http.routers.blog.rule": "Host(`blog.test`)"}


def public(number: int, project: str, labels: dict[str, str]) -> Member:
    return member(number, project, labels, addresses=((ip_interface(f"10.32.0.{number}/12"), "public"),))


EXT = public(9, "ext", {})


def public_config(*members: Member) -> Any:
    return parse_document(render_traefik(table_of(EXT, *members, proxies=PROXIES), EXT.memberships, "ext/web"))


def test_a_public_proxy_gets_nothing_of_the_internal_sites() -> None:
    members = member(1, "edge", DASHBOARD), member(2, "inner", LOGIN), member(3, "wiki", {"weave.site": "wiki.test"})
    assert public_config(*members) == {}
    assert "wiki.test" not in render_caddyfile(table_of(*members, proxies=PROXIES), EXT.memberships, ProxyType.CADDY)


@pytest.mark.parametrize("edge", [member(1, "edge", DASHBOARD), public(1, "edge", DASHBOARD)])
def test_a_dashboard_belongs_to_its_own_proxy_in_any_network(edge: Member) -> None:
    table = table_of(edge, EXT, proxies=PROXIES)
    assert b"api@internal" in render_traefik(table, edge.memberships, "edge/traefik").body
    assert "traefik.test" not in str(public_config(edge))
    assert not describe_proxy(table, SiteSettings(PROXIES), EXT, is_outdated=False).sites
    assert list_sites(table, SiteSettings(PROXIES), {}).proxies_by_host_name == {"traefik.test": {edge}}


@pytest.mark.parametrize(("network", "state"), [("", "isolated"), ("proxy", "isolated"), ("public", "up")])
def test_a_public_proxy_serves_a_device_only_with_its_site_network(network: str, state: str) -> None:
    addresses = ((ip_interface("10.32.0.3/12"), network),)
    forwarder = member(3, FORWARDER_PROJECT, {"weave.site": "nas.test"}, addresses=addresses)
    assert ("nas.test" in str(public_config(forwarder))) == (state == "up")
    [site] = list_sites(table_of(EXT, forwarder, proxies=PROXIES), SiteSettings(PROXIES), {}).rows
    assert [backend["State"] for backend in site["Backends"]] == [state]


def test_a_site_can_use_a_middleware_of_another_network() -> None:
    blog = public(3, "blog", BLOG | {"http.routers.blog.middlewares": "login"})
    http = public_config(member(2, "inner", LOGIN), blog)["http"]
    assert (list(http["routers"]), list(http["middlewares"])) == (["blog"], ["login"])


@pytest.mark.parametrize("rule", ["Host(`blog.test`) && PathPrefix(`/admin`)", "PathPrefix(`/administration`)"])
def test_the_paths_of_an_unreachable_login_do_not_fall_to_the_site(rule: str) -> None:
    gate = member(2, "blog", {"http.routers.gate.rule": rule}, service="gate")
    http = public_config(gate, public(3, "blog", BLOG))["http"]
    assert "servers" not in http["services"][http["routers"]["gate"]["service"]]["loadbalancer"]


def allow_list(cidr: str) -> dict[str, str]:
    return {"http.middlewares.lan.ipallowlist.sourcerange": cidr, "http.routers.web.middlewares": "lan"}


@pytest.mark.parametrize("is_owner_running", [True, False])
def test_an_entry_point_gets_the_middleware_of_its_own_proxy(is_owner_running: bool) -> None:
    owner = public(1, "notes", {**allow_list("192.168.0.0/16"), "http.routers.web.rule": "Host(`notes.test`)"})
    proxy = public(9, "ext", {**allow_list("192.168.1.20/32"), "http.routers.web.rule": "Host(`ext.test`)"})
    claims = {"HTTP middleware lan": "notes", "HTTP router web": "notes"}
    table = table_of(*[owner] * is_owner_running, proxy, proxies=PROXIES, claims=claims)
    http = parse_document(render_traefik(table, proxy.memberships, "ext/web"))["http"]
    cidrs = {name: options["ipallowlist"]["sourcerange"] for name, options in http["middlewares"].items()}
    assert cidrs["lan"] == cidrs[http["routers"]["web.ext"]["middlewares"][0]] == ["192.168.1.20/32"]
    if is_owner_running:
        assert cidrs[http["routers"]["web"]["middlewares"][0]] == ["192.168.0.0/16"]
