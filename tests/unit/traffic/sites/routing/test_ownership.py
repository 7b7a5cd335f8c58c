"""Several projects in one host name."""

import pytest

from tests.unit.traffic.sites.builders import codes_of, config_of, member, table_of
from weave.traffic.sites.routing.table import SiteTable
from weave.traffic.sites.traefik.rules import match_other_host_names

HOST = "Host(`app.test`)"
APP = {"http.routers.app.rule": HOST}
RULE = "http.routers.outpost.rule"
OUTPOST = {RULE: f"{HOST} && PathPrefix(`/outpost/`)"}
ADMIN_LOGIN = {
    "http.routers.admin.rule": f"{HOST} && PathPrefix(`/outpost/admin`)",
    "http.routers.admin.middlewares": "auth",
    "http.middlewares.auth.basicauth.users": "a:hash",
}
WITHOUT_ADMIN = "|| !PathPrefix(`/outpost/admin`))"
TYPO = {"http.routers.admin.middleware": "auth"}
SHARES = {"app.test": ("app", "login")}


def rules_of(table: SiteTable) -> dict[str, str]:
    return {name: router["rule"] for name, router in config_of(table)["http"].get("routers", {}).items()}


def claims_of(table: SiteTable) -> dict[str, str]:
    return {name: user.container.project for name, user in table.used_claims.items()}


def test_a_path_route_leaves_the_host_name_to_the_application_also_after_it_is_recreated() -> None:
    first = table_of(member(1, "login", OUTPOST), member(2, "app", APP))
    for table in (first, table_of(member(3, "login", OUTPOST), member(2, "app", APP), claims=claims_of(first))):
        assert (rules_of(table), codes_of(table)) == ({"app": HOST, "outpost": OUTPOST[RULE]}, [])


def test_a_path_route_cannot_grow_into_the_site_of_another_project() -> None:
    claims = claims_of(table_of(member(1, "login", OUTPOST), member(2, "app", APP)))
    table = table_of(member(1, "login", {RULE: f"{HOST} && Path(`/admin`)"}), member(2, "app", APP), claims=claims)
    assert (rules_of(table), codes_of(table)) == ({"app": HOST}, ["site-name-taken"])


@pytest.mark.parametrize("labels", [OUTPOST, {RULE: "PathPrefix(`/outpost/`)"}])
def test_a_path_of_a_running_site_needs_the_grant_that_the_finding_prints(labels: dict[str, str]) -> None:
    members = member(1, "app", APP), member(2, "login", labels)
    shared = table_of(*members, shares=SHARES)
    assert (rules_of(shared)["outpost"], codes_of(shared)) == (labels[RULE], [])
    withdrawn = table_of(*members, claims=claims_of(shared))
    assert rules_of(withdrawn).get("outpost") != labels[RULE]
    assert "`weave sites share app.test app login`" in withdrawn.problems[0].finding.remedy


def test_neither_a_permission_nor_the_grant_of_other_projects_shares_a_name() -> None:
    table = table_of(member(1, "app", APP), member(2, "blog", OUTPOST), shares=SHARES, allowed=frozenset({"blog/web"}))
    assert rules_of(table) == {"app": HOST}
    assert "share app.test app blog`" in table.problems[0].finding.remedy


def test_a_priority_does_not_take_the_path_of_another_project() -> None:
    table = table_of(member(1, "login", OUTPOST), member(2, "app", APP | {"http.routers.app.priority": "999"}))
    assert rules_of(table)["app"].endswith("|| !PathPrefix(`/outpost/`))")
    assert (codes_of(table), "rulesyntax" in str(config_of(table))) == (["site-rule-narrowed"], False)


def test_a_later_path_route_of_the_application_does_not_narrow_the_first_project() -> None:
    overlapping = {"http.routers.out.rule": f"{HOST} && PathPrefix(`/out`)"}
    table = table_of(member(1, "login", OUTPOST), member(2, "app", APP | overlapping))
    assert (rules_of(table)["outpost"], codes_of(table)) == (OUTPOST[RULE], [])


def test_the_requests_of_a_narrowed_login_do_not_fall_to_a_router_without_a_login() -> None:
    only_http = OUTPOST | {"http.routers.outpost.entrypoints": "web"}
    table = table_of(member(1, "login", only_http), member(2, "app", APP | ADMIN_LOGIN))
    assert all(rules_of(table)[name].endswith("|| !PathPrefix(`/outpost/`))") for name in ("admin", "app"))
    assert codes_of(table) == ["site-rule-narrowed"]


def test_a_path_route_does_not_serve_the_paths_of_its_refused_login() -> None:
    claims = claims_of(table_of(member(1, "login", OUTPOST), member(2, "app", APP)))
    members = member(3, "login", OUTPOST | ADMIN_LOGIN), member(2, "app", APP)
    table = table_of(*members, claims=claims)
    assert (rules_of(table)["app"], codes_of(table)) == (HOST, ["site-name-taken", "site-paths-closed"])
    assert rules_of(table)["outpost"].endswith(WITHOUT_ADMIN)
    assert rules_of(table_of(*members, claims=claims, shares=SHARES)).keys() == {"admin", "app", "outpost"}


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (OUTPOST, {"tcp.routers.app.rule": "HostSNI(`app.test`)"}),
        (OUTPOST, {"http.routers.app.rule": f"{HOST} && PathPrefix(`/outpost/start`)"}),
        (OUTPOST, APP | {"http.routers.app.tls.options": "mtls@file"}),
        (OUTPOST | {"http.routers.outpost.tls.options": "mtls@file"}, APP),
        ({RULE: f"{HOST} && PathPrefix(`/`)"}, APP),
        ({RULE: f"{HOST} && !PathPrefix(`/admin`)"}, APP),
        ({RULE: f"{HOST} && ClientIP(`192.168.1.0/24`)"}, APP),
    ],
)
def test_other_routers_do_not_split_a_host_name(first: dict[str, str], second: dict[str, str]) -> None:
    table = table_of(member(1, "login", first), member(2, "app", second))
    assert (len(table.routers()), codes_of(table)) == (1, ["site-name-taken"])


@pytest.mark.parametrize(
    ("rule", "priority", "entry_point", "is_reported"),
    [
        ("HostRegexp(`.+`)", "99", "websecure", True),
        (r"HostRegexp(`^\w+\.test$`)", "99", "websecure", True),
        ("HostRegexp(`.+`)", "1", "web", True),
        ("HostRegexp(`.+`)", "1", "websecure", False),
        (r"HostRegexp(`^.+\.blog\.test$`)", "99", "websecure", False),
    ],
)
def test_a_catch_all_that_loses_requests_is_reported(
    rule: str, priority: str, entry_point: str, is_reported: bool
) -> None:
    labels = {RULE: rule, "http.routers.outpost.priority": priority, "http.routers.outpost.entrypoints": entry_point}
    table = table_of(member(1, "app", APP | {"http.routers.app.entrypoints": "websecure"}), member(2, "blog", labels))
    assert codes_of(table) == ["site-rule-narrowed"] * is_reported


def test_the_login_of_another_project_precedes_a_site_label_and_is_reported() -> None:
    table = table_of(member(1, "app", {"weave.site": "app.test"}), member(2, "login", {RULE: HOST}), shares=SHARES)
    assert rules_of(table) == {"outpost": HOST}
    assert codes_of(table) == ["site-label-suppressed", "site-router-on-other-container"]


def test_a_site_label_serves_the_paths_that_a_sharing_project_does_not_route() -> None:
    table = table_of(member(1, "app", {"weave.site": "app.test"}), member(2, "login", OUTPOST), shares=SHARES)
    assert rules_of(table)["site:app.test"] == f"{HOST} && !PathPrefix(`/outpost/`)"
    assert [plan.running for plan in table.reservation_plans.values()] == [[]]


def test_a_middleware_moves_to_another_project_with_one_release() -> None:
    user = member(1, "app", APP | {"http.routers.app.middlewares": "auth"})
    new = member(2, "new", {"http.middlewares.auth.basicauth.users": "b:hash"})
    released = claims_of(table_of(user, new, claims={"HTTP middleware auth": "old"}))
    table = table_of(user, new, claims=released)
    assert (list(config_of(table)["http"]["middlewares"]), codes_of(table)) == (["auth"], [])


@pytest.mark.parametrize(
    "fault",
    [
        TYPO,
        {"http.routers.admin.rule": f"({HOST} || Host(`taken.test`)) && PathPrefix(`/outpost/admin`)"},
        {"http.routers.admin.service": "api@internal"},
        {"http.services.gate.loadbalancer.server.url": "http://192.0.2.1"},
        {"http.routers.admin.middlewares": "missing"},
        {"http.routers.admin.middlewares": "all", "http.middlewares.all.chain.middlewares": "missing,all"},
    ],
)
@pytest.mark.parametrize("project", ["app", "login", "blog"])
def test_a_disabled_login_closes_its_paths_unless_it_has_no_grant(fault: dict[str, str], project: str) -> None:
    gate = member(2, project, ADMIN_LOGIN | fault, service="gate")
    table = table_of(member(1, "app", APP), gate, claims={"taken.test": "shop"}, shares=SHARES)
    is_closed = rules_of(table)["app"].endswith(WITHOUT_ADMIN)
    assert is_closed == ("site-paths-closed" in codes_of(table)) == (project != "blog")


def test_a_login_with_an_invalid_rule_closes_its_host_name() -> None:
    gate = member(2, "app", {RULE: f"{HOST} && PathPrefix(/admin)"}, service="gate")
    rules = rules_of(table_of(member(1, "app", APP | {"http.routers.b.rule": "Host(`b.test`)"}), gate))
    assert rules == {"app": f"({HOST}) && {match_other_host_names(['app.test'])}", "b": "Host(`b.test`)"}


@pytest.mark.parametrize(
    ("labels", "service"), [(APP, "web"), (ADMIN_LOGIN | {"http.routers.admin.priority": "1"}, "gate")]
)
def test_a_typo_in_a_replica_or_in_an_outranked_router_closes_nothing(labels: dict[str, str], service: str) -> None:
    table = table_of(member(1, "app", APP), member(2, "app", labels | TYPO, service=service))
    assert (rules_of(table), codes_of(table)) == ({"app": HOST}, ["site-label-invalid"])


@pytest.mark.parametrize(
    ("own", "other", "is_served"),
    [
        ("mtls@file", {}, False),
        ("mtls@file", {"tls.options": "modern@file"}, False),
        ("default", {"tls.options": "mtls@file"}, False),
        ("mtls@file", {"tls.options": "mtls@file"}, True),
        ("mtls@file", {"entrypoints": "web"}, True),
        ("default", {"tls": "true"}, True),
    ],
)
def test_a_grant_does_not_reset_tls_options(own: str, other: dict[str, str], is_served: bool) -> None:
    app = member(2, "app", APP | {"http.routers.app.tls.options": own, "http.routers.app.entrypoints": "websecure"})
    login = member(1, "login", OUTPOST | {f"http.routers.outpost.{key}": value for key, value in other.items()})
    table = table_of(app, login, claims={"app.test": "app"}, shares=SHARES)
    assert rules_of(table).keys() == ({"app", "outpost"} if is_served else {"app"})
    assert ("site-tls-options-differ" not in codes_of(table)) is is_served


@pytest.mark.parametrize(
    ("owned_range", "expected"),
    [("192.168.1.0/24", []), ("0.0.0.0/0", ["site-reference-ambiguous"]), ("", ["site-reference-owner-down"])],
)
def test_the_user_of_a_middleware_with_two_definitions_gets_a_finding(owned_range: str, expected: list[str]) -> None:
    label = "http.middlewares.lan.ipallowlist.sourcerange"
    user = member(3, "app", APP | {"http.routers.app.middlewares": "lan"})
    members = (
        member(1, "shop", {label: owned_range} if owned_range else {}),
        member(2, "blog", {label: "192.168.1.0/24"}),
    )
    table = table_of(*members, user, claims={"HTTP middleware lan": "shop", "HTTP middleware lan.blog": "blog"})
    assert [problem.finding.code for problem in table.problems if problem.member is user] == expected
