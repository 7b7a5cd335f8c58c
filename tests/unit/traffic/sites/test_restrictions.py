"""A site's login and allow list hold, or the site is closed."""

from ipaddress import ip_address, ip_network

import pytest

from tests.unit.traffic.sites.builders import ME, MEMBERSHIPS, SETTINGS, member, parse_document, table_of
from weave.model.containers.runtime_containers import ContainerDetails
from weave.traffic.sites.local_containers import select_site_containers
from weave.traffic.sites.proxies.documents import render_traefik
from weave.traffic.sites.state import Member

SITE = {
    "traefik.enable": "true",
    "traefik.http.routers.photos.rule": "Host(`photos.test`)",
    "traefik.http.middlewares.login.basicauth.users": "a:hash",
    "traefik.http.middlewares.zip.compress": "true",
}
GATEWAY = "172.18.0.1"


@pytest.mark.parametrize(
    ("labels", "is_closed"),
    [
        ({"traefik.http.routers.photo.middlewares": "login"}, True),
        ({"traefik.http.routers.photo.middlewares[0]": "sso@file"}, True),
        ({"treafik.http.routers.photos.middlewares": "login"}, True),
        ({"traefik.htp.routers.photos.middlewares": "login"}, True),
        ({"traefik-http.routers.photos.middlewares": "login"}, True),
        ({}, False),
        ({"traefik.http.routers.photo.middlewares": "zip"}, False),
        ({"kop.http.routers.photos.middlewares": "login"}, False),
        ({"traefik.http.routers.old.middlewares": "login", "traefik.http.routers.photos.middlewares": "login"}, False),
    ],
)
def test_only_a_clear_typo_in_a_login_closes_the_site(labels: dict[str, str], is_closed: bool) -> None:
    details = ContainerDetails(container_id="id", name="web", labels=SITE | labels, exposed_ports=frozenset({80}))
    gossiped = select_site_containers([details], (), (), SETTINGS, (), {})["id"]
    assert bool(Member.parse(ME, gossiped).error) == is_closed


@pytest.mark.parametrize("kind", ["http.middlewares.lan.ipallowlist", "tcp.middlewares.lan.ipwhitelist"])
@pytest.mark.parametrize(
    ("ranges", "admits_gateway"),
    [("172.16.0.0/12, fc00::/7", False), (f"172.16.0.0/12,{GATEWAY}", True), ("0.0.0.0/0", True)],
)
def test_an_allow_list_admits_the_gateway_only_on_purpose(kind: str, ranges: str, admits_gateway: bool) -> None:
    table = table_of(member(1, "shop", {f"{kind}.sourcerange": ranges}))
    options = parse_document(render_traefik(table, MEMBERSHIPS, gateways=[ip_address(GATEWAY)]))
    for key in kind.split("."):
        options = options[key]
    clients = map(ip_address, (GATEWAY, "172.16.0.0", "172.18.0.0", "172.18.0.2", "172.31.255.255"))
    admitted = [any(client in ip_network(entry) for entry in options["sourcerange"]) for client in clients]
    assert admitted == [admits_gateway, True, True, True, True]
