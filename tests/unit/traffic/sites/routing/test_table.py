"""Which project keeps a name, and which containers are servers."""

from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network
from itertools import permutations
from typing import Any

import pytest

from tests.unit.traffic.sites.builders import (
    ME,
    MEMBERSHIPS,
    NETWORKS,
    OTHER,
    SETTINGS,
    codes_of,
    config_of,
    member,
    table_of,
    urls_of,
)
from weave.api.traffic.sites import BackendState, ProxyType
from weave.model.containers.runtime_containers import ContainerDetails, HeldContainer, Unready
from weave.net.model import Endpoint
from weave.traffic.sites.gossip import CONTAINERS, MAX_LABEL_BYTES
from weave.traffic.sites.local_containers import retain_held_containers, select_site_containers
from weave.traffic.sites.names import find_public_addresses, resolve_sites
from weave.traffic.sites.proxies.documents import render_caddyfile, render_traefik
from weave.traffic.sites.status.report import list_sites

SITE = {"weave.site": "a.example.com"}
SERVICE = "site:a.example.com"
LOGIN = {"http.middlewares.login.basicauth.users": "a:hash", "http.routers.web.middlewares": "login@docker"}


def test_the_oldest_project_gets_an_unclaimed_host_name_on_every_host() -> None:
    for members in permutations([member(1, "shop", SITE), member(2, "blog", SITE), member(3, "shop", SITE)]):
        table = table_of(*members)
        assert urls_of(table, SERVICE) == ["http://10.32.0.1:80", "http://10.32.0.3:80"]
        assert codes_of(table) == ["site-name-taken"]


@pytest.mark.parametrize("labels", [SITE, {"tcp.routers.x.rule": "HostSNI(`A.example.com`)"}])
def test_a_claim_keeps_a_host_name_while_its_project_is_down(labels: dict[str, str]) -> None:
    table = table_of(member(1, "blog", labels), claims={"a.example.com": "shop"})
    assert (table.routers(), codes_of(table)) == ([], ["site-name-taken"])


def test_a_renamed_service_does_not_join_the_site_of_another_project() -> None:
    shorter = {"weave.site": "a.example"}
    table = table_of(member(1, "shop", SITE), member(2, "blog", shorter), member(3, "com", shorter))
    assert urls_of(table, SERVICE) == ["http://10.32.0.1:80"]


def test_a_colliding_object_is_renamed_with_its_references() -> None:
    other = {**LOGIN, "http.middlewares.login.basicauth.users": "b:hash"}
    http = config_of(table_of(member(1, "shop", LOGIN), member(2, "blog", other)))["http"]
    assert {name: router["middlewares"] for name, router in http["routers"].items()} == {
        "web": ["login"],
        "web.blog": ["login.blog"],
    }
    assert http["middlewares"]["login"] == {"basicauth": {"users": ["a:hash"]}}


def test_a_reference_does_not_fall_back_to_the_object_of_another_project() -> None:
    owner = member(1, "shop", LOGIN)
    gate = member(
        2, "blog", {"http.middlewares.login.basicauth.users": "b:hash", "http.routers.gate.rule": "Host(`g`)"}
    )
    admin = member(3, "blog", {"http.routers.admin.rule": "Host(`admin`)", "http.routers.admin.middlewares": "login"})
    claims = {name: user.container.project for name, user in table_of(owner, gate, admin).used_claims.items()}
    without_gate = table_of(owner, admin, claims=claims)
    assert config_of(without_gate)["http"]["routers"]["admin"]["middlewares"] == ["login.blog"]
    assert codes_of(without_gate) == ["site-reference-missing"]


def test_an_identical_middleware_is_shared_and_outlasts_its_owner() -> None:
    assert list(config_of(table_of(member(1, "shop", LOGIN), member(2, "blog", LOGIN)))["http"]["middlewares"]) == [
        "login"
    ]
    alone = table_of(member(2, "blog", LOGIN), claims={"HTTP middleware login": "shop"})
    assert config_of(alone)["http"]["routers"]["web"]["middlewares"] == ["login.blog"]


def test_a_rule_for_any_host_name_excludes_those_of_other_projects() -> None:
    table = table_of(member(1, "shop", SITE), member(2, "blog", {"http.routers.x.rule": "Path(`/`)"}))
    router = config_of(table)["http"]["routers"]["x"]
    names = r"(?i:a\.example\.com)\.?"
    rule = f"(Path(`/`)) && !HostRegexp(`^{names}$`) && !HostRegexp(`{{name:{names}}}`)"
    assert router == {"rule": rule, "priority": "9", "service": "web-blog"}


@pytest.mark.parametrize(
    "labels",
    [
        {"http.routers.x.service": "api@internal"},
        {"http.middlewares.x.errors.service": "api@internal"},
        {"http.services.x.loadbalancer.server.url": "http://nas.example.com"},
        {"tcp.routers.x.rule": "HostSNI(`*`)"},
        {"udp.routers.x.service": "x@file"},
        {"http.routers.x.rule": "Path(`/`)", "http.routers.x.rulesyntax": "v2"},
        {"tls.stores.x.defaultgeneratedcert.resolver": "le"},
    ],
)
def test_a_privileged_label_needs_the_permission_of_the_operator(labels: dict[str, str]) -> None:
    refused = table_of(member(1, "shop", labels))
    assert ("site-not-allowed" in codes_of(refused), "x" in {name.name for name in refused.definitions}) == (
        True,
        False,
    )
    for table in (
        table_of(member(1, "shop", labels), allowed=frozenset({"shop/web"})),
        table_of(member(1, "edge", labels)),
    ):
        assert (codes_of(table), "x" in {name.name for name in table.definitions}) == ([], True)


def test_the_labels_of_a_drained_container_yield_to_its_replacement() -> None:
    old = member(1, "shop", {"http.routers.x.priority": "1"}, state=BackendState.DRAINING)
    table = table_of(old, member(2, "shop", {"http.routers.x.priority": "2"}))
    assert (config_of(table)["http"]["routers"]["x"]["priority"], codes_of(table)) == ("2", ["site-definitions-differ"])


def test_a_host_that_does_not_serve_is_the_last_resort() -> None:
    silent, starting = member(1, "shop", SITE, OTHER), member(2, "shop", SITE, state=BackendState.STARTING)
    assert urls_of(table_of(starting), SERVICE) == []
    assert urls_of(table_of(silent, starting), SERVICE) == ["http://10.32.0.1:80"]
    assert urls_of(table_of(silent, starting, member(3, "shop", SITE)), SERVICE) == ["http://10.32.0.3:80"]


def test_the_network_label_chooses_among_the_shared_networks() -> None:
    addresses = ((ip_interface("10.32.0.1/12"), "proxy"), (ip_interface("10.40.1.2/24"), "shop_front"))
    chosen = member(1, "shop", {"docker.network": "front"}, addresses=addresses)
    assert chosen.address_for(MEMBERSHIPS | {(ip_network("10.40.1.0/24"), "shop_front")}, NETWORKS) == ip_address(
        "10.40.1.2"
    )
    assert chosen.address_for(MEMBERSHIPS, NETWORKS) == ip_address("10.32.0.1")


def test_a_container_in_a_nested_isolated_subnet_shares_no_network() -> None:
    isolated = member(2, "shop", SITE, addresses=((ip_interface("10.40.1.2/24"), "shop_default"),))
    sites = list_sites(table_of(member(1, "edge", {}), isolated), SETTINGS, {})
    assert [problem.finding.code for problem in sites.problems] == ["site-no-shared-network"]
    assert sites.rows[0]["Backends"][0]["State"] == "isolated"


@pytest.mark.parametrize(
    ("of_proxy", "of_site", "state"),
    [("proxy", "proxy", "up"), ("proxy", "lanonly", "isolated"), ("proxy", "", "up"), ("", "lanonly", "up")],
)
def test_networks_in_one_subnet_are_matched_by_name(of_proxy: str, of_site: str, state: str) -> None:
    proxy = member(1, "edge", {}, addresses=((ip_interface("10.32.0.1/12"), of_proxy),))
    table = table_of(proxy, member(2, "shop", SITE, addresses=((ip_interface("10.32.0.2/12"), of_site),)))
    assert list_sites(table, SETTINGS, {}).rows[0]["Backends"][0]["State"] == state
    assert (b"10.32.0.2" in render_traefik(table, proxy.memberships).body) == (state == "up")
    assert ("10.32.0.2" in render_caddyfile(table, proxy.memberships, ProxyType.CADDY)) == (state == "up")


def test_caddy_gets_only_the_site_label() -> None:
    table = table_of(member(1, "shop", SITE), member(2, "blog", {"http.routers.x.rule": "Host(`b.example.com`)"}))
    text = render_caddyfile(table, MEMBERSHIPS, ProxyType.CADDY)
    assert ("https://a.example.com {\n\treverse_proxy http://10.32.0.1:80 {" in text, "b.example" in text) == (
        True,
        False,
    )


def test_a_failed_request_does_not_take_a_container_out_of_caddy() -> None:
    assert "fail_duration" not in render_caddyfile(table_of(member(1, "shop", SITE)), MEMBERSHIPS, ProxyType.CADDY)


def test_sites_resolve_to_the_host_of_the_proxy_and_only_in_the_named_domains() -> None:
    table = table_of(
        member(1, "edge", {}), member(2, "shop", SITE), member(3, "blog", {"weave.site": "bad-example.com"})
    )
    public = find_public_addresses((), {}, table, {ME: ip_address("192.0.2.1")}, {})
    names = resolve_sites(
        list_sites(table, SETTINGS, {}), table, replace(SETTINGS, domains={"example.com": ()}), public
    )
    assert names == {"a.example.com": {ip_address("192.0.2.1")}}


def test_only_enabled_containers_and_proxies_are_published() -> None:
    compose = {"com.docker.compose.project": "edge", "com.docker.compose.service": "traefik"}
    inherited = ContainerDetails(container_id="inherited", name="x", labels=compose)
    running = [
        inherited,
        replace(inherited, container_id="proxy", has_own_compose_labels=True),
        replace(inherited, container_id="disabled", labels={"traefik.http.routers.x.rule": "Host(`a`)"}),
        replace(inherited, container_id="large", labels={"traefik.enable": "1", "traefik.x": "x" * MAX_LABEL_BYTES}),
    ]
    entries = select_site_containers(running, (), (), SETTINGS, drained={"proxy"}, unready={})
    assert (list(entries), entries["proxy"].state) == (["proxy", "large"], BackendState.DRAINING)
    assert (entries["large"].labels, entries["large"].has_too_many_labels) == ((), True)
    assert CONTAINERS.decode("large", CONTAINERS.encode(entries["large"])) == entries["large"]


def test_a_container_that_shares_a_network_namespace_has_the_ips_of_its_owner() -> None:
    address = ip_interface("10.32.0.7/12")
    torrent = ContainerDetails(container_id="torrent", name="x", labels={"weave.site": "a.test 80"}, netns_owner="vpn")
    entries = select_site_containers(
        [torrent], [Endpoint("mac", (address,), "vpn", "eth0", None)], (), SETTINGS, (), {}
    )
    assert [own for own, _ in entries["torrent"].addresses] == [address]


@pytest.mark.parametrize("unready", [{}, {"web": Unready.UNHEALTHY}])
def test_a_held_backend_that_was_up_waits_at_its_new_ip(unready: dict[str, Unready]) -> None:
    own, diverted = ip_interface("10.32.0.7/12"), ip_interface("10.32.0.8/12")
    web = ContainerDetails(container_id="web", name="web", labels={"weave.site": "a.test 80"})
    entries = select_site_containers([web], [Endpoint("mac", (own,), "web", "eth0", None)], (), SETTINGS, (), unready)
    for _ in range(2):
        entries = retain_held_containers(entries, {"web": HeldContainer({own.ip: diverted.ip}, frozenset())}, SETTINGS)
        assert [(row.is_paused, row.addresses[0][0]) for row in entries.values()] == [(True, diverted)] * (not unready)


@pytest.mark.parametrize("lacks_ports", [True, False])
def test_a_proxy_without_ports_resolves_to_the_host_that_publishes_it(lacks_ports: bool) -> None:
    proxy = member(1, "edge", {}, OTHER, lacks_web_ports=lacks_ports)
    service: Any = {"Name": "edge", "Addresses": [], "Backends": [{"Address": "10.32.0.1"}], "Publish": ["vps"]}
    host_ips = {ME: ip_address("192.0.2.1"), OTHER: ip_address("192.168.1.2")}
    public = find_public_addresses([service], {"edge": ()}, table_of(proxy), host_ips, {ME: "vps"})
    assert list(public.values()) == [{host_ips[ME if lacks_ports else OTHER]}]
    assert CONTAINERS.decode("id1", CONTAINERS.encode(proxy.container)) == proxy.container


def test_a_proxy_resolves_to_its_external_ip_before_the_vip_is_requested() -> None:
    proxy, vip = member(1, "edge", {}, OTHER, lacks_web_ports=True), ip_address("192.168.1.50")
    backends = [{"Address": "10.32.0.1"}]
    service: Any = {"Name": "edge", "Addresses": [], "Outside": [], "Backends": backends, "Publish": ["vps"]}
    host_ips = {ME: ip_address("172.31.0.10")}
    public = find_public_addresses([service], {"edge": [vip]}, table_of(proxy), host_ips, {ME: "vps"})
    assert list(public.values()) == [{vip}]
