"""HTTP rules: the proxy passes only what policy allows, also while its processes are killed.

h1: router, controller, proxy        h2: router, controller
  api (governed at port 80)            far
  near, whole (may use all of port 80)
"""

import json
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.lab import http_clients, http_traffic
from tests.lab.cached_flows import Sockets, captured
from tests.lab.http_streams import keep_streams
from tests.lab.policy import Controllers, as_in_kubernetes, controllers
from tests.lab.releases import release
from tests.lab.web import (
    ASK,
    CAPTURE,
    CONNECT,
    FROM_MANY_PORTS,
    FROM_ONE_PORT,
    GREET,
    HEAR,
    INSIST,
    KEEP,
    SERVE,
    address,
    program,
)
from tests.lab.world import LAB
from weave.lab import kernel, probes
from weave.lab.names import namespace
from weave.nft.hooks import STEERING
from weave.npc.http.config import CONFIGURATION
from weave.npc.http.namespace import FILES_DIRECTORY, PID, USER_ID
from weave.npc.policy.model import RequestPattern
from weave.npc.policy.requests import HttpRequest, matches_request, parse_regex

pytestmark = [*LAB, pytest.mark.needs("haproxy")]


def rules(*patterns: dict[str, str]) -> dict[str, object]:
    """Return a policy that opens some requests to two clients, and the whole port to a third."""
    ports = [{"port": "80", "protocol": "TCP"}]
    some = [{"matchLabels": {"app": name}} for name in ("near", "far")]
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "api"},
        "spec": {
            "endpointSelector": {"matchLabels": {"app": "api"}},
            "ingress": [
                {"fromEndpoints": some, "toPorts": [{"ports": ports, "rules": {"http": list(patterns)}}]},
                {"fromEndpoints": [{"matchLabels": {"app": "whole"}}], "toPorts": [{"ports": ports}]},
            ],
        },
    }


def cilium(app: str, **spec: object) -> dict[str, object]:
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": app},
        "spec": {"endpointSelector": {"matchLabels": {"app": app}}, **spec},
    }


def on_port(port: int, *patterns: dict[str, str]) -> dict[str, object]:
    """Return the `toPorts` of a rule; without patterns, the port has no HTTP rules."""
    return {"toPorts": [{"ports": [{"port": str(port), "protocol": "TCP"}], "rules": {"http": list(patterns)}}]}


def statuses(running: Controllers, client: str, *requests: str) -> list[str]:
    return [line[:3] for line in ask(running, client, *requests)]


CLUSTER_IP = "192.0.2.80"
OPEN = {"method": "GET", "path": "/open/.*"}


@pytest.fixture(scope="module")
def noted(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the file in which the server notes requests."""
    return tmp_path_factory.mktemp("server") / "requests"


@pytest.fixture(scope="module")
def haproxy() -> Iterator[None]:
    """Put the haproxy of the Debian release HAPROXY_SUITE first in the PATH, if that variable is set."""
    with TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as environment:
        if suite := os.environ.get("HAPROXY_SUITE"):
            wrapper = Path(directory, "haproxy")
            command = release(suite, "make test-haproxy").command_with_own_libc("haproxy")
            wrapper.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
            for path in (wrapper, wrapper.parent):
                path.chmod(0o755)
            environment.setenv("PATH", directory, prepend=os.pathsep)
        yield


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory, noted: Path, haproxy: None) -> Iterator[Controllers]:
    with controllers("npch", 2, tmp_path_factory.mktemp("policies")) as made:
        for host, name in (("h1", "api"), ("h1", "near"), ("h1", "whole"), ("h2", "far")):
            made.world.container(host, name, "--label", f"app={name}")
        with program(made, "h1", "api", SERVE, str(noted)) as (_, reported):
            assert reported.readline() == "ready\n"
            made.until("h1", lambda status: status["pods"] >= 4, "does not know the containers")
            made.set(rules(OPEN))
            await_filtering(made)
            yield made


def await_filtering(running: Controllers) -> None:
    running.until("h1", lambda status: status["http"]["servers"], "does not filter requests")


def ask(running: Controllers, client: str, *requests: str, family: int = 4) -> list[str]:
    return running.world.python(client, ASK, address(running, "api", family), *requests).splitlines()


@pytest.mark.parametrize("family", [4, 6])
def test_only_allowed_requests_reach_the_server_which_sees_the_client(running: Controllers, family: int) -> None:
    denied = "403 denied by network policy default/cilium:api"
    for client in ("near", "far"):
        output = ask(
            running,
            client,
            "GET /open/1",
            "POST /open/1",
            "GET /secret",
            "GET /open/%2e%2e/secret",
            "GET /open%2fb",
            "GET /secret/../open/1",
            family=family,
        )
        assert output == [f"200 {address(running, client, family)} /open/1", *[denied] * 5]
    assert ask(running, "whole", "POST /secret", family=family) == [
        f"200 {address(running, 'whole', family)} /secret h2c"
    ]
    assert "denied by default/cilium:api (ingress): GET /secret" in running.world.weave("h1", "flows", "--denied")
    counted = 'weavenpc_requests_total{policy="default/cilium:api",verdict="%s"} '
    for verdict in ("allowed", "refused"):
        assert counted % verdict in running.metrics("h1")
    assert ask(running, "h1", "GET /secret")[0].startswith("200 "), "a node reaches its own pods"


@pytest.mark.parametrize("client", ["near", "far"])
def test_a_proxied_connection_is_counted_once(running: Controllers, client: str) -> None:
    def counted() -> int:
        reported = json.loads(running.world.weave("h1", "flows", "--json", "--from", client, "--to", "api"))["Flows"]
        return sum(flow["Connections"] for flow in reported if flow["Verdict"] == "allowed")

    before = counted()
    assert ask(running, client, "GET /open/1")[0].startswith("200 ")
    running.world.until(counted, lambda seen: seen == before + 1, "the connection and that of the proxy count as one")


def test_only_the_syn_of_the_proxy_crosses_the_bridge_to_a_local_server(running: Controllers) -> None:
    nft = partial(running.world.inside, "h1", "nft")
    nft(
        "table bridge counting { chain from_proxy { type filter hook prerouting priority -400; "
        'iifname != "weave-http" accept; tcp dport 80 tcp flags & syn != 0 counter accept; tcp dport 80 counter; }; }'
    )
    answers = [ask(running, "near", "GET /open/1", family=family)[0][:3] for family in (4, 6)]
    syns, others = map(int, re.findall(r"packets (\d+)", nft("list table bridge counting")))
    nft("delete table bridge counting")
    assert answers == ["200", "200"]
    assert syns >= 2
    assert others == 0


def test_a_rule_without_a_path_opens_no_tunnel_and_a_plus_in_a_path_is_not_a_space(running: Controllers) -> None:
    running.set(rules({"method": "GET|CONNECT"}))
    await_filtering(running)
    tunnel, page = ask(running, "near", f"CONNECT {address(running, 'api')}:80", "GET /a")
    assert tunnel.startswith("400 ")
    assert page.startswith("200 ")
    running.set(rules({"path": r"/a\+b"}))
    running.world.until(partial(ask, running, "near", "GET /a"), lambda said: said[0].startswith("403 "), "is allowed")
    said = ask(running, "near", "GET /a+b", "GET /./a%2bb", "GET /a%20b")
    assert [line[:3] for line in said] == ["200", "200", "403"]


def test_ordinary_traffic_is_the_same_with_and_without_the_proxy(running: Controllers) -> None:
    assert_transparent(running)


def assert_transparent(running: Controllers) -> None:
    running.set(cilium("api", ingress=[on_port(8080, {}), on_port(8081)]))
    script = Path(http_traffic.__file__).read_text()
    with program(running, "h1", "api", script, "serve", "8080", "8081") as (_, reported):
        assert reported.readline() == "ready\n"
        proxied, direct = (
            json.loads(running.world.python("near", script, "send", address(running, "api"), port))
            for port in ("8080", "8081")
        )
    assert len(direct) >= 30
    assert "the client left" in str(direct["client leaves before the response"])
    assert {kind: (seen, direct[kind]) for kind, seen in proxied.items() if seen != direct[kind]} == {}
    allowed = re.search(r'cilium:api",verdict="allowed"} (\d+)', running.metrics("h1"))
    assert allowed is not None
    assert int(allowed[1]) > len(direct), "the requests did not pass the proxy"


@pytest.mark.needs("nginx", "/usr/lib/python3/dist-packages/grpc", "/usr/lib/python3/dist-packages/urllib3")
def test_real_clients_behave_the_same_with_and_without_the_proxy(running: Controllers) -> None:
    """The only differences are those that `weave policy status` reports for the installed haproxy."""
    rules_by_port = [on_port(port, {}) for port in http_clients.PROXIED_PORTS]
    rules_by_port += map(on_port, (*http_clients.DIRECT_PORTS, *http_clients.SUCCESSOR_PORTS))
    running.set(cilium("api", ingress=rules_by_port))
    script = ("/usr/bin/python3", "-I", http_clients.__file__)
    with probes.run_in_background(running.world.lab, "api", *script, "serve") as server:
        assert server.stdout.readline() == "ready\n"
        proxied, direct = json.loads(running.world.inside("near", *script, "send", address(running, "api"), timeout=90))
    assert direct == http_clients.EXPECTED
    status = running.world.weave("h1", "policy", "status")
    reported = {scenario for scenario, fault in http_clients.HAPROXY_FAULTS.items() if fault in status}
    assert {name: seen for name, seen in proxied.items() if seen != direct[name] and name not in reported} == {}


MALFORMED_REQUESTS = (
    b"GET /open/1 HTTP/1.1\r\nHost: a\r\nTransfer-Encoding : smuggled",
    b"GET /open/1 HTTP/1.1\r\nHost: a\r\nTransfer-Encoding\t: smuggled",
    b"GET /open/1 HTTP/1.1\r\nHost: a\r\nA\rTransfer-Encoding: smuggled",
    b"GET /open/1 HTTP/1.1\r\nHost: a\r\nTransfer-Encoding\0: smuggled",
    b"GET /open/1 HTTP/1.1\r\nHost: a\r\nA: b\0smuggled",
    b"GET /open/1?a#smuggled HTTP/1.1\r\nHost: a",
    b"GET /open/smuggled HTTP/1.10\r\nHost: a",
    b"GET http://smuggled/open/1 HTTP/1.1\r\nHost: a",
)


def test_the_relaxed_parser_forwards_nothing_malformed(running: Controllers) -> None:
    def is_forwarded(request: bytes) -> bool:
        client = sockets.open(("h1", "near"), socket.AF_INET, socket.SOCK_STREAM)
        client.connect((server_ip, 80))
        client.sendall(request + b"\r\n\r\n")
        assert client.recv(4096).startswith(b"HTTP/")
        return bool(captured(tap, b"smuggled"))

    running.set(rules(OPEN))
    with ExitStack() as stack:
        sockets, server_ip = Sockets(running.world, stack), address(running, "api")
        tap = sockets.tap(("h1", "api"), "ethwe")
        assert list(filter(is_forwarded, MALFORMED_REQUESTS)) == []
        assert is_forwarded(b"GET /open/1 HTTP/1.1\r\nHost: a\r\nA: smuggled")


def test_the_proxy_matches_paths_and_queries_like_the_evaluator(running: Controllers) -> None:
    paths = ("^$", r"/index\.php(\?action=view)?", "/open/.*", "/users/[^/]+")
    running.set(rules(*({"path": path} for path in paths)))
    targets = [
        "/",
        "/index.php",
        "/index.php?action=view",
        "/index.php?action=delete",
        "/index.php%3Faction=view",
        "/./%69ndex.php?action=view",
        "/index.php/.",
        "/open//a/.",
        "/open/a%2Fb?c=/../d",
        "/open/..%2Fsecret",
        "/open/..;/secret",
        "//open/a",
        "/open/a%5Cb",
        "/users/a",
        "/users/a%2Fb",
        "/users/a%20b",
        "/users/..",
    ]
    patterns = [RequestPattern(path=parse_regex(path, "path")) for path in paths]
    assert dict(zip(targets, statuses(running, "near", *(f"GET {target}" for target in targets)), strict=True)) == {
        target: "200" if any(matches_request(one, HttpRequest("GET", target)) for one in patterns) else "403"
        for target in targets
    }


@pytest.mark.parametrize(("client", "family"), [("near", 4), ("far", 6)])
def test_a_port_without_a_server_refuses_the_connection(running: Controllers, client: str, family: int) -> None:
    """A service retries another backend only if the connection is refused."""
    running.set(cilium("api", ingress=[on_port(80), on_port(81, {})]))
    assert ask(running, client, "GET /", family=family)[0].startswith("200 ")  # fills the server's neighbour cache
    assert running.world.python(client, CONNECT, address(running, "api", family), "81") == "ECONNREFUSED\n"


@pytest.mark.parametrize("client", ["near", "far"])
def test_egress_rules_filter_requests_to_pods_together_with_ingress_rules(running: Controllers, client: str) -> None:
    to_api = {"toEndpoints": [{"matchLabels": {"app": "api"}}]}
    egress = cilium(client, egress=[{**to_api, **on_port(80, {"method": "GET"})}])
    by_egress, by_ingress = (f"403 denied by network policy default/cilium:{name}" for name in (client, "api"))
    for policies, secret in (((egress,), "200"), ((egress, rules({"path": "/open/.*"})), by_ingress)):
        running.set(*policies)
        assert client == "near" or running.status("h2")["http"]["running"], "the first HTTP rule closed its port"
        for family in (4, 6):
            seen = ask(running, client, "GET /open/1", "POST /open/1", "GET /secret", family=family)
            assert seen[:2] == [f"200 {address(running, client, family)} /open/1", by_egress]
            assert seen[2].startswith(secret)


def test_the_proxy_compiles_the_largest_patterns(running: Controllers) -> None:
    before = proxy_of(running)
    running.set(
        rules(
            OPEN,
            *({"path": f"/{number}(/[a-z]){{1,120}}"} for number in range(40)),
            {"method": "[AB]" * 250, "host": "[ab]" * 250, "path": "." * 1000},
        )
    )
    assert [line[:3] for line in ask(running, "near", "GET /open/1", "GET /7/a/b", "GET /7")] == ["200", "200", "403"]
    assert proxy_of(running) == before


def test_large_headers_pass_and_too_large_ones_are_refused_with_a_status(running: Controllers) -> None:
    running.set(rules(OPEN))
    await_filtering(running)
    output = ask(running, "near", *(f"GET /open/?{'x' * length}" for length in (20_000, 40_000)))
    assert output[0].startswith("200 ")
    assert output[1].startswith(("400 ", "414 "))


def test_tls_is_passed_through_by_sni(running: Controllers) -> None:
    policy = rules()
    policy["spec"] = {
        "endpointSelector": {"matchLabels": {"app": "api"}},
        "ingress": [
            {
                "fromEndpoints": [{}],
                "toPorts": [{"ports": [{"port": "443"}], "serverNames": ["api.example", "*.api.example"]}],
            }
        ],
    }
    running.set(policy)
    await_filtering(running)
    with program(running, "h1", "api", HEAR) as (_, reported):
        assert reported.readline() == "ready\n"
        for client, family in (("near", 4), ("far", 6)):
            seen = address(running, client, family)
            assert running.world.python(
                client, GREET, address(running, "api", family), "api.example", "v1.api.example", "evil.example"
            ).split() == [seen, seen, "closed"]
    assert "denied by default/cilium:api (ingress): TLS evil.example" in running.world.weave("h1", "flows", "--denied")


def test_a_rule_change_keeps_connections_and_applies_to_the_next_request(running: Controllers) -> None:
    running.set(rules(OPEN))
    with program(running, "h2", "far", KEEP, address(running, "api")) as (wanted, reported):
        assert reported.readline() == "connected\n"
        for policies, status in (
            ((rules(OPEN),), "200"),
            ((rules({"path": "/new"}),), "403"),
            ((), "200"),
            ((rules({"path": "/new"}, OPEN),), "200"),
        ):
            running.set(*policies)
            print("/open/1", file=wanted, flush=True)
            assert reported.readline().strip() == status, policies


def test_connections_expire_soon_and_idle_ones_send_keepalives_before_that(running: Controllers) -> None:
    running.set(rules(OPEN))
    proxy = proxy_of(running)
    with program(running, "h2", "far", KEEP, address(running, "api")) as (wanted, reported):
        print("/open/1", file=wanted, flush=True)
        assert [reported.readline(), reported.readline()] == ["connected\n", "200\n"]
        running.world.until(
            partial(kernel.run, "nsenter", "-n", "-t", str(proxy), "ss", "-nto"),
            lambda said: len(re.findall(rf"{re.escape(address(running, 'far'))}:.*keepalive,\d+sec", said)) == 2,
            "no keepalive in a minute",
        )
    for name in ("towards4", "back4"):
        assert max(running.world.expiries("h1", f"set netdev weave-npc {name}")) <= 180


def test_an_http2_connection_to_a_server_sends_keepalives_within_seconds(running: Controllers) -> None:
    """The proxy answers the client's PINGs, so only the proxy can detect that the server is unreachable."""
    running.set(cilium("api", ingress=[on_port(82, {})]))
    get_root = b"\x82\x86\x84\x01\x01a"
    preface_and_settings = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"
    with ExitStack() as stack:
        sockets = Sockets(running.world, stack)
        server, client = (sockets.open(("h1", name), socket.AF_INET, socket.SOCK_STREAM) for name in ("api", "near"))
        server.bind(("", 82))
        server.listen()
        client.connect((address(running, "api"), 82))
        client.sendall(preface_and_settings + b"\0\0\x06\x01\x05\0\0\0\x01" + get_root)
        running.world.until(
            partial(kernel.run, "nsenter", "-n", "-t", str(proxy_of(running)), "ss", "-nto", "dport", "82"),
            lambda listed: re.search(r"keepalive,\d(\.\d+ms|(\.\d+)?sec)", listed),
            "no keepalive in ten seconds",
        )


def test_connections_outlive_the_controller_and_are_filtered_without_it(running: Controllers) -> None:
    running.set(rules(OPEN))
    with program(running, "h2", "far", KEEP, address(running, "api")) as (wanted, reported):
        assert reported.readline() == "connected\n"
        for is_killed in (False, True):
            if is_killed:
                running.kill("h1")
            assert ask(running, "near", "GET /open/1", "GET /secret")[1].startswith("403 ")
            for path, status in (("/open/1", "200"), ("/secret", "403")):
                print(path, file=wanted, flush=True)
                assert reported.readline().strip() == status
            if is_killed:
                running.start("h1")
        running.set(rules({"path": "/new"}))
        print("/open/1", file=wanted, flush=True)
        assert reported.readline().strip() == "403"


@pytest.mark.exhaustive
def test_a_capture_shows_nothing_forbidden_while_everything_is_killed_and_replaced(running: Controllers) -> None:
    running.set(rules(OPEN))
    await_filtering(running)

    def replace_proxy() -> None:
        running.kill("h1")
        (directory_of(running) / FILES_DIRECTORY / CONFIGURATION).write_text("that of another version")

    with (
        program(running, "h1", "api", CAPTURE, "80") as (ending, capture),
        program(running, "h1", "near", INSIST, address(running, "api")) as (_, reported),
    ):
        assert capture.readline() == "capturing\n"
        assert reported.readline() == "asking\n"
        steps: dict[str, Callable[[], object]] = {
            "proxy": lambda: os.kill(proxy_of(running), signal.SIGKILL),
            "upgrade": replace_proxy,
            "router": partial(running.world.lab.kill, "h1"),
        }
        for name, harm in steps.items():
            harm()
            if "h1" not in running.processes:
                running.start("h1")
            if name == "router":
                running.world.lab.start("h1")
            running.world.until(
                partial(ask, running, "near", f"GET /open/{name}"),
                lambda said: said[0].startswith("200 "),
                "the port stays closed",
            )
        ending.close()
        requests = capture.read().splitlines()
    assert {f"GET /open/{name}" for name in steps} == set(requests)


def directory_of(running: Controllers) -> Path:
    return running.socket("h1").with_suffix(".http")


def proxy_of(running: Controllers) -> int:
    """Return the pid of haproxy on h1."""
    return int((directory_of(running) / PID).read_text())


def assert_confined(pid: int) -> None:
    status = dict(line.split(":\t", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    assert {*status["Uid"].split(), *status["Gid"].split(), *status["Groups"].split()} == {str(USER_ID)}
    assert int(status["CapPrm"], 16) == 1 << 13 | 1 << 18, "CAP_NET_RAW and CAP_SYS_CHROOT"
    assert status["NoNewPrivs"] == "1"
    assert not list(Path(f"/proc/{pid}/root").iterdir())


def test_haproxy_runs_as_its_own_user_in_an_empty_chroot(running: Controllers) -> None:
    assert_confined(proxy_of(running))


@pytest.mark.exhaustive
def test_the_proxy_runs_in_its_own_container_and_its_successor_takes_over(running: Controllers) -> None:
    """The container runtime kills haproxy together with the sidecar's shell, but not with the controller."""
    running.set(rules(OPEN))
    running.kill("h1")
    os.kill(proxy_of(running), signal.SIGKILL)
    with waiting(running, "h1") as first, waiting(running, "h1"):
        running.start("h1", "--http-proxy=apart", prefix=as_in_kubernetes(http_rules=True))

        def replace_proxy() -> None:
            first.kill()
            os.kill(proxy_of(running), signal.SIGKILL)

        def detach_proxy_and_delete_its_table() -> None:
            running.world.inside(
                "h1", "sh", "-ec", "ip link set weave-http nomaster; nft delete table netdev weave-npc"
            )

        for disturb in (lambda: None, replace_proxy, detach_proxy_and_delete_its_table):
            disturb()
            running.world.until(
                partial(ask, running, "near", "GET /open/1", "GET /secret"),
                lambda said: [line[:4] for line in said] == ["200 ", "403 "],
                "the port stays closed",
            )
            assert_confined(proxy_of(running))
        assert set(running.world.python("near", FROM_MANY_PORTS, address(running, "api"), timeout=120).split()) == {
            "200"
        }, "the proxy's source ports clash with those of its clients"
        assert_transparent(running)
        running.set(rules(OPEN))
    os.kill(proxy_of(running), signal.SIGKILL)
    assert ask(running, "near", "GET /open/1")[0][:3] != "200", "the port is open without a proxy"
    running.kill("h1")
    running.start("h1")


@contextmanager
def waiting(running: Controllers, host: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run the main process of the container http-proxy during the block."""
    with subprocess.Popen(
        kernel.inside(
            namespace(running.world.lab.name, host),
            *as_in_kubernetes(http_rules=True),
            sys.executable,
            "-m",
            "weave.npc",
            "--http-proxy=only",
            "--status-socket",
            str(running.socket(host)),
        )
    ) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.exhaustive
def test_rules_are_enforced_with_more_ports_than_fit_in_one_chain(running: Controllers) -> None:
    inside = partial(running.world.inside, "h1")
    inside("sh", "-c", "seq -f 'link add vethwe-%g group 77 master weave type veth' 300 | ip -batch -")
    try:
        running.set()
        running.set(rules(OPEN))
        assert "vethwe-300" in inside("nft", "list", "table", "netdev", "weave-npc")
        assert [line[:3] for line in ask(running, "near", "GET /open/1", "GET /secret")] == ["200", "403"]
    finally:
        inside("ip", "link", "delete", "group", "77")
    running.set()
    assert ask(running, "near", "GET /secret")[0].startswith("200 ")


def test_the_proxy_is_connected_again_to_a_new_bridge(running: Controllers) -> None:
    running.set(rules(OPEN))
    await_filtering(running)
    running.world.inside("h1", "ip", "link", "set", "weave-http", "nomaster")
    running.world.until(
        lambda: ask(running, "near", "GET /open/1")[0], lambda said: said.startswith("200 "), "the port stays closed"
    )


def route_external_clients(running: Controllers) -> str:
    """Route h2's own traffic to the container api through h1; return the address with which h1 masquerades it."""
    world = running.world
    world.weave("h1", "expose")
    gateway = json.loads(world.inside("h1", "ip", "-j", "-4", "address", "show", "weave"))[0]["addr_info"][0]["local"]
    world.inside("api", "ip", "route", "replace", "default", "via", gateway)
    world.inside("h1", "sysctl", "-qw", "net.ipv4.ip_forward=1")
    world.inside("h2", "ip", "route", "replace", f"{address(running, 'api')}/32", "via", "198.51.100.1")
    return str(gateway)


def test_external_clients_are_filtered_despite_snat_to_the_host_address(running: Controllers) -> None:
    running.set(cilium("api", ingress=[{"fromEntities": ["all"], **on_port(80, OPEN)}]))
    gateway = route_external_clients(running)
    assert ask(running, "h2", "GET /open/1", "GET /secret") == [
        f"200 {gateway} /open/1",
        "403 denied by network policy default/cilium:api",
    ]


def test_a_masqueraded_client_is_filtered_by_its_own_address(running: Controllers) -> None:
    gateway = route_external_clients(running)
    running.set(
        cilium(
            "api",
            ingress=[
                {"fromCIDR": ["198.51.100.0/24"], **on_port(80, OPEN)},
                {"fromCIDR": ["198.51.100.0/24"], **on_port(81, {})},
                {"fromCIDR": ["192.0.2.0/24"], **on_port(80, {})},
            ],
        )
    )
    world = running.world
    world.inside("h2", "ip", "address", "replace", "192.0.2.9/32", "dev", "lo")
    world.inside("h1", "ip", "route", "replace", "192.0.2.9/32", "via", "198.51.100.2")
    route = ("ip", "route", "replace", f"{address(running, 'api')}/32", "via", "198.51.100.1", "src")
    world.inside("h2", *route, "198.51.100.2")
    assert ask(running, "h2", "GET /open/1", "GET /secret") == [
        f"200 {gateway} /open/1",
        "403 denied by network policy default/cilium:api",
    ]
    assert world.python("h2", CONNECT, address(running, "api"), "81") == "ECONNREFUSED\n"
    world.inside("h2", *route, "192.0.2.9")
    assert ask(running, "h2", "GET /secret") == [f"200 {gateway} /secret"]


def test_a_masqueraded_client_is_refused_although_the_proxy_has_used_its_port(running: Controllers) -> None:
    gateway, api, world = route_external_clients(running), address(running, "api"), running.world
    running.set(cilium("api", ingress=[{"fromEntities": ["all"], **on_port(port, OPEN)} for port in (80, 81)]))
    assert ask(running, "h2", "GET /open/1") == [f"200 {gateway} /open/1"]  # fills the server's neighbour cache
    world.inside(
        "h1",
        "nft",
        f"add element {STEERING} back4 {{ {api} . 81 . {gateway} . 20000 }}; table ip fixed_port {{ chain snat_port {{ "
        f"type nat hook postrouting priority 50; tcp dport 81 snat to {gateway}:20000; }}; }}",
    )
    try:
        assert world.python("h2", CONNECT, api, "81") == "ECONNREFUSED\n"
    finally:
        world.inside("h1", "nft", "delete table ip fixed_port")


def test_a_masqueraded_connection_may_get_the_source_port_of_another_connection_of_its_client(
    running: Controllers,
) -> None:
    gateway, api, world = route_external_clients(running), address(running, "api"), running.world
    running.set(cilium("api", ingress=[{"fromEntities": ["all"], **on_port(80, OPEN)}]))
    with ExitStack() as stack:
        stack.callback(world.inside, "h1", "nft", "delete table ip fixed_port")
        clients = []
        for source in ("198.51.100.2", gateway):
            world.inside(
                "h1",
                "nft",
                "add table ip fixed_port; flush table ip fixed_port; table ip fixed_port { chain snat_port { "
                f"type nat hook postrouting priority 50; tcp dport 80 snat to {source}:40000; }}; }}",
            )
            clients.append(stack.enter_context(program(running, "h2", "", KEEP, api)))
            assert clients[-1][1].readline() == "connected\n"
        for path, status in (("/open/1", "200\n"), ("/secret", "403\n"), ("/open/2", "200\n")):
            for requests, responses in clients:
                print(path, file=requests, flush=True)
                assert responses.readline() == status
            running.set(cilium("api", ingress=[{"fromEntities": ["all"], **on_port(80, OPEN, {"path": f"{path}/a"})}]))


def add_cluster_ip(running: Controllers, client: str) -> str:
    """Do what kube-proxy does for a service at `CLUSTER_IP` with the backend api; return the host's address."""
    gateway, api = route_external_clients(running), address(running, "api")
    running.world.inside(client, "ip", "route", "replace", CLUSTER_IP, "via", gateway)
    running.world.inside(
        "h1",
        "nft",
        f"""table ip kube {{
        chain service {{ type nat hook prerouting priority -100; ip daddr {CLUSTER_IP} dnat to {api}; }}
        chain hairpin {{ type nat hook postrouting priority 50; ip saddr {api} ip daddr {api} masquerade; }}
    }}""",
    )
    running.world.inside(
        "h1",
        "sh",
        "-c",
        "for port in $(ls /sys/class/net/weave/brif | grep vethwe); do bridge link set dev $port hairpin on; done",
    )
    return gateway


def test_a_pod_reaches_itself_through_its_cluster_ip(running: Controllers) -> None:
    gateway = add_cluster_ip(running, "api")
    running.set(rules(OPEN))
    assert running.world.python("api", ASK, CLUSTER_IP, "GET /secret") == f"200 {gateway} /secret h2c\n"


@pytest.mark.parametrize("peers", [{"toEndpoints": [{}]}, {"toEntities": ["all"]}])
def test_egress_rules_apply_through_a_cluster_ip(running: Controllers, peers: dict[str, object]) -> None:
    add_cluster_ip(running, "near")
    running.set(cilium("near", egress=[{**peers, **on_port(80, OPEN)}]))
    assert running.world.python("near", ASK, CLUSTER_IP, "GET /open/1", "GET /secret").splitlines() == [
        f"200 {address(running, 'near')} /open/1",
        "403 denied by network policy default/cilium:near",
    ]
    assert running.world.python("near", FROM_ONE_PORT, address(running, "api"), CLUSTER_IP).split() == ["200", "200"], (
        "NAT changes the source port of the second connection"
    )


def test_a_grpc_stream_and_a_websocket_outlive_changes_of_rules(running: Controllers) -> None:
    keep_streams(running, "h2", "far", changes=10)


def test_the_rules_for_untracked_packets_pass_the_untracked_connections_of_the_proxy(running: Controllers) -> None:
    nft = partial(running.world.inside, "h1", "nft")
    nft("add table ip other; add chain ip other early { type filter hook prerouting priority raw; }")
    running.world.until(partial(nft, "list chains"), lambda chains: "untracked-ingress" in chains, "no header rules")
    nft("delete table ip other")
    running.set(rules(OPEN))
    for client in ("near", "far"):
        assert statuses(running, client, "GET /open/a", "GET /secret") == ["200", "403"]
