"""The label `weave.site` serves no request that a Traefik router of its project may protect."""

import pytest

from tests.unit.codes.assertions import assert_replayed
from tests.unit.traffic.sites.builders import MEMBERSHIPS, codes_of, config_of, member, table_of
from weave.api.diagnosis.severity import BROKEN, WARNING
from weave.api.traffic.sites import ProxyType
from weave.traffic.sites.proxies.documents import render_caddyfile
from weave.traffic.sites.routing.reservations import Reservation
from weave.traffic.sites.routing.table import SiteTable

SITE = {"weave.site": "a.test 80", "enable": "true"}
HOST = "Host(`a.test`)"
RULE = "http.routers.x.rule"
ADMIN = f"{HOST} && PathPrefix(`/admin`)"


def site_rule(table: SiteTable) -> object:
    return config_of(table)["http"].get("routers", {}).get("site:a.test", {}).get("rule")


@pytest.mark.parametrize(
    "labels",
    [
        {RULE: HOST, "http.routers.x.entrypoints": "websecure", "http.routers.x.priority": "1"},
        {RULE: "Host(`b.test`) || host(`A.test`)"},
        {RULE: "Host(`*.test`)"},
        {RULE: f"{HOST} || Host(`taken.test`)"},
        {RULE: f"{HOST} && ClientIP(`192.168.0.0/16`)"},
        {RULE: f"{HOST} && !Method(`GET`)"},
        {RULE: f"{HOST} && Path(`/{{id}}`)"},
        {RULE: "PathPrefix(`/`)"},
        {RULE: ADMIN, "http.routers.x.tls.options": "mtls@file"},
        {"tcp.routers.x.rule": "HostSNI(`a.test`)"},
    ],
)
def test_a_router_for_the_whole_name_suppresses_the_label(labels: dict[str, str]) -> None:
    table = table_of(member(1, "shop", SITE | labels), claims={"taken.test": "blog"})
    assert (site_rule(table), "site-label-suppressed" in codes_of(table)) == (None, True)


@pytest.mark.parametrize(
    ("rule", "remainder"),
    [
        (ADMIN, "!PathPrefix(`/admin`)"),
        (f"{ADMIN} && Method(`POST`)", "!PathPrefix(`/admin`)"),
        (f"{ADMIN} || Host(`b.test`)", "!PathPrefix(`/admin`)"),
        ("Path(`/a`, `/b`)", "(!Path(`/a`) && !Path(`/b`))"),
        (f"{ADMIN} && !Path(`/admin/ping`)", "(!PathPrefix(`/admin`) || Path(`/admin/ping`))"),
        ("HostRegexp(`^a.test$`)", r"(!HostRegexp(`^a.test$`) && HostRegexp(`[^.]$`))"),
    ],
)
def test_the_label_serves_only_the_paths_without_a_router(rule: str, remainder: str) -> None:
    assert site_rule(table_of(member(1, "shop", SITE | {RULE: rule}))) == f"{HOST} && {remainder}"


@pytest.mark.parametrize(
    ("project", "labels", "expected"),
    [
        ("shop", {RULE: HOST}, None),
        ("shop", {RULE: HOST, "http.routers.x.midlewares": "login"}, None),
        ("shop", {RULE: "PathPrefix(`/`)", "http.routers.x.service": "web-shop"}, None),
        ("shop", {RULE: "PathPrefix(`/`)"}, HOST),
        ("shop", {RULE: "Host(`b.test`)"}, HOST),
        ("shop", {"tcp.routers.x.rule": "HostSNI(`a.test`)"}, HOST),
        ("blog", {RULE: HOST}, HOST),
    ],
)
def test_the_routers_of_other_workloads(project: str, labels: dict[str, str], expected: str | None) -> None:
    assert site_rule(table_of(member(1, "shop", SITE), member(2, project, labels, service="gate"))) == expected


def test_a_login_beside_the_label_is_reported() -> None:
    shop = member(1, "shop", SITE | {RULE: HOST, "http.routers.x.middlewares": "login@file"})
    assert_replayed("site-label-suppressed", WARNING, [problem.finding for problem in table_of(shop).problems])
    table = table_of(shop, proxies={"edge/caddy": ProxyType.CADDY})
    assert_replayed("site-login-needs-traefik", BROKEN, [problem.finding for problem in table.problems])


@pytest.mark.parametrize(
    ("labels", "is_served"),
    [
        ({"http.routers.x.middlewares": "login@file"}, False),
        ({"http.routers.x.middlewares": "all", "http.middlewares.all.chain.middlewares": "login@file"}, False),
        ({"http.routers.x.tls.options": "mtls@file"}, False),
        ({"http.routers.x.middlewares": "zip", "http.middlewares.zip.compress": "true"}, True),
        ({"http.middlewares.unused.basicauth.users": "a:hash"}, True),
        ({"http.routers.y.rule": "Host(`b.test`)", "http.routers.y.middlewares": "login@file"}, True),
    ],
)
def test_caddy_omits_a_site_with_a_traefik_login(labels: dict[str, str], is_served: bool) -> None:
    table = table_of(member(1, "shop", SITE | {RULE: HOST} | labels), proxies={"edge/caddy": ProxyType.CADDY})
    assert ("a.test" in render_caddyfile(table, MEMBERSHIPS, ProxyType.CADDY)) == is_served


def test_a_reservation_restricts_only_its_own_project() -> None:
    reservations = (Reservation("a.test", "shop/gate", "shop", ""),)
    assert site_rule(table_of(member(1, "blog", SITE), reservations=reservations)) == HOST
    table = table_of(member(1, "shop", SITE), reservations=reservations)
    assert site_rule(table) is None
    assert_replayed("site-paths-reserved", WARNING, [problem.finding for problem in table.problems])


def test_caddy_beside_a_login_proxy_is_reported() -> None:
    members = member(1, "shop", SITE), member(2, "shop", {RULE: ADMIN}, service="gate")
    assert codes_of(table_of(*members, proxies={"edge/caddy": ProxyType.CADDY})) == ["site-middlewares-ignored"]


@pytest.mark.parametrize(
    ("workload", "labels", "is_reported"),
    [
        ("shop/web", SITE | {RULE: ADMIN}, True),
        ("shop/gate", {RULE: "PathPrefix(`/admin`)"}, True),
        ("sso/gate", {RULE: "PathPrefix(`/admin`)"}, True),
        ("shop/gate", {RULE: ADMIN}, False),
        ("shop/gate", {RULE: "PathPrefix(`/admin`)", "http.routers.x.service": "web-shop"}, False),
        ("shop/errors", {RULE: "HostRegexp(`.+`)", "http.routers.x.priority": "1"}, False),
        ("blog/web", {RULE: "PathPrefix(`/admin`)"}, False),
        ("edge/traefik", {RULE: "HostRegexp(`.+`)"}, False),
    ],
)
def test_a_router_that_reserves_nothing_is_reported(workload: str, labels: dict[str, str], is_reported: bool) -> None:
    project, service = workload.split("/")
    other = member(2, project, labels, service=service)
    table = table_of(member(1, "shop", SITE), other, allowed=frozenset({"sso/gate"}))
    assert ("site-router-on-other-container" in codes_of(table)) is is_reported
    if is_reported:
        assert_replayed("site-router-on-other-container", WARNING, [problem.finding for problem in table.problems])


def test_a_router_on_all_replicas_needs_no_reservation() -> None:
    table = table_of(*(member(number, "shop", SITE | {RULE: ADMIN}, service="") for number in (1, 2)))
    assert [plan.running for plan in table.reservation_plans.values()] == [[]]
