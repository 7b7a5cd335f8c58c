"""The table "Host states" of docs/how-it-works.md: one test for each row. h1 observes, and h2 has the event.

h1              h2        h3      outside: the default gateway, and an external client
client  web1    web2              the service shop has both backends, and a VIP that prefers h2
"""

import json
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from tests.lab.outside import CLIENT, HOSTS, Outside, machine_outside
from tests.lab.world import LAB, SILENCE_S, TRUSTED, names_of, world
from tests.scripts import read_script
from weave.controllers.presence.limits import FAIL_AFTER_S
from weave.lab import kernel, probes
from weave.lab.names import SWITCH, namespace
from weave.mesh.limits import HOST_DEAD_AFTER_S

pytestmark = [*LAB, pytest.mark.exhaustive]
SERVE = read_script("tcp/counting_backend")
CONNECT = read_script("tcp/count_backends")
WATCH = read_script("tcp/watch_flows")
VIP = "198.51.100.201"
BOTH = {"web1", "web2"}
CONTINUE = {"busy": "open", "idle": "open", "udp": "web2"}
MOVED = {"busy": "reset", "idle": "open", "udp": "web1"}
RESET = {"busy": "reset", "idle": "reset", "udp": "web1"}
PAST_VERDICT_S = 5.0
"""A host without an answer has failed this long after the mesh has lost it."""
Flows = Callable[[], Mapping[str, str]]


class Site:
    """The lab, and the observations that the table promises."""

    def __init__(self, lan: Outside, servers: ExitStack) -> None:
        self.lan, self.net, self._servers = lan, lan.net, servers
        self.net.container("h1", "client")
        for host in HOSTS:
            self.configure_host(host)
        for host in ("h1", "h2"):
            self.start_backend(host)
        self.add_service("h2")
        [self.service_ip] = self.net.report("h1")["Services"][0]["Addresses"]

    def configure_host(self, host: str) -> None:
        self.net.inside(host, "ip", "route", "replace", "default", "via", CLIENT[4])
        self.net.weave(host, "expose")

    def start_backend(self, host: str) -> None:
        name = f"web{host[1]}"
        self.net.container(host, name, "--label=app=web", "--default-route")
        server = self._servers.enter_context(
            probes.run_in_background(self.net.lab, name, sys.executable, "-ISuc", SERVE, name)
        )
        assert server.stdout is not None
        assert server.stdout.readline() == "up\n"

    def add_service(self, preferred_owner: str) -> None:
        options = ("--of=label:app=web", f"--external-ip={VIP}", f"--prefer-host={preferred_owner}")
        self.net.weave("h1", "service", "add", "shop", "80:8080", "53:8080/udp", *options)

    def wait_until_healthy(self, owner: str = "h2") -> None:
        self.net.connected(*HOSTS, deadline_s=2 * SILENCE_S)
        self.wait_for_backends(BOTH)
        self.wait_for_owner({owner})

    def state_of(self, host: str) -> str:
        peers = self.net.report("h1")["Router"]["Peers"]
        return next((str(row["State"]) for row in peers if row["NickName"] == host), "removed")

    def wait_for_state(self, state: str) -> None:
        self.net.wait(
            "h1",
            lambda seen: not any(row["Reachable"] for row in seen["Router"]["Peers"] if row["NickName"] == "h2"),
            "still reaches the router of h2",
        )
        self.net.until(partial(self.state_of, "h2"), state.__eq__, f"h2 is not {state}")

    def resolves_web2(self) -> bool:
        return bool(self.net.inside("client", "dig", "+short", "web2.weave.local.").split())

    def wait_for_backends(self, backends: set[str]) -> None:
        self.net.until(self.backends, backends.__eq__, f"new connections do not go to {backends}")

    def backends(self) -> set[str]:
        return set(json.loads(self.net.python("client", CONNECT, self.service_ip, "40")))

    def vip_owners(self) -> set[str]:
        return {host for host in HOSTS if VIP in self.net.inside(host, "ip", "neighbour", "show", "proxy")}

    def wait_for_owner(self, candidates: set[str]) -> None:
        self.net.until(
            lambda: self.lan.holder(VIP, "h1"),
            candidates.__contains__,
            f"the VIP is not on {candidates}",
            2 * SILENCE_S,
        )

    @contextmanager
    def flows_to_web2(self, *, is_external: bool = False) -> Iterator[Flows]:
        """Open flows from the client container, or from the external client; yield a function that reports them."""
        netns = self.lan.netns if is_external else namespace(self.net.lab.name, "h1", "client")
        command = kernel.inside(netns, sys.executable, "-ISuc", WATCH, VIP if is_external else self.service_ip, "web2")
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

            def report() -> Mapping[str, str]:
                assert process.stdout is not None
                print(file=process.stdin, flush=True)
                return dict(json.loads(process.stdout.readline()))

            assert process.stdout is not None
            assert process.stdout.readline() == "up\n"
            yield report

    def wait_for_flows(self, flows: Flows, expected: Mapping[str, str]) -> None:
        self.net.until(flows, lambda seen: seen == expected, f"the flows are not {expected}", SILENCE_S)

    def check_nothing_is_hidden(self, flows: Flows) -> None:
        """Check the name and the backends until a silent host would have failed."""
        end = time.monotonic() + PAST_VERDICT_S
        while time.monotonic() < end:
            assert (self.resolves_web2(), self.backends()) == (True, BOTH)
        self.wait_for_flows(flows, CONTINUE)

    @contextmanager
    def unplugged(self, *hosts: str) -> Iterator[None]:
        """Block the switch ports of these hosts. The hosts keep their carrier."""
        switch = namespace(self.net.lab.name, SWITCH)
        for host in hosts:
            kernel.run("ip", "-n", switch, "link", "set", host, "nomaster")
        try:
            yield
        finally:
            for host in hosts:
                kernel.run("ip", "-n", switch, "link", "set", host, "master", "br0")


@pytest.fixture(scope="module")
def shared_site() -> Iterator[Site]:
    with world("presence") as net, machine_outside(net) as lan, ExitStack() as servers:
        yield Site(lan, servers)


@pytest.fixture
def site(shared_site: Site) -> Iterator[Site]:
    shared_site.wait_until_healthy()
    yield shared_site
    for host in shared_site.net.lab.hosts():
        if host.router == "stopped":
            shared_site.net.lab.start(host.name)


def test_a_restart_hides_nothing(site: Site) -> None:
    with site.flows_to_web2() as flows:
        site.net.lab.kill("h2", signal.SIGTERM)
        site.wait_for_state("restarting")
        site.check_nothing_is_hidden(flows)
        assert site.vip_owners() == {"h2"}
        assert "restarting" in site.net.weave("h1", "peers")
        site.net.lab.start("h2")
        site.wait_until_healthy()
        site.wait_for_flows(flows, CONTINUE)


def test_a_crash_hides_nothing_but_moves_the_vip(site: Site) -> None:
    with site.flows_to_web2() as flows:
        site.net.lab.kill("h2")
        site.wait_for_state("up")
        site.check_nothing_is_hidden(flows)
        assert "tunnel only" in site.net.weave("h1", "peers")
        site.wait_for_owner({"h1", "h3"})


def test_a_stopped_host_gets_no_new_traffic_but_keeps_its_flows(site: Site) -> None:
    with site.flows_to_web2() as flows:
        site.net.weave("h2", "stop")
        site.wait_for_state("stopped")
        site.wait_for_owner({"h1", "h3"})
        site.wait_for_backends({"web1"})
        assert not site.resolves_web2()
        site.wait_for_flows(flows, CONTINUE)


def test_a_live_tunnel_counts_without_control_connections(site: Site) -> None:
    rules = "add table inet no_control" + "".join(
        f"; add chain inet no_control {hook} {{ type filter hook {hook} priority -10; }}"
        f"; add rule inet no_control {hook} tcp dport 6783 drop; add rule inet no_control {hook} tcp sport 6783 drop"
        for hook in ("input", "output")
    )
    with site.flows_to_web2() as flows:
        site.net.inside("h2", "nft", rules)
        try:
            site.wait_for_state("up")
            site.check_nothing_is_hidden(flows)
            assert (site.state_of("h2"), site.vip_owners()) == ("up", {"h2"})
        finally:
            site.net.inside("h2", "nft", "delete table inet no_control")


def test_the_flows_of_a_dead_host_move_but_idle_connections_stay(site: Site) -> None:
    with site.flows_to_web2() as flows, site.unplugged("h2"):
        site.wait_for_state("unreachable")
        site.wait_for_backends({"web1"})
        site.wait_for_owner({"h1", "h3"})
        assert not site.resolves_web2()
        site.wait_for_flows(flows, MOVED)


def test_the_last_host_serves_and_moves_the_flows_of_external_clients(site: Site) -> None:
    site.add_service("h1")
    try:
        site.wait_for_owner({"h1"})
        with site.flows_to_web2(is_external=True) as flows, site.unplugged("h2", "h3"):
            site.wait_for_state("unreachable")
            site.wait_for_flows(flows, MOVED)
            assert not site.net.report("h1")["Router"]["Isolated"]
            assert (site.backends(), site.resolves_web2(), site.lan.holder(VIP, "h1")) == ({"web1"}, False, "h1")
    finally:
        site.add_service("h2")


def test_an_isolated_host_resets_no_connection(site: Site) -> None:
    with site.flows_to_web2() as flows:
        with site.unplugged("h1"):
            site.net.wait("h1", lambda seen: seen["Router"]["Isolated"], "is not isolated")
            site.wait_for_backends({"web1"})
            end = time.monotonic() + FAIL_AFTER_S - HOST_DEAD_AFTER_S + 1
            while time.monotonic() < end:
                assert (site.state_of("h2"), site.resolves_web2()) == ("unreachable", False)
            assert "h2" in site.vip_owners()
        site.wait_until_healthy()
        site.wait_for_flows(flows, CONTINUE)


def test_a_reboot_voids_the_containers_of_the_previous_boot(site: Site) -> None:
    with site.flows_to_web2() as flows:
        with site.unplugged("h2"):  # otherwise the killed server closes its connections
            site.net.lab.reboot("h2")
        site.net.until(partial(site.net.log, "h1"), lambda log: "state=rebooted" in log, "h1 has missed the reboot")
        site.wait_for_flows(flows, RESET)
        assert (site.backends(), site.resolves_web2()) == ({"web1"}, False)
    site.configure_host("h2")
    site.start_backend("h2")


def test_a_removed_host_loses_everything(site: Site) -> None:
    """This test removes h2, so it comes last."""
    with site.flows_to_web2() as flows:
        site.net.weave("h2", "reset")
        site.wait_for_state("removed")
        site.wait_for_flows(flows, RESET)
        site.wait_for_owner({"h1", "h3"})
        assert (site.backends(), site.resolves_web2()) == ({"web1"}, False)


def test_the_tunnel_probe_works_without_ipv4_and_over_the_sleeve() -> None:
    with world("presence6", 2, (*TRUSTED, "--ipalloc-range=fd00:79::/64", "--no-vxlan")) as net:
        net.container("h1", "client")
        address = net.container("h2", "web")
        net.until(partial(net.reaches, "client", address), bool, "the sleeve does not work")
        net.wait("h1", lambda seen: "web" in names_of(seen), "has not received the name")
        net.lab.kill("h2")
        net.wait("h1", lambda seen: not probes.connected_peers(seen), "is still connected to h2")
        end = time.monotonic() + PAST_VERDICT_S
        while time.monotonic() < end:
            assert "web" in names_of(net.report("h1"))
            time.sleep(probes.MAX_POLL_INTERVAL_S)
        net.lab.cut("h1", "h2")
        net.wait("h1", lambda seen: "web" not in names_of(seen), "still resolves the name")
