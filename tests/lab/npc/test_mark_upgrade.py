"""Connections that depend on a mark survive the upgrade that moves the marks, and gain no access at a rollback.

lan ---> h1 (masquerades the LAN; owns the egress IP) ---> h2
         web: HTTP rules                                   feed: admits all clients except hosts
                                                           vault: admits only hosts
                                                           mail: uses the egress IP
"""

import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, chdir, contextmanager
from pathlib import Path

import pytest

from tests.lab.npc.test_policy_snat import ALLOW_ALL, PYTHON, add_lan_client, cilium
from tests.lab.policy import PULL, PUSH, Controllers, controllers
from tests.lab.releases import weave_release
from tests.lab.world import LAB, World
from tests.scripts import read_script
from weave.lab import kernel
from weave.lab.names import namespace

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.variant, pytest.mark.needs("haproxy"), pytest.mark.timeout(600)]
RELEASE = "da07c15"
HOSTS = ("h1", "h2")
LAN, EGRESS_IP = "198.51.100.50", "198.51.100.240"
FROM_HOSTS = [{"fromEntities": ["remote-node"]}]
ONLY_ROOT = [{"ports": [{"port": "80", "protocol": "TCP"}], "rules": {"http": [{"path": "/"}]}}]
POLICIES = [
    cilium(endpointSelector={"matchLabels": {"app": app}}, **rules) | {"metadata": {"name": app}}
    for app, rules in {
        "web": {"ingress": [{"fromEntities": ["all"], "toPorts": ONLY_ROOT}]},
        "feed": {"ingress": ALLOW_ALL, "ingressDeny": FROM_HOSTS},
        "vault": {"ingress": FROM_HOSTS},
    }.items()
]


@contextmanager
def process(net: World, place: str, *argv: str) -> Iterator[subprocess.Popen[str]]:
    command = kernel.inside(namespace(net.lab.name, place), *argv)
    with subprocess.Popen(command, text=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as started:
        try:
            yield started
        finally:
            started.kill()


def request(client: subprocess.Popen[str], line: str) -> str:
    print(line, file=client.stdin, flush=True)
    return client.stdout.readline().strip()


def switch(running: Controllers, program: str, source: Path) -> None:
    """Restart one of the two programs on all hosts from another source."""
    for host in HOSTS:
        with chdir(source):  # `python -m` imports from the working directory first
            if program == "router":
                running.world.lab.kill(host, signal.SIGTERM)
                running.world.lab.start(host)
            else:
                running.kill(host)
                running.start(host)
        running.world.connected(*HOSTS)


@pytest.mark.parametrize("order", [("router", "npc"), ("npc", "router")], ids="-".join)
def test_open_connections_keep_their_verdict(tmp_path: Path, order: tuple[str, str]) -> None:
    for name in ("release", "policies"):
        (tmp_path / name).mkdir()
    release, checkout = weave_release(RELEASE, tmp_path / "release"), Path.cwd()
    with ExitStack() as stack:
        with chdir(release):
            running = stack.enter_context(controllers("marks", 2, tmp_path / "policies"))
        net = running.world

        def list_sockets(place: str, flags: str) -> str:
            return subprocess.check_output(kernel.inside(namespace(net.lab.name, place), "ss", flags), text=True)

        def serve(place: str, *argv: str) -> None:
            stack.enter_context(process(net, place, *argv))
            net.until(lambda: list_sockets(place, "-Hltn"), bool, f"{place} does not listen")

        def connect(place: str, *argv: str) -> subprocess.Popen[str]:
            client = stack.enter_context(process(net, place, *PYTHON, *argv))
            assert client.stdout.readline() == "connected\n"
            return client

        add_lan_client(running)
        for host in HOSTS:
            net.weave(host, "expose")
        net.weave("h1", "egress", "add", EGRESS_IP, "--from=label:app=mail", "--exclude-host=h2")
        web = net.container("h1", "web", "--label=app=web")
        feed, vault, _ = (
            net.container("h2", app, "--default-route", f"--label=app={app}") for app in ("feed", "vault", "mail")
        )
        running.set(*POLICIES)
        serve("h1.web", "python3", "-m", "http.server", "--protocol=HTTP/1.1", f"--directory={tmp_path}", "80")
        serve("h2.feed", *PYTHON, PUSH, "80")
        serve("net.lan", *PYTHON, read_script("tcp/threaded_echo_server"), "8080")
        net.until(lambda: net.reaches("mail", LAN), bool, "the egress IP does not work")
        browser = connect("net.lan", read_script("http/keep_alive_client"), web)
        reader = connect("net.lan", PULL, feed, "80")
        mailer = connect("h2.mail", read_script("tcp/echo_on_input"), LAN)
        assert EGRESS_IP in list_sockets("net.lan", "-Htn")
        denied = stack.enter_context(process(net, "net.lan", "ping", "-qi0.02", vault))

        for program in order:
            switch(running, program, checkout)
            assert (request(browser, "/"), request(mailer, "")) == ("200", "b'x'")
        net.until(
            lambda: net.inside("h2", "ip", "rule"), lambda rules: "0x400/0x400" not in rules, "old rules stay", 90
        )
        assert (request(browser, "/"), request(mailer, ""), reader.poll()) == ("200", "b'x'", None)

        for program in order:
            switch(running, program, release)
        assert request(browser, "/policies/") in ("403", "")
        denied.send_signal(signal.SIGINT)
        assert ", 0 received" in denied.communicate()[0]
