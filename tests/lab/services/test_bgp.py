"""Real BGP routers learn the routes to containers and services, and forward the traffic of an external client.

client (203.0.113.9) -- router (198.51.100.200) -- underlay -- h1, h2, h3
"""

import resource
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from ipaddress import ip_network
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.lab.world import LAB, TRUSTED, World, names_of, world
from tests.scripts import read_script
from weave.lab import kernel, probes
from weave.lab.names import SWITCH, UNDERLAY, namespace

pytestmark = LAB
ROUTER = UNDERLAY.network_address + 200
CLIENT = "203.0.113.9"
PASSWORD = "of-both-routers"
FRR = Path("/usr/lib/frr")
NEEDS_BIRD = pytest.mark.needs("bird", "birdc")
HOSTS = ("h1", "h2", "h3")
OUTSIDE = "192.0.2.80"
"""An external IP outside the hosts' subnets."""
TABLE = 100_000
"""The number of routes that the BGP router sends: a tenth of a full internet table."""
TABLE_KIB = 8192
"""The limit of memory growth. Storing the received routes would take more."""
SERVE = read_script("tcp/identity_server")
ASK = read_script("tcp/repeat_read_from")

HEAD = f"""
router id {ROUTER};
protocol device {{}}
protocol kernel {{ ipv4 {{ export where source = RTS_BGP; import none; }}; merge paths on; }}
template bgp host {{
    local {ROUTER} as 64512; ipv4 {{ import all; export none; }}; graceful restart on; error wait time 1, 1;
}}
"""
BIRD = HEAD + "".join(
    f"""
protocol bgp h{number} from host {{ neighbor {UNDERLAY.network_address + number} as 64513; password "{PASSWORD}"; }}
"""
    for number in (1, 2, 3)
)
FRR_CONFIG = f"""
router bgp 64512
 bgp router-id {ROUTER}
 no bgp ebgp-requires-policy
""" + "".join(
    f"""
 neighbor {UNDERLAY.network_address + number} remote-as 64513
 neighbor {UNDERLAY.network_address + number} password {PASSWORD}
"""
    for number in (1, 2, 3)
)
GOBGP = f"""
[global.config]
as = 64512
router-id = "{ROUTER}"
""" + "".join(
    f"""
[[neighbors]]
[neighbors.config]
neighbor-address = "{UNDERLAY.network_address + number}"
peer-as = 64513
auth-password = "{PASSWORD}"
"""
    for number in (1, 2, 3)
)


@dataclass(frozen=True, slots=True)
class Rack:
    """The hosts, and the namespaces of the router outside and of a client behind it."""

    net: World
    router: str
    client: str
    directory: Path

    def run(self, *words: str) -> str:
        return kernel.run(*kernel.inside(self.router, *words))

    @contextmanager
    def bird(self, text: str) -> Iterator[subprocess.Popen[bytes]]:
        """Run bird with this configuration."""
        config = self.directory / "bird.conf"
        config.write_text(text)
        with self.daemon("bird", "-f", "-c", str(config), "-s", str(self.directory / "bird.ctl")) as process:
            yield process

    @contextmanager
    def daemon(self, *words: str) -> Iterator[subprocess.Popen[bytes]]:
        """Run a process on the BGP router for the duration of the block."""
        with (self.directory / f"{Path(words[0]).name}.log").open("wb") as log:
            process = subprocess.Popen(
                kernel.inside(self.router, *words), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        try:
            yield process
        finally:
            process.terminate()
            process.wait(10)

    @contextmanager
    def frr(self, name: str, directory: str, *options: str) -> Iterator[None]:
        """Run a daemon of FRR with the configuration in this directory."""
        words = (
            "-f",
            f"{directory}/{name}.conf",
            "-i",
            f"{directory}/{name}.pid",
            "-z",
            f"{directory}/zebra",
            "--vty_socket",
            directory,
            "-P",
            "0",
            *options,
        )
        with self.daemon(str(FRR / name), *words):
            self.net.until(lambda: Path(directory, f"{name}.pid").exists(), bool, f"{name} does not start")
            yield

    def ask(self, address: str, times: int = 1) -> set[str]:
        """Connect from the client to a server; return the backends that answered, and the source IPs that they saw."""
        words = (sys.executable, "-ISc", ASK, CLIENT, address, str(times))
        return set(kernel.run(*kernel.inside(self.client, *words)).split("\n")[:-1])

    def has_paths(self, address: str, hosts: Sequence[str]) -> None:
        """Wait until the BGP router's ECMP route to an address has exactly these hosts as next hops."""
        hops = {str(UNDERLAY.network_address + int(host.removeprefix("h"))) for host in hosts}
        self.net.until(
            lambda: self.run("ip", "route", "show", address),
            lambda seen: {after for word, after in pairwise(seen.split()) if word == "via"} == hops,
            f"there are no paths by {hosts}",
        )

    def until_reported(self, host: str, words: str) -> None:
        """Wait until `weave status routes` on a host contains `words`."""
        self.net.until(
            lambda: " ".join(self.net.weave(host, "status", "routes").split()),
            lambda seen: words in seen,
            f"{host} does not say {words!r}",
        )

    def learned(self, wanted: Callable[[], str]) -> None:
        """Wait until the router knows the blocks of all hosts."""
        blocks = [route for host in HOSTS for route in self.announced(host)]
        self.net.until(wanted, lambda seen: all(block in seen for block in blocks), "the router does not learn routes")

    def announced(self, host: str) -> Sequence[str]:
        """Return what a host has announced, once it has a session."""
        report = self.net.wait(host, lambda seen: seen["BGP"][0]["Routes"], "announces nothing")
        return [str(route).removesuffix("/32") for route in report["BGP"][0]["Routes"]]


@pytest.fixture(scope="module")
def rack(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Rack]:
    directory = tmp_path_factory.mktemp("bgp")
    (directory / "password").write_text(PASSWORD + "\n")
    option = f"--bgp={ROUTER},as=64512,password-file={directory / 'password'}"
    with world("bgp", len(HOSTS), (*TRUSTED, option, "--no-masq-local")) as net:
        router, client = (namespace(net.lab.name, SWITCH, name) for name in ("router", "client"))
        for name in (router, client):
            kernel.add_namespace(name)
        kernel.plug(
            namespace(net.lab.name, SWITCH),
            router,
            port="router",
            mac="02:1a:b0:01:00:01",
            address=f"{ROUTER}/{UNDERLAY.prefixlen}",
        )
        kernel.run(
            "ip", "-n", router, "link", "add", "lan", "up", "type", "veth", "peer", "name", "eth0", "netns", client
        )
        kernel.run("ip", "-n", router, "address", "add", "203.0.113.1/24", "dev", "lan")
        kernel.run("ip", "-n", client, "address", "add", f"{CLIENT}/24", "dev", "eth0")
        kernel.run("ip", "-n", client, "link", "set", "eth0", "up")
        kernel.run("ip", "-n", client, "route", "add", "default", "via", "203.0.113.1")
        kernel.run(
            *kernel.inside(router, "sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv4.fib_multipath_hash_policy=1")
        )
        for host in HOSTS:
            net.inside(host, "ip", "route", "add", "203.0.113.0/24", "via", str(ROUTER))
            net.inside(host, "sysctl", "-qw", "net.ipv4.ip_forward=1")
        yield Rack(net, router, client, directory)


def test_unexposed_host_announces_no_routes_and_reports_why(rack: Rack) -> None:
    assert "weave expose" in rack.net.weave("h1", "status", "routes") + rack.net.weave("h1", "status")


@pytest.fixture(scope="module")
def servers(rack: Rack) -> Iterator[dict[str, str]]:
    """Run a backend on each host, and add a service for these backends. Yield the addresses by name."""
    net, names = rack.net, [f"web{number}" for number in range(1, len(HOSTS) + 1)]
    with ExitStack() as stack:
        for host, name in zip(HOSTS, names, strict=True):
            net.weave(host, "expose")
            net.container(host, name, "--label=app=web", "--default-route")
            server = stack.enter_context(probes.run_in_background(net.lab, name, sys.executable, "-ISuc", SERVE, name))
            assert server.stdout is not None
            assert server.stdout.readline() == "up\n"
        shop = net.weave("h1", "service", "add", "shop", "80", "--of", "label:app=web", "--outside", OUTSIDE).split()[0]
        addresses = names_of(net.report("h1"))
        yield {"shop": shop} | {name: addresses[name] for name in names}


@NEEDS_BIRD
def test_client_behind_bird_reaches_containers_and_services_on_every_host(rack: Rack, servers: dict[str, str]) -> None:
    shop, webs = servers["shop"], servers.keys() - {"shop"}
    with rack.bird(BIRD):
        rack.learned(lambda: rack.run("ip", "route"))
        for name in webs:
            assert rack.ask(servers[name]) == {f"{name} {CLIENT}"}, "the server sees another client"
        for address in (shop, OUTSIDE):
            rack.has_paths(address, HOSTS)
            assert rack.ask(address, 60) == {f"{name} {CLIENT}" for name in webs}
        assert "no host is eligible" not in rack.net.weave("h1", "status")


@NEEDS_BIRD
def test_routes_survive_a_restart_of_either_side_and_are_withdrawn_with_the_host(
    rack: Rack, servers: dict[str, str]
) -> None:
    net, shop = rack.net, servers["shop"]
    with rack.bird(BIRD):
        rack.has_paths(shop, HOSTS)
        words = kernel.inside(rack.router, "ip", "monitor", "route")
        with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as monitor:
            net.lab.kill("h2", signal.SIGKILL)
            net.lab.start("h2")
            rack.learned(lambda: rack.run("ip", "route"))
            rack.has_paths(shop, HOSTS)
            monitor.terminate()
            assert monitor.stdout is not None
            assert monitor.stdout.read() == "", "routes changed while a router restarted"
        net.weave("h2", "stop")
        for address in (shop, OUTSIDE):
            rack.has_paths(address, ("h1", "h3"))
        assert rack.ask(servers["web2"]) == {f"web2 {CLIENT}"}, "an orderly stop withdrew the routes to containers"
        net.lab.start("h2")
        rack.has_paths(shop, HOSTS)
        net.weave("h2", "hide")
        rack.has_paths(shop, ("h1", "h3"))
        assert rack.ask(shop, 20) == {f"{name} {CLIENT}" for name in ("web1", "web3")}
        net.weave("h2", "expose")
    with rack.bird(BIRD):
        rack.has_paths(shop, HOSTS)


@NEEDS_BIRD
def test_a_failed_session_is_explained(rack: Rack) -> None:
    """To h1 the router has another AS, to h2 another password; to h3 it sends a full table, and then stops."""
    net = rack.net
    pid = net.pid("h3")
    memory = resident_kib(pid)
    neighbors = [
        f"protocol bgp h{number} from host {{ neighbor {UNDERLAY.network_address + number} as {asn}; "
        f'password "{password}"; {more} }}'
        for number, asn, password, more in (
            (1, 65000, PASSWORD, ""),
            (2, 64513, "another", ""),
            (3, 64513, PASSWORD, "hold time 3; ipv4 { import all; export all; };"),
        )
    ]
    table = "\n".join(f"route {ip_network((0x14000000 + 256 * number, 24))} blackhole;" for number in range(TABLE))
    with rack.bird("\n".join([HEAD, *neighbors, f"protocol static full {{ ipv4; {table} }}"])) as bird:
        rack.until_reported("h3", "established")
        net.until(
            lambda: rack.run("birdc", "-s", str(rack.directory / "bird.ctl"), "show", "protocols", "all", "h3"),
            lambda seen: f"{TABLE} exported" in seen,
            "does not send its table",
        )
        net.until(
            lambda: rack.run("ss", "-Htn", "dst", f"{UNDERLAY.network_address + 3}"),
            lambda seen: seen.split()[2] == "0",
            "h3 does not read the table",
        )
        assert resident_kib(pid) - memory < TABLE_KIB, "it keeps the table"
        bird.send_signal(signal.SIGSTOP)
        rack.until_reported("h3", "the neighbour has sent nothing for 3 s")
        bird.send_signal(signal.SIGCONT)
        rack.until_reported("h3", "established")
        words = "the neighbour expects another AS number; compare --bgp-as with its configuration"
        rack.until_reported("h1", words)
        net.until(
            lambda: " ".join(net.lab.execute("h1", "weave", "check").stdout.split()),
            lambda seen: words in seen and "h3" not in seen and "does not work" not in seen,
            "weave check does not report the session of h1, or blames h3 or the service",
        )
        rack.until_reported("h2", "that the passwords match")


def resident_kib(pid: int) -> int:
    """Return the anonymous memory of a process. A forked router maps the pages of its libraries at their first use."""
    _, resident, file_backed, *_ = map(int, Path(f"/proc/{pid}/statm").read_text().split())
    return (resident - file_backed) * resource.getpagesize() // 1024


@pytest.mark.needs("/usr/lib/frr/zebra", "/usr/lib/frr/bgpd")
def test_frr_has_all_paths_in_its_kernel(rack: Rack, servers: dict[str, str]) -> None:
    with TemporaryDirectory() as directory:  # zebra drops its rights, so it cannot use that of the test
        shutil.chown(directory, "frr")
        (Path(directory) / "zebra.conf").touch()
        (Path(directory) / "bgpd.conf").write_text(FRR_CONFIG)
        with rack.frr("zebra", directory), rack.frr("bgpd", directory, "-S"):
            rack.has_paths(servers["shop"], HOSTS)


@pytest.mark.needs("gobgpd", "gobgp")
def test_gobgp_learns_the_routes(rack: Rack) -> None:
    config = rack.directory / "gobgp.toml"
    config.write_text(GOBGP)
    for host in HOSTS:
        rack.net.weave(host, "expose")
    with rack.daemon("gobgpd", "-f", str(config)):
        rack.learned(lambda: rack.run("gobgp", "global", "rib"))
