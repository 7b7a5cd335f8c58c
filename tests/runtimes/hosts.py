"""Two hosts with a container runtime each, on a LAN with a client, two name servers and a web server.

    h1   198.51.100.1    proxy (front, port 8080), db (back, internal), m1 (mesh)
    h2   198.51.100.2    api (front and back, port 8081), blog-db (blog_default, alias db), m2 (mesh)
    LAN  198.51.100.200  the hosts' name server, www.example.net; it routes the container range through a host
         198.51.100.201  another name server

`proxy`, `api` and `db` are the Compose project `shop`. A server answers with its name and its upstreams' answers.
"""

import json
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.lab.busybox import BUSYBOX
from tests.lab.dockerd import HOSTS, IMAGE, Dockerd
from tests.lab.world import TRUSTED, World, fresh
from tests.runtimes.podman import Podman
from weave.lab import probes
from weave.lab.names import SWITCH

Runtime = Dockerd | Podman
LAN = "198.51.100.200"
OTHER_NAME_SERVER = "198.51.100.201"
RANGE = "10.32.0.0/12"
SHOP = Path(__file__).with_name("shop.yaml")
SHOP_ANSWER = "proxy(api(shop-db))"
BLOG_LABELS = ("--label=com.docker.compose.project=blog", "--label=com.docker.compose.network=default")


@dataclass(frozen=True, slots=True)
class Container:
    """A container of either runtime."""

    runtime: Runtime
    name: str

    def execute(self, *argv: str) -> str:
        """Run a command in the container; return its output even if it fails."""
        return self.runtime.call("exec", self.name, *argv).stdout

    def get(self, server: str) -> str:
        """Return the answer of an HTTP server; empty if the server cannot be resolved or reached."""
        return self.execute("busybox", "timeout", "4", "wget", "-qO-", f"http://{server}/").strip()

    def reaches(self, address: str) -> bool:
        """Return whether a ping is answered."""
        return self.runtime.call("exec", self.name, "ping", "-c1", "-W1", address).returncode == 0

    def resolve(self, name: str) -> str:
        """Return the first IP that the C library finds for a name; empty if there is none."""
        return self.execute("busybox", "timeout", "4", "ping", "-c1", "-W1", name).partition("(")[2].partition(")")[0]

    def address(self, network: str) -> str:
        """Return the container's IP in a network, as its runtime reports it."""
        [description] = json.loads(self.runtime.run("container", "inspect", self.name))
        return str(description["NetworkSettings"]["Networks"][network]["IPAddress"])

    def remove(self) -> None:
        """Remove the container."""
        self.runtime.run("rm", "-f", self.name)


def start_server(runtime: Runtime, name: str, *options: str) -> Container:
    """Start a container that answers HTTP requests with its name."""
    runtime.run("run", "-d", "--stop-signal=KILL", f"--name={name}", *options, IMAGE, "serve", name)
    return Container(runtime, name)


@dataclass(frozen=True, slots=True, eq=False)
class Site:
    """The hosts and their runtimes."""

    net: World
    runtimes: Mapping[str, Runtime]
    containers: dict[str, Container]

    def expect(self, poll: Callable[[], str], expected: str) -> None:
        """Wait until `poll` returns `expected`."""
        self.net.until(poll, expected.__eq__, f"the result is not {expected!r}", 60.0)

    def get_from(self, place: str, server: str) -> str:
        """Return the answer of an HTTP server to a host or to the LAN client; empty if it cannot be reached."""
        return self.net.lab.execute(place, "curl", "-s", "-m4", "--noproxy", "*", f"http://{server}/").stdout

    def list_subnets(self, host: str) -> dict[str, list[str]]:
        """Return the dedicated subnets of each network that a host knows."""
        return {row["Name"]: row["Subnets"] for row in json.loads(self.net.weave(host, "network", "ls", "--json"))}

    def is_open_to_lan(self, address: str, host: str) -> bool:
        """Return whether the LAN client reaches a container through a host."""
        self.net.inside(SWITCH, "ip", "route", "replace", RANGE, "via", f"198.51.100.{host[1:]}")
        return self.net.reaches(SWITCH, address)

    @contextmanager
    def server(self, host: str, name: str, *options: str) -> Iterator[Container]:
        """Run a server while the block runs."""
        container = start_server(self.runtimes[host], name, *options)
        try:
            yield container
        finally:
            container.remove()

    def check(self) -> None:
        """Run a plain `weave check`, which must pass."""
        done = self.net.lab.execute("h1", "weave", "check", timeout=90.0)
        assert done.returncode == 0, done.stdout + done.stderr

    def logs(self) -> str:
        """Return what may explain the failure of a test."""
        return self.net.logs()


def serve_lan(net: World, place: Path, stack: ExitStack) -> None:
    """Run the name servers and the web server of the LAN until `stack` closes."""
    (place / "index.html").write_text("external")
    for address, zones in (
        (LAN, ("www.example.net", "intranet.corp.example")),
        (OTHER_NAME_SERVER, ("other.example",)),
    ):
        net.inside(SWITCH, "ip", "address", "add", f"{address}/24", "dev", "br0")
        dnsmasq = ("dnsmasq", "-k", "--conf-file=/dev/null", "--pid-file=", "--no-resolv", "--no-hosts", "--local=/#/")
        options = (f"--listen-address={address}", "--bind-interfaces", *(f"--host-record={z},{LAN}" for z in zones))
        stack.enter_context(probes.run_in_background(net.lab, SWITCH, *dnsmasq, *options))
    stack.enter_context(probes.run_in_background(net.lab, SWITCH, str(BUSYBOX), "httpd", "-f", "-h", str(place)))


@contextmanager
def empty_site(*kinds: str, router_options: tuple[str, ...] = ()) -> Iterator[Site]:
    """Run one host without containers for each of `kinds`, which are `docker` or `podman`."""
    with ExitStack() as stack:
        place = Path(stack.enter_context(TemporaryDirectory(prefix="rt", ignore_cleanup_errors=True)))
        net = stack.enter_context(fresh("rt" + "".join(kind[0] for kind in kinds)))
        resolv_conf = place / "resolv.conf"
        resolv_conf.write_text(f"nameserver {LAN}\nsearch corp.example\n")
        runtimes: dict[str, Runtime] = {}
        for number, (host, kind) in enumerate(zip(HOSTS, kinds, strict=False), 1):
            (place / host).mkdir()
            docker = [f"--docker={place / host}/docker.sock"] if kind == "docker" else []
            net.lab.up(number, options=[*TRUSTED, *router_options, f"--resolv-conf={resolv_conf}", *docker])
            if docker:
                options = (f"--dns={LAN}", "--dns-search=corp.example")
                runtimes[host] = Dockerd(net.lab.name, host, place / host, daemon_options=options)
            else:
                runtimes[host] = Podman(net.lab, host, place / host, resolv_conf)
            stack.callback(runtimes[host].close)
        serve_lan(net, place, stack)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda runtime: (runtime.start(), runtime.add_image()), runtimes.values()))
        net.agreed(*runtimes)
        yield Site(net, runtimes, {})


def start_applications(site: Site) -> None:
    """Start the containers of the drawing, on both hosts at once."""

    def start_host(host: str, services: tuple[str, ...]) -> None:
        runtime = site.runtimes[host]
        runtime.start_project("shop", SHOP, "--no-deps", *services)
        site.containers.update({name: Container(runtime, runtime.service("shop", name)) for name in services})
        runtime.create_network("mesh", "--opt=subnet=common")
        site.containers[f"m{host[1:]}"] = start_server(runtime, f"m{host[1:]}", "--network=mesh", "--restart=always")

    with ThreadPoolExecutor() as pool:
        list(pool.map(start_host, HOSTS, (("proxy", "db"), ("api",))))
    site.runtimes["h2"].create_network("blog_default", *BLOG_LABELS)
    options = ("--network=blog_default", "--network-alias=db", "--restart=always")
    site.containers["blog-db"] = start_server(site.runtimes["h2"], "blog-db", *options)
    site.expect(lambda: site.containers["proxy"].get("127.0.0.1"), SHOP_ANSWER)
