"""Weave comes to a host that already runs Docker containers, and leaves again. Those containers must not notice.

h1   dockerd: `dns` (publishes 53), `site` (publishes 8080), `hidden` (publishes nothing)
h2   a machine on the LAN, with a route to Docker's subnets
"""

import signal
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.lab.dockerd import IMAGE, VERSIONS, Dockerd
from tests.lab.world import LAB, TRUSTED, World, fresh
from tests.programs import program
from weave.errors import EnvironmentFailure
from weave.lab.names import underlay_address

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker", "dig", "curl", "dnsmasq"), pytest.mark.timeout(900)]
HOST = str(underlay_address(1))
HIDDEN = "172.30.0.9"
DNSMASQ = (
    "echo root:x:0:0::/:/bin/sh >/etc/passwd && exec /dnsmasq --no-daemon --user=root --no-resolv "
    "--conf-file=/dev/null --address=/printer.lan/192.0.2.7"
)
LIBRARIES = [f"--volume={path}:{path}:ro" for path in ("/usr/lib", "/lib", "/lib64") if Path(path).exists()]
"""The image has only busybox, so the DNS server is this machine's dnsmasq."""
EXPECTED = {
    "dns from the LAN": "192.0.2.7",
    "dns from the host": "192.0.2.7",
    "site from the LAN": "site",
    "site from a container": "site",
    "hidden from the host": "hidden",
    "hidden from the LAN": "",
    "hidden from another network": "",
    "policy of FORWARD": "-P FORWARD DROP",
}
SETTLE_S = 60.0


@dataclass(frozen=True, slots=True)
class Site:
    """The host with Docker, and the machine on its LAN."""

    net: World
    docker: Dockerd

    def behaviour(self) -> dict[str, str]:
        """Return what the users of the existing containers see."""

        def on(host: str, *words: str) -> str:
            return self.net.lab.execute(host, *words).stdout.strip()

        def from_container(url: str) -> str:
            return self.docker.call("exec", "dns", "busybox", "timeout", "2", "wget", "-qO-", url).stdout

        dig = ("dig", f"@{HOST}", "+short", "+tries=1", "+time=2", "printer.lan")
        curl = ("curl", "-sm2", "--noproxy", "*")
        return {
            "dns from the LAN": on("h2", *dig),
            "dns from the host": on("h1", *dig),
            "site from the LAN": on("h2", *curl, f"http://{HOST}:8080/"),
            "site from a container": from_container(f"http://{HOST}:8080/"),
            "hidden from the host": on("h1", *curl, f"http://{HIDDEN}/"),
            "hidden from the LAN": on("h2", *curl, f"http://{HIDDEN}/"),
            "hidden from another network": from_container(f"http://{HIDDEN}/"),
            "policy of FORWARD": on("h1", "iptables", "-S", "FORWARD").partition("\n")[0],
        }

    def is_unchanged(self, step: str) -> None:
        """Wait until the containers behave as they do without weave."""
        try:
            self.net.until(self.behaviour, EXPECTED.__eq__, step, SETTLE_S)
        except EnvironmentFailure:
            assert self.behaviour() == EXPECTED, step

    def firewall(self) -> set[str]:
        """Return the tables and the iptables rules, without the rules that depend on the start order of containers."""
        rules = self.net.inside("h1", "sh", "-c", "nft list tables | grep weave; iptables -S; iptables -t nat -S")
        return {rule for rule in rules.splitlines() if "172.17.0." not in rule and "docker_gwbridge" not in rule}

    def reboot(self, *, with_weave: bool) -> None:
        """Cut the power, then start the router before Docker, as systemd does."""
        if with_weave:
            self.net.lab.kill("h1", signal.SIGKILL)
        self.docker.cut_power()
        self.net.inside("h1", "sysctl", "-qw", "net.ipv4.ip_forward=0")
        if with_weave:
            self.net.lab.start("h1")
        self.docker.start()


@pytest.fixture(params=VERSIONS)
def site(request: pytest.FixtureRequest) -> Iterator[Site]:
    with TemporaryDirectory(prefix="existing", ignore_cleanup_errors=True) as place, fresh("existing") as net:
        net.lab.up(1, options=[*TRUSTED, f"--docker={place}/docker.sock"])
        net.weave("h1", "reset", "--force")
        net.lab.up(2, options=TRUSTED)
        net.weave("h2", "reset", "--force")
        net.inside("h2", "ip", "route", "add", "172.16.0.0/12", "via", HOST)
        docker = Dockerd(net.lab.name, "h1", Path(place), version=request.param)
        try:
            docker.start()
            docker.add_image()
            docker.run("network", "create", "--subnet=172.30.0.0/24", "private")
            always = ("run", "-d", "--restart=always")
            docker.run(
                *always,
                "--name=dns",
                "-p53:53/udp",
                "-p53:53/tcp",
                *LIBRARIES,
                f"--volume={program('dnsmasq')}:/dnsmasq:ro",
                IMAGE,
                "sh",
                "-c",
                DNSMASQ,
            )
            docker.run(*always, "--name=site", "-p8080:80", IMAGE, "serve", "site")
            docker.run(*always, "--name=hidden", "--network=private", f"--ip={HIDDEN}", IMAGE, "serve", "hidden")
            yield Site(net, docker)
        finally:
            docker.close()


def test_existing_containers_do_not_notice_weave(site: Site) -> None:
    net, docker = site.net, site.docker

    def resolves_weave_names() -> None:
        server = net.report("h1")["DNS"]["Address"].removesuffix(":53")
        net.until(
            lambda: docker.call("exec", "app", "nslookup", "app.weave.local", server).stdout,
            lambda answer: "Name:" in answer,
            "weave DNS does not answer at port 53",
            SETTLE_S,
        )

    site.is_unchanged("before weave is installed")
    firewall = site.firewall()

    net.lab.start("h1", options=[*TRUSTED, f"--docker={docker.socket}", "--ipalloc-init=consensus=1"])
    docker.create_network("mesh", "--opt=subnet=common")
    docker.run("run", "-d", "--restart=always", "--name=app", "--network=mesh", IMAGE, "sleep", "9999")
    net.weave("h1", "expose")
    site.is_unchanged("after weave was installed")
    resolves_weave_names()

    site.reboot(with_weave=True)
    site.is_unchanged("after a reboot with weave")
    resolves_weave_names()

    assert "mesh (app)" in net.refused("h1", "reset")
    docker.run("rm", "-f", "app")
    net.weave("h1", "reset", "--force")
    site.is_unchanged("after weave was removed")
    assert not docker.run("network", "ls", "-q", "--filter=driver=weave")
    assert site.firewall() == firewall

    site.reboot(with_weave=False)
    site.is_unchanged("after a reboot without weave")
    assert site.firewall() == firewall
