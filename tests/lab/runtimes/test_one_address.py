"""A Docker container has one address, as on a bridge network. The test opens the sockets in the containers' namespaces.

h1: vpn, web (published ports)        h2: app; owns the external IPs        LAN: the client
"""

import os
import re
import signal
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.lab.dockerd import HOSTS, IMAGE, VERSIONS, Dockerd, DockerHosts, docker_hosts
from tests.lab.releases import LAST_RELEASE, run_from, weave_release
from tests.lab.world import LAB
from weave.lab import kernel, names
from weave.lab.names import SWITCH, underlay_address
from weave.net.host.namespace import namespace, run_in_netns

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("dockerd", "docker"), pytest.mark.timeout(600)]
SUBNETS = ("10.42.7.0/24", "fd00:32::7:0/112")
CLIENT_IPS = ("198.51.100.252", "fd00:51::252")
EXTERNAL_IPS = ("198.51.100.150", "fd00:51::150")
H1 = str(underlay_address(1))
CONTAINERS = {"vpn": ("h1", "-p51820:51820/udp"), "web": ("h1", "-p3000:3000"), "app": ("h2",)}
TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
DEADLINE_S = 60


@dataclass(frozen=True, slots=True)
class Flow:
    """Both ends of a connection, and the source that the server sees."""

    client: socket.socket
    server: socket.socket
    source: str

    def is_alive(self) -> bool:
        with suppress(TimeoutError):
            self.client.send(b"?")
            data, source = self.server.recvfrom(1)
            self.server.sendmsg([data], [], 0, source)
            return self.client.recv(1) == b"?"
        return False


@dataclass(frozen=True, slots=True)
class Site:
    hosts: DockerHosts
    stack: ExitStack

    @property
    def lan(self) -> Path:
        return kernel.NETNS_DIR / names.namespace(self.hosts.net.lab.name, SWITCH)

    def docker(self, container: str) -> Dockerd:
        return self.hosts.docker[CONTAINERS[container][0]]

    def netns(self, container: str) -> Path:
        return Path(f"/proc/{self.docker(container).run('inspect', '-f', '{{.State.Pid}}', container)}/ns/net")

    def ips(self, container: str) -> list[str]:
        template = "{{with .NetworkSettings.Networks.shop}}{{.IPAddress}} {{.GlobalIPv6Address}}{{end}}"
        return self.docker(container).run("inspect", "-f", template, container).split()

    def open_socket(self, netns: Path, address: str, kind: int) -> socket.socket:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with namespace(netns) as descriptor:
            sock = self.stack.enter_context(run_in_netns(descriptor, lambda: socket.socket(family, kind)))
        sock.settimeout(2)
        return sock

    def listen(self, container: str, address: str, port: int, kind: int = TCP) -> socket.socket:
        server = self.open_socket(self.netns(container), address, kind)
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.bind((address, port))
        if kind == TCP:
            server.listen()
        return server

    def connect(self, netns: Path, address: str, server: socket.socket, source: str = "") -> Flow:
        """Wait until a connection to an address reaches the server, with this source if one is given."""

        def attempt() -> Flow | OSError:
            client = self.open_socket(netns, address, server.type)
            token = str(client.fileno()).encode()
            try:
                client.connect((address, server.getsockname()[1]))
                client.send(token)
                while True:  # skips the probes of `weave check`, and earlier attempts
                    end = self.stack.enter_context(server.accept()[0]) if server.type == TCP else server
                    end.settimeout(2)
                    data, seen = end.recvfrom(99)
                    if data == token:
                        return Flow(client, end, (seen or end.getpeername())[0])
            except OSError as exc:
                return exc

        flow = self.hosts.net.until(
            attempt, lambda flow: isinstance(flow, Flow) and source in ("", flow.source), address, DEADLINE_S
        )
        assert isinstance(flow, Flow)
        self.hosts.net.until(flow.is_alive, bool, f"{address} does not reply", DEADLINE_S)
        return flow

    def check(self, *arguments: str) -> str:
        done = self.hosts.net.lab.execute("h1", "weave", "check", "--json", *arguments, timeout=2 * DEADLINE_S)
        assert "Findings" in done.stdout, done.stderr
        return done.stdout

    def add_service(self) -> None:
        options = ("--of=web", "--check=none", "--exclude-host=h1", *(f"--external-ip={ip}" for ip in EXTERNAL_IPS))
        self.hosts.net.weave("h1", "service", "add", "edge", "3000", "3000/udp", *options)
        self.stack.callback(self.hosts.net.weave, "h1", "service", "rm", "edge")


@pytest.fixture(scope="module", params=VERSIONS)
def hosts(request: pytest.FixtureRequest) -> Iterator[DockerHosts]:
    ranges = "--ipalloc-range=10.32.0.0/12,fd00:32::/64"
    with docker_hosts("oneaddress", request.param, router_options=(ranges,)) as made:
        made.net.inside(SWITCH, "sysctl", "-w", "net.ipv6.conf.all.disable_ipv6=0")
        for address in (f"{CLIENT_IPS[0]}/24", f"{CLIENT_IPS[1]}/64"):
            made.net.inside(SWITCH, "ip", "address", "add", address, "dev", "br0", "nodad")
        for host, docker in made.docker.items():
            made.net.inside(host, "sysctl", "-w", "net.ipv6.conf.all.forwarding=1", "net.ipv6.conf.eth0.disable_ipv6=0")
            made.net.inside(host, "ip", "address", "replace", f"fd00:51::{host[1:]}/64", "dev", "eth0", "nodad")
            docker.create_network("shop", "--ipam-driver=weave", "--ipv6", *(f"--subnet={net}" for net in SUBNETS))
        for name, (host, *ports) in CONTAINERS.items():
            made.docker[host].run("run", "-d", f"--name={name}", "--network=shop", *ports, IMAGE, "sleep", "9999")
        yield made


@pytest.fixture
def site(hosts: DockerHosts) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(hosts, stack)


def test_a_server_on_its_own_ip_sees_the_clients_of_its_published_port_and_its_external_ips(site: Site) -> None:
    servers = [site.listen("web", ip, 3000) for ip in site.ips("web")]
    udp_server = site.listen("web", "", 3000, UDP)
    site.add_service()
    for vip, server, client in zip(EXTERNAL_IPS, servers, CLIENT_IPS, strict=True):
        assert site.connect(site.lan, vip, server).source == client
    assert site.connect(site.lan, EXTERNAL_IPS[0], udp_server).source == CLIENT_IPS[0]
    assert site.connect(site.lan, H1, servers[0]).source == CLIENT_IPS[0]
    assert "return-route-bypasses-weave" not in site.check("lan", EXTERNAL_IPS[0], "tcp/3000")


def start_wireguard(site: Site, directory: Path) -> None:
    """Connect the LAN's client to the container `vpn`. Without the kernel's WireGuard, wg-quick uses wireguard-go."""
    server, client = (f"{role}{os.getpid()}" for role in ("server", "client"))  # wireguard-go's sockets are global
    script = f"""cd {directory}; umask 077; wg genkey > server.key; wg genkey > client.key
        echo "[Interface]
            PrivateKey = $(cat server.key)
            Address = 10.8.0.1/24, fd00:8::1/64
            ListenPort = 51820
            PreUp = sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv6.conf.all.disable_ipv6=0
            PostUp = iptables -t nat -A POSTROUTING -s 10.8.0.0/24 -o eth0 -j MASQUERADE
            [Peer]
            PublicKey = $(wg pubkey < client.key)
            AllowedIPs = 10.8.0.2, fd00:8::2" > {server}.conf
        echo "[Interface]
            PrivateKey = $(cat client.key)
            Address = 10.8.0.2, fd00:8::2
            [Peer]
            PublicKey = $(wg pubkey < server.key)
            Endpoint = {H1}:51820
            AllowedIPs = {", ".join(SUBNETS)}" > {client}.conf"""
    kernel.run("sh", "-ec", script)
    for netns, device in ((site.netns("vpn"), server), (site.lan, client)):
        wg_quick = ("nsenter", f"--net={netns}", "wg-quick")
        kernel.run(*wg_quick, "up", f"{directory}/{device}.conf")
        site.stack.callback(kernel.run, *wg_quick, "down", f"{directory}/{device}.conf")


@pytest.mark.needs("wg-quick", "wireguard-go", "iptables")
def test_a_wireguard_client_reaches_the_containers_of_all_hosts(site: Site, tmp_path: Path) -> None:
    start_wireguard(site, tmp_path)
    for container in ("web", "app"):
        for ip, vpn_ip in zip(site.ips(container), site.ips("vpn"), strict=True):
            flow = site.connect(site.lan, ip, site.listen(container, ip, 80))
            assert flow.source == vpn_ip
            flow.client.settimeout(DEADLINE_S)
            flow.server.sendall(bytes(9000))  # the tunnel and the overlay have different MTUs
            with flow.client.makefile("rb") as stream:
                assert len(stream.read(9000)) == 9000


def test_dns_and_docker_name_the_same_ips_after_a_restart_and_the_previous_ips_work(site: Site) -> None:
    def resolve() -> set[str]:
        script = "nslookup -type=a web.; nslookup -type=aaaa web."
        output = site.docker("app").call("exec", "app", "sh", "-c", script).stdout
        return set(re.findall(r"Address: ((?:10\.|fd00)\S+)", output))

    docker, history = site.docker("web"), [site.ips("web")]
    for _ in range(2):
        docker.run("stop", "-t0", "web", "vpn")
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda name: docker.run("start", name), ("web", "vpn")))
        history.append(ips := site.ips("web"))
        for family, ip in enumerate(ips):
            server = site.listen("web", ip, 3000)
            for former_ips in history:
                site.connect(site.netns("app"), former_ips[family], server)
        site.hosts.net.until(resolve, set(ips).__eq__, "DNS differs from `docker inspect`", DEADLINE_S)
        assert set(ips) <= set(docker.run("exec", "web", "cat", "/etc/hosts").replace("::ffff:", "").split())


@pytest.mark.exhaustive
@pytest.mark.variant
def test_connections_survive_a_rollback_and_an_upgrade(site: Site, tmp_path: Path) -> None:
    net, release = site.hosts.net, weave_release(LAST_RELEASE, tmp_path)
    servers = [site.listen("web", site.ips("web")[0], 3000), site.listen("web", "", 3000, UDP)]
    site.add_service()
    flows = [site.connect(site.lan, EXTERNAL_IPS[0], server, CLIENT_IPS[0]) for server in servers]
    flows.append(site.connect(site.lan, H1, servers[0]))
    for source in (release, Path.cwd()):
        for host in HOSTS:
            net.lab.kill(host, signal.SIGTERM)
            with run_from(source):
                net.lab.start(host)
            net.connected(*HOSTS)
        net.until(
            lambda: site.connect(site.lan, EXTERNAL_IPS[0], servers[0]).source == CLIENT_IPS[0],
            bool,
            "the backend does not see the client's IP",
            DEADLINE_S,
        )
        flows += [site.connect(site.lan, EXTERNAL_IPS[0], server) for server in servers]
        for flow in flows:
            net.until(flow.is_alive, bool, f"{flow} is broken", DEADLINE_S)
    kernel.run("nsenter", f"--net={site.netns('web')}", "nft", "flush", "ruleset")
    site.connect(site.lan, H1, servers[0])
