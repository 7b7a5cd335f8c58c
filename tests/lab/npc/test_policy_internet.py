"""The label entry `@internet` on a dual-stack Docker host whose weave range consists of public addresses.

    h1: dockerd ──┬── lan: the LAN's devices, its resolver, and the internet
    h2: a router ─┘

The public addresses exist only in the lab's namespaces, because `@internet` excludes the ranges for tests. The
container `control` has no label, and must reach each destination that a labelled container must not reach.
"""

import json
from collections.abc import Iterable, Iterator
from contextlib import ExitStack

import pytest

from tests.lab.dockerd import IMAGE, VERSIONS, DockerHosts, docker_hosts
from tests.lab.npc.docker_site import HOST, LAN, RESOLVE, add_lan, serving
from tests.lab.web import SERVE
from tests.lab.world import LAB, TRUSTED
from weave.lab import kernel
from weave.lab.names import namespace, underlay_address
from weave.model.addresses import join_host_port
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker"), pytest.mark.timeout(600)]
RANGES = "--ipalloc-range=11.32.0.0/12,2a00:32::/64"
INTERNET4, INTERNET6 = "11.0.0.1", "2a00:1::1"
HOST4, HOST6, OTHER_HOST = "11.0.1.1", "2a00:2::1", "11.0.2.1"
ON_LINK4, ON_LINK6, LATER6 = "11.0.1.250", "2a00:2::250", "2a00:3::250"
ROUTED = ("192.168.77.2", "100.64.0.2", "169.254.7.2", "fd00:77::2", "64:ff9b::c0a8:4d02", "2002:c0a8:4d02::1")
"""Private, shared and link-local addresses, a ULA, and 192.168.77.2 behind NAT64 and 6to4."""
NAMES = {"public.example": INTERNET4, "nas.example": LAN, "own.example": HOST4}
PUBLISHED_PORT = 8001
DENIED_S, ALLOWED_S = 2, 20


def url(host: str, port: int = 80) -> str:
    return f"http://{join_host_port(host, port)}/"


def select_reachable(hosts: DockerHosts, client: str, urls: Iterable[str], timeout_s: int = ALLOWED_S) -> set[str]:
    script = f'for url; do busybox timeout {timeout_s} wget -qO/dev/null "$url" && echo "$url" & done; wait'
    return set(hosts.docker["h1"].run("exec", client, "sh", "-c", script, "sh", *urls).split())


def assert_allowed(hosts: DockerHosts, client: str, *urls: str) -> None:
    assert select_reachable(hosts, client, urls) == set(urls)


def assert_denied(hosts: DockerHosts, client: str, *urls: str) -> None:
    assert_allowed(hosts, "control", *urls)
    assert select_reachable(hosts, client, urls, DENIED_S) == set()


def list_urls(hosts: DockerHosts, container: str) -> list[str]:
    template = "{{with .NetworkSettings.Networks.shop}}{{.IPAddress}} {{.GlobalIPv6Address}}{{end}}"
    return [url(address) for address in hosts.docker["h1"].run("inspect", "-f", template, container).split()]


def start(hosts: DockerHosts, workload: str, *options: str) -> None:
    project, service = workload.split("/")
    labels = (f"--label={COMPOSE_PROJECT}={project}", f"--label={COMPOSE_SERVICE}={service}")
    common = (f"--name={service}", "--network=shop", "--stop-signal=KILL")
    hosts.docker["h1"].run("run", "-d", *common, *labels, *options, IMAGE, "serve", service)


def add_public_addresses(hosts: DockerHosts, lan: str) -> None:
    h1, h2 = (namespace(hosts.net.lab.name, host) for host in ("h1", "h2"))
    for netns, ipv4, ipv6 in ((h1, HOST4, HOST6), (lan, ON_LINK4, ON_LINK6)):
        kernel.run(*kernel.inside(netns, "sysctl", "-w", "net.ipv6.conf.eth0.disable_ipv6=0"))
        kernel.run("ip", "-n", netns, "address", "add", f"{ipv4}/24", "dev", "eth0")
        kernel.run("ip", "-n", netns, "address", "add", f"{ipv6}/64", "dev", "eth0", "nodad")
    for address in (INTERNET4, INTERNET6, LATER6, *ROUTED):
        kernel.run("ip", "-n", lan, "address", "add", address, "dev", "eth0", *["nodad"] * (":" in address))
    kernel.run("ip", "-n", h2, "address", "add", OTHER_HOST, "dev", "eth0")
    for destination, gateway in (("default", LAN), ("default", ON_LINK6), (OTHER_HOST, str(underlay_address(2)))):
        kernel.run("ip", "-n", h1, "route", "replace", destination, "via", gateway)


@pytest.fixture(scope="module")
def hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DockerHosts]:
    directory = tmp_path_factory.mktemp("internet")
    (directory / "resolv.conf").write_text(f"nameserver 127.0.0.53\nnameserver {LAN}\n")
    options = (RANGES, f"--resolv-conf={directory / 'resolv.conf'}")
    with ExitStack() as stack:
        made = stack.enter_context(
            docker_hosts("npci", VERSIONS[-1], real_name_server=LAN, router_options=options, hosts=("h1",))
        )
        made.net.lab.up(2, options=[*TRUSTED, *options])
        lan, h1, h2 = add_lan(made.net), *(namespace(made.net.lab.name, host) for host in ("h1", "h2"))
        add_public_addresses(made, lan)
        for netns in (lan, h1, h2):
            stack.enter_context(serving(netns, SERVE, str(directory / "requests")))
        for netns, address in ((lan, LAN), (h1, "127.0.0.53")):
            stack.enter_context(serving(netns, RESOLVE, json.dumps(NAMES), address))
        subnets = ("--subnet=11.42.7.0/24", "--subnet=2a00:32::7:0/112")
        made.docker["h1"].create_network("shop", "--ipam-driver=weave", "--ipv6", *subnets)
        start(made, "shop/db")
        start(made, "shop/control")
        start(made, "blog/web", f"--publish={PUBLISHED_PORT}:80")
        start(made, "shop/app", "--label=weave.egress=@internet, db")
        start(made, "shop/mailer", "--label=weave.egress=@internet:25, own.example:8001")
        made.net.until(lambda: select_reachable(made, "control", [url(INTERNET6)], DENIED_S), bool, "no IPv6")
        yield made


def test_the_internet_and_the_other_entry_are_allowed(hosts: DockerHosts) -> None:
    assert_allowed(hosts, "app", url(INTERNET4), url(INTERNET6), url("public.example"), *list_urls(hosts, "db"))


def test_the_lan_the_hosts_and_another_project_are_denied(hosts: DockerHosts) -> None:
    lan = map(url, (LAN, "nas.example", f"::ffff:{LAN}", ON_LINK4, ON_LINK6, *ROUTED))
    servers = map(url, (HOST, HOST4, HOST6, OTHER_HOST))
    published = (url(address, PUBLISHED_PORT) for address in (HOST, HOST4, HOST6))
    assert_denied(hosts, "app", *lan, *servers, *published, *list_urls(hosts, "web"))


def test_a_port_restricts_the_entry_and_a_name_admits_a_site_of_the_host(hosts: DockerHosts) -> None:
    assert_denied(hosts, "mailer", url(INTERNET4), url(INTERNET6))
    assert_allowed(hosts, "mailer", url("own.example", PUBLISHED_PORT))


def test_a_prefix_that_becomes_on_link_later_is_denied(hosts: DockerHosts) -> None:
    """The host gets only a route, as from a router advertisement without SLAAC."""

    def reaches_device() -> bool:
        return bool(select_reachable(hosts, "app", [url(LATER6)], DENIED_S))

    assert_allowed(hosts, "app", url(LATER6))
    route = ("2a00:3::/64", "dev", "eth0", "proto", "ra")
    hosts.net.inside("h1", "ip", "route", "add", *route)
    hosts.net.until(reaches_device, False.__eq__, "the new prefix stays open")
    assert_denied(hosts, "app", url(LATER6))
    hosts.net.inside("h1", "ip", "route", "delete", *route)
    hosts.net.until(reaches_device, bool, "the former prefix stays closed")


@pytest.mark.parametrize(("server", "is_allowed"), [(INTERNET6, True), (ON_LINK6, False), (OTHER_HOST, False)])
def test_trace_has_the_verdict_of_the_kernel(hosts: DockerHosts, server: str, is_allowed: bool) -> None:
    verdict = json.loads(hosts.net.weave("h1", "policy", "trace", "shop/app", server, "tcp/80", "--json"))
    assert verdict["allowed"] == verdict["kernel"]["egress"]["allowed"] == is_allowed


@pytest.mark.parametrize(("server", "is_allowed"), [(INTERNET4, True), (ON_LINK4, False)])
def test_check_on_another_host_names_the_label(hosts: DockerHosts, server: str, is_allowed: bool) -> None:
    check = hosts.net.lab.execute("h2", "weave", "check", "shop/app", server, "tcp/80", timeout=60)
    assert (check.returncode == 0, "shop/label:app" in check.stdout) == (is_allowed, not is_allowed), check.stdout


def test_the_verdicts_do_not_change_while_the_router_restarts(hosts: DockerHosts) -> None:
    def probe() -> None:
        assert_allowed(hosts, "app", url(INTERNET4), url(INTERNET6))
        assert_denied(hosts, "app", url(ON_LINK6), url(HOST4), url(OTHER_HOST))

    hosts.net.lab.kill("h1")
    probe()
    hosts.net.lab.start("h1")
    probe()
