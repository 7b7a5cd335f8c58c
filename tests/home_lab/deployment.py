"""examples/home-lab on the underlay of `tests.lab.wan`, installed with the commands of the example's pages.

The stand-in images have the names that the Compose files use, and the real Traefik, Redis and busybox. The hosts
at home use the LAN's resolver, so the lookups of the DNS challenge pass through weave.
"""

import json
import re
import shlex
import shutil
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.home_lab import ipv6, public_dns
from tests.home_lab.host import BootedHost
from tests.lab.busybox import rootfs, rootfs_with
from tests.lab.documented_commands import wait_for_recreations
from tests.lab.wan.acme import TRAEFIK_ENTRYPOINT, CertificateAuthority, traefik_rootfs
from tests.lab.wan.underlay import INTERNET_IP, NAS_IP, WanUnderlay
from tests.programs import PROJECT, package_file
from weave.lab import kernel

EXAMPLE = PROJECT / "examples" / "home-lab"
HOSTS = ("vps", "home1", "home2", "office1")
DOCKER_HOSTS = HOSTS[1:]
BLOCK = re.compile(r"```sh\n# on ([^\n]+)\n(.*?)```", re.DOTALL)
ANY_HOST = "any host"
PUBLIC_RESOLVER = "9.9.9.9"
"""The README's resolver, which the lab replaces with its own."""
USER, PASSWORD = "anna", "a-password-for-this-lab"
PROXY_HOSTS = ("home1", "home2")
ALBUM = "holiday"


def read_section(heading: str, pages: Iterable[str]) -> str:
    """Return a section from the first of the example's pages that has it."""
    text = "\n## \n".join((EXAMPLE / page).read_text(encoding="utf-8") for page in pages)
    section = text.partition(f"\n## {heading}\n")[2]
    assert section, f"the example has no section {heading!r}"
    return section.partition("\n## ")[0]


def read_blocks(heading: str, pages: Iterable[str]) -> list[tuple[list[str], str]]:
    """Return the hosts and the script of each block in a section."""
    return [(hosts.split(", "), script) for hosts, script in BLOCK.findall(read_section(heading, pages))]


def in_parallel(action: Callable[[str], object], names: Iterable[str]) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(action, names))


class HomeLab:
    """The hosts and the devices of the example. `stack` removes them."""

    pages: tuple[str, ...] = ("by-hand.md", "README.md")

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        kernel.run("mount", "-t", "tmpfs", "tmpfs", str(directory))  # four installations would wait for one disk
        stack.callback(kernel.run, "umount", "--lazy", str(directory))
        self.underlay = WanUnderlay(directory, stack)
        self._stack = stack
        self.shared = directory / "shared"
        self.authority = CertificateAuthority(self.underlay, directory / "pebble")
        self._write_shared_files()
        self._start_devices(directory)
        stack.enter_context(self.authority.running("internet", "laptop"))
        ipv6.route_prefixes(self.underlay)
        resolvers = dict.fromkeys(HOSTS, INTERNET_IP) | dict.fromkeys(PROXY_HOSTS, NAS_IP)
        self.hosts = {
            name: BootedHost(name, self.underlay.netns(name), directory / name, self.shared, resolvers[name])
            for name in HOSTS
        }
        for name in HOSTS:
            stack.callback(self.cut_power, name)

    def _write_shared_files(self) -> None:
        shutil.copytree(PROJECT / "dist", self.shared / "dist")
        shutil.copytree(EXAMPLE, self.shared / "home-lab")
        shutil.copy(Path(__file__).with_name("repack.sh"), self.shared)
        (self.shared / "busybox.tar").write_bytes(rootfs())
        (self.shared / "traefik.tar").write_bytes(traefik_rootfs(self.authority.api_certificate))
        (self.shared / "redis.tar").write_bytes(rootfs_with(package_file("/usr/bin/redis-server")))
        password_hash = self.underlay.succeed("internet", f"openssl passwd -apr1 {PASSWORD}").strip()
        (self.shared / "photos.env").write_text(f"LOGIN='{USER}:{password_hash}'\n")
        (self.shared / "edge.env").write_text(public_dns.PROVIDER_ENVIRONMENT)
        (self.shared / "www").mkdir()
        for name in ("index.html", "album"):
            (self.shared / "www" / name).write_text(ALBUM)

    def _start_devices(self, directory: Path) -> None:
        """Start the public DNS and web servers, the NAS, and the home LAN's resolver, which has the same IP."""
        for name in ("home-nas", "office-nas", "laptop"):
            self.underlay.add_machine(name)
        for address in (public_dns.FORBIDDEN_IP, public_dns.PROVIDER_IP):
            kernel.add_address(self.underlay.netns("internet"), "eth0", f"{address}/24")
        for machine, resolver in (("laptop", NAS_IP), ("internet", INTERNET_IP)):
            self.underlay.succeed(machine, f"echo nameserver {resolver} > /etc/resolv.conf")
        configuration = read_section("Configure the network", self.pages).partition("```ini")[2].partition("```")[0]
        options = " ".join(f"--{line}" for line in configuration.split())
        httpd = f"exec busybox httpd -f -h {self.shared}/www"
        servers = (
            ("internet", public_dns.RESOLVER),
            ("internet", public_dns.prepare_provider(directory / "knot")),
            ("internet", httpd),
            ("office-nas", httpd),
            ("home-nas", f"{public_dns.DNSMASQ} --server={INTERNET_IP} {options}"),
        )
        for machine, command in servers:
            self._stack.enter_context(self.underlay.running(machine, command))

    def power_on(self, name: str) -> None:
        self.underlay.connect(name)
        ipv6.connect(self.underlay, name)
        self.hosts[name].boot()

    def shut_down(self, name: str) -> None:
        self.hosts[name].shut_down()
        self.underlay.disconnect(name)

    def cut_power(self, name: str) -> None:
        """Remove the host's link first, so that no FIN or RST reports the end of its processes."""
        self.underlay.disconnect(name)
        self.hosts[name].cut_power()

    def provision(self, name: str) -> None:
        """Boot a fresh disk, and give it what the README assumes. The VPS has no Docker."""
        self.power_on(name)
        host = self.hosts[name]
        host.succeed("ln -s /srv/dist dist")
        if name not in DOCKER_HOSTS:
            host.succeed("systemctl --quiet disable --now docker.socket docker containerd")
            return
        host.succeed(
            "cp -r /srv/home-lab .; docker import /srv/busybox.tar busybox; docker import /srv/redis.tar redis:7"
        )
        if name in PROXY_HOSTS:
            host.succeed(f"docker import --change '{TRAEFIK_ENTRYPOINT}' /srv/traefik.tar traefik:v3.7")
            host.succeed("cp /srv/edge.env home-lab/edge/.env; cp /srv/photos.env home-lab/photos/.env")

    def follow(self, heading: str, only: Iterable[str] = HOSTS, *, one_at_a_time: bool = False) -> None:
        """Run the blocks of a section of the example, on the hosts of `only`."""
        for hosts, script in read_blocks(heading, self.pages):
            names = ["home1"] if hosts == [ANY_HOST] else [name for name in hosts if name in only]
            for group in ([name] for name in names) if one_at_a_time else [names]:
                in_parallel(lambda name, script=script: self._run_block(name, script), group)

    def _run_block(self, name: str, script: str) -> None:
        script = script.replace(PUBLIC_RESOLVER, INTERNET_IP)
        token = self.hosts["vps"].succeed("weave invite") if "--join" in script else ""
        self.hosts[name].succeed(wait_for_recreations(script), token)

    def query(self, name: str, *arguments: str) -> Any:
        """Return the JSON output of a weave command, whatever its exit status."""
        done = self.hosts[name].run(f"weave {shlex.join(arguments)} --json")
        assert done.stdout, f"{name}# weave {shlex.join(arguments)}: {done.stderr}"
        return json.loads(done.stdout)

    def describe(self) -> str:
        """Return what may explain a failure."""
        script = (
            "set +e; weave check; weave sites; weave service ls; docker ps -a; journalctl -n40 -u weave -u weave-npc"
            "; docker logs --tail=20 edge-traefik-1 2>&1"
        )
        return "\n".join(f"--- {name}\n{host.run(script).stdout}" for name, host in self.hosts.items() if host.is_on)
