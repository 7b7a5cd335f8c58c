"""Containers of one project whose labels differ. `test_isolation` has the property behind these examples."""

from ipaddress import ip_interface
from typing import Any

import pytest

from tests.unit.codes.assertions import assert_replayed
from tests.unit.traffic.sites.builders import OTHER, SETTINGS, codes_of, config_of, member, table_of
from tests.unit.traffic.sites.traefik_model import Request, route
from weave.api.diagnosis.severity import WARNING
from weave.api.traffic.sites import BackendState
from weave.traffic.sites.routing.table import SiteTable
from weave.traffic.sites.status.report import list_sites
from weave.traffic.sites.traefik.rules import are_disjoint, parse_rule

HOST = "Host(`a.test`)"
ADMIN = f"{HOST} && PathPrefix(`/admin`)"
SERVICE = {"http.services.web.loadbalancer.server.port": "80"}


def router(name: str, rule: str = HOST, **options: str) -> dict[str, str]:
    return {f"http.routers.{name}.{key}": value for key, value in {"rule": rule, **options}.items()}


def allow_list(number: int) -> dict[str, str]:
    return {"http.middlewares.lan.ipallowlist.sourcerange": f"lan-{number}"}


def get(table: SiteTable, host_name: str = "a.test", path: str = "/") -> list[tuple[set[int], set[str]]]:
    """Return the backends and the allow lists of a request."""
    return [*route(config_of(table), Request("http", "web", host_name, path))]


def states_of(table: SiteTable) -> list[str]:
    return [backend["State"] for row in list_sites(table, SETTINGS, {}).rows for backend in row["Backends"]]


@pytest.mark.parametrize("name", ["app", "renamed"])
def test_an_old_container_does_not_remove_a_login(name: str) -> None:
    new = router(name, middlewares="lan") | allow_list(1)
    table = table_of(member(1, "shop", router("app")), member(2, "shop", new), member(3, "shop", new))
    assert (get(table), states_of(table)) == ([({2, 3}, {"lan-1"})], ["rejected", "up", "up"])
    [problem] = table.problems
    assert (problem.host_names, "shop-1 is left out" in problem.finding.text) == ({"a.test"}, True)


@pytest.mark.parametrize(
    "fields",
    [
        {"state": BackendState.STARTING},
        {"state": BackendState.UNHEALTHY},
        {"peer": OTHER},
        {"addresses": ((ip_interface("10.40.1.2/24"), "shop_front"),)},
    ],
)
@pytest.mark.parametrize("rule", [HOST, f"{HOST} || Host(`b.test`)"])
def test_the_old_container_serves_until_the_new_one_is_up(fields: dict[str, Any], rule: str) -> None:
    new = member(3, "shop", router("app", rule, middlewares="lan") | allow_list(1), **fields)
    assert get(table_of(member(1, "edge", {}), member(2, "shop", router("app")), new)) == [({2}, set())]


def test_a_container_that_is_not_up_is_listed_with_its_own_state() -> None:
    new = member(2, "shop", router("app", priority="1"), state=BackendState.STARTING)
    assert states_of(table_of(member(1, "shop", router("app")), new)) == ["up", "starting"]


@pytest.mark.parametrize("name", ["lan", "all"])
def test_each_copy_of_a_middleware_protects_its_own_container(name: str) -> None:
    chain = {"http.middlewares.all.chain.middlewares": "lan"}
    table = table_of(
        member(1, "shop", router("a", middlewares=name) | allow_list(1) | chain, service="a"),
        member(2, "shop", router("b", "Host(`b.test`)", middlewares=name) | allow_list(2), service="b"),
        member(3, "shop", router("c", "Host(`c.test`)", middlewares=name), service="c"),
    )
    assert [get(table, f"{site}.test") for site in "abc"] == [
        [({1}, {"lan-1"})],
        [({2}, {"lan-2"})],
        [({3}, {"lan-1"})],
    ]
    assert (codes_of(table), states_of(table)) == (["site-definitions-differ"], ["up"] * 3)


@pytest.mark.parametrize(("name", "served_name"), [("private", "private"), ("app", "app~2")])
def test_routers_with_different_rules_have_only_their_own_containers(name: str, served_name: str) -> None:
    private = router(name, "Host(`b.test`)", middlewares="lan") | allow_list(1)
    table = table_of(member(1, "docker", router("app")), member(2, "docker", private))
    assert (get(table), get(table, "b.test"), codes_of(table)) == ([({1}, set())], [({2}, {"lan-1"})], [])
    http = config_of(table)["http"]
    assert (http["routers"].keys(), [*http["middlewares"]]) == ({"app", served_name}, ["lan"])


@pytest.mark.parametrize(("entry_points", "backends"), [("web,lan", {1, 2}), ("lan", {2})])
def test_the_requests_of_a_replaced_login_do_not_fall_to_its_container(entry_points: str, backends: set[int]) -> None:
    old = router("app") | router("admin", ADMIN, middlewares="lan", entrypoints="web,lan") | allow_list(1)
    new = old | allow_list(2) | {"http.routers.admin.entrypoints": entry_points}
    assert get(table_of(member(1, "shop", old), member(2, "shop", new))) == [(backends, set())]


def test_a_rejected_middleware_is_not_replaced_by_that_of_a_replica() -> None:
    app = router("app", middlewares="lan")
    rejected = {"http.middlewares.lan.errors.service": "api@internal"}
    assert get(table_of(member(1, "shop", app | allow_list(1)), member(2, "shop", app | rejected))) == []


def test_a_label_cannot_refer_to_a_variant() -> None:
    members = member(1, "shop", router("app")), member(2, "shop", router("private", "Host(`b.test`)"))
    table = table_of(*members, member(3, "shop", router("x", "Host(`c.test`)", service="web-shop~private")))
    assert ("web-shop~private" in config_of(table)["http"]["services"], get(table, "c.test")) == (True, [])


@pytest.mark.parametrize(
    ("project", "labels", "is_served"),
    [
        ("shop", router("gate", "Host(`b.test`)", service="web"), True),
        ("blog", router("gate", "Host(`b.test`)", service="web@docker"), True),
        ("shop", router("gate", f"{HOST} && PathPrefix(`/public/`)", service="web"), True),
        ("shop", router("gate", HOST, service="web"), True),
        ("shop", router("gate", ADMIN, service="web", middlewares="lan,sso@file"), True),
        ("shop", router("gate", ADMIN, service="web"), False),
    ],
)
def test_another_workload_can_name_a_service_unless_it_bypasses_a_login(
    project: str, labels: dict[str, str], is_served: bool
) -> None:
    web = member(1, "shop", router("admin", ADMIN, middlewares="lan") | allow_list(1) | SERVICE)
    table = table_of(web, member(2, project, labels, service="gate"))
    assert (config_of(table)["http"]["routers"]["gate"]["service"] == "web", not table.problems) == (is_served,) * 2
    if not is_served:
        assert_replayed("site-backend-excluded", WARNING, [problem.finding for problem in table.problems])


def test_a_replica_cannot_name_the_service_of_a_container_that_lacks_its_router() -> None:
    private = member(1, "shop", router("private", "Host(`b.test`)") | SERVICE)
    table = table_of(private, member(2, "shop", router("app", service="web")))
    assert (get(table), codes_of(table)) == ([(set(), set())], ["site-reference-missing"])
    assert states_of(table) == ["rejected", "up"]


def test_compose_services_with_equal_routers_share_their_service() -> None:
    labels = router("app", middlewares="lan") | SERVICE
    blue = member(1, "shop", labels | allow_list(1), service="blue")
    table = table_of(blue, member(2, "shop", labels, service="green"))
    assert (get(table), codes_of(table)) == ([({1, 2}, {"lan-1"})], [])


@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        ("Host(`b.test`)", True),
        (r"HostRegexp(`^.+\.blog\.test$`)", True),
        ("Path(`/b`) || PathPrefix(`/api`)", True),
        ("PathPrefix(`/a`)", False),
        ("Path(`/{id}`)", False),
        ("!PathPrefix(`/api`)", False),
        ("Path(`/api`) || Method(`GET`)", False),
    ],
)
def test_rules_are_disjoint_only_by_their_host_names_or_path_prefixes(rule: str, expected: bool) -> None:
    assert are_disjoint(parse_rule(rule), parse_rule(ADMIN)) is expected
