"""What services report to `weave check`."""

import shlex
from ipaddress import ip_address

import pytest

from tests.unit.api.fake import SERVICE
from weave.api.diagnosis.severity import severity_of
from weave.api.report import EndpointReport
from weave.api.traffic.services import CHECK_TIMEOUT_S, BackendReport, ServiceReport
from weave.api.traffic.vip import VipReport
from weave.cli.service import add
from weave.model.networks import NetworkMap
from weave.traffic.services.findings import START_S, explain_failure, service_findings, virtual_servers


def backend(state: str, reason: str = "", host: str = "h2") -> BackendReport:
    return {**SERVICE["Backends"][0], "State": state, "Reason": reason, "NickName": host}


@pytest.mark.parametrize(
    ("backends", "seconds", "state"),
    [
        ([backend("up")], 0, None),
        ([backend("down"), backend("up")], 0, None),
        ([], 1, None),
        ([backend("starting", "connection refused")], 1, "note"),
        ([], START_S, "doubt"),
        ([backend("starting")], START_S, "broken"),
        ([backend("down", "no HTTP response")], 1, "broken"),
        ([backend("unreachable")], 1, "broken"),
    ],
)
def test_a_service_needs_a_container_that_is_up(
    backends: list[BackendReport], seconds: float, state: str | None
) -> None:
    found = list(service_findings([{**SERVICE, "Backends": backends, "SecondsDown": seconds}]))
    assert [severity_of(item) for item in found] == ([] if state is None else [state])


def test_the_finding_names_what_to_start() -> None:
    empty = {**SERVICE, "Addresses": ["10.32.0.9"], "Backends": [], "SecondsDown": START_S}
    assert [
        item.text
        for members in ("web", "label:app=web,tier=front")
        for item in service_findings([{**empty, "Of": members}])
    ] == [
        f"the service front has no backends, so it refuses connections; start containers {text} in the subnet of "
        "10.32.0.9, or remove the service: `weave service rm front`"
        for text in ("named web", "labelled app=web,tier=front")
    ]


def test_the_finding_explains_why_no_backend_is_ready() -> None:
    backends = [
        backend("down", "connection refused"),
        backend("starting", "connection refused"),
        backend("unreachable", host="h3"),
    ]
    [found] = service_findings([{**SERVICE, "Backends": backends}])
    assert found.evidence == "connection refused (2 backends), h3 is not reachable (1 backend)"


def test_the_printed_command_keeps_all_settings_of_the_service() -> None:
    vip: VipReport = {"Address": "192.0.2.50", "For": [], "Holder": "", "Hosts": [], "PreferredHosts": ["h1"]}
    service: ServiceReport = {
        **SERVICE,
        "Ports": ["80:8080/tcp", "5000-5010/udp"],
        "Of": "label:app=web",
        "Check": "http:8080/health?a&b",
        "CheckHost": "",
        "CheckIntervalSeconds": 5,
        "CheckTimeoutSeconds": CHECK_TIMEOUT_S,
        "Sticky": True,
        "Near": False,
        "Outside": [vip],
        "Backends": [backend("down")],
    }
    [finding] = service_findings([service])
    argv = shlex.split(finding.remedy.split("`")[-2])
    assert argv[:3] == ["weave", "service", "add"]
    assert {name: value for name, value in add.make_context("add", argv[3:]).params.items() if value} == {
        "name": "front",
        "ports": ("80:8080/tcp", "5000-5010/udp"),
        "members": "label:app=web",
        "check": "http:8080/health?a&b",
        "check_interval": "5",
        "sticky": True,
        "external_ips": ("192.0.2.50",),
        "prefer_hosts": ("h1",),
        "output": "text",
    }


SHOP: ServiceReport = {
    **SERVICE,
    "Name": "shop",
    "Addresses": ["10.32.0.77"],
    "Ports": ["80:9999/tcp", "7000-7010/udp"],
    "Outside": [{"Address": "192.0.2.50", "For": [], "Holder": "h1", "Hosts": []}],
    "Backends": [
        {**backend("up"), "Address": "10.32.0.2"},
        {**backend("draining"), "Address": "10.32.0.3"},
        {**backend("up"), "Address": "fd00::2"},
    ],
}


def test_each_address_of_a_service_is_probed_on_the_ports_of_the_service() -> None:
    inside, outside = virtual_servers([SHOP])
    assert (str(inside.address), inside.is_external_ip, str(outside.address), outside.is_external_ip) == (
        "10.32.0.77",
        False,
        "192.0.2.50",
        True,
    )
    assert [*inside.target_ports] == [("tcp", 80), ("udp", 7000)]
    assert inside.backends == (ip_address("10.32.0.2"),)
    assert [inside.target_port(*port) for port in (("tcp", 80), ("udp", 7005), ("udp", 80))] == [9999, 7005, None]


def client(address: str, peer: str = "new", container: str = "c") -> EndpointReport:
    return {
        "MAC": "",
        "Addresses": [address],
        "ContainerID": container,
        "Interface": "",
        "Peer": peer,
        "NickName": "h3",
        "Local": False,
        "Labels": {},
    }


@pytest.mark.parametrize(
    ("service", "source", "destination", "text"),
    [
        (SHOP, client("10.32.0.9/16"), "10.32.0.77", ""),
        (SHOP, client("10.33.0.9/16"), "10.32.0.1", ""),
        (SHOP, None, "192.0.2.50", ""),
        (SHOP, client("10.33.0.9/16", container="weave:expose"), "192.0.2.50", ""),
        (SHOP, client("10.33.0.9/16"), "192.0.2.50", ""),
        (SHOP, client("10.33.0.9/16"), "10.32.0.77", "has no service IP in the client's subnet (10.33.0.0/16)"),
        (SHOP, client("10.32.0.65/26"), "10.32.0.77", "has no healthy backend in the client's subnet"),
        ({**SHOP, "Backends": SHOP["Backends"][1:]}, None, "192.0.2.50", "are draining"),
        ({**SHOP, "Backends": []}, None, "192.0.2.50", "has no backends"),
    ],
)
def test_a_service_explains_why_a_client_cannot_use_it(
    service: ServiceReport, source: EndpointReport | None, destination: str, text: str
) -> None:
    found = [step.text for step in explain_failure([service], source, ip_address(destination), "", NetworkMap())]
    assert [text in line for line in found] == ([True] if text else [])


@pytest.mark.parametrize(("probed", "count"), [("shop", 0), ("cache", 1), ("", 1)])
def test_a_service_does_not_explain_the_failure_of_another_on_its_external_ip(probed: str, count: int) -> None:
    services: list[ServiceReport] = [SHOP, {**SHOP, "Name": "cache", "Backends": []}]
    assert len([*explain_failure(services, None, ip_address("192.0.2.50"), probed, NetworkMap())]) == count
