"""A label that declares a site or a login, and has no effect, is a finding with the missing step."""

import pytest

from tests.unit.codes.assertions import assert_replayed
from tests.unit.traffic.sites.builders import codes_of, member, table_of
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.severity import WARNING
from weave.api.traffic.sites import ProxyType
from weave.model.containers.runtime_containers import ContainerDetails
from weave.traffic.sites.status.unused_labels import unused_label_findings

RULE = {"http.routers.a.rule": "Host(`a.test`)"}
LOGIN = {"http.middlewares.login.basicauth.users": "anna:hash"}
USES_LOGIN = {"http.routers.b.rule": "Host(`b.test`)", "http.routers.b.middlewares": "login"}
TRAEFIK = ContainerDetails(
    container_id="t",
    name="shop-traefik-1",
    labels={"com.docker.compose.project": "shop", "com.docker.compose.service": "traefik"},
    polls_provider=True,
)


def web(labels: dict[str, str]) -> ContainerDetails:
    return ContainerDetails(container_id="w", name="web", labels=labels)


def findings_of(*running: ContainerDetails, proxies: tuple[ProxyType, ...] = ()) -> list[Finding]:
    return [finding for _, finding in unused_label_findings(running, {"w"}, proxies)]


def test_a_site_without_a_proxy_names_the_command() -> None:
    site = web({"weave.site": "a.test 80"})
    assert_replayed("site-without-proxy", WARNING, findings_of(site))
    assert [finding.fix_command for finding in findings_of(site, TRAEFIK)] == ["weave sites proxy add shop/traefik"]
    assert [finding.fix_command for finding in findings_of(TRAEFIK)] == ["weave sites proxy add shop/traefik"]
    assert findings_of(site, TRAEFIK, proxies=(ProxyType.TRAEFIK,)) == []


def test_traefik_labels_are_for_weave_only_if_it_has_a_traefik() -> None:
    labels = {"traefik.http.routers.a.rule": "Host(`a.test`)"}
    assert findings_of(web(labels)) == findings_of(web(labels | {"traefik.enable": "true"})) == []
    assert findings_of(web(labels | {"traefik.enable": "false"}), proxies=(ProxyType.TRAEFIK,)) == []
    assert_replayed("site-labels-not-enabled", WARNING, findings_of(web(labels), proxies=(ProxyType.TRAEFIK,)))


@pytest.mark.parametrize("site", [RULE, {"weave.site": "a.test", "enable": "true"}])
def test_a_login_that_no_router_uses_is_a_warning(site: dict[str, str]) -> None:
    table = table_of(member(1, "edge", {}), member(2, "shop", site | LOGIN))
    [problem] = table.problems
    assert "a.test" in problem.host_names
    assert_replayed("site-middlewares-ignored", WARNING, [problem.finding])


def test_the_copy_in_another_project_does_not_protect_a_site() -> None:
    table = table_of(member(2, "shop", RULE | LOGIN), member(3, "blog", USES_LOGIN | LOGIN))
    assert [problem.member.container.name for problem in table.problems] == ["shop-2"]


@pytest.mark.parametrize(
    "members",
    [
        [member(1, "edge", RULE | LOGIN)],
        [member(2, "shop", USES_LOGIN | LOGIN)],
        [member(2, "shop", RULE | LOGIN), member(3, "shop", USES_LOGIN | LOGIN, service="api")],
        [member(2, "shop", RULE | LOGIN), member(3, "blog", USES_LOGIN)],
        [member(2, "shop", RULE | {"http.middlewares.zip.compress": "true"})],
        [member(2, "auth", RULE | {"http.middlewares.sso.forwardauth.address": "http://web:9091/verify"})],
    ],
)
def test_a_middleware_for_other_routers_is_no_warning(members: list) -> None:
    assert codes_of(table_of(*members)) == []
