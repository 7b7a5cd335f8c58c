"""Services are parsed, validated and rendered."""

import pytest

from weave.api.traffic.services import (
    CHECK_INTERVAL_S,
    CHECK_TIMEOUT_S,
    HealthCheck,
    ServicePort,
    ServiceReport,
    ServiceSpec,
    parse_health_check,
    parse_port,
    parse_service_label,
    render_services,
)
from weave.errors import LocalError

WEB = (ServicePort(80, 8080),)


@pytest.mark.parametrize(
    ("text", "port", "again"),
    [
        ("80", ServicePort(80, 80), "80/tcp"),
        ("80:8080", ServicePort(80, 8080), "80:8080/tcp"),
        ("53/udp", ServicePort(53, 53, "udp"), "53/udp"),
        ("53:5353/UDP", ServicePort(53, 5353, "udp"), "53:5353/udp"),
        ("10000-20000/UDP", ServicePort(10000, 10000, "udp", 10001), "10000-20000/udp"),
        ("80-80", ServicePort(80, 80), "80/tcp"),
    ],
)
def test_a_port_is_read_as_it_is_shown(text: str, port: ServicePort, again: str) -> None:
    assert parse_port(text) == port == parse_port(again)
    assert str(port) == again


@pytest.mark.parametrize(
    "text",
    [
        "",
        "0",
        "80:",
        ":80",
        "65536",
        "80:0",
        "80/icmp",
        "http",
        "80:81:82",
        "-1",
        "٨٠",
        "90-80",
        "0-5",
        "1-65536",
        "80-90:8080",
        "80-90/sctp",
    ],
)
def test_an_invalid_port_is_rejected_with_an_example(text: str) -> None:
    with pytest.raises(LocalError, match="80:8080"):
        parse_port(text)


@pytest.mark.parametrize(
    ("text", "check"),
    [
        ("", HealthCheck("tcp", 8080)),
        ("tcp", HealthCheck("tcp", 8080)),
        ("tcp:9000", HealthCheck("tcp", 9000)),
        ("http:/health", HealthCheck("http", 8080, "/health")),
        ("http:9000/?a=b", HealthCheck("http", 9000, "/?a=b")),
        ("none", HealthCheck("none")),
        ("https:/health", HealthCheck("https", 8080, "/health")),
    ],
)
def test_a_health_check_defaults_to_the_target_port(text: str, check: HealthCheck) -> None:
    assert parse_health_check(text, WEB) == check
    assert parse_health_check(str(check), WEB) == check


@pytest.mark.parametrize(
    "text",
    [
        "http",
        "http:health",
        "tcp:0",
        "tcp:99999",
        "udp",
        "http:/a b",
        "http:/a\r\nX: y",
        "http:/" + "a" * 300,
        "HTTP:/",
    ],
)
def test_an_invalid_health_check_is_rejected(text: str) -> None:
    with pytest.raises(LocalError, match="check"):
        parse_health_check(text, WEB)


def test_without_a_tcp_port_there_is_nothing_to_check_by_itself() -> None:
    ports = (ServicePort(53, 53, "udp"),)
    assert parse_health_check("", ports) == HealthCheck("none")
    assert parse_health_check("tcp:53", ports) == HealthCheck("tcp", 53)
    with pytest.raises(LocalError, match="needs a TCP port"):
        parse_health_check("http:/", ports)


def test_a_label_specifies_a_whole_service() -> None:
    assert parse_service_label("shop 80:8080 53/udp http:/health near") == ServiceSpec(
        "shop",
        (ServicePort(80, 8080), ServicePort(53, 53, "udp")),
        "label:weave.service=shop",
        HealthCheck("http", 8080, "/health"),
        prefers_local_backends=True,
    )


@pytest.mark.parametrize(
    "text",
    [
        "",
        "shop",
        "80 shop",
        "shop 80 tcp http:/",
        "Shop 80",
        "shop 80 80:81",
        "a.b 80",
        "shop 80-90 85",
        "shop 80-90 90-99",
        "shop 80 check-host=a",
        "shop 80 http:/ check-host=a/b",
        "shop 80 check-interval=6m",
        "shop 53/udp check-interval=5",
        "shop 80 check-timeout=0",
    ],
)
def test_an_invalid_label_is_rejected(text: str) -> None:
    with pytest.raises(LocalError):
        parse_service_label(text)


@pytest.mark.parametrize(
    ("members", "belongs"),
    [
        ("web", True),
        ("db", False),
        ("label:app=web", True),
        ("label:app=web,tier=front", True),
        ("label:app=web,tier=back", False),
        ("label:other=", False),
    ],
)
def test_containers_belong_by_name_or_by_all_labels(members: str, belongs: bool) -> None:
    spec = ServiceSpec("shop", WEB, members, HealthCheck("tcp", 8080))
    assert spec.selects_container({"web", "web-1"}, {"app": "web", "tier": "front"}) is belongs


def test_the_table_shows_the_state_of_backends() -> None:
    service: ServiceReport = {
        "Name": "shop",
        "Addresses": ["10.32.0.9"],
        "Ports": ["80:8080/tcp"],
        "Of": "web",
        "Check": "tcp:8080",
        "CheckHost": "",
        "CheckIntervalSeconds": CHECK_INTERVAL_S,
        "CheckTimeoutSeconds": CHECK_TIMEOUT_S,
        "Sticky": True,
        "Near": False,
        "Conflicts": ["10.40.0.3"],
        "Outside": [],
        "SecondsDown": 0,
        "Backends": [
            {
                "Address": "10.32.0.2",
                "ContainerID": "c0ffee" * 8,
                "NickName": "h1",
                "State": "up",
                "Reason": "",
                "SeesClients": True,
            },
            {
                "Address": "10.40.0.1",
                "ContainerID": "web2",
                "NickName": "h2",
                "State": "down",
                "Reason": "connection refused",
                "SeesClients": True,
            },
        ],
    }
    lines = render_services([service]).splitlines()
    assert lines[1].split() == ["shop", "10.32.0.9", "80:8080/tcp", "web", "tcp:8080", "sticky", "1", "of", "2"]
    assert lines[4].split() == ["shop", "c0ffeec0ffee", "10.32.0.2", "h1", "up"]
    assert lines[5].endswith("h2    down: connection refused")
    assert "10.40.0.3 does not" in lines[-1]


def test_the_table_shows_the_owner_of_an_external_ip_and_ineligible_hosts() -> None:
    service: ServiceReport = {
        "Name": "shop",
        "Addresses": ["10.32.0.9"],
        "Ports": ["80/tcp"],
        "Of": "web",
        "Check": "tcp:80",
        "CheckHost": "",
        "CheckIntervalSeconds": CHECK_INTERVAL_S,
        "CheckTimeoutSeconds": CHECK_TIMEOUT_S,
        "Sticky": False,
        "Near": False,
        "Conflicts": [],
        "SecondsDown": 0,
        "Backends": [
            {
                "Address": "10.32.0.2",
                "ContainerID": "web1",
                "NickName": "h1",
                "State": "up",
                "Reason": "",
                "SeesClients": False,
            }
        ],
        "Outside": [
            {
                "Address": "192.168.1.50",
                "For": ["service shop"],
                "Holder": "h2",
                "Hosts": [
                    {"NickName": "h1", "State": "cannot", "Reason": "no interface in its subnet"},
                    {"NickName": "h2", "State": "holds", "Reason": ""},
                ],
            }
        ],
    }
    lines = render_services([service]).splitlines()
    assert lines[4].endswith("up (sees no client addresses)")
    assert [line.split() for line in lines[-2:]] == [
        ["shop", "192.168.1.50", "h2", "holds"],
        ["shop", "192.168.1.50", "h1", "cannot:", "no", "interface", "in", "its", "subnet"],
    ]


def test_a_special_purpose_address_is_no_external_ip() -> None:
    for text in ("0.0.0.0", "127.0.0.1", "224.0.0.1", "::", "::1", "ff02::1"):
        with pytest.raises(LocalError, match="special-purpose address"):
            parse_service_label(f"shop 80 external-ip={text}")


def test_a_label_can_set_the_options_of_the_health_check() -> None:
    spec = parse_service_label("shop 443 https:/up check-host=Shop.Example check-interval=5s check-timeout=3")
    assert spec.health_check == HealthCheck("https", 443, "/up", "shop.example", 5, 3)


@pytest.mark.parametrize("host", ["a\r\nX: y", "a\n", "a b", "a..b", "a" * 64, "ü.example"])
def test_an_invalid_host_header_is_rejected(host: str) -> None:
    with pytest.raises(LocalError, match="not a valid host name"):
        HealthCheck("http", 80, "/", host)


def test_a_label_can_request_external_ips() -> None:
    assert parse_service_label("shop 80 external-ip=any outside=fd00:0::50").external_ips == ("any", "fd00::50")
    with pytest.raises(LocalError, match="not an IP address"):
        parse_service_label("shop 80 outside=lan")


def test_a_label_takes_a_duration_in_minutes() -> None:
    assert parse_service_label("shop 80 check-interval=1m").health_check.interval_s == 60
