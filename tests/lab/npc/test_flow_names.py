"""Record a Compose service's traffic by name, suggest its label, and enforce that label.

h1: dockerd ──── lan: dnsmasq with a TTL of 1 s, and the web servers of the internet
"""

import json
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.lab.dockerd import IMAGE, VERSIONS, Dockerd, docker_hosts
from tests.lab.npc.docker_site import LAN, add_lan, serving
from tests.lab.releases import LAST_RELEASE, run_from, weave_release
from tests.lab.web import SERVE
from tests.lab.world import LAB, TRUSTED, World
from tests.programs import program
from weave.features.flows.history_file import history_path
from weave.lab import kernel, probes
from weave.lab.names import SWITCH, namespace

pytestmark = [
    *LAB,
    pytest.mark.needs("dockerd", "docker", "docker-compose", "dnsmasq", "curl"),
    pytest.mark.timeout(600),
]
RANGES = "--ipalloc-range=10.32.0.0/12,fd00:32::/64"
HOST6, LAN6, SERVER6, UNNAMED = "fd00:1::1", "fd00:1::250", "2001:db8::6", "198.18.0.7"
ADDRESSES = {
    "edge.cdn.example": "198.18.0.1",
    "one.example": "198.18.0.2",
    "two.example": "198.18.0.2",
    "six.example": SERVER6,
    "late.example": "198.18.0.4",
    "job.example": "198.18.0.5",
    "other.example": "198.18.0.9",
}
SERVERS = ("db", "www.example", "one.example", "two.example", "six.example", UNNAMED)
NAMES = {"www.example", "one.example", "two.example", "six.example", "late.example"}
LABEL = f"db:80, late.example:80, one.example:80, six.example:80, two.example:80, www.example:80, {UNNAMED}:80"
DENIED_S, ALLOWED_S = 2, 20
PROJECT = """
x-service: &service {image: busybox, stop_signal: SIGKILL}
networks:
  default:
    driver: weave
    enable_ipv6: true
    ipam: {driver: weave, config: [{subnet: 10.42.7.0/24}, {subnet: "fd00:32::7:0/112"}]}
services:
  db: {<<: *service, command: serve db}
  web:
    <<: *service
    command: serve web
"""


@dataclass(frozen=True)
class Site:
    net: World
    docker: Dockerd
    directory: Path

    def up(self, labels: str = "") -> None:
        indented = "".join(f"      {line}\n" for line in labels.splitlines())
        (self.directory / "compose.yaml").write_text(PROJECT + (f"    labels:\n{indented}" if labels else ""))
        self.docker.compose("photos", self.directory / "compose.yaml", "up", "-d")

    def select_reachable(self, *servers: str, timeout_s: int = ALLOWED_S) -> set[str]:
        script = (
            f'for name; do busybox timeout {timeout_s} wget -qO/dev/null "http://$name/" && echo $name & done; wait'
        )
        web = self.docker.service("photos", "web")
        return set(self.docker.run("exec", web, "sh", "-c", script, "sh", *servers).split())

    def flows(self, *filters: str) -> list[dict[str, Any]]:
        return json.loads(self.net.weave("h1", "flows", "--json", *filters))["Flows"]

    def wait_for_names(self, names: set[str], *filters: str) -> None:
        self.net.until(
            lambda: {name for flow in self.flows(*filters) for name in flow.get("DNSNames", ())},
            names.__eq__,
            "the flows have other names",
        )

    def logs_replies(self) -> bool:
        netns = self.docker.run(
            "inspect", "-f", "--net=/proc/{{.State.Pid}}/ns/net", self.docker.service("photos", "db")
        )
        return "log group" in subprocess.check_output(
            ["nsenter", netns, "nft", "list", "table", "ip", "weave_names"], text=True
        )


def add_ipv6_internet(net: World, lan: str) -> None:
    h1 = namespace(net.lab.name, "h1")
    for netns, address in ((h1, HOST6), (lan, LAN6)):
        kernel.run(*kernel.inside(netns, "sysctl", "-w", "net.ipv6.conf.eth0.disable_ipv6=0"))
        kernel.run("ip", "-n", netns, "address", "add", f"{address}/64", "dev", "eth0", "nodad")
    kernel.run("ip", "-n", lan, "address", "add", SERVER6, "dev", "eth0", "nodad")
    kernel.run("ip", "-n", h1, "route", "replace", "default", "via", LAN6)


def dnsmasq(netns: str, address: str) -> list[str]:
    options = "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --user=root --group=root --bind-interfaces"
    zone = ("--local=/example/", "--local-ttl=1", "--cname=www.example,edge.cdn.example")
    records = (f"--host-record={name},{address}" for name, address in ADDRESSES.items())
    return kernel.inside(netns, program("dnsmasq"), *options.split(), f"--listen-address={address}", *zone, *records)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("names")
    (directory / "resolv.conf").write_text(f"nameserver 127.0.0.53\nnameserver {LAN}\n")
    options = (RANGES, f"--resolv-conf={directory / 'resolv.conf'}")
    with ExitStack() as stack:
        hosts = stack.enter_context(
            docker_hosts("npcf", VERSIONS[-1], real_name_server=LAN, router_options=options, hosts=("h1",))
        )
        made, lan = Site(hosts.net, hosts.docker["h1"], directory), add_lan(hosts.net)
        add_ipv6_internet(made.net, lan)
        stack.enter_context(serving(lan, SERVE, str(directory / "requests")))
        for netns, address in ((lan, LAN), (namespace(made.net.lab.name, "h1"), "127.0.0.53")):
            stack.enter_context(probes.run_in_background(made.net.lab, SWITCH, *dnsmasq(netns, address)))
        made.up()
        made.net.until(lambda: made.select_reachable(*SERVERS), set(SERVERS).__eq__, "a server is unreachable")
        yield made


def test_flows_have_the_queried_names_also_across_a_restart(site: Site) -> None:
    site.wait_for_names(NAMES - {"late.example"}, "--from=photos/web")
    [shared] = site.flows("--to=two.example")
    assert (shared["To"]["Address"], shared["DNSNames"]) == (ADDRESSES["two.example"], ["one.example", "two.example"])
    site.net.lab.kill("h1", signal.SIGKILL)
    assert site.select_reachable("late.example")
    site.net.lab.start("h1")
    site.wait_for_names(NAMES, "--from=photos/web")


def test_the_suggested_label_admits_the_recorded_traffic_and_no_other_name(site: Site) -> None:
    assert site.select_reachable("late.example")
    site.wait_for_names(NAMES, "--from=photos/web")
    suggestion = site.net.weave("h1", "policy", "suggest", "--for=photos/web", "--labels")
    assert yaml.safe_load(suggestion) == {"weave.egress": LABEL}
    assert f"# No name: {UNNAMED}:80" in suggestion
    site.up(suggestion)
    assert site.select_reachable(*SERVERS, "late.example") == {*SERVERS, "late.example"}
    assert not site.select_reachable("other.example", timeout_s=DENIED_S)
    site.wait_for_names({"other.example"}, "--denied")
    assert "other.example" in site.net.weave("h1", "flows", "--denied")
    metrics = site.net.inside("h1", "curl", "-sSf", "--noproxy", "*", "http://127.0.0.1:6782/metrics")
    assert ("weave_" in metrics, "example" in metrics) == (True, False)


def test_a_removed_container_keeps_its_names_but_no_namespace(site: Site) -> None:
    """A veth pair that ends in the container exists for as long as the container's namespace."""
    job = "until [ -e /tmp/go ]; do sleep 0.1; done; wget -qO- http://job.example/"
    site.docker.run("run", "-d", "--rm", "--name=job", "--network=photos_default", IMAGE, "sh", "-c", job)
    pid = site.docker.run("inspect", "-f", "{{.State.Pid}}", "job")
    site.net.inside("h1", "ip", "link", "add", "canary", "type", "veth", "peer", "name", "canary", "netns", pid)
    Path(f"/proc/{pid}/root/tmp/go").touch()
    h1 = namespace(site.net.lab.name, "h1")
    site.net.until(lambda: "canary" in kernel.list_interfaces(h1), False.__eq__, "the namespace stays alive")
    site.wait_for_names({"job.example"}, "--to=job.example")


def test_the_last_release_reads_the_flows_and_the_history(site: Site, tmp_path: Path) -> None:
    net, release = site.net, weave_release(LAST_RELEASE, tmp_path)
    history = history_path(net.state("h1") / "weave.db")
    net.until(lambda: history.exists() and "www.example" in history.read_text(), bool, "no history is saved", 150)
    with run_from(release):
        net.lab.up(2, options=[*TRUSTED, RANGES])
        net.connected("h1", "h2")
        for host in ("h1", "h2"):
            assert net.inside(host, "python", "-c", "import weave; print(weave.__file__)").startswith(str(release))
            old_cli = partial(net.inside, host, "python", "-m", "weave", "flows", "--since=8d")
            net.until(old_cli, lambda text: "www.example" in text, "the flows of h1 are missing")
    net.lab.kill("h1", signal.SIGTERM)
    net.lab.socket("h1").with_name("flows.json").unlink()
    with run_from(release):
        net.lab.start("h1")
    net.until(lambda: net.weave("h1", "flows", "--since=8d"), lambda text: "www.example" in text, "no history")
    assert "cannot read the flow history" not in net.log("h1")
    net.lab.kill("h1", signal.SIGTERM)
    net.lab.start("h1")
    site.wait_for_names({"www.example"}, "--to=www.example", "--since=8d")
    net.until(site.logs_replies, bool, "the NFLOG rule is missing")


def test_no_flows_removes_the_nflog_rule(site: Site) -> None:
    assert site.logs_replies()
    site.net.lab.kill("h1", signal.SIGTERM)
    options = (RANGES, f"--resolv-conf={site.directory / 'resolv.conf'}", f"--docker={site.docker.socket}")
    site.net.lab.start("h1", options=[*TRUSTED, *options, "--no-flows"])
    site.net.until(site.logs_replies, False.__eq__, "the NFLOG rule stays")
    assert site.select_reachable("db", "www.example") == {"db", "www.example"}
    assert site.flows("--since=8d") == []
