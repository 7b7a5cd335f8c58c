"""The probes of published ports and sites. c1 publishes ports, and is the proxy of c2 (see `simulated_hosts`)."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import cycle
from typing import Any
from unittest.mock import Mock

import pytest

from tests.unit.codes.assertions import assert_checked, case
from tests.unit.codes.simulated_hosts import (
    H1,
    H2,
    NO_FINDINGS,
    Change,
    c1,
    everywhere,
    h1,
    h2,
    iptables,
    npc,
    run_check,
    service,
)
from tests.unit.diagnosis.hosts import HOST1, HOST2, RECEIVER
from tests.unit.diagnosis.test_runtime_bridges import ON_BRIDGE, VIA_BRIDGE
from weave.api import codes
from weave.api.diagnosis.check import CheckReport, HopKind
from weave.api.diagnosis.findings import Severity
from weave.api.diagnosis.severity import BROKEN, OK, WARNING
from weave.api.diagnosis.site_proxies import LocalProxy, ProxiedSite, SiteBackend
from weave.api.traffic.services import ServicePort
from weave.controllers.component import CheckInputs, Component
from weave.controllers.rpc import MAX_BYTES
from weave.diagnosis.findings.hosts.host import EXTERNAL
from weave.diagnosis.findings.paths.packets import REFUSED
from weave.diagnosis.findings.site_responses import HttpResponse, Page
from weave.diagnosis.ingress.messages import decode_ingress_probes, encode_ingress_probes
from weave.diagnosis.judge.ingress import ingress_findings
from weave.diagnosis.observations import IngressProbe
from weave.model.addresses import ip_address
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.model.containers.runtime_containers import ContainerNetworking, PublishedPort, RuntimeContainer
from weave.wire import pack

NAME, GATEWAY_IP = "a.example.com", ip_address("172.18.0.2")
SITE = ProxiedSite(NAME, [SiteBackend(ip_address(H2.container_ip), 80)])
PAGE = HttpResponse(200, {"content-type": "text/html"})
NOT_FOUND = HttpResponse(404, {"content-type": "text/plain; charset=utf-8", "content-length": "19"})
TO_HTTPS = HttpResponse(308, {"location": f"https://{NAME}/"})
DASHBOARD = HttpResponse(302, {"location": "/dashboard/"})
SILENT = HttpResponse(error="no response", is_timed_out=True)
DEFAULT_CERTIFICATE = replace(PAGE, certificate_error="it sends its default certificate")
TO_LOGIN = HttpResponse(302, {"location": f"https://login.example.com/?rd=https://{NAME}/"})
EXPIRED = replace(PAGE, certificate_error="its certificate expired", is_certificate_expired=True)
FORBIDDEN_PAGE = HttpResponse(403, {"content-type": "text/html"})
FORBIDDEN_API = HttpResponse(403, {"content-type": "application/xml"})
BAD_REQUEST = HttpResponse(400, {"date": "today"})
TO_ITSELF = HttpResponse(302, {"location": "/"})
BEHIND_LOGIN = replace(SITE, login_urls=["http://c1:9091/verify"])
AT_API = replace(SITE, routed_prefix="/api")
Server = HttpResponse | Callable[[Page], HttpResponse]
LANDING_PAGE = HttpResponse(200, {"content-length": "612"})
BESIDE_CATCH_ALL = replace(SITE, has_catch_all=True)
LOST: dict[str, Any] = {"probe_outcomes": {"tcp": ""}}
NOT_FORWARDED = (h2(**LOST), h1(captured={"eth0": (2, 0), "docker_gwbridge": (0, 0), HopKind.VETH: (0, 0)}))
NOT_ARRIVED = (h2(**LOST), h1(captured={HopKind.OTHER: (0, 0), HopKind.VETH: (0, 0)}))
CLOSED = h1(probe_outcomes={"tcp": REFUSED})
PUBLISHED = (
    service(Publish=["h1"]),
    h1(
        component=Component(name="p", check=CheckInputs(published_ports=lambda: [("front", ServicePort(80, 80))])),
        dnat_target=None,
    ),
)


def report_own_ip(report: Any) -> None:
    [remote] = (peer for peer in report["Router"]["Peers"] if peer["Name"] == H2.peer)
    remote["Connections"] = [{"Name": H1.peer, "NickName": "h1", "Address": f"{H1.underlay_ip}:6783", "Outbound": True}]


def ports(*numbers: int, protocol: str = "tcp") -> Change:
    published = tuple(PublishedPort(protocol, None, number, number) for number in numbers)
    return h1(
        runtime_containers=[RuntimeContainer("c1", "c1", {}, ContainerNetworking(published_ports=published))],
        foreign_interfaces=[ForeignInterface("c1", "eth0", "", (GATEWAY_IP,), 7, "docker_gwbridge", ())],
        dnat_target=(GATEWAY_IP, 80),
        edit_report=report_own_ip,
    )


WEB_AND_DHCP = ContainerNetworking(
    published_ports=(PublishedPort("tcp", None, 80, 80), PublishedPort("udp", None, 67, 67))
)
PI_HOLE = h1(**{**ports().readings, "runtime_containers": [RuntimeContainer("c1", "c1", {}, WEB_AND_DHCP)]})


def redirect_other_hosts(connection: Any) -> Any:
    return ip_address("172.17.0.2") if connection[0] == ip_address(H2.underlay_ip).packed else GATEWAY_IP, 80


def firewall(rule: str) -> Change:
    return h1(read_ruleset=iptables("FORWARD", f"{rule} -p tcp -m tcp --dport 80 -j DROP"))


def proxy(responses: dict[int, Server], backend: Server = PAGE, site: ProxiedSite = SITE, **state: bool) -> Change:
    local = LocalProxy("c1", "c1", "e/t", [ip_address(H1.container_ip)], [site], **state)
    servers = {f"{H1.underlay_ip}:{port}": response for port, response in responses.items()}
    return h1(
        **ports(*responses).readings,
        component=Component(name="sites", check=CheckInputs(local_proxies=lambda: [local])),
        http_responses={**servers, f"{H2.container_ip}:80": backend, f"{H1.container_ip}:80": PAGE},
    )


def served(application: Server) -> Change:
    """Return a proxy that relays the responses of its backend."""
    return proxy({80: application}, application)


def behind_login(visitor: HttpResponse, login: HttpResponse) -> Change:
    readings = proxy({80: visitor}, site=BEHIND_LOGIN).readings
    return h1(**{**readings, "http_responses": {**readings["http_responses"], f"{H1.container_ip}:9091": login}})


def replicas(*statuses_of_proxy: int) -> Change:
    """Return a site whose second backend fails, and a proxy that responds with these statuses in turn."""
    site = replace(SITE, backends=[*SITE.backends, SiteBackend(ip_address(H2.container_ip), 81)])
    statuses = cycle(statuses_of_proxy)
    readings = proxy({80: lambda _page: HttpResponse(next(statuses))}, site=site).readings
    failing = {f"{H2.container_ip}:81": HttpResponse(500)}
    return h1(**{**readings, "http_responses": {**readings["http_responses"], **failing}})


def redirect_to_login(login: HttpResponse) -> Server:
    return lambda page: HttpResponse(302, {"location": "login?token=secret"}) if page.target == "/" else login


def require_cookies(page: Page) -> HttpResponse:
    redirect = HttpResponse(302, {"location": "/", "set-cookie": "a=1; Path=/\nb=2"})
    return PAGE if page.cookies == {"a": "1", "b": "2"} else redirect


def fail_at_api(page: Page) -> HttpResponse:
    return HttpResponse(500) if page.target == "/api" else NOT_FOUND


def accept_only_localhost(page: Page) -> HttpResponse:
    return PAGE if page.host_name == "localhost" else BAD_REQUEST


def check(*changes: Change) -> CheckReport:
    return run_check("", h2(rpc_responses={"host": NO_FINDINGS}), *changes)


@pytest.mark.parametrize(
    ("code", "verdict", "changes"),
    [
        case("published-port-dead", BROKEN, "c1 listens on 0.0.0.0:80", ports(81), CLOSED),
        case("published-port-dead", WARNING, "", ports(81), CLOSED, h1(attached_at_by_mac={H1.container_mac: 0.0})),
        case("published-port-dead", BROKEN, "c1 received the packets", ports(80), h1(**LOST)),
        case("published-port-dead", BROKEN, "between eth0 and docker_gwbridge", ports(80), *NOT_FORWARDED),
        case("published-port-dead", BROKEN, "--dport 80", ports(80), *NOT_FORWARDED, firewall("-i eth0")),
        case("published-port-dead", BROKEN, "c2 received the packets", *PUBLISHED, everywhere(**LOST)),
        case("bridge-not-masqueraded", WARNING, "restart Docker", ON_BRIDGE, c1(routes={str(EXTERNAL[4]): VIA_BRIDGE})),
        case("published-port-redirected", BROKEN, "", ports(80), h1(dnat_target=(ip_address("10.0.0.7"), 80))),
        case("published-port-redirected", BROKEN, "172.17.0.2:80", ports(80), h1(dnat_target=redirect_other_hosts)),
        case("probes-not-allowed", WARNING, "", ports(80), *NOT_FORWARDED, firewall("! -s 192.0.2.0/24")),
        case("firewall-drops-routed", WARNING, "", ports(80), *NOT_ARRIVED, firewall("-i eth0")),
        case(
            "ingress-not-tested",
            OK,
            "another interface",
            ports(80),
            *NOT_FORWARDED,
            firewall("-i eth0"),
            h1(list_uplinks=["eth0", "wg0"]),
        ),
        case("ingress-not-tested", OK, "a firewall before the host", ports(5432), *NOT_ARRIVED),
        case("published-port-filtered", WARNING, "80/tcp", ports(80), *NOT_ARRIVED),
        case("published-port-filtered", WARNING, "8000/tcp", proxy({8000: PAGE}), *NOT_ARRIVED),
        case(
            "ingress-not-tested",
            OK,
            "policy",
            ports(80),
            h2(**LOST),
            npc(kernel={"ingress": {"allowed": False, "refused_by": ["default/db"]}}),
        ),
        case("ingress-not-tested", OK, "UDP", ports(53, protocol="udp"), h1(probe_outcomes={"udp": ""})),
        case("ingress-not-tested", OK, "2000-2009/tcp", ports(*range(2000, 2010)), CLOSED),
        case("ingress-not-tested", OK, "did not respond", service(Publish=["h2"]), h2(rpc_responses={"alive": None})),
        case("ingress-not-tested", OK, "rule", proxy({80: NOT_FOUND}, site=replace(SITE, routed_prefix=""))),
        case("site-application-error", BROKEN, "/api", proxy({80: fail_at_api}, fail_at_api, AT_API)),
        case("site-port-closed", WARNING, "port 80,", proxy({8080: DASHBOARD})),
        case(
            "site-certificate-missing",
            WARNING,
            "",
            proxy({443: DEFAULT_CERTIFICATE}, site=replace(SITE, may_use_default_certificate=True)),
        ),
        case("published-port-dead", WARNING, "67/udp", PI_HOLE, h1(probe_outcomes={"udp": REFUSED})),
        case("site-proxy-closed", WARNING, "", proxy({})),
        case("site-not-routed", BROKEN, "http://a", proxy({80: NOT_FOUND, 8080: DASHBOARD})),
        case("site-not-routed", BROKEN, "https://a", proxy({80: TO_HTTPS, 443: NOT_FOUND})),
        case("site-not-routed", BROKEN, "", proxy({80: HttpResponse(200, {"server": "Caddy"})}, is_caddy=True)),
        case("site-config-not-loaded", BROKEN, "", proxy({80: NOT_FOUND}, is_outdated=True)),
        case("site-certificate-missing", BROKEN, "", proxy({80: TO_HTTPS, 443: DEFAULT_CERTIFICATE})),
        case("site-certificate-missing", WARNING, "", proxy({80: PAGE, 443: DEFAULT_CERTIFICATE})),
        case("site-https-closed", WARNING, "", proxy({80: TO_HTTPS})),
        case("site-proxy-unresponsive", BROKEN, "", proxy({80: SILENT})),
        case("site-gateway-error", BROKEN, "although c2 on h2 answers", proxy({80: HttpResponse(500)})),
        case("site-backend-unresponsive", BROKEN, "c2 on h2", proxy({8000: SILENT}, SILENT)),
        case("site-backend-unresponsive", BROKEN, "c2 on h2", proxy({80: HttpResponse(401)}, SILENT)),
        case("site-application-error", WARNING, "403", proxy({80: FORBIDDEN_PAGE}, FORBIDDEN_PAGE)),
        case("site-backend-unresponsive", WARNING, "", proxy({80: HttpResponse(403)}, HttpResponse(error="closed"))),
        case(
            "site-backend-unresponsive",
            WARNING,
            "",
            proxy({80: HttpResponse(502)}, HttpResponse(error="closed", is_closed_by_server=True)),
        ),
        case("site-application-error", BROKEN, "'Host': 'h2'", proxy({80: TO_LOGIN}, HttpResponse(502))),
        case("site-not-routed", BROKEN, "", proxy({80: LANDING_PAGE}, site=BESIDE_CATCH_ALL)),
        case("site-not-routed", BROKEN, "", proxy({80: HttpResponse(404)}, site=BESIDE_CATCH_ALL)),
        case("site-application-error", BROKEN, "", proxy({80: HttpResponse(503)}, HttpResponse(503))),
        case("site-application-error", BROKEN, "", proxy({80: HttpResponse(500)}, HttpResponse(500))),
        case("site-application-error", WARNING, "", proxy({80: TO_LOGIN}, HttpResponse(500))),
        case(
            "site-application-error",
            BROKEN,
            f"{NAME}/login with the status 500",
            served(redirect_to_login(HttpResponse(500))),
        ),
        case(
            "site-application-error", BROKEN, "/login with the status 404", served(redirect_to_login(HttpResponse(404)))
        ),
        case(
            "site-application-error", BROKEN, "", proxy({80: HttpResponse(401)}, redirect_to_login(HttpResponse(503)))
        ),
        case("site-application-error", BROKEN, "a redirect loop", served(TO_ITSELF)),
        case("site-application-error", BROKEN, "the status 400", served(accept_only_localhost)),
        case("site-gateway-error", BROKEN, "a redirect loop", proxy({80: TO_HTTPS, 443: TO_HTTPS})),
        case("site-certificate-missing", BROKEN, "expired", proxy({80: PAGE, 443: EXPIRED})),
        case(
            "site-certificate-missing",
            BROKEN,
            "expired",
            proxy({443: EXPIRED}, site=replace(SITE, may_use_default_certificate=True)),
        ),
        case(
            "site-certificate-expiring",
            WARNING,
            "2027-01-09",
            proxy({443: replace(PAGE, certificate_expires_on="2027-01-09")}),
        ),
        case(
            "site-backend-unresponsive", BROKEN, "the login server c1 on h1: no response", behind_login(SILENT, SILENT)
        ),
        case(
            "site-application-error",
            BROKEN,
            "the login server c1 on h1",
            behind_login(HttpResponse(500), HttpResponse(500)),
        ),
        case("site-application-error", BROKEN, "the status 500", replicas(200, 200, 200, 500)),
        case(
            "site-not-routed",
            BROKEN,
            "may lack the router's HTTP middleware sso@file",
            proxy({80: NOT_FOUND}, site=replace(SITE, foreign_references=["HTTP middleware sso@file"])),
        ),
        case("site-gateway-error", BROKEN, "first asks the login server c1", behind_login(HttpResponse(500), PAGE)),
    ],
)
def test_a_failed_probe_names_its_hop(code: str, verdict: Severity, changes: Sequence[Any]) -> None:
    text, *faults = changes
    report = check(*faults)
    assert_checked(code, verdict, report)
    assert text in str([row for row in report["Findings"] if row["Code"] == code])


@pytest.mark.parametrize(
    ("changes", "affected"),
    [([ports(81), CLOSED], "c1"), ([proxy({80: SILENT})], "c1"), ([proxy({80: NOT_FOUND})], "c2")],
    ids=["closed port", "hung proxy", "no route"],
)
def test_a_failed_probe_affects_the_backends_unless_the_proxy_fails(changes: Sequence[Change], affected: str) -> None:
    assert [row["Affected"] for row in check(*changes)["Findings"] if row["State"] == BROKEN] == [[affected]]


@pytest.mark.parametrize(
    "changes",
    [
        *([proxy({80: HttpResponse(status)})] for status in (200, 302, 401, 403, 404, 405, 501)),
        [replicas(200)],
        [proxy({80: NOT_FOUND}, NOT_FOUND)],
        [proxy({80: FORBIDDEN_API}, FORBIDDEN_API)],
        [proxy({80: TO_LOGIN}, FORBIDDEN_PAGE)],
        [proxy({80: redirect_to_login(PAGE)})],
        [proxy({80: require_cookies})],
        [proxy({80: TO_LOGIN}, TO_ITSELF)],
        [proxy({80: BAD_REQUEST}, BAD_REQUEST)],
        [proxy({80: HttpResponse(302, {"location": "http://[invalid"})})],
        [proxy({80: PAGE, 443: replace(NOT_FOUND, is_certificate_expired=True)})],
        [proxy({80: LANDING_PAGE}, LANDING_PAGE, BESIDE_CATCH_ALL)],
        [proxy({80: HttpResponse(404)}, NOT_FOUND, BESIDE_CATCH_ALL)],
        [proxy({80: HttpResponse(401)}, site=BESIDE_CATCH_ALL)],
        [proxy({80: PAGE}, TO_HTTPS, BESIDE_CATCH_ALL)],
        [proxy({80: LANDING_PAGE, 443: PAGE}, site=BESIDE_CATCH_ALL)],
        [proxy({80: TO_HTTPS, 443: PAGE})],
        [proxy({80: PAGE, 443: replace(NOT_FOUND, certificate_error="default")})],
        [proxy({80: NOT_FOUND, 8443: PAGE})],
        [proxy({443: HttpResponse(needs_client_certificate=True)})],
        [proxy({80: PAGE}, is_caddy=True), ports(80, 443), CLOSED, c1(read_listeners=())],
    ],
)
def test_a_working_site_causes_no_finding(changes: Sequence[Change]) -> None:
    assert check(*changes)["Findings"] == []


def test_a_backend_with_https_is_a_suspect_of_a_failure_in_the_proxy() -> None:
    site = replace(SITE, backends=[SiteBackend(ip_address(H2.container_ip), 443, uses_tls=True)])
    readings = proxy({80: HttpResponse(500)}, site=site).readings
    responses = {**readings["http_responses"], f"{H2.container_ip}:443": DEFAULT_CERTIFICATE}
    [finding] = check(h1(**{**readings, "http_responses": responses}))["Findings"]
    assert finding["Cause"].endswith("although c2 on h2 answers; the proxy may reject the backend's certificate")


@pytest.mark.parametrize(("is_allowed", "request_count"), [(False, 0), (True, 1)])
def test_a_proxy_gets_no_request_that_policy_would_deny(is_allowed: bool, request_count: int) -> None:
    server = Mock(return_value=PAGE)
    policy = npc(kernel={"egress": {"allowed": is_allowed, "refused_by": ["e/label:t"]}})
    findings = check(proxy({80: server}), policy, h1(probe_outcomes={H2.container_ip: ""}))["Findings"]
    assert server.call_count == request_count
    assert ["egress is denied: e/label:t" in row["Cause"] for row in findings] == [True] * (not is_allowed)


@pytest.mark.parametrize(("source", "verdict"), [("lan", BROKEN), ("host", OK)])
def test_a_check_of_one_port_sends_the_probes_of_its_client(source: str, verdict: Severity) -> None:
    assert run_check(f"{source} {H1.underlay_ip} 80", ports(80), *NOT_FORWARDED)["Verdict"]["State"] == verdict


@pytest.mark.parametrize(
    ("code", "verdict", "changes"), [case("published-port-filtered", WARNING, ports(80), *NOT_ARRIVED)]
)
def test_a_named_port_is_expected_to_be_open(code: str, verdict: Severity, changes: Sequence[Change]) -> None:
    assert_checked(code, verdict, run_check(f"lan {H1.underlay_ip} 80", *changes))


@pytest.mark.parametrize(("other_proxy", "count"), [("e/internal", 0), ("e/external", 1)])
def test_entry_points_may_select_another_proxy_but_not_another_replica(other_proxy: str, count: int) -> None:
    fault = codes.SITE_NOT_ROUTED.finding(proxy="c1", url=NAME, status=404)
    probes = [IngressProbe(HOST1, NAME, "e/external", fault, is_optional=True), IngressProbe(HOST2, NAME, other_proxy)]
    assert len(ingress_findings(probes, {})) == count


def test_a_response_that_is_too_large_keeps_its_faults() -> None:
    failed = IngressProbe(HOST2, NAME, fault=codes.SITE_PROXY_CLOSED.finding(HOST2, proxy="c1"))
    response = encode_ingress_probes([*[IngressProbe(HOST2, "a" * 250)] * 1000, failed])
    first, *_, last = decode_ingress_probes(response, HOST2, RECEIVER)
    assert (first, last.fault and last.fault.code) == (failed, "host-not-checked")
    assert len(pack(response)) < MAX_BYTES
