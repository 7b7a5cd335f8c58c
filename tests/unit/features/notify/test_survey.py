"""Which findings open an incident, and which evidence ends it."""

from dataclasses import replace
from typing import Any

import pytest

from tests.unit.api.fake import SERVICE
from tests.unit.controllers.presence.snapshots import connected_presence
from tests.unit.features.notify.observations import container, crash, endpoint, observe
from weave.api import codes
from weave.api.diagnosis.findings import NETWORK, NO_HOST, ContainerRef, Finding, Host, Qualifier, Scope, Subject
from weave.api.diagnosis.subjects import subject_of
from weave.diagnosis.observations import ConnectionObservations, DependencyObservations, IngressProbe
from weave.features.notify.gossip import Absence, Incident
from weave.features.notify.messages import describe_fault
from weave.features.notify.survey import FaultKey, Outcome, Survey, build_survey, select_watched_hosts
from weave.model.names import PeerName
from weave.traffic.services.findings import service_findings

P1, P2, P3 = map(PeerName, ("p1", "p2", "p3"))
NICKNAMES = {P1: "vps", P2: "home2", P3: "office1"}
VPS, HOME, OFFICE = (Host(peer, nickname) for peer, nickname in NICKNAMES.items())
DATABASE = Subject(Scope.WORKLOAD, P2, "shop/db")
WEB = Subject(Scope.WORKLOAD, P1, "shop/web")
HOME2 = Subject(Scope.HOST, P2)
LINK = Subject(Scope.LINK, P1, P2)
RUNNING = [endpoint(HOME)]
FULL_DISK = codes.STATE_NOT_STORED.finding(HOME, message="the disk is full")
LINK_DOWN = codes.LINK_DOWN.finding(HOME, other_host=VPS, peer="vps", reason="no tunnel")
START_FAILED = replace(
    codes.CONTAINER_START_FAILED.finding(HOME, container="shop-db-1", networks="shop", error="no address"),
    container=container(HOME),
)
UNREACHABLE = codes.PEER_UNREACHABLE.finding(VPS, other_host=HOME, peer="home2")
DATABASE_DOWN = replace(crash(HOME), qualifiers=frozenset())
DATABASE_GONE = codes.SERVER_GONE.finding(HOME, address="10.32.0.5")
SITE_DOWN = codes.SITE_DOWN.finding(name="shop.example.com", states="shop-db-1 on home2 is unreachable").affecting(
    "db-of-home2"
)
SHOP = Subject.of_site("shop.example.com")
SITES = [
    {
        "Name": SHOP.name,
        "Project": "shop",
        "Backends": [{"ContainerID": "db-of-home2", "Container": "shop-db-1", "NickName": "home2"}],
    }
]
SERVED = IngressProbe(VPS, SHOP.name, "edge/traefik")
EXPIRED = replace(
    SERVED, fault=codes.SITE_CERTIFICATE_MISSING.finding(VPS, proxy="traefik", url=SHOP.name, error="expired")
)


def survey(*findings: Finding, lost: PeerName | None = None, absences=None, **inputs) -> Survey:
    presence = connected_presence(P1, NICKNAMES.keys() - {lost})
    return build_survey(observe(NICKNAMES, presence, findings, **inputs), absences or {})


def dependency(error: Finding) -> DependencyObservations:
    connection = ConnectionObservations("shop/web", "shop/db", VPS, findings=[error])
    return DependencyObservations(
        "web-of-vps", "shop/web does not reach shop/db", "shop/db", connection, server_ids=frozenset({"db-of-home2"})
    )


def subjects(result: Survey) -> list[Subject]:
    return [key.subject for key in result.faults]


def outcome(result: Survey, subject: Subject, code: str = "") -> Outcome | None:
    return result.outcome_of(Incident("phone", subject, "", code, 0))


def visit(site: str, service: str) -> IngressProbe:
    """Return a visit that a container of the VPS answers with 500."""
    fault = codes.SITE_APPLICATION_ERROR.finding(VPS, backend=service, name=site, response="the status 500")
    return IngressProbe(VPS, site, "edge/traefik", replace(fault, container=container(VPS, service)))


def test_a_crash_names_only_the_sites_whose_visits_have_failed() -> None:
    sites = [{"Name": name, "Project": "shop", "Backends": []} for name in ("a.example.com", SHOP.name)]
    inputs = {"dependencies": [dependency(DATABASE_DOWN)], "ingress": [visit("a.example.com", "web"), SERVED]}
    [fault] = survey(crash(HOME), Sites=sites, **inputs).faults.values()
    assert describe_fault(fault).endswith("Exited (3) 5 seconds ago. It affects a.example.com.")


def test_a_dead_host_is_one_fault_that_affects_the_sites_of_other_hosts_too() -> None:
    states = [
        kind.finding(host, other_host=HOME, peer="home2")
        for kind in (codes.PEER_UNREACHABLE, codes.PEER_DOWN)
        for host in (VPS, OFFICE)
    ]
    down = replace(SITE_DOWN, sites=frozenset({SHOP.name}))
    inputs = {"dependencies": [dependency(DATABASE_GONE)], "ingress": [visit("a.example.com", "web")], "Sites": SITES}
    [(key, fault)] = survey(*states, down, lost=P2, **inputs).faults.items()
    assert (key.subject, fault.sites) == (Subject(Scope.REACHABILITY, P2), ("a.example.com", SHOP.name))


@pytest.mark.parametrize("order", [1, -1])
def test_the_dead_links_of_one_host_are_one_fault_in_any_order(order: int) -> None:
    links = [codes.LINK_NO_REPLY.finding(host, other_host=HOME, peer="home2", port=6783) for host in (VPS, OFFICE)]
    fault = codes.SITE_BACKEND_UNRESPONSIVE.finding(VPS, proxy="p", url=SHOP.name, backend="db", error="timeout")
    lost = replace(SERVED, fault=replace(fault, container=container(HOME)))
    [(key, found)] = survey(*links[::order], ingress=[lost], Endpoints=RUNNING).faults.items()
    assert (key.subject, found.sites) == (LINK, (SHOP.name,))


@pytest.mark.parametrize(
    "result",
    [
        codes.ADDRESS_NOT_TESTED.finding(target="the connection", error="the check ran out of time"),
        codes.CAUSE_UNKNOWN.finding(VPS),
    ],
    ids=["not probed", "lost"],
)
def test_a_dead_link_explains_a_client_whose_probes_show_no_cause(result: Finding) -> None:
    link = codes.LINK_NO_REPLY.finding(VPS, other_host=HOME, peer="home2", port=6783)
    inputs = {"dependencies": [dependency(result)], "ingress": [visit("a.example.com", "web")], "Endpoints": RUNNING}
    [(key, fault)] = survey(link, **inputs).faults.items()
    assert (key.subject, fault.sites) == (LINK, ("a.example.com",))


def test_an_absent_host_that_only_the_ring_names_is_a_fault_until_it_is_removed() -> None:
    hosts = select_watched_hosts({P1: "vps", P2: "forgotten"}, mesh_peers={P1}, ring_owners={P1, P3})
    observed = observe(hosts, connected_presence(P1, {P1}))
    assert subjects(build_survey(observed, {})) == [Subject(Scope.REACHABILITY, P3)]
    assert build_survey(observed, {P3: Absence(is_removed=True)}).faults == {}


def test_a_client_that_crashes_with_its_server_is_no_root_cause() -> None:
    result = survey(crash(HOME), crash(VPS, "web"), dependencies=[dependency(DATABASE_DOWN)])
    assert subjects(result) == [DATABASE]
    assert outcome(result, WEB) is None


def test_a_client_that_crashes_with_the_host_of_its_server_is_no_root_cause() -> None:
    client, dependencies = crash(VPS, "web"), [dependency(DATABASE_GONE)]
    assert subjects(survey(client, dependencies=dependencies, lost=P2)) == [Subject(Scope.REACHABILITY, P2)]
    assert subjects(survey(client, codes.RUNTIME_UNRESPONSIVE.finding(HOME), dependencies=dependencies)) == [HOME2]


def test_a_denial_is_a_fault_of_its_client() -> None:
    denial = codes.POLICY_DENIES.finding(HOME, flow="tcp/5432", direction="the connection", error="", request="")
    assert [*survey(crash(VPS, "web"), dependencies=[dependency(denial)]).faults] == [(WEB, denial.code)]


@pytest.mark.parametrize("cause", [DATABASE_GONE, replace(DATABASE_DOWN, container=None)], ids=["removed", "stopped"])
def test_a_crash_is_reported_as_the_fault_of_its_missing_server(cause: Finding) -> None:
    [(key, fault)] = survey(crash(VPS, "web"), dependencies=[dependency(cause)]).faults.items()
    assert key == (DATABASE, cause.code)
    assert describe_fault(fault).startswith(f"BROKEN on home2: shop/web does not reach shop/db: {cause.cause}.")


def test_an_unrelated_fault_hides_no_crash() -> None:
    result = survey(crash(VPS, "web"), crash(HOME, "cache"), FULL_DISK, dependencies=[dependency(DATABASE_GONE)])
    assert {*subjects(result)} == {DATABASE, Subject(Scope.WORKLOAD, P2, "shop/cache"), HOME2}


def test_a_finding_is_recognised_by_its_container_and_not_by_its_words() -> None:
    hung = codes.SERVER_NOT_ACCEPTING.finding(HOME, port=5432, container="shop/db", waiting=3)
    reported = [replace(hung, cause=name).affecting(f"{name}-of-home2") for name in ("db", "cache")]
    presence = connected_presence(P1, NICKNAMES.keys())
    errors = observe(NICKNAMES, presence, [crash(VPS, "web"), *reported], [dependency(hung)]).evaluation.errors
    causes = [error.cause for error in errors if error.code == hung.code]
    assert causes == [f"shop/web does not reach shop/db: {hung.cause}", "cache"]


def test_each_cause_on_a_host_is_a_fault_of_its_own() -> None:
    other = codes.RECONCILE_FAILED.finding(HOME, message="another error")
    assert [*survey(FULL_DISK, other).faults] == [(HOME2, FULL_DISK.code), (HOME2, other.code)]


def test_two_hosts_with_one_nickname_are_two_subjects() -> None:
    twins = {P1: "vps", P2: "twin", P3: "twin"}
    running = [endpoint(HOME), endpoint(OFFICE)]
    crashes = [replace(crash(host), host=replace(host, nickname="twin")) for host in (HOME, OFFICE)]
    observed = observe(twins, connected_presence(P1, twins.keys()), crashes, Endpoints=running)
    assert [subject_of(error).peer for error in observed.evaluation.errors] == [P2, P3]


def test_a_failure_in_the_proxy_is_a_fault_of_the_site() -> None:
    assert subjects(survey(ingress=[EXPIRED])) == [SHOP]


def test_a_lost_host_hides_only_its_symptoms() -> None:
    unreachable = codes.PEER_UNREACHABLE.finding(VPS, other_host=HOME, peer="home2")
    result = survey(unreachable, SITE_DOWN, replace(FULL_DISK, host=NO_HOST), lost=P2, Sites=SITES)
    assert subjects(result) == [Subject(Scope.REACHABILITY, P2), NETWORK]
    assert subjects(survey(SITE_DOWN, Sites=SITES, Endpoints=RUNNING)) == [DATABASE]


def test_a_warning_and_a_drained_host_are_no_faults() -> None:
    assert not survey(FULL_DISK.qualified(Qualifier.DEGRADED), lost=P3, absences={P3: Absence(is_removed=False)}).faults


@pytest.mark.parametrize(
    ("cause", "lost"), [(crash(HOME, "proxy"), None), (UNREACHABLE, P2)], ids=["crash", "dead host"]
)
def test_the_loss_of_the_proxy_affects_all_sites(cause: Finding, lost: PeerName | None) -> None:
    missing = codes.SITE_PROXY_MISSING.finding(workload="shop/proxy").qualified(Qualifier.UNCONFIRMED)
    unserved = replace(codes.SITE_WITHOUT_PROXY.finding(name=SHOP.name), sites=frozenset({SHOP.name}))
    result = survey(cause, replace(missing, container=ContainerRef.of_absent("shop/proxy")), unserved, lost=lost)
    assert [fault.sites for fault in result.faults.values()] == [(SHOP.name,)]


def test_disabled_forwarding_is_one_fault_for_all_published_ports() -> None:
    ports = [codes.PUBLISHED_PORT_DEAD.finding(VPS, target=port, client="home2") for port in (80, 443)]
    disabled = codes.FORWARDING_DISABLED.finding(VPS, name="net.ipv4.ip_forward")
    assert [key.code for key in survey(*ports, disabled).faults] == [disabled.code]


def test_a_drained_host_hides_no_missing_proxy() -> None:
    findings = UNREACHABLE.qualified(Qualifier.UNUSED), codes.SITE_PROXY_MISSING.finding(workload="edge/traefik")
    assert subjects(survey(*findings, lost=P2, absences={P2: Absence(is_removed=False)})) == [NETWORK]
    assert subjects(survey(*findings, lost=P2)) == [Subject(Scope.REACHABILITY, P2)]


def test_a_host_without_peers_is_not_the_cause_of_its_outages() -> None:
    alone = codes.MESH_ISOLATED.finding(VPS, port=6783).qualified(Qualifier.UNUSED)
    dead = codes.PUBLISHED_PORT_DEAD.finding(VPS, target="tcp/80", client="vps")
    missing = codes.SITE_PROXY_MISSING.finding(workload="edge/traefik")
    assert {key.code for key in survey(alone, dead, missing).faults} == {dead.code, missing.code}


def test_a_stopped_docker_is_a_fault_unless_its_host_is_drained() -> None:
    outage = codes.RUNTIME_UNRESPONSIVE.finding(HOME)
    assert describe_fault(survey(outage).faults[FaultKey(HOME2, outage.code)]).startswith(
        "WARNING on home2: Docker is stopped"
    )
    assert not survey(outage, absences={P2: Absence(is_removed=False)}).faults


DOCKER_STOPPED = codes.RUNTIME_UNRESPONSIVE.finding(HOME)


@pytest.mark.parametrize(
    ("findings", "lost", "label"),
    [
        ([UNREACHABLE], P2, "BROKEN"),
        ([UNREACHABLE.qualified(Qualifier.UNUSED)], P2, "WARNING"),
        ([codes.MESH_ISOLATED.finding(VPS, other_host=OFFICE, port=6783)], P2, "BROKEN"),
        ([codes.ROUTER_UNRESPONSIVE.finding(HOME, other_host=VPS, host="home2")], None, "WARNING"),
        ([DOCKER_STOPPED], None, "WARNING"),
        ([DOCKER_STOPPED, DATABASE_GONE], None, "BROKEN"),
    ],
)
def test_a_message_has_the_severity_of_the_check(findings: list[Finding], lost: PeerName | None, label: str) -> None:
    fault, *_ = survey(*findings, lost=lost).faults.values()
    assert describe_fault(fault).startswith(f"{label} on home2: ")


def test_a_merged_finding_is_a_fault_of_each_host() -> None:
    assert {*subjects(survey(FULL_DISK, replace(FULL_DISK, host=OFFICE)))} == {HOME2, Subject(Scope.HOST, P3)}


def test_both_ends_report_the_same_link() -> None:
    reverse = replace(LINK_DOWN, host=VPS, other_host=HOME)
    assert subjects(survey(LINK_DOWN)) == subjects(survey(reverse)) == [LINK]


def test_a_service_without_a_healthy_backend_is_a_fault_of_the_backend() -> None:
    backend = {"ContainerID": "db-of-home2", "NickName": "home2", "State": "down", "Reason": "connection refused"}
    service: Any = {**SERVICE, "Backends": [backend]}
    assert subjects(survey(*service_findings([service]), Endpoints=RUNNING)) == [DATABASE]


def test_a_container_outside_compose_recovers_by_its_dns_name() -> None:
    dns = {"Entries": [{"ContainerID": "c0ffee", "Hostname": f"{name}.weave.local."} for name in ("alias", "redis")]}
    result = survey(DNS=dns, Endpoints=[{"ContainerID": "c0ffee", "Peer": P2, "Labels": {}}])
    assert outcome(result, Subject(Scope.WORKLOAD, P2, "redis")) is Outcome.RECOVERED


@pytest.mark.parametrize(
    ("subject", "result", "expected"),
    [
        (DATABASE, survey(Endpoints=RUNNING), Outcome.RECOVERED),
        (DATABASE, survey(), Outcome.REMOVED),
        (DATABASE, survey(crash(HOME), Endpoints=RUNNING), None),
        (DATABASE, survey(START_FAILED), None),
        (DATABASE, survey(START_FAILED.qualified(Qualifier.STOPPED)), None),
        (DATABASE, survey(codes.RUNTIME_UNRESPONSIVE.finding(HOME), Endpoints=RUNNING), None),
        (DATABASE, survey(codes.ADDRESS_NOT_TESTED.finding(HOME, target="a container", error="timeout")), None),
        (DATABASE, survey(codes.ROUTER_UNRESPONSIVE.finding(HOME, host="home2"), Endpoints=RUNNING), None),
        (DATABASE, survey(lost=P2, Endpoints=RUNNING), None),
        (DATABASE, survey(lost=P2, absences={P2: Absence(is_removed=False)}), None),
        (DATABASE, survey(lost=P2, absences={P2: Absence(is_removed=True)}), Outcome.REMOVED),
        (DATABASE, survey(lost=P2, Revoked=[P2]), Outcome.REMOVED),
        (HOME2, survey(), Outcome.RECOVERED),
        (HOME2, survey(FULL_DISK.qualified(Qualifier.DEGRADED)), None),
        (HOME2, survey(codes.RECONCILE_FAILED.finding(HOME, message="another error")), Outcome.RECOVERED),
        (HOME2, survey(codes.HOST_NOT_CHECKED.finding(HOME, what="the firewall", error="timeout")), None),
        (SHOP, survey(ingress=[SERVED], Sites=SITES), Outcome.RECOVERED),
        (SHOP, survey(ingress=[SERVED, EXPIRED], Sites=SITES), None),
        (SHOP, survey(ingress=[replace(SERVED, untested_reason="no time")], Sites=SITES), None),
        (SHOP, survey(), Outcome.REMOVED),
        (SHOP, survey(lost=P2), None),
        (LINK, survey(), Outcome.RECOVERED),
        (LINK, survey(lost=P2), None),
        (NETWORK, survey(lost=P2), None),
    ],
)
def test_an_incident_ends_only_with_evidence(subject: Subject, result: Survey, expected: Outcome | None) -> None:
    assert outcome(result, subject, FULL_DISK.code) is expected
