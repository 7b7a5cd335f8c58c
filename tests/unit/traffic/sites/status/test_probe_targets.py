"""The sites that `weave check` requests from a proxy."""

import pytest

from tests.unit.traffic.sites.builders import SETTINGS, member, table_of
from weave.traffic.sites.status.probe_targets import describe_proxy


@pytest.mark.parametrize(
    ("labels", "prefixes"),
    [
        ({"weave.site": "a.test"}, ["/"]),
        ({"http.routers.a.rule": "Host(`a.test`) || Host(`b.test`) && PathPrefix(`/api`)"}, ["/", "/api"]),
        ({"http.routers.a.rule": "Host(`a.test`) && (PathPrefix(`/api`) || Path(`/b`))"}, ["/api"]),
        ({"http.routers.a.rule": "Host(`a.test`) && PathPrefix(`/api`) && !Path(`/api`)"}, [""]),
        ({"http.routers.a.rule": "Host(`a.test`) && PathPrefix(`/api`) && Method(`POST`)"}, [""]),
        ({"http.routers.a.rule": "Host(`a.test`) && !PathPrefix(`/api`)"}, [""]),
        ({"http.routers.a.rule": "Host(`a.test`)", "http.routers.b.rule": "Host(`a.test`) && Path(`/b`)"}, ["/"]),
        ({"http.routers.a.rule": "Host(`a.test`) && ClientIP(`192.0.2.0/24`)"}, [""]),
        ({"http.routers.a.rule": "Host(`a.test`)", "http.routers.a.tls": "true"}, ["/"]),
        ({"http.routers.a.rule": "Host(`a.test`)", "http.routers.a.service": "nas@file"}, []),
        ({"tcp.routers.a.rule": "HostSNI(`a.test`)"}, []),
        ({"http.middlewares.a.compress": "true"}, []),
    ],
)
def test_each_host_name_of_an_http_router_is_requested_once(labels: dict[str, str], prefixes: list[str]) -> None:
    proxy = member(1, "edge", {})
    described = describe_proxy(table_of(proxy, member(2, "shop", labels)), SETTINGS, proxy, is_outdated=False)
    assert [site.routed_prefix for site in described.sites] == prefixes


@pytest.mark.parametrize(
    ("service", "is_compared"),
    [({"http.services.all.loadbalancer.server.port": "80"}, True), ({"http.routers.all.service": "nas@file"}, False)],
)
def test_a_catch_all_router_is_requested_only_inside_the_network(service: dict[str, str], is_compared: bool) -> None:
    proxy, site = member(1, "edge", {}), member(2, "shop", {"http.routers.a.rule": "Host(`a.test`)"})
    catch_all = member(3, "shop", {"http.routers.all.rule": "HostRegexp(`.+`)", **service})
    [described] = describe_proxy(table_of(proxy, site, catch_all), SETTINGS, proxy, is_outdated=False).sites
    assert described.has_catch_all == is_compared


def test_a_site_has_the_login_servers_of_its_chains() -> None:
    labels = {
        "http.routers.a.rule": "Host(`a.test`)",
        "http.routers.a.middlewares": "both",
        "http.middlewares.both.chain.middlewares": "sso,other@file",
        "http.middlewares.sso.forwardauth.address": "http://authelia:9091/api/verify",
    }
    proxy = member(1, "edge", {})
    [site] = describe_proxy(table_of(proxy, member(2, "shop", labels)), SETTINGS, proxy, is_outdated=False).sites
    assert site.login_urls == ["http://authelia:9091/api/verify"]
    assert site.foreign_references == ["HTTP middleware other@file"]
