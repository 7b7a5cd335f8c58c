"""The HTTP proxy's requirements, routes and denial log."""

from ipaddress import ip_address
from pathlib import Path

import pytest
import trio
import trio.testing

from weave.errors import EnvironmentFailure
from weave.net.naming import veth_alias
from weave.netlink.replies import NetworkDevice
from weave.netlink.sock_diag import TcpSocket, TcpState
from weave.npc.endpoints import HOST, NetworkEndpoint
from weave.npc.http.config import HTTP1_MARK, HTTP2_MARK, MASQUERADED_MARK, render_configuration
from weave.npc.http.denial_log import DeniedRequest, UpstreamConnectFailure, parse_log_line
from weave.npc.http.host import describe_haproxy_known_bugs, require_version
from weave.npc.http.orphans import (
    find_orphaned_connections,
    find_refused_connections,
    find_unresponsive_servers,
    restore_server_port,
)
from weave.npc.http.proxy import (
    HttpProxy,
    map_container_ips_to_host_ips,
    map_servers_to_bridge_ports,
    static_routes_and_neighbours,
)
from weave.npc.policy.model import RemoteClusterEndpoint
from weave.npc.ruleset.requests import HttpRuleset, PortHttpRules

PLAN = HttpRuleset({(ip_address("10.32.0.1"), 80): PortHttpRules("x/a", {}, ())}, {})


async def test_missing_haproxy_is_reported_and_nothing_is_steered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    changed = trio.Event()
    proxy = HttpProxy(tmp_path / "http", "weave", changed.set, lambda _: None)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(proxy.run)
        await trio.testing.wait_all_tasks_blocked()
        assert not proxy.error, "the proxy is not needed yet"
        assert await proxy.load_rules(PLAN, ()) is None
        await changed.wait()
        assert "haproxy is not installed" in proxy.error
        assert "apt install haproxy" in proxy.closed_ports_error
        assert await proxy.load_rules(PLAN, ()) is None
        assert proxy.has_http_rules(ip_address("10.32.0.1"), 80, is_ingress=True)
        assert not proxy.has_http_rules(ip_address("10.32.0.1"), 80, is_ingress=False)
        await proxy.load_rules(HttpRuleset(), ())
        assert not proxy.closed_ports_error, "the last HTTP rule is gone"
        nursery.cancel_scope.cancel()


async def test_a_disabled_proxy_steers_nothing_and_names_the_chart_value(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    proxy = HttpProxy(tmp_path / "http", "weave", lambda: None, lambda _: None, "off")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(proxy.run)
        assert await proxy.load_rules(PLAN, ()) is None
        assert "httpRules.enabled=true" in proxy.error
        nursery.cancel_scope.cancel()


def test_proxy_gets_static_neighbours_for_remote_endpoints() -> None:
    far = NetworkEndpoint(
        "02:00:00:00:00:01",
        "c",
        (ip_address("10.32.0.9"), ip_address("fd00::9")),
        is_local=False,
        peer_nickname="h2",
        subnets=("10.32.0.0/12",),
    )
    east = RemoteClusterEndpoint("east", (ip_address("10.48.0.1"),), {}, mac="02:00:00:00:00:02")
    assert static_routes_and_neighbours([far], [east]) == {
        "route 10.48.0.1",
        "neigh 10.48.0.1 lladdr 02:00:00:00:00:02 nud permanent",
        "route 10.32.0.0/12",
        "neigh 10.32.0.9 lladdr 02:00:00:00:00:01 nud permanent",
        "neigh fd00::9 lladdr 02:00:00:00:00:01 nud permanent",
    }


def test_masqueraded_clients_get_the_host_address_in_the_subnet_of_the_server() -> None:
    host = NetworkEndpoint(
        "02:00:00:00:00:01",
        HOST,
        (ip_address("10.2.0.1"), ip_address("10.3.0.1")),
        is_local=True,
        peer_nickname="h1",
        subnets=("10.2.0.0/16", "10.3.0.0/16"),
    )
    web = NetworkEndpoint(
        "02:00:00:00:00:02", "web", (ip_address("10.3.0.9"), ip_address("fd00::9")), is_local=True, peer_nickname="h1"
    )
    assert map_container_ips_to_host_ips([host, web]) == {"10.3.0.9": "10.3.0.1"}


def test_a_server_has_a_bridge_port_only_if_that_port_exists() -> None:
    web = NetworkEndpoint(
        "02:00:00:00:00:02", "web", (ip_address("10.32.0.1"),), is_local=True, peer_nickname="h1", interface="eth0"
    )
    port = NetworkDevice(3, "vethwe1", "veth", True, False, 1500, "", 2, 4, 0, veth_alias("web", "eth0"), None, {}, b"")
    tunnel = NetworkDevice(5, "vxlan-6784", "vxlan", True, False, 1500, "", 2, 0, None, "", None, {}, b"")
    assert map_servers_to_bridge_ports(PLAN, [web], [port, tunnel]) == {"10.32.0.1 . 80": "vethwe1"}
    assert map_servers_to_bridge_ports(PLAN, [web], [tunnel]) == {}
    assert map_servers_to_bridge_ports(PLAN, [], [port]) == {}


def test_an_old_program_is_reported_with_the_minimum_version() -> None:
    require_version("haproxy", "HAProxy version 2.10.1-1 2026/10/17", (2, 6))
    with pytest.raises(EnvironmentFailure, match=r"haproxy 2\.4\.24 is too old.*install haproxy 2\.6 or newer"):
        require_version("haproxy", "HAProxy version 2.4.24-0ubuntu0.22.04.1 2023/10/31", (2, 6))


@pytest.mark.parametrize(("version", "faults"), [("2.6.12-1+deb12u4", 3), ("2.8.5-1ubuntu3", 2), ("3.0.11-1", 0)])
def test_each_fault_of_an_old_haproxy_names_the_version_to_install(version: str, faults: int) -> None:
    assert [line.endswith("haproxy 3.0.11 fixes this") for line in describe_haproxy_known_bugs(version)] == [
        True
    ] * faults


CLIENT_IP, SERVER_IP, HOST_IP = (ip_address(f"10.32.0.{number}").packed for number in (1, 2, 3))
CLIENT = TcpSocket(2, b"", TcpState.ESTABLISHED, SERVER_IP, 80, CLIENT_IP, 40000, HTTP1_MARK, 0, 0)
UPSTREAM = TcpSocket(2, b"", TcpState.ESTABLISHED, CLIENT_IP, 10000, SERVER_IP, 80, 0, 0, 0)
CONNECTING = UPSTREAM._replace(state=TcpState.SYN_SENT)


@pytest.mark.parametrize(
    ("sockets", "is_orphaned"),
    [
        ([CLIENT], True),
        ([CLIENT, UPSTREAM._replace(remote_port=81)], True),
        ([CLIENT, CONNECTING, CONNECTING._replace(retransmissions=1)], True),
        ([CLIENT, UPSTREAM], False),
        ([CLIENT, UPSTREAM._replace(local_ip=HOST_IP)], False),
        ([CLIENT, CONNECTING], False),
        ([CLIENT._replace(mark=0)], False),
        ([CLIENT._replace(recv_and_send_queue_bytes=1)], False),
    ],
)
def test_a_connection_is_orphaned_without_an_upstream_connection(sockets: list[TcpSocket], is_orphaned: bool) -> None:
    assert find_orphaned_connections(sockets, {"10.32.0.2": "10.32.0.3"}) == [CLIENT] * is_orphaned


def test_only_a_retransmitted_syn_makes_a_server_unresponsive() -> None:
    assert find_unresponsive_servers([CLIENT, CONNECTING, UPSTREAM._replace(retransmissions=1)]) == set()
    assert find_unresponsive_servers([CONNECTING._replace(retransmissions=1)]) == {(SERVER_IP, 80)}


@pytest.mark.parametrize(("local_port", "server_port"), [(65455, 80), (0, 65535)])
def test_only_the_socket_of_a_masqueraded_client_has_an_inverted_port(local_port: int, server_port: int) -> None:
    masqueraded = CLIENT._replace(local_port=local_port, mark=HTTP1_MARK | MASQUERADED_MARK)
    assert restore_server_port(masqueraded) == CLIENT._replace(local_port=server_port)
    assert restore_server_port(CLIENT) == CLIENT


def test_every_http_backend_sends_partial_responses_without_delay() -> None:
    """Otherwise each server-sent event waits 200 ms for more data."""
    backends = [one for one in render_configuration(2, has_ipv6=True).split("\nbackend ") if "http-reuse" in one]
    assert backends
    assert all("option http-no-delay" in one for one in backends)


def test_the_denial_log_names_the_direction_and_ignores_other_lines() -> None:
    assert parse_log_line(b"LR 0 - 10.0.0.1 4000 10.0.0.2 80 Egress GET /a\x1b") == DeniedRequest(
        ip_address("10.0.0.1"), 4000, ip_address("10.0.0.2"), 80, is_egress=True, method_and_path="GET /a"
    )
    assert parse_log_line(b"Proxy http4 started.") is None


REFUSED = UpstreamConnectFailure(ip_address("10.32.0.1"), 40000, ip_address("10.32.0.2"), 80)


@pytest.mark.parametrize(
    ("termination", "event"),
    [
        (b"SC 1 -", REFUSED),
        (b"CC 1 -", REFUSED),
        (b"SH 0 {,,e1,S5s1,E6E1,M4M6,F7}", REFUSED),
        (b"CC 0 -", None),
        (b"CH 1 -", None),
        (b"SH 0 -", None),
    ],
)
def test_an_allowed_request_is_reported_only_if_the_server_refused_the_connection(
    termination: bytes, event: UpstreamConnectFailure | None
) -> None:
    assert parse_log_line(termination + b" 10.32.0.1 40000 10.32.0.2 80 Allowed - -") == event


def test_a_refusal_resets_no_other_connection_of_the_client() -> None:
    refused = CLIENT._replace(mark=HTTP2_MARK)
    assert find_refused_connections([refused, refused._replace(remote_port=40001), UPSTREAM], [REFUSED]) == [refused]
