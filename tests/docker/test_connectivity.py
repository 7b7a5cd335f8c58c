"""The options of the bridge driver, and IPv6, on weave networks.

net (LAN client and router) ── h1 (Docker)
"""

import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.lab.dockerd import IMAGE, VERSIONS, DockerHosts, docker_hosts
from tests.lab.world import LAB
from weave.lab.names import underlay_address

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker"), pytest.mark.timeout(900)]
BRIDGE = "--opt=com.docker.network.bridge."
HOST, LAN = str(underlay_address(1)), str(underlay_address(252))
HOST6, LAN6 = "2001:db8:7::1", "2001:db8:7::50"
SCRIPT = (sys.executable, "-IS", str(Path(__file__).parents[1] / "scripts/lan_peer.py"))
SERVER = r"""mkdir -p /w/cgi-bin; printf '#!/bin/sh\nprintf "\\r\\n$REMOTE_ADDR"' >/w/cgi-bin/ip
busybox chmod +x /w/cgi-bin/ip
httpd -p 0.0.0.0:81 -h /w; exec httpd -f -h /w"""
DEADLINE_S = 120.0


@pytest.fixture(scope="module", params=VERSIONS)
def hosts(request: pytest.FixtureRequest) -> Iterator[DockerHosts]:
    ranges = "--ipalloc-range=10.32.0.0/12,fd00:32::/64"
    with docker_hosts("dockerconn", request.param, router_options=(ranges,), hosts=("h1",)) as made:
        made.net.inside("net", "sh", "-ec", f"sysctl net.ipv6.conf.br0.disable_ipv6=0; ip address add {LAN}/24 dev br0")
        made.net.inside("net", "ip", "address", "add", f"{LAN6}/64", "dev", "br0", "nodad")
        made.net.inside("h1", "ip", "address", "add", f"{HOST6}/64", "dev", "eth0", "nodad")
        yield made


def serve(hosts: DockerHosts, name: str, network: str, *options: str) -> None:
    """Start a server that responds with its client's IP. Its port 81 has only IPv4."""
    hosts.docker["h1"].run("run", "-d", f"--name={name}", f"--network={network}", *options, IMAGE, "sh", "-c", SERVER)


def create(hosts: DockerHosts, name: str, *options: str) -> None:
    hosts.docker["h1"].run("network", "create", "-d", "weave", "--ipam-driver=weave", *options, name)


def client_seen(hosts: DockerHosts, address: str, port: object, client: str = "net") -> str:
    return hosts.net.inside(client, *SCRIPT, "get", address, str(port)).strip("[]\n").removeprefix("::ffff:")


def pings(hosts: DockerHosts, container: str, address: str) -> bool:
    return not hosts.docker["h1"].call("exec", container, "busybox", "ping", "-c1", "-W1", address).returncode


def host_port(hosts: DockerHosts, container: str, port: int) -> str:
    return hosts.docker["h1"].run("port", container, str(port)).split()[0].rpartition(":")[2]


def wait(hosts: DockerHosts, read: Callable[[], object], expected: object = True) -> None:
    hosts.net.until(read, lambda actual: actual == expected, f"the result is not {expected!r}", DEADLINE_S)


def wait_for_warning(hosts: DockerHosts, text: str) -> None:
    wait(hosts, lambda: text in " ".join(hosts.net.weave("h1", "status").split()))


def wait_for_finding(hosts: DockerHosts, code: str) -> None:
    wait(hosts, lambda: code in hosts.net.lab.execute("h1", "weave", "check", "--json").stdout)


def test_restricting_options_are_enforced(hosts: DockerHosts) -> None:
    options = ("host_binding_ipv4=127.0.0.1", "enable_icc=false", "enable_ip_masquerade=false")
    create(hosts, "closed", "--subnet=10.40.1.0/24", *(BRIDGE + option for option in options))
    serve(hosts, "first", "closed", "--ip=10.40.1.10", "-p3000:80", "-p81", "-p0.0.0.0:3001:80")
    serve(hosts, "second", "closed")
    dynamic = host_port(hosts, "first", 81)
    wait(hosts, lambda: client_seen(hosts, HOST, 3001), LAN)
    wait(hosts, lambda: all(client_seen(hosts, "127.0.0.1", port, "h1") for port in (3000, dynamic)))
    wait(hosts, lambda: pings(hosts, "second", HOST))
    assert [client_seen(hosts, *target) for target in ((HOST, 3000), (HOST6, 3000), (HOST, dynamic))] == [""] * 3
    assert not client_seen(hosts, HOST, 3000, "h1")
    assert [pings(hosts, "second", address) for address in ("10.40.1.10", LAN)] == [False, False]
    hosts.docker["h1"].run("rm", "-f", "first", "second")
    wait(hosts, lambda: "restrict_" in hosts.net.inside("h1", "nft", "list", "chains"), False)


def test_ipv6_works_in_both_directions(hosts: DockerHosts) -> None:
    net, docker = hosts.net, hosts.docker["h1"]
    sysctls = ("sysctl", "net.ipv6.conf.all.forwarding", "net.ipv6.conf.eth0.accept_ra")
    net.inside("h1", "sysctl", "net.ipv6.conf.all.forwarding=0", "net.ipv6.conf.eth0.accept_ra=1")
    before = net.inside("h1", *sysctls)
    net.inside("net", "sysctl", "net.ipv6.conf.br0.forwarding=1")  # an NA without the router flag deletes the route

    def has_advertised_route() -> bool:
        return "proto ra" in net.inside("h1", "ip", "-6", "route", "show", "default")

    wait(hosts, lambda: not net.inside("net", *SCRIPT, "advertise", "br0") and has_advertised_route())
    create(hosts, "dual", "--ipv6", "--subnet=10.40.2.0/24", "--subnet=fd00:32::2:0/112")
    serve(hosts, "web", "dual", "-p3010:80", "-p3011:81", "-p3012:80")
    wait(hosts, lambda: pings(hosts, "web", LAN6))
    wait(hosts, lambda: client_seen(hosts, HOST6, 3010), LAN6)
    wait(hosts, lambda: client_seen(hosts, HOST6, 3011).startswith("172."))
    wait_for_warning(hosts, "its server listens only on IPv4")
    assert has_advertised_route(), net.inside("h1", *sysctls)
    wait(hosts, lambda: bool(client_seen(hosts, HOST6, 3010, "h1")))
    hairpin = f"timeout 3 wget -qO- http://[{HOST6}]:3010/cgi-bin/ip; exit"
    wait(hosts, lambda: "fd00:32::2:" in docker.call("exec", "web", "sh", "-c", hairpin).stdout)
    docker.run("network", "create", "--ipv6", "--subnet=fd00:99::/64", "old")
    serve(hosts, "neighbour", "old")
    wait(hosts, lambda: "fd00:32::2:" in docker.call("exec", "neighbour", "sh", "-c", hairpin).stdout)
    docker.run("rm", "-f", "neighbour")
    docker.run("network", "rm", "old")

    net.inside("h1", "ip6tables", "-A", "INPUT", "-p", "tcp", "--dport", "3012", "-s", LAN6, "-j", "REJECT")
    wait(hosts, lambda: [client_seen(hosts, HOST6, port) for port in (3010, 3012)], [LAN6, ""])

    netns = docker.run("inspect", "-f", "--net=/proc/{{.State.Pid}}/ns/net", "web")
    kill_switch = "table ip6 own { chain out { type filter hook output priority 0; oifname eth0 reject; }; }"
    net.inside("h1", "nsenter", netns, "nft", kill_switch)
    wait(hosts, lambda: "default" in docker.run("exec", "web", "ip", "-6", "route"), False)
    wait_for_finding(hosts, "container-firewall-bypassed")
    assert not client_seen(hosts, HOST6, 3010)
    net.inside("h1", "nsenter", netns, "nft", "delete table ip6 own")
    wait(hosts, lambda: client_seen(hosts, HOST6, 3010), LAN6)
    docker.run("rm", "-f", "web")
    docker.run("network", "rm", "dual")
    wait(hosts, lambda: net.inside("h1", *sysctls), before)
    wait(
        hosts,
        lambda: "fd00:32::2:" in net.inside("h1", "sh", "-c", "ip address; nft list table inet weave_published; true"),
        False,
    )


def test_policy_applies_to_ipv6_and_a_restart_keeps_the_rules(hosts: DockerHosts) -> None:
    create(hosts, "mail", "--ipv6", "--subnet=10.40.3.0/24", "--subnet=fd00:32::3:0/112", BRIDGE + "enable_icc=false")
    serve(hosts, "open", "mail", "-p3020:80", "--ip6=fd00:32::3:10")
    serve(hosts, "other", "mail")
    serve(hosts, "denied", "mail", "-p3021:80", "--label=weave.allow=192.0.2.1", "--label=weave.egress=192.0.2.1")
    for is_restarted in (False, True):
        if is_restarted:
            hosts.net.lab.kill("h1", signal.SIGTERM)
            hosts.net.lab.start("h1")
        wait(hosts, lambda: client_seen(hosts, HOST6, 3020), LAN6)
        wait(hosts, lambda: pings(hosts, "other", LAN6))
        assert not pings(hosts, "other", "fd00:32::3:10")
        assert not pings(hosts, "denied", LAN6)
        assert not client_seen(hosts, HOST6, 3021)
    hosts.docker["h1"].run("rm", "-f", "open", "other", "denied")
    hosts.docker["h1"].run("network", "rm", "mail")


def test_the_ipv6_route_and_the_ports_move_to_the_gateway_network(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    for name, number in (("front", 5), ("back", 6)):
        create(hosts, name, "--ipv6", f"--subnet=10.40.{number}.0/24", f"--subnet=fd00:32::{number}:0/112")
    serve(hosts, "both", "front", "-p3040:80")
    for verb, subnet in (("connect", "fd00:32::6:"), ("disconnect", "fd00:32::5:")):
        docker.run("network", verb, "back", "both")
        wait(hosts, lambda subnet=subnet: f"default via {subnet}" in docker.run("exec", "both", "ip", "-6", "route"))
        wait(hosts, lambda: client_seen(hosts, HOST6, 3040), LAN6)
    docker.run("rm", "-f", "both")
    docker.run("network", "rm", "front", "back")


def test_a_port_on_a_bridge_network_reaches_the_weave_ip_with_a_finding(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    create(hosts, "shop", "--subnet=10.40.7.0/24")
    docker.run("network", "create", "local")
    server = ("sh", "-c", f"{SERVER} -p 10.40.7.10:80")
    docker.run("create", "--name=mixed", "--network=shop", "--ip=10.40.7.10", "-p3050:80", IMAGE, *server)
    docker.run("network", "connect", "local", "mixed")
    docker.run("start", "mixed")
    wait(hosts, lambda: client_seen(hosts, HOST, 3050), LAN)
    wait_for_finding(hosts, "published-port-other-network")
    docker.run("rm", "-f", "mixed")
    docker.run("network", "rm", "shop", "local")


def test_an_exposed_port_keeps_the_default_route_and_a_lost_port_gets_a_finding(hosts: DockerHosts) -> None:
    docker = hosts.docker["h1"]
    create(hosts, "exposed", "--subnet=10.40.4.0/24", "--gateway=10.40.4.77")
    wait_for_warning(hosts, "gateway 10.40.4.77")
    hosts.net.weave("h1", "expose", "net:10.40.4.0/24")
    serve(hosts, "backend", "exposed", "--expose=80")
    assert " dev ethwe0 " in docker.run("exec", "backend", "busybox", "ip", "route", "get", LAN)
    docker.run("network", "create", "-d", "macvlan", "--opt=parent=eth0", "--subnet=192.0.2.0/24", "lan")
    docker.run("create", "--name=pihole", "--network=exposed", "-p3030:80", IMAGE, "serve", "pihole")
    docker.run("network", "connect", "lan", "pihole")
    docker.run("start", "pihole")
    wait_for_warning(hosts, "Docker has not published the ports of pihole")
