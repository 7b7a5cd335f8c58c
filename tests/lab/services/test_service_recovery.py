"""Services, external IPs and egress IPs survive a flush of nftables, a full disk, a broken nft, and an upgrade."""

import json
import os
import resource
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, chdir, contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.lab.outside import ASK, CLIENT, HOSTS, SEND, SERVE, Outside, machine_outside
from tests.lab.releases import LAST_RELEASE, weave_release
from tests.lab.world import LAB, TRUSTED, Box, World, fresh, world
from tests.scripts import read_script
from weave.lab import probes
from weave.lab.names import namespace

pytestmark = LAB
EXTERNAL_IP, EGRESS_IP = "198.51.100.201", "198.51.100.202"
ADD_SERVICE = ("service", "add", "shop", "80", "81", "--of", "label:app=web", "--outside", EXTERNAL_IP)
ADD_EGRESS = ("egress", "add", EGRESS_IP, "--from", "label:egress=yes")
TABLES = {
    "inet weave_services",
    "inet weave_inbound",
    "inet weave_outside",
    "bridge weave_outside",
    "inet weave_outside_nat",
    "inet weave_egress",
    "bridge weave_egress",
}
STREAM = read_script("tcp/timestamp_client")


@pytest.fixture
def net() -> Iterator[World]:
    with world("recovery", 1) as made:
        made.weave("h1", "expose")
        made.container("h1", "web", "--label=app=web", "--label=egress=yes", "--default-route")
        yield made


def objects(net: World, place: str, kind: str) -> list[dict[str, str]]:
    return [
        item[kind]
        for item in json.loads(net.inside(place, "nft", "-j", "list", f"{kind}s"))["nftables"]
        if kind in item
    ]


def tables(net: World) -> set[str]:
    return {f"{table['family']} {table['name']}" for table in objects(net, "h1", "table")}


def test_the_tables_return_after_a_flush(net: World) -> None:
    net.weave("h1", *ADD_SERVICE, "--check", "none")
    net.weave("h1", *ADD_EGRESS)
    slots = ("nft", "list", "map", "inet", "weave_services", "slots4")
    net.until(lambda: net.inside("h1", *slots), lambda seen: "elements" in seen, "the backend is not up")
    net.until(lambda: TABLES - tables(net), lambda missing: not missing, "the tables are not loaded")
    net.inside("h1", "nft", "flush", "ruleset")
    net.until(lambda: TABLES - tables(net), lambda missing: not missing, "the tables are not restored")
    assert "elements" in net.inside("h1", *slots)


def test_a_change_that_cannot_be_stored_fails_without_effect(net: World) -> None:
    def state() -> tuple[object, object]:
        report = net.report("h1")
        return [service["Ports"] for service in report["Services"]], report["Egress"]

    net.weave("h1", "service", "add", "shop", "80", "--of", "web")
    limits = resource.prlimit(net.pid("h1"), resource.RLIMIT_FSIZE)
    resource.prlimit(net.pid("h1"), resource.RLIMIT_FSIZE, (1, limits[1]))
    for command in (ADD_EGRESS, ("service", "add", "shop", "443", "--of", "web"), ("service", "rm", "shop")):
        net.refused("h1", *command)
    assert state() == ([["80/tcp"]], [])
    net.lab.kill("h1")
    net.lab.start("h1")
    assert state() == ([["80/tcp"]], [])


@pytest.mark.exhaustive
def test_a_failed_load_is_reported_and_retried(net: World, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wrapper, is_broken = tmp_path / "nft", tmp_path / "broken"
    wrapper.write_text(
        f'#!/bin/sh\n[ -e {is_broken} ] && [ "$1" = -f ] && '
        f'{{ cat >/dev/null; echo "Error: syntax error" >&2; exit 1; }}\n'
        f'exec {shutil.which("nft")} "$@"\n'
    )
    wrapper.chmod(0o755)
    net.lab.kill("h1")
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    net.lab.start("h1")
    is_broken.touch()
    for command in (ADD_EGRESS, ADD_SERVICE):
        error = net.refused("h1", *command)
        assert "is stored, but" in error
        assert "syntax error" in error
    for command in ("status", "check"):
        net.until(
            lambda command=command: net.lab.execute("h1", "weave", command).stdout,
            lambda seen: "syntax error" in seen,
            f"weave {command} does not report the error",
        )
    is_broken.unlink()
    net.until(lambda: tables(net), lambda seen: seen >= TABLES, "the load is not retried")
    net.until(lambda: net.weave("h1", "status"), lambda seen: "syntax error" not in seen, "the warning stays")


@contextmanager
def released_network(source: Path) -> Iterator[Outside]:
    """Run three routers of a release, each with one backend, and a server outside."""
    with fresh("upgrade") as net, ExitStack() as stack:
        with chdir(source):  # `python -m` imports from the working directory first
            net.lab.up(len(HOSTS), options=TRUSTED)
        net.connected(*HOSTS)
        lan = stack.enter_context(machine_outside(net))
        servers = [
            stack.enter_context(Box(lan.netns).running(sys.executable, "-ISuc", program, "outside"))
            for program in (SERVE, SEND)
        ]
        for host in HOSTS:
            net.weave(host, "expose")
            net.container(host, f"web-{host}", "--label=app=web", "--default-route")
            servers += [
                stack.enter_context(
                    probes.run_in_background(net.lab, f"web-{host}", sys.executable, "-ISuc", program, f"web-{host}")
                )
                for program in (SERVE, SEND)
            ]
        assert all(server.stdout is not None and server.stdout.readline() == "up\n" for server in servers)
        yield lan


def ask(lan: Outside, address: str) -> set[str]:
    """Return the answers of 40 connections; none if a connection fails."""
    done = subprocess.run(
        ["ip", "netns", "exec", lan.netns, sys.executable, "-ISc", ASK, address, "40"],
        capture_output=True,
        text=True,
        check=False,
    )
    return set() if done.returncode else set(done.stdout.splitlines())


@contextmanager
def outbound_stream(client: Outside) -> Iterator[None]:
    """Keep a connection from a container to the external server open while the block runs."""
    with subprocess.Popen(
        ["ip", "netns", "exec", client.netns, sys.executable, "-ISuc", STREAM, CLIENT[4]],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            assert process.stdout.readline() == "outside\n"
            yield
            assert process.communicate("\n", timeout=60)[0] == "open\n"
        finally:
            process.kill()


def upgrade(net: World, after_each: Callable[[], None]) -> None:
    """Replace the routers one at a time."""
    for host in HOSTS:
        net.lab.kill(host, signal.SIGTERM)
        net.lab.start(host)
        net.connected(*HOSTS, deadline_s=60)
        assert "open connections may be reset" not in net.log(host)
        after_each()


@pytest.mark.compat
def test_a_rolling_upgrade_keeps_connections_to_services_and_the_owner_of_a_vip(tmp_path: Path) -> None:
    def wait_for_all_backends() -> None:
        for source, address in (client, service_ip), (lan, EXTERNAL_IP):
            net.until(
                partial(ask, source, address),
                lambda seen: len(seen) == len(HOSTS),
                f"{address} does not use all backends",
                30,
            )

    with released_network(weave_release(LAST_RELEASE, tmp_path)) as lan:
        net = lan.net
        net.container("h1", "client")
        client = Outside(net, namespace(net.lab.name, "h1", "client"))
        service_ip = net.weave("h1", *ADD_SERVICE).split()[0]
        wait_for_all_backends()
        owner = lan.holder(EXTERNAL_IP, "h1")
        with client.hearing(service_ip, ""), lan.hearing(EXTERNAL_IP, ""), lan.judging(EXTERNAL_IP):
            upgrade(net, after_each=wait_for_all_backends)
        wait_for_all_backends()
        assert {lan.holder(EXTERNAL_IP, host) for host in HOSTS} == {owner}
        assert EXTERNAL_IP not in net.inside(owner, "ip", "address")


@pytest.mark.compat
def test_a_rolling_upgrade_keeps_egress_connections(tmp_path: Path) -> None:
    def wait_for_snat() -> None:
        net.until(lambda: ask(client, CLIENT[4]), lambda seen: seen == {f"outside {EGRESS_IP}"}, "no SNAT", 30)

    with released_network(weave_release(LAST_RELEASE, tmp_path)) as lan:
        net = lan.net
        net.container("h1", "client", "--label=egress=yes", "--default-route")
        client = Outside(net, namespace(net.lab.name, "h1", "client"))
        net.weave("h1", *ADD_EGRESS)
        wait_for_snat()
        with outbound_stream(client):
            upgrade(net, after_each=wait_for_snat)
        assert net.expiries("h1", "set bridge weave_egress outbound_udp4"), "the UDP flow was not adopted"
        wait_for_snat()
