"""The connections that policy evaluates on the path to a published port."""

import pytest

from weave.diagnosis.trace.published_path import (
    ClientKind,
    PublishedClient,
    PublishedServer,
    choose_lan_client,
    plan_connections,
)
from weave.model.addresses import ip_address, ip_interface, split_destination
from weave.model.containers.runtime_containers import PublishedPort

HOST, SERVER = "192.168.1.1", "172.18.0.2"
LAN = PublishedClient(ClientKind.EXTERNAL, ip_address("192.168.1.9"))
OWN = PublishedClient(ClientKind.THIS_HOST, ip_address(HOST))
DOCKER = PublishedClient(ClientKind.LOCAL_CONTAINER, ip_address("10.32.0.3"), ip_address("172.18.0.3"))
ATTACHED = PublishedClient(ClientKind.LOCAL_CONTAINER, ip_address("10.32.0.4"))
REMOTE = PublishedClient(ClientKind.REMOTE_CONTAINER, ip_address("10.40.0.1"), ip_address("192.168.1.2"))
PROXIED = f"unknown {SERVER} 80"


@pytest.mark.parametrize(
    ("client", "host_ip", "has_proxy", "expected"),
    [
        (LAN, HOST, True, [f"192.168.1.9 {SERVER} 80"]),
        (LAN, "fd00::1", True, [PROXIED]),
        (LAN, "fd00::1", False, []),
        (OWN, HOST, True, [f"{HOST} {SERVER} 80"]),
        (OWN, "127.0.0.1", True, [PROXIED]),
        (OWN, "127.0.0.1", False, [f"{HOST} {SERVER} 80"]),
        (DOCKER, HOST, True, [f"10.32.0.3 {HOST} 8080", PROXIED]),
        (DOCKER, HOST, False, [f"172.18.0.3 {SERVER} 80"]),
        (ATTACHED, HOST, True, [f"10.32.0.4 {SERVER} 80"]),
        (REMOTE, HOST, True, [f"10.40.0.1 {HOST} 8080", f"192.168.1.2 {SERVER} 80"]),
    ],
)
def test_docker_proxy_splits_a_connection(
    client: PublishedClient, host_ip: str, has_proxy: bool, expected: list[str]
) -> None:
    server = PublishedServer([ip_address(SERVER)], 80, has_proxy)
    assert [
        f"{'unknown' if planned.is_from_unknown_client else planned.source} {planned.destination} {planned.port}"
        for planned in plan_connections(client, ip_address(host_ip), 8080, server)
    ] == expected


@pytest.mark.parametrize(
    ("bound", "accepts"), [(None, True), ("0.0.0.0", True), (HOST, True), ("::", False), ("127.0.0.1", False)]
)
def test_a_port_is_published_only_at_its_bound_ip(bound: str | None, accepts: bool) -> None:
    port = PublishedPort("tcp", None if bound is None else ip_address(bound), 8080, 80)
    assert port.accepts(ip_address(HOST), "tcp", 8080) == accepts
    assert not port.accepts(ip_address(HOST), "udp", 8080)


@pytest.mark.parametrize(("length", "expected"), [(24, "192.168.1.3"), (32, "192.0.2.1")])
def test_the_lan_client_is_not_a_host(length: int, expected: str) -> None:
    local = [ip_interface(f"{HOST}/{length}")]
    assert choose_lan_client(ip_address(HOST), local, [ip_address("192.168.1.2")]) == ip_address(expected)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"{HOST}:53/udp", (HOST, "53/udp")),
        ("[fd00::1]:80", ("fd00::1", "80")),
        ("fd00::1:80", ("fd00::1:80", None)),
        ("weave:expose", ("weave:expose", None)),
    ],
)
def test_a_destination_may_include_its_port(text: str, expected: tuple[str, str | None]) -> None:
    assert split_destination(text, None) == expected
