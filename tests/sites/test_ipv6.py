"""An allow list with IPv6 clients, at each kind of address of a dual-stack Traefik on h1."""

from collections.abc import Iterator

import pytest

from tests.lab.dockerd import DockerHosts, docker_hosts
from tests.lab.world import LAB
from tests.sites import proxies
from weave.lab.names import SWITCH

pytestmark = [*LAB, pytest.mark.needs("dockerd", "curl"), pytest.mark.exhaustive, pytest.mark.variant]
HOST_IPS = {"h1": "2001:db8:7::1", "h2": "2001:db8:7::2"}
EXTERNAL_IP, LAN_CLIENT, INTERNET_CLIENT = "2001:db8:7::50", "2001:db8:7::200", "2001:db8:9::1"
LABELS = {
    "traefik.enable": "true",
    "traefik.http.routers.notes.rule": "Host(`notes.test`)",
    "traefik.http.routers.notes.middlewares": "lan",
    "traefik.http.middlewares.lan.ipallowlist.sourcerange": "2001:db8:7::/64,fc00::/7,10.0.0.0/8,172.16.0.0/12",
    "traefik.http.services.notes.loadbalancer.server.port": "80",
}
"""The allow list has the private ranges, so any SNAT would admit the internet."""


@pytest.fixture(scope="module")
def lab() -> Iterator[DockerHosts]:
    ranges = "--ipalloc-range=10.32.0.0/12,fd00:32::/64"
    with docker_hosts("sites6", proxies.DOCKER_VERSION, router_options=(ranges,), hosts=tuple(HOST_IPS)) as hosts:
        net, docker = hosts.net, hosts.docker["h1"]
        net.inside(SWITCH, "sysctl", "net.ipv6.conf.br0.disable_ipv6=0")
        for client in (LAN_CLIENT, INTERNET_CLIENT):
            net.inside(SWITCH, "ip", "address", "add", f"{client}/64", "dev", "br0", "nodad")
        for host, address in HOST_IPS.items():
            net.inside(host, "sysctl", "net.ipv6.conf.all.forwarding=1")
            net.inside(host, "ip", "address", "add", f"{address}/64", "dev", "eth0", "nodad")
            net.inside(host, "ip", "-6", "route", "add", "default", "via", LAN_CLIENT)
        docker.create_network("proxy", "--ipam-driver=weave", "--opt=subnet=common", "--ipv6")
        net.weave("h1", "sites", "proxy", "add", "edge/traefik")
        proxies.start_traefik(docker, "traefik", "edge/traefik", ("-p80:80",), *proxies.WEAVE_PROVIDER)
        proxies.start(docker, "notes", "notes/web", LABELS)
        addresses = (f"--external-ip={EXTERNAL_IP}", "--exclude-host=h1", "--publish=h2")
        net.weave("h1", "service", "add", "edge", "80", "--of=label:com.docker.compose.service=traefik", *addresses)
        yield hosts


@pytest.mark.parametrize("server", [*HOST_IPS.values(), EXTERNAL_IP], ids=["ports", "publish", "external IP"])
def test_an_allow_list_admits_only_the_ipv6_clients_of_the_lan(lab: DockerHosts, server: str) -> None:
    def request_from_both() -> list[str]:
        curl = ("curl", "-sm3", "--noproxy", "*", "-H", "Host: notes.test", f"http://[{server}]/", "--interface")
        return [lab.net.lab.execute(SWITCH, *curl, client).stdout.strip() for client in (LAN_CLIENT, INTERNET_CLIENT)]

    lab.net.until(request_from_both, ["notes", "Forbidden"].__eq__, "the allow list does not apply", proxies.SETTLE_S)
